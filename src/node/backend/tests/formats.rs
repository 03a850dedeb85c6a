//! Values in pieces, changes of format, and the loader.

use std::{ops::Bound, path::Path, sync::Arc};

use base::ErrorChain;
use disk::{Disk, Open, RealDisk, sim::SimDisk};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::{PATH, Rows, all_rows, empty_disk, open, patient, put, revision};
use crate::{
    Backend, Bucket, Format, Inspection, Loader, Options, WriteBatch, format_of, storage::Storage,
    store::table,
};

fn with(format: Format) -> Options {
    Options { format: Some(format), ..patient() }
}

/// Revisions with values of `min` to `max` bytes, and about `total` bytes in all.
fn rows(min: usize, max: usize, total: usize) -> Rows {
    let pattern = (0..251).collect::<Vec<u8>>().repeat(max / 251 + 2);
    let row = |number: usize| {
        let value = &pattern[number % 251..][..min + number * 7919 % (max - min + 1)];
        ((Bucket::Key, revision(number as u64)), value.to_vec())
    };
    (0..2 * total / (min + max)).map(row).collect()
}

fn load(disk: &SimDisk, rows: &Rows, format: Format) -> Result<(), crate::BackendError> {
    let mut loader = Loader::create(disk, Path::new(PATH), &with(format))?;
    for ((bucket, key), value) in rows {
        loader.put(*bucket, key, value)?;
    }
    loader.finish()
}

fn loaded(rows: &Rows, format: Format) -> SimDisk {
    let disk = empty_disk();
    load(&disk, rows, format).unwrap();
    disk.sync_dir(Path::new("/kv")).unwrap();
    disk
}

fn raw(disk: &SimDisk) -> Database {
    let file = disk.open(Path::new(PATH), Open::Write).unwrap();
    Database::builder().create_with_backend(Storage::new(file, true)).unwrap()
}

/// The key bucket as a build that knows only format 1 reads it. `None` if it refuses the file.
fn read_as_format_1(disk: &SimDisk) -> Option<Rows> {
    let database = raw(disk);
    let transaction = database.begin_read().unwrap();
    let own = transaction.open_table(TableDefinition::<&str, u64>::new("backend")).unwrap();
    let keys = transaction.open_table(table(Bucket::Key)).unwrap();
    let entries = keys.iter().unwrap().map(Result::unwrap);
    let rows = entries.map(|(key, it)| ((Bucket::Key, key.value().to_vec()), it.value().to_vec()));
    (own.get("format").unwrap()?.value() == 1).then(|| rows.collect())
}

#[test]
fn large_values_take_little_more_than_their_length() {
    let sizes = [(1400, 1400), (2100, 2100), (4100, 4100), (1024, 16_384), (17_000, 300_000)];
    for ((min, max), per_commit) in sizes.into_iter().flat_map(|it| [(it, 5), (it, 300)]) {
        let dir = tempfile::tempdir().unwrap();
        let options = Options { sync: false, ..patient() };
        let backend = Backend::open(Arc::new(RealDisk), &dir.path().join("a"), options).unwrap();
        let rows = rows(min, max, 8 << 20);
        for (number, ((bucket, key), value)) in rows.iter().enumerate() {
            backend.write(put(*bucket, key, value)).unwrap();
            if number % per_commit == 0 {
                backend.flush().unwrap();
            }
        }
        backend.flush().unwrap();
        let length = rows.values().map(|it| it.len() as u64).sum::<u64>();
        for _ in 0..2 {
            let sizes = backend.sizes();
            let percent = [sizes.in_use_bytes, sizes.total_bytes].map(|it| it * 100 / length);
            println!("{min} to {max} bytes, {per_commit} per commit: {percent:?}");
            assert!(percent.iter().all(|it| (100..109).contains(it)));
            assert!(all_rows(&backend) == rows);
            backend.defragment().unwrap();
        }
    }
}

#[test]
fn the_space_of_deleted_pieces_is_reused() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options { sync: false, ..patient() };
    let backend = Backend::open(Arc::new(RealDisk), &dir.path().join("a"), options).unwrap();
    // Overwrites pseudo-random keys, and compacts at once.
    let (mut latest, mut random) = (vec![None; 1000], 1_usize);
    for (number, ((bucket, key), value)) in rows(1024, 16_384, 40 << 20).into_iter().enumerate() {
        let mut batch = put(bucket, &key, &value);
        random = random * 48_271 % 2_147_483_647;
        if let Some(old) = latest[random % 1000].replace(key) {
            batch.delete(bucket, old);
        }
        backend.write(batch).unwrap();
        if number % 10 == 0 {
            backend.flush().unwrap();
        }
    }
    let sizes = backend.sizes();
    println!("{sizes:?}");
    assert!(sizes.total_bytes < sizes.in_use_bytes * 14 / 10);
}

