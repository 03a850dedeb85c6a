//! Implements `drain` and `undrain` on the leader agent: changes the lock, and waits for the
//! reconcile loop to stop or start the nodes. A request can be repeated with the next leader.

use std::{collections::BTreeSet, sync::Arc};

use control::EventKind;
use control::{ControlError, ControlState, Drain, DrainEntry, DrainPhase, Entry, Leadership};
use spec::{ClusterSpec, Lineage, RecoveryMode, closed_until, tls::bare};
use tokio::time::{Duration, Instant, sleep};
use tonic::Status;
use wire::agentpb::{DrainRequest, progress::Outcome};

use crate::{
    admission::{Condition, Operation},
    cluster::AgentContext,
    drain::{boot_id, decide, survey},
    escape::escape_controls,
    progress::{NO_SPEC, ProgressSender, ProgressStream, commit_failure, in_task},
    quorum_loss::lost_alongside_a_quorum,
    requests::requester,
};

/// The code of the refusal that an operator can overrule.
pub const DRAIN_INTERRUPTS_CODE: &str = "drain-interrupts";
/// The reason for that refusal.
pub const DRAIN_INTERRUPTS: &str = "the other hosts alone have no quorum";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The least time between two notes about a wait.
const NOTE_INTERVAL: Duration = Duration::from_secs(5);
const REASON_CHARS_MAX: usize = 200;

/// The result of one attempt.
enum Turn {
    Done(String),
    Wait(String),
    Refused(String),
    /// Refused unless the operator accepts an interruption.
    Interrupts,
    Failed(String),
    /// The host is no longer drained, but this node cannot start.
    LacksData(String),
}

struct Attempts {
    cluster: Arc<AgentContext>,
    request: DrainRequest,
    requester: String,
    deadline: Instant,
    has_caught_up: bool,
    /// Whether this request has changed the lock, or has found that change in progress.
    has_started: bool,
}

/// Validates the request, and streams its progress.
pub(super) fn begin(
    cluster: &Arc<AgentContext>,
    spec: &ClusterSpec,
    mut request: DrainRequest,
    requester: &str,
    timeout: Duration,
) -> Result<ProgressStream, Status> {
    if request.reason.chars().count() > REASON_CHARS_MAX {
        let text = format!("--reason is longer than {REASON_CHARS_MAX} characters; shorten it");
        return Err(Status::failed_precondition(text));
    }
    request.reason = escape_controls(&request.reason);
    request.host = resolve(cluster, spec, &request.host)?;
    let (cluster, requester) = (cluster.clone(), requester.to_owned());
    let deadline = Instant::now() + timeout;
    let attempts = Attempts {
        cluster,
        request,
        requester,
        deadline,
        has_caught_up: false,
        has_started: false,
    };
    Ok(in_task(|progress| Box::pin(attempts.run(progress))))
}

/// The host's name in the control state.
fn resolve(cluster: &AgentContext, spec: &ClusterSpec, name: &str) -> Result<String, Status> {
    let mut hosts = BTreeSet::from_iter(cluster.hosts(spec));
    hosts.extend(spec.nodes.iter().map(|node| node.host.clone()));
    hosts.extend(cluster.control.state().drain.as_ref().map(|drain| drain.host.clone()));
    if let Some(host) = hosts.iter().find(|host| bare(host).eq_ignore_ascii_case(bare(name))) {
        return Ok(if cluster.group.is_some() { host.clone() } else { String::new() });
    }
    if let Some(node) = spec.node(name) {
        return Err(Status::not_found(format!("{name} is a node; name its host, {}", node.host)));
    }
    hosts.remove("");
    let hosts = Vec::from_iter(hosts).join(", ");
    Err(Status::not_found(format!("unknown host {name:?}; the hosts are {hosts}")))
}

