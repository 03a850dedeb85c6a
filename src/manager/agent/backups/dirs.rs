//! This host's backup directories, and bounded I/O in them.
//!
//! Each directory is checked separately. One that is full, forbidden, unmounted or hanging does not
//! keep the backup from the others, and never blocks the agent's async threads.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use backup::{Directory, Keyring, Manifest, Meter, Scratch, Store, WatchedDisk};
use disk::Disk;
use futures::future::join_all;
use spec::BackupSpec;
use tokio::{sync::Semaphore, time::timeout};

use super::{
    destination::in_directory,
    error::{BackupError, Failure, Refusal, Transient},
};
use crate::cluster::AgentContext;

/// The timeout for a quick check. A slower directory is probably on an unreachable file server.
pub(super) const CHECK_MAX: Duration = Duration::from_secs(5);
/// The types of NFS, CIFS, SMB2 and Ceph in statfs(2).
const FILE_SERVERS: [i128; 4] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400];
/// The interval between quick checks of a directory in which work is waiting.
const HUNG_PAUSE: Duration = Duration::from_secs(1);
/// The timeout for an operation in a directory, plus one second for every `BYTES_A_SECOND`
/// transferred.
pub(super) const WORK_MAX: Duration = Duration::from_secs(2 * 60);
pub(super) const BYTES_A_SECOND: u64 = 1 << 20;

/// When a directory is checked against `agent.toml`, which resolves every path named there.
#[derive(Debug, Clone, Copy)]
enum Check {
    Full,
    /// Only if the directory, its resolved path or the control state has changed.
    IfChanged,
}

/// This host's usable backup directories, with the settings and cluster identity they were resolved
/// for.
#[derive(Debug, Clone)]
pub(super) struct BackupDirs {
    pub(super) cluster: Arc<AgentContext>,
    pub(super) spec: BackupSpec,
    pub(super) name: String,
    pub(super) uuid: String,
    pub(super) epoch: u64,
    /// The stores in the usable directories.
    pub(super) stores: Vec<Directory>,
    /// The progress of work in `stores`.
    pub(super) meter: Meter,
    pub(super) keyring: Keyring,
    /// Why the other directories cannot be used.
    pub(super) faults: Vec<String>,
    /// The directory for temporary snapshots and test members.
    pub(super) scratch: PathBuf,
    /// Distinguishes this host's temporary files in a shared directory.
    pub(super) host: String,
}

impl BackupDirs {
    /// Resolves the directories of the current spec.
    ///
    /// # Errors
    /// Backups are not configured, there is no cluster, or the key file or every directory is
    /// unusable.
    pub(super) async fn of(cluster: &Arc<AgentContext>) -> Result<Self, BackupError> {
        Self::resolve(cluster, Check::Full).await
    }

    /// Like [`Self::of`], for a periodic task.
    pub(super) async fn polled(cluster: &Arc<AgentContext>) -> Result<Self, BackupError> {
        Self::resolve(cluster, Check::IfChanged).await
    }

    async fn resolve(cluster: &Arc<AgentContext>, check: Check) -> Result<Self, BackupError> {
        let spec = cluster.spec().map_err(BackupError::invalid_spec)?.ok_or(Refusal::NoSpec)?;
        let desired = spec.backup.clone().ok_or(Refusal::NotConfigured)?;
        let state = cluster.control.state();
        let none = if state.awaits_restore { Refusal::AwaitsRestore } else { Refusal::NoCluster };
        let lineage = state.serving_lineage().ok_or(none)?;
        let uuid = lineage.uuid.to_string();
        let keyring = keyring(cluster, &desired).await?;
        let (stores, faults) = usable_stores(cluster, &desired, &spec.name, &uuid, check).await;
        let scratch = scratch_among(&desired, &stores).into_iter().next();
        let scratch = scratch.filter(|_| !stores.is_empty());
        let scratch = scratch.ok_or_else(|| Failure::Directories(faults.clone()))?;
        check_usable(cluster, &scratch, None, check).await?;
        let meter = Meter::default();
        let stores =
            stores.into_iter().map(|it| it.with_keyring(keyring.clone()).with_meter(&meter));
        Ok(Self {
            cluster: cluster.clone(),
            spec: desired,
            name: spec.name.clone(),
            uuid,
            epoch: lineage.epoch.get(),
            stores: stores.collect(),
            meter,
            keyring,
            faults,
            scratch,
            host: cluster.host.name().unwrap_or("local").to_owned(),
        })
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        self.cluster.host.settings.disk.clone()
    }

