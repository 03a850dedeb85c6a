//! A node's recent history and its links to the other members, which one health check does not show.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use control::{ControlState, NodeRecord};
use nix::sys::statvfs::{FsFlags, statvfs};
use plan::Fact;
use serde::{Deserialize, Serialize};
use supervise::NodeState;
use tokio::time::Instant;

use crate::probe::Probe;

/// A temporary file that has not changed for this long is a leftover. Its final sync can be slow.
const COPY_IDLE_MAX: Duration = Duration::from_secs(5 * 60);

/// The evidence of one node's own host. The default claims nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Vitals {
    /// Crashes in the last minute, with the current settings.
    pub crashes: usize,
    /// The time since this agent first saw the current process serve.
    pub ready_for: Option<Duration>,
    /// The time since the start of the last successful health check.
    pub read_age: Duration,
    /// For how long every status request has timed out. Any other error resets this.
    pub silent_for: Duration,
    /// Whether it is defragmenting or receiving a snapshot. Checked only while it is silent.
    pub is_copying: bool,
    /// Its directory on a read-only file system. Checked only while it does not serve.
    pub read_only: Option<String>,
    /// Its links to the members on other hosts, by node.
    pub links: BTreeMap<String, Link>,
}

/// The results of requests to a member's peer port, with the peer certificate of the local node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    pub url: String,
    pub state: LinkState,
    /// The latest request's error.
    pub error: String,
    /// The time from the first to the latest of the consecutive requests with this kind of result.
    pub lasted: Duration,
    /// Recent outages that have ended.
    pub outages: usize,
    /// Recent requests that succeeded only after a retransmission.
    pub losses: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum LinkState {
    Open,
    /// Packets are not acknowledged, or cannot be sent.
    Unreachable,
    /// The connection is refused or closed.
    Closed,
    /// TLS fails.
    Rejected,
    /// The other host acknowledges the request, but its process does not answer.
    Silent,
    /// Not tested, or a result that only a newer agent knows.
    #[default]
    #[serde(other)]
    Unknown,
}

/// The vitals of the supervised nodes, without their links.
pub(super) fn of_nodes(
    nodes: &BTreeMap<String, (NodeState, Probe)>,
    state: &ControlState,
    now: SystemTime,
) -> BTreeMap<String, Vitals> {
    let all = nodes.iter().map(|(name, (node, probe))| {
        let mut vitals = Vitals { crashes: node.recent_crashes(), ..Vitals::default() };
        if let Some(run) = node.phase.running().filter(|run| probe.run == Some(run.run)) {
            vitals.ready_for = probe.ready_at.as_ref().map(Instant::elapsed);
            vitals.read_age = probe.read_at.map_or_default(|at| at.elapsed());
            vitals.silent_for = probe.silent_for();
            vitals.is_copying = !vitals.silent_for.is_zero() && is_copying(&run.data_dir, now);
        }
        if probe.read != Fact::Known(Ok(()))
            && let Some(paths) = state.node(name).and_then(NodeRecord::paths)
        {
            let mut dirs = std::iter::once(paths.data_dir).chain(paths.wal_dir);
            vitals.read_only =
                dirs.find(|dir| is_read_only(dir)).map(|dir| dir.display().to_string());
        }
        (name.clone(), vitals)
    });
    all.collect()
}

fn is_read_only(dir: &Path) -> bool {
    statvfs(dir).is_ok_and(|found| found.flags().contains(FsFlags::ST_RDONLY))
}

/// Stock etcd defragments into `db.tmp*`, and receives a snapshot into `tmp*`.
fn is_copying(data_dir: &Path, now: SystemTime) -> bool {
    let files = fs::read_dir(data_dir.join("member/snap")).into_iter().flatten().flatten();
    files
        .filter(|file| file.file_name().to_string_lossy().contains("tmp"))
        .filter_map(|file| file.metadata().ok()?.modified().ok())
        .any(|changed| now.duration_since(changed).unwrap_or_default() < COPY_IDLE_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recent_temporary_file_shows_a_copy() {
        let dir = tempfile::tempdir().unwrap();
        let snap = dir.path().join("member/snap");
        fs::create_dir_all(&snap).unwrap();
        let now =
            fs::File::create(snap.join("db")).unwrap().metadata().unwrap().modified().unwrap();
        assert!(!is_copying(dir.path(), now));
        fs::File::create(snap.join("db.tmp.123")).unwrap();
        assert!(is_copying(dir.path(), now));
        assert!(!is_copying(dir.path(), now + 2 * COPY_IDLE_MAX));
    }

    #[test]
    fn a_state_of_a_newer_agent_is_unknown() {
        let link: Link = serde_json::from_str(r#"{"state": "new"}"#).unwrap();
        assert_eq!(link, Link::default());
    }
}
