//! Messages of `adopt`.

use std::fmt::Display;

pub(crate) const START_AN_AGENT: &str = "start an agent on that host";
pub(crate) const ALREADY_MANAGED: &str = "is already managed";
pub(crate) const NO_LONGER_MANAGED: &str = "is no longer managed";
pub(crate) const DIFFERENT_BINARY: &str = "names a different binary";

pub(crate) fn members_keep_running(count: impl Display) -> String {
    format!("its {count} members keep running")
}

pub(crate) fn restart_changes(change: impl Display) -> String {
    format!("its next restart changes {change}")
}

pub(crate) fn restored(file: impl Display) -> String {
    format!("restored {file}")
}

pub(crate) fn restored_on_host(file: impl Display) -> String {
    format!(": restored {file}")
}

pub(crate) fn script_starts(version: impl Display) -> String {
    format!("which is etcd {version}")
}
