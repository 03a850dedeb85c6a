//! The fuzz target `bolt`, for snapshots and Go etcd databases. An input is a list of pages, each a
//! one-byte length followed by that many bytes. The target pads the pages with zeroes and computes
//! the metas' checksums.

use std::ops::ControlFlow;

use fuzzer::Outcome;

use super::{disk_with, open, read_all, write_all};
use crate::format::{HEADER_BYTES, META_BYTES, META_CHECKED_BYTES, fnv1a};

const PAGE_BYTES: usize = 1024;
const PAGES_MAX: usize = 64;

#[test]
fn bolt_rows_ascend_and_are_the_same_once_written_again() {
    fuzzer::run("bolt", target);
}

fn target(input: &[u8]) -> Outcome {
    let disk = disk_with(&file_of(input));
    let Ok(reader) = open(&disk) else { return Outcome::Refused };
    let mut last = None;
    let scanned = reader.scan_all(&mut |bucket, key, _| {
        let row = Some((bucket.to_vec(), key.to_vec()));
        assert!(last < row, "{row:?} comes after {last:?}");
        last = row;
        ControlFlow::Continue(())
    });
    if scanned.is_err() {
        return Outcome::Refused;
    }
    let buckets = read_all(&reader).unwrap();
    for (name, rows) in &buckets {
        let mut scanned = Vec::new();
        let found = reader.scan(name, &mut |key, value| {
            scanned.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        });
        assert!(found.unwrap());
        assert_eq!(scanned, Vec::from_iter(rows.clone()));
    }
    let again = disk_with(&write_all(&buckets));
    assert_eq!(read_all(&open(&again).unwrap()).unwrap(), buckets);
    Outcome::Accepted
}

fn file_of(mut input: &[u8]) -> Vec<u8> {
    let mut file = Vec::new();
    for pages in 1..=PAGES_MAX {
        let [length, rest @ ..] = input else { break };
        let content;
        (content, input) = rest.split_at(rest.len().min(usize::from(*length)));
        file.extend_from_slice(content);
        file.resize(pages * PAGE_BYTES, 0);
    }
    for page in file.chunks_mut(PAGE_BYTES).take(2) {
        let meta = &mut page[HEADER_BYTES..HEADER_BYTES + META_BYTES];
        let (checked, checksum) = meta.split_at_mut(META_CHECKED_BYTES);
        checksum.copy_from_slice(&fnv1a(checked).to_le_bytes());
    }
    file
}
