//! Lease expiry. Only the primary tracks lease deadlines, and only in memory. The leader becomes
//! the primary when it has applied the first entry of its term. Each lease then restarts with its
//! full TTL, or with the remaining TTL of its last checkpoint. See docs/internals/decisions/0023-leases.md.
//!
//! ```text
//!  apply thread ── granted, revoked, checkpointed ──> Expiry <── renew, remaining ── clients and other members
//!                                                       │
//!                                     every 500 ms ─────┴──> revocations and checkpoints through the log
//! ```

mod schedule;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use parking_lot::Mutex;
use state::{LeaseChange, Lessor};

use self::schedule::Schedule;

/// After a leader change, deadlines are spread so that at most this many leases expire per second.
const ENDS_PER_SECOND: usize = 750;
/// Interval between checkpoints. Only leases with more time left than this are checkpointed.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5 * 60);
/// etcd's maximum TTL (285 years). Larger values could overflow an `Instant`.
const SECONDS_MAX: i64 = 9_000_000_000;

/// Lease deadlines. Every member has an instance, but it is active only on the primary.
#[derive(Debug)]
pub(crate) struct Expiry {
    lessor: Arc<Lessor>,
    /// Whether the primary checkpoints remaining TTLs.
    checkpoints: bool,
    primary: Mutex<Option<Primary>>,
}

#[derive(Debug)]
struct Primary {
    term: u64,
    /// When the latest successful confirmation of this leadership began.
    confirmed: Option<Instant>,
    ends: Schedule,
    checkpoints: Schedule,
}

/// The result of renewing a lease.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Renewal {
    /// The lease has its full `ttl` again, in seconds. `noted` means that it has a checkpoint,
    /// which must be cleared.
    Renewed { ttl: i64, noted: bool },
    /// The lease has expired and is about to be revoked.
    Ended,
    /// The lease does not exist.
    Unknown,
    /// This member is not the primary.
    NotPrimary,
}

impl Expiry {
    pub(crate) fn new(lessor: &Arc<Lessor>, checkpoints: bool) -> Self {
        Self { lessor: Arc::clone(lessor), checkpoints, primary: Mutex::new(None) }
    }

    /// The term in which this member is the primary, if it is.
    pub(crate) fn term(&self) -> Option<u64> {
        self.primary.lock().as_ref().map(|primary| primary.term)
    }

    /// Records that a quorum followed the primary of `term` at some time after `began`.
    pub(crate) fn confirm(&self, term: u64, began: Instant) {
        if let Some(primary) = self.primary.lock().as_mut().filter(|it| it.term == term) {
            primary.confirmed = primary.confirmed.max(Some(began));
        }
    }

    /// The latest arguments of [`Self::confirm`], while this member remains the primary.
    pub(crate) fn confirmed(&self) -> Option<(u64, Instant)> {
        self.primary.lock().as_ref().and_then(|primary| Some((primary.term, primary.confirmed?)))
    }

    /// Promotes this member to primary, or demotes it. `term` returns the current term if this
    /// member leads and has applied the term's first entry. `grace` is added to every lease,
    /// because the old leader may have renewed leases until it was deposed.
    pub(crate) fn follow_leadership(
        &self,
        term: impl FnOnce() -> Option<u64>,
        now: Instant,
        grace: Duration,
    ) {
        let mut primary = self.primary.lock();
        // Read the term under the lock, so that the later of two concurrent callers sees the newer
        // state.
        let term = term();
        if primary.as_ref().map(|primary| primary.term) == term {
            return;
        }
        *primary = term.map(|term| {
            // List the leases under the lock, so that `follow` sees every change applied after the
            // listing.
            let mut ends = Vec::new();
            let mut checkpoints = Schedule::default();
            for (id, terms) in self.lessor.list() {
                ends.push((now + grace + seconds(terms.left()), id));
                if self.checkpoints && seconds(terms.left()) > CHECKPOINT_INTERVAL {
                    checkpoints.set(id, now + CHECKPOINT_INTERVAL);
                }
            }
            Primary { term, confirmed: None, ends: spread(ends), checkpoints }
        });
    }

