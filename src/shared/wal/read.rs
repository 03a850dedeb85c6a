//! Reads a log across its segments, verifying the CRC chain and passing decoded records to a
//! visitor.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use disk::Disk;
use prost::Message;
use wire::{raftpb, walpb};

use crate::{
    encode::Kind,
    error::{WalError, io_error},
    evidence,
    frames::{Bad, Frame, Frames, RawRecord},
    name::SegmentName,
};

/// A record with raft content, as opposed to CRC and metadata records.
#[derive(Debug)]
pub(crate) enum Record {
    Entry(raftpb::Entry),
    State(raftpb::HardState),
    Mark(walpb::Snapshot),
}

/// How and where a log ends.
#[derive(Debug)]
pub(crate) struct LogEnd {
    /// The encoded metadata, which every segment repeats.
    pub(crate) metadata: Bytes,
    /// The chain's CRC after the last record.
    pub(crate) crc: u32,
    /// Where the last record of the last segment ends.
    pub(crate) offset: u64,
    /// Length of the last segment.
    pub(crate) len: u64,
    pub(crate) tail: Tail,
}

/// The content of the last segment after its last record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Tail {
    /// Zeroes.
    Zero,
    /// A zero length, followed by fragments of an unsynced write.
    Remains,
    /// An incompletely written record.
    Torn,
}

/// The segments to read.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Source<'a> {
    pub(crate) disk: &'a dyn Disk,
    pub(crate) dir: &'a Path,
    /// Segments in order; at least one.
    pub(crate) segments: &'a [SegmentName],
    /// Whether the writer synced each batch, which allows lost records to be detected.
    pub(crate) synced: bool,
}

/// Reads all records. An error from `visit` becomes [`WalError::Corrupt`] at that record.
pub(crate) fn read(
    source: Source<'_>,
    visit: &mut dyn FnMut(Record) -> Result<(), String>,
) -> Result<LogEnd, WalError> {
    read_noting(source, &mut Vec::new(), visit)
}

/// How far a segment was read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The number of valid records.
    pub(crate) records: u64,
    /// The offset at which the last valid record ends.
    pub(crate) used_bytes: u64,
    /// Length of the file.
    pub(crate) bytes: u64,
    /// The chain's CRC after the last valid record.
    pub(crate) crc: u32,
}

/// Like [`read`], but records each segment's progress, even if reading fails.
pub(crate) fn read_noting(
    source: Source<'_>,
    progress: &mut Vec<Progress>,
    visit: &mut dyn FnMut(Record) -> Result<(), String>,
) -> Result<LogEnd, WalError> {
    let mut reader = Reader { source, crc: None, metadata: None, records: 0 };
    let mut end = None;
    for (position, name) in source.segments.iter().enumerate() {
        let mut segment = Segment::open(source, *name)?;
        reader.records = 0;
        let outcome = reader.read_segment(&mut segment, visit);
        progress.push(Progress {
            records: reader.records,
            used_bytes: segment.frames.offset(),
            bytes: segment.frames.len(),
            crc: reader.crc.unwrap_or_default(),
        });
        outcome?;
        if position + 1 < source.segments.len() {
            segment.check_whole()?;
        } else {
            end = Some((segment.tail(source.synced)?, segment));
        }
    }
    let (tail, segment) = end.ok_or_else(|| WalError::Missing { dir: source.dir.to_owned() })?;
    let offset = segment.frames.offset();
    let len = segment.frames.len();
    let (Some(crc), Some(metadata)) = (reader.crc, reader.metadata) else {
        return Err(
            segment.corrupt(offset, "the segment lacks a checksum record or a metadata record")
        );
    };
    // A segment is named only once its first records are durable, so a crash cannot have torn them.
    if reader.records == 0 {
        return Err(segment.corrupt(0, "the first record is damaged"));
    }
    Ok(LogEnd { metadata, crc, offset, len, tail })
}

struct Reader<'a> {
    source: Source<'a>,
    /// `None` until the first CRC record is read.
    crc: Option<u32>,
    metadata: Option<Bytes>,
    /// The number of valid records in the current segment.
    records: u64,
}

/// An open segment, and the invalid frame that ended it, if any.
struct Segment {
    path: PathBuf,
    frames: Frames,
    bad: Option<Bad>,
}

