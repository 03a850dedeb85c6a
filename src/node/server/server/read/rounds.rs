//! Decides when read-index rounds start, and tracks the readers that wait for each. Readers, raft and
//! the round loop share this state.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use state::ApiError;
use tokio::{sync::oneshot, time::Instant};

/// A reader. It receives the index that must be applied before it reads.
pub(super) type Waiting = oneshot::Sender<u64>;

/// Readers that may queue for the next round. That round waits while as many are in flight.
const READERS_MAX: usize = 65_536;
/// An unanswered round is retried after this long.
const RETRY: Duration = Duration::from_millis(500);
/// Nearby members answer sooner than this, so their rounds do not overlap and batches stay large.
const SPACING_MIN: Duration = Duration::from_millis(3);
/// About this many rounds start during one round trip.
const OVERLAP: u32 = 16;

#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// Oldest first. The first round always has readers.
    in_flight: VecDeque<Round>,
    /// The readers of the next round.
    queued: Vec<Waiting>,
    /// Whether the last round had several readers. The next then probably gets several too.
    was_shared: bool,
    /// When to retry the rounds in flight.
    retry_at: Option<Instant>,
    /// When the round loop wakes without being notified.
    alarm: Option<Instant>,
    is_closed: bool,
}

#[derive(Debug)]
struct Round {
    context: Bytes,
    started: Instant,
    /// May be empty for a retry.
    readers: Vec<Waiting>,
}

impl Rounds {
    /// Queues a reader. Returns true if it is alone, and should start its round itself.
    pub(super) fn join(&mut self, reader: Waiting) -> Result<bool, ApiError> {
        if self.is_closed {
            return Err(ApiError::Stopped);
        }
        if self.queued.len() >= READERS_MAX {
            return Err(ApiError::TooManyRequests);
        }
        self.queued.push(reader);
        Ok(self.queued.len() == 1 && self.in_flight.is_empty() && !self.was_shared)
    }

    /// Starts a round or a retry, which takes the queued readers along if it can. Its request must be sent
    /// afterwards.
    pub(super) fn start(&mut self, context: Bytes, now: Instant) {
        let has_space = self.next_start(now).is_some();
        let readers = if has_space { std::mem::take(&mut self.queued) } else { Vec::new() };
        if self.in_flight.is_empty() {
            self.retry_at = Some(now + RETRY);
        }
        self.was_shared = readers.len() > 1;
        self.in_flight.push_back(Round { context, started: now, readers });
    }

    /// When the queued readers get their round, which may overlap those in flight.
    pub(super) fn next_start(&self, now: Instant) -> Option<Instant> {
        self.queued.first()?;
        let (Some(oldest), Some(newest)) = (self.in_flight.front(), self.in_flight.back()) else {
            return Some(now);
        };
        let readers: usize = self.in_flight.iter().map(|round| round.readers.len()).sum();
        let spacing = SPACING_MIN.max((newest.started - oldest.started) / OVERLAP);
        (readers < READERS_MAX).then_some(newest.started + spacing)
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.retry_at.filter(|_| !self.in_flight.is_empty())
    }

    /// Drops the readers that have disconnected. Returns whether any are left to retry for.
    pub(super) fn prepare_retry(&mut self, now: Instant) -> bool {
        self.queued.retain(|reader| !reader.is_closed());
        for round in &mut self.in_flight {
            round.readers.retain(|reader| !reader.is_closed());
        }
        self.progress(now);
        !self.in_flight.is_empty()
    }

    /// Ends a round and all earlier ones, and returns their readers. An unknown round has none.
    pub(super) fn answer(&mut self, context: &[u8], now: Instant) -> Vec<Waiting> {
        let Some(last) = self.in_flight.iter().position(|round| round.context == context) else {
            return Vec::new();
        };
        let readers = self.in_flight.drain(..=last).flat_map(|round| round.readers).collect();
        self.progress(now);
        readers
    }

    fn progress(&mut self, now: Instant) {
        let unused = self.in_flight.iter().take_while(|round| round.readers.is_empty()).count();
        self.in_flight.drain(..unused);
        self.retry_at = Some(now + RETRY);
    }

