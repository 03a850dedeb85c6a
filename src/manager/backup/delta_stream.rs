//! Reads a delta one event at a time. A mass deletion is a single revision, so one delta can hold more events than fit in memory.

use std::{
    fmt,
    io::{self, BufRead, ErrorKind, Read},
    time::{Duration, UNIX_EPOCH},
};

use bolt::checksum::Sha256;
use bucket::StoreError;
use bytes::Bytes;
use prost::Message;
use wire::{leasepb::Lease, mvccpb::Event};

use crate::{
    delta::{AT_MS_MAX, DeltaId, Position, revision_of, see},
    keyring::NO_KEY,
    snapshot::damaged,
};

pub(crate) const DIGEST_BYTES: usize = 32;
const CHUNK_BYTES: u64 = 64 << 10;
/// A longer field is damage. etcd recommends requests of at most 10 MiB.
const FIELD_BYTES_MAX: u64 = 1 << 30;

/// Protobuf wire types.
const VARINT: u64 = 0;
const FIXED_64: u64 = 1;
const LENGTH_DELIMITED: u64 = 2;
const FIXED_32: u64 = 5;

/// Field numbers and wire types of `backuppb::Delta` and `backuppb::Part`.
const DELTA_PREVIOUS: u64 = 1 << 3 | VARINT;
const DELTA_PART: u64 = 2 << 3 | LENGTH_DELIMITED;
const PART_AT_MS: u64 = 1 << 3 | VARINT;
const PART_EVENT: u64 = 2 << 3 | LENGTH_DELIMITED;
const PART_LEASE: u64 = 3 << 3 | LENGTH_DELIMITED;
const PART_SINCE_MS: u64 = 4 << 3 | VARINT;

/// Consecutive revisions and the interval in which they were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimeSpan {
    /// The first revision.
    pub first: i64,
    /// The last revision.
    pub last: i64,
    /// None of them was written before this Unix time.
    pub since_ms: u64,
    /// All of them were written by this Unix time.
    pub at_ms: u64,
}

impl fmt::Display for TimeSpan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, since_ms, at_ms } = *self;
        let time = |ms| humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms));
        if first == last {
            write!(f, "revision {first} was")?;
        } else {
            write!(f, "revisions {first} to {last} were")?;
        }
        let (since, until) = (time(since_ms.min(at_ms)), time(at_ms.next_multiple_of(1000)));
        write!(f, " written between {since} and {until}")
    }
}

/// An element of a delta.
#[derive(Debug)]
pub(crate) enum Item {
    Event(Event),
    /// The time of the events since the previous span.
    Span(TimeSpan),
}

/// The extent of a verified delta.
pub(crate) struct Summary {
    pub(crate) after: Position,
    pub(crate) end: Position,
    /// The time of the last part.
    pub(crate) at_ms: u64,
    /// The uncompressed size.
    pub(crate) bytes: u64,
}

/// An open delta. Its items are unverified until [`DeltaStream::next_item`] has returned `None`.
pub(crate) struct DeltaStream {
    id: DeltaId,
    body: Body,
    /// Checksum of the revision that the delta follows. It precedes the first event.
    previous: u32,
    last_revision: i64,
    /// The current part, and the offset at which it ends.
    part: Option<(TimeSpan, u64)>,
    leases: Vec<Lease>,
}

impl DeltaStream {
    /// Opens the decrypted content of the file named `id`.
    pub(crate) fn new(id: DeltaId, packed: Box<dyn Read>) -> io::Result<Self> {
        let source = Box::new(zstd::stream::read::Decoder::new(packed)?);
        let body =
            Body { source, buffer: Vec::new(), start: 0, offset: 0, hash: Some(Sha256::default()) };
        Ok(Self { id, body, previous: 0, last_revision: id.after, part: None, leases: Vec::new() })
    }

    /// Skips the checksum, for content in memory that has already passed it.
    pub(crate) fn already_verified(mut self) -> Self {
        self.body.hash = None;
        self
    }

    /// Reads and verifies the whole delta.
    pub(crate) fn summarise(mut self) -> io::Result<Summary> {
        let (mut end, mut at_ms) = (self.after(), 0);
        while let Some(item) = self.next_item()? {
            match item {
                Item::Event(event) => see(&mut end, &event),
                Item::Span(span) => at_ms = span.at_ms,
            }
        }
        let bytes = self.body.offset + DIGEST_BYTES as u64;
        Ok(Summary { after: self.after(), end, at_ms, bytes })
    }

