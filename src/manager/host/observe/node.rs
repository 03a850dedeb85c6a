//! Converts one node's supervisor state and probe result into facts: its process, its health and
//! its member status.

use std::{path::Path, time::SystemTime};

use base::MemberId;
use control::ControlState;
use plan::{DataDir, Fact, Health, MemberStatus, NodeObservation, Process, Role, RunningProcess};
use spec::{Binary, ClusterSpec};
use supervise::{NodeState, Phase, RunRecord, process::bundles_digest};

use crate::{certificates, probe::Probe};

/// Reports a removed member's exit as an ordinary stop once its data is archived. The removal does
/// not apply to the node's next member.
pub(crate) fn of_this_process(
    name: &str,
    found: Fact<Process>,
    state: &ControlState,
) -> Fact<Process> {
    let has_left = state.lineage().is_some_and(|lineage| lineage.left.contains(name));
    let is_seen = state.node(name).is_some_and(|record| record.member().is_some());
    match found {
        Fact::Known(Process::Removed) if has_left && !is_seen => {
            Fact::Known(Process::Stopped { ended: Some("removed from the cluster".to_owned()) })
        }
        found => found,
    }
}

pub(crate) fn process_fact(
    node: &NodeState,
    probe: &Probe,
    spec: &ClusterSpec,
    manager: &Path,
) -> Fact<Process> {
    let ended = node.ended();
    Fact::Known(match &node.phase {
        Phase::Unknown { reason } => return Fact::Unknown(reason.clone()),
        Phase::Stopping(run) => {
            return Fact::Unknown(format!("pid {} is stopping", run.process.pid));
        }
        Phase::Stopped => Process::Stopped { ended },
        Phase::Held if node.is_removed() => Process::Removed,
        Phase::Held => Process::Stopped { ended },
        Phase::Foreign { owner } => Process::Foreign { owner: owner.clone() },
        Phase::BackingOff { launch, crash_loop } => {
            let (launch, ended) = (launch.clone(), ended.unwrap_or_default());
            if *crash_loop {
                Process::CrashLoop { launch, ended }
            } else {
                Process::BackingOff { launch, ended }
            }
        }
        Phase::Running(run) => {
            let process = RunningProcess {
                pid: u32::try_from(run.process.pid).unwrap_or(0),
                launch: run.launch.clone(),
                is_binary_replaced: run
                    .binary
                    .is_some_and(|started| started.was_replaced(&run.launch.binary)),
                // etcd-node reloads CA bundles while it runs.
                is_trust_replaced: run.launch.binary != Binary::InTree.resolve(manager)
                    && has_other_bundles(run),
            };
            let is_fresh =
                run.process.uptime().is_some_and(|uptime| uptime < spec.supervise.ready_timeout);
            let was_ready = probe.was_ready && probe.run == Some(run.run);
            if was_ready || !is_fresh {
                Process::Running(process)
            } else {
                Process::Starting(process)
            }
        }
    })
}

/// Discards the status and health if a different member answers on the node's port. If the data
/// directory has vanished under a running node, the recorded member is expected.
pub(crate) fn without_impostor(
    mut node: NodeObservation,
    recorded: Option<MemberId>,
) -> NodeObservation {
    let answering = node.status.known().map(|status| status.member);
    let own = match node.data_dir {
        Fact::Known(DataDir::Formed { member, .. }) => Some(member),
        Fact::Known(DataDir::Empty) => recorded,
        _ => None,
    };
    if let Some(answering) = answering.filter(|answering| Some(*answering) != own) {
        let reason = mismatch(&node.name, answering, own, recorded);
        node.status = Fact::Unknown(reason.clone());
        node.health = Fact::Known(Health::Unhealthy(reason));
    }
    node
}

/// Explains why the member that answers on a node's port is not the one in its data directory, `stored`.
fn mismatch(
    node: &str,
    answering: MemberId,
    stored: Option<MemberId>,
    recorded: Option<MemberId>,
) -> String {
    match stored {
        _ if recorded != Some(answering) => {
            format!("a different member ({answering}) is answering on the node's port")
        }
        Some(stored) => format!(
            "the data directory now holds member {stored}, but the running process is member {answering}. Unmount the disk \
             that was mounted there or move the directory away, then run `etcd-manager member replace {node}`"
        ),
        None => format!(
            "the data directory holds no readable WAL of the running member {answering}. Check its disk"
        ),
    }
}

/// Whether the CA bundles have changed since the process started. A missing bundle does not count
/// as a change.
fn has_other_bundles(run: &RunRecord) -> bool {
    let Some(started) = &run.bundles else { return false };
    bundles_digest(&run.launch).is_some_and(|now| now != *started)
}

/// `answering` is the node's health if it answers reads.
pub(crate) fn health_fact(
    node: &NodeState,
    probe: &Probe,
    now: SystemTime,
    answering: Fact<Health>,
) -> Fact<Health> {
    let Some(run) = node.phase.running() else {
        let reason = match (&node.phase, node.ended()) {
            // The refusal to restart matters more than the exit, which may have been an ordinary shutdown.
            (Phase::Held, _) if node.obstacle.is_some() => {
                node.obstacle.clone().unwrap_or_default()
            }
            (Phase::BackingOff { .. } | Phase::Held, Some(ended)) => {
                format!("the process exited: {ended}")
            }
            (Phase::Foreign { owner }, _) => format!("the data directory is locked by {owner}"),
            (Phase::Unknown { reason }, _) => reason.clone(),
            _ => "the process is not running".to_owned(),
        };
        return Fact::Known(Health::Unhealthy(reason));
    };
    if probe.run != Some(run.run) {
        return Fact::Unknown("the process has just started".to_owned());
    }
    // Check the file: the probe's connection may predate the expiry.
    if let Some(expired) = certificates::expired(&run.launch, now) {
        return Fact::Known(Health::Unhealthy(expired));
    }
    match &probe.read {
        Fact::Unknown(reason) => Fact::Unknown(reason.clone()),
        Fact::Known(Err(error)) => Fact::Known(Health::Unhealthy(error.clone())),
        Fact::Known(Ok(())) => answering,
    }
}

pub(crate) fn status_fact(probe: &Probe) -> Fact<MemberStatus> {
    match &probe.status {
        Fact::Unknown(reason) => Fact::Unknown(reason.clone()),
        Fact::Known(status) => Fact::Known(MemberStatus {
            member: status.member,
            cluster: status.cluster,
            role: role(status.member, status.leader, status.is_learner),
            leader: status.leader,
            term: status.term,
            index: status.commit,
            applied: status.applied,
            revision: status.revision,
            db_bytes: status.db_bytes,
            db_in_use_bytes: Some(status.db_in_use_bytes).filter(|bytes| *bytes > 0),
            version: status.version.clone(),
        }),
    }
}

fn role(member: MemberId, leader: Option<MemberId>, is_learner: bool) -> Role {
    match leader {
        _ if is_learner => Role::Learner,
        Some(leader) if leader == member => Role::Leader,
        _ => Role::Follower,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_swapped_data_directory_is_distinguished_from_another_process() {
        let (own, other) = (MemberId::new(1), MemberId::new(2));
        assert!(mismatch("n1", own, Some(other), Some(own)).contains("member replace n1"));
        assert!(mismatch("n1", other, Some(own), Some(own)).contains("a different member"));
    }
}