impl Attempts {
    async fn run(mut self, progress: ProgressSender) {
        let verb = if self.request.undrain { "undrain" } else { "drain" };
        let target = Drain { host: self.request.host.clone(), ..Drain::default() };
        let cannot = |why: &str| format!("cannot {verb} {}: {why}", target.holder());
        let mut noted: Option<(Instant, String)> = None;
        let (outcome, text) = loop {
            if !matches!(self.cluster.control.leadership(), Leadership::Own(_)) {
                return progress.redirect(cannot("the leader agent has changed")).await;
            }
            // The lock is never taken for a client that has left.
            let turn = tokio::select! {
                biased;
                () = progress.hung_up() => return,
                turn = Box::pin(self.attempt()) => turn,
            };
            let why = match turn {
                Ok(Turn::Done(text)) => break (Outcome::Converged, text),
                Ok(Turn::Refused(why)) => break (Outcome::Refused, cannot(&why)),
                Ok(Turn::Interrupts) => {
                    let why = format!("{DRAIN_INTERRUPTS}. To accept the interruption, add --yes");
                    return progress.refuse(DRAIN_INTERRUPTS_CODE, cannot(&why)).await;
                }
                Ok(Turn::Failed(why)) => break (Outcome::Failed, cannot(&why)),
                Ok(Turn::LacksData(node)) => break (Outcome::Failed, lacks_data(&target, &node)),
                Ok(Turn::Wait(why)) => why,
                Err(error) if error.is_fatal() || matches!(error, ControlError::NotYet { .. }) => {
                    break commit_failure(&error);
                }
                Err(error) => base::ErrorChain(&error).to_string(),
            };
            if self.request.dry_run {
                break (Outcome::Refused, cannot(&why));
            }
            if Instant::now() >= self.deadline {
                let is_held = self.held(&self.cluster.control.state()).is_some();
                let lock = if is_held { "keeps the drain lock" } else { "is not drained" };
                let why = format!("timed out: {why}. The host {lock}; see `etcd-manager status`");
                break (Outcome::Failed, cannot(&why));
            }
            if noted.as_ref().is_none_or(|(at, last)| *last != why && at.elapsed() >= NOTE_INTERVAL)
            {
                progress.note(format!("waiting: {why}")).await;
                noted = Some((Instant::now(), why.clone()));
            }
            progress.waiting(why);
            sleep(POLL_INTERVAL).await;
        };
        progress.end(outcome, text).await;
    }

