//! Tests of the reconciler and its workers, with an in-memory store that fails, lags and flips bits.

mod failover;
mod records;
mod simulation;
mod slow_listing;
mod write_once;

use std::{io::ErrorKind, ops::Range};

use bucket::{Bucket, Listing, Objects, PART_BYTES, Refusal, StoreError};
use bytes::Bytes;
use disk::{Disk as _, Open, sim::SimDisk};
use parking_lot::{Mutex, MutexGuard};
use sha2::{Digest, Sha256};
use wire::mvccpb::Event;

use super::{
    driver::{Driver, rules},
    *,
};
use crate::{
    Content, DeltaId, FileId, History, Keyring, ListedLocation, Manifest, Store, Verified,
    first_loss,
    fixture::{self, recorded},
    generate_key,
};

#[derive(Debug, Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    /// Uploaded parts, by upload ID.
    parts: BTreeMap<String, BTreeMap<usize, Bytes>>,
    /// If set, listings return this instead of `objects`.
    stale: Option<BTreeMap<String, Bytes>>,
    calls: Vec<&'static str>,
    /// All calls from this one on fail.
    down_at: Option<usize>,
    denied: &'static str,
    /// How the denied call is refused; none for an ordinary failure.
    refusal: Option<Refusal>,
    /// Objects whose keys contain this are in an archive tier.
    archived: Option<String>,
    flips: bool,
    /// Refuses overwrites and deletions.
    is_write_once: bool,
}

#[derive(Debug, Default)]
pub(super) struct Memory(Mutex<State>);

