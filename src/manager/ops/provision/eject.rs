//! Describes the files with which a cluster runs after `eject`. `on_host` installs them over SSH, and
//! `manual` writes them out with instructions.

pub mod manual;
pub(super) mod on_host;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use agent::StatusReport;
use base::versions::Program;
use host::{MemberReport, problem::ProblemCode};
use serde::{Deserialize, Serialize};
use spec::{
    Binary, ClusterSpec, DataPaths, Launch, Lineage, NodeSpec,
    tls::{HOSTS_DIR, MANAGER_SHOWS, MANAGER_TRUSTS, bare},
};

use crate::outcome::{Failure, REFUSED};

const SWITCH: &str = "Switch the cluster to stock etcd first: set `binary` in the spec, and run `etcd-manager apply --ssh USER --copy etcd` (docs/changes/switch.md)";

/// Everything that an ejection needs. Each host stores it, because the agents forget the spec when
/// they release the cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Plan {
    pub(super) cluster: String,
    uuid: String,
    /// The agent's state directory on a host without `agent.toml`.
    state_dir: PathBuf,
    /// The manager's etcd user and its password file.
    login: Option<(String, PathBuf)>,
    pub(super) members: Vec<PlainMember>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct PlainMember {
    name: String,
    host: String,
    paths: DataPaths,
    /// Has canonical flag names, and the new paths of the certificates.
    launch: Launch,
    /// The directory of the host's managed certificates.
    managed: Option<PathBuf>,
}

/// The directory of a cluster's files on each host. `uninstall` does not touch it.
pub(super) fn directory(cluster: &str) -> PathBuf {
    Path::new("/etc/etcd").join(cluster)
}

/// The path of the stored [`Plan`].
pub(super) fn record(cluster: &str) -> PathBuf {
    directory(cluster).join("eject.json")
}

pub(super) fn refused(reason: &str) -> Failure {
    Failure::new(REFUSED, format!("cannot eject: {reason}"))
}

impl Plan {
    pub fn of(spec: &ClusterSpec, lineage: &Lineage) -> Result<Self, Failure> {
        let members = spec.nodes.iter().map(|node| PlainMember::of(spec, node, lineage));
        Ok(Self {
            cluster: spec.name.clone(),
            uuid: lineage.uuid.to_string(),
            state_dir: spec.agent.state_dir.clone(),
            login: spec.auth.as_ref().map(|it| (it.user.clone(), it.password_file.clone())),
            members: members.collect::<Result<_, _>>()?,
        })
    }

    pub(super) fn hosts(&self) -> BTreeSet<&str> {
        self.members.iter().map(|member| member.host.as_str()).collect()
    }

    /// A spec that was applied during the pause may differ from the running members.
    pub(super) fn check_members(&self, report: &StatusReport) -> Result<(), Failure> {
        let mut joined = report.members.iter().filter(|it| it.id.is_some() && !it.non_voting);
        match joined.find(|it| self.members.iter().all(|member| member.name != it.name)) {
            Some(member) => Err(refused(&format!(
                "the spec lacks member {}. Apply the previous spec",
                member.name
            ))),
            None => Ok(()),
        }
    }

    fn members_on(&self, host: &str) -> Vec<&PlainMember> {
        self.members.iter().filter(|member| member.host == host).collect()
    }

    fn pki(&self) -> PathBuf {
        directory(&self.cluster).join("pki")
    }

    fn environment_path(&self, member: &PlainMember) -> PathBuf {
        directory(&self.cluster).join(format!("{}.env", member.name))
    }

    fn unit_text(&self, member: &PlainMember) -> String {
        host::ejected::unit_text(&member.launch, &member.paths, &self.environment_path(member))
    }
}

impl PlainMember {
    fn of(spec: &ClusterSpec, node: &NodeSpec, lineage: &Lineage) -> Result<Self, Failure> {
        let Binary::Path(binary) = &node.binary else {
            return Err(refused(&format!("{} runs etcd-node. {SWITCH}", node.name)));
        };
        let is_plain = |letter: char| letter.is_alphanumeric() || "/._-+@:".contains(letter);
        let mut paths = [binary, &node.data_dir].into_iter().chain(&node.wal_dir);
        if let Some(path) = paths.find(|path| !path.to_string_lossy().chars().all(is_plain)) {
            return Err(refused(&format!(
                "{} has spaces or special characters. Choose another path in the spec, and run `etcd-manager apply`",
                path.display()
            )));
        }
        let managed = spec.pki.as_ref().map(|pki| pki.join(HOSTS_DIR).join(bare(&node.host)));
        let mut environment = spec::environment(spec, node, lineage);
        // R2: the unit must never bootstrap a cluster.
        environment.insert("ETCD_INITIAL_CLUSTER_STATE".to_owned(), "existing".to_owned());
        for value in environment.values_mut() {
            if let Some(dir) = &managed
                && let Ok(name) = Path::new(value.as_str()).strip_prefix(dir)
            {
                let moved = directory(&spec.name).join("pki").join(name);
                *value = moved.display().to_string();
            }
        }
        Ok(Self {
            name: node.name.clone(),
            host: node.host.clone(),
            paths: DataPaths { data_dir: node.data_dir.clone(), wal_dir: node.wal_dir.clone() },
            launch: Launch { binary: binary.clone(), user: spec.user.clone(), environment },
            managed,
        })
    }

