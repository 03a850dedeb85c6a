//! The names of a cluster's backup directory and of the files in it.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::BackupId;

pub(crate) const MANIFEST: &str = ".json";
pub(crate) const VERIFIED: &str = ".verified.json";
pub(super) const INCLUDED: &str = ".files.tar.age";
/// Marks an unfinished file. The name of the writing host follows.
pub(crate) const PART: &str = ".part-";
/// The number of UUID digits that distinguish clusters with the same name.
const UUID_DIGITS: usize = 8;

/// The name of the cluster in the name of its directory, such as `shop-990344ff`.
#[must_use]
pub fn cluster_of(dir: &str) -> Option<&str> {
    let (cluster, digits) = dir.rsplit_once('-')?;
    let is_uuid = digits.len() == UUID_DIGITS && digits.chars().all(|it| it.is_ascii_hexdigit());
    is_uuid.then_some(cluster)
}

pub(super) fn dir_name(cluster: &str, uuid: &str) -> String {
    let digits: String = uuid.chars().take(UUID_DIGITS).collect();
    format!("{cluster}-{digits}")
}

/// The backups that have a manifest.
pub(crate) fn ids(names: &BTreeMap<String, u64>) -> BTreeSet<BackupId> {
    names.keys().filter_map(|name| name.strip_suffix(MANIFEST)?.parse().ok()).collect()
}

/// The backup that a file belongs to.
pub(crate) fn id_of(name: &str) -> Option<BackupId> {
    let (id, ending) = name.split_once('.')?;
    let is_known = ending == "json"
        || ending == "verified.json"
        || ending == "db.zst"
        || ending == "db.zst.age"
        || ending == "files.tar.age"
        || ending.starts_with("db.zst.part-");
    id.parse().ok().filter(|_| is_known)
}
