//! What `[backup]` says: where backups go, when one is taken, and which of them stay.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{schedule::next_time, store_url::StoreUrl};

/// `[backup]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupSpec {
    /// The folders that backups go to, on each host; at least one.
    pub to: Vec<PathBuf>,
    /// Whether the file names object stores alone: then the one folder is where backups wait for their upload.
    pub is_staging: bool,
    /// The object stores that backups are uploaded to.
    pub stores: Vec<StoreUrl>,
    /// How those are reached; none: by the environment.
    pub credentials_file: Option<PathBuf>,
    /// The private keys of age; none: backups are not encrypted.
    pub key_file: Option<PathBuf>,
    /// Further public keys that backups are encrypted to.
    pub recipients: Vec<String>,
    /// When one is taken.
    pub times: BackupTimes,
    /// By how much later at most.
    pub jitter: Jitter,
    /// Whether a member is made of each, to see that it serves.
    pub verify: bool,
    /// Where a snapshot is before it is packed, and a member that is made of one; none is in one of the folders.
    pub scratch: Option<PathBuf>,
    /// The most bytes per second that a member is asked for.
    pub rate: Option<u64>,
    /// So often what was written since is added to them; none: never.
    pub deltas: Option<Duration>,
    /// Which of them stay.
    pub keep: Retention,
}

impl BackupSpec {
    /// The rules for folders. One for staging only bridges the hours in which a store is down.
    #[must_use]
    pub fn for_folders(&self) -> Self {
        let mut rules = self.clone();
        if self.is_staging {
            rules.keep = Retention { daily: 0, weekly: 0, monthly: 0, ..rules.keep };
        }
        rules
    }

    /// The object stores that an earlier table did not name, or reached with another credentials file.
    #[must_use]
    pub fn new_stores(&self, before: Option<&Self>) -> Vec<&StoreUrl> {
        let known = before.filter(|it| it.credentials_file == self.credentials_file);
        self.stores.iter().filter(|url| known.is_none_or(|it| !it.stores.contains(url))).collect()
    }

    /// When the next one is due after one at this time.
    #[must_use]
    pub fn next_after(&self, last: SystemTime) -> SystemTime {
        self.times.next_after(last) + self.jitter.after(last)
    }
}

/// Some time by which backups are late, each time another, so that those of many clusters do not begin at once. All agents of a cluster
/// reckon with the same.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Jitter {
    /// The most.
    pub most: Duration,
    /// A number of the cluster's own.
    pub seed: u64,
}

impl Jitter {
    fn after(&self, last: SystemTime) -> Duration {
        let seconds = last.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mixed = (self.seed ^ seconds).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        // The high bits are the mixed ones.
        self.most.mul_f64(f64::from(u32::try_from(mixed >> 32).unwrap_or(0)) / f64::from(u32::MAX))
    }
}

/// When backups are taken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupTimes {
    /// So long after the last one.
    Every(Duration),
    /// As a cron expression says.
    Cron {
        /// It, with its time zone; without one UTC is meant.
        expression: String,
        /// What `H` stands for in it: a number of the cluster's own.
        hash: u64,
    },
}

impl BackupTimes {
    /// When the next one is due after one at this time.
    #[must_use]
    pub fn next_after(&self, last: SystemTime) -> SystemTime {
        match self {
            Self::Every(pause) => last + *pause,
            // What has no next time was refused when it was read.
            Self::Cron { expression, hash } => next_time(expression, *hash, last).unwrap_or(last),
        }
    }
}

/// Which backups stay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retention {
    /// The latest so many, always.
    pub last: u32,
    /// The newest of so many hours that have any.
    pub hourly: u32,
    /// The same of days.
    pub daily: u32,
    /// The same of weeks.
    pub weekly: u32,
    /// The same of months.
    pub monthly: u32,
    /// Older ones go.
    pub max_age: Option<Duration>,
    /// What all of them may take in a folder; the oldest go first.
    pub max_bytes: Option<u64>,
    /// For so long what was written between two of them stays.
    pub deltas: Duration,
}
