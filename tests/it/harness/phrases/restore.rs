//! Messages of `restore`.

use std::fmt::Display;

use anyhow::{Context, Result};

pub(crate) const POSSIBLE: &str = "the restore is possible";
pub(crate) const BACKUP_NOT_CHECKED: &str = "does not test the backup";
pub(crate) const AWAITS_ENROLMENT: &str = "wait for enrolment";
pub(crate) const TEMPORARY_CLUSTER: &str = "belongs to the temporary cluster";
pub(crate) const NEW_ADDRESSES: &str = "has new addresses";
pub(crate) const READING: &str = "Reading the backed-up state";
pub(crate) const CHECKING_HOSTS: &str = "checking all hosts";
pub(crate) const PREPARING: &str = "while the cluster serves";
pub(crate) const BUILT_AGAIN: &str = "building it again";
pub(crate) const NODE_FENCED: &str = "is stopped and fenced";
pub(crate) const NEW_CONNECTION: &str = "from its start on a new connection";
pub(crate) const SNAPSHOT_HOST_LOST: &str = "which has the snapshot";
pub(crate) const ABORTED_CODE: &str = "restore-aborted";
pub(crate) const SENDING: &str = "sending the snapshot to";
pub(crate) const CANCELLED: &str = "interrupted before any node was stopped";
pub(crate) const ALREADY_LATEST: &str = "already has the latest state";
pub(crate) const REVISION_TOO_OLD: &str = "has that revision or an earlier one";
pub(crate) const TIME_TOO_OLD: &str = "had been taken by that time";
pub(crate) const TIME_IN_FUTURE: &str = "is in the future";
pub(crate) const USE_NO_BACKUP: &str = "Use `--no-backup` to restore";
pub(crate) const V2_AS_OF_BACKUP: &str = "as of the full backup";
pub(crate) const HIDDEN_V2_KEYS: &str = "hidden keys";
pub(crate) const NEEDS_WITH_V3: &str = "with --with-v3";
pub(crate) const APPLIES_WAL: &str = "later entries from its WAL";
pub(crate) const RESUMABLE: &str = "run the same command to resume";
pub(crate) const SERVES_NO_KEYS: &str = "serves no keys until";
pub(crate) const ALREADY_RESTORED: &str = "has already been restored";
pub(crate) const ADD_SKIP_HASH_CHECK: &str = "add --skip-hash-check";
pub(crate) const DISABLES_AUTH: &str = "this restore DISABLES AUTHENTICATION";
pub(crate) const NAME_PROMPT: &str = "Type the cluster's name";
pub(crate) const NO_KEY_HAS_PREFIX: &str = "no key has the";
pub(crate) const NOT_ATOMIC: &str = "not atomic";
pub(crate) const EXPECTED_REVISION: &str = "expected a revision";
pub(crate) const ARCHIVED_IN: &str = "archived in";
pub(crate) const SHORTER_ARCHIVE: &str = "may LACK ACKNOWLEDGED WRITES";
pub(crate) const ALL_NODES: &str = "All nodes";
pub(crate) const TRUNCATED: &str = "is truncated";
pub(crate) const QUOTA_REMEDY: &str = "raises it again: then run `etcd-manager defrag --compact`";

/// The arguments of the first command that a refusal prints on a line of its own. None may be quoted.
pub(crate) fn advised(output: &str) -> Result<Vec<&str>> {
    let command = output.lines().find_map(|line| line.strip_prefix("  etcd-manager "));
    Ok(command.with_context(|| output.to_owned())?.split(' ').collect())
}

pub(crate) fn contents(revision: impl Display, leases: impl Display) -> String {
    format!("revision {revision}, {leases} leases")
}

pub(crate) fn most_complete_archive(node: impl Display) -> String {
    format!("most complete archive: that of {node}")
}

pub(crate) fn log_reaches(revision: impl Display) -> String {
    format!("its WAL, up to revision {revision}\n")
}

pub(crate) fn last_revision_of_epoch(epoch: impl Display) -> String {
    format!("the last recorded revision of epoch {epoch} is ")
}

pub(crate) fn may_keep_running(node: impl Display) -> String {
    format!("warning: {node} may keep running")
}

pub(crate) fn cluster_is_new(name: impl Display) -> String {
    format!("Cluster {name} does not exist yet")
}
pub(crate) const COMMAND_LOST: &str = "the command did not answer";
pub(crate) const BEING_PREPARED: &str = "restore is being prepared";
pub(crate) const COMPACTED_MEANWHILE: &str = "was compacted during the read";

pub(crate) fn oldest_readable(revision: impl Display) -> String {
    format!("the oldest readable revision is {revision}")
}
