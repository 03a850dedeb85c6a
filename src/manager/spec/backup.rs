//! The settings of `[backup]`: destinations, schedule and retention.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{schedule::next_time, store_url::StoreUrl};

/// `[backup]`
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct BackupSpec {
    /// The backup directories on each host. Never empty.
    pub to: Vec<PathBuf>,
    /// Whether the spec names only object stores. The single directory then stages backups for
    /// upload.
    pub is_staging: bool,
    /// The object stores that backups are uploaded to.
    pub stores: Vec<StoreUrl>,
    /// The object stores' credentials. `None` uses the environment.
    pub credentials_file: Option<PathBuf>,
    /// The file of age private keys. `None` disables encryption.
    pub key_file: Option<PathBuf>,
    /// Whether the spec has `encryption = "none"`.
    pub declines_encryption: bool,
    /// Additional public keys that backups are encrypted to.
    pub recipients: Vec<String>,
    /// Whether the rebuild kit includes the CA, encrypted only to `recipients`.
    pub include_ca: bool,
    pub times: BackupTimes,
    pub jitter: Jitter,
    /// Whether each backup is verified by a test restore.
    pub verify: bool,
    /// The directory for uncompressed snapshots and test restores. `None` uses one of the backup
    /// directories.
    pub scratch: Option<PathBuf>,
    /// The limit on snapshot transfers, in bytes per second.
    pub rate: Option<u64>,
    /// The limit on each copy between hosts, in bytes per second.
    pub copy_rate: Option<u64>,
    /// The interval between deltas. `None` disables them.
    pub deltas: Option<Duration>,
    pub keep: Retention,
    /// The size limit for each directory, if it is below `keep.max_bytes`.
    pub max_local_bytes: Option<u64>,
    /// Whether backups may be deleted from a directory whose disk is short of space.
    pub fit_disk: bool,
    /// Whether the spec has no `[backup]`, so that all settings are defaults.
    pub is_implied: bool,
}

impl BackupSpec {
    /// The retention rules for directories. A staging directory only has to cover an outage of the
    /// store.
    #[must_use]
    pub fn for_dirs(&self) -> Self {
        let mut rules = self.clone();
        if self.is_staging {
            rules.keep = Retention { daily: 0, weekly: 0, monthly: 0, ..rules.keep };
        }
        rules.keep.max_bytes = self.max_local_bytes.or(self.keep.max_bytes);
        rules
    }

    /// Whether both keep the same backups, in directories and in object stores.
    #[must_use]
    pub fn has_retention_of(&self, other: &Self) -> bool {
        self.keep == other.keep && self.for_dirs().keep == other.for_dirs().keep
    }

    /// The object stores that `before` did not name, or reached with a different credentials file.
    #[must_use]
    pub fn new_stores(&self, before: Option<&Self>) -> Vec<&StoreUrl> {
        let known = before.filter(|it| it.credentials_file == self.credentials_file);
        self.stores.iter().filter(|url| known.is_none_or(|it| !it.stores.contains(url))).collect()
    }

    /// The time of the next backup after one at `last`, including jitter.
    #[must_use]
    pub fn next_after(&self, last: SystemTime) -> SystemTime {
        self.times.next_after(last) + self.jitter.after(last)
    }
}

/// A pseudorandom delay that keeps many clusters from starting backups at once. All agents of a
/// cluster compute the same delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Jitter {
    pub most: Duration,
    /// Derived from the cluster's name.
    pub seed: u64,
}

impl Jitter {
    fn after(&self, last: SystemTime) -> Duration {
        let seconds = last.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mixed = (self.seed ^ seconds).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // The multiplication mixes the high bits best.
        self.most.mul_f64(f64::from(u32::try_from(mixed >> 32).unwrap_or(0)) / f64::from(u32::MAX))
    }
}

/// The backup schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupTimes {
    /// A fixed interval after the last backup.
    Every(Duration),
    /// A cron schedule.
    Cron {
        /// The expression, with an optional time zone that defaults to UTC.
        expression: String,
        /// The value of `H`, derived from the cluster's name.
        hash: u64,
    },
}

impl BackupTimes {
    /// The time of the next backup after one at `last`.
    #[must_use]
    pub fn next_after(&self, last: SystemTime) -> SystemTime {
        match self {
            Self::Every(pause) => last + *pause,
            // The parser rejects expressions that never match.
            Self::Cron { expression, hash } => next_time(expression, *hash, last).unwrap_or(last),
        }
    }
}

/// The retention rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retention {
    /// This many of the latest backups are always kept.
    pub last: u32,
    /// The number of hours for which the newest backup is kept. Hours without a backup do not
    /// count.
    pub hourly: u32,
    /// As `hourly`, for days.
    pub daily: u32,
    /// As `hourly`, for weeks.
    pub weekly: u32,
    /// As `hourly`, for months.
    pub monthly: u32,
    /// Older backups are deleted.
    pub max_age: Option<Duration>,
    /// The size limit per destination. The oldest backups are deleted first.
    pub max_bytes: Option<u64>,
    /// How long deltas are kept.
    pub deltas: Duration,
}