    /// Updates the deadlines. The apply thread calls this for each lease change.
    pub(crate) fn follow(&self, change: LeaseChange, now: Instant) {
        let mut primary = self.primary.lock();
        let Some(primary) = primary.as_mut() else { return };
        match change {
            LeaseChange::Granted { id, ttl } => {
                primary.ends.set(id, now + seconds(ttl));
                self.plan_checkpoint(primary, id, seconds(ttl), now);
            }
            LeaseChange::Revoked { id } => {
                primary.ends.remove(id);
                primary.checkpoints.remove(id);
            }
            LeaseChange::Checkpointed { id } => {
                let left = primary.ends.time_of(id).map_or(Duration::ZERO, |end| left(end, now));
                self.plan_checkpoint(primary, id, left, now);
            }
        }
    }

    fn plan_checkpoint(&self, primary: &mut Primary, id: i64, left: Duration, now: Instant) {
        if self.checkpoints && left > CHECKPOINT_INTERVAL {
            primary.checkpoints.set(id, now + CHECKPOINT_INTERVAL);
        } else {
            primary.checkpoints.remove(id);
        }
    }

    /// Resets a lease to its full TTL.
    pub(crate) fn renew(&self, id: i64, now: Instant) -> Renewal {
        let mut primary = self.primary.lock();
        let Some(primary) = primary.as_mut() else { return Renewal::NotPrimary };
        let Some(terms) = self.lessor.lookup(id) else { return Renewal::Unknown };
        if primary.ends.time_of(id).is_some_and(|end| end <= now) {
            return Renewal::Ended;
        }
        primary.ends.set(id, now + seconds(terms.ttl));
        self.plan_checkpoint(primary, id, seconds(terms.ttl), now);
        Renewal::Renewed { ttl: terms.ttl, noted: terms.remaining_ttl > 0 }
    }

    /// The remaining TTL of a lease: zero if it has expired but is not revoked yet, and
    /// `Some(None)` if it does not exist. Returns `None` if this member is not the primary.
    pub(crate) fn remaining(&self, id: i64, now: Instant) -> Option<Option<Duration>> {
        let primary = self.primary.lock();
        let end = primary.as_ref()?.ends.time_of(id);
        Some(end.filter(|_| self.lessor.lookup(id).is_some()).map(|end| left(end, now)))
    }

    /// Up to `max` expired leases, earliest deadline first.
    pub(crate) fn ended(&self, now: Instant, max: usize) -> Vec<i64> {
        let primary = self.primary.lock();
        primary.as_ref().map_or_default(|primary| primary.ends.due(now).take(max).collect())
    }

    /// Up to `max` leases that are due for a checkpoint, with their remaining TTLs in seconds.
    pub(crate) fn checkpoints(&self, now: Instant, max: usize) -> Vec<(i64, i64)> {
        let mut primary = self.primary.lock();
        let Some(primary) = primary.as_mut() else { return Vec::new() };
        let due: Vec<i64> = primary.checkpoints.due(now).take(max).collect();
        let mut notes = Vec::new();
        for id in due {
            // Reschedule now, in case the checkpoint proposal is lost.
            primary.checkpoints.set(id, now + CHECKPOINT_INTERVAL);
            let Some(end) = primary.ends.time_of(id) else { continue };
            let left = left(end, now);
            let left = i64::try_from(left.as_secs()).unwrap_or(i64::MAX)
                + i64::from(left.subsec_nanos() > 0);
            let granted = self.lessor.lookup(id).map_or(0, |terms| terms.ttl);
            if left > 0 && left < granted {
                notes.push((id, left));
            }
        }
        notes
    }
}

fn left(end: Instant, now: Instant) -> Duration {
    end.saturating_duration_since(now)
}

fn seconds(count: i64) -> Duration {
    Duration::from_secs(u64::try_from(count.clamp(0, SECONDS_MAX)).unwrap_or(0))
}

/// Postpones deadlines so that at most [`ENDS_PER_SECOND`] fall within any second.
fn spread(mut ends: Vec<(Instant, i64)>) -> Schedule {
    ends.sort_unstable();
    for at in ENDS_PER_SECOND..ends.len() {
        let earliest = ends[at - ENDS_PER_SECOND].0 + Duration::from_secs(1);
        ends[at].0 = ends[at].0.max(earliest);
    }
    let mut schedule = Schedule::default();
    for (end, id) in ends {
        schedule.set(id, end);
    }
    schedule
}

#[cfg(test)]
pub(crate) mod tests;
