//! Messages about the state of nodes and their data.

use std::fmt::Display;

pub(crate) const QUORUM_UNKNOWN: &str = "QUORUM UNKNOWN";
pub(crate) const CUT_OFF: &str = "is cut off from";
pub(crate) const SAME_HASH: &str = "have the same hash";
pub(crate) const NO_WRITES: &str = "NO WRITES";
pub(crate) const UNMANAGED_AND_SERVING: &str = "has a quorum and is serving";
pub(crate) const CANNOT_START: &str = "could not be started";
pub(crate) const DATA_LOST: &str = "is lost";
pub(crate) const LOG_LACKS_ENTRIES: &str = "lacks entries that this member acknowledged";
pub(crate) const MEMBER_RECORD: &str = "member record";
pub(crate) const RECORD_UNUSABLE: &str = "member record is unusable: ";
pub(crate) const KEY_SPACE: &str = "key space";
pub(crate) const NEW_SHIM: &str = "starting a new one";
pub(crate) const KILLED_AFTER_TIMEOUT: &str = "did not stop in time and was killed";
pub(crate) const RESTART_FAILED: &str = "the restart failed";
pub(crate) const DIFFERS_FROM_MAJORITY: &str = "differs from the majority's";
pub(crate) const ALARM_CLEARED: &str = "alarm is cleared";
pub(crate) const STORE_HASH_DIFFERS: &str = "its store file's hash also differs";
pub(crate) const NO_MAJORITY: &str = "no hash has a majority";
pub(crate) const SLOW_LEADER: &str = "on the leader delays every write";

pub(crate) fn exit_code(code: impl Display) -> String {
    format!("exit code {code}")
}

pub(crate) fn leaderless(peers: usize) -> String {
    format!("no leader, and is connected to {peers} of")
}

pub(crate) fn unlinked(nodes: impl Display) -> String {
    format!("survives no further failure; {nodes} have no peer")
}

pub(crate) fn running(node: impl Display) -> String {
    format!("{node} runs (pid ")
}

pub(crate) fn stopped_with_service(node: impl Display) -> String {
    format!("{node}: stopped because the host's service is stopping")
}

pub(crate) fn database_was_corrupt(node: impl Display) -> String {
    format!("the database of {node} was corrupt")
}

pub(crate) fn hash_of(node: impl Display) -> String {
    format!("{node}: hash")
}

pub(crate) fn slow_leader_moved(node: impl Display) -> String {
    format!("slow disk: moved leadership from {node}")
}

pub(crate) const ETCD_LEADER: &str = "is the etcd leader in term";
