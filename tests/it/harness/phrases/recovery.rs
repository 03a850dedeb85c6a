//! Messages of `recover`, of automatic recovery and of `report`.

use std::fmt::Display;

pub(crate) const NOT_NEEDED: &str = "No recovery is needed";
pub(crate) const ONLY_AGENTS_LACK_QUORUM: &str = "only the agents lack one";
pub(crate) const HAS_QUORUM: &str = "the cluster has a quorum";
pub(crate) const THIS_MACHINE: &str = "this machine";
pub(crate) const NO_USABLE_DATA: &str = "no member has usable data";
pub(crate) const WOULD_RESTORE_BACKUP: &str = concat!("would restore", " this backup");
pub(crate) const RESTORE_A_BACKUP: &str = "- restore a backup";
pub(crate) const RESCUE: &str = "`etcd-manager rescue ";
pub(crate) const WRITES_BEHIND_GAP: &str = "Behind the gap, the log still has";
pub(crate) const WRITES_MERGED: &str = "writes behind a gap in the log were merged";
pub(crate) const DATA_GONE: &str = "the data is gone";
pub(crate) const VOTER_INTACT: &str = "  intact  ";
pub(crate) const VOTER_UNKNOWN: &str = "  unknown  ";
pub(crate) const VOTER_LOST: &str = "  lost  ";
pub(crate) const ENTRIES_MAY_BE_LOST: &str = "log entries may be lost";
pub(crate) const NOT_LOST: &str = "is not lost";
pub(crate) const QUORUM_IMPOSSIBLE: &str = "a quorum is impossible";
pub(crate) const RECOVER_MANUALLY: &str = "`etcd-manager recover` to recover manually";
pub(crate) const NEEDS_DECISION: &str = "needs a decision";
pub(crate) const AUTH_CHANGED: &str = "users, roles or authentication were changed";
pub(crate) const REQUESTED: &str = "requested by an operator";
pub(crate) const CHOSEN: &str = "chosen: ";
pub(crate) const IMAGE_BUILT: &str = "recovery image built";
pub(crate) const SWITCHED: &str = "switched to epoch";
pub(crate) const ABORTED: &str = "aborted";
pub(crate) const ALL_HEALTHY: &str = "every node is healthy";
pub(crate) const FENCED: &str = "fenced by an unfinished recovery";
pub(crate) const DATABASE_SAVED_IN: &str = " is in ";
pub(crate) const COMPLETED: &str = "completed";
pub(crate) const DECISION: &str = "decision";
pub(crate) const TIMELINE: &str = "timeline";
pub(crate) const OLD_DATA: &str = "the old data is archived in";
pub(crate) const RECOVERED_UP_TO: &str = "recovered: up to revision";
pub(crate) const KNOWN_LOST: &str = "known lost: ";
pub(crate) const POSSIBLY_LOST: &str = "possibly lost: at most";
pub(crate) const RESTORABLE_UP_TO: &str = "restorable up to revision";
pub(crate) const AUTOMATIC_REPLACEMENT: &str = "automatic replacement";
pub(crate) const NOT_REPLACED: &str = "is not replaced automatically";
pub(crate) const REPLACE_AGAIN: &str = "`etcd-manager apply` to replace it again";

pub(crate) fn start_agent_on(host: impl Display) -> String {
    format!("- start the agent on {host}")
}

pub(crate) fn from_snapshot(path: impl Display) -> String {
    format!("from snapshot {path}")
}

pub(crate) fn accept_loss(entries: impl Display) -> String {
    format!("log entries may be lost. Pass `--yes --accept-loss {entries}")
}

pub(crate) fn known_hosts(first: impl Display) -> String {
    format!("the nodes are on: {first}, ")
}

pub(crate) fn quorum_needs_hosts_of(nodes: impl Display) -> String {
    format!("a quorum is impossible without the hosts of {nodes}")
}

pub(crate) fn power_off_unconfirmed(host: impl Display) -> String {
    format!("cannot confirm that {host} is powered off")
}

pub(crate) fn gap_after(revision: impl Display) -> String {
    format!("no usable file continues from revision {revision}")
}

pub(crate) fn installed_for(node: impl Display) -> String {
    format!("installed for {node}")
}

pub(crate) fn bad_database(path: impl Display) -> String {
    format!("the recovered database: {path}")
}

pub(crate) fn waits_for(host: impl Display) -> String {
    format!("waits for {host}")
}

pub(crate) fn written_by(time: impl Display) -> String {
    format!(", written by {time}")
}
