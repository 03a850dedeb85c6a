//! A [`Launch`] holds everything that a node process is started with. Settings are passed as
//! environment variables. The launch is recorded at each start, and a difference from the current
//! spec is the reason for a restart.
//!
//! A launch has canonical flag names, whatever its binary. The shim translates them at the start.

mod confined;
mod interim;

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use base::{
    flags::variable_of_name,
    versions::{NodeVersion, Program, VERSION_SETTING_VARIABLE},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{
    cluster::{ClusterSpec, NodeSpec},
    etcd_version::ETCD_VERSION,
    lineage::Lineage,
};

/// Variables that matter only during a bootstrap. Changing them needs no restart.
const BOOTSTRAP_ONLY: [&str; 4] = [
    "ETCD_INITIAL_CLUSTER",
    "ETCD_INITIAL_CLUSTER_STATE",
    "ETCD_INITIAL_CLUSTER_TOKEN",
    base::flags::AWAITS_RESTORE,
];
/// Variables that locate a node's data and peer listener. A rollback cannot change them.
const PLACES: [&str; 4] =
    ["ETCD_DATA_DIR", "ETCD_WAL_DIR", "ETCD_INITIAL_ADVERTISE_PEER_URLS", "ETCD_LISTEN_PEER_URLS"];

/// The binary, user and environment of a node process.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Launch {
    pub binary: PathBuf,
    /// Defaults to the agent's user.
    pub user: Option<String>,
    /// The `ETCD_*` variables and the spec's additional ones.
    pub environment: BTreeMap<String, String>,
}

impl Launch {
    /// The hexadecimal SHA-256 of everything whose change needs a restart. It is stored, so it must
    /// be stable across builds.
    #[must_use]
    pub fn digest(&self) -> String {
        let mut hash = Sha256::new();
        let mut add = |text: &str| {
            hash.update(u64::try_from(text.len()).unwrap_or(u64::MAX).to_be_bytes());
            hash.update(text.as_bytes());
        };
        add("launch-1");
        add(&self.binary.to_string_lossy());
        add(self.user.as_deref().unwrap_or_default());
        for (name, value) in self.environment.iter().filter(|(name, _)| restarts(name)) {
            add(name);
            add(value);
        }
        base::hex(&hash.finalize())
    }

    /// The `etcd-version` of the spec that it was made from. Stock etcd is started without it.
    #[must_use]
    pub fn etcd_version(&self) -> Option<NodeVersion> {
        self.environment.get(VERSION_SETTING_VARIABLE)?.parse().ok()
    }

    /// Whether a client port serves both TLS and plaintext.
    #[must_use]
    pub fn is_in_tls_transition(&self) -> bool {
        let list = self.environment.get("ETCD_LISTEN_CLIENT_URLS").map_or("", String::as_str);
        let with =
            |scheme: &'static str| list.split(',').filter_map(move |url| url.strip_prefix(scheme));
        with("https:").any(|address| with("http:").any(|other| other == address))
    }

    /// This launch as a rollback from `desired`. Bootstrap variables come from `desired`, so the node
    /// never starts as `new` again (R2).
    ///
    /// # Errors
    /// The data directories or peer URLs have changed, so no rollback is possible.
    pub fn again(&self, desired: &Self) -> Result<Self, String> {
        let of = |launch: &Self, name: &str| launch.environment.get(name).cloned();
        if let Some(name) = PLACES.into_iter().find(|name| of(self, name) != of(desired, name)) {
            return Err(format!("its {} has changed", spelled(name)));
        }
        let mut launch = self.clone();
        for name in BOOTSTRAP_ONLY {
            launch.environment.remove(name);
            launch.environment.extend(of(desired, name).map(|value| (name.to_owned(), value)));
        }
        Ok(launch)
    }

    /// The differences from `desired`, in a stable order. Empty exactly if the digests are equal.
    #[must_use]
    pub fn changes(&self, desired: &Self) -> Vec<LaunchChange> {
        if let Some(unhidden) = self.unhidden(desired) {
            return unhidden.changes(desired);
        }
        let mut changes = Vec::new();
        let mut differ = |kind, what: &str, from: Option<String>, to: Option<String>| {
            if from != to {
                changes.push(LaunchChange { kind, what: what.to_owned(), from, to });
            }
        };
        let path = |launch: &Self| Some(launch.binary.display().to_string());
        differ(ChangeKind::Program, "binary", path(self), path(desired));
        differ(ChangeKind::Configuration, "user", self.user.clone(), desired.user.clone());
        let mut names: Vec<&String> =
            self.environment.keys().chain(desired.environment.keys()).collect();
        names.sort();
        names.dedup();
        for name in names.into_iter().filter(|name| restarts(name)) {
            let value = |launch: &Self| launch.environment.get(name).cloned();
            let what = spelled(name);
            let kind =
                if what == ETCD_VERSION { ChangeKind::Program } else { ChangeKind::Configuration };
            differ(kind, &what, value(self), value(desired));
        }
        changes
    }
}

