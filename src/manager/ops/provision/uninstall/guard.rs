//! Refuses to uninstall while a cluster depends on this host.

use std::{
    fs,
    path::{Path, PathBuf},
};

use agent::enrol::Pending;
use spec::agent_file::AgentFile;
use supervise::discover;

use super::HOW_TO_LEAVE;
use crate::{
    connect::{self, offline},
    environment::{CONFIG_DIR, Environment},
    outcome::Failure,
};

const ENABLED_UNITS: &str = "/etc/systemd/system/multi-user.target.wants";

#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "its own records show that it still belongs to a cluster\n{HOW_TO_LEAVE}\nIf it was removed while it was down, pass --context or --file once that cluster has converged"
    )]
    Member,
    #[error("cannot determine whether it belongs to a cluster: {0}")]
    Unknown(String),
    #[error(
        "node {0} is still supervised there. If `eject` was interrupted, run it again. If the node has left its cluster, run `etcd-manager agent --auto --stop` on the host. After `adopt --undo`, instead stop the etcd process and run `service etcd restart`, one host at a time"
    )]
    Node(String),
    #[error("etcd (pid {pid}) uses {}. Stop it first", path.display())]
    InUse { pid: i32, path: PathBuf },
    #[error("another cluster on it needs the programs. Destroy that cluster, and remove {0}")]
    OtherCluster(String),
}

/// `outside_of` is the UUID of a cluster that is known not to include this host.
pub(super) async fn check_has_left(
    file: &AgentFile,
    outside_of: Option<&String>,
    environment: &Environment,
) -> Result<(), Obstacle> {
    let unknown = |failure: Failure| Obstacle::Unknown(failure.text);
    // An agent that waits for enrolment has no status.
    let is_waiting = Pending::of(&file.state_dir).exists(&*environment.disk).unwrap_or(false);
    let agent = connect::agent_in(&file.state_dir).await.filter(|_| !is_waiting);
    let cluster = if let Some((mut agent, _)) = agent {
        let report = connect::status(&mut agent).await.map_err(unknown)?;
        report.uuid.filter(|_| !report.removed)
    } else {
        // R13: unreadable state is not an empty one.
        let state = offline::state(&environment.disk, &file.state_dir).map_err(unknown)?;
        state.lineage().map(|lineage| lineage.uuid.to_string())
    };
    if cluster.is_some() && cluster.as_ref() != outside_of {
        return Err(Obstacle::Member);
    }
    discover::nodes_with_shim(&file.state_dir).pop_first().map(Obstacle::Node).map_or(Ok(()), Err)
}

/// Checks that no other agent and no etcd needs the files that will be deleted or renamed.
pub(super) async fn check_is_unused(
    file: Option<&AgentFile>,
    deleted: &[PathBuf],
    units: &[String],
) -> Result<(), Obstacle> {
    let single = Path::new(CONFIG_DIR).join("cluster.toml");
    if file.is_none() && spec::state_dir(&single).is_ok_and(|dir| dir.join("control").exists()) {
        return Err(Obstacle::OtherCluster(single.display().to_string()));
    }
    let enabled = fs::read_dir(ENABLED_UNITS).into_iter().flatten().flatten();
    let enabled = enabled.filter_map(|item| item.file_name().into_string().ok());
    let instances = enabled.filter(|unit| unit.starts_with("etcd-manager@"));
    let named = units.iter().filter(|unit| unit.starts_with("etcd-manager-")).cloned();
    if let Some(unit) = instances.chain(named).next() {
        return Err(Obstacle::OtherCluster(unit));
    }
    let has_own = match file {
        Some(file) => connect::agent_in(&file.state_dir).await.is_some(),
        None => false,
    };
    if connect::agents_here().await.len() > usize::from(has_own) {
        return Err(Obstacle::OtherCluster("its agent".to_owned()));
    }
    for pid in discover::member_processes().native {
        let Some(node) = discover::outline(pid) else { continue };
        let mut used = node.flags.values().map(PathBuf::from).chain([node.binary.clone()]);
        if let Some(path) = used.find(|path| deleted.iter().any(|it| path.starts_with(it))) {
            return Err(Obstacle::InUse { pid, path });
        }
    }
    Ok(())
}