#[test]
fn a_store_keeps_format_1_until_it_is_changed_and_can_return_to_it() {
    let mut rows = rows(100, 9000, 400_000);
    let disk = loaded(&rows, Format::V1);
    let backend = open(&disk, patient()).unwrap();
    backend.write(put(Bucket::Key, &revision(1000), &[1; 5000])).unwrap();
    rows.insert((Bucket::Key, revision(1000)), vec![1; 5000]);
    backend.defragment().unwrap();
    backend.close().unwrap();
    assert!(read_as_format_1(&disk).as_ref() == Some(&rows));

    open(&disk, with(Format::V2)).unwrap().close().unwrap();
    assert_eq!(format_of(&disk, Path::new(PATH)), Some(Format::V2));
    let backend = open(&disk, patient()).unwrap();
    backend.write(put(Bucket::Key, &revision(1000), &[1; 5000])).unwrap();
    backend.close().unwrap();
    assert!(read_as_format_1(&disk).is_none());
    let extent = Inspection::open(&disk, Path::new(PATH)).unwrap().extent(Bucket::Key).unwrap();
    assert_eq!(extent, (rows.len() as u64, Some(revision(1000))));

    open(&disk, with(Format::V1)).unwrap().close().unwrap();
    assert!(read_as_format_1(&disk) == Some(rows));
}

#[test]
fn deleting_all_split_rows_leaves_nothing() {
    let rows = rows(512, 100_000, 1 << 20);
    let disk = loaded(&rows, Format::V2);
    let mut batch = WriteBatch::new();
    rows.into_keys().for_each(|(bucket, key)| batch.delete(bucket, key));
    open(&disk, patient()).unwrap().write(batch).unwrap();
    assert_eq!(read_as_format_1(&disk), Some(Rows::new()));
    assert_eq!(Inspection::open(&disk, Path::new(PATH)).unwrap().in_use_bytes, 0);
}

#[test]
fn a_change_of_format_survives_power_loss_at_every_step() {
    let rows = rows(100, 9000, 100_000);
    for (from, to) in [(Format::V1, Format::V2), (Format::V2, Format::V1)] {
        let has_finished = (1..1000).any(|step| {
            let disk = loaded(&rows, from);
            disk.power_off_after(step);
            let changed = open(&disk, with(to)).and_then(|it| it.defragment());
            disk.crash(step);
            let backend = open(&disk, patient()).unwrap();
            assert!(all_rows(&backend) == rows, "to {to}, step {step}");
            assert!(changed.is_err() || backend.format() == to);
            changed.is_ok()
        });
        assert!(has_finished);
    }
}

#[test]
fn a_missing_piece_is_an_error() {
    for missing in [1, 2] {
        let disk = loaded(&rows(10_000, 10_000, 20_000), Format::V2);
        let database = raw(&disk);
        let transaction = database.begin_write().unwrap();
        let mut numbers = 0..;
        let mut keys = transaction.open_table(table(Bucket::Key)).unwrap();
        keys.retain(|_, _| numbers.next() != Some(missing)).unwrap();
        drop(keys);
        transaction.commit().unwrap();
        drop(database);
        let backend = open(&disk, patient()).unwrap();
        let error = backend.get(Bucket::Key, &revision(0)).unwrap_err();
        assert!(ErrorChain(&error).to_string().contains("pieces of revision"));
        let mut visit = |_: &[u8], _: &[u8]| panic!("a partial value was returned");
        backend.scan(Bucket::Key, Bound::Unbounded, Bound::Unbounded, &mut visit).unwrap_err();
    }
}

#[test]
fn a_finished_load_is_durable() {
    let rows = rows(10, 30_000, 10 << 20);
    let disk = loaded(&rows, Format::V2);
    disk.crash(1);
    assert!(!Inspection::open(&disk, Path::new(PATH)).unwrap().needs_repair);
    assert!(all_rows(&open(&disk, patient()).unwrap()) == rows);
}

#[test]
fn a_load_with_invalid_keys_leaves_no_store() {
    let disk = empty_disk();
    let mut loader = Loader::create(&disk, Path::new(PATH), &patient()).unwrap();
    loader.put(Bucket::Key, &revision(2), &[0; 9000]).unwrap();
    loader.put(Bucket::Key, &revision(2), b"").unwrap_err();
    drop(loader);
    open(&disk, patient()).unwrap_err();

    let disk = empty_disk();
    let reserved = Rows::from([((Bucket::Key, vec![0; 22]), Vec::new())]);
    let error = load(&disk, &reserved, Format::V2).unwrap_err();
    assert!(ErrorChain(&error).to_string().contains("is not a revision"));
    open(&disk, patient()).unwrap_err();
}
