//! The `[backup]` section of one life. Its intervals are short, so that the retention runs many times.

use rand::{RngExt as _, rngs::StdRng, seq::IndexedRandom as _};
use tokio::time::Duration;

use crate::process::NEW_PERIODS_S;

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

/// The kinds of life take turns by seed, so that a few seeds reach the situations of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Family {
    /// Small disks with `fit-disk`.
    SmallDisks,
    /// Three hosts and a bucket.
    Hosts,
    Mixed,
}

impl Family {
    const ALL: [Self; 3] = [Self::SmallDisks, Self::Hosts, Self::Mixed];

    pub(crate) const fn of(seed: u64) -> Self {
        Self::ALL[(seed % 3) as usize]
    }
}

/// A rule that keeps the latest backup of each of two periods.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Period {
    Hourly,
    Daily,
    Weekly,
    Monthly,
}

impl Period {
    const ALL: [Self; 4] = [Self::Hourly, Self::Daily, Self::Weekly, Self::Monthly];

    /// Numbers the periods. No clock is a whole day away from [`NEW_PERIODS_S`].
    pub(crate) fn of(self, at_s: u64) -> u64 {
        if self == Self::Hourly { at_s / 3600 } else { u64::from(at_s >= NEW_PERIODS_S) }
    }
}

#[derive(Debug, Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Settings {
    pub(crate) family: Family,
    /// Counts the lives of the family, and selects the trial.
    pub(crate) turn: u64,
    pub(crate) off_host: OffHost,
    /// The disks cannot hold the retention, and `fit-disk` is set.
    pub(crate) has_small_disks: bool,
    /// The disks fill up without `fit-disk`, until the operator enlarges them after the faults.
    pub(crate) lacks_space: bool,
    pub(crate) verifies: bool,
    pub(crate) period: Option<Period>,
    pub(crate) max_age: Option<Duration>,
    pub(crate) max_bytes: Option<u64>,
    pub(crate) encrypts: bool,
    pub(crate) every: Duration,
    delta_every: Duration,
    pub(crate) keep_last: usize,
    pub(crate) keep_deltas: Duration,
}

impl Settings {
    pub(crate) fn choose(seed: u64, rng: &mut StdRng) -> Self {
        let family = Family::of(seed);
        let has_small_disks = family == Family::SmallDisks;
        let off_host = match rng.random_range(0..8) {
            0..3 if family != Family::Hosts => OffHost::None,
            3 => OffHost::LockedBucket,
            _ => OffHost::Bucket,
        };
        let lacks_space = !has_small_disks && rng.random_ratio(1, 12);
        let max_bytes = (!has_small_disks && !lacks_space && rng.random_ratio(1, 8))
            .then(|| rng.random_range(4000..12_000));
        let period = Period::ALL.choose(rng).copied().filter(|_| rng.random());
        Self {
            family,
            turn: seed / 3,
            off_host,
            has_small_disks,
            lacks_space,
            verifies: has_small_disks || rng.random_ratio(7, 8),
            period,
            max_age: (!has_small_disks && rng.random_ratio(1, 4))
                .then_some(Duration::from_secs(180)),
            max_bytes,
            // The length of an encrypted file is random, and must not influence a size limit.
            encrypts: !has_small_disks
                && !lacks_space
                && max_bytes.is_none()
                && rng.random_ratio(1, 4),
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
        Self { keep_last: 1, period: None, keep_deltas: self.delta_every, ..self }
    }

    pub(crate) fn has_bucket(self) -> bool {
        self.off_host != OffHost::None
    }

    /// One line of the spec.
    pub(crate) fn text(self) -> String {
        let Self { every, delta_every, keep_last, keep_deltas, has_small_disks, verifies, .. } =
            self;
        let [hourly, daily, weekly, monthly] =
            Period::ALL.map(|it| 2 * u8::from(self.period == Some(it)));
        let max_age = self.max_age.map_or_default(|it| format!(", max-age = '{it:?}'"));
        let max_bytes = self.max_bytes.map_or_default(|it| format!(", max-bytes = {it}"));
        let bucket = if self.has_bucket() { format!(", '{BUCKET}'") } else { String::new() };
        let key = if self.encrypts {
            format!(", key-file = '{KEY_FILE}'")
        } else {
            ", encryption = 'none'".to_owned()
        };
        format!(
            "backup = {{ to = ['{DIRECTORY}'{bucket}], every = '{every:?}', delta-every = '{delta_every:?}', \
             keep-last = {keep_last}, keep-hourly = {hourly}, keep-daily = {daily}, \
             keep-weekly = {weekly}, keep-monthly = {monthly}, verify = {verifies}, \
             keep-deltas = '{keep_deltas:?}', fit-disk = {has_small_disks}{key}{max_age}{max_bytes} }}\n"
        )
    }
}
