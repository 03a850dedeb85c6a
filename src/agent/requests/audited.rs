//! The audit records of one operation.

use std::sync::Arc;

use futures::StreamExt as _;
use sha2::{Digest as _, Sha256};
use tonic::{Code, Status};
use wire::agentpb::progress::{Kind, Outcome};

use crate::{
    audit::{Record, STARTED, files::Log, outcome_name, without_quotes},
    cluster::AgentContext,
    progress::ProgressStream,
    requests::requester,
};

/// Records its result when it is dropped, so that a cancelled call also gets one.
pub(crate) struct Operation {
    pub(crate) cluster: Arc<AgentContext>,
    record: Record,
    log: Log,
}

impl Operation {
    /// In [`Log::Access`], the start is not recorded, and repetitions are omitted.
    pub(crate) fn start(cluster: &Arc<AgentContext>, log: Log, record: Record) -> Self {
        if log == Log::Operations {
            push(cluster, log, record.clone());
        }
        Self { cluster: cluster.clone(), record, log }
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
        if self.log == Log::Operations || !self.cluster.audit.is_repeated(&self.record) {
            push(&self.cluster, self.log, std::mem::take(&mut self.record));
        }
    }
}

/// Queues a record, with this agent's host and time.
pub(crate) fn push(cluster: &AgentContext, log: Log, record: Record) {
    let host = cluster.host.name().unwrap_or_default().to_owned();
    cluster.audit.push(log, Record { host, ..record }, cluster.host.settings.clock.wall());
}

/// Identifies a spec without quoting it.
pub(crate) fn spec_details(source: &str, text: &str) -> String {
    format!("sha256 {:.16}, {source}", base::hex(&Sha256::digest(text)))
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
            operation.end_with_outcome(line.outcome(), &line.text);
        }
    }))
}
