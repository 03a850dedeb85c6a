//! The entries of the control log, which are the only commands that an agent acts on. Entries are
//! versioned so that agents of different builds can share a log.

use std::collections::BTreeMap;

use base::{ClusterId, MemberId};
use lineage::{Attempt, Choice, FenceRequest};
use serde::{Deserialize, Serialize};
use spec::{Goal, Launch, Lineage, Relocation, first_incarnation};

use crate::{
    backup::BackupEntry,
    divergence::DivergenceEntry,
    drain::DrainEntry,
    recovery::{RecoveryEntry, USERS_VERSION},
    trust::TrustEntry,
};

/// The highest entry version that this build reads and writes.
pub const ENTRY_VERSION: u32 = 21;
/// The entry version of release 1.3, the oldest whose agents can share a group with this build.
pub const ENTRY_VERSION_LEAST: u32 = spec::ENTRY_VERSION_LEAST;

/// An entry and its metadata, as stored in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The entry version that an agent needs to decode `entry`.
    pub version: u32,
    /// Ties an entry to the proposal that waits for it. Unique within one process.
    pub proposal: u64,
    /// Random number that identifies the proposing process.
    #[serde(rename = "incarnation")]
    pub process_nonce: u64,
    /// Wall time of the proposal, in milliseconds since 1970. For display only.
    pub at_ms: u64,
    /// The term of the leader that made this decision. The entry is rejected in any other term.
    /// `None` if the entry does not depend on leadership.
    #[serde(default, rename = "reign", skip_serializing_if = "Option::is_none")]
    pub leader_term: Option<u64>,
    /// The origin of the request that caused the entry. For display only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub requester: Option<String>,
    pub entry: Entry,
}

