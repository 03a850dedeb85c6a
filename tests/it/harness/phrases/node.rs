//! Messages of etcd-node and its offline tools that stock etcd does not have.

use std::fmt::Display;

pub(crate) const AWAITS_RESTORE: &str = "waiting for a backup";
pub(crate) const SCRUB_PASSED: &str = "scrub passed";
pub(crate) const UNCLEAN_STOP: &str = "the last stop was unclean";
pub(crate) const CHECKSUMS_FAILED: &str = "failed its checksums";
pub(crate) const CHECK_DISK: &str = "check the disk";
pub(crate) const COPYING_KEY_SPACE: &str = "copying the key space from another member";
pub(crate) const NO_KEY_SPACE_SOURCE: &str = "no other member can provide its key space";
pub(crate) const RECORD_UNWRITABLE: &str = "the record cannot be written";
pub(crate) const TOO_MANY_CONNECTIONS: &str = "too many connections";
pub(crate) const TOO_MUCH_MEMORY: &str = "too much memory";
pub(crate) const NOT_CONTRADICTED: &str = "no majority contradicts this member";
pub(crate) const START_FAILED: &str = "failed to start the member";
pub(crate) const STARTING: &str = "starting an etcd-node";
pub(crate) const JOINING: &str = "joining a cluster";
pub(crate) const RECEIVING_SNAPSHOT: &str = "receiving a snapshot";
pub(crate) const APPLYING_SNAPSHOT: &str = "applying the leader's snapshot";
pub(crate) const APPLIED_SNAPSHOT: &str = "applied the leader's snapshot";
pub(crate) const NO_EFFECT: &str = "has no effect";
pub(crate) const DAMAGED: &str = "is damaged";
pub(crate) const IN_USE: &str = "in use";
pub(crate) const NOT_EMPTY: &str = "not empty";
pub(crate) const NOT_MEMBER_DIRECTORY: &str = "not a member's data directory";
pub(crate) const NOT_DATA_DIRECTORY: &str = "is not a data directory";
pub(crate) const USE_DATA_DIRECTORY: &str = "use the data directory itself";

pub(crate) fn restore_is_for(id: impl Display) -> String {
    format!("belongs to cluster {id}")
}

pub(crate) fn verdict(verdict: impl Display) -> String {
    format!("verdict        {verdict}")
}

pub(crate) fn required(argument: impl Display) -> String {
    format!("{argument} is required")
}