    /// Runs blocking work in a directory, with a timeout.
    pub(super) async fn work<T: Send + 'static>(
        &self,
        dir: &Path,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        self.work_on(dir, 0, work).await
    }

    /// Like [`BackupDirs::work`], for work on a cluster's subdirectory.
    pub(super) async fn on<T: Send + 'static>(
        &self,
        store: &Directory,
        work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let owned = store.clone();
        self.work(store.dir(), move || work(&owned)).await
    }

    /// Like [`BackupDirs::work`], with the timeout extended for transferring `bytes`.
    pub(super) async fn work_on<T: Send + 'static>(
        &self,
        dir: &Path,
        bytes: u64,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, BackupError> {
        let limit = WORK_MAX + Duration::from_secs(bytes / BYTES_A_SECOND);
        in_dir(&self.cluster, dir, limit, work).await
    }

    /// Returns once the directory of `store` no longer answers a quick check. Work in a directory
    /// that is only slow continues.
    pub(super) async fn until_hung(&self, store: &Store) -> BackupError {
        let directory = store.dir().parent().unwrap_or_else(|| store.dir());
        loop {
            tokio::time::sleep(HUNG_PAUSE).await;
            if let Err(error @ BackupError::Transient(Transient::PathTimeout { .. })) =
                is_usable(&self.cluster, directory).await
            {
                return error;
            }
        }
    }

    /// The manifests of the intact local backups, the latest state first. Unreadable directories
    /// are skipped; the tasks that write to them report the error.
    pub(super) async fn manifests(&self) -> Vec<Manifest> {
        let results = self.stores.iter().map(|store| self.on(store, |it| it.list()));
        let all = join_all(results).await.into_iter().flatten().flatten();
        let mut all: Vec<Manifest> = all.filter_map(|backup| backup.whole().cloned()).collect();
        all.sort_by_key(|manifest| std::cmp::Reverse(manifest.id));
        all
    }

    /// Names a store in a message. A directory gets this host's name.
    pub(super) fn location(&self, store: &Store) -> String {
        store.name_on(self.cluster.host.name())
    }

    /// A temporary path that is unique to this host and cluster.
    pub(super) fn temporary(&self, name: &str) -> PathBuf {
        let cluster: String = self.uuid.chars().take(8).collect();
        self.scratch.join(format!("{}-{cluster}-{name}", self.host))
    }

    /// Creates the scratch directory, unless it is on the disk of a directory that has disappeared.
    pub(super) async fn create_scratch(&self) -> Result<Scratch, BackupError> {
        let sibling = self.stores.iter().find(|it| it.dir().parent() == self.scratch.parent());
        let (sibling, disk, scratch) = (sibling.cloned(), self.disk(), self.scratch.clone());
        self.work(&self.scratch, move || {
            sibling.map(|it| it.exists()).transpose()?;
            // The writers keep their own reserves.
            Scratch::choose(&WatchedDisk::new(disk, 0), [scratch], 0..=0, true)
        })
        .await
    }

    /// Removes the temporary files of an earlier attempt. The caller must hold `backups.lane`.
    pub(super) async fn clear_temporary(&self) -> Result<(), BackupError> {
        let files =
            ["snapshot.db", "snapshot.db.v2", "verified.db"].map(|name| self.temporary(name));
        let (disk, member) = (self.disk(), self.temporary("verified"));
        self.work(&self.scratch, move || {
            for file in &files {
                backup::if_found(disk.remove_file(file))?;
            }
            host::clear_member(&member)
        })
        .await
    }

    /// Records that a directory holds a backup. If it disappears later, its disk is assumed to be
    /// unmounted.
    pub(super) async fn remember(&self, store: &Store) {
        let store = store.clone();
        if let Ok(Err(error)) = host::blocking(move || store.remember()).await {
            tracing::warn!("cannot save the list of backup directories: {error}");
        }
    }
}

/// The cluster's subdirectories in the usable directories, and why the others cannot be used.
async fn usable_stores(
    cluster: &AgentContext,
    desired: &BackupSpec,
    name: &str,
    uuid: &str,
    check: Check,
) -> (Vec<Directory>, Vec<String>) {
    let checked = desired.to.iter().map(|to| async {
        let store = in_directory(cluster, desired, to, (name, uuid));
        check_usable(cluster, to, Some(store.store()), check).await.map(|()| store)
    });
    let checked = join_all(checked).await;
    let faults = checked.iter().filter_map(|it| Some(it.as_ref().err()?.to_string())).collect();
    (checked.into_iter().flatten().collect(), faults)
}

/// The scratch directories that go with these usable directories.
pub(super) fn scratch_among(desired: &BackupSpec, stores: &[Directory]) -> Vec<PathBuf> {
    Scratch::candidates(desired, |to| stores.iter().any(|it| it.dir().parent() == Some(to)))
}

