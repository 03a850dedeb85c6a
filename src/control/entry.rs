//! The entries of the control log: the only commands an agent acts on. Versioned, so that agents of
//! two builds can share a log.

use std::collections::BTreeMap;

use base::{ClusterId, MemberId};
use lineage::{Attempt, Choice, FenceOrder};
use serde::{Deserialize, Serialize};
use spec::{Goal, Launch, Lineage, Relocation, first_incarnation};

use crate::{
    backup::BackupEntry, divergence::DivergenceEntry, recovery::RecoveryEntry,
    salvage::SALVAGE_VERSION,
};

/// Version of the entries this build writes, and the highest it understands.
pub const ENTRY_VERSION: u32 = 12;
/// Version of the entries with which trials came.
pub const TRIAL_VERSION: u32 = 6;
/// What every build understands that may be in a group with this one.
pub(crate) const ENTRY_VERSION_LEAST: u32 = 3;

/// An entry as it stands in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// Version of the entry.
    pub version: u32,
    /// Ties an entry to the proposal that waits for it. Unique within one process.
    pub proposal: u64,
    /// Random number of the process that proposed it.
    #[serde(rename = "incarnation")]
    pub process_nonce: u64,
    /// Wall time of the proposal, in milliseconds since 1970: a label only.
    pub at_ms: u64,
    /// The term in which the leading agent decided it; in a later term it has no effect. None: no decision.
    #[serde(default, rename = "reign", skip_serializing_if = "Option::is_none")]
    pub leader_term: Option<u64>,
    /// The command.
    pub entry: Entry,
}

/// A command or an outcome.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Entry {
    /// A spec becomes the wanted one, if `base` is still the revision in force (compare-and-set).
    Spec {
        /// Revision it was made against; 0 = none.
        base: u64,
        /// Content.
        text: String,
        /// Digest of the content.
        digest: String,
        /// Where it was read from.
        source: String,
        /// Version of entries with which the newest of its keys came; 1 in entries of builds that did not tell.
        #[serde(default = "first_version", skip_serializing_if = "is_first_version")]
        needs: u32,
    },
    /// Somebody wants something done. Replaces an unfinished goal.
    Goal(Goal),
    /// The goal is reached, given up or put off; nothing is changed until the next one.
    Settled {
        /// How.
        outcome: GoalOutcome,
        /// Why, in a sentence.
        reason: String,
        /// The node that failed, and runs with what it had before. Since version 6.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rolled_back: Option<String>,
    },
    /// A lineage is prepared (R2). Refused once one was formed.
    LineagePrepared {
        /// Identity, token, member set.
        lineage: Lineage,
    },
    /// A cluster that ran before is this manager's from here on, with its members as they are. Refused once there is one. Since
    /// version 8.
    Adopted {
        /// Identity and members.
        lineage: Lineage,
    },
    /// An adopted cluster is kept without this manager again; it runs on. Since version 8.
    Released {
        /// Its name.
        cluster: String,
    },
    /// The next cluster is formed only to have a backup restored into it. Refused once one was started otherwise. Since version 10.
    RestoreAwaited,
    /// Its first node is about to be started.
    LineageStarted,
    /// The cluster answered: `new` is never used again (R2).
    LineageFormed,
    /// A step begins.
    Intent {
        /// What, in a sentence.
        step: String,
        /// Why, in a sentence.
        reason: String,
        /// Whether the agent that leads does it itself, by a call to the cluster, and not by orders.
        direct: bool,
    },
    /// The step is over.
    Outcome {
        /// Whether it had its effect.
        done: bool,
        /// What came of it.
        text: String,
    },
    /// A node's data dir was seen to hold this member.
    MemberSeen {
        /// The node.
        node: String,
        /// The cluster.
        cluster: ClusterId,
        /// The member.
        member: MemberId,
    },
    /// The cluster took a node in as this member; it was not started yet.
    Joined {
        /// The node.
        node: String,
        /// The member.
        member: MemberId,
        /// Which life of the member it is.
        #[serde(default = "first_incarnation")]
        incarnation: u64,
        /// The members now, itself included: name and peer URLs.
        initial_cluster: Vec<(String, Vec<String>)>,
    },
    /// The cluster gave a node that joined its vote.
    Promoted {
        /// The node.
        node: String,
    },
    /// A node's member is no longer in the cluster, and its data is in the archive: what it was is forgotten.
    Left {
        /// The node.
        node: String,
        /// Where its data dir is now; nothing if it had none.
        archived: Option<String>,
    },
    /// A node of a cluster that is destroyed: its data is in the archive, and what it was is forgotten. Since version 4.
    PutAway {
        /// The node.
        node: String,
        /// Where its data dir is now; nothing if it had none.
        archived: Option<String>,
    },
    /// The cluster is destroyed: its lineage is over for good. Since version 4.
    LineageEnded,
    /// Something happened to a node.
    Happened {
        /// The node; empty for the agent itself.
        node: String,
        /// What, in a line.
        text: String,
        /// Automatic restarts so far.
        restarts: u64,
        /// The run that ended, if it is an end.
        ended_run: Option<u64>,
    },
    /// Nothing is changed until it is resumed. Since version 3.
    Paused {
        /// Why, in the operator's words; may be empty.
        reason: String,
    },
    /// The pause is over. Since version 3.
    Resumed,
    /// A node is about to be restarted with something else, and watched. Since version 6.
    Trial {
        /// The node.
        node: String,
        /// What it goes back to, and how long it is watched.
        trial: Trial,
    },
    /// A trial is over, or is known to have failed. Since version 6.
    TrialEnded {
        /// The node.
        node: String,
        /// How.
        end: TrialEnd,
    },
    /// A step of a recovery. Since version 7.
    Recovery(RecoveryEntry),
    /// What became of a backup. Since version 9.
    Backup(BackupEntry),
    /// A result of the comparison of members. Since version 12.
    Divergence {
        /// The node.
        node: String,
        /// The change of its record.
        entry: DivergenceEntry,
    },
    /// The cluster replaces a member by itself. Since version 7.
    AutoReplaced {
        /// Its node.
        node: String,
        /// Why, in a sentence.
        why: String,
    },
    /// The group of agents before this one lost its majority for good, and was given up by a person's word. Since version 7.
    GroupGivenUp {
        /// Its number.
        group: u64,
        /// Why, in a sentence.
        reason: String,
    },
    /// The cluster has reached this epoch without these agents, in a lineage that was given up since: no recovery uses it again. Since
    /// version 7.
    EpochUsed {
        /// It.
        epoch: u64,
    },
    /// An agent leads from here on: orders of earlier terms are void. Since version 2.
    #[serde(rename = "reign")]
    LeaderElected {
        /// Its control member id.
        member: u64,
        /// The raft term in which it leads.
        term: u64,
    },
    /// What an agent says about itself. Since version 2.
    Agent {
        /// Its control member id.
        member: u64,
        /// Its host in the spec; empty for an embedded agent.
        host: String,
        /// Where other agents reach it: `HOST:PORT`.
        address: String,
        /// Its build.
        build: String,
        /// Highest version of entries that it understands.
        entry_version: u32,
    },
    /// The agent of a host is to do something to a node. Since version 2.
    Order {
        /// The node.
        node: String,
        /// Host of the agent; empty for an embedded one.
        host: String,
        /// What.
        task: Task,
    },
    /// An order was carried out, failed, or is withdrawn. Since version 2.
    OrderDone {
        /// The node.
        node: String,
        /// Number of the order.
        id: u64,
        /// Whether it had its effect.
        done: bool,
        /// What came of it.
        text: String,
        /// Of a move that failed: nothing was moved, so it was not begun. Since version 5.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        untouched: bool,
    },
}

