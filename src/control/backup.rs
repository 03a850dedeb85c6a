//! What the agents know of the cluster's backups: the last that was taken, the last that was verified, and what went wrong since. The
//! backups themselves are in their folders.

use serde::{Deserialize, Serialize};

/// Starts the reason of every inconclusive failure. Build e3bad29 drops the `is_inconclusive` field
/// when it writes a snapshot of the control state, so this text must not be reworded.
const COULD_NOT_VERIFY: &str = "could not verify backup ";

/// What became of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "backup", rename_all = "kebab-case")]
pub enum BackupEntry {
    /// One was taken.
    Taken(TakenBackup),
    /// A member was made of one, and served what the cluster had.
    Verified {
        /// Its name.
        id: String,
    },
    /// None could be taken, or one does not restore.
    Failed {
        /// The name of the one that does not restore.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<String>,
        reason: String,
        /// Whether the verification could not run, which is no evidence of damage.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_inconclusive: bool,
    },
}

/// A backup that was taken.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenBackup {
    /// Its name.
    pub id: String,
    /// The host that has it; empty where one agent has all nodes.
    pub host: String,
    /// Revision of the key space in it.
    pub revision: i64,
    /// Bytes that it takes.
    pub bytes: u64,
}

/// All that was told of backups, as far as it still matters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// The last one, and when it was taken, in milliseconds since 1970.
    pub taken: Option<(TakenBackup, u64)>,
    /// The name of the last one that was verified, and when.
    pub verified: Option<(String, u64)>,
    /// What went wrong last, unless it went well since.
    pub failure: Option<BackupFailure>,
}

/// That no backup could be taken, or that one does not restore.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    /// The name of the one that does not restore; none if none could be taken.
    pub id: Option<String>,
    /// Why, in a sentence.
    pub reason: String,
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// As in [`BackupEntry::Failed`]. Read it through [`BackupFailure::is_inconclusive`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_inconclusive: bool,
}

impl BackupFailure {
    /// The reason to record when the verification of a backup cannot run.
    #[must_use]
    pub fn could_not_verify(id: &str, cause: &str) -> String {
        format!("{COULD_NOT_VERIFY}{id}: {cause}")
    }

    /// Whether the verification could not run, which is no evidence of damage.
    #[must_use]
    pub fn is_inconclusive(&self) -> bool {
        self.is_inconclusive || self.reason.starts_with(COULD_NOT_VERIFY)
    }
}

impl BackupRecord {
    pub(crate) fn apply(&mut self, at_ms: u64, entry: &BackupEntry) {
        match entry {
            BackupEntry::Taken(backup) => {
                self.taken = Some((backup.clone(), at_ms));
                self.failure.take_if(|failure| failure.id.is_none());
            }
            BackupEntry::Verified { id } => {
                self.verified = Some((id.clone(), at_ms));
                self.failure.take_if(|failure| failure.id.is_some());
            }
            BackupEntry::Failed { id, reason, is_inconclusive } => {
                self.verified.take_if(|(verified, _)| Some(&*verified) == id.as_ref());
                let (id, reason, is_inconclusive) = (id.clone(), reason.clone(), *is_inconclusive);
                self.failure = Some(BackupFailure { id, reason, at_ms, is_inconclusive });
            }
        }
    }
}

impl BackupEntry {
    /// What is told of it among the events: kind, occurrence and outcome.
    pub(crate) fn event(&self) -> (&'static str, String, &'static str) {
        let (what, outcome) = match self {
            Self::Taken(TakenBackup { id, .. }) => (format!("backup {id} is taken"), "done"),
            Self::Verified { id } => (format!("backup {id} is verified"), "done"),
            Self::Failed { id: Some(id), is_inconclusive: true, .. } => {
                (format!("backup {id} could not be verified"), "failed")
            }
            Self::Failed { id: Some(id), .. } => {
                (format!("backup {id} does not restore"), "failed")
            }
            Self::Failed { id: None, .. } => ("a backup failed".to_owned(), "failed"),
        };
        ("backup", what, outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{ENTRY_VERSION, Entry, Envelope};

    #[test]
    fn a_failure_is_told_until_the_same_thing_goes_well() {
        let taken = |id: &str| {
            let (id, host) = (id.to_owned(), "h1".to_owned());
            BackupEntry::Taken(TakenBackup { id, host, revision: 7, bytes: 9 })
        };
        let failed = |id: Option<&str>| BackupEntry::Failed {
            id: id.map(str::to_owned),
            reason: "no room".to_owned(),
            is_inconclusive: false,
        };
        let mut record = BackupRecord::default();
        let mut told = |entry: BackupEntry| {
            let (version, proposal, process_nonce, leader_term) = (ENTRY_VERSION, 1, 1, None);
            let envelope = Envelope {
                version,
                proposal,
                process_nonce,
                at_ms: 5,
                leader_term,
                entry: Entry::Backup(entry.clone()),
            };
            let text = serde_json::to_string(&envelope).unwrap();
            assert_eq!(serde_json::from_str::<Envelope>(&text).unwrap(), envelope);
            record.apply(5, &entry);
            record.failure.is_some()
        };
        assert!(told(failed(None)));
        assert!(!told(taken("a")));
        assert!(told(failed(Some("a"))));
        assert!(told(taken("b")), "b may not restore either");
        assert!(!told(BackupEntry::Verified { id: "b".to_owned() }));
        assert!(told(failed(Some("a"))));
        assert!(!told(BackupEntry::Verified { id: "b".to_owned() }));
        assert!(told(failed(Some("b"))), "it was damaged since");
        assert_eq!(record.verified, None);
    }

    #[test]
    fn an_inconclusive_failure_is_recognised_after_an_older_build_dropped_its_flag() {
        for (reason, expected) in
            [("could not verify backup a: no space", true), ("damaged", false)]
        {
            let stored = serde_json::json!({ "id": "a", "reason": reason, "at_ms": 5 });
            let failure: BackupFailure = serde_json::from_value(stored).unwrap();
            assert_eq!(failure.is_inconclusive(), expected);
        }
        assert_eq!(BackupFailure::could_not_verify("a", "b"), "could not verify backup a: b");
    }
}
