//! The running tasks of a location, its failures and pauses, and the age of its listing.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use base::Backoff;
use bucket::Refusal;

use super::{
    settings::Context,
    task::{Kind, Slot, Task},
};

pub(super) const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
/// The pause after an object store has refused a deletion. A new backup ends it.
const REFUSED: Duration = Duration::from_secs(60 * 60);

/// When a location or a host is listed. The times are those at which listings start.
#[derive(Debug, Default)]
pub(super) struct Listings {
    /// Plans need a listing from this time or later.
    needed: Duration,
    due: Option<Duration>,
    ended: Option<Duration>,
}

impl Listings {
    /// Something has changed, so the last listing no longer counts.
    pub(super) const fn renew(&mut self, now: Duration) {
        (self.needed, self.due) = (now, Some(now));
    }

    /// Schedules a listing, unless an earlier one is scheduled.
    pub(super) fn schedule(&mut self, at: Duration) {
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }

    pub(super) fn is_due(&self, context: &Context) -> bool {
        self.due.is_some_and(|due| context.is_due(due))
    }

    pub(super) const fn start(&mut self) {
        self.due = None;
    }

    /// Notes the end of a listing, even a failed one.
    pub(super) const fn end(&mut self, started: Duration) {
        self.ended = Some(started);
    }

    pub(super) fn has_ended_since(&self, time: Duration) -> bool {
        self.ended >= Some(time)
    }

    pub(super) fn is_fresh(&self) -> bool {
        self.has_ended_since(self.needed)
    }
}

/// The consecutive failures of one kind of action.
#[derive(Debug, Default)]
pub(super) struct Failure {
    pub(super) text: String,
    pub(super) count: u32,
    /// How many of the latest ones were timeouts.
    pub(super) timeouts: u32,
    pub(super) refusal: Option<Refusal>,
}

#[derive(Debug, Default)]
pub(super) struct Work {
    pub(super) running: BTreeMap<Slot, Arc<Task>>,
    pub(super) failures: BTreeMap<Kind, Failure>,
    /// No action of a kind starts before this time, after a failure or for a rate limit.
    pub(super) pauses: BTreeMap<Kind, Duration>,
}

impl Work {
    pub(super) fn runs(&self, kind: Kind) -> bool {
        self.running.values().any(|it| it.action.kind() == kind)
    }

    pub(super) fn has_failed(&self, kind: Kind) -> bool {
        self.failures.contains_key(&kind)
    }

    /// A first failure may only come from an outdated listing, and is retried at once.
    pub(super) fn keeps_failing(&self, kind: Kind) -> bool {
        self.failures.get(&kind).is_some_and(|it| it.count > 1)
    }

    pub(super) fn fail(&mut self, kind: Kind, error: &io::Error, now: Duration) {
        let failure = self.failures.entry(kind).or_default();
        let timeouts =
            if error.kind() == io::ErrorKind::TimedOut { failure.timeouts + 1 } else { 0 };
        let (refusal, count) = (Refusal::of(error), failure.count);
        *failure = Failure { text: error.to_string(), count: count + 1, timeouts, refusal };
        let deletes = matches!(kind, Kind::Prune | Kind::Merge | Kind::Withdraw | Kind::Discard);
        let pause = if deletes && refusal.is_some() { REFUSED } else { RETRY.nth(count) };
        self.pauses.insert(kind, now + pause);
    }

    /// Ends the pauses after failures.
    pub(super) fn retry(&mut self) {
        self.pauses.retain(|kind, _| !self.failures.contains_key(kind));
    }

    /// Returns whether a pause has ended.
    pub(super) fn end_pauses(&mut self, context: &Context) -> bool {
        self.pauses.extract_if(.., |_, until| context.is_due(*until)).count() > 0
    }
}