/// How a goal ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GoalOutcome {
    /// Reached.
    Reached,
    /// It failed or ran out of time.
    Failed,
    /// A safety rule forbids it.
    Refused,
    /// Interrupted by the operator.
    #[serde(rename = "held")]
    Interrupted,
    /// A host does not answer: it goes on by itself when it does. Since version 2.
    Deferred,
    /// It is paused, or no maintenance window is open: it goes on by itself then. Since version 3.
    Postponed,
}

/// A node runs with something else than before, and is watched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trial {
    /// What ran well before.
    pub before: Launch,
    /// How long it is watched once it is healthy, in milliseconds; none if it need only become so.
    pub soak_ms: Option<u64>,
    /// Revision of the spec that it is tried for; another one says anew what it is to run with.
    pub revision: u64,
    /// Wall time of its beginning, in milliseconds since 1970: a label only.
    pub since_ms: u64,
    /// Why it has failed, once it has: from then on it goes back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// How a trial ended, or that it goes back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "end", rename_all = "kebab-case")]
pub enum TrialEnd {
    /// It was healthy to the end.
    Kept,
    /// The node failed by itself: it goes back, and the trial is over when it has.
    Failed {
        /// Why.
        reason: String,
    },
    /// It runs with what ran before. The goal has failed with it: tried again it would fail again.
    TakenBack {
        /// Why, and that it was.
        reason: String,
    },
    /// It was never restarted, or another spec is wanted by now: nothing is known.
    Void,
}

