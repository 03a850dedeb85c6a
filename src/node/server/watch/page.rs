//! A page of the history with the previous values that its watchers need. The page ends between
//! two revisions, according to its final size, so no response of several revisions is too large
//! for a client.

use std::{borrow::Cow, sync::Arc};

use prost::Message;
use state::{EventPage, Kv};
use wire::mvccpb::{Event, KeyValue, event::EventType};

use super::content::{self, Content};

/// A page ends after the revision that takes it to this size.
const PAGE_BYTES: usize = 1024 * 1024;
/// Only a single revision makes a page larger than this. Clients accept 4 MiB by default.
pub(crate) const PAGE_BYTES_MAX: usize = 3584 * 1024;
/// The most that a previous value adds to an event, apart from its own encoding.
const FRAMING_BYTES: usize = 8;

#[derive(Debug)]
pub(super) struct Page {
    pub(super) from: i64,
    pub(super) next: i64,
    pub(super) events: Vec<Event>,
    previous: Previous,
}

#[derive(Debug)]
enum Previous {
    /// The previous values that were requested, by ascending position of their events.
    Read(Vec<(usize, Option<KeyValue>)>),
    /// The page is one revision whose previous values are too large to queue.
    Deferred,
}

/// The key's state before an event, unless it was just created or its history is compacted.
pub(crate) fn previous(kv: &Kv, event: &Event) -> Option<KeyValue> {
    let change = event.kv.as_ref()?;
    let is_new = event.r#type() == EventType::Put && change.create_revision == change.mod_revision;
    if is_new { None } else { kv.before(change) }
}

pub(super) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

impl Page {
    /// Reads the previous values of the events that are `requested`, and shortens the page.
    pub(super) fn read(kv: &Kv, page: EventPage, requested: &[bool]) -> Self {
        let EventPage { from, mut events, next } = page;
        let (mut values, mut count, mut bytes, mut is_deferred) = (Vec::new(), 0, 0, false);
        for revision in events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
            for (at, event) in (count..).zip(revision) {
                bytes += content::encoded_len(event);
                if requested[at] && bytes <= PAGE_BYTES_MAX {
                    let value = previous(kv, event);
                    bytes += value.as_ref().map_or(0, |it| it.encoded_len() + FRAMING_BYTES);
                    values.push((at, value));
                }
            }
            if count == 0 || bytes <= PAGE_BYTES_MAX {
                is_deferred = bytes > PAGE_BYTES_MAX;
                count += revision.len();
            }
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        let next = events.get(count).map_or(next, revision_of);
        events.truncate(count);
        let previous = if is_deferred { Previous::Deferred } else { Previous::Read(values) };
        Self { from, next, events, previous }
    }

    /// Encodes the events at `positions`. Returns `None` if they need a previous value that was not
    /// requested.
    pub(super) fn content(
        &self,
        positions: impl Iterator<Item = usize>,
        prev_kv: bool,
    ) -> Option<Arc<Content>> {
        let event = |at: usize| match &self.previous {
            Previous::Read(values) if prev_kv => {
                let found = values.binary_search_by_key(&at, |(at, _)| *at).ok()?;
                let prev_kv = values[found].1.clone();
                Some(Cow::Owned(Event { prev_kv, ..self.events[at].clone() }))
            }
            _ => Some(Cow::Borrowed(&self.events[at])),
        };
        let (mut encoded, mut count, mut last_revision) = (Vec::new(), 0, 0);
        for at in positions {
            let event = event(at)?;
            encoded.reserve(content::encoded_len(&event));
            content::encode(&event, &mut encoded);
            (count, last_revision) = (count + 1, revision_of(&event));
        }
        let deferred =
            (prev_kv && matches!(self.previous, Previous::Deferred)).then(Default::default);
        let encoded = encoded.into_boxed_slice().into();
        Some(Arc::new(Content { encoded, count, last_revision, deferred }))
    }
}
