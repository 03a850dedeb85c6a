//! The `[backup]` section of one life. Its intervals are short, so that the retention runs many times.

use rand::{RngExt as _, rngs::StdRng};
use tokio::time::Duration;

/// The backup directory, which is a mount point.
pub(crate) const DIRECTORY: &str = "/simulated/backups";
pub(crate) const BUCKET: &str = "s3://bucket/etcd";
pub(crate) const KEY_FILE: &str = "/simulated/backup.key";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OffHost {
    None,
    Bucket,
    /// A bucket that denies deletions.
    LockedBucket,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Settings {
    pub(crate) off_host: OffHost,
    /// The disks cannot hold the retention, and `fit-disk` is set.
    pub(crate) has_small_disks: bool,
    pub(crate) encrypts: bool,
    pub(crate) every: Duration,
    delta_every: Duration,
    pub(crate) keep_last: usize,
    pub(crate) keep_deltas: Duration,
}

impl Settings {
    pub(crate) fn choose(rng: &mut StdRng) -> Self {
        let has_small_disks = rng.random_ratio(1, 6);
        let off_host = match rng.random_range(0..8) {
            0..3 => OffHost::None,
            3 => OffHost::LockedBucket,
            _ => OffHost::Bucket,
        };
        Self {
            off_host,
            has_small_disks,
            // The length of an encrypted file is random, and must not influence the disk budget.
            encrypts: !has_small_disks && rng.random_ratio(1, 5),
            every: Duration::from_secs(rng.random_range(15..40)),
            delta_every: Duration::from_secs(rng.random_range(2..6)),
            keep_last: rng.random_range(1..4),
            keep_deltas: Duration::from_secs(if has_small_disks {
                3600
            } else {
                rng.random_range(40..120)
            }),
        }
    }

    pub(crate) const fn keeping_nothing(self) -> Self {
        Self { keep_last: 1, keep_deltas: self.delta_every, ..self }
    }

    pub(crate) fn has_bucket(self) -> bool {
        self.off_host != OffHost::None
    }

    /// One line of the spec.
    pub(crate) fn text(self) -> String {
        let Self { every, delta_every, keep_last, keep_deltas, has_small_disks, .. } = self;
        let bucket = if self.has_bucket() { format!(", '{BUCKET}'") } else { String::new() };
        let key = if self.encrypts {
            format!(", key-file = '{KEY_FILE}'")
        } else {
            ", encryption = 'none'".to_owned()
        };
        format!(
            "backup = {{ to = ['{DIRECTORY}'{bucket}], every = '{every:?}', delta-every = '{delta_every:?}', \
             keep-last = {keep_last}, keep-hourly = 0, keep-daily = 0, keep-weekly = 0, keep-monthly = 0, \
             keep-deltas = '{keep_deltas:?}', fit-disk = {has_small_disks}{key} }}\n"
        )
    }
}
