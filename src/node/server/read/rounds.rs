//! The read-index rounds in flight, and the readers that wait for each.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use tokio::{sync::oneshot, time::Instant};

/// A queued reader. It receives the index that must be applied before it reads.
pub(in crate::server) type Waiting = oneshot::Sender<u64>;

/// Nearby members answer sooner than this, so their rounds do not overlap and batches stay large.
const SPACING_MIN: Duration = Duration::from_millis(3);
/// About this many rounds start during one round trip.
const OVERLAP: u32 = 16;

/// Oldest first. The first round always has readers.
#[derive(Debug, Default)]
pub(super) struct Rounds(VecDeque<Round>);

#[derive(Debug)]
struct Round {
    context: Bytes,
    started: Instant,
    /// Empty for a retry.
    readers: Vec<Waiting>,
}

impl Rounds {
    /// Records a round. Its request must be sent after all of `readers` have arrived.
    pub(super) fn start(&mut self, context: Bytes, readers: Vec<Waiting>, started: Instant) {
        self.0.push_back(Round { context, started, readers });
    }

    /// When a further round may overlap those in flight. `None` if nobody waits.
    pub(super) fn next_start(&self) -> Option<Instant> {
        let (oldest, newest) = (self.0.front()?.started, self.0.back()?.started);
        Some(newest + SPACING_MIN.max((newest - oldest) / OVERLAP))
    }

    pub(super) fn readers(&self) -> usize {
        self.0.iter().map(|round| round.readers.len()).sum()
    }

    /// Answers the readers of a round and of all earlier ones. Returns false for an unknown round.
    pub(super) fn answer(&mut self, context: &[u8], index: u64) -> bool {
        let Some(last) = self.0.iter().position(|round| round.context == context) else {
            return false;
        };
        for reader in self.0.drain(..=last).flat_map(|round| round.readers) {
            // The reader may have disconnected.
            reader.send(index).unwrap_or_default();
        }
        self.trim();
        true
    }

    pub(super) fn forget_disconnected(&mut self) {
        for round in &mut self.0 {
            round.readers.retain(|reader| !reader.is_closed());
        }
        self.trim();
    }

    fn trim(&mut self) {
        let unused = self.0.iter().take_while(|round| round.readers.is_empty()).count();
        self.0.drain(..unused);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reader(rounds: &mut Rounds, context: &'static str) -> oneshot::Receiver<u64> {
        let (waiting, answer) = oneshot::channel();
        rounds.start(context.into(), vec![waiting], Instant::now());
        answer
    }

    #[test]
    fn a_round_serves_earlier_readers_and_never_later_ones() {
        let mut rounds = Rounds::default();
        let mut readers = ["a", "b", "c"].map(|context| reader(&mut rounds, context));
        assert!(rounds.answer(b"b", 7));
        assert!(!rounds.answer(b"a", 5));
        assert_eq!(readers.each_mut().map(|it| it.try_recv().ok()), [Some(7), Some(7), None]);
        rounds.start("retry".into(), Vec::new(), Instant::now());
        assert!(rounds.answer(b"c", 8));
        assert_eq!((readers[2].try_recv().ok(), rounds.next_start()), (Some(8), None));
    }

    #[test]
    fn rounds_end_with_their_last_reader() {
        let mut rounds = Rounds::default();
        drop(reader(&mut rounds, "a"));
        let later = reader(&mut rounds, "b");
        rounds.forget_disconnected();
        assert!(!rounds.answer(b"a", 5) && rounds.readers() == 1);
        drop(later);
        rounds.forget_disconnected();
        assert_eq!(rounds.next_start(), None);
    }
}
