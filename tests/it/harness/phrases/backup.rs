//! Messages about backups, their verification and object stores.

use std::fmt::Display;

pub(crate) const MAY_HAVE_LOST_DATA: &str = "may have lost data";
pub(crate) const PADDED_PASSWORD: &str = "ends with white space";
pub(crate) const CLIENT_EXPIRED: &str = "client certificate expired at";
pub(crate) const CREATED: &str = "created: revision";
pub(crate) const RECEIVING_FROM: &str = "receiving a snapshot from ";
pub(crate) const REQUESTED: &str = "create a backup";
pub(crate) const VERIFIED: &str = "is verified";
pub(crate) const LOWER_LEVEL: &str = "only at level";
pub(crate) const WITHOUT_KIT: &str = "no rebuild kit";
pub(crate) const SAME_KEYS: &str = "has the same keys as the cluster had";
pub(crate) const CANNOT_VERIFY: &str = "could not verify backup";
pub(crate) const NOT_VERIFIED: &str = "could not be verified";
pub(crate) const MOUNT_STORAGE: &str = "Mount storage from another machine";
pub(crate) const EXPORT_EXISTS: &str = "already exists";
pub(crate) const USED_OTHER_FILES: &str = "used other files because of";
pub(crate) const DAMAGED: &str = "is damaged";
pub(crate) const UNRESTORABLE: &str = "cannot be restored";
pub(crate) const PRUNED_BY_RETENTION: &str = "delete: no retention rule matches";
pub(crate) const RETENTION_DIFFERS: &str = "differs from the applied one";
pub(crate) const DELETED_ONCE_APPLIED: &str = "; deleted once ";
pub(crate) const KEPT_AS_MANUAL: &str = "manual backup less than a week old";
pub(crate) const CREATED_WITH_ERRORS: &str = ", but with errors: ";
pub(crate) const WITH_ERRORS: &str = "with errors";
pub(crate) const VERIFYING_DELTAS: &str = "verifying the deltas";
pub(crate) const FAILED: &str = "a backup failed: ";
pub(crate) const PRE_UPGRADE_FAILED: &str = "the pre-upgrade backup failed";
pub(crate) const DIRECTORY_GONE: &str = "has disappeared";
pub(crate) const STORE_KEY_ELSEWHERE: &str = "outside the cluster's hosts";
pub(crate) const ENCRYPTED: &str = "is encrypted";
pub(crate) const TRYING_ANOTHER_HOST: &str = "; trying ";
pub(crate) const KEY_FILE: &str = "key file";
pub(crate) const EARLIER_CLUSTER: &str = "earlier cluster";
pub(crate) const V2_NOT_IN_DELTAS: &str = "only in full backups";
pub(crate) const ETCDUTL_IGNORES_V2: &str = "restore it WITHOUT them";
pub(crate) const LEFT_TO_LIFECYCLE: &str = "pruning is left to the bucket's lifecycle rules";
pub(crate) const NO_CREDENTIALS: &str = "has no credentials";
pub(crate) const IN_ARCHIVE_TIER: &str = "restore the object from its archive tier";
pub(crate) const SKIPPED_KEY: &str = "skipped the key";
pub(crate) const BUCKET_VERSIONED: &str = "the bucket is versioned";
pub(crate) const NOT_CONFIRMED: &str = "no second member confirmed";

pub(crate) fn created_at(revision: impl Display) -> String {
    format!("created: revision {revision}")
}

pub(crate) fn no_such_backup(id: impl Display) -> String {
    format!("there is no backup \"{id}\"")
}

pub(crate) fn damaged(file: impl Display) -> String {
    format!("{file} is damaged")
}

pub(crate) fn wrong_size(bytes: impl Display) -> String {
    format!("DAMAGED: its snapshot file has {bytes} bytes")
}

pub(crate) fn other_copy_damaged(file: impl Display) -> String {
    format!("but another copy is damaged: {file}")
}

pub(crate) fn reserve(size: impl Display) -> String {
    format!("a reserve of {size}")
}

pub(crate) fn not_a_directory(path: impl Display) -> String {
    format!("{path} is not a directory")
}

pub(crate) fn deltas_end_at(revision: impl Display) -> String {
    format!("its deltas end at revision {revision}:")
}

pub(crate) fn use_later_backup(id: impl Display) -> String {
    format!("{id} to restore the latest state")
}

pub(crate) fn needs_private_key(recipient: impl Display) -> String {
    format!("needs the private key for {recipient}")
}

pub(crate) fn cannot_list(store: impl Display) -> String {
    format!("{store}: cannot list")
}

pub(crate) fn cannot_list_on(host: impl Display) -> String {
    format!("cannot list the backups on {host}")
}

pub(crate) fn operation_failed(
    store: impl Display,
    operation: impl Display,
    error: impl Display,
) -> String {
    format!("{store}: cannot {operation} objects: {error}")
}

pub(crate) fn deletion_denied(store: impl Display) -> String {
    format!("{store}: deletion is denied, so pruning is left to")
}

pub(crate) fn no_answer(store: impl Display) -> String {
    format!("{store}: no answer within")
}

pub(crate) fn not_uploaded(store: impl Display, error: impl Display) -> String {
    format!("not yet uploaded to {store}: {error}")
}

pub(crate) fn store_is_empty(store: impl Display) -> String {
    format!("{store} has no backup")
}

pub(crate) fn skipped_backup(id: impl Display) -> String {
    format!("skipped backup {id}")
}

pub(crate) fn skipped_key(key: impl Display) -> String {
    format!("skipped the key \"{key}\"")
}

pub(crate) fn and_more(count: impl Display) -> String {
    format!(" and {count} more")
}

pub(crate) const LACKS_DELTAS: &str = "it lacks deltas after revision";
pub(crate) const UPLOAD_STALLED: &str = "has stalled and is being retried";
pub(crate) const REBUILD_POSSIBLE: &str = "can be rebuilt from";
pub(crate) const RESUMING_COPY: &str = "resuming the copy of";
pub(crate) const STOPPED_COPYING: &str = "stopped copying backup";
pub(crate) const UPLOAD_WAITS: &str = "the upload waits for host";
pub(crate) const NO_LATER_WRITES: &str = "No writes are recorded after revision";
pub(crate) const BINARY_NOT_STORED: &str = " cannot be stored";
pub(crate) const LOST: &str = "can no longer be restored";
