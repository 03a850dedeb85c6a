//! The events of a watch response. Watchers that receive the same events share them.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use port::admission::{Charge, Reservation};
use prost::encoding::message;
use wire::mvccpb::Event;

/// The number of the field `events`, which is the last of a `WatchResponse`.
const EVENTS_FIELD: u32 = 11;

/// Whole revisions, in order.
#[derive(Debug)]
pub(crate) struct Content {
    /// The end of an encoded `WatchResponse`.
    pub(crate) encoded: Bytes,
    pub(crate) count: usize,
    pub(crate) last_revision: i64,
    /// Set if the previous values are still missing, because they need reserved memory. It leads
    /// to the complete events while any stream is sending them.
    pub(crate) deferred: Option<tokio::sync::Mutex<Weak<Completed>>>,
}

/// Deferred events with their previous values.
#[derive(Debug)]
pub(crate) struct Completed {
    pub(crate) encoded: Bytes,
    _memory: Reservation,
    /// The client for which they were read pays for all.
    _charge: Charge,
}

impl PartialEq for Content {
    fn eq(&self, other: &Self) -> bool {
        self.encoded == other.encoded
    }
}

impl Completed {
    pub(crate) fn new(encoded: Bytes, memory: Reservation) -> Arc<Self> {
        let mut charge = Charge::new(memory.account());
        charge.set(encoded.len());
        Arc::new(Self { encoded, _memory: memory, _charge: charge })
    }
}

/// Appends an event to an encoded `WatchResponse`.
pub(crate) fn encode(event: &Event, response: &mut Vec<u8>) {
    message::encode(EVENTS_FIELD, event, response);
}

/// The number of bytes that [`encode`] appends.
pub(crate) fn encoded_len(event: &Event) -> usize {
    message::encoded_len(EVENTS_FIELD, event)
}

/// Splits what [`encode`] appended. Yields the size of each event's field, and its message.
pub(crate) fn split(mut encoded: &[u8]) -> impl Iterator<Item = (usize, &[u8])> {
    std::iter::from_fn(move || {
        let (before, mut rest) = (encoded.len(), encoded.get(1..)?);
        let length = prost::decode_length_delimiter(&mut rest).ok()?;
        let event;
        (event, encoded) = rest.split_at_checked(length)?;
        Some((before - encoded.len(), event))
    })
}
