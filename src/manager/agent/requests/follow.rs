//! Relays a request's progress to its client. If the leader agent fails first, the result is read
//! from the committed state.

use std::time::Duration;

use control::{Control, ControlState};
use spec::Goal;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::StreamExt;
use wire::agentpb::{
    DrainRequest, Progress,
    progress::{Kind, Outcome},
};

use crate::{
    cluster::AgentContext,
    progress::{Origin, ProgressStream, ended, outcome_of, superseded_by},
    requests::{Call, RequestRouter, takeover::Takeover},
};

/// Delay between attempts to report an interrupt.
const INTERRUPT_PAUSE: Duration = Duration::from_millis(200);
/// Delay before routing a request again. During an election, two agents may each name the other as
/// leader.
const AGAIN_PAUSE: Duration = Duration::from_millis(100);
/// How long a replaced leader may take to end its stream.
const LAST_LINE_MAX: Duration = Duration::from_secs(5);
/// The final line when the fate of a request is unknown.
const LOST_BEFORE: &str = "lost contact with the leader agent before the request was recorded; check `etcd-manager \
     status`, then try again";

const LOST_RECOVERY: &str = "lost contact with the leader agent. If `etcd-manager status` shows the operation in progress, the next leader continues it: run the same command to follow it";

const LOST_DRAIN: &str = "timed out without an answer from a leader agent; `etcd-manager status` shows whether the host is drained";

/// A request that is being relayed.
#[derive(Debug)]
pub(crate) struct Relayed {
    pub(crate) call: Call,
    pub(crate) from: Origin,
    pub(crate) requester: String,
    pub(crate) deadline: Instant,
    /// The number of recoveries before the request.
    pub(crate) recoveries: u64,
}

/// How the leader's stream ended.
enum Passed {
    /// The final line was relayed.
    Ended,
    /// The agent is no longer the leader and has committed nothing. Holds its final line.
    Redirect(Progress),
    /// The leader or the client disconnected. Holds the goal's number, or 0 if none was reported.
    Lost(u64),
}

/// Relays progress up to the final line. A client that disconnects interrupts the request, unless
/// it is an agent. An uncommitted request is sent again to the next leader.
pub(crate) async fn relay(
    router: RequestRouter,
    mut lines: ProgressStream,
    listener: mpsc::Sender<Progress>,
    relayed: Relayed,
) {
    let Relayed { call, from, requester, deadline, recoveries } = relayed;
    if let Call::Drain(request) = call {
        let relayed = relay_drain(&router, lines, &listener, request, from, &requester, deadline);
        let is_late = tokio::select! {
            biased;
            () = listener.closed() => false,
            ended = tokio::time::timeout_at(deadline + LAST_LINE_MAX, Box::pin(relayed)) => ended != Ok(true),
        };
        if is_late {
            let last = Progress {
                outcome: Outcome::Failed.into(),
                ..line(Kind::End, LOST_DRAIN.to_owned())
            };
            drop(listener.send(last).await);
        }
        return;
    }
    let goal = loop {
        let passed = match &call {
            Call::Recover(request) => {
                let (takeover, lines) = Takeover::new(&router.cluster, request, recoveries, lines);
                let passed = pass_recovery(
                    &router.cluster,
                    takeover,
                    lines,
                    &listener,
                    (from, call.timeout()),
                );
                // A recovery is no goal. Its leader learns of an interrupt by the end of the stream.
                tokio::select! {
                    biased;
                    () = listener.closed() => return,
                    passed = Box::pin(passed) => passed,
                }
            }
            _ => pass_lines(&router.cluster, lines, &listener, from).await,
        };
        let redirect = match passed {
            Passed::Ended => return,
            Passed::Lost(0) if from == Origin::Operator && call.is_repeatable() => {
                line(Kind::End, LOST_BEFORE.to_owned())
            }
            Passed::Redirect(last) => last,
            Passed::Lost(goal) => break goal,
        };
        if listener.is_closed() || Instant::now() >= deadline {
            let last = Progress { outcome: Outcome::Failed.into(), ..redirect };
            return drop(listener.send(last).await);
        }
        tokio::time::sleep(AGAIN_PAUSE).await;
        lines = match router.to_leader(call.clone(), from, &requester).await {
            Ok(lines) => lines,
            Err(status) => {
                let outcome = Outcome::NoQuorum.into();
                let last = line(Kind::End, status.message().to_owned());
                return drop(listener.send(Progress { outcome, ..last }).await);
            }
        };
    };
    let (outcome, text) = conclude(&router.cluster.control, goal, &listener, deadline).await;
    if listener.is_closed() && goal != 0 && from != Origin::Agent {
        return interrupt(&router, goal, deadline).await;
    }
    let last = Progress { outcome: outcome.into(), goal, ..line(Kind::End, text) };
    // The send fails only if the client has disconnected.
    drop(listener.send(last).await);
}

/// Like [`pass_lines`], but reports the result itself if the leader is lost.
async fn pass_recovery(
    cluster: &AgentContext,
    takeover: Takeover,
    lines: ProgressStream,
    listener: &mpsc::Sender<Progress>,
    (from, timeout): (Origin, Duration),
) -> Passed {
    let passed = tokio::select! {
        biased;
        passed = pass_lines(cluster, lines, listener, from) => passed,
        () = takeover.is_due(), if from == Origin::Operator => Passed::Lost(0),
    };
    if !matches!(passed, Passed::Lost(_)) {
        return passed;
    }
    let lost = || ended(Outcome::Failed, LOST_RECOVERY.to_owned());
    let lines = takeover.lines(timeout).await.unwrap_or_else(lost);
    pass_lines(cluster, lines, listener, from).await;
    Passed::Ended
}

