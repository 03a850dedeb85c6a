//! Reads the records that survive in a damaged log, also after the damage. Only a rescue uses this.

use std::{
    io,
    path::{Path, PathBuf},
};

use disk::Disk;
use prost::Message;
use wire::{raftpb, walpb};

use crate::{
    WalError,
    encode::{Kind, LENGTH_BYTES, widen},
    evidence::inner_length,
    frames::{Frame, Frames, RawRecord, split_length},
    name,
};

/// Enough for a frame's length, and for the fields of a record that precede its payload.
const HEAD_BYTES: u64 = 32;
/// After a read error, reading continues at the next multiple of this.
const BLOCK_BYTES: u64 = 4096;

/// A record whose checksum is right, or a place where records are lost.
#[derive(Debug)]
pub enum Found {
    Identity(walpb::Metadata),
    Entry(raftpb::Entry),
    State(raftpb::HardState),
    Mark(walpb::Snapshot),
    Damage,
}

/// One file of a log.
#[derive(Debug)]
pub struct Segment {
    pub path: PathBuf,
    frames: Frames,
}

/// Opens the segments in `dir`, oldest first. A missing directory has none.
pub fn segments(disk: &dyn Disk, dir: &Path) -> Result<Vec<Segment>, WalError> {
    let names = match name::list(disk, dir) {
        Err(WalError::Missing { .. }) => Vec::new(),
        names => names?,
    };
    let paths = names.iter().map(|name| dir.join(name.to_string()));
    paths.map(|path| Ok(Segment { frames: Frames::open(disk, &path)?, path })).collect()
}

impl Segment {
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.frames.len()
    }

    /// Visits what the segment holds, with its offset. Each checksum continues the one that the
    /// previous record states, so only the first record after a hole cannot be verified.
    pub fn scan(&mut self, visit: &mut dyn FnMut(u64, Found)) {
        let (mut at, mut crc, mut is_damaged) = (0, None, false);
        while at < self.frames.len() {
            let start = at;
            let found = if let Ok(Some(record)) = self.record_at(at) {
                at = self.frames.offset();
                let before = crc.replace(record.crc);
                if record.kind == Kind::Crc && record.payload.is_empty() {
                    continue;
                }
                let computed = before.map(|it| crc32c::crc32c_append(it, &record.payload));
                (computed == crc).then_some(record).and_then(decode)
            } else {
                let step = widen(LENGTH_BYTES);
                at = match self.next_nonzero(at) {
                    Ok(Some(next)) => (next - next % step).max(at + step),
                    Ok(None) if at > 0 => return,
                    Ok(None) => self.frames.len(),
                    Err(_) => (at + 1).next_multiple_of(BLOCK_BYTES),
                };
                None
            };
            let was_damaged = std::mem::replace(&mut is_damaged, found.is_none());
            if !(was_damaged && is_damaged) {
                visit(start, found.unwrap_or(Found::Damage));
            }
        }
    }

    /// Reads an entry again that [`Self::scan`] has found.
    pub fn entry_at(&mut self, offset: u64) -> io::Result<raftpb::Entry> {
        match self.record_at(offset)?.and_then(decode) {
            Some(Found::Entry(entry)) => Ok(entry),
            _ => Err(io::Error::other(format!("{} has changed", self.path.display()))),
        }
    }

    /// Looks nearby first, because the search of `Frames` always fills its buffer.
    fn next_nonzero(&mut self, at: u64) -> io::Result<Option<u64>> {
        match self.frames.bytes(at, BLOCK_BYTES)?.iter().position(|it| *it != 0) {
            Some(position) => Ok(Some(at + widen(position))),
            None => self.frames.next_nonzero(at),
        }
    }

    /// Reads a long record only if its two lengths agree. It then decodes, and is not read twice.
    fn record_at(&mut self, at: u64) -> io::Result<Option<RawRecord>> {
        let Some((length, head)) = self.frames.bytes(at, HEAD_BYTES)?.split_first_chunk() else {
            return Ok(None);
        };
        let is_plausible = split_length(u64::from_le_bytes(*length)).is_some_and(|(length, _)| {
            matches!(head, [0x08, 1..=5, ..])
                && (length < HEAD_BYTES || inner_length(head) == Some(length))
        });
        if !is_plausible {
            return Ok(None);
        }
        self.frames.seek(at);
        Ok(if let Frame::Record(record) = self.frames.next()? { Some(record) } else { None })
    }
}

fn decode(record: RawRecord) -> Option<Found> {
    match record.kind {
        Kind::Metadata => Message::decode(record.payload).map(Found::Identity).ok(),
        Kind::Entry => Message::decode(record.payload).map(Found::Entry).ok(),
        Kind::State => Message::decode(record.payload).map(Found::State).ok(),
        Kind::Snapshot => Message::decode(record.payload).map(Found::Mark).ok(),
        Kind::Crc => None,
    }
}
