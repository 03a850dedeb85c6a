//! Messages about rolling updates, rollbacks and changes of etcd's version.

use std::fmt::Display;

pub(crate) const ROLLED_BACK: &str = "rolled back";
pub(crate) const ROLLBACK_DONE: &str = "; rolled back";
pub(crate) const NOT_ROLLED_BACK: &str = "not rolled back";
pub(crate) const CRASH_LOOP: &str = "crash loop";
pub(crate) const MONITORING_STOPPED: &str = "monitoring stopped";
pub(crate) const BELOW_CLUSTER_VERSION: &str = "below the cluster version";
pub(crate) const RAFT_SNAPSHOT: &str = "raft snapshot";
pub(crate) const ENABLE_DOWNGRADE: &str = "enable the downgrade";
pub(crate) const CANCEL_DOWNGRADE: &str = "cancel the downgrade";
pub(crate) const HASHES_COMPARED: &str = "hashes at revision";
pub(crate) const HASH_UNCHANGED: &str = "the same as before the conversion";
pub(crate) const OUTAGE: &str = "OUTAGE";
pub(crate) const NO_VERSION: &str = "did not print an etcd version";
pub(crate) const BINARY_NOT_FOUND: &str = "binary not found";

pub(crate) fn restart_and_watch(node: impl Display, time: impl Display) -> String {
    format!("restart {node}, and watch it for {time}")
}

pub(crate) fn healthy_for(time: impl Display) -> String {
    format!("healthy for {time}")
}

pub(crate) fn upgrade_first(version: impl Display) -> String {
    format!("upgrade to {version} first")
}

pub(crate) fn switch_to_stock(version: impl Display) -> String {
    format!("switch to stock etcd {version}")
}