impl Reader<'_> {
    fn read_segment(
        &mut self,
        segment: &mut Segment,
        visit: &mut dyn FnMut(Record) -> Result<(), String>,
    ) -> Result<(), WalError> {
        let mut headed = false;
        loop {
            let record = match segment.frames.next().map_err(io_error("read", &segment.path))? {
                Frame::Record(record) => record,
                Frame::End => break,
                Frame::Bad(bad) => {
                    segment.bad = Some(bad);
                    break;
                }
            };
            if !headed && record.kind != Kind::Crc {
                return Err(segment.corrupt(0, "the segment does not start with a checksum record"));
            }
            headed = true;
            if !self.chain(&record, segment)? {
                let bad = segment.frames.reject().map_err(io_error("read", &segment.path))?;
                segment.bad = Some(bad);
                break;
            }
            self.records += 1;
            let at = segment.frames.previous();
            self.dispatch(record, visit).map_err(|what| segment.corrupt(at, what))?;
        }
        if !headed && segment.bad.is_none() {
            return Err(segment.corrupt(0, "the segment is empty"));
        }
        Ok(())
    }

    /// Verifies the record's CRC, and advances the chain if it matches.
    fn chain(&mut self, record: &RawRecord, segment: &Segment) -> Result<bool, WalError> {
        if record.kind == Kind::Crc {
            if self.crc.is_some_and(|crc| crc != record.crc) {
                let what = "the checksum does not continue from the previous segment";
                return Err(segment.corrupt(segment.frames.previous(), what));
            }
            self.crc = Some(record.crc);
            return Ok(true);
        }
        let crc = crc32c::crc32c_append(self.crc.unwrap_or_default(), &record.payload);
        if crc == record.crc {
            self.crc = Some(crc);
        }
        Ok(crc == record.crc)
    }

    fn dispatch(
        &mut self,
        record: RawRecord,
        visit: &mut dyn FnMut(Record) -> Result<(), String>,
    ) -> Result<(), String> {
        let what =
            |error: prost::DecodeError| format!("cannot decode the record's payload: {error}");
        let payload = record.payload;
        let mut visit = |record| match record {
            // Readers and the writer add 1 to an index, which would overflow.
            Record::Entry(raftpb::Entry { index: u64::MAX, .. })
            | Record::Mark(walpb::Snapshot { index: u64::MAX, .. }) => {
                Err("the record's index is out of range".to_owned())
            }
            record => visit(record),
        };
        match record.kind {
            Kind::Crc => Ok(()),
            Kind::Metadata => match &self.metadata {
                Some(before) if *before != payload => {
                    Err(format!("the metadata differs from that of {}", self.source.segments[0]))
                }
                Some(_) => Ok(()),
                None => {
                    self.metadata = Some(payload);
                    Ok(())
                }
            },
            Kind::Entry => visit(Record::Entry(Message::decode(payload).map_err(what)?)),
            Kind::State => visit(Record::State(Message::decode(payload).map_err(what)?)),
            Kind::Snapshot => visit(Record::Mark(Message::decode(payload).map_err(what)?)),
        }
    }
}

impl Segment {
    fn open(source: Source<'_>, name: SegmentName) -> Result<Self, WalError> {
        let path = source.dir.join(name.to_string());
        let frames = Frames::open(source.disk, &path)?;
        Ok(Self { path, frames, bad: None })
    }

    fn corrupt(&self, offset: u64, what: impl Into<String>) -> WalError {
        WalError::Corrupt { path: self.path.clone(), offset, what: what.into() }
    }

    /// Checks a segment other than the last. It was synced before the next was created, so it
    /// cannot be torn. The next segment's CRC record detects records missing at its end.
    fn check_whole(&self) -> Result<(), WalError> {
        match self.bad {
            Some(bad) => Err(self.corrupt(self.frames.offset(), bad.what)),
            None => Ok(()),
        }
    }

    /// Classifies the data after the last record of the last segment.
    fn tail(&mut self, synced: bool) -> Result<Tail, WalError> {
        let failed = |error| io_error("read", &self.path)(error);
        let offset = self.frames.offset();
        let tail = match self.bad {
            Some(bad) if !bad.torn => return Err(self.corrupt(offset, bad.what)),
            Some(_) => Tail::Torn,
            None if self.frames.is_zero_from(offset).map_err(failed)? => return Ok(Tail::Zero),
            None => Tail::Remains,
        };
        if synced {
            let later = evidence::written_later(&mut self.frames, offset).map_err(failed)?;
            self.frames.seek(offset);
            if let Some(later) = later {
                let what = format!(
                    "synced records are missing: the record at offset {later} was written after \
                     them"
                );
                return Err(self.corrupt(offset, what));
            }
        }
        Ok(tail)
    }
}
