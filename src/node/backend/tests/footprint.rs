//! The size of a store does not depend on the holes in its file.

use std::{ops::Range, path::Path, sync::Arc};

use disk::{Disk, Open, RealDisk};

use super::{patient, put, revision};
use crate::{Backend, Bucket};

/// Adds rows to the store at `path`, and returns its size.
fn grow(path: &Path, rows: Range<u64>, value_bytes: usize) -> u64 {
    let backend = Backend::open(Arc::new(RealDisk), path, patient()).unwrap();
    for number in rows {
        backend.write(put(Bucket::Key, &revision(number), &vec![7; value_bytes])).unwrap();
        backend.flush().unwrap();
    }
    let size = backend.sizes().total_bytes;
    backend.close().unwrap();
    size
}

fn copy_without_zeroes(from: &Path, to: &Path) {
    let content = disk::read(&RealDisk, from).unwrap();
    let copy = RealDisk.open(to, Open::CreateNew).unwrap();
    copy.set_len(content.len() as u64).unwrap();
    let pages = (0..).step_by(4096).zip(content.chunks(4096));
    for (offset, page) in pages.filter(|(_, page)| *page != [0; 4096]) {
        copy.write_at(page, offset).unwrap();
    }
}

#[test]
fn a_copy_has_the_size_of_its_original_and_grows_alike() {
    for value_bytes in [15_000, 40_000, 70_000] {
        let dir = tempfile::tempdir().unwrap();
        let paths = ["original", "filled", "sparse"].map(|name| dir.path().join(name));
        grow(&paths[0], 0..80, value_bytes);
        disk::copy(&RealDisk, &paths[0], &paths[1]).unwrap();
        copy_without_zeroes(&paths[0], &paths[2]);
        for rows in [80..81, 81..200] {
            let sizes = paths.each_ref().map(|path| grow(path, rows.clone(), value_bytes));
            let is_alike = sizes.iter().all(|size| size.abs_diff(sizes[0]) < sizes[0] / 20);
            assert!(is_alike, "values of {value_bytes} bytes, rows {rows:?}: {sizes:?}");
        }
    }
}
