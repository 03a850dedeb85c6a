//! Tests that a restore which loses power at any step leaves either a complete member or nothing
//! that starts, and that a retry succeeds.

use std::{ops::Bound, ops::ControlFlow};

use disk::sim::SimDisk;

use super::*;
use crate::{
    config::{Command, load},
    startup::tests::{end, start_on, write},
};

const BACKUP: &[u8] = include_bytes!("../../../shared/bolt/testdata/etcd-3.5.1.snapshot");
const OUTSIDE: &str = "--wal-dir=/log/a";
const OPTIONS: RestoreOptions = RestoreOptions {
    disable_auth: false,
    version: None,
    skip_hash_check: false,
    bump: Some(1000),
    stock: None,
    index_bump: 0,
    alarms: Alarms::Keep,
    discard_v2_keys: false,
};

type Row = (Bucket, Vec<u8>, Vec<u8>);

fn host() -> SimDisk {
    let disk = SimDisk::new();
    write(&disk, "/backups/one", BACKUP);
    disk.create_dir_all(Path::new("/log")).unwrap();
    disk
}

fn restore_on(disk: &SimDisk, more: &[&str]) -> Result<Restored, RestoreError> {
    restore_with(disk, more, OPTIONS)
}

fn restore_with(
    disk: &SimDisk,
    more: &[&str],
    options: RestoreOptions,
) -> Result<Restored, RestoreError> {
    restore_cached(disk, more, options, None)
}

fn restore_cached(
    disk: &SimDisk,
    more: &[&str],
    options: RestoreOptions,
    cache: Option<&Path>,
) -> Result<Restored, RestoreError> {
    let flags =
        ["--name=a", "--data-dir=/data", "--initial-advertise-peer-urls=http://127.0.0.1:1"];
    let flags: Vec<String> = flags.iter().chain(more).map(|&flag| flag.to_owned()).collect();
    let Ok(Command::Run { config, .. }) = load(&flags, &[]) else { panic!("{flags:?}") };
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    restore(&disk, &RestoreSource::Backup("/backups/one".into()), &config, options, cache)
}

