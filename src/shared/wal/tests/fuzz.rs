//! The fuzz target `wal`, for a log and a `.snap` file at startup. An input is a list of steps that
//! write them, each a letter, a one-byte length and that many bytes. The target computes the
//! checksums.

use std::{path::Path, sync::Arc};

use disk::{Disk, sim::SimDisk};
use fuzzer::Outcome;
use prost::Message;
use wire::{snappb, walpb};

use super::{dir, entry, open};
use crate::{
    Judgement, Replay,
    encode::{Encoder, Kind},
    examine,
    name::SegmentName,
    read_behind, scan,
    snap::SnapDir,
};

const SEGMENT_BYTES: u64 = 4096;
const SECTOR_BYTES: usize = 512;

#[test]
fn wal_readers_agree_and_an_opened_log_can_be_continued() {
    fuzzer::run("wal", target);
}

fn target(input: &[u8]) -> Outcome {
    let disk = SimDisk::new();
    write(&disk, input);
    let examined = examine(&disk, dir());
    let is_sound = matches!(examined.judgement, Judgement::Intact | Judgement::Torn { .. });
    match scan(&disk, dir()) {
        Ok(summary) if is_sound => {
            assert_eq!(Some(summary.metadata), examined.metadata);
            assert_eq!(
                (summary.last_index, &summary.marks),
                (examined.last_index, &examined.marks)
            );
        }
        scanned => assert!(!is_sound, "{:?}, but {scanned:?}", examined.judgement),
    }

    let from = examined.marks.last().cloned().unwrap_or_default();
    let read = read_behind(&disk, dir(), &from).ok();
    let opened = open(&disk, &from, SEGMENT_BYTES).ok();
    assert_eq!(opened.as_ref().map(|(_, replay)| replay), read.as_ref());
    let Some((mut wal, replay)) = opened else { return Outcome::Refused };
    let mut last = from.index;
    for entry in &replay.entries {
        assert_eq!(Some(entry.index), last.checked_add(1));
        last = entry.index;
    }

    let mut expected = Replay { repaired: false, ..replay };
    let next = entry(last + 1, u64::MAX, b"next");
    if next.index < u64::MAX && wal.append(std::slice::from_ref(&next), None, true).is_ok() {
        expected.entries.push(next);
    }
    drop(wal);
    assert_eq!(open(&disk, &from, SEGMENT_BYTES).unwrap().1, expected);
    Outcome::accepted_if(is_sound)
}

/// Follows the steps of an input.
fn write(disk: &SimDisk, mut input: &[u8]) {
    let mut encoder = Encoder::new(0);
    let (mut segments, mut segment) = (Vec::new(), Vec::new());
    while let [step, length, rest @ ..] = input {
        let bytes;
        (bytes, input) = rest.split_at(rest.len().min(usize::from(*length)));
        let offset = bytes.iter().take(2).fold(0, |high, low| high << 8 | usize::from(*low));
        match step {
            b'c' => encoder.chain(),
            b'm' => encoder.payload(Kind::Metadata, bytes),
            b'e' => encoder.payload(Kind::Entry, bytes),
            b'h' => encoder.payload(Kind::State, bytes),
            b's' => encoder.payload(Kind::Snapshot, bytes),
            b'n' => segments.push(std::mem::take(&mut segment)),
            b'f' => check_snap_file(bytes),
            // Damage: a lost sector, a cut, a flipped bit, and bytes without a frame.
            b'z' => segment.chunks_mut(SECTOR_BYTES).skip(offset).take(1).for_each(|it| it.fill(0)),
            b't' => segment.truncate(offset),
            b'x' => segment.iter_mut().skip(offset).take(1).for_each(|byte| *byte ^= 1),
            _ => segment.extend_from_slice(bytes),
        }
        segment.extend_from_slice(encoder.bytes());
        encoder.clear();
    }
    segments.push(segment);
    disk.create_dir_all(dir()).unwrap();
    for (sequence, segment) in (0..8).zip(segments) {
        // A first index above the marker's makes a start read the earlier segments.
        let name = SegmentName { sequence, first_index: if sequence == 0 { 0 } else { u64::MAX } };
        disk::replace(disk, &dir().join(name.to_string()), &segment).unwrap();
    }
}

/// Reads the bytes as the file of snapshot 2 in term 1, both raw and wrapped with a valid checksum.
fn check_snap_file(bytes: &[u8]) {
    let sealed = snappb::Snapshot { crc: crc32c::crc32c(bytes), data: Some(bytes.to_vec().into()) };
    let marks = [walpb::Snapshot { index: 2, term: 1, conf_state: None }];
    for file in [bytes, &sealed.encode_to_vec()] {
        let (disk, dir) = (SimDisk::new(), Path::new("/snap"));
        disk.create_dir_all(dir).unwrap();
        disk::replace(&disk, &dir.join(format!("{:016x}-{:016x}.snap", 1, 2)), file).unwrap();
        let snapshots = SnapDir::new(Arc::new(disk), dir);
        let examined = snapshots.examine().unwrap().remove(0).content.ok();
        assert_eq!(snapshots.newest(&marks).unwrap(), examined);
        if let Some(snapshot) = &examined {
            snapshots.save(snapshot).unwrap();
            assert_eq!(snapshots.newest(&marks).unwrap(), examined);
        }
    }
}
