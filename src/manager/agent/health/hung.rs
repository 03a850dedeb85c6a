//! Decides when a process is reported as hung, and when it is restarted for that.

use std::time::Duration;

use control::ControlState;
use host::{
    LinkState, MemberState,
    problem::{AdvisedCommand, Precondition, Problem, ProblemCode, Remedy},
};
use plan::DataDir;
use spec::ClusterSpec;

use crate::{health::evidence::Evidence, quorum_loss::voters};

/// R16: the limits for the whole cluster.
const RESTARTS_PER_DAY: usize = 3;
const COOL_DOWN_MS: u64 = 10 * 60 * 1000;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

pub(super) fn problem(
    evidence: &Evidence<'_>,
    state: &ControlState,
    spec: &ClusterSpec,
    node: &str,
) -> Option<Problem> {
    let (silence, voters) = (evidence.silence(node)?, voters(state));
    // A member can also be silent because it waits for a quorum.
    let is_at_fault = evidence.observation.members.known().is_some()
        || voters.len() == 1
        || voters.iter().any(|other| confirms(evidence, other, node, Duration::ZERO));
    if !is_at_fault || state.defragmentation.as_ref().is_some_and(|it| it.node == node) {
        return None;
    }
    let text = format!("its process runs, but has not answered for {} s", silence.as_secs());
    let remedy = if can_start(evidence, node) {
        let text = if state.paused.is_some() {
            "if that lasts, end the pause and run"
        } else if let Some(after) = spec.supervise.restart_hung_after.filter(|_| voters.len() > 2) {
            &format!(
                "its agent restarts it after {} if the other hosts confirm the hang (docs/monitoring/health.md). Otherwise run",
                humantime::format_duration(after)
            )
        } else {
            "if that lasts, run"
        };
        Remedy::run(text, AdvisedCommand::Restart { node: node.to_owned() })
            .only_if(Precondition::ProblemLasts)
    } else {
        Remedy::run("run", AdvisedCommand::Doctor)
    };
    Some(Problem::of_node(ProblemCode::MemberHung, node, text).with_remedy(remedy))
}

/// The peer port answers during a defragmentation or a snapshot, whoever has requested it.
fn confirms(evidence: &Evidence<'_>, witness: &str, node: &str, after: Duration) -> bool {
    // Once the accept queue of a hung process is full, its kernel drops new connections. The
    // opposite direction then shows that the network works.
    let is_connected = evidence.link(node, witness).is_some_and(|it| it.state == LinkState::Open);
    evidence.link(witness, node).filter(|it| it.lasted >= after).is_some_and(|it| {
        it.state == LinkState::Silent || it.state == LinkState::Unreachable && is_connected
    })
}

fn can_start(evidence: &Evidence<'_>, node: &str) -> bool {
    evidence.observation.node(node).is_some_and(|it| {
        matches!(it.data_dir.known(), Some(DataDir::Formed { .. }))
            && it.bad_certificates.is_none()
            && it.cannot_listen.is_none()
    })
}

/// R8: the node's own host and a serving majority on other hosts have seen only timeouts for `after`.
pub(crate) fn needs_restart(
    evidence: &Evidence<'_>,
    state: &ControlState,
    node: &str,
    after: Duration,
) -> bool {
    let voters = voters(state);
    let witnesses =
        voters.iter().filter(|it| evidence.is_healthy(it) && confirms(evidence, it, node, after));
    let answers =
        |other: &String| evidence.link(other, node).is_some_and(|it| it.state == LinkState::Open);
    let is_restarting = |other: &String| {
        evidence
            .report(other)
            .is_some_and(|it| matches!(it.state, MemberState::Stopping | MemberState::Starting))
    };
    evidence.silence(node) >= Some(after)
        && evidence.vitals(node).is_some_and(|it| it.ready_for.is_some() && it.read_only.is_none())
        && can_start(evidence, node)
        && witnesses.count() > voters.len() / 2
        && !voters.iter().any(|other| answers(other) || is_restarting(other))
        && evidence.observation.members.known().is_some()
        && !evidence
            .answers
            .iter()
            .flat_map(|it| &it.facts)
            .any(|it| it.takes_backup && it.copied_backup.is_none())
}

pub(crate) fn is_within_limits(state: &ControlState, now_ms: u64) -> bool {
    let within = |period: u64| {
        state.hung_restarts_ms.iter().filter(|at| now_ms.saturating_sub(**at) < period).count()
    };
    within(COOL_DOWN_MS) == 0 && within(DAY_MS) < RESTARTS_PER_DAY
}