/// Starts the member and returns all rows of its store.
async fn started(disk: &SimDisk, more: &[&str]) -> Result<Vec<Row>, StartupError> {
    let started = start_on(disk, more).await?;
    let mut rows = Vec::new();
    for bucket in Bucket::ALL {
        let mut visit = |key: &[u8], value: &[u8]| {
            rows.push((bucket, key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        started.parts.backend.scan(bucket, Bound::Unbounded, Bound::Unbounded, &mut visit).unwrap();
    }
    end(started);
    Ok(rows)
}

/// Cuts the power at `step`. Returns whether an unfinished member was left.
async fn cut(step: u64, more: &[&str], whole: &[Row]) -> bool {
    let disk = host();
    disk.power_off_after(step);
    let restored = restore_on(&disk, more);
    disk.crash(step);
    let at = format!("step {step}, {more:?}");
    if disk.exists(Path::new("/data/member")).unwrap() {
        assert!(
            started(&disk, more).await.unwrap() == whole,
            "{at}: the renamed member is complete"
        );
        return false;
    }
    assert!(restored.is_err(), "{at}: a successful restore must be durable");
    if !disk.exists(Path::new("/data/member.restoring")).unwrap() {
        return false;
    }
    let refused = started(&disk, more).await.unwrap_err().to_string();
    assert!(refused.contains("restore again"), "{at}: {refused}");
    let has_log = disk.exists(Path::new("/log/a")).unwrap();
    if has_log {
        let Err(RestoreError::Occupied(text)) = restore_on(&disk, more) else { panic!("{at}") };
        assert!(text.contains("remove it and restore again"), "{at}: {text}");
        disk.rename(Path::new("/log/a"), Path::new("/log/aside")).unwrap();
    }
    if has_log || step.is_multiple_of(4) {
        assert!(restore_on(&disk, more).unwrap().revision > 1000, "{at}");
        disk.crash(step);
        assert!(started(&disk, more).await.unwrap() == whole, "{at}: done again");
    }
    true
}

/// Tests all of the first and last steps, and every seventh of those in between, which write rows
/// to one file.
#[tokio::test]
async fn an_interrupted_restore_leaves_a_complete_member_or_nothing_that_starts() {
    for more in [&[][..], &[OUTSIDE]] {
        let disk = host();
        let before = disk.operations();
        restore_on(&disk, more).unwrap();
        let steps = disk.operations() - before;
        let whole = started(&disk, more).await.unwrap();
        assert!(whole.iter().filter(|row| row.0 == Bucket::Key).count() > 1);
        let all = |step: &u64| *step < 12 || step + 25 > steps || step.is_multiple_of(7);
        let mut in_the_way = 0;
        for step in (1..=steps).filter(all) {
            in_the_way += usize::from(cut(step, more, &whole).await);
        }
        assert!(in_the_way > 20, "{in_the_way} of {steps}");
    }
}

#[test]
fn a_running_restore_is_left_alone_and_a_failed_one_leaves_nothing() {
    let disk = host();
    let layout = Layout::new(Path::new("/data"), Path::new("/log/a"));
    let running = Staging::begin(&disk, &layout).unwrap();
    let files = ["/data/member.restoring/kv/state.redb", "/log/a.restoring/0.wal"];
    for file in files {
        write(&disk, file, b"unfinished");
    }
    let refused = restore_on(&disk, &[OUTSIDE]).unwrap_err().to_string();
    assert!(refused.contains("another restore into /data is running"), "{refused}");
    assert!(files.iter().all(|file| disk.exists(Path::new(file)).unwrap()));
    drop(running);
    assert!(!disk.exists(Path::new("/data")).unwrap());
    assert!(disk.list(Path::new("/log")).unwrap().is_empty());
    restore_on(&disk, &[OUTSIDE]).unwrap();
}

/// Replaces the backup by a minimal one that records these cluster and storage versions, and this
/// applied index.
fn host_with(version: &str, index: u64) -> SimDisk {
    let (disk, path) = (host(), Path::new("/backups/one"));
    disk.remove_file(path).unwrap();
    let mut writer = bolt::Writer::create(&disk, path).unwrap();
    writer.bucket(b"cluster").unwrap();
    writer.put(b"clusterVersion", version.as_bytes()).unwrap();
    writer.bucket(b"key").unwrap();
    writer.bucket(b"meta").unwrap();
    writer.put(b"consistent_index", &index.to_be_bytes()).unwrap();
    writer.put(b"storageVersion", version.as_bytes()).unwrap();
    writer.finish().unwrap();
    let body = disk::read(&disk, path).unwrap();
    disk.remove_file(path).unwrap();
    let digest = aws_lc_rs::digest::digest(&aws_lc_rs::digest::SHA256, &body);
    write(&disk, "/backups/one", &[&body, digest.as_ref()].concat());
    disk
}

#[tokio::test]
async fn a_bumped_index_is_above_both_the_bump_and_the_source() {
    let (low, high) = (2_000_000_000_000, 5_000_000_000_000);
    for (source, index_bump, first) in
        [(high, 0, 1), (7, low, low + 1), (high, low, high + INDEX_MARGIN + 1)]
    {
        let disk = host_with("3.5.0", source);
        restore_with(&disk, &[], RestoreOptions { index_bump, ..OPTIONS }).unwrap();
        let rows = started(&disk, &[]).await.unwrap();
        let row = rows.iter().find(|row| row.1 == b"consistent_index").unwrap();
        assert_eq!(row.2, u64::to_be_bytes(first), "{source} bumped by {index_bump}");
    }
}

#[tokio::test]
async fn newer_version_rows_are_dropped_and_an_unknown_schema_is_refused() {
    for (version, rows_kept) in [("3.5.0", 2), ("3.6.0", 0), ("3.7.0", 0)] {
        let disk = host_with(version, 7);
        restore_on(&disk, &[]).unwrap();
        let rows = started(&disk, &[]).await.unwrap();
        assert_eq!(rows.iter().filter(|row| row.2 == version.as_bytes()).count(), rows_kept);
    }
    let disk = host_with("3.8.0", 7);
    let refused = restore_on(&disk, &[]).unwrap_err().to_string();
    assert!(refused.contains("storage version 3.8"), "{refused}");
    assert!(!disk.exists(Path::new("/data")).unwrap());
}

#[tokio::test]
async fn a_member_from_the_import_cache_is_durable_and_equals_an_imported_one() {
    let (options, cache) = (RestoreOptions { bump: None, ..OPTIONS }, Some(Path::new("/cache")));
    let (plain, disk) = (host(), host());
    let expected = restore_with(&plain, &[], options).unwrap();
    restore_cached(&disk, &["--data-dir=/test", "--unsafe-no-fsync"], OPTIONS, cache).unwrap();
    assert_eq!(restore_cached(&disk, &[], options, cache).unwrap(), expected);

    let mut damaged = BACKUP.to_vec();
    damaged[BACKUP.len() / 2] ^= 1;
    disk::replace(&disk, Path::new("/backups/one"), &damaged).unwrap();
    let refused = restore_cached(&disk, &["--data-dir=/other"], options, cache).unwrap_err();
    assert!(refused.to_string().contains("expected sha256"), "{refused}");

    disk.crash(1);
    assert!(started(&disk, &[]).await.unwrap() == started(&plain, &[]).await.unwrap());
    assert_eq!(start_on(&disk, &[]).await.unwrap().parts.machine.kv.revision(), expected.revision);
}
