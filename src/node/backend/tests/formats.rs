//! Values in pieces, stores of format 1, and the loader.

use std::{ops::Bound, path::Path, sync::Arc};

use base::ErrorChain;
use disk::{Disk, Open, RealDisk, sim::SimDisk};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::{PATH, Rows, all_rows, empty_disk, open, patient, put, revision};
use crate::{
    Backend, Bucket, Inspection, Loader, Options, WriteBatch, storage::Storage, store::table,
};

/// Revisions with values of `min` to `max` bytes, and about `total` bytes in all.
fn rows(min: usize, max: usize, total: usize) -> Rows {
    let pattern = (0..251).collect::<Vec<u8>>().repeat(max / 251 + 2);
    let row = |number: usize| {
        let value = &pattern[number % 251..][..min + number * 7919 % (max - min + 1)];
        ((Bucket::Key, revision(number as u64)), value.to_vec())
    };
    (0..2 * total / (min + max)).map(row).collect()
}

fn load(disk: &SimDisk, rows: &Rows) -> Result<(), crate::BackendError> {
    let mut loader = Loader::create(disk, Path::new(PATH), &patient())?;
    for ((bucket, key), value) in rows {
        loader.put(*bucket, key, value)?;
    }
    loader.finish()
}

fn loaded(rows: &Rows) -> SimDisk {
    let disk = empty_disk();
    load(&disk, rows).unwrap();
    disk.sync_dir(Path::new("/kv")).unwrap();
    disk
}

fn raw(disk: &SimDisk) -> Database {
    let file = disk.open(Path::new(PATH), Open::Write).unwrap();
    Database::builder().create_with_backend(Storage::new(file, true)).unwrap()
}

const OWN_TABLE: TableDefinition<'static, &str, u64> = TableDefinition::new("backend");

/// A store whose revisions are not split, whatever their length.
fn in_format_1(rows: &Rows) -> SimDisk {
    let disk = loaded(&Rows::new());
    let database = raw(&disk);
    let transaction = database.begin_write().unwrap();
    for ((bucket, key), value) in rows {
        transaction.open_table(table(*bucket)).unwrap().insert(&key[..], &value[..]).unwrap();
    }
    let mut own = transaction.open_table(OWN_TABLE).unwrap();
    own.retain(|name, _| name == "in_use_bytes").unwrap();
    own.insert("format", 1).unwrap();
    drop(own);
    transaction.commit().unwrap();
    disk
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
fn a_store_of_format_1_is_converted_by_its_next_commit() {
    let mut rows = rows(100, 9000, 400_000);
    let disk = in_format_1(&rows);
    let backend = open(&disk, patient()).unwrap();
    // The first replaces a row of format 1.
    for key in [revision(1), revision(1000)] {
        backend.write(put(Bucket::Key, &key, &[1; 5000])).unwrap();
        rows.insert((Bucket::Key, key), vec![1; 5000]);
    }
    backend.close().unwrap();
    let extent = Inspection::open(&disk, Path::new(PATH)).unwrap().extent(Bucket::Key).unwrap();
    assert_eq!(extent, (rows.len() as u64, Some(revision(1000))));
    assert!(all_rows(&open(&disk, patient()).unwrap()) == rows);

    let database = raw(&disk);
    let own = database.begin_read().unwrap().open_table(OWN_TABLE).unwrap();
    for name in ["format", "write_format", "split_rows"] {
        assert_eq!(own.get(name).unwrap().unwrap().value(), 2, "{name}");
    }
}

#[test]
fn deleting_all_split_rows_leaves_nothing() {
    let rows = rows(512, 100_000, 1 << 20);
    let disk = loaded(&rows);
    let mut batch = WriteBatch::new();
    rows.into_keys().for_each(|(bucket, key)| batch.delete(bucket, key));
    open(&disk, patient()).unwrap().write(batch).unwrap();
    assert!(all_rows(&open(&disk, patient()).unwrap()).is_empty());
    assert_eq!(Inspection::open(&disk, Path::new(PATH)).unwrap().in_use_bytes, 0);
}

#[test]
fn the_rewrite_of_a_store_of_format_1_survives_power_loss_at_every_step() {
    let rows = rows(100, 9000, 100_000);
    let has_finished = (1..1000).any(|step| {
        let disk = in_format_1(&rows);
        disk.power_off_after(step);
        let rewritten = open(&disk, patient()).and_then(|it| it.defragment());
        disk.crash(step);
        assert!(all_rows(&open(&disk, patient()).unwrap()) == rows, "step {step}");
        rewritten.is_ok()
    });
    assert!(has_finished);
}

#[test]
fn a_missing_piece_is_an_error() {
    for missing in [1, 2] {
        let disk = loaded(&rows(10_000, 10_000, 20_000));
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
    let disk = loaded(&rows);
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
    let error = load(&disk, &reserved).unwrap_err();
    assert!(ErrorChain(&error).to_string().contains("is not a revision"));
    open(&disk, patient()).unwrap_err();
}