/// Repeats a drain with each new leader, because the leader's own host may be the one that reboots.
/// Returns false at the deadline.
async fn relay_drain(
    router: &RequestRouter,
    mut lines: ProgressStream,
    listener: &mpsc::Sender<Progress>,
    mut request: DrainRequest,
    from: Origin,
    requester: &str,
    deadline: Instant,
) -> bool {
    let cluster = &router.cluster;
    loop {
        let leader = cluster.control.state().group.leader;
        let has_ended = tokio::select! {
            biased;
            passed = pass_lines(cluster, lines, listener, from) => matches!(passed, Passed::Ended),
            () = cluster.until(|state| state.group.leader != leader) => false,
        };
        // A forwarding agent repeats the request itself.
        if has_ended || from != Origin::Operator {
            return true;
        }
        lines = loop {
            tokio::time::sleep(AGAIN_PAUSE).await;
            request.timeout_ms = base::millis(deadline.saturating_duration_since(Instant::now()));
            if request.timeout_ms == 0 {
                return false;
            }
            match router.to_leader(Call::Drain(request.clone()), from, requester).await {
                Ok(lines) => break lines,
                Err(status) if status.code() == tonic::Code::Aborted && !request.dry_run => {}
                Err(status) => break ended(Outcome::Refused, status.message().to_owned()),
            }
        };
    }
}

/// Relays lines until the stream ends or the client disconnects.
async fn pass_lines(
    cluster: &AgentContext,
    mut lines: ProgressStream,
    listener: &mpsc::Sender<Progress>,
    from: Origin,
) -> Passed {
    let (mut goal, mut is_heard) = (0, true);
    let leader = |state: &ControlState| state.group.leader.map(|it| it.member);
    let mut sender = None;
    // Keep reading until the goal's number is known, because an interrupt must name it.
    while is_heard || goal == 0 {
        // A blocked leader loses its role without ending the stream.
        let replaced = async {
            cluster.until(|state| leader(state) != sender).await;
            tokio::time::sleep(LAST_LINE_MAX).await;
        };
        let line = tokio::select! {
            biased;
            line = lines.next() => line,
            () = replaced, if goal != 0 => None,
            () = listener.closed(), if is_heard => {
                is_heard = false;
                continue;
            }
        };
        let Some(Ok(progress)) = line else { break };
        goal = goal.max(progress.goal);
        sender = leader(&cluster.control.state());
        let is_end = progress.kind() == Kind::End;
        if is_end && progress.redirect && from == Origin::Operator {
            return Passed::Redirect(progress);
        }
        is_heard = listener.send(progress).await.is_ok();
        if is_end {
            return Passed::Ended;
        }
    }
    Passed::Lost(goal)
}

/// Reports an interrupt to the current leader, repeatedly, until the goal ends.
async fn interrupt(router: &RequestRouter, goal: u64, deadline: Instant) {
    let mut reported = String::new();
    while Instant::now() < deadline {
        let state = router.cluster.control.state();
        let is_over = state.goal.is_none() && state.goal_number == goal;
        if is_over || state.goal_number > goal {
            return;
        }
        let failed = router.interrupt(goal).await.err().map_or_default(|error| error.to_string());
        if failed != reported {
            tracing::info!(
                "cannot tell the leader agent that request {goal} was interrupted: {failed}"
            );
            reported = failed;
        }
        tokio::time::sleep(INTERRUPT_PAUSE).await;
    }
}

/// Waits for the committed result of a goal whose leader has failed.
async fn conclude(
    control: &Control,
    goal: u64,
    listener: &mpsc::Sender<Progress>,
    deadline: Instant,
) -> (Outcome, String) {
    if goal == 0 {
        return (Outcome::Failed, LOST_BEFORE.to_owned());
    }
    if listener.is_closed() {
        return (Outcome::Held, String::new());
    }
    let note =
        "lost contact with the leader agent; the next leader continues the request".to_owned();
    drop(listener.send(line(Kind::Note, note)).await);
    let mut states = control.watch();
    let is_over =
        |state: &std::sync::Arc<ControlState>| state.goal.is_none() || state.goal_number != goal;
    tokio::select! {
        biased;
        state = states.wait_for(is_over) => match state {
            Ok(state) => verdict(&state, goal),
            Err(_gone) => (Outcome::Failed, "this agent is shutting down; the other agents continue the request".to_owned()),
        },
        () = tokio::time::sleep_until(deadline) => {
            (Outcome::Failed, "timed out; the agents continue the request in the background".to_owned())
        }
        () = listener.closed() => (Outcome::Held, String::new()),
    }
}

/// The result of a goal that is over.
pub(super) fn verdict(state: &ControlState, goal: u64) -> (Outcome, String) {
    match state.settled.as_ref().filter(|settled| settled.number == goal) {
        Some(settled) => (outcome_of(settled.outcome), settled.reason.clone()),
        None => match &state.goal {
            Some(Goal::Converge(options)) => (Outcome::Held, superseded_by(options.revision)),
            _ => (Outcome::Held, "superseded by another request".to_owned()),
        },
    }
}

fn line(kind: Kind, text: String) -> Progress {
    Progress { kind: kind.into(), text, ..Progress::default() }
}