impl Memory {
    fn call(&self, name: &'static str) -> io::Result<MutexGuard<'_, State>> {
        let mut state = self.0.lock();
        if let Some(refusal) = state.refusal.filter(|_| state.denied == name) {
            return Err(refusal.io("refused"));
        }
        if state.denied == name || state.down_at.is_some_and(|at| state.calls.len() >= at) {
            return Err(StoreError::io(ErrorKind::Other, "refused"));
        }
        state.calls.push(name);
        Ok(state)
    }

    fn change(&self, name: &'static str, key: &str) -> io::Result<MutexGuard<'_, State>> {
        let state = self.call(name)?;
        if state.is_write_once && state.objects.contains_key(key) {
            return Err(Refusal::Denied.io("locked"));
        }
        Ok(state)
    }
}

fn none() -> io::Error {
    StoreError::io(ErrorKind::NotFound, "none")
}

impl Objects for Memory {
    fn list(&self, prefix: &str) -> io::Result<Listing> {
        let state = self.call("list")?;
        let all = state.stale.as_ref().unwrap_or(&state.objects).iter();
        let below =
            all.filter_map(|(key, it)| Some((key.strip_prefix(prefix)?.into(), it.len() as u64)));
        Ok(Listing { objects: below.collect(), ..Listing::default() })
    }

    fn size(&self, key: &str) -> io::Result<u64> {
        Ok(self.get(key, None)?.len() as u64)
    }

    fn get(&self, key: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        if self.0.lock().archived.as_ref().is_some_and(|part| key.contains(part)) {
            return Err(Refusal::Archived.io("archived"));
        }
        let object = self.call("get")?.objects.get(key).ok_or_else(none)?.clone();
        let Range { start, end } = range.unwrap_or(0..u64::MAX);
        let at = |at| usize::try_from(at).unwrap_or(usize::MAX).min(object.len());
        Ok(object.slice(at(start)..at(end)))
    }

    fn put(&self, key: &str, content: Bytes) -> io::Result<()> {
        let (mut state, mut content) = (self.change("put", key)?, content.to_vec());
        if state.flips {
            content[9] ^= 1;
        }
        state.objects.insert(key.to_owned(), content.into());
        Ok(())
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        self.change("delete", key)?.objects.remove(key).map(drop).ok_or_else(none)
    }

    fn begin_upload(&self, _: &str) -> io::Result<String> {
        let mut state = self.call("begin")?;
        let upload = state.calls.len().to_string();
        state.parts.insert(upload.clone(), BTreeMap::new());
        Ok(upload)
    }

    fn put_part(&self, _: &str, upload: &str, index: usize, content: Bytes) -> io::Result<String> {
        self.call("part")?.parts.get_mut(upload).ok_or_else(none)?.insert(index, content);
        Ok(index.to_string())
    }

    fn complete_upload(&self, key: &str, upload: &str, ids: &[String]) -> io::Result<()> {
        let mut state = self.change("complete", key)?;
        let parts = state.parts.remove(upload).ok_or_else(none)?;
        assert_eq!(parts.keys().map(usize::to_string).collect::<Vec<_>>(), ids);
        state
            .objects
            .insert(key.to_owned(), parts.into_values().collect::<Vec<_>>().concat().into());
        Ok(())
    }

    fn abort_upload(&self, _: &str, upload: &str) -> io::Result<()> {
        self.call("abort")?.parts.remove(upload).map(drop).ok_or_else(none)
    }
}

/// A directory with a verified backup of revision 3 and all later deltas, and an empty object
/// store.
struct Host {
    disk: SimDisk,
    history: Vec<Vec<Event>>,
    dir: Store,
    first: Manifest,
    memory: Arc<Memory>,
}

impl Host {
    fn new(last: u8, per_delta: usize) -> Self {
        let writes: Vec<_> = (1..last).map(|key| vec![(key, 0, false)]).collect();
        let (disk, history) = (SimDisk::new(), fixture::history(&writes));
        let (dir, first) = recorded(&disk, &history, 3, per_delta);
        dir.note_verified(first.id, &Verified::new(1)).unwrap();
        Self { disk, history, dir, first, memory: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.memory.0.lock()
    }

    fn count(&self, call: &str) -> usize {
        self.state().calls.iter().filter(|it| **it == call).count()
    }

    fn remote(&self) -> Store {
        let bucket = Bucket::new("s3://b".parse().unwrap(), self.memory.clone());
        let store = Store::remote(Arc::new(self.disk.clone()), &bucket, "c", "0e88c01b");
        store.with_keyring(self.dir.keyring().clone())
    }

    /// A new process that only uploads. It keeps the last backup and the last verified one.
    fn uploader(&self) -> Driver {
        let own = [self.dir.clone(), self.remote()];
        let mut driver = Driver::new(rules("to = 's3://b'\nkeep-last = 1"), &own, &[]);
        driver.settings.changes_directories = false;
        driver
    }

    fn upload(&self) -> Driver {
        let mut uploader = self.uploader();
        uploader.upload();
        uploader
    }

    fn back_up_verified(&self, revision: i64) -> Manifest {
        let backup = self.back_up(revision);
        self.dir.note_verified(backup.id, &Verified::new(2)).unwrap();
        backup
    }

    fn back_up(&self, revision: i64) -> Manifest {
        self.disk.remove_file("/scratch/base".as_ref()).unwrap();
        fixture::backup(&self.disk, &self.dir, &self.history, revision)
    }

    /// A backup of three parts.
    fn back_up_much(&self) -> Manifest {
        let noise =
            (0..PART_BYTES / 15).map(|at| <[u8; 32]>::from(Sha256::digest(at.to_be_bytes())));
        let noise = noise.collect::<Vec<_>>().concat();
        disk::replace(&self.disk, "/scratch/noise".as_ref(), &noise).unwrap();
        let snapshot =
            Content { bytes: noise.len() as u64, sha256: base::hex(&Sha256::digest(&noise)) };
        let id = BackupId { at_s: 2, ..self.first.id };
        let draft = Manifest { id, snapshot, ..self.first.clone() };
        self.dir.put("/scratch/noise".as_ref(), draft, "h1").unwrap()
    }

    /// Asserts that the object store alone restores the same last state as the directory.
    fn assert_restores(&self, from: &Manifest) {
        let (last, out) = (i64::try_from(self.history.len()).unwrap() + 1, "/scratch/out".as_ref());
        let [there, here] = [self.remote(), self.dir.clone()].map(|store| {
            let manifest = store.find(from.id).unwrap().unwrap().manifest.unwrap();
            store.unpack_at(&manifest, last, History::Kept, out).unwrap();
            let snapshot = disk::read(&self.disk, out).unwrap();
            self.disk.remove_file(out).unwrap();
            snapshot
        });
        assert!(there == here);
    }
}

impl Driver {
    /// Runs as after a new backup, and returns the object store's failure.
    fn try_upload(&mut self) -> Option<String> {
        self.reconciler.start_over();
        self.run(2).uploaded().failure
    }

    fn upload(&mut self) {
        assert_eq!(self.try_upload(), None);
    }
}

#[test]
fn an_interrupted_upload_leaves_a_verified_backup_and_no_partial_one() {
    for calls in 0.. {
        let host = Host::new(12, 3);
        host.upload();
        let second = host.back_up_verified(8);
        host.state().calls.clear();
        host.state().down_at = Some(calls);
        host.uploader().try_upload();
        let is_done = host.state().calls.len() < calls;
        host.state().down_at = None;
        let listed = host.remote().list().unwrap();
        assert!(listed.iter().any(|it| it.verified.is_some()), "after {calls} calls");
        listed.iter().for_each(|it| host.assert_restores(it.whole().unwrap()));
        host.upload();
        assert_eq!(host.remote().list_ids().unwrap(), [second.id].into(), "after {calls} calls");
        host.assert_restores(&second);
        if is_done {
            assert!(calls > 15, "{calls}");
            return;
        }
    }
}

#[test]
fn a_backup_whose_upload_cannot_start_does_not_hold_up_a_later_one() {
    let host = Host::new(9, 3);
    let (_, mut uploader) = (host.back_up_much(), host.uploader());
    host.state().denied = "begin";
    assert!(uploader.run_until(1, |it| it.uploaded().failure.is_some()));
    let later = host.back_up(8);
    assert!(uploader.run_until(10, |it| it.uploaded().backup == Some(later.id)));
}

#[test]
fn an_upload_is_resumed_after_a_restart_and_started_over_if_the_store_has_dropped_it() {
    for (is_dropped, parts) in [(false, 3), (true, 2 + 1 + 3)] {
        let host = Host::new(5, 3);
        let (large, mut uploader) = (host.back_up_much(), host.uploader());
        assert!(uploader.run_until(1, |_| host.count("part") == 2));
        assert_eq!(host.remote().list().unwrap(), []);
        host.state().parts.retain(|_, _| !is_dropped);
        host.upload();
        assert_eq!(host.count("part"), parts);
        host.remote().check(&large).unwrap();
    }
}

#[test]
fn another_host_continues_with_differently_split_deltas_and_then_makes_no_calls() {
    let first = Host::new(50, 1);
    first.upload();
    let next = Host { memory: first.memory, ..Host::new(200, 7) };
    let mut uploader = next.upload();
    next.assert_restores(&next.first);
    assert!(next.remote().deltas().unwrap().len() < 20, "small ones are merged");
    assert_eq!(
        uploader.uploaded().listing.unwrap().inventory.latest_state().unwrap().revision,
        200
    );
    next.state().calls.clear();
    uploader.run(30);
    assert_eq!(next.state().calls, [""; 0]);
}

#[test]
fn a_stale_listing_loses_nothing_and_shows_no_backup_that_is_gone() {
    let host = Host::new(12, 3);
    host.upload();
    let before = host.state().objects.clone();
    host.state().stale = Some(before);
    let second = host.back_up_verified(8);
    host.dir.remove(host.first.id).unwrap();
    host.upload();
    assert_eq!(host.remote().list().unwrap(), []);
    let puts = host.count("put");
    host.upload();
    assert_eq!(host.count("put"), puts);
    host.state().stale = None;
    host.assert_restores(&second);
}

#[test]
fn a_corrupted_upload_is_not_published_and_a_truncated_object_is_sent_again() {
    let host = Host::new(12, 3);
    let mut uploader = host.uploader();
    host.state().flips = true;
    let error = uploader.try_upload().unwrap();
    assert!(error.contains("read back differs"), "{error}");
    assert_eq!(host.remote().list().unwrap(), []);
    host.state().flips = false;
    uploader.upload();
    let key = format!("c-0e88c01b/{}", host.first.file_name());
    host.state().objects.get_mut(&key).unwrap().truncate(20);
    assert!(host.remote().list().unwrap()[0].manifest.is_err());
    uploader.upload();
    host.assert_restores(&host.first);
}

#[test]
fn a_store_that_fails_is_not_taken_for_damage() {
    let host = Host::new(5, 3);
    host.upload();
    let fail_after = |calls| {
        let mut state = host.state();
        state.down_at = Some(state.calls.len() + calls);
    };
    for calls in 0..3 {
        fail_after(calls);
        assert!(host.remote().list().is_err(), "after {calls} calls");
    }
    fail_after(1);
    assert!(StoreError::caused(&host.remote().check(&host.first).unwrap_err()));
}

#[test]
fn an_empty_or_damaged_directory_deletes_nothing_from_the_store() {
    let host = Host::new(12, 3);
    host.upload();
    let before = host.state().objects.clone();
    host.dir.files().unwrap().keys().for_each(|name| host.dir.remove_file(name).unwrap());
    let rotten = host.back_up(8);
    let file = host.disk.open(&host.dir.dir().join(rotten.file_name()), Open::Write);
    file.unwrap().write_at(b"rot", 30).unwrap();
    host.uploader().try_upload();
    assert_eq!(host.state().objects, before);
}

#[test]
fn where_deletion_is_denied_pruning_is_left_to_the_store_and_wrong_deltas_are_emptied() {
    let host = Host::new(12, 3);
    let mut uploader = host.uploader();
    host.state().denied = "delete";
    host.state().refusal = Some(Refusal::Denied);
    uploader.upload();
    let second = host.back_up(8);
    host.dir.set_deltas_aside(host.first.id, second.id).unwrap();
    uploader.upload();
    let wrong = host.remote().deltas().unwrap()[0].0;
    assert_eq!(host.remote().read_delta(wrong).unwrap_err().kind(), ErrorKind::InvalidData);
    let third = host.back_up_verified(9);
    uploader.upload();
    host.assert_restores(&third);
    let uploaded = uploader.uploaded();
    assert_eq!((uploaded.is_deletion_denied, uploaded.warning), (true, None));

    host.state().denied = "";
    uploader.upload();
    assert!(!uploader.uploaded().is_deletion_denied);
}

#[test]
fn a_cached_listing_does_not_cost_the_last_verified_backup() {
    let host = Host::new(12, 3);
    let mut uploader = host.upload();
    let second = host.back_up_verified(8);
    uploader.holds = |task| task.action.kind() == Kind::Prune;
    uploader.upload();
    host.remote().remove(second.id).unwrap();
    let refused = uploader.pending[0].clone();
    assert!(uploader.work(&refused).error.unwrap().to_string().contains("refused to delete"));
    host.assert_restores(&host.first);
}

#[test]
fn an_archived_backup_is_skipped_with_a_warning_and_not_sent_again() {
    let host = Host::new(12, 3);
    host.upload();
    host.state().archived = Some(host.first.id.to_string());
    let (second, mut uploader) = (host.back_up(8), host.uploader());
    uploader.upload();
    host.assert_restores(&second);
    let warning = uploader.uploaded().warning.unwrap();
    assert!(warning.contains(&format!("skipped backup {}", host.first.id)), "{warning}");
}

#[test]
fn a_probe_fails_if_its_object_is_not_listed() {
    let memory = Arc::new(Memory::default());
    let bucket = Bucket::new("s3://b/etcd".parse().unwrap(), memory.clone());
    assert_eq!(bucket.probe().unwrap(), []);
    memory.0.lock().stale = Some(BTreeMap::new());
    assert!(matches!(bucket.probe(), Err(bucket::ProbeError::NotListed)));
    assert!(memory.0.lock().objects.is_empty());
}

#[test]
fn uploads_continue_while_deletions_fail() {
    let host = Host::new(12, 3);
    let mut uploader = host.uploader();
    host.state().denied = "delete";
    for revision in 5..8 {
        let new = host.back_up(revision);
        uploader.upload();
        host.assert_restores(&new);
    }
    assert_eq!(uploader.uploaded().warning.unwrap(), "cannot delete old backups: refused");
}

#[test]
fn deltas_that_were_found_wrong_leave_the_store() {
    let host = Host::new(12, 3);
    let mut uploader = host.upload();
    let second = host.back_up(8);
    host.dir.set_deltas_aside(host.first.id, second.id).unwrap();
    uploader.upload();
    assert_eq!(host.remote().deltas().unwrap()[0].0.after, 8);
}

#[test]
fn a_wrong_delta_leaves_another_members_version_in_the_store() {
    let host = Host::new(12, 3);
    host.upload();
    let (stored, id) = (host.remote().deltas().unwrap(), host.dir.deltas().unwrap()[0].0);
    let mut corrupt = host.dir.read_delta(id).unwrap();
    corrupt.parts[0].events[0].kv.as_mut().unwrap().value = "corrupt".into();
    let (id, _) = host.dir.write_packed(&corrupt.pack(1).unwrap(), "h").unwrap();
    host.dir.set_delta_aside(id).unwrap();
    host.upload();
    assert_eq!(host.remote().deltas().unwrap(), stored);
}

#[test]
fn a_wrong_delta_takes_only_its_own_revisions_out_of_a_larger_one() {
    let host = Host::new(12, 3);
    host.upload();
    let large = host.dir.deltas().unwrap()[0].0;
    let wrong = DeltaId { end: BackupId { revision: 5, ..large.end }, after: 4, ..large };
    let [from, to] = [large, wrong].map(|id| host.dir.dir().join(id.to_string()));
    host.disk.rename(&from, &to.with_extension("wrong")).unwrap();
    host.upload();
    let left =
        host.remote().deltas().unwrap().into_iter().map(|(id, _)| (id.after, id.end.revision));
    assert_eq!(Vec::from_iter(left.take(2)), [(3, 4), (5, 8)]);
}

#[test]
fn once_there_is_a_key_nothing_leaves_the_host_in_the_clear() {
    let mut host = Host::new(12, 3);
    host.dir = host.dir.with_keyring(Keyring::parse(&generate_key().0).unwrap());
    let encrypted = host.back_up(6);
    assert!(host.dir.accepts_copy(&encrypted) && !host.dir.accepts_copy(&host.first));
    host.upload();
    host.assert_restores(&encrypted);
    for (key, object) in &host.state().objects {
        assert!(key.ends_with(".json") || object.starts_with(b"age-encryption.org/v1"), "{key}");
    }
    host.dir = host.dir.with_keyring(Keyring::parse(&generate_key().0).unwrap());
    let uploader = host.upload();
    assert!(uploader.uploaded().warning.unwrap().contains(&encrypted.recipients[0]));
}

#[test]
fn a_backup_that_fails_its_test_is_damaged_in_the_store_too() {
    let host = Host::new(12, 3);
    let (second, mut uploader) = (host.back_up(8), host.uploader());
    uploader.upload();
    host.dir.note_verified(second.id, &Verified::differs(2, "other keys".into())).unwrap();
    uploader.upload();
    assert_eq!(host.remote().list().unwrap()[0].fault.as_deref(), Some("other keys"));
    assert_eq!(uploader.uploaded().backup, Some(host.first.id));
}

#[test]
fn unreadable_files_are_sent_from_another_directory() {
    for unreadable in [".db.", ".delta"] {
        let host = Host::new(12, 3);
        let bad = Store::new(Arc::new(host.disk.clone()), "/bad".as_ref(), "c", "0e88c01b");
        host.disk.create_dir_all(bad.dir()).unwrap();
        let names: Vec<String> = host.dir.files().unwrap().into_keys().collect();
        assert!(names.iter().any(|name| name.contains(unreadable)), "{names:?}");
        for name in names {
            let content = disk::read(&host.disk, &host.dir.dir().join(&name)).unwrap();
            disk::replace(&host.disk, &bad.dir().join(&name), &content).unwrap();
            if name.contains(unreadable) {
                host.disk.fail_open(&bad.dir().join(name));
            }
        }
        let mut uploader = host.uploader();
        uploader.settings.locations.insert(0, (bad, Duty::Owner));
        uploader.upload();
        host.assert_restores(&host.first);
    }
}

#[test]
fn deltas_are_sent_while_a_part_is_outstanding() {
    let earlier = Host::new(12, 3);
    earlier.upload();
    let host = Host { memory: earlier.memory, ..Host::new(40, 3) };
    let (second, mut uploader) = (host.back_up(8), host.uploader());
    uploader.holds = |task| task.slot() == Slot::Transfer;
    uploader.upload();
    host.assert_restores(&host.first);
    assert_eq!((uploader.uploaded().backup, host.count("delete")), (Some(host.first.id), 0));
    uploader.holds = |_| false;
    uploader.upload();
    host.assert_restores(&second);
}

#[test]
fn a_deleted_delta_is_found_in_a_store_of_any_size_but_a_stale_listing_is_no_loss() {
    for old in [0, 3000] {
        let host = Host::new(12, 3);
        let uploader = host.upload();
        let mut known = uploader.uploaded().listing.unwrap().inventory.clone();
        let middle = known.deltas[1].0;
        let earlier = DeltaId { end: BackupId { epoch: 0, ..middle.end }, ..middle };
        known.deltas.splice(..0, vec![(earlier, 1); old]);
        let loss = || first_loss(&host.remote(), &known).unwrap();
        host.state().stale = Some(BTreeMap::new());
        assert_eq!((loss(), known.gap_after()), (None, None));

        host.state().stale = None;
        host.remote().remove_delta(middle).unwrap();
        assert_eq!(loss(), Some(FileId::Delta(middle)));
        let listed = ListedLocation::list(host.remote()).unwrap();
        assert_eq!(listed.inventory.gap_after(), Some(middle.after));
        host.remote().remove(host.first.id).unwrap();
        assert_eq!(loss(), Some(FileId::Backup(host.first.id)));
    }
}