    /// The variables that etcd itself reads.
    fn variables(&self) -> BTreeMap<String, String> {
        let mut all = self.launch.environment.clone();
        all.retain(|name, _| name != MANAGER_TRUSTS && !MANAGER_SHOWS.contains(&name.as_str()));
        all
    }

    fn environment_text(&self, program: Program) -> String {
        systemd(&program.translate_environment(&self.variables()))
    }

    /// The names of the files in `pki` that the launch refers to.
    fn certificate_files(&self, pki: &Path) -> BTreeSet<&Path> {
        let values = self.launch.environment.values();
        values.filter_map(|value| Path::new(value).strip_prefix(pki).ok()).collect()
    }
}

/// Checks that the members run exactly as the spec describes, so that their units will work too.
pub(super) fn check_ready(report: &StatusReport) -> Result<(), Failure> {
    let is_unfit = |it: &&MemberReport| !it.is_healthy() || it.non_voting;
    let reason = if let Some(member) = report.members.iter().find(|it| it.is_etcd_node()) {
        return Err(refused(&format!("{} runs etcd-node. {SWITCH}", member.name)));
    } else if let Some(drain) = &report.drain {
        format!("{} is drained", drain.host)
    } else if let Some(member) = report.members.iter().find(is_unfit) {
        format!("{} is not a healthy voter", member.name)
    } else if report.has(&ProblemCode::UnitOverwritten) {
        "a unit was overwritten".to_owned()
    } else if !report.converged
        || report.goal.is_some()
        || report.awaits_restore
        || report.control_quorum_lost
        || !report.divergent.is_empty()
        || report.has(&ProblemCode::RecoveryRunning)
    {
        "the cluster has not converged".to_owned()
    } else {
        return Ok(());
    };
    Err(refused(&format!("{reason}. Run `etcd-manager status` for the next step")))
}

/// One `NAME="value"` per line, for `EnvironmentFile=`.
#[must_use]
pub fn systemd(environment: &BTreeMap<String, String>) -> String {
    let line = |(name, value): (&String, &String)| {
        let mut escaped = String::with_capacity(value.len());
        for letter in value.chars() {
            if ['"', '\\', '`', '$'].contains(&letter) {
                escaped.push('\\');
            }
            escaped.push(letter);
        }
        format!("{name}=\"{escaped}\"\n")
    };
    environment.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(defaults: &str) -> Result<Plan, Failure> {
        let text = format!(
            "[cluster]\nname = \"prod\"\n[defaults]\n{defaults}\n[tls]\nmode = \"managed\"\ndir = \"/keys\"\nrenew = true\n[[node]]\nname = \"n1\"\nhost = \"10.0.0.1\"\n"
        );
        let spec = spec::parse(Path::new("/w/cluster.toml"), &text)?.spec;
        Plan::of(&spec, &Lineage::first(&spec, uuid::Uuid::nil()))
    }

    #[test]
    fn an_ejected_member_needs_no_file_of_the_manager_and_never_bootstraps() {
        let plan = plan("binary = \"/opt/etcd\"").unwrap();
        let text = plan.members[0].environment_text(Program::parse("3.6.4", false).unwrap());
        assert!(
            !text.contains("/keys") && text.lines().all(|it| it.starts_with("ETCD_")),
            "{text}"
        );
        assert!(text.contains("ETCD_PEER_CRL_FILE=\"/etc/etcd/prod/pki/crl.der\"\n"), "{text}");
        assert!(text.contains("ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"), "{text}");
    }

    #[test]
    fn etcd_node_and_paths_that_a_unit_would_misread_are_not_ejected() {
        for defaults in ["", "binary = \"/opt/100%n/etcd\""] {
            assert_eq!(plan(defaults).unwrap_err().code, REFUSED, "{defaults}");
        }
    }
}
