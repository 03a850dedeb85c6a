//! The identity of a writer of backups, and its subdirectory in a directory or an object store.

use std::{
    io,
    path::{Path, PathBuf},
};

use backup::{BackupId, Manifest, Store, Uploader};
use bucket::{Bucket, Credentials};
use disk::{Disk, DiskLock};
use spec::{Retention, StoreUrl};

use crate::{
    environment::Environment,
    outcome::{Failure, REFUSED, TAKEN, USAGE},
};

/// A locked state directory. Its UUID names the subdirectory, so that no two writers prune each
/// other's backups.
pub(super) struct WriterState {
    pub(super) name: String,
    pub(super) uuid: String,
    pub(super) scratch: PathBuf,
    checkpoint: PathBuf,
    _lock: Box<dyn DiskLock>,
}

impl WriterState {
    pub(super) fn lock(disk: &dyn Disk, parent: &Path, name: &str) -> Result<Self, Failure> {
        let dir = parent.join(format!("writer-{name}"));
        Self::open(disk, &dir, name).map_err(|error| {
            let dir = dir.display();
            match error.kind() {
                io::ErrorKind::WouldBlock => Failure::new(TAKEN, format!("another backup is using {dir}. Wait until it has finished")),
                _ => Failure::failed(format!("cannot use {dir}: {error}. Pass a writable, persistent directory to --state-dir")),
            }
        })
    }

    fn open(disk: &dyn Disk, dir: &Path, name: &str) -> io::Result<Self> {
        disk.create_dir_all(dir)?;
        let lock = disk.lock(&dir.join("lock"))?;
        let (file, scratch) = (dir.join("uuid"), dir.join("scratch"));
        if !disk.exists(&file)? {
            disk::replace(disk, &file, format!("{}\n", uuid::Uuid::new_v4()).as_bytes())?;
        }
        let uuid = uuid::Uuid::try_parse_ascii(disk::read(disk, &file)?.trim_ascii());
        let uuid =
            uuid.map_err(|error| io::Error::other(format!("its file `uuid` is damaged: {error}")))?;
        if disk.exists(&scratch)? {
            crate::private_dir::remove(&scratch)?;
        }
        let (name, checkpoint) = (name.to_owned(), dir.join("upload.json"));
        Ok(Self { name, uuid: uuid.to_string(), scratch, checkpoint, _lock: lock })
    }

    /// This writer's subdirectory of `to`.
    pub(super) fn store(
        &self,
        to: &Path,
        credentials_file: Option<&Path>,
        environment: &Environment,
    ) -> Result<Store, Failure> {
        let Environment { disk, variables, .. } = environment;
        let (store, root, found) =
            if let Some(url) = to.to_str().filter(|to| StoreUrl::is_meant(to)) {
                let url = url
                    .parse::<StoreUrl>()
                    .map_err(|why| Failure::new(USAGE, format!("--to: {why}")))?;
                let bucket = Credentials::load(&url, &**disk, credentials_file, variables)
                    .and_then(|credentials| Bucket::open(&url, &credentials))
                    .map_err(|error| Failure::failed(format!("{url}: {error}")))?;
                let found = backup::stores_at(disk, &bucket).map(|it| it.0);
                (
                    Store::remote(disk.clone(), &bucket, &self.name, &self.uuid),
                    PathBuf::from(url.to_string()),
                    found,
                )
            } else {
                let dir = std::path::absolute(to)?;
                let found = disk.create_dir_all(&dir).and_then(|()| backup::stores_in(disk, &dir));
                (Store::new(disk.clone(), &dir, &self.name, &self.uuid), dir, found)
            };
        if found.map_err(|error| unusable(&root, &error))?.iter().any(|it| it.dir() == root) {
            let text = format!(
                "{} is the subdirectory of one cluster's backups. Pass its parent to --to",
                root.display()
            );
            return Err(Failure::new(REFUSED, text));
        }
        Ok(store)
    }

    /// Stores a snapshot and reads it back. An upload is staged in `scratch`.
    pub(super) fn put(
        &self,
        store: &Store,
        snapshot: &Path,
        draft: Manifest,
        scratch: &Path,
        environment: &Environment,
    ) -> io::Result<Manifest> {
        let store = &store.clone().with_meter(&environment.meter);
        let staging = Store::new(environment.disk.clone(), scratch, &self.name, &self.uuid)
            .with_keyring(store.keyring().clone())
            .with_meter(&environment.meter);
        let local = if store.is_local() { store } else { &staging };
        // This removes the files of an earlier attempt, before the space check.
        local.begin(draft.id, &self.name)?;
        backup::require_free_space(&*environment.disk, local.dir(), draft.snapshot.bytes)?;
        let id = local.put(snapshot, draft, &self.name)?.id;
        if !store.is_local() {
            let mut uploader = Uploader::new(store.clone(), None, self.checkpoint.clone());
            upload(&mut uploader, local, id.at_s)?;
        }
        let stored = store.find(id)?.and_then(|it| it.whole().cloned());
        stored.ok_or_else(|| {
            io::Error::other("the backup is missing or incomplete after it was written")
        })
    }
}

/// Retries a part that times out, because each attempt allows a slow link more time.
fn upload(uploader: &mut Uploader, from: &Store, now_s: u64) -> io::Result<()> {
    const RETRIES_MAX: u32 = 4;
    let mut retries = 0;
    loop {
        match uploader.step(std::slice::from_ref(from), now_s) {
            Ok(step) if step.has_more => retries = 0,
            Err(error)
                if error.kind() == io::ErrorKind::TimedOut
                    && uploader.is_sending()
                    && retries < RETRIES_MAX =>
            {
                retries += 1;
            }
            last => return last.map(drop),
        }
    }
}

/// Applies the rules to the epoch of the new backup. Returns the deleted backups.
pub(super) fn prune(store: &Store, new: BackupId, rules: &Retention) -> io::Result<Vec<BackupId>> {
    let expired = backup::expired_before(&store.list()?, new, rules);
    expired.iter().try_for_each(|id| store.remove(*id))?;
    store.clear()?;
    Ok(expired)
}

pub(super) fn unusable(location: &Path, error: &io::Error) -> Failure {
    let advice = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "Free some space, for example by deleting old backups"
        }
        _ => "Check --to and this user's access to it",
    };
    Failure::failed(format!(
        "cannot store the backup in {}: {error}. Nothing was pruned. {advice}",
        location.display()
    ))
}
