//! Messages about deltas and the revisions that they can restore.

use std::fmt::Display;

pub(crate) const STARTS_AT_EARLIEST: &str = "earliest recorded state";
pub(crate) const VERIFYING: &str = "verifying the deltas from backup ";
pub(crate) const AUTH_NOT_BACKED_UP: &str =
    "no backup has the changes to users, roles or authentication";
pub(crate) const RECORDING_FROM: &str = "recording deltas from ";

pub(crate) fn recorder_lacks_login(node: impl Display) -> String {
    format!("are not recorded: {node}: authentication is enabled")
}

pub(crate) fn up_to(revision: impl Display) -> String {
    format!("up to revision {revision} ")
}

pub(crate) fn intact_up_to(revision: impl Display) -> String {
    format!("intact up to revision {revision}")
}

pub(crate) fn only_restorable(recorded: impl Display, restorable: impl Display) -> String {
    format!("{recorded} was recorded, but only revision {restorable} can be")
}

pub(crate) fn unreachable(revision: impl Display, epoch: impl Display) -> String {
    format!("revision {revision} of epoch {epoch}, cannot be reached")
}

pub(crate) fn unrestorable(revision: impl Display) -> String {
    format!("Revision {revision} cannot be restored")
}

pub(crate) fn by_clock_of(host: impl Display) -> String {
    format!("clock of {host}:")
}
