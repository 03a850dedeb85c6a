//! The steps of a delivery round: dispatch new events to synced watchers, catch up unsynced
//! watchers, and retry blocked ones.

use state::EventPage;

use super::{
    Groups,
    watcher::{Watcher, WatcherState, matching},
};
use crate::watch::{
    keys::{KeyIndex, Number},
    outbox::Reply,
};

/// Maximum watchers caught up per acquisition of the lock.
const CATCH_UP_WATCHERS: usize = 512;
/// Maximum blocked watchers retried per stream and round.
const RETRY_WATCHERS: usize = 1024;

impl Groups {
    /// Dispatches a page to the synced watchers. Ignores a page that does not start right after the
    /// position.
    pub(in crate::watch) fn dispatch(&mut self, page: &EventPage) {
        if page.from != self.position + 1 {
            return;
        }
        for (number, events) in matching(&self.synced, page) {
            let Some(watcher) = self.watchers.get_mut(&number) else { continue };
            let Some(stream) = self.streams.get(&watcher.stream) else { continue };
            if let Err(first) = watcher.send(&stream.outbox, page, &events, None) {
                self.block(number, first);
            }
        }
        self.position = page.next - 1;
    }

    /// Handles a gap after the position, left by a leader's snapshot. Synced watchers become
    /// unsynced and catch up individually.
    pub(in crate::watch) fn lose_history(&mut self, revision: i64) {
        let synced =
            self.watchers.iter().filter(|(_, watcher)| watcher.state == WatcherState::Synced);
        let synced: Vec<Number> = synced.map(|(number, _)| *number).collect();
        let first = self.position + 1;
        self.position = self.position.max(revision);
        for number in synced {
            self.advance(number, first);
        }
    }

    /// Schedules a retry of a stream's blocked watchers.
    pub(in crate::watch) fn retry(&mut self, stream: Number) {
        if self.streams.contains_key(&stream) {
            self.retrying.insert(stream);
        }
    }

    /// Whether any blocked watchers are ready for a retry.
    pub(in crate::watch) fn is_retrying(&self) -> bool {
        !self.retrying.is_empty()
    }

    /// Unblocks the watchers of streams that can accept events again.
    pub(in crate::watch) fn unblock(&mut self) {
        for key in std::mem::take(&mut self.retrying) {
            let Some(stream) = self.streams.get_mut(&key) else { continue };
            if stream.outbox.is_full() {
                // The stream reports when it has space.
                continue;
            }
            let count = stream.blocked.len().min(RETRY_WATCHERS);
            let turn: Vec<Number> = stream.blocked.drain(..count).collect();
            if !stream.blocked.is_empty() {
                self.retrying.insert(key);
            }
            for number in turn {
                let blocked = |watcher: &Watcher| watcher.state == WatcherState::Blocked;
                if self.watchers.get(&number).is_some_and(blocked) {
                    self.settle(number);
                }
            }
        }
    }

    /// Cancels a batch of unsynced watchers whose next revision is compacted. Returns true if there
    /// may be more.
    pub(in crate::watch) fn end_compacted(&mut self, compacted: i64) -> bool {
        let ended = self.unsynced.range(..(compacted, 0)).take(CATCH_UP_WATCHERS);
        let ended: Vec<Number> = ended.map(|(_, number)| *number).collect();
        for number in &ended {
            let Some(watcher) = self.watchers.get(number) else { continue };
            let Some(stream) = self.streams.get_mut(&watcher.stream) else { continue };
            let reply = Reply::Compacted { watch_id: watcher.id, compact_revision: compacted };
            let state = if stream.outbox.offer(reply) {
                stream.reporting.remove(number);
                WatcherState::Ended
            } else {
                WatcherState::Blocked
            };
            self.set_state(*number, state);
        }
        ended.len() == CATCH_UP_WATCHERS
    }

    /// The next revision to read for unsynced watchers: the oldest one needed at or after the
    /// cursor, wrapping around.
    pub(in crate::watch) fn catch_up_from(&mut self) -> Option<i64> {
        let ahead = self.unsynced.range((self.cursor, 0)..).next();
        let (from, _) = ahead.or_else(|| self.unsynced.first())?;
        self.cursor = *from;
        Some(*from)
    }

    /// Sends a page of history to a batch of the unsynced watchers that need it. Returns true if
    /// there may be more.
    pub(in crate::watch) fn catch_up(&mut self, page: &EventPage, revision: i64) -> bool {
        let turn = self.unsynced.range((self.cursor, 0)..(page.next, 0)).take(CATCH_UP_WATCHERS);
        let turn: Vec<Number> = turn.map(|(_, number)| *number).collect();
        let mut index = KeyIndex::default();
        for number in &turn {
            if let Some(watcher) = self.watchers.get(number) {
                index.insert(&watcher.span, *number);
            }
        }
        let mut batches = matching(&index, page);
        for number in &turn {
            let events = batches.remove(number).unwrap_or_default();
            let Some(watcher) = self.watchers.get_mut(number) else { continue };
            let Some(stream) = self.streams.get(&watcher.stream) else { continue };
            match watcher.send(&stream.outbox, page, &events, Some(revision)) {
                Ok(()) => self.advance(*number, page.next),
                Err(first) => self.block(*number, first),
            }
        }
        let more = turn.len() == CATCH_UP_WATCHERS;
        if !more {
            self.cursor = page.next;
        }
        more
    }
}
