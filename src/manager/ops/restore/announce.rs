//! Describes a restore before it is confirmed.

use std::{
    path::Path,
    time::{Duration, SystemTime},
};

use agent::VoterClass;
use backup::{Manifest, SnapshotFacts};
use serde::Deserialize;

use super::{Job, source::RestoreSource};
use crate::catalog::restore_point::RestorePoint;

/// A voter in the agent's evidence (docs/operations/recovery.md).
#[derive(Debug, Deserialize)]
struct Voter {
    node: String,
    host: String,
    class: String,
    reason: String,
}

/// The parts of the agent's evidence that an announcement uses.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Evidence {
    voters: Vec<Voter>,
    /// What the agents rely on without proof.
    assumption: Option<String>,
}

impl Job<'_> {
    /// Describes the state that will be restored and the data that will be lost.
    pub(super) fn announcement(
        self,
        source: &RestoreSource<'_>,
        evidence: Option<&str>,
    ) -> Vec<String> {
        let Self { arguments, spec, is_new, environment, .. } = self;
        let (mut lines, since) = match source {
            RestoreSource::File { file, facts, .. } => {
                (vec![what_is_in(file, facts)], "after that snapshot".to_owned())
            }
            RestoreSource::Dir { dir, saved, revision, .. } => {
                let line = match &saved.facts {
                    _ if saved.is_v2_only => format!(
                        "{}: only API v2 data. The restored cluster will have NO v3 keys, users or roles.",
                        dir.display()
                    ),
                    Some(facts) => what_is_in(dir, facts),
                    None => format!("{}: one member's database", dir.display()),
                };
                let more = if saved.has_log { ", plus later entries from its WAL" } else { "" };
                match revision {
                    Some(revision) => (
                        vec![format!("{line}{more}, up to revision {revision}")],
                        format!("after revision {revision}"),
                    ),
                    None => (vec![line + more], "after it was saved".to_owned()),
                }
            }
            RestoreSource::Backup(point) => what_and_since(point, environment.clock.wall()),
        };
        if let Some(Manifest { cluster, .. }) = source.original(spec) {
            let name = &spec.name;
            lines.push(format!(
                "Cluster {name} becomes a copy of {cluster}, and does not replace it."
            ));
            lines.push(format!("Users, roles and passwords are copied with the keys, so the passwords of {cluster} will be valid in {name}."));
        }
        if is_new {
            let nodes: Vec<&str> = spec.nodes.iter().map(|node| node.name.as_str()).collect();
            let (name, nodes) = (&spec.name, nodes.join(", "));
            lines.push(format!("Cluster {name} does not exist yet. It will be created on {nodes} with a new UUID and cluster ID, and will serve clients once the keys are restored."));
            return lines;
        }
        lines.push(
            "The cluster keeps its name and UUID, and gets a new epoch, cluster ID and member IDs."
                .to_owned(),
        );
        let before = if spec.backup.is_some() && !arguments.no_backup {
            "; if the cluster is running, it is backed up first"
        } else {
            ""
        };
        let Evidence { voters: mut left_out, assumption } =
            evidence.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
        // The state of a voter is usually unknown because its agent is down.
        left_out.retain(|voter| VoterClass::Unknown.is(&voter.class));
        // The revision of a copy is one of the original cluster.
        let loss = if source.original(spec).is_some() {
            "all of its data will be replaced".to_owned()
        } else {
            format!("everything written {since} will be discarded")
        };
        let nodes = if left_out.is_empty() { "All nodes" } else { "The reachable nodes" };
        lines.push(format!(
        "{nodes} of cluster {} will be stopped, and {loss}. The old data directories will be archived{before}.",
        spec.name
    ));
        lines.extend(left_out.iter().map(|Voter { node, host, reason, .. }| {
        format!(
            "warning: {node} may keep running: {reason}. It would accept no writes, but serializable reads and watches there would still return the discarded data. Start the agent on {host} first, or stop etcd there. Once its agent is back, {node} joins the restored cluster."
        )
    }));
        lines.extend(assumption);
        lines
    }
}

fn what_is_in(file: &Path, facts: &SnapshotFacts) -> String {
    let SnapshotFacts { revision, leases, .. } = facts;
    format!("{}: revision {revision}, {leases} leases", file.display())
}

/// Describes the chosen state. Also returns the point after which writes are lost.
fn what_and_since(point: &RestorePoint<'_>, now: SystemTime) -> (Vec<String>, String) {
    let Manifest { id, cluster, facts, .. } = point.manifest;
    let (state, leases) = (point.state, facts.leases);
    let age = now.duration_since(id.taken()).unwrap_or_default();
    let age = humantime::format_duration(Duration::from_secs(age.as_secs()));
    let verified = if point.is_verified { "verified" } else { "NOT verified" };
    let what = format!("backup {id} of cluster {cluster}, taken {age} ago, {verified}");
    let mut lines = vec![format!("{what}: revision {}, {leases} leases", id.revision)];
    if state.revision > id.revision {
        lines.push(format!("plus later changes, up to revision {}", state.revision));
    }
    lines.extend(point.note.clone());
    let mut since = format!("after revision {}", state.revision);
    // The time of a revision in the middle of a delta is not looked up.
    if point.is_timed {
        since.push_str(&format!(" ({})", humantime::format_rfc3339_seconds(state.taken())));
    }
    (lines, since)
}
