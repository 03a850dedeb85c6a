//! A delta that stays compressed in memory. A decoded event takes over 200 bytes, and one revision can have millions of them, so
//! deltas are copied, trimmed and applied in this form.

use std::{
    fmt,
    io::{self, BufWriter, Cursor, Read, Write},
    ops::Range,
};

use bytes::Bytes;
use parking_lot::Mutex;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, encoded_len_varint, key_len, message},
};
use wire::{
    backuppb::{self, Part},
    mvccpb::Event,
};
use zstd::stream::{read::Decoder, write::Encoder};

use crate::{
    chain::SMALL_BYTES,
    delta::{Delta, DeltaId, PARTS_FIELD, Position, revision_of, see},
    delta_stream::{DIGEST_BYTES, DeltaStream, Item},
    id::BackupId,
    packing::{Hashed, LEVEL},
};

/// The field number of `events` in `backuppb::Part`.
const EVENTS_FIELD: u32 = 2;
/// The capacity of a buffer for compressed events. Only written pages use memory. glibc maps a block above 32 MiB separately, and
/// returns it to the system when it is freed; smaller blocks may stay with the process.
const RESERVED_BYTES: usize = 33 << 20;
/// Every host compresses every write, so large deltas use a faster zstd level. They keep the usual
/// window of 2 MiB, which finds the previous version of a large value.
const FAST_LEVEL: i32 = 2;
const WINDOW_LOG: u32 = 21;
/// The sizes of deltas under a heavy load. Their buffer is reused, because new pages are expensive.
const REUSED_BYTES: Range<usize> = 4 << 20..16 << 20;

static SPARE_BUFFER: Mutex<Option<Vec<u8>>> = Mutex::new(None);

/// The content of a new delta.
struct Buffer(Vec<u8>);

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if REUSED_BYTES.contains(&self.0.len()) {
            self.0.clear();
            *SPARE_BUFFER.lock() = Some(std::mem::take(&mut self.0));
        }
    }
}

/// A verified delta in its stored form, without encryption. Cheap to clone.
#[derive(Clone)]
pub struct PackedDelta {
    id: DeltaId,
    after: Position,
    end: Position,
    /// The uncompressed size.
    bytes: u64,
    content: Bytes,
}

impl Delta {
    /// Compresses the delta.
    ///
    /// # Errors
    /// The compressor fails.
    pub fn pack(&self, epoch: u64) -> io::Result<PackedDelta> {
        let lengths = self.parts.iter().map(|part| part.encoded_len() as u64);
        let (mut file, mut field) = (FileWriter::new(self.after, lengths)?, Vec::new());
        for Part { at_ms, since_ms, leases, events } in &self.parts {
            let (at_ms, since_ms, leases) = (*at_ms, *since_ms, leases.clone());
            let part = Part { at_ms, since_ms, leases, events: Vec::new() };
            let event_bytes = message::encoded_len_repeated(EVENTS_FIELD, events);
            file.part(part, event_bytes as u64, |body| {
                events.iter().try_for_each(|event| {
                    field.clear();
                    message::encode(EVENTS_FIELD, event, &mut field);
                    body.write_all(&field)
                })
            })?;
        }
        let (bytes, content) = file.finish()?;
        Ok(PackedDelta { id: self.id(epoch), after: self.after, end: self.end(), bytes, content })
    }
}

impl PackedDelta {
    /// Verifies the decrypted content of the file named `id`.
    pub(crate) fn verify(id: DeltaId, content: Bytes) -> io::Result<Self> {
        let summary = DeltaStream::new(id, Box::new(Cursor::new(content.clone())))?.summarise()?;
        let (after, end, bytes) = (summary.after, summary.end, summary.bytes);
        Ok(Self { id: name(id.end.epoch, after, end, summary.at_ms), after, end, bytes, content })
    }

    /// The file name, without the encryption suffix.
    #[must_use]
    pub const fn id(&self) -> DeltaId {
        self.id
    }

    /// The uncompressed size.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The position after the last event.
    pub(crate) const fn end(&self) -> Position {
        self.end
    }

    pub(crate) fn content(&self) -> &[u8] {
        &self.content
    }

    pub(crate) fn stream(&self) -> io::Result<DeltaStream> {
        DeltaStream::new(self.id, Box::new(Cursor::new(self.content.clone())))
            .map(DeltaStream::already_verified)
    }

    /// The position at a revision, or the delta's start if that is later.
    pub(crate) fn position_at(&self, revision: i64) -> io::Result<Position> {
        let mut position = self.after;
        if revision > position.revision {
            let mut stream = self.stream()?;
            while let Some(event) = stream.next_event()?.filter(|it| revision_of(it) <= revision) {
                see(&mut position, &event);
            }
        }
        Ok(position)
    }

