//! A scrub finds a flipped bit in a file in use, and concurrent commits do not mislead it.

use std::{
    ops::ControlFlow,
    path::Path,
    sync::atomic::{AtomicU64, Ordering},
};

use disk::{Disk, Open, sim::SimDisk};

use super::{PATH, empty_disk, open, patient, put, revision};
use crate::{Backend, BackendError, Bucket, InspectError, ScrubError, Throttle};

const ROWS: u64 = 600;

fn filled() -> (SimDisk, Backend) {
    let disk = empty_disk();
    let backend = open(&disk, patient()).unwrap();
    for number in 0..ROWS {
        backend.write(put(Bucket::Key, &revision(number), &[7; 500])).unwrap();
    }
    backend.write(put(Bucket::Lease, b"lease", b"GOOD-VALUE")).unwrap();
    backend.flush().unwrap();
    (disk, backend)
}

/// Overwrites a row and commits before each read of the scrub.
fn committing(backend: &Backend) -> Throttle {
    let (backend, reads) = (backend.clone(), AtomicU64::new(0));
    Box::new(move |_| {
        let number = reads.fetch_add(1, Ordering::Relaxed) * 37 % ROWS;
        backend.write(put(Bucket::Key, &revision(number), &[8; 700])).unwrap();
        backend.flush().unwrap();
        ControlFlow::Continue(())
    })
}

#[test]
fn an_intact_file_passes_while_commits_continue() {
    let (_disk, backend) = filled();
    for _ in 0..2 {
        backend.view().unwrap().scrub(committing(&backend)).unwrap();
    }
}

#[test]
fn a_flipped_bit_prevents_defragmentation_and_is_found_while_commits_continue() {
    let (disk, backend) = filled();
    let content = disk::read(&disk, Path::new(PATH)).unwrap();
    let at = content.windows(10).position(|bytes| bytes == b"GOOD-VALUE").unwrap();
    let file = disk.open(Path::new(PATH), Open::Write).unwrap();
    file.write_at(b"F", u64::try_from(at).unwrap()).unwrap();
    assert!(matches!(backend.defragment(), Err(BackendError::Damaged(_))));
    let result = backend.view().unwrap().scrub(committing(&backend));
    assert!(matches!(result, Err(ScrubError::Inspect(InspectError::Corrupt(_)))), "{result:?}");
}

#[test]
fn a_cancelled_scrub_is_no_evidence_of_damage() {
    let (_disk, backend) = filled();
    for allowed in [0, 3, 40] {
        let reads = AtomicU64::new(0);
        let result = backend.view().unwrap().scrub(Box::new(move |_| {
            let is_over = reads.fetch_add(1, Ordering::Relaxed) >= allowed;
            if is_over { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        }));
        assert!(matches!(result, Err(ScrubError::Interrupted)), "{allowed}: {result:?}");
    }
    backend.view().unwrap().scrub(Box::new(|_| ControlFlow::Continue(()))).unwrap();
}

#[test]
fn an_export_view_keeps_its_rows_during_commits_and_defragmentation() {
    use std::ops::Bound::Unbounded;

    let (_disk, backend) = filled();
    assert!(backend.view().unwrap().into_stored().detached().is_some());
    let (view, commit) = (backend.export_view().unwrap(), committing(&backend));
    for _ in 0..2 {
        let mut rows = 0_u64;
        view.scan(Bucket::Key, Unbounded, Unbounded, &mut |key, value| {
            assert_eq!((key, value), (&revision(rows)[..], &[7; 500][..]));
            rows += 1;
            if rows.is_multiple_of(10) { commit(0) } else { ControlFlow::Continue(()) }
        })
        .unwrap();
        assert_eq!(rows, ROWS);
        backend.defragment().unwrap();
    }
    drop(view);
    backend.export_view().unwrap().scrub(committing(&backend)).unwrap();
}