    fn held<'a>(&self, state: &'a ControlState) -> Option<&'a Drain> {
        state.drain.as_ref().filter(|drain| drain.host == self.request.host)
    }

    async fn attempt(&mut self) -> Result<Turn, ControlError> {
        // A deposed leader must not answer from its old state.
        if !self.has_caught_up {
            self.cluster.control.catch_up().await?;
            self.has_caught_up = true;
        }
        let Ok(Some(spec)) = self.cluster.spec() else {
            return Ok(Turn::Refused(NO_SPEC.to_owned()));
        };
        let (state, host) = (self.cluster.control.state(), &self.request.host);
        let members = state.formed_lineage().into_iter().flat_map(Lineage::members);
        let nodes = members.filter(|node| self.cluster.host.host_of(node, Some(&spec)) == *host);
        let mut drain = Drain {
            host: host.clone(),
            nodes: nodes.map(str::to_owned).collect(),
            reason: self.request.reason.clone(),
            since_ms: self.cluster.now_ms(),
            ..Drain::default()
        };
        if self.request.undrain {
            // A node that is being replaced is no member for a while.
            let own = spec.nodes.iter().filter(|node| host.is_empty() || node.host == *host);
            drain.nodes.extend(own.map(|node| node.name.clone()));
            return self.undrain(&state, &spec, &drain).await;
        }
        self.drain(&state, &spec, drain).await
    }

    async fn drain(
        &mut self,
        state: &ControlState,
        spec: &ClusterSpec,
        mut drain: Drain,
    ) -> Result<Turn, ControlError> {
        let held = self.held(state);
        if self.has_started && !held.is_some_and(Drain::keeps_nodes_down) {
            return Ok(Turn::Failed(why_cancelled(state, &drain)));
        }
        let Some(boot) = boot_id(&self.cluster, spec, &drain.host).await else {
            return Ok(Turn::Wait(decide::Obstacle::Unreachable(drain.host).to_string()));
        };
        drain.boot_id = self.request.until_reboot.then(|| boot.clone());
        drain.interrupts = decide::interrupts(state, &drain);
        let stopped = held.filter(|it| it.keeps_nodes_down() && !it.has_rebooted(Some(&boot)));
        match stopped {
            Some(held) if held.phase == DrainPhase::Draining => {
                self.has_started = true;
                return Ok(Turn::Wait(format!("stopping {}", names(held))));
            }
            Some(held) => return self.confirm(state, spec, held, drain).await,
            None => {
                if let Some(turn) = self.obstacle(&drain, spec, held.is_some()) {
                    return Ok(turn);
                }
                if let Err(why) = decide::check(state, &drain, &survey(&self.cluster, spec).await) {
                    return Ok(Turn::Wait(why.to_string()));
                }
            }
        }
        if self.request.dry_run {
            let text = format!("{} can be drained now; nothing was changed", drain.holder());
            return Ok(Turn::Done(text));
        }
        let waiting = format!("stopping {}", names(&drain));
        let checked_at = (state.goal_number, state.task_number);
        self.commit(DrainEntry::Lock { drain, checked_at }).await?;
        Ok(Turn::Wait(waiting))
    }

    /// Answers for a host whose nodes have stopped, and records a new reason or `--until-reboot`.
    async fn confirm(
        &mut self,
        state: &ControlState,
        spec: &ClusterSpec,
        held: &Drain,
        requested: Drain,
    ) -> Result<Turn, ControlError> {
        if !held.interrupts
            && survey(&self.cluster, spec).await.observation.members.known().is_none()
        {
            return Ok(Turn::Wait("the other voters have no quorum".to_owned()));
        }
        if self.cluster.control.state().drain.as_ref() != Some(held) {
            return Ok(Turn::Wait("the drain has changed".to_owned()));
        }
        let mut drain = Drain { boot_id: requested.boot_id, ..held.clone() };
        // A new reason alone is not worth waiting for a request or a pause.
        if !requested.reason.is_empty() && state.goal.is_none() && state.paused.is_none() {
            drain.reason = requested.reason;
        }
        if drain == *held || self.request.dry_run {
            return Ok(Turn::Done(drained(held)));
        }
        let (text, checked_at) = (drained(&drain), (state.goal_number, state.task_number));
        self.commit(DrainEntry::Lock { drain, checked_at }).await?;
        Ok(Turn::Done(text))
    }

    /// The checks that need no observation.
    fn obstacle(&self, drain: &Drain, spec: &ClusterSpec, is_holder: bool) -> Option<Turn> {
        let waiting = match self.cluster.admit(Operation::Drain) {
            Ok(()) => None,
            Err(blocked) => match blocked.condition {
                Condition::Drain if is_holder => None,
                Condition::Request => Some("another request is in progress".to_owned()),
                Condition::Drain => {
                    let state = self.cluster.control.state();
                    state
                        .drain
                        .as_ref()
                        .map(|held| format!("{} holds the drain lock", held.holder()))
                }
                Condition::Recovery | Condition::Defragmenting => Some(blocked.to_string()),
                _ => return Some(Turn::Refused(blocked.to_string())),
            },
        };
        if waiting.is_none() && drain.nodes.is_empty() {
            return Some(Turn::Refused("it has no member; see `etcd-manager status`".to_owned()));
        }
        // A replacement or recovery in progress reduces the number of voters for a while.
        let is_settled = waiting.is_none() || self.cluster.hosts(spec).len() < 3;
        if drain.interrupts && is_settled && !self.request.allow_interruption {
            return Some(Turn::Interrupts);
        }
        let now = self.cluster.host.settings.clock.wall();
        if let Some(until) = closed_until(&spec.running.windows, now).filter(|_| !self.request.now)
        {
            let opens = humantime::format_rfc3339_seconds(until);
            let text = format!("the maintenance window opens at {opens}; add --now to ignore it");
            let left = self.deadline.saturating_duration_since(Instant::now());
            let is_soon = until.duration_since(now).is_ok_and(|wait| wait < left);
            return Some(if is_soon { Turn::Wait(text) } else { Turn::Refused(text) });
        }
        waiting.map(Turn::Wait)
    }

    async fn undrain(
        &mut self,
        state: &ControlState,
        spec: &ClusterSpec,
        target: &Drain,
    ) -> Result<Turn, ControlError> {
        let held = self.held(state);
        match held {
            None if self.has_started && !target.nodes.is_empty() && state.drain.is_some() => {
                // The next holder has passed its check of this host's nodes.
                return Ok(Turn::Done(returned(state, target)));
            }
            None => {}
            Some(held) if held.phase == DrainPhase::Returning => self.has_started = true,
            Some(_) if self.has_started => {
                return Ok(Turn::Failed("it was drained again; see `etcd-manager events`".into()));
            }
            Some(held) => {
                let entry = held.advance(Some(DrainPhase::Returning), "ended by `undrain`");
                self.commit(entry).await?;
                let verb = if held.keeps_nodes_down() { "starting" } else { "checking" };
                return Ok(Turn::Wait(format!("{verb} {}", names(held))));
            }
        }
        let survey = survey(&self.cluster, spec).await;
        let may_be_repaired = spec.recovery.mode == RecoveryMode::Auto
            || state.goal.is_some()
            || state.deferred.is_some();
        let lost = &lost_alongside_a_quorum(&survey.observation) & &target.nodes;
        if let Some(node) = lost.first().filter(|_| !may_be_repaired) {
            return Ok(Turn::LacksData(node.clone()));
        }
        Ok(match decide::check_returned(state, &target.nodes, &survey) {
            Err(obstacle) => Turn::Wait(obstacle.to_string()),
            Ok(()) if held.is_some() => Turn::Wait("releasing the drain lock".to_owned()),
            Ok(()) if self.has_started => Turn::Done(returned(state, target)),
            Ok(()) => Turn::Done(unchanged(state, target)),
        })
    }

    async fn commit(&mut self, entry: DrainEntry) -> Result<(), ControlError> {
        requester::commit(&self.cluster, &self.requester, Entry::Drain(entry)).await?;
        self.has_started = true;
        self.cluster.host.touch();
        Ok(())
    }
}

