//! Messages about data directories, archives and disk space.

use std::fmt::Display;

pub(crate) const DISK_FULL: &str = "disk full";
pub(crate) const FREE_DISK_SPACE: &str = "free disk space";
pub(crate) const NOT_EMPTY: &str = "not empty";
pub(crate) const EXISTS_NOT_EMPTY: &str = "exists and is not empty";
pub(crate) const MOUNT_POINT: &str = "is a mount point";
pub(crate) const CHANGE_DATA_DIR: &str = "change `data-dir`";
pub(crate) const MOUNTED_INSIDE: &str = "is mounted inside it";
pub(crate) const BROKEN_LINK: &str = "a broken symbolic link";
pub(crate) const REMOVED_OR_EMPTIED: &str = "has been removed or emptied";
pub(crate) const CANNOT_ARCHIVE: &str = "cannot be archived";
pub(crate) const ARCHIVED_BY_DESTROY: &str = "the cluster was destroyed";
pub(crate) const ARCHIVED_BY_REMOVAL: &str = "the node was removed from the spec";
pub(crate) const FOREIGN_DIRECTORY: &str = "is not named";
pub(crate) const DEFRAGMENTED: &str = "defragmented";
pub(crate) const DEFRAGMENTED_IN: &str = "defragmented in ";
pub(crate) const BEING_DEFRAGMENTED: &str = "is being defragmented";
pub(crate) const COMPACTED: &str = "compacted to revision";
pub(crate) const NOSPACE_CLEARED: &str = "cleared the NOSPACE alarm";
pub(crate) const LIVE_KEYS_FILL_QUOTA: &str = "Live keys fill the quota";

pub(crate) fn missing(path: impl Display) -> String {
    format!("{path} is missing")
}

pub(crate) fn no_space_for_ballast(size: impl Display) -> String {
    format!("too little for a ballast file of {size}")
}

pub(crate) fn ballast_deleted(size: impl Display) -> String {
    format!("deleted its ballast file of {size}")
}

pub(crate) const HISTORY_LOST: &str = "can no longer read or watch revisions";
