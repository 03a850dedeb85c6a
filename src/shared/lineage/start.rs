//! The member-start table, which maps every combination of facts about a member to one action. A
//! test enumerates all combinations, and another compares the rows with `docs/internals/member-start.md`.

mod table;
#[cfg(test)]
mod tests;

pub use table::{ROWS, Row};

macro_rules! fact {
    ($(#[$doc:meta])* $name:ident { $($(#[doc = $about:literal])* $variant:ident = $word:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name { $($(#[doc = $about])* $variant),* }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// The value's label in `docs/internals/member-start.md`.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $word),* }
            }
        }
    };
}

fact!(
    /// The agent's record of this member.
    Record {
        Absent = "none",
        /// A bootstrap is prepared, and the member has not seen the cluster form.
        Prepared = "prepared",
        /// The member belongs to a cluster that has formed.
        Formed = "formed",
        /// The record exists but cannot be read. Its state is unknown, never fresh (R13).
        Unreadable = "bad",
    }
);

fact!(
    /// The data directory, read with its lock held.
    Dir {
        /// Holds this member of the current generation, with an intact log that satisfies the
        /// high-water mark.
        Own = "ok",
        /// Like `Own`, but lacks entries that the member acknowledged (R17).
        Stale = "stale",
        /// Empty, and the member never had a log.
        Empty = "empty",
        /// Empty, although the member had a log (R17).
        Lost = "lost",
        Corrupt = "corrupt",
        /// Holds another cluster, another member or unrelated files.
        Foreign = "foreign",
        /// Holds an older generation of this cluster.
        Older = "older epoch",
        /// Holds a generation newer than the one in the record.
        Newer = "newer epoch",
        /// Could not be read.
        Unread = "unread",
    }
);

fact!(
    /// Whether the member is in a linearizable member list.
    Listed {
        In = "in",
        /// Listed, but has never published its name and client URLs.
        Unstarted = "in, unstarted",
        Out = "out",
        /// No quorum responds.
        Unknown = "unknown",
    }
);

fact!(
    /// The state of the host's fence.
    Held {
        /// The current generation may run.
        Free = "free",
        /// A recovery was promised, and has been neither opened nor aborted (R3).
        Fenced = "fenced",
    }
);

fact!(
    /// The combined reports of all hosts in the bootstrap.
    Bootstrap {
        /// Every host has the same prepared record or none, has an empty directory, and has never
        /// seen the cluster form.
        Unanimous = "unanimous",
        /// At least one host has seen the cluster form (R2).
        Formed = "formed",
        /// At least one host is unreachable.
        Silent = "one silent",
    }
);

fact!(
    /// Whether the spec lists the member.
    Spec {
        Desired = "in",
        Unwanted = "out",
    }
);

/// All facts about one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Facts {
    pub record: Record,
    pub dir: Dir,
    pub listed: Listed,
    pub held: Held,
    pub bootstrap: Bootstrap,
    pub spec: Spec,
}

fact!(
    /// The action for a member. Actions that need an empty directory archive its content first
    /// (R4).
    Action {
        /// Start it with its existing data.
        Start = "start with its log",
        /// Write the bootstrap record. Every host does so before any member starts.
        Prepare = "prepare the bootstrap",
        /// Start it as `new`, with the prepared members and token.
        StartNew = "start as `new`",
        /// Start it as `existing` on an empty directory, because the cluster is waiting for this
        /// member.
        Join = "join as `existing`",
        /// Add it as a learner under a new member id.
        AddLearner = "archive; add as a learner",
        /// Remove the old member id and add a learner under a new one, if R5 and R6 allow it. The old id never runs again.
        Replace = "archive; replace by a new id (R5, R6)",
        /// Truncate a torn WAL tail on a copy and verify the result. If that is not enough, replace
        /// the member.
        RepairOrReplace = "repair a torn tail on a copy, else replace",
        /// The member was removed and is not in the spec: archive its directory.
        Retire = "archive; idle",
        Idle = "idle",
        /// Change nothing, report that the data is lost, and wait.
        AttestLost = "attest LOST; wait",
        /// Wait for the outcome of the promised recovery.
        WaitForRecovery = "wait for the recovery",
        /// Wait for an unreachable host of the bootstrap.
        WaitForHosts = "wait for the silent host",
        /// Wait for a quorum of the existing cluster.
        WaitForQuorum = "wait for a quorum",
        /// Wait until the directory can be read.
        WaitForDir = "wait until the dir can be read",
        /// Wait until the record has been rebuilt from the other hosts' reports.
        WaitForRecord = "wait until the record is rebuilt",
        /// Wait for the operator to run `adopt`.
        AskToAdopt = "stop; only `adopt` takes it over",
        /// Wait for the operator to examine the directory.
        Alert = "stop; alert",
        /// The fallback if no row matches.
        Wait = "wait",
    }
);

/// Looks up the action for a member.
#[must_use]
pub fn action(facts: Facts) -> Action {
    ROWS.iter().find(|row| row.matches(facts)).map_or(Action::Wait, |row| row.action)
}
