//! The audit records of one operation.

use std::{collections::BTreeMap, sync::Arc};

use control::ControlState;
use control::EventKind;
use control::EventOutcome;
use futures::StreamExt as _;
use sha2::{Digest as _, Sha256};
use tokio::time::{Duration, timeout};
use tonic::{Code, Status};
use wire::agentpb::{
    Progress,
    progress::{Kind, Outcome},
};

use crate::{
    audit::{Record, STARTED, files::Log, outcome_name, without_quotes},
    cluster::AgentContext,
    progress::ProgressStream,
    requests::{follow::verdict, requester},
};

/// How long to wait for the result of work that outlasts its caller.
pub(crate) const RESULT_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// How long this agent may take to apply a result that the leader has reported.
const LAG_MAX: Duration = Duration::from_secs(2);

/// Records its result when it is dropped, so that a cancelled call also gets one.
pub(crate) struct Operation {
    pub(crate) cluster: Arc<AgentContext>,
    record: Record,
    log: Log,
    /// The number of the last event before the operation.
    after_event: u64,
    /// The spec's revision before the operation.
    after_revision: u64,
}

impl Operation {
    /// In [`Log::Access`], the start is not recorded, and repetitions are omitted.
    pub(crate) fn start(cluster: &Arc<AgentContext>, log: Log, record: Record) -> Self {
        if log == Log::Operations {
            push(cluster, log, record.clone());
        }
        Self {
            cluster: cluster.clone(),
            record,
            log,
            after_event: cluster.control.state().event_number,
            after_revision: cluster.control.state().spec_revision(),
        }
    }

    /// Waits until a goal is over. `last` is the final line, if the caller stayed for it.
    pub(crate) async fn end_with_goal(mut self, goal: u64, last: Option<Progress>) {
        let is_over = |state: &ControlState| {
            state.goal_number > goal || state.goal_number == goal && state.goal.is_none()
        };
        // A failure may only be the caller's timeout, after which the work continues.
        let last = last
            .filter(|it| it.outcome() != Outcome::Failed || is_over(&self.cluster.control.state()));
        let limit = if last.is_some() { LAG_MAX } else { RESULT_MAX };
        let has_ended = timeout(limit, self.cluster.until(is_over)).await.is_ok();
        let state = self.cluster.control.state();
        self.record.steps = finished_steps(&state, goal, self.after_event);
        let result = last.map(|it| (it.outcome(), it.text));
        if let Some((outcome, text)) = result.or_else(|| has_ended.then(|| verdict(&state, goal))) {
            self.end_with_outcome(outcome, &text);
        }
    }

    pub(crate) fn end_with_outcome(mut self, outcome: Outcome, text: &str) {
        // The errors of a spec quote it.
        let text = if outcome == Outcome::BadSpec { "invalid spec" } else { text };
        self.set_result(outcome_name(outcome), text);
    }

    pub(crate) fn end_with_status(mut self, status: &Status) {
        let outcome = match status.code() {
            Code::Ok => "done",
            Code::PermissionDenied => "denied",
            Code::FailedPrecondition | Code::InvalidArgument | Code::NotFound => "refused",
            _ => "failed",
        };
        self.set_result(outcome, if outcome == "denied" { "" } else { status.message() });
    }

    fn set_result(&mut self, outcome: &str, text: &str) {
        (self.record.outcome, self.record.result) = (outcome.to_owned(), without_quotes(text));
    }
}

impl Drop for Operation {
    fn drop(&mut self) {
        if self.record.outcome == STARTED {
            self.set_result(
                "unknown",
                "the call ended without a result; see `etcd-manager events`",
            );
        }
        let state = self.cluster.control.state();
        if let Some(change) = spec_change(&state, self.after_revision, &self.record.details) {
            self.record.details += &change;
        }
        if self.log == Log::Operations || !self.cluster.audit.is_repeated(&self.record) {
            push(&self.cluster, self.log, std::mem::take(&mut self.record));
        }
    }
}

/// The steps of a goal that has just ended. `settled` events separate them from those of other goals.
fn finished_steps(state: &ControlState, goal: u64, after_event: u64) -> Vec<String> {
    let events: Vec<_> = state.events.iter().filter(|it| it.number > after_event).collect();
    let settled_since = state.settled.as_ref().map_or(0, |it| (it.number + 1).saturating_sub(goal));
    let mut goals = events.rsplit(|it| it.kind == EventKind::Settled);
    let own = goals.nth(usize::try_from(settled_since).unwrap_or(usize::MAX)).unwrap_or_default();
    own.iter()
        .filter(|it| it.kind == EventKind::Step && it.outcome == EventOutcome::Done)
        .map(|it| it.what.clone())
        .collect()
}

/// Queues a record, with this agent's host and time.
pub(crate) fn push(cluster: &AgentContext, log: Log, record: Record) {
    let host = cluster.host.name().unwrap_or_default().to_owned();
    cluster.audit.push(log, Record { host, ..record }, cluster.host.settings.clock.wall());
}

/// Identifies a spec without quoting it.
pub(crate) fn spec_details(source: &str, text: &str) -> String {
    format!("{}, {source}", spec_digest(text))
}

fn spec_digest(text: &str) -> String {
    format!("sha256 {:.16}", base::hex(&Sha256::digest(text)))
}

/// The revision that the spec in `details` has received, and the keys that it has changed.
fn spec_change(state: &ControlState, after_revision: u64, details: &str) -> Option<String> {
    let earlier = state.earlier_specs.iter().map(|it| (it.revision, &it.text));
    let all =
        BTreeMap::from_iter(earlier.chain(state.spec.iter().map(|it| (it.revision, &it.text))));
    let mut later = all.range(after_revision + 1..);
    let (revision, text) = later.find(|(_, text)| details.starts_with(&spec_digest(text)))?;
    let keys = all.get(&(revision - 1)).map(|before| spec::settings::differing(before, text));
    let keys = keys.filter(|it| !it.is_empty()).map(|it| Vec::from_iter(it).join(" "));
    let changed = keys.map_or_default(|keys| format!(", changes {keys}"));
    Some(format!(", revision {revision}{changed}"))
}

/// Records the apply of a watched spec file once it is committed. The agent retries until then.
pub(super) fn own_apply(
    cluster: Arc<AgentContext>,
    details: String,
    lines: ProgressStream,
) -> ProgressStream {
    let requester = requester::own(&cluster);
    let mut record = Some(Record { requester, ..Record::started("apply", details) });
    let mut operation = None;
    Box::pin(lines.inspect(move |line| {
        let Ok(line) = line else { return };
        if let Some(record) = record.take_if(|_| line.goal != 0 || line.outcome() == Outcome::Held)
        {
            operation = Some(Operation::start(&cluster, Log::Operations, record));
        }
        if let Some(operation) = operation.take_if(|_| line.kind() == Kind::End) {
            match line.goal {
                0 => operation.end_with_outcome(line.outcome(), &line.text),
                goal => host::spawn(operation.end_with_goal(goal, Some(line.clone()))),
            }
        }
    }))
}