    /// The leases of the part that the last [`Item::Span`] has ended.
    pub(crate) fn leases(&self) -> &[Lease] {
        &self.leases
    }

    /// Like [`DeltaStream::next_item`], without the spans.
    pub(crate) fn next_event(&mut self) -> io::Result<Option<Event>> {
        while let Some(item) = self.next_item()? {
            if let Item::Event(event) = item {
                return Ok(Some(event));
            }
        }
        Ok(None)
    }

    /// The position that the delta follows. Valid once the first item has been read.
    pub(crate) const fn after(&self) -> Position {
        Position { revision: self.id.after, puts: self.previous }
    }

    /// Returns the next item, or `None` at the verified end of the delta.
    pub(crate) fn next_item(&mut self) -> io::Result<Option<Item>> {
        self.parse().map_err(|error| describe(self.id, error))
    }

    fn parse(&mut self) -> io::Result<Option<Item>> {
        loop {
            let Some((span, end)) = &mut self.part else {
                if self.body.fill_buf()?.is_empty() {
                    return self.verify().map(|()| None);
                }
                self.parse_delta_field()?;
                continue;
            };
            if self.body.offset >= *end {
                if self.body.offset > *end || span.at_ms.max(span.since_ms) > AT_MS_MAX {
                    return Err(damaged("a part has an invalid length or time"));
                }
                let span = TimeSpan { last: self.last_revision, ..*span };
                self.part = None;
                return Ok(Some(Item::Span(span)));
            }
            match self.body.varint()? {
                PART_AT_MS => span.at_ms = self.body.varint()?,
                PART_SINCE_MS => span.since_ms = self.body.varint()?,
                PART_EVENT => return self.parse_event().map(|event| Some(Item::Event(event))),
                PART_LEASE => {
                    let length = self.body.varint()?;
                    self.leases.push(Lease::decode(&*self.body.field(length)?)?);
                }
                other => self.body.skip(other)?,
            }
        }
    }

    fn parse_delta_field(&mut self) -> io::Result<()> {
        match self.body.varint()? {
            DELTA_PREVIOUS => {
                self.previous = u32::try_from(self.body.varint()?).map_err(io::Error::other)?;
            }
            DELTA_PART => {
                let length = self.body.varint()?;
                let first = self.last_revision.saturating_add(1);
                let span = TimeSpan { first, last: first, since_ms: 0, at_ms: 0 };
                self.leases.clear();
                self.part = Some((span, self.body.offset.saturating_add(length)));
            }
            other => self.body.skip(other)?,
        }
        Ok(())
    }

    fn parse_event(&mut self) -> io::Result<Event> {
        let length = self.body.varint()?;
        let event = Event::decode(Bytes::from(self.body.field(length)?))?;
        let (revision, last) = (revision_of(&event), self.last_revision);
        let follows = revision == last || Some(revision) == last.checked_add(1);
        if !follows || revision == self.id.after {
            return Err(damaged(format!("revision {revision} follows revision {last}")));
        }
        self.last_revision = revision;
        Ok(event)
    }

    fn verify(&self) -> io::Result<()> {
        let stored = &self.body.buffer[self.body.start..];
        if self.body.hash.as_ref().is_some_and(|hash| hash.digest() != stored) {
            return Err(damaged("its checksum does not match"));
        }
        if self.last_revision != self.id.end.revision {
            return Err(damaged(format!("it ends at revision {}", self.last_revision)));
        }
        Ok(())
    }
}

/// Adds the name of the delta to an error, and separates damage from I/O failures.
pub(crate) fn describe(id: DeltaId, error: io::Error) -> io::Error {
    let is_io = error.raw_os_error().is_some() || StoreError::caused(&error);
    match error.kind() {
        kind if is_io || kind == ErrorKind::NotFound => error,
        NO_KEY => io::Error::new(NO_KEY, format!("{id} is encrypted: {error}")),
        _ => damaged(format!("{id} is damaged: {}", crate::packing::decoding_fault(&error))),
    }
}