fn names(drain: &Drain) -> String {
    Vec::from_iter(drain.nodes.iter().map(String::as_str)).join(", ")
}

fn drained(drain: &Drain) -> String {
    let reboot = if drain.boot_id.is_some() { "it reboots or " } else { "" };
    format!(
        "{} is drained until {reboot}you run `etcd-manager {}`",
        drain.holder(),
        drain.undrain()
    )
}

fn lacks_data(target: &Drain, node: &str) -> String {
    format!(
        "{} is not drained now, but {node} has no usable data, so other drains must wait\nMount its disk, or run `etcd-manager apply` to replace it",
        target.holder()
    )
}

fn returned(state: &ControlState, target: &Drain) -> String {
    match target.nodes.intersection(&state.stopped()).next() {
        Some(node) => format!(
            "{} is not drained, but an operator has stopped {node}; run `etcd-manager start {node}`",
            target.holder()
        ),
        None if target.nodes.is_empty() => format!("{} has no member", target.holder()),
        None => format!("{} is in service, and its nodes have caught up", target.holder()),
    }
}

/// The result of `undrain` for a host without the lock. It is no error, because a reboot may have
/// released the lock, and the next host may have taken it.
fn unchanged(state: &ControlState, target: &Drain) -> String {
    let other =
        state.drain.as_ref().map(|it| format!(". The drain lock is held by {}", it.holder()));
    format!("nothing to undrain: {}{}", returned(state, target), other.unwrap_or_default())
}

fn why_cancelled(state: &ControlState, drain: &Drain) -> String {
    let of_host = format!(" {}", drain.holder());
    let own = state
        .events
        .iter()
        .rev()
        .filter(|it| it.kind == EventKind::Drain && it.what.ends_with(&of_host));
    let cause = own.take_while(|it| !it.what.starts_with("drain")).last();
    let cause = cause.map_or_default(|event| format!(" ({})", event.why));
    format!("the drain was cancelled{cause}; see `etcd-manager events`")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_data_is_not_reported_as_a_drain_that_continues() {
        let text = lacks_data(&Drain { host: "h3".to_owned(), ..Drain::default() }, "n3");
        assert!(text.starts_with("h3 is not drained now, but n3"), "{text}");
    }

    #[test]
    fn undraining_the_wrong_host_names_the_holder() {
        let of = |host: &str| Drain { host: host.to_owned(), ..Drain::default() };
        let state = ControlState { drain: Some(of("h2")), ..ControlState::default() };
        let text = unchanged(&state, &of("h3"));
        assert!(
            text.starts_with("nothing to undrain: h3") && text.ends_with("held by h2"),
            "{text}"
        );
    }
}
