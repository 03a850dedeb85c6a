//! The ways in which a step can fail. Print these errors with `base::ErrorChain`.

use std::time::Duration;

use base::{ErrorChain, MemberId};
use client::ClientError;
use control::ControlError;

/// A task for the agent of a node's host did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TaskError {
    #[error(transparent)]
    Commit(#[from] ControlError),
    /// The control state dropped the task as soon as it was committed.
    #[error("the order is void")]
    Dropped,
    /// A new leader agent cancelled the task, and plans again.
    #[error("the order is void: another agent leads")]
    LeaderChanged,
    /// The task failed on the host, or was withdrawn. The text comes from the control log.
    #[error("{0}")]
    Failed(String),
}

/// An operator's hook did not succeed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error("{0}")]
    Local(Box<host::TaskError>),
    #[error(transparent)]
    Remote(#[from] TaskError),
    #[error("an agent of an earlier build does not know of hooks")]
    Unsupported,
}

/// A step did not have its effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    // Refusals: the step was not started.
    #[error("hook before it")]
    Vetoed(#[source] HookError),
    #[error("interrupted before it began")]
    Interrupted,
    #[error("{0} is not in the spec")]
    NotInSpec(String),
    /// R2: a node starts only in a cluster that is on record.
    #[error("no bootstrap was prepared, so nothing is started (R2)")]
    NotBootstrapped,
    #[error("no member of {0} is recorded")]
    NoRecordedMember(String),
    #[error("{member}: {reason}")]
    BadMemberId { member: String, reason: String },
    #[error("member {0} has never started")]
    MemberNeverStarted(MemberId),

    // Undecided: nothing is known against the node, and the step can be repeated.
    #[error("it was not looked at")]
    NotObserved,
    #[error("{0}")]
    StatusUnknown(String),
    #[error("the target's id is not known")]
    TransfereeUnknown,
    #[error("not waited for any more: {0}")]
    WaitAbandoned(String),
    #[error("how {node} is, which is on trial, is not known: {reason}")]
    RestartUnconfirmed { node: String, reason: String },
    #[error("whether it is healthy is not known: {0}")]
    HealthUnknown(String),
    #[error("it is healthy, and not watched any more, {0:?} before the end")]
    SoakAbandoned(Duration),
    #[error(
        "not promoted: {reason}; {left:?} from now an apply takes it out again, unless it keeps up by then"
    )]
    NotPromotedYet { reason: String, left: Duration },
    #[error("{}; the next apply goes on with it", ErrorChain(.0))]
    MoveIncomplete(TaskError),

    // Failures.
    #[error(transparent)]
    Commit(#[from] ControlError),
    #[error(transparent)]
    Task(#[from] TaskError),
    #[error(transparent)]
    Etcd(#[from] ClientError),
    #[error("{0}")]
    Connect(host::ConnectError),
    #[error("{node}")]
    Bootstrap { node: String, source: Box<Self> },
    #[error("{node}: {reason}")]
    NodeDown { node: String, reason: String },
    #[error("not healthy after {:.1} s: {reasons}", waited.as_secs_f64())]
    Unhealthy { waited: Duration, reasons: String },
    #[error("not healthy while it was watched: {0}")]
    UnhealthyInSoak(String),
    #[error("it ended while it was watched")]
    ExitedInSoak,
    #[error("{node} does not lead after {limit:?}")]
    LeaderNotMoved { node: String, limit: Duration },
    #[error(
        "it has not kept up within {limit:?} (`learner-limit`): {reason}; taken out again: mend it and apply again"
    )]
    LearnerRemoved { limit: Duration, reason: String },
    #[error("it has not kept up within {limit:?} (`learner-limit`): {reason}; not taken out")]
    LearnerNotRemoved { limit: Duration, reason: String, source: Box<Self> },
    #[error("{failure}; {start_failure}")]
    MoveAndStartFailed { failure: String, start_failure: String },

    // Failures that call for a rollback. `failure` is text because the control log stores it.
    #[error("{failure}; rolled back: {node} runs with what it had before")]
    RolledBack { failure: String, node: String },
    #[error("{failure}; rolled back: {node} runs where it was before")]
    MoveRolledBack { failure: String, node: String },
    #[error("{failure}; not rolled back yet: another node is not healthy")]
    RollbackDeferred { failure: String },
    #[error("{failure}; not taken back: an agent of an earlier build cannot")]
    RollbackUnsupported { failure: String },
    #[error("{failure}; not rolled back")]
    RollbackFailed { failure: String, source: Box<Self> },
}

/// The text of a step's result, for the journal and for hooks.
pub(crate) fn result_text(result: &Result<String, StepError>) -> String {
    match result {
        Ok(text) => text.clone(),
        Err(error) => ErrorChain(error).to_string(),
    }
}