/// The decompressed content of a delta without its trailing digest, which stays in the buffer.
struct Body {
    source: Box<dyn Read>,
    buffer: Vec<u8>,
    /// Index of the first unconsumed byte of the buffer.
    start: usize,
    /// Bytes consumed so far.
    offset: u64,
    /// Covers the body up to the end of the buffered data.
    hash: Option<Sha256>,
}

impl Body {
    /// prost needs all bytes in one buffer, and a number can span two reads.
    fn varint(&mut self) -> io::Result<u64> {
        let mut value = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = *self.fill_buf()?.first().ok_or(ErrorKind::UnexpectedEof)?;
            self.consume(1);
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(damaged("a number is too long"))
    }

    fn field(&mut self, length: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(usize::try_from(length.min(CHUNK_BYTES)).unwrap_or(0));
        self.take(length.min(FIELD_BYTES_MAX)).read_to_end(&mut bytes)?;
        if bytes.len() as u64 == length { Ok(bytes) } else { Err(ErrorKind::UnexpectedEof.into()) }
    }

    /// Skips the value of a field.
    fn skip(&mut self, tag: u64) -> io::Result<()> {
        let length = match tag & 7 {
            VARINT => return self.varint().map(drop),
            FIXED_64 => 8,
            LENGTH_DELIMITED => self.varint()?,
            FIXED_32 => 4,
            other => return Err(damaged(format!("a field has wire type {other}"))),
        };
        self.field(length).map(drop)
    }

    fn available(&self) -> &[u8] {
        let unconsumed = &self.buffer[self.start..];
        &unconsumed[..unconsumed.len().saturating_sub(DIGEST_BYTES)]
    }
}

impl BufRead for Body {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.available().is_empty() {
            self.buffer.drain(..self.start);
            self.start = 0;
            (&mut self.source).take(CHUNK_BYTES).read_to_end(&mut self.buffer)?;
            if let Some(hash) = &mut self.hash {
                hash.update(&self.buffer[..self.buffer.len().saturating_sub(DIGEST_BYTES)]);
            }
        }
        Ok(self.available())
    }

    fn consume(&mut self, count: usize) {
        self.start += count;
        self.offset += count as u64;
    }
}

impl Read for Body {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;
    use crate::{
        Store,
        fixture::{history, recorded},
    };

    fn events(store: &Store, id: DeltaId) -> io::Result<Vec<Event>> {
        let (mut stream, mut events) = (store.stream_delta(id)?, Vec::new());
        while let Some(event) = stream.next_event()? {
            events.push(event);
        }
        Ok(events)
    }

    #[test]
    fn a_delta_of_several_chunks_streams_the_same_events_and_times_as_the_decoder() {
        let transactions: Vec<_> =
            (0..40).map(|_| (0..200).map(|key| (key, key, false)).collect()).collect();
        let (store, _) = recorded(&SimDisk::new(), &history(&transactions), 2, 4000);
        for (id, _) in store.deltas().unwrap() {
            let delta = store.read_delta(id).unwrap();
            assert!(delta.bytes() > CHUNK_BYTES);
            assert!(events(&store, id).unwrap().iter().eq(delta.events()));
            let spans = delta.parts.iter().map(|part| TimeSpan {
                first: revision_of(&part.events[0]),
                last: revision_of(part.events.last().unwrap()),
                since_ms: part.since_ms,
                at_ms: part.at_ms,
            });
            assert_eq!(store.time_spans(id).unwrap(), spans.collect::<Vec<_>>());
        }
    }

    #[test]
    fn every_changed_byte_and_every_truncation_is_reported_as_damage() {
        let disk = SimDisk::new();
        let (store, _) = recorded(&disk, &history(&vec![vec![(1, 1, false)]; 6]), 2, 100);
        let (id, _) = store.deltas().unwrap()[0];
        let intact = store.read_delta(id).unwrap().encode();
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 0x81;
            for content in [&changed[..], &intact[..at]] {
                let packed = zstd::encode_all(content, 1).unwrap();
                disk::replace(&disk, &store.dir().join(id.to_string()), &packed).unwrap();
                assert_eq!(events(&store, id).unwrap_err().kind(), ErrorKind::InvalidData, "{at}");
            }
        }
    }
}
