//! The identity of a writer of backups, and its subdirectory in a directory or an object store.

use std::{
    io,
    path::{Path, PathBuf},
};

use backup::{
    Backup, BackupId, Deletion, Directory, FileId, Keyring, Limits, Manifest, Reason, Stage, Store,
    Transfer, Verified,
};
use bucket::StoreError;
use disk::{Disk, DiskLock};
use sha2::{Digest as _, Sha256};
use spec::{Retention, StoreUrl};

use super::{epoch::Earlier, retry::Retries, service::Runner};
use crate::{
    environment::Environment,
    outcome::{Failure, REFUSED, TAKEN, USAGE},
};

/// A locked state directory. The UUID names the subdirectory, so that no two writers prune each
/// other's backups.
pub(super) struct WriterState {
    pub(super) name: String,
    pub(super) uuid: String,
    pub(super) scratch: PathBuf,
    dir: PathBuf,
    checkpoint: PathBuf,
    _lock: Box<dyn DiskLock>,
}

impl WriterState {
    pub(super) fn lock(
        disk: &dyn Disk,
        parent: &Path,
        name: &str,
        job: Option<&str>,
    ) -> Result<Self, Failure> {
        let suffix = job.map_or_default(|job| format!(".{job}"));
        let dir = parent.join(format!("writer-{name}{suffix}"));
        Self::open(disk, &dir, name, job).map_err(|error| {
            let dir = dir.display();
            match error.kind() {
                io::ErrorKind::WouldBlock => Failure::new(
                    TAKEN,
                    format!("another backup is using {dir}. Wait until it has finished"),
                ),
                _ => Failure::failed(format!(
                    "cannot use {dir}: {error}. Pass a writable directory to --state-dir"
                )),
            }
        })
    }

    fn open(disk: &dyn Disk, dir: &Path, name: &str, job: Option<&str>) -> io::Result<Self> {
        disk.create_dir_all(dir)?;
        let lock = disk.lock(&dir.join("lock"))?;
        let (file, scratch) = (dir.join("uuid"), dir.join("scratch"));
        if !disk.exists(&file)? {
            let uuid = job.map_or_else(uuid::Uuid::new_v4, uuid_of_job);
            disk::replace(disk, &file, format!("{uuid}\n").as_bytes())?;
        }
        let uuid = uuid::Uuid::try_parse_ascii(disk::read(disk, &file)?.trim_ascii());
        let uuid =
            uuid.map_err(|error| io::Error::other(format!("its file `uuid` is damaged: {error}")))?;
        if disk.exists(&scratch)? {
            crate::private_dir::remove(&scratch)?;
        }
        let (name, checkpoint) = (name.to_owned(), dir.join("upload.json"));
        Ok(Self {
            name,
            uuid: uuid.to_string(),
            scratch,
            dir: dir.to_owned(),
            checkpoint,
            _lock: lock,
        })
    }
}

/// Part of the stored format: a job must find its subdirectory without any state.
fn uuid_of_job(job: &str) -> uuid::Uuid {
    let hash = Sha256::digest(job);
    uuid::Uuid::from_bytes(std::array::from_fn(|at| hash[at]))
}

/// A writer's subdirectory. Calls to an object store are retried.
pub(super) struct Destination<'a> {
    pub(super) store: Directory,
    /// Other writers' subdirectories with the same cluster name.
    pub(super) siblings: Vec<Store>,
    /// Set if an earlier run has stored a backup in the subdirectory, and that is gone.
    pub(super) has_vanished: bool,
    writer: &'a WriterState,
    runner: Runner,
    retries: Retries,
}

impl<'a> Destination<'a> {
    pub(super) fn open(
        writer: &'a WriterState,
        to: &Path,
        credentials_file: Option<&Path>,
        keyring: Keyring,
        runner: Runner,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let Environment { disk, meter, .. } = environment;
        let (WriterState { name, uuid, .. }, mut retries) = (writer, Retries::new(meter));
        let (store, root, found) =
            if let Some(url) = to.to_str().filter(|to| StoreUrl::is_meant(to)) {
                let url = url
                    .parse::<StoreUrl>()
                    .map_err(|why| Failure::new(USAGE, format!("--to: {why}")))?;
                let bucket = environment
                    .bucket(&url, credentials_file)
                    .map_err(|error| Failure::failed(format!("{url}: {error}")))?;
                let found = retries.run(|| backup::stores_at(disk, &bucket)).map(|it| it.0);
                (Store::remote(disk.clone(), &bucket, name, uuid), url.to_string().into(), found)
            } else {
                let dir = std::path::absolute(to)?;
                runner.require_lasting(&dir)?;
                let store = Store::new(disk.clone(), &dir, name, uuid);
                // Once the subdirectory has been seen, this run does not create it again.
                let seen = disk.create_dir_all(&dir).and_then(|()| store.exists());
                let found = seen.and_then(|_| backup::stores_in(disk, &dir, None));
                // Other writers' subdirectories may be unreadable. `earlier` lists this one's.
                (store, dir, found.map(|all| all.into_iter().flatten().collect()))
            };
        let found = found.map_err(|error| unusable(&root, &error, runner))?;
        if found.iter().any(|it| it.dir() == root) {
            let text = format!(
                "{} is the subdirectory of one cluster's backups. Pass its parent to --to",
                root.display()
            );
            return Err(Failure::new(REFUSED, text));
        }
        let siblings = found.into_iter().filter(|it| it.is_named(name) && !it.is_of(name, uuid));
        Ok(Self {
            has_vanished: store.is_local()
                && store.clone().registered_in(&writer.dir).exists().is_err(),
            store: Directory::claim(store.with_keyring(keyring).with_meter(meter)),
            siblings: siblings.collect(),
            writer,
            runner,
            retries,
        })
    }

