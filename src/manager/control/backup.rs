//! The control group's record of backups: the last one taken, the last one verified and the latest
//! failure. The backup files are stored elsewhere.

use base::VerificationLevel;
use serde::{Deserialize, Serialize};

use crate::event_terms::{EventKind, EventOutcome};

/// Starts the reason of every inconclusive failure. Snapshots that build e3bad29 wrote lack
/// `is_inconclusive`, so this text must not be reworded.
const COULD_NOT_VERIFY: &str = "could not verify backup ";

/// The result of taking or verifying a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "backup", rename_all = "kebab-case")]
pub enum BackupEntry {
    Taken(TakenBackup),
    /// The backup passed a test restore.
    Verified {
        id: String,
        #[serde(default, skip_serializing_if = "VerificationLevel::is_unknown")]
        level: VerificationLevel,
    },
    /// A backup could not be taken, or did not pass its verification.
    Failed {
        /// The backup that did not pass; `None` if the failure concerns no particular backup.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id: Option<String>,
        reason: String,
        /// Whether the verification could not run, which is no evidence of damage.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_inconclusive: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TakenBackup {
    pub id: String,
    /// The host that took the backup; empty for an embedded agent.
    pub host: String,
    pub revision: i64,
    /// The stored size.
    pub bytes: u64,
}

/// The state that the backup entries add up to. Times are Unix milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// The last backup and its time.
    pub taken: Option<(TakenBackup, u64)>,
    /// The ID of the last verified backup and the time of its verification.
    pub verified: Option<(String, u64)>,
    /// The level of `verified`. An early build's state lacks it, so no decision may depend on it.
    #[serde(default, skip_serializing_if = "VerificationLevel::is_unknown")]
    pub verification_level: VerificationLevel,
    /// The latest failure, until the same operation succeeds.
    pub failure: Option<BackupFailure>,
}

/// A recorded [`BackupEntry::Failed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupFailure {
    /// The backup that did not pass its verification, if any.
    pub id: Option<String>,
    pub reason: String,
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
            BackupEntry::Verified { id, level } => {
                self.verification_level = *level;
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
    /// The event's kind, text and outcome. The text is part of the replicated state, so it is the
    /// same in all builds.
    pub(crate) fn event(&self) -> (EventKind, String, EventOutcome) {
        let (what, outcome) = match self {
            Self::Taken(TakenBackup { id, .. }) => {
                (format!("backup {id} is taken"), EventOutcome::Done)
            }
            Self::Verified { id, .. } => (format!("backup {id} is verified"), EventOutcome::Done),
            Self::Failed { id: Some(id), is_inconclusive: true, .. } => {
                (format!("backup {id} could not be verified"), EventOutcome::Failed)
            }
            Self::Failed { id: Some(id), .. } => {
                (format!("backup {id} does not restore"), EventOutcome::Failed)
            }
            Self::Failed { id: None, .. } => ("take a backup".to_owned(), EventOutcome::Failed),
        };
        (EventKind::Backup, what, outcome)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::entry::{ENTRY_VERSION, Entry, Envelope};

    #[test]
    fn a_failure_is_kept_until_the_same_operation_succeeds() {
        let taken = |id: &str| {
            let (id, host) = (id.to_owned(), "h1".to_owned());
            BackupEntry::Taken(TakenBackup { id, host, revision: 7, bytes: 9 })
        };
        let failed = |id: Option<&str>| BackupEntry::Failed {
            id: id.map(str::to_owned),
            reason: "no room".to_owned(),
            is_inconclusive: false,
        };
        let (mut record, level) = (BackupRecord::default(), VerificationLevel::Full);
        let mut has_failure_after = |entry: BackupEntry| {
            let (version, proposal, process_nonce, leader_term) = (ENTRY_VERSION, 1, 1, None);
            let envelope = Envelope {
                version,
                proposal,
                process_nonce,
                at_ms: 5,
                leader_term,
                requester: None,
                entry: Entry::Backup(entry.clone()),
            };
            let text = serde_json::to_string(&envelope).unwrap();
            assert_eq!(serde_json::from_str::<Envelope>(&text).unwrap(), envelope);
            record.apply(5, &entry);
            record.failure.is_some()
        };
        assert!(has_failure_after(failed(None)));
        assert!(!has_failure_after(taken("a")));
        assert!(has_failure_after(failed(Some("a"))));
        assert!(has_failure_after(taken("b")), "b may not restore either");
        assert!(!has_failure_after(BackupEntry::Verified { id: "b".to_owned(), level }));
        assert!(has_failure_after(failed(Some("a"))));
        assert!(!has_failure_after(BackupEntry::Verified { id: "b".to_owned(), level }));
        assert!(has_failure_after(failed(Some("b"))), "it was damaged since");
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
