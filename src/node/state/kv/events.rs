//! Reads the history for watchers, in pages of whole revisions, oldest first. See
//! docs/internals/etcd-behaviour.md, "Watch".

use std::{
    ops::{Bound, ControlFlow},
    sync::atomic::Ordering,
};

use backend::{BackendError, Bucket};
use bytes::Bytes;
use wire::mvccpb::{Event, KeyValue, event::EventType};

use super::{Kv, Store, record, revision::Rev};
use crate::error::StateError;

/// The maximum number of revisions in a page, which matches etcd's batch size.
const PAGE_REVISIONS_MAX: i64 = 1000;
/// A page ends after the revision that takes it to this size.
const PAGE_BYTES: usize = 1024 * 1024;

/// All events in a range of consecutive revisions.
#[derive(Debug, Clone, PartialEq)]
pub struct EventPage {
    /// The first revision of the page.
    pub from: i64,
    /// The events in order, without previous values.
    pub events: Vec<Event>,
    /// The first revision after the page.
    pub next: i64,
}

/// The reason why events cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum EventsError {
    /// A compaction or a leader's snapshot may have removed the first revisions.
    #[error("the requested revisions have been compacted")]
    Removed,
    /// The store is closed because the member is shutting down.
    #[error("the store is closed")]
    Closed,
    /// The backend failed or is corrupt. The node must stop.
    #[error("cannot read the key history")]
    State(#[source] StateError),
}

impl Kv {
    /// Returns the first page of events in `from..=to`. `to` must not exceed [`Kv::revision`].
    ///
    /// # Errors
    /// See [`EventsError`].
    pub fn events(&self, from: i64, to: i64) -> Result<EventPage, EventsError> {
        self.store().events(from.max(1), to)
    }

    /// Returns the key's state before `change`, if it existed and has not been compacted.
    #[must_use]
    pub fn before(&self, change: &KeyValue) -> Option<KeyValue> {
        let at = change.mod_revision.checked_sub(1).filter(|at| *at > 0)?;
        let found = self.read(&mut |view| {
            if at < view.compacted {
                return Ok(None);
            }
            let found = view.store.index.read().get(&change.key, at);
            found.map(|found| view.record(&found, at)).transpose()
        });
        found.ok().flatten()
    }
}

impl Store {
    fn events(&self, from: i64, to: i64) -> Result<EventPage, EventsError> {
        let to = to.min(from.saturating_add(PAGE_REVISIONS_MAX - 1));
        let mut page = EventPage { from, events: Vec::new(), next: to.saturating_add(1).max(from) };
        let (mut bytes, mut damaged) = (0, None);
        let begin = Rev::new(from, 0).encode();
        let end = Rev::new(page.next, 0).encode();
        let scanned = self.backend.scan(
            Bucket::Key,
            Bound::Included(&begin),
            Bound::Excluded(&end),
            &mut |key, row| {
                let Some((rev, event)) = event(key, row) else {
                    damaged = Some(format!("key row {key:02x?}"));
                    return ControlFlow::Break(());
                };
                let last = page.events.last().and_then(|event| event.kv.as_ref());
                let begins = last.is_none_or(|last| last.mod_revision < rev.main);
                if begins && bytes >= PAGE_BYTES {
                    page.next = rev.main;
                    return ControlFlow::Break(());
                }
                bytes += row.len();
                page.events.push(event);
                ControlFlow::Continue(())
            },
        );
        // Check after the scan: `removing` is raised before any row is deleted.
        if self.removing.load(Ordering::Acquire) > from {
            return Err(EventsError::Removed);
        }
        scanned.map_err(|error| match error {
            BackendError::Closed => EventsError::Closed,
            error => EventsError::State(error.into()),
        })?;
        match damaged {
            Some(what) => Err(EventsError::State(StateError::Damaged(what))),
            None => Ok(page),
        }
    }
}

/// Decodes a row into the event that it records.
fn event(key: &[u8], row: &[u8]) -> Option<(Rev, Event)> {
    let (rev, tombstone) = Rev::decode(key)?;
    let mut kv = record::decode(Bytes::copy_from_slice(row))?;
    let mut kind = EventType::Put;
    if tombstone {
        kind = EventType::Delete;
        // A tombstone's row holds the key only.
        kv.mod_revision = rev.main;
    }
    Some((rev, Event { r#type: kind.into(), kv: Some(kv), prev_kv: None }))
}
