//! The faults that excuse a broken promise. Each excuse names a location, revisions and an end.
//! All times are those of a correct clock, in milliseconds since 1970.

use std::{collections::BTreeMap, time::Duration};

use backup::Revisions;

/// The time within which the agents notice a missing file, also in the bucket.
pub(crate) const NOTICED_MS: u64 = 150_000;
/// The time within which every host has replaced the times that a wrong clock has left in its memory.
const SETTLED_MS: u64 = 30_000;
/// The time within which a backup with a correct time follows a wrong clock.
const BACKUP_MS: u64 = 60_000;
/// A clock that is further ahead leaves times that stay in the future for the whole life.
const SHORT_JUMP_MS: i64 = 90_000;

/// For each kind of assertion, the number that were due, and the number of those that were excused.
pub(crate) type Tally = BTreeMap<&'static str, (u32, u32)>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A listing reveals the damage.
    Visible,
    /// Only a read of the whole file reveals the damage.
    Hidden,
    /// The file has writes that the cluster never made.
    WrongFile,
    /// The member on this host serves writes that the cluster never made.
    CorruptMember,
}

#[derive(Debug, Clone)]
pub(crate) struct Damage {
    pub(crate) cause: Cause,
    /// The index of a host. The bucket follows the last host.
    pub(crate) location: usize,
    /// Empty for a member.
    pub(crate) name: String,
    pub(crate) is_backup: bool,
    pub(crate) revisions: Revisions,
    /// This moves on for as long as the agents cannot notice the damage.
    pub(crate) until_ms: u64,
}

impl Damage {
    pub(crate) const fn is_corruption(&self) -> bool {
        matches!(self.cause, Cause::WrongFile | Cause::CorruptMember)
    }
}

/// A time during which a host's clock is wrong.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Jump {
    pub(crate) ahead_ms: i64,
    pub(crate) from_ms: u64,
    pub(crate) until_ms: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Excuses {
    pub(crate) now_ms: u64,
    /// Includes the damages whose excuse has ended.
    pub(crate) damages: Vec<Damage>,
    pub(crate) jumps: Vec<Jump>,
    /// The revisions that depended on a file which a size limit has deleted.
    pub(crate) released: Vec<Revisions>,
    /// The end of the last fault of a disk, a clock or the bucket.
    pub(crate) faults_until_ms: u64,
}

pub(crate) const fn overlap(one: Revisions, other: Revisions) -> bool {
    one.epoch == other.epoch && one.first <= other.last && other.first <= one.last
}

impl Excuses {
    pub(crate) fn active(&self) -> impl Iterator<Item = &Damage> {
        self.damages.iter().filter(|it| it.until_ms >= self.now_ms)
    }

    /// Whether the way to these revisions may lead through a corrupt member's writes.
    pub(crate) fn may_be_corrupt(&self, revisions: Revisions) -> bool {
        let way = Revisions { first: 0, ..revisions };
        self.active().any(|it| it.is_corruption() && overlap(it.revisions, way))
    }

    /// By how much wrong clocks can have hastened the expiry of something that was written at this time.
    pub(crate) fn early_expiry_ms(&self, written_ms: u64) -> u64 {
        let jumps = self.jumps.iter().filter(|it| written_ms <= it.until_ms + BACKUP_MS);
        jumps.map(|it| it.ahead_ms.unsigned_abs()).sum()
    }

    /// Whether a wrong clock can make a file with this time seem older than `kept` at present.
    pub(crate) fn may_expire_now(&self, named_ms: u64, kept: Duration) -> bool {
        self.jumps.iter().filter(|it| it.ahead_ms.unsigned_abs() >= base::millis(kept)).any(|it| {
            if it.ahead_ms > 0 {
                self.now_ms <= it.until_ms + SETTLED_MS
            } else {
                named_ms <= it.until_ms + BACKUP_MS
            }
        })
    }

    /// By how much wrong clocks can have raised a reported time. A time in the future is plainly
    /// wrong, so it is excused only while a clock is ahead, unless `allows_future` is set.
    pub(crate) fn overstatement_ms(&self, reported_ms: u64, allows_future: bool) -> u64 {
        let explains = |it: &&Jump| {
            let has_passed = it.ahead_ms <= SHORT_JUMP_MS && reported_ms <= self.now_ms;
            let shown = it.from_ms..=(it.until_ms + SETTLED_MS).saturating_add_signed(it.ahead_ms);
            shown.contains(&reported_ms)
                && (allows_future || has_passed || self.now_ms <= it.until_ms + SETTLED_MS)
        };
        let ahead = self.jumps.iter().filter(|it| it.ahead_ms > 0).filter(explains);
        ahead.map(|it| it.ahead_ms.unsigned_abs()).max().unwrap_or(0)
    }
}
