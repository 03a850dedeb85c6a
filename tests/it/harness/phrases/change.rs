//! Messages about plans, their steps, and the commands that change a cluster.

use std::fmt::Display;

pub(crate) const ARCHIVES_IF_REACHABLE: &str = "archives its data if its host answers";
pub(crate) const PROMPT: &str = "Type yes";
pub(crate) const NO_TERMINAL: &str = "without a terminal";
pub(crate) const RUN_COMMAND: &str = "run `etcd-manager ";
pub(crate) const FORM_CLUSTER: &str = "form a new cluster";
pub(crate) const FORMED: &str = "formed the cluster";
pub(crate) const WAIT_UNTIL_HEALTHY: &str = "wait until healthy";
pub(crate) const REMOVE_MEMBER: &str = "remove member";
pub(crate) const NOT_IN_SPEC: &str = "it is no longer in the spec";
pub(crate) const BINARY_REPLACED: &str = "was replaced";
pub(crate) const CA_CHANGED: &str = "CA certificates";
pub(crate) const MASS_REPLACEMENT_RULE: &str = "R6: the spec replaces";
pub(crate) const ONLY_VOTER: &str = "only voter";
pub(crate) const NODE_EXISTS: &str = "already";
pub(crate) const NOTHING_WRITTEN: &str = "nothing was written";
pub(crate) const ANOTHER_EDIT: &str = "another edit";
pub(crate) const FILE_NOT_UPDATED: &str = "was not updated";
pub(crate) const EDIT_REVERTED: &str = "was reverted; run the command again";
pub(crate) const HOST_ALIAS: &str = "is another name for";
pub(crate) const CANNOT_CREATE_MEMBER: &str = "cannot create the member";
pub(crate) const CANNOT_APPLY_SETTINGS: &str = "cannot apply its settings";
pub(crate) const NOT_PROMOTED: &str = "not promoted";
pub(crate) const LEARNER_REMOVED: &str = "It was removed";
pub(crate) const CONFIRMED: &str = "new configuration confirmed";
pub(crate) const CONVERGED: &str = "converged";
pub(crate) const INTERRUPTED: &str = "interrupted";
pub(crate) const SUPERSEDED: &str = "superseded";
pub(crate) const TIMED_OUT: &str = "timed out";
pub(crate) const DEADLINE_PASSED: &str = "the deadline has passed; remaining steps: ";
pub(crate) const WAITS: &str = "waits";
pub(crate) const WAITS_FOR_WINDOW: &str = "waits for the maintenance window that opens at";
pub(crate) const WINDOW_OPENS: &str = "maintenance window that opens at";
pub(crate) const WINDOW: &str = "maintenance window";
pub(crate) const PAUSED_SINCE: &str = "paused since";
pub(crate) const NOT_PAUSED: &str = "was not paused";
pub(crate) const RESUME_FIRST: &str = "`etcd-manager resume` first";
pub(crate) const NOTHING_TO_DESTROY: &str = "there is no cluster to destroy";
pub(crate) const DESTROYED: &str = "destroyed the cluster";
pub(crate) const PEER_URLS: &str = "peer URLs";
pub(crate) const PRESS_ENTER: &str = "press Enter";
pub(crate) const WRONG_KIND_OF_ETCD: &str = "not the kind of etcd";

pub(crate) fn restart(node: impl Display) -> String {
    format!("restart {node}")
}

pub(crate) fn resume_restart(node: impl Display) -> String {
    format!("resume the restart of {node}")
}

pub(crate) fn add_learner(node: impl Display) -> String {
    format!("add {node} as a learner")
}

pub(crate) fn remove_member(node: impl Display) -> String {
    format!("remove member {node}")
}

pub(crate) fn removed_member(node: impl Display) -> String {
    format!("remove member {node}: done")
}

pub(crate) fn move_wal(node: impl Display) -> String {
    format!("move the WAL of {node}")
}

pub(crate) fn move_leadership(from: impl Display, to: impl Display) -> String {
    format!("move leadership from {from} to {to}")
}

pub(crate) fn binary_replaced(path: impl Display) -> String {
    format!("the binary at {path} was replaced")
}

pub(crate) fn replaces_voters(count: impl Display, voters: impl Display) -> String {
    format!("replaces {count} of {voters} voters at once")
}

pub(crate) fn nothing_to_change(node: impl Display) -> String {
    format!("nothing to change for {node}")
}

pub(crate) fn edit_remains(file: impl Display) -> String {
    format!("{file} still contains this edit")
}

pub(crate) fn unreachable(name: impl Display) -> String {
    format!("{name} is unreachable")
}

pub(crate) fn not_an_address(address: impl Display) -> String {
    format!("{address} is not an address")
}

pub(crate) fn no_such_user(name: impl Display) -> String {
    format!("user \"{name}\" does not exist")
}

pub(crate) fn recorded(revision: impl Display) -> String {
    format!("revision {revision} is recorded")
}

pub(crate) fn stale_revision(actual: impl Display, expected: impl Display) -> String {
    format!("revision {actual}, not {expected}")
}

pub(crate) fn hook_exited(status: impl Display) -> String {
    format!("exited with status {status}")
}

pub(crate) fn hook_timed_out(limit: impl Display) -> String {
    format!("timed out after {limit}")
}

pub(crate) fn hook_failed(phase: impl Display) -> String {
    format!("`{phase}` hook failed")
}

pub(crate) fn members_healthy(healthy: impl Display, members: impl Display) -> String {
    format!("{healthy} of {members} members healthy")
}