/// One difference between a process and the spec. Displayed as `snapshot-count 100000 -> 50000`, or
/// as `what` alone if there are no values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LaunchChange {
    #[serde(skip)]
    kind: ChangeKind,
    /// A flag name, a variable name, `binary` or `user`. A sentence if both values are absent.
    pub what: String,
    /// The running value, if set.
    pub from: Option<String>,
    /// The spec's value, if set.
    pub to: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChangeKind {
    /// The executable has another path or `etcd-version`, or its file was replaced.
    Program,
    /// A flag, a variable, the user or the CA bundle.
    Configuration,
}

impl LaunchChange {
    /// Whether the executable or its version changes, as opposed to its configuration.
    #[must_use]
    pub fn is_of_program(&self) -> bool {
        self.kind == ChangeKind::Program
    }

    /// The binary has been replaced on disk since the process started.
    #[must_use]
    pub fn replaced(binary: &Path) -> Self {
        let what = format!("the binary at {} was replaced", binary.display());
        Self { kind: ChangeKind::Program, what, from: None, to: None }
    }

    /// The CA bundles have changed, and the binary reads them only at startup.
    #[must_use]
    pub fn new_authorities() -> Self {
        let what = "the CA certificates in its ca.pem changed, and etcd reads them only at startup";
        Self { kind: ChangeKind::Configuration, what: what.to_owned(), from: None, to: None }
    }
}

impl fmt::Display for LaunchChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.from.is_none() && self.to.is_none() {
            return f.write_str(&self.what);
        }
        let shown = |value: &Option<String>| crate::redaction::shown_value(value.as_deref());
        write!(f, "{} {} -> {}", self.what, shown(&self.from), shown(&self.to))
    }
}

fn restarts(variable: &str) -> bool {
    !BOOTSTRAP_ONLY.contains(&variable)
}

/// The flag name for an `ETCD_*` variable. Other names are unchanged.
fn spelled(variable: &str) -> String {
    variable
        .strip_prefix("ETCD_")
        .filter(|_| variable != crate::variables::UNSUPPORTED_ARCH)
        .map_or_else(|| variable.to_owned(), |rest| rest.to_lowercase().replace('_', "-"))
}

/// A node's `ETCD_*` variables and the spec's additional ones. The token, initial members and
/// initial state come from the generation record, never from the spec (R2, R9).
#[must_use]
pub fn environment(
    spec: &ClusterSpec,
    node: &NodeSpec,
    lineage: &Lineage,
) -> BTreeMap<String, String> {
    let mut environment = node.environment.clone();
    let flags = settings(spec, node, lineage);
    environment.extend(flags.into_iter().map(|(flag, value)| (variable_of_name(&flag), value)));
    environment
}

/// The node's settings as a binary and flags, with the names that `program` understands, or else the
/// canonical ones. Omits the spec's additional variables.
#[must_use]
pub fn command_line(
    spec: &ClusterSpec,
    node: &NodeSpec,
    lineage: &Lineage,
    manager: &Path,
    program: Option<Program>,
) -> Vec<String> {
    let binary = node.binary.resolve(manager).display().to_string();
    let mut flags = settings(spec, node, lineage);
    if let Some(program) = program {
        flags = program.translate(&flags).flags;
    }
    let flags = flags.into_iter().map(|(flag, value)| format!("--{flag}={value}"));
    std::iter::once(binary).chain(flags).collect()
}

/// Builds a node's launch. `manager` is the path of the running `etcd-manager`.
#[must_use]
pub fn launch(spec: &ClusterSpec, node: &NodeSpec, lineage: &Lineage, manager: &Path) -> Launch {
    Launch {
        binary: node.binary.resolve(manager),
        user: spec.user.clone(),
        environment: environment(spec, node, lineage),
    }
}

fn settings(spec: &ClusterSpec, node: &NodeSpec, lineage: &Lineage) -> BTreeMap<String, String> {
    debug_assert!(spec.node(&node.name).is_some(), "the node is of this spec");
    let mut settings = node.flags.clone();
    let mut set = |flag: &str, value: String| settings.insert(flag.to_owned(), value);
    set("name", node.name.clone());
    set("data-dir", node.data_dir.display().to_string());
    if let Some(dir) = &node.wal_dir {
        set("wal-dir", dir.display().to_string());
    }
    if let Some(version) = spec.etcd_version {
        set(ETCD_VERSION, version.to_string());
    }
    set("listen-client-urls", node.listen_client_urls.join(","));
    set("advertise-client-urls", node.advertise_client_urls.join(","));
    set("listen-peer-urls", node.listen_peer_urls.join(","));
    set("initial-advertise-peer-urls", node.advertise_peer_urls.join(","));
    set("initial-cluster", initial_cluster(lineage.initial_cluster_of(&node.name)));
    set("initial-cluster-state", lineage.initial_state.as_str().to_owned());
    set("initial-cluster-token", lineage.token.clone());
    if spec.is_tls_transition {
        crate::tls::transition::admit_plaintext(&mut settings);
    }
    settings
}

/// `n1=http://a:2380,n1=http://b:2380,n2=…`
fn initial_cluster(members: &[(String, Vec<String>)]) -> String {
    let pairs =
        members.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    pairs.collect::<Vec<_>>().join(",")
}