/// What an agent does to a node of its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "task", rename_all = "kebab-case")]
pub enum Task {
    /// Start the process as the committed spec and lineage say.
    Start {
        /// Its data dir.
        data_dir: String,
        /// Its WAL dir, if outside.
        wal_dir: Option<String>,
        /// Epoch of the lineage that it is started for: of another one it is not.
        epoch: u64,
        /// What ran before, if it is rolled back to that.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        launch: Option<Launch>,
    },
    /// Restart a node, this once without its initial corruption check. Since version 12.
    StartUnchecked,
    /// Stop the process; neither membership nor data change (R10).
    Stop {
        /// Whether it is to stay down.
        for_good: bool,
    },
    /// Stop the process of a node that is no member any more, and put its dirs away (R4).
    Archive {
        /// Its data dir; nothing if it is not known.
        data_dir: Option<String>,
        /// Its WAL dir, if outside.
        wal_dir: Option<String>,
        /// Name in the archive.
        label: String,
    },
    /// Stop the process and move its data; what is left of another file system's copy goes into the archive (R4). Begun
    /// once, it is done again until it has come to its end. Since version 5.
    Move {
        /// From where to where.
        relocation: Relocation,
        /// Name in the archive.
        label: String,
    },
    /// Stop the node, promise the attempt, and tell what is there. Since version 7.
    Fence {
        /// The promise.
        order: FenceOrder,
    },
    /// Accept what was chosen under the attempt that was promised. Since version 7.
    Accept {
        /// It.
        attempt: Attempt,
        /// What was chosen.
        choice: Choice,
    },
    /// Make one snapshot file of the seed's dir, with its whole log; the dir stays as it is. Since version 7.
    Image {
        /// Under which attempt.
        attempt: Attempt,
        /// What was chosen.
        choice: Choice,
    },
    /// Fetch the image and build a dir from it, beside the one that is there. Since version 7.
    Stage {
        /// Under which attempt.
        attempt: Attempt,
        /// What was chosen.
        choice: Choice,
        /// Whose agent has the image.
        from_host: String,
        /// Its digest.
        sha256: String,
        /// Its size.
        bytes: u64,
        /// The members of the new lineage: name and peer URLs.
        members: BTreeMap<String, Vec<String>>,
    },
    /// Put the built dir into place, and what was there into the archive (R4). Since version 7.
    Install {
        /// What was opened.
        choice: Choice,
        /// Name in the archive.
        label: String,
    },
    /// Run the operator's hook of this host. Since version 3.
    Hook(HookCall),
    /// Have the node hand its leadership over (R11).
    MoveLeader {
        /// To this member.
        to: MemberId,
    },
}

/// A hook before or after a step.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCall {
    /// Whether the step is over.
    pub after: bool,
    /// Kind of the step, such as `restart-node`.
    pub step: String,
    /// The step in a sentence.
    pub what: String,
    /// Why it is done.
    pub reason: String,
    /// Its node; empty if it is about the whole.
    pub node: String,
    /// Host of the node; empty for an embedded agent.
    pub host: String,
    /// Afterwards: whether the step had its effect.
    pub done: bool,
    /// Afterwards: what came of it.
    pub result: String,
}

impl Entry {
    /// Something that is told of no single node.
    #[must_use]
    pub fn happened(text: String) -> Self {
        Self::Happened { node: String::new(), text, restarts: 0, ended_run: None }
    }

    /// The first version that has this kind of entry: an older build reads what it can understand.
    #[must_use]
    pub fn version(&self) -> u32 {
        match self {
            Self::Divergence { .. } | Self::Order { task: Task::StartUnchecked, .. } => 12,
            Self::Recovery(entry) if entry.needs_salvage_version() => SALVAGE_VERSION,
            Self::RestoreAwaited => 10,
            Self::Backup(_) => 9,
            Self::Recovery(RecoveryEntry::Begin { question, .. }) if question.restores() => 9,
            Self::Adopted { .. } | Self::Released { .. } => 8,
            Self::Recovery(_)
            | Self::GroupGivenUp { .. }
            | Self::EpochUsed { .. }
            | Self::AutoReplaced { .. }
            | Self::Order {
                task:
                    Task::Fence { .. }
                    | Task::Accept { .. }
                    | Task::Image { .. }
                    | Task::Stage { .. }
                    | Task::Install { .. },
                ..
            } => 7,
            Self::Trial { .. }
            | Self::TrialEnded { .. }
            | Self::Settled { rolled_back: Some(_), .. } => 6,
            Self::Order { task: Task::Move { .. }, .. }
            | Self::OrderDone { untouched: true, .. } => 5,
            Self::Goal(Goal::Converge(options)) if !options.only.is_empty() => 7,
            Self::PutAway { .. } | Self::LineageEnded | Self::Goal(Goal::Destroy { .. }) => 4,
            Self::Paused { .. }
            | Self::Order { task: Task::Hook(_) | Task::Start { launch: Some(_), .. }, .. }
            | Self::Resumed
            | Self::Settled { outcome: GoalOutcome::Postponed, .. } => 3,
            Self::LeaderElected { .. }
            | Self::Agent { .. }
            | Self::Order { .. }
            | Self::OrderDone { .. }
            | Self::Joined { .. }
            | Self::Promoted { .. }
            | Self::Left { .. }
            | Self::Settled { outcome: GoalOutcome::Deferred, .. } => 2,
            Self::Spec { needs, .. } => *needs,
            _ => 1,
        }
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