    /// Moves the alarm forward if something is due before it. Returns whether the round loop must
    /// then be notified.
    pub(super) fn advance_alarm(&mut self, now: Instant) -> bool {
        let due = self.next_start(now).into_iter().chain(self.next_retry()).min();
        let earlier = due.filter(|due| *due <= now || self.alarm.is_none_or(|alarm| *due < alarm));
        self.alarm = earlier.or(self.alarm);
        earlier.is_some()
    }

    /// Returns when the round loop must wake next. An alarm outlasts its round, so that the following
    /// rounds of a single client need no notification.
    pub(super) fn renew_alarm(&mut self, now: Instant) -> Option<Instant> {
        self.alarm.take_if(|alarm| *alarm <= now);
        self.advance_alarm(now);
        self.alarm
    }

    /// Drops all readers, which tells them that the member has stopped.
    pub(super) fn close(&mut self) {
        *self = Self { is_closed: true, ..Self::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MILLISECOND: Duration = Duration::from_millis(1);

    /// Returns whether the reader is alone.
    fn join(rounds: &mut Rounds) -> (bool, oneshot::Receiver<u64>) {
        let (waiting, answer) = oneshot::channel();
        (rounds.join(waiting).unwrap(), answer)
    }

    fn round(rounds: &mut Rounds, context: &'static str, now: Instant) -> oneshot::Receiver<u64> {
        let (_, answer) = join(rounds);
        rounds.start(context.into(), now);
        answer
    }

    fn answer(rounds: &mut Rounds, context: &[u8], index: u64, now: Instant) {
        rounds.answer(context, now).into_iter().for_each(|reader| reader.send(index).unwrap());
    }

    #[test]
    fn a_round_serves_earlier_readers_and_never_later_ones() {
        let (mut rounds, now) = (Rounds::default(), Instant::now());
        let mut readers = ["a", "b", "c"].map(|context| round(&mut rounds, context, now));
        answer(&mut rounds, b"b", 7, now);
        answer(&mut rounds, b"a", 5, now);
        assert_eq!(readers.each_mut().map(|it| it.try_recv().ok()), [Some(7), Some(7), None]);
        rounds.start("retry".into(), now);
        let (_, mut queued) = join(&mut rounds);
        answer(&mut rounds, b"c", 8, now);
        assert_eq!((readers[2].try_recv().ok(), queued.try_recv().ok()), (Some(8), None));
        assert_eq!((rounds.next_start(now), rounds.next_retry()), (Some(now), None));
    }

    #[test]
    fn rounds_end_with_their_last_reader() {
        let (mut rounds, now) = (Rounds::default(), Instant::now());
        drop(round(&mut rounds, "a", now));
        let later = round(&mut rounds, "b", now);
        assert!(rounds.prepare_retry(now));
        assert!(rounds.answer(b"a", now).is_empty());
        drop(later);
        assert!(!rounds.prepare_retry(now));
        assert_eq!(rounds.next_retry(), None);
    }

    #[test]
    fn a_single_client_notifies_the_loop_once_and_a_lost_round_is_still_retried() {
        let (mut rounds, first) = (Rounds::default(), Instant::now());
        for number in 0..3 {
            let now = first + number * MILLISECOND;
            let (is_alone, _reader) = join(&mut rounds);
            rounds.start("a".into(), now);
            assert_eq!((is_alone, rounds.advance_alarm(now)), (true, number == 0));
            answer(&mut rounds, b"a", 1, now);
            assert_eq!(rounds.renew_alarm(now), Some(first + RETRY));
        }
        let lost = first + 5 * MILLISECOND;
        let _reader = round(&mut rounds, "lost", lost);
        assert!(!rounds.advance_alarm(lost));
        assert_eq!(rounds.renew_alarm(first + RETRY), Some(lost + RETRY));
    }

    #[test]
    fn concurrent_readers_leave_the_start_to_the_loop() {
        let (mut rounds, now) = (Rounds::default(), Instant::now());
        let _first = round(&mut rounds, "a", now);
        let queued = [join(&mut rounds), join(&mut rounds)];
        assert!(queued.iter().all(|(is_alone, _)| !is_alone) && rounds.advance_alarm(now));
        assert_eq!(rounds.renew_alarm(now), Some(now + SPACING_MIN));
        rounds.start("b".into(), now + SPACING_MIN);
        answer(&mut rounds, b"b", 1, now + SPACING_MIN);
        assert!(!join(&mut rounds).0 && rounds.advance_alarm(now + SPACING_MIN));
    }
}
