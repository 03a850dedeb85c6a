//! The steps of a delivery round: dispatch new events to synced watchers, catch up unsynced
//! watchers, and retry blocked ones.

use state::EventPage;

use super::{
    Groups,
    watcher::{Shared, Unsent, Watcher, WatcherState},
};
use crate::watch::{
    keys::{KeyIndex, Match, Number},
    outbox::Reply,
    page::Page,
};

/// Maximum watchers caught up per acquisition of the lock.
const CATCH_UP_WATCHERS: usize = 512;
/// Maximum blocked watchers retried per stream and round.
const RETRY_WATCHERS: usize = 1024;

impl Groups {
    /// For each event of a new page, whether a synced watcher needs its previous value.
    pub(in crate::watch) fn requested_by_synced(&self, page: &EventPage) -> Vec<bool> {
        self.requested(&self.synced, page)
    }

    /// The same for a page of history and the unsynced watchers.
    pub(in crate::watch) fn requested_by_unsynced(&self, page: &EventPage) -> Vec<bool> {
        let behind = self.unsynced.range((page.from, 0)..(page.next, 0)).map(|(_, it)| *it);
        self.requested(&self.index_of(behind.filter(|it| self.needs_previous(*it))), page)
    }

    fn requested(&self, index: &KeyIndex, page: &EventPage) -> Vec<bool> {
        let mut requested = vec![false; page.events.len()];
        if self.with_previous > 0 {
            for Match { watchers, events } in index.matching(&page.events) {
                if watchers.into_iter().any(|number| self.needs_previous(number)) {
                    events.into_iter().for_each(|at| requested[at] = true);
                }
            }
        }
        requested
    }

    fn needs_previous(&self, number: Number) -> bool {
        self.watchers.get(&number).is_some_and(|watcher| watcher.options.prev_kv)
    }

    fn index_of(&self, numbers: impl Iterator<Item = Number>) -> KeyIndex {
        let mut index = KeyIndex::default();
        for number in numbers {
            if let Some(watcher) = self.watchers.get(&number) {
                index.insert(&watcher.span, number);
            }
        }
        index
    }

    /// Sends a page's events, and blocks the watchers that cannot take them. The headers carry at
    /// least `revision`.
    fn send(&mut self, page: &Page, matches: Vec<Match>, revision: i64) {
        for Match { watchers, events } in matches {
            let mut shared = Shared::new();
            for number in watchers {
                let Some(watcher) = self.watchers.get_mut(&number) else { continue };
                let Some(stream) = self.streams.get(&watcher.stream) else { continue };
                match watcher.send(&stream.outbox, (page, &events), &mut shared, revision) {
                    Ok(()) => {}
                    Err(Unsent::StreamFull(first)) => self.block(number, first),
                    Err(Unsent::NoPreviousValues(first)) => {
                        self.retrying.insert(watcher.stream);
                        self.block(number, first);
                    }
                }
            }
        }
    }

    /// Dispatches a page to the synced watchers. Ignores a page that does not start right after the
    /// position.
    pub(in crate::watch) fn dispatch(&mut self, page: &Page) {
        if page.from != self.position + 1 {
            return;
        }
        self.send(page, self.synced.matching(&page.events), 0);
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
    /// there may be more. The headers carry the page's last revision, because a client that resumes
    /// from a later one would miss the events of the next page.
    pub(in crate::watch) fn catch_up(&mut self, page: &Page) -> bool {
        let turn = self.unsynced.range((self.cursor, 0)..(page.next, 0)).take(CATCH_UP_WATCHERS);
        let turn: Vec<Number> = turn.map(|(_, number)| *number).collect();
        self.send(page, self.index_of(turn.iter().copied()).matching(&page.events), page.next - 1);
        for number in &turn {
            if self.watchers.get(number).is_some_and(|it| it.state == WatcherState::Unsynced) {
                self.advance(*number, page.next);
            }
        }
        let more = turn.len() == CATCH_UP_WATCHERS;
        if !more {
            self.cursor = page.next;
        }
        more
    }
}