    /// The delta, if it continues from this position. It may begin earlier, and must then have the same writes at that revision.
    pub(crate) fn following(self, position: Position) -> io::Result<Option<Self>> {
        Ok((self.position_at(position.revision)? == position).then_some(self))
    }

    /// The revisions in `after + 1..=until`; `None` if it has none of them.
    pub(crate) fn between(self, after: i64, until: i64) -> io::Result<Option<Self>> {
        if after.max(self.after.revision) >= until.min(self.end.revision) {
            return Ok(None);
        }
        if after <= self.after.revision && until >= self.end.revision {
            return Ok(Some(self));
        }
        let mut packer = Packer::new(self.position_at(after)?)?;
        self.copy_to(&mut packer, until)?;
        packer.finish(self.id.end.epoch).map(Some)
    }

    /// Appends the revisions that follow the packer's last one, up to `until`.
    pub(crate) fn copy_to(&self, packer: &mut Packer, until: i64) -> io::Result<()> {
        let (after, mut stream) = (packer.end().revision, self.stream()?);
        while let Some(item) = stream.next_item()? {
            match item {
                Item::Event(event) if (after + 1..=until).contains(&revision_of(&event)) => {
                    packer.push(&event)?;
                }
                Item::Event(_) => {}
                Item::Span(span) => {
                    let (at_ms, since_ms, leases) =
                        (span.at_ms, span.since_ms, stream.leases().to_vec());
                    packer.end_part(Part { at_ms, since_ms, leases, events: Vec::new() });
                }
            }
        }
        Ok(())
    }
}

impl fmt::Debug for PackedDelta {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("PackedDelta").field(&self.id).finish()
    }
}

const fn name(epoch: u64, after: Position, end: Position, at_ms: u64) -> DeltaId {
    let end = BackupId { epoch, revision: end.revision, at_s: at_ms.div_ceil(1000) };
    DeltaId { end, after: after.revision, is_encrypted: false }
}

/// Builds a [`PackedDelta`] one event at a time. A part starts with its length, so the events are compressed on their own first, and
/// once more into the file's content.
pub(crate) struct Packer {
    after: Position,
    end: Position,
    /// The `events` fields of all parts.
    events: BufWriter<Encoder<'static, Vec<u8>>>,
    /// The finished parts without their events, each with the encoded length of those.
    parts: Vec<(Part, u64)>,
    /// The encoded length of the events of the current part.
    part_bytes: u64,
    field: Vec<u8>,
}

impl Packer {
    pub(crate) fn new(after: Position) -> io::Result<Self> {
        let events = BufWriter::new(large_encoder(None)?);
        Ok(Self { after, end: after, events, parts: Vec::new(), part_bytes: 0, field: Vec::new() })
    }

    /// The position before the first event.
    pub(crate) const fn after(&self) -> Position {
        self.after
    }

    /// The position after the last event.
    pub(crate) const fn end(&self) -> Position {
        self.end
    }

    /// The uncompressed size of the current part.
    pub(crate) const fn part_bytes(&self) -> u64 {
        self.part_bytes
    }

    /// The compressed size so far.
    pub(crate) fn packed_bytes(&self) -> usize {
        self.events.get_ref().get_ref().len()
    }

    pub(crate) fn push(&mut self, event: &Event) -> io::Result<()> {
        self.field.clear();
        message::encode(EVENTS_FIELD, event, &mut self.field);
        see(&mut self.end, event);
        self.part_bytes += self.field.len() as u64;
        self.events.write_all(&self.field)
    }

    /// Ends the current part with the times and leases of `part`. A part without events is left out.
    pub(crate) fn end_part(&mut self, part: Part) {
        if self.part_bytes > 0 {
            self.parts.push((part, std::mem::take(&mut self.part_bytes)));
        }
    }

    /// Builds a delta of the finished parts.
    pub(crate) fn finish(self, epoch: u64) -> io::Result<PackedDelta> {
        let Self { after, end, events, parts, .. } = self;
        let id = name(epoch, after, end, parts.last().map_or(0, |(part, _)| part.at_ms));
        let compressed = events.into_inner().map_err(io::IntoInnerError::into_error)?.finish()?;
        let lengths = parts.iter().map(|(part, bytes)| part.encoded_len() as u64 + bytes);
        let (mut events, mut file) =
            (Decoder::with_buffer(&*compressed)?, FileWriter::new(after, lengths)?);
        for (part, bytes) in parts {
            file.part(part, bytes, |to| io::copy(&mut events.by_ref().take(bytes), to).map(drop))?;
        }
        let (bytes, content) = file.finish()?;
        Ok(PackedDelta { id, after, end, bytes, content })
    }
}

