//! Streams the progress of a recovery to the client, until the recovered cluster is healthy.

use std::{collections::BTreeSet, time::Duration};

use control::recovery::{Phase, Recovery};
use host::MemberReport;
use lineage::VoterReport;
use wire::agentpb::progress::Outcome;

use crate::{
    cluster::AgentContext,
    hosts::{self, HostAnswer},
    progress::ProgressSender,
    recovery::preparation::recovery_activity,
};

/// Poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const ACTIVITY_INTERVAL: Duration = Duration::from_secs(1);
/// After this many consecutive polls, the client stops waiting for an unreachable host.
const POLLS: u32 = 20;

/// Sends each line of the timeline once. Returns when all nodes on reachable hosts are healthy, the
/// recovery is aborted, or the timeout expires.
pub(super) async fn follow(
    cluster: &AgentContext,
    id: u64,
    started: tokio::time::Instant,
    timeout: Duration,
    progress: &ProgressSender,
) -> (Outcome, String) {
    let mut reported = 0;
    let mut polls_without_a_host = 0;
    let ended = async {
        loop {
            let state = cluster.control.state();
            let Some(recovery) = state.recovery_of(id) else {
                return (
                    Outcome::Failed,
                    "the recovery is no longer in the control log".to_owned(),
                );
            };
            for line in recovery.timeline.iter().skip(reported) {
                progress.note(line.text.clone()).await;
            }
            reported = recovery.timeline.len();
            match recovery.phase {
                Phase::Gathering | Phase::Chosen => {}
                Phase::Aborted | Phase::Failed => return (Outcome::Failed, abandoned(recovery)),
                Phase::Opened | Phase::Closed => match served(cluster, recovery).await {
                    Served::NotYet => polls_without_a_host = 0,
                    Served::ByAll(text) => return (Outcome::Converged, text),
                    Served::Without(text) if polls_without_a_host >= POLLS => {
                        return (Outcome::Held, text);
                    }
                    Served::Without(_) => polls_without_a_host += 1,
                },
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let activity = async {
        loop {
            tokio::time::sleep(ACTIVITY_INTERVAL).await;
            let state = cluster.control.state();
            progress.waiting(match state.recovery_of(id).map(|it| (it.phase, it)) {
                Some((Phase::Gathering, _)) => {
                    "stopping the nodes and inspecting their data".into()
                }
                Some((Phase::Chosen, recovery)) => recovery_activity(cluster, recovery).await,
                _ => "waiting for the nodes to become healthy".into(),
            });
        }
    };
    tokio::select! {
        biased;
        end = tokio::time::timeout_at(started + timeout, ended) => {
            end.unwrap_or_else(|_elapsed| (Outcome::Failed, late(cluster, id, timeout)))
        }
        never = Box::pin(activity) => never,
    }
}

/// The health of the recovered cluster, with the final line for the client.
enum Served {
    NotYet,
    /// Every node that should be running is a healthy voter.
    ByAll(String),
    /// Only nodes on unreachable hosts are missing.
    Without(String),
}

async fn served(cluster: &AgentContext, recovery: &Recovery) -> Served {
    let Ok(Some(spec)) = cluster.spec() else { return Served::NotYet };
    let answers = hosts::ask_all_hosts(cluster, &spec, None).await;
    let observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, &spec);
    // Do not rely on the member list: a restored backup may have users that exclude the manager.
    if !observation.nodes.iter().any(plan::NodeObservation::is_healthy) {
        return Served::NotYet;
    }
    let state = cluster.control.state();
    let mut unreachable = BTreeSet::new();
    for node in spec.nodes.iter().filter(|node| state.is_desired(&node.name)) {
        match observation.node(&node.name) {
            Some(observed) if is_healthy_voter(observed) => {}
            Some(observed) if observed.process.known().is_some() => return Served::NotYet,
            _ => {
                unreachable.insert(node.host.as_str());
            }
        }
    }
    let Recovery { id, attempt, phase, .. } = recovery;
    let report = format!("etcd-manager report {id}");
    if !unreachable.is_empty() {
        let hosts = Vec::from_iter(unreachable).join(", ");
        return Served::Without(format!(
            "the recovered cluster (epoch {}) is serving and waits for {hosts}: those nodes join \
             automatically when their agent is reachable. See `{report}`",
            attempt.epoch
        ));
    }
    if *phase != Phase::Closed {
        return Served::NotYet;
    }
    if answers.iter().flat_map(HostAnswer::reports).any(rejects_writes) {
        return Served::ByAll(format!(
            "the cluster serves reads, but its space quota is full, so it rejects writes. Run \
             `etcd-manager defrag --compact`. See `{report}`"
        ));
    }
    let lost = recovery.request.confirmed.iter();
    let lost = lost.filter_map(|member| recovery.request.voters.get(member));
    let lost: Vec<&str> = lost.map(|location| location.node.as_str()).collect();
    let is_back = |name: &str| observation.node(name).is_some_and(is_healthy_voter);
    let names = spec.nodes.iter().map(|node| node.name.as_str());
    let absent: Vec<&str> = names.filter(|name| !is_back(name) && !lost.contains(name)).collect();
    if !absent.is_empty() {
        let absent = absent.join(", ");
        return Served::ByAll(format!(
            "the cluster is serving without {absent}. See `etcd-manager status` and `{report}`"
        ));
    }
    if lost.is_empty() {
        return Served::ByAll(format!("every node is healthy. See `{report}`"));
    }
    Served::ByAll(format!(
        "every remaining node is healthy. See `{report}`. `etcd-manager status` shows how to replace {}",
        lost.join(", ")
    ))
}

/// Whether the member's quota is full. etcd raises its alarm only at the next write.
fn rejects_writes(member: &MemberReport) -> bool {
    let sizes = member.db_bytes.zip(member.quota_bytes.filter(|quota| *quota > 0));
    host::reports_full_quota(&member.errors) || sizes.is_some_and(|(size, quota)| size >= quota)
}

/// A learner answers reads, but adds no fault tolerance. The role is unknown if a restored backup locks the manager out.
pub(super) fn is_healthy_voter(node: &plan::NodeObservation) -> bool {
    node.is_healthy() && node.status.known().is_none_or(|it| it.role != plan::Role::Learner)
}

fn abandoned(recovery: &Recovery) -> String {
    let why = recovery.timeline.last().map_or_default(|reported| reported.text.as_str());
    if recovery.phase == Phase::Failed {
        return format!("{why}. Run `etcd-manager status` for the next step");
    }
    let retry = if recovery.request.restores() {
        "Repeat the command to try again"
    } else {
        "Run `etcd-manager recover` to try again"
    };
    format!("{why}. The nodes can restart with their existing data. {retry}")
}

fn late(cluster: &AgentContext, id: u64, timeout: Duration) -> String {
    let state = cluster.control.state();
    let Some(recovery) = state.recovery_of(id) else { return "timed out".to_owned() };
    let attested = |member| matches!(recovery.reports.get(member), Some(VoterReport::Attested(_)));
    let held = recovery.request.voters.iter().filter(|(member, _)| attested(*member));
    let held: Vec<&str> = held.map(|(_, location)| location.node.as_str()).collect();
    let command =
        if recovery.request.restores() { "the same command" } else { "`etcd-manager recover`" };
    match recovery.phase {
        Phase::Closed => format!(
            "the recovered cluster is serving, but not every node is healthy after {timeout:?}; \
             see `etcd-manager status`"
        ),
        Phase::Opened => format!(
            "recovery {id} is still in progress after {timeout:?}; run {command} to follow it"
        ),
        _ => format!(
            "recovery {id} is still in progress after {timeout:?}, and {} stay stopped until it \
             finishes; run {command} to follow it",
            held.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_with_a_full_quota_is_not_called_healthy() {
        let rejects = |db_bytes, quota_bytes, errors: &[&str]| {
            let errors = errors.iter().map(|error| (*error).to_owned()).collect();
            let unknown = host::unknown_member("n1");
            rejects_writes(&MemberReport { db_bytes, quota_bytes, errors, ..unknown })
        };
        assert!(rejects(Some(10), Some(100), &["memberID:1 alarm:NOSPACE"]));
        assert!(rejects(Some(100), Some(100), &[]), "no write has raised the alarm yet");
        assert!(!rejects(Some(99), Some(100), &[]));
        assert!(!rejects(Some(99), Some(0), &[]) && !rejects(Some(99), None, &[]));
    }
}