/// The usable scratch directories, and last the state directory: a restore must work without the
/// backup directories, a key or a serving cluster.
pub(super) async fn scratch_for_restore(cluster: &AgentContext) -> Vec<PathBuf> {
    let (spec, mut usable) = (cluster.spec().ok().flatten(), Vec::new());
    if let Some((spec, desired)) = spec.as_ref().and_then(|it| Some((it, it.backup.as_ref()?))) {
        let uuid = cluster.control.state().formed_lineage().map(|it| it.uuid.to_string());
        let uuid = uuid.unwrap_or_default();
        let (stores, _) = usable_stores(cluster, desired, &spec.name, &uuid, Check::Full).await;
        for scratch in scratch_among(desired, &stores) {
            usable.extend(is_usable(cluster, &scratch).await.is_ok().then_some(scratch));
        }
    }
    usable.push(cluster.host.settings.state_dir.clone());
    usable
}

/// Checks that a directory is allowed and writable.
pub(super) async fn is_usable(cluster: &AgentContext, dir: &Path) -> Result<(), BackupError> {
    check_usable(cluster, dir, None, Check::Full).await
}

/// Whether `dir`, or the parent in which it would be created, is on NFS, SMB or Ceph.
pub(super) async fn is_on_file_server(
    cluster: &AgentContext,
    dir: &Path,
) -> Result<bool, BackupError> {
    let path = dir.to_owned();
    let work = move || {
        let found = path.ancestors().find_map(|it| nix::sys::statfs::statfs(it).ok());
        Ok(found.is_some_and(|it| FILE_SERVERS.contains(&i128::from(it.filesystem_type().0))))
    };
    in_dir(cluster, dir, CHECK_MAX, work).await
}

/// `backups` is this cluster's subdirectory, which must not have disappeared.
async fn check_usable(
    cluster: &AgentContext,
    dir: &Path,
    backups: Option<Store>,
    check: Check,
) -> Result<(), BackupError> {
    let (allowed, applied) = (cluster.backups.allowed.clone(), cluster.control.state().applied);
    let (host, to) = (cluster.host.clone(), dir.to_owned());
    let work = move || -> Result<(), BackupError> {
        let permits = || host.desired.permits_backup(&to).map_err(BackupError::not_allowed);
        match check {
            Check::Full => permits()?,
            Check::IfChanged => {
                let resolved = to.ancestors().find_map(|it| it.canonicalize().ok());
                let now = host.settings.clock.wall();
                allowed.get(vec![to.clone()], (applied, resolved), now, permits)?;
            }
        }
        backups.map(|it| it.exists()).transpose()?;
        host.settings
            .disk
            .not_writable(&to)
            .map_or(Ok(()), |why| Err(Failure::NotWritable(why).into()))
    };
    in_dir(cluster, dir, CHECK_MAX, move || Ok(work())).await?
}

/// Loads the key file. The keyring is empty if backups are not encrypted.
pub(super) async fn keyring(
    cluster: &AgentContext,
    desired: &BackupSpec,
) -> Result<Keyring, BackupError> {
    let Some(file) = &desired.key_file else { return Ok(Keyring::default()) };
    let recipients = desired.recipients.clone();
    let keyring = read_secret(cluster, file, move |disk, file| {
        Ok(Keyring::load(disk, file, &recipients).map_err(Refusal::KeyFile)?)
    })
    .await;
    *cluster.backups.key_error.lock() = keyring.as_ref().err().map(ToString::to_string);
    keyring
}

/// Reads a file that the spec names, if this host allows it.
pub(super) async fn read_secret<T: Send + 'static>(
    cluster: &AgentContext,
    file: &Path,
    read: impl FnOnce(&dyn Disk, &Path) -> Result<T, BackupError> + Send + 'static,
) -> Result<T, BackupError> {
    let (host, path) = (cluster.host.clone(), file.to_owned());
    let work = move || {
        let allowed = host.desired.permits_read(&path).map_err(BackupError::not_allowed);
        Ok(allowed.and_then(|()| read(&*host.settings.disk, &path)))
    };
    in_dir(cluster, file, CHECK_MAX, work).await?
}

/// Runs blocking work for a directory on a separate thread. After a timeout the work continues, but
/// its result is dropped.
pub(super) async fn in_dir<T: Send + 'static>(
    cluster: &AgentContext,
    dir: &Path,
    limit: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, BackupError> {
    in_slots(cluster.backups.directory(dir).slots, dir, limit, work).await
}

/// Like [`in_dir`], for work that does not share the directory's own slots.
pub(super) async fn in_slots<T: Send + 'static>(
    slots: Arc<Semaphore>,
    dir: &Path,
    limit: Duration,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, BackupError> {
    let done = async {
        let permit = slots.acquire_owned().await.map_err(io::Error::other)?;
        let done = host::blocking(move || {
            let done = work();
            drop(permit);
            done
        });
        done.await?
    };
    let late = |_elapsed| Transient::PathTimeout { path: dir.to_owned(), limit };
    Ok(timeout(limit, done).await.map_err(late)??)
}