/// Hashes and compresses the content of a delta in one pass.
struct FileWriter(Hashed<Encoder<'static, Vec<u8>>>);

impl FileWriter {
    /// `parts` has the encoded length of each part, including its events.
    fn new(after: Position, parts: impl Iterator<Item = u64>) -> io::Result<Self> {
        let head = backuppb::Delta { previous: after.puts, parts: Vec::new() };
        let framed = parts.map(|it| (key_len(PARTS_FIELD) + encoded_len_varint(it)) as u64 + it);
        let bytes = (head.encoded_len() + DIGEST_BYTES) as u64 + framed.sum::<u64>();
        // A small delta frees the spare buffer.
        let spare = SPARE_BUFFER.lock().take();
        let mut encoder = if bytes < SMALL_BYTES {
            Encoder::new(Vec::new(), LEVEL)?
        } else {
            large_encoder(spare)?
        };
        // The frame records the size, which the decoder checks.
        encoder.set_pledged_src_size(Some(bytes))?;
        let mut body = Hashed::new(encoder);
        body.write_all(&head.encode_to_vec())?;
        Ok(Self(body))
    }

    /// Appends `part`, which has no events, with the encoded ones that `events` writes.
    fn part(
        &mut self,
        part: Part,
        event_bytes: u64,
        events: impl FnOnce(&mut dyn Write) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut start = Vec::new();
        encode_key(PARTS_FIELD, WireType::LengthDelimited, &mut start);
        encode_varint(part.encoded_len() as u64 + event_bytes, &mut start);
        start.extend(Part { at_ms: part.at_ms, ..Part::default() }.encode_to_vec());
        self.0.write_all(&start)?;
        events(&mut self.0)?;
        self.0.write_all(&Part { at_ms: 0, ..part }.encode_to_vec())
    }

    /// Returns the uncompressed size and the content.
    fn finish(mut self) -> io::Result<(u64, Bytes)> {
        let digest = self.0.digest();
        self.0.write_all(&digest)?;
        Ok((self.0.bytes, Bytes::from_owner(Buffer(self.0.inner.finish()?))))
    }
}

impl fmt::Debug for Packer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Packer").field("end", &self.end).finish_non_exhaustive()
    }
}

fn large_encoder(spare: Option<Vec<u8>>) -> io::Result<Encoder<'static, Vec<u8>>> {
    let buffer = spare.unwrap_or_else(|| Vec::with_capacity(RESERVED_BYTES));
    let mut encoder = Encoder::new(buffer, FAST_LEVEL)?;
    encoder.window_log(WINDOW_LOG)?;
    Ok(encoder)
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;
    use crate::fixture::{history, recorded};

    #[test]
    fn a_reused_buffer_holds_only_the_next_delta() {
        let mut events = history(&[vec![(1, 1, false)]]).concat();
        events[0].kv.as_mut().unwrap().value = vec![1; 2 << 20].into();
        let parts = vec![Part { events, ..Part::default() }];
        let delta = Delta { after: Position { revision: 1, puts: 0 }, parts };
        drop(Buffer(vec![7; REUSED_BYTES.start]));
        assert_eq!(zstd::decode_all(delta.pack(1).unwrap().content()).unwrap(), delta.encode());
    }

    #[test]
    fn every_slice_has_the_name_and_bytes_of_the_decoded_slice() {
        let changes = |at: u8| vec![(at, at, false), (at / 2, 0, true), (100, at, false)];
        let history = history(&(0..9).map(changes).collect::<Vec<_>>());
        let (store, _) = recorded(&SimDisk::new(), &history, 2, 4);
        let ids: Vec<_> = store.deltas().unwrap().into_iter().map(|(id, _)| id).collect();
        let mut delta = store.read_delta(ids[0]).unwrap();
        delta.parts.extend(ids[1..].iter().flat_map(|id| store.read_delta(*id).unwrap().parts));
        assert!(delta.parts.len() > 3);
        let packed = store.load_delta(store.write_delta(&delta, 1, "h").unwrap().0).unwrap();
        for (after, until) in (0..12).flat_map(|after| (0..12).map(move |until| (after, until))) {
            let expected = delta.clone().since(after).and_then(|it| it.until(until));
            let expected = expected.map(|it| (it.id(1), it.after, it.end(), it.encode()));
            let found = packed.clone().between(after, until).unwrap().map(|it| {
                let content = zstd::decode_all(it.content()).unwrap();
                assert_eq!(it.bytes(), content.len() as u64);
                (it.id(), it.after, it.end(), content)
            });
            assert_eq!(found, expected, "{after} to {until}");
        }
    }
}