/// A command or an outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Entry {
    /// Sets the desired spec, provided that `base` is still the current revision (compare-and-set).
    Spec {
        /// The revision that the edit is based on; 0 if there was no spec.
        base: u64,
        text: String,
        digest: String,
        /// Where the spec was read from.
        source: String,
        /// The entry version that introduced the newest key in the spec. Defaults to 1 for entries
        /// of builds that did not record it.
        #[serde(default = "first_version", skip_serializing_if = "is_first_version")]
        needs: u32,
    },
    /// Sets the goal to work towards, replacing any unfinished goal.
    Goal(Goal),
    /// Finishes the current goal. The cluster is not changed until the next goal.
    Settled {
        outcome: GoalOutcome,
        reason: String,
        /// The node that failed and was rolled back to its previous configuration.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rolled_back: Option<String>,
    },
    /// Records a cluster that is about to be bootstrapped. Rejected once a cluster has formed (R2).
    LineagePrepared { lineage: Lineage },
    /// Takes over an existing cluster with its current members. Rejected once a cluster has formed.
    Adopted { lineage: Lineage },
    /// Stops managing an adopted cluster, which keeps running.
    Released {
        /// The cluster's name.
        cluster: String,
    },
    /// Stops managing a cluster whose members all have plain systemd units.
    Ejected { cluster: String },
    /// Declares that the next cluster is formed only to receive a restored backup. Rejected if a
    /// cluster has already started without this entry.
    RestoreAwaited,
    /// Replaces the record of declared users and roles.
    Accounts {
        declared: spec::accounts::Declared,
        /// The nodes whose open watches will outlast the next withdrawal of access. An agent of 1.3
        /// ignores them.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        open_watches: Vec<String>,
    },
    /// The prepared cluster must not admit clients until its authentication is enabled, or now may.
    AuthAwaited { awaited: bool },
    /// The first node of the prepared cluster is about to start.
    LineageStarted,
    /// The cluster has responded, so no node is started as `new` again (R2).
    LineageFormed,
    /// Records a step before it is executed.
    Intent {
        /// A description of the step.
        step: String,
        reason: String,
        /// Whether the leader executes the step itself by calling etcd, instead of assigning tasks.
        direct: bool,
    },
    /// Records the result of the step in the last [`Entry::Intent`].
    Outcome {
        /// Whether the step succeeded.
        done: bool,
        /// A description of the result.
        text: String,
    },
    /// Records the member found in a node's data directory.
    MemberSeen { node: String, cluster: ClusterId, member: MemberId },
    /// A node was added to the cluster as a learner. It has not been started yet.
    Joined {
        node: String,
        member: MemberId,
        /// Distinguishes successive members of the same node.
        #[serde(default = "first_incarnation")]
        incarnation: u64,
        /// The name and peer URLs of every member, including the new one.
        initial_cluster: Vec<(String, Vec<String>)>,
    },
    /// A learner was promoted to voter.
    Promoted { node: String },
    /// A node's member was removed and its data archived. Resets the node's record.
    Left {
        node: String,
        /// The path of the archived data directory; `None` if the node had none.
        archived: Option<String>,
    },
    /// A node's data was archived while its cluster is being destroyed. Resets the node's record.
    #[serde(rename = "put-away")]
    Archived {
        node: String,
        /// The path of the archived data directory; `None` if the node had none.
        archived: Option<String>,
    },
    /// The cluster has been destroyed permanently.
    LineageEnded,
    /// Records a notable event, such as a node's exit, in the journal.
    #[serde(rename = "happened")]
    Event {
        /// Empty if the event concerns the agent itself.
        node: String,
        text: String,
        /// Automatic restarts so far.
        restarts: u64,
        /// The number of the run that exited, if the event is an exit.
        ended_run: Option<u64>,
    },
    /// Pauses cluster changes until [`Entry::Resumed`].
    Paused {
        /// The operator's reason; may be empty.
        reason: String,
    },
    /// Resumes cluster changes.
    Resumed,
    /// A change of the drain lock.
    Drain(DrainEntry),
    /// A node is about to be restarted with a new configuration, which may be rolled back.
    #[serde(rename = "trial")]
    UnconfirmedRestart {
        node: String,
        #[serde(rename = "trial")]
        unconfirmed: UnconfirmedRestart,
    },
    /// A [`UnconfirmedRestart`] has finished or failed.
    #[serde(rename = "trial-ended")]
    RestartConcluded { node: String, end: RestartOutcome },
    /// A step of a recovery.
    Recovery(RecoveryEntry),
    /// The result of a backup.
    Backup(BackupEntry),
    /// A result of the comparison of members.
    Divergence {
        node: String,
        /// The change to the node's divergence record.
        entry: DivergenceEntry,
    },
    /// A host's issuer, issued certificates, or a revocation.
    Trust(TrustEntry),
    /// A member is being replaced automatically.
    AutoReplaced { node: String, why: String },
    /// An agent restarts its hung node, if `checked_at` is still the newest event.
    HungRestart { node: String, checked_at: u64 },
    /// An operator abandoned the previous control group after it lost quorum permanently.
    #[serde(rename = "group-given-up")]
    GroupAbandoned {
        /// The abandoned group's ID.
        group: u64,
        reason: String,
    },
    /// Reserves an epoch that another control group used for a cluster generation since abandoned,
    /// so that no recovery reuses it.
    EpochUsed { epoch: u64 },
    /// The defragmentation of a member starts or, with `None`, has ended.
    Defragmentation { running: Option<Defragmentation> },
    /// A new leader agent takes over. Cancels the tasks of earlier terms.
    #[serde(rename = "reign")]
    LeaderElected {
        /// The leader's control member ID.
        member: u64,
        /// The leader's raft term.
        term: u64,
    },
    /// An agent announces its address and build.
    Agent {
        /// The agent's control member ID.
        member: u64,
        /// The agent's host in the spec; empty for an embedded agent.
        host: String,
        /// The agent's address, as `HOST:PORT`.
        address: String,
        build: String,
        /// The highest entry version that the agent understands.
        entry_version: u32,
    },
    /// Assigns a task for a node to the agent on its host.
    #[serde(rename = "order")]
    Task {
        node: String,
        /// Empty for an embedded agent.
        host: String,
        task: Task,
    },
    /// A task succeeded, failed or was withdrawn.
    #[serde(rename = "order-done")]
    TaskDone {
        node: String,
        /// The task's sequence number.
        id: u64,
        /// Whether the task succeeded.
        done: bool,
        /// A description of the result.
        text: String,
        /// Set if a [`Task::Move`] failed before it moved anything.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        untouched: bool,
    },
}

/// How a goal ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GoalOutcome {
    Reached,
    /// The goal failed or timed out.
    Failed,
    /// A safety rule forbids the goal.
    Refused,
    /// Interrupted by the operator.
    #[serde(rename = "held")]
    Interrupted,
    /// A host is unreachable. Work resumes automatically when it responds.
    Deferred,
    /// Changes are paused or no maintenance window is open. Work resumes automatically when that
    /// changes.
    Postponed,
}

/// An unconfirmed restart: the node runs a new configuration and is rolled back if it fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnconfirmedRestart {
    /// The last configuration known to work.
    pub before: Launch,
    /// How long the node must stay healthy, in milliseconds. `None` if becoming healthy is enough.
    pub soak_ms: Option<u64>,
    /// The spec revision being tried. A later revision cancels a pending rollback.
    pub revision: u64,
    /// Wall time of the start, in milliseconds since 1970. For display only.
    pub since_ms: u64,
    /// The reason for the failure. Once set, the node is rolled back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// The outcome of a [`UnconfirmedRestart`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "end", rename_all = "kebab-case")]
