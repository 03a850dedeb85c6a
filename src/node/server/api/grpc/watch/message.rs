//! Writes a watch response as gRPC messages, in chunks, from events that are already encoded. Large
//! responses are fragmented if the client asked for that.

use bytes::{Buf, BufMut, Bytes};
use prost::Message;
use wire::etcdserverpb::WatchResponse;

use crate::watch::content;

/// A response that is being sent.
#[derive(Debug)]
pub(super) struct Outgoing {
    /// All fields except the events.
    head: WatchResponse,
    /// The unwritten part of the events.
    events: Bytes,
    /// How much of that belongs to the message that has been started.
    left: usize,
    /// Each fragment is smaller than this, or holds a single event.
    limit: usize,
}

impl Outgoing {
    pub(super) fn new(head: WatchResponse, events: Bytes, fragment_bytes: Option<usize>) -> Self {
        let limit = fragment_bytes.filter(|limit| head.encoded_len() + events.len() >= *limit);
        Self { head, events, left: 0, limit: limit.unwrap_or(usize::MAX) }
    }

    /// Appends about `bytes` to `chunk`. Returns true once the response is complete.
    pub(super) fn write(&mut self, chunk: &mut Vec<u8>, bytes: usize) -> bool {
        if self.left == 0 {
            self.left = self.next_events();
            self.head.fragment = self.left < self.events.len();
            let head_bytes = self.head.encoded_len();
            chunk.reserve(5 + head_bytes + self.left.min(bytes));
            // The message is not compressed.
            chunk.put_u8(0);
            chunk.put_u32(u32::try_from(head_bytes + self.left).unwrap_or(u32::MAX));
            self.head.encode_raw(chunk);
        }
        let count = self.left.min(bytes);
        chunk.extend_from_slice(&self.events[..count]);
        self.events.advance(count);
        self.left -= count;
        self.events.is_empty()
    }

    /// The size of the events in the next message.
    fn next_events(&mut self) -> usize {
        if self.limit == usize::MAX {
            return self.events.len();
        }
        self.head.fragment = true;
        let (head_bytes, mut total) = (self.head.encoded_len(), 0);
        for (bytes, _) in content::split(&self.events) {
            if total > 0 && head_bytes + total + bytes >= self.limit {
                break;
            }
            total += bytes;
        }
        total
    }
}

#[cfg(test)]
mod tests {
    use wire::mvccpb::{Event, KeyValue};

    use super::*;

    fn events(sizes: &[usize]) -> Vec<Event> {
        let event = |bytes: &usize| Event {
            kv: Some(KeyValue { value: vec![7; *bytes].into(), ..Default::default() }),
            ..Default::default()
        };
        sizes.iter().map(event).collect()
    }

    fn received(events: &[Event], limit: Option<usize>) -> Vec<WatchResponse> {
        let (mut encoded, mut body, mut messages) = (Vec::new(), Vec::new(), Vec::new());
        events.iter().for_each(|event| content::encode(event, &mut encoded));
        let head = WatchResponse { watch_id: 3, ..Default::default() };
        let mut outgoing = Outgoing::new(head, encoded.into(), limit);
        while !outgoing.write(&mut body, 37) {}
        let mut body = Bytes::from(body);
        while !body.is_empty() {
            let length = usize::try_from(body.get_uint(5)).unwrap();
            messages.push(WatchResponse::decode(body.split_to(length)).unwrap());
        }
        messages
    }

    #[test]
    fn fragments_are_small_and_together_they_are_the_whole() {
        for sizes in [&[100, 100, 100][..], &[500, 1, 1, 1], &[1, 1, 500], &[90, 90, 1, 300, 5]] {
            let whole = WatchResponse { watch_id: 3, events: events(sizes), ..Default::default() };
            let parts = received(&whole.events, Some(200));
            let (last, others) = parts.split_last().unwrap();
            assert!(!last.fragment && others.iter().all(|part| part.fragment), "{sizes:?}");
            for part in &parts {
                assert!(part.encoded_len() < 200 || part.events.len() == 1, "{sizes:?}");
                assert!(!part.events.is_empty() && part.watch_id == 3);
            }
            let together: Vec<Event> = parts.into_iter().flat_map(|part| part.events).collect();
            assert_eq!(together, whole.events);
            assert_eq!(received(&together, None), [whole]);
        }
    }
}