    pub(super) fn failure(&self, error: &io::Error) -> Failure {
        if error.kind() == io::ErrorKind::StorageFull
            && !self.store.is_local()
            && !StoreError::caused(error)
        {
            return Failure::failed(format!(
                "cannot prepare the upload: {error}. Nothing was stored or pruned. Free some space there, or move --state-dir"
            ));
        }
        unusable(self.store.dir(), error, self.runner)
    }

    /// Refuses a subdirectory with the backups of another writer.
    pub(super) fn earlier(&mut self) -> Result<Earlier, Failure> {
        let listed =
            self.retries.run(|| Ok((self.store.list_ids()?.pop_last(), self.store.list()?)));
        let (last, backups) = listed.map_err(|error| self.failure(&error))?;
        let manifests = Vec::from_iter(backups.into_iter().flat_map(|it| it.manifest));
        if manifests.iter().any(|it| it.unmanaged.is_none() || it.uuid != self.writer.uuid) {
            let text = format!(
                "{} has the backups of an agent or another writer. Use another --name",
                self.store.dir().display()
            );
            return Err(Failure::new(REFUSED, text));
        }
        Ok(Earlier { last, manifests })
    }

    /// Stores a snapshot with its included files, and reads it back. An upload is staged next to
    /// the snapshot.
    pub(super) fn put(
        &mut self,
        snapshot: &Path,
        draft: Manifest,
        included: Option<&[u8]>,
        verified: Option<&Verified>,
        environment: &Environment,
    ) -> io::Result<Manifest> {
        let (store, retries, id) = (&self.store, &mut self.retries, draft.id);
        let WriterState { name, uuid, checkpoint, .. } = self.writer;
        // The watched disk stops at the reserve, so an upload needs only its compressed size.
        let staging = Store::new(
            std::sync::Arc::new(environment.watched_disk()),
            &snapshot.with_file_name(""),
            name,
            uuid,
        )
        .with_keyring(store.keyring().clone())
        .with_meter(&environment.meter);
        let local = if store.is_local() { store } else { &Directory::claim(staging) };
        // This removes the files of an earlier attempt, before the space check.
        local.begin(id, name)?;
        if store.is_local() {
            backup::require_free_space(&*environment.disk, local.dir(), draft.snapshot.bytes)?;
        }
        if let Some(archive) = included {
            retries.run(|| store.put_included(id, archive))?;
        }
        let staged = local.put(snapshot, draft, name)?;
        if store.is_local() {
            // This record only feeds a warning, so its failure must not cost the backup.
            store.store().registered_in(&self.writer.dir).remember().unwrap_or_default();
        } else {
            let mut upload =
                Transfer::new(local.store(), store, staged, checkpoint.clone(), Limits::default());
            while matches!(upload.stage(), Stage::New | Stage::Sending) {
                retries.run(|| upload.step())?;
            }
            if matches!(upload.stage(), Stage::Complete) {
                retries.run(|| upload.install(None))?;
            }
        }
        retries.run(|| {
            let missing =
                || io::Error::other("the backup is missing or incomplete after it was written");
            let stored = store.find(id)?.ok_or_else(missing)?;
            let manifest = stored.whole().ok_or_else(missing)?;
            if let Some(result) = verified.filter(|_| stored.verified.is_none()) {
                store.note_verified(id, result)?;
            }
            Ok(manifest.clone())
        })
    }

    /// Applies the rules to the backups with the epoch and the owner of `new`, and to those of
    /// release 1.1.0, which have no owner. Returns the deleted backups.
    pub(super) fn prune(&mut self, new: &Manifest, rules: &Retention) -> io::Result<Vec<BackupId>> {
        let (store, retries, owner) =
            (&self.store, &mut self.retries, new.job().map(|it| &it.owner));
        let mut own = retries.run(|| store.list())?;
        own.retain(|it| {
            it.whole().and_then(Manifest::job).is_none_or(|job| Some(&job.owner) == owner)
        });
        let mut expired = backup::expired_before(&own, new.id, rules);
        // A run without `--include` must not delete the last copy of a CA.
        let has_files = |it: &&Manifest| it.included().is_some_and(|it| it.is_complete);
        let kept = own.iter().filter_map(Backup::whole).filter(has_files).map(|it| it.id).max();
        expired.retain(|id| Some(*id) != kept);
        let reason = Reason::Expired("no --keep option keeps it");
        let files = expired.iter().map(|id| Deletion { file: FileId::Backup(*id), reason });
        let (files, mut done) = (Vec::from_iter(files), 0);
        retries.run(|| store.delete(&files[done..], true, |_| done += 1))?;
        retries.run(|| store.clear())?;
        Ok(expired)
    }
}

fn unusable(location: &Path, error: &io::Error, runner: Runner) -> Failure {
    let of_service = runner.write_advice(error);
    let advice = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "Free some space. The destination must hold one more backup than the --keep options retain"
        }
        _ if StoreError::is_transient(error) => {
            "All retries failed. Check the store, its endpoint and the network"
        }
        _ if StoreError::caused(error) => {
            "Check --to, and the store's credentials, region and endpoint"
        }
        _ => of_service.as_deref().unwrap_or("Check --to and this user's access to it"),
    };
    Failure::failed(format!(
        "cannot store the backup in {}: {error}. Nothing was pruned. {advice}",
        location.display()
    ))
}