pub enum RestartOutcome {
    /// The node stayed healthy and keeps the new configuration.
    Kept,
    /// The node failed. The trial stays open until the rollback completes.
    Failed { reason: String },
    /// The rollback is complete. The goal fails too, because a retry would fail in the same way.
    TakenBack { reason: String },
    /// The node was never restarted, or the spec has changed since, so there is no result.
    Void,
}

/// An operation that an agent performs on a node of its own host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "task", rename_all = "kebab-case")]
pub enum Task {
    /// Start the node with the committed spec and cluster generation.
    Start {
        data_dir: String,
        /// The WAL directory, if it is outside the data directory.
        wal_dir: Option<String>,
        /// The epoch that the task is valid for. The node is not started in any other epoch.
        epoch: u64,
        /// The previous configuration, if this start is a rollback.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        launch: Option<Launch>,
    },
    /// Restart a node, this once without its initial corruption check.
    StartUnchecked,
    /// Stop the process; neither membership nor data change (R10).
    Stop {
        /// Whether the node stays stopped until an operator starts it.
        for_good: bool,
    },
    /// Stop a node that is no longer a member and archive its directories (R4).
    Archive {
        /// `None` if the data directory is unknown.
        data_dir: Option<String>,
        /// The WAL directory, if it is outside the data directory.
        wal_dir: Option<String>,
        /// The name of the archive.
        label: String,
    },
    /// Stop the node and move its data. After a copy across file systems, the source is archived
    /// (R4). Once started, a move is retried until it completes.
    Move {
        relocation: Relocation,
        /// The name of the archive.
        label: String,
    },
    /// Stop the node and give its data the format of the spec's binary. The node is not restarted
    /// before its next [`Task::Start`].
    Convert {
        /// The epoch that the task is valid for.
        epoch: u64,
        /// The previous configuration, if the data returns to the format of its binary.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        launch: Option<Launch>,
    },
    /// Stop the node, fence it for a recovery attempt and report the state of its data.
    Fence {
        #[serde(rename = "order")]
        request: FenceRequest,
    },
    /// Durably accept the seed chosen by the attempt that fenced this node.
    Accept { attempt: Attempt, choice: Choice },
    /// Build a snapshot file from the seed's data directory and its entire log, without modifying
    /// the directory.
    Image { attempt: Attempt, choice: Choice },
    /// Fetch the image and build a new data directory from it, next to the current one.
    Stage {
        attempt: Attempt,
        choice: Choice,
        /// The host whose agent serves the image.
        from_host: String,
        /// The image's digest.
        sha256: String,
        /// The image's size.
        bytes: u64,
        /// The name and peer URLs of each member of the new cluster generation.
        members: BTreeMap<String, Vec<String>>,
    },
    /// Archive the current data directory (R4) and move the staged one into its place.
    Install {
        choice: Choice,
        /// The name of the archive.
        label: String,
    },
    /// Run this host's operator hook.
    Hook(HookCall),
    /// Transfer etcd leadership from this node to the member `to` (R11).
    MoveLeader { to: MemberId },
}

/// The arguments of a hook that runs before or after a step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCall {
    /// Whether the step has finished.
    pub after: bool,
    /// Kind of the step, such as `restart-node`.
    pub step: String,
    /// A description of the step.
    pub what: String,
    pub reason: String,
    /// Empty if the step concerns the whole cluster.
    pub node: String,
    /// The node's host; empty for an embedded agent.
    pub host: String,
    /// Whether the step succeeded. Meaningful only if `after` is set.
    pub done: bool,
    /// A description of the result. Meaningful only if `after` is set.
    pub result: String,
}

/// A defragmentation in progress. It continues in etcd even if the agent that started it fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Defragmentation {
    pub node: String,
    /// The longest time that it may take.
    pub limit_ms: u64,
}

impl Entry {
    /// The entry version that an agent needs to read this entry.
    #[must_use]
    pub fn version(&self) -> u32 {
        match self {
            Self::Recovery(RecoveryEntry::Begin { request, .. }) if request.applies_users => {
                USERS_VERSION
            }
            Self::Spec { needs, .. } => ENTRY_VERSION_LEAST.max(*needs),
            _ => ENTRY_VERSION_LEAST,
        }
    }

    /// Creates a journal entry that concerns no particular node.
    #[must_use]
    pub fn event(text: String) -> Self {
        Self::Event { node: String::new(), text, restarts: 0, ended_run: None }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
pub(crate) const fn is_zero(number: &u64) -> bool {
    *number == 0
}

const fn first_version() -> u32 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
const fn is_first_version(version: &u32) -> bool {
    *version <= 1
}
