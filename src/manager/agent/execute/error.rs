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
    #[error("the task was cancelled before it started")]
    Dropped,
    /// A new leader agent cancelled the task, and plans again.
    #[error("the task was cancelled because another agent became the leader")]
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
}

/// A step did not have its effect.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StepError {
    // Refusals: the step was not started.
    #[error("the `before` hook failed")]
    Vetoed(#[source] HookError),
    #[error("interrupted before the step started")]
    Interrupted,
    #[error("{0} is not in the spec")]
    NotInSpec(String),
    /// R2: a node starts only in a cluster that is on record.
    #[error("cannot start a node before the cluster is bootstrapped; run `etcd-manager apply`")]
    NotBootstrapped,
    #[error("no member ID is recorded for {0}")]
    NoRecordedMember(String),
    #[error("invalid member ID {member}: {reason}")]
    BadMemberId { member: String, reason: String },
    #[error("invalid etcd release {0:?}")]
    BadRelease(String),
    #[error("member {0} has never started")]
    MemberNeverStarted(MemberId),
    #[error(transparent)]
    Accounts(Box<crate::accounts::read::AccountError>),

    // Undecided: nothing is known against the node, and the step can be repeated.
    #[error("no host reported the state of the node")]
    NotObserved,
    #[error("{0}")]
    StatusUnknown(String),
    #[error("the member ID of the new leader is unknown")]
    TransfereeUnknown,
    #[error("not finished: {0}; apply again to continue")]
    Unfinished(String),
    #[error("stopped waiting for {0}")]
    WaitAbandoned(String),
    #[error("{0}. Run `etcd-manager status` for the next step")]
    QuorumLost(String),
    #[error("cannot confirm the restart of {node} because its state is unknown: {reason}")]
    RestartUnconfirmed { node: String, reason: String },
    #[error("cannot tell whether the node is healthy: {0}")]
    HealthUnknown(String),
    #[error("the node is healthy, but monitoring stopped {0:?} early")]
    SoakAbandoned(Duration),
    #[error(
        "not promoted before the request ended: {reason}. Apply again to continue. Unless the learner catches up within \
         {left:?}, the next apply after that removes it"
    )]
    NotPromotedYet { reason: String, left: Duration },
    #[error("{}; the next apply continues the move", ErrorChain(.0))]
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
    #[error("not healthy after {:.1} s ({limit}): {reasons}", waited.as_secs_f64())]
    Unhealthy { waited: Duration, limit: &'static str, reasons: String },
    #[error("became unhealthy while being monitored: {0}")]
    UnhealthyInSoak(String),
    #[error("exited while being monitored")]
    ExitedInSoak,
    #[error("{node} did not become the leader within {limit:?}")]
    LeaderNotMoved { node: String, limit: Duration },
    #[error(
        "the learner did not catch up within {limit:?} (`learner-limit`): {reason}. It was \
         removed; fix the cause and apply again"
    )]
    LearnerRemoved { limit: Duration, reason: String },
    #[error(
        "the learner did not catch up within {limit:?} (`learner-limit`): {reason}. It could not \
         be removed"
    )]
    LearnerNotRemoved { limit: Duration, reason: String, source: Box<Self> },
    #[error("{failure}; {start_failure}")]
    MoveAndStartFailed { failure: String, start_failure: String },

    // Failures that call for a rollback. `failure` is text because the control log stores it.
    #[error("{failure}; rolled back: {node} runs with its previous configuration")]
    RolledBack { failure: String, node: String },
    #[error("{failure}; rolled back: {node} runs from its previous directory")]
    MoveRolledBack { failure: String, node: String },
    #[error(
        "{failure}; rolled back: the previous binary runs on {nodes}. Fix the cause and apply \
         again, or set `binary` back and apply. To replace a member whose data is damaged, run \
         `etcd-manager member replace`"
    )]
    ConversionRolledBack { failure: String, nodes: String },
    #[error("{failure}. Fix the cause and apply again, or set `binary` back and apply")]
    NotConverted { failure: String },
    #[error("{failure}; not rolled back yet: another node is not healthy")]
    RollbackDeferred { failure: String },
    #[error(
        "{failure}; not rolled back: the cluster has no quorum, because other nodes keep exiting \
         ({crashed}). Check their logs. To start them with the spec's binary and settings, apply again"
    )]
    OthersCrashed { failure: String, crashed: String },
    #[error("{failure}; the rollback did not finish")]
    RollbackFailed { failure: String, source: Box<Self> },
}

/// The text of a step's result, for the journal and for hooks.
pub(crate) fn result_text(result: &Result<String, StepError>) -> String {
    match result {
        Ok(text) => text.clone(),
        Err(error) => ErrorChain(error).to_string(),
    }
}
