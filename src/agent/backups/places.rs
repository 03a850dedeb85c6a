//! The folders of this host's backups, each judged by itself: one that is full, forbidden, not mounted, or on a machine that does not answer
//! keeps no other from having the backup, and never holds up a thread that the agent needs.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use backup::{Keyring, Manifest, Store};
use disk::Disk;
use futures::future::join_all;
use spec::BackupSpec;
use tokio::{sync::Semaphore, time::timeout};

use crate::{cluster::Cluster, progress::AWAITS_RESTORE};

/// A folder that does not answer for so long is on a machine that does not.
pub(super) const LOOK_MAX: Duration = Duration::from_secs(5);
/// The longest that work in a folder may take, besides a second for each so many bytes that it reads or writes.
const WORK_MAX: Duration = Duration::from_secs(2 * 60);
const BYTES_A_SECOND: u64 = 1 << 20;
/// So much is done in a folder at a time: one that hangs keeps no more threads.
const AT_ONCE: usize = 3;
/// Below the first folder that can be used, if the spec names no other.
const SCRATCH: &str = "scratch";
/// In the agent's state dir: the folders that had a backup once.
const KNOWN: &str = "backup-folders";

/// Where this host has its backups now.
#[derive(Debug, Clone)]
pub(super) struct Places {
    pub(super) cluster: Arc<Cluster>,
    pub(super) spec: BackupSpec,
    pub(super) name: String,
    pub(super) uuid: String,
    pub(super) epoch: u64,
    /// Those that can be used.
    pub(super) stores: Vec<Store>,
    /// By which they write and read.
    pub(super) keyring: Keyring,
    /// Why the other folders cannot be used.
    pub(super) faults: Vec<String>,
    /// Where snapshots and members for tests are for a while.
    pub(super) scratch: PathBuf,
    /// Tells its unfinished files from those of others in a shared folder.
    pub(super) host: String,
}

impl Places {
    /// By the wanted spec.
    ///
    /// # Errors
    /// Why there are none: none are wanted, no cluster was formed, no folder can be used, or the key file cannot.
    pub(super) async fn of(cluster: &Arc<Cluster>) -> Result<Self, String> {
        let spec = cluster.spec()?;
        let spec = spec.ok_or("no spec was applied yet: etcd-manager apply cluster.toml")?;
        let none = "the spec has no [backup]: add it with `to`, a folder on each host, and apply (docs/backups.md)";
        let wanted = spec.backup.clone().ok_or(none)?;
        let state = cluster.control.state();
        let none = if state.awaits_restore { AWAITS_RESTORE } else { "no cluster was formed yet" };
        let lineage = state.serving_lineage().ok_or(none)?;
        let (uuid, disk) = (lineage.uuid.to_string(), &cluster.host.settings.disk);
        let keyring = keyring(cluster, &wanted).await?;
        let judged = wanted.to.iter().map(|to| async {
            let store =
                Store::new(disk.clone(), to, &spec.name, &uuid).with_keyring(keyring.clone());
            // One for staging is on no disk of its own.
            let mounted = Some(store.folder()).filter(|_| !wanted.is_staging);
            let usable = is_usable(cluster, to, mounted).await;
            usable.map(|()| (to.clone(), store))
        });
        let (mut folders, mut faults) = (Vec::new(), Vec::new());
        for folder in join_all(judged).await {
            match folder {
                Ok(folder) => folders.push(folder),
                Err(fault) => faults.push(fault),
            }
        }
        let (first, _) = folders.first().ok_or_else(|| faults.join("; "))?;
        let scratch = wanted.scratch.clone().unwrap_or_else(|| first.join(SCRATCH));
        is_usable(cluster, &scratch, None).await?;
        Ok(Self {
            cluster: cluster.clone(),
            spec: wanted,
            name: spec.name.clone(),
            uuid,
            epoch: lineage.epoch.get(),
            stores: folders.into_iter().map(|(_, store)| store).collect(),
            keyring,
            faults,
            scratch,
            host: cluster.host.name().unwrap_or("local").to_owned(),
        })
    }

    pub(super) fn disk(&self) -> Arc<dyn Disk> {
        self.cluster.host.settings.disk.clone()
    }

    /// Works in a folder, for a bounded time.
    pub(super) async fn work<T: Send + 'static>(
        &self,
        folder: &Path,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        self.work_on((folder, 0), work).await
    }

    /// The same on so many bytes.
    pub(super) async fn work_on<T: Send + 'static>(
        &self,
        (folder, bytes): (&Path, u64),
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let limit = WORK_MAX + Duration::from_secs(bytes / BYTES_A_SECOND);
        in_folder(&self.cluster, (folder, limit), work).await
    }

    /// The manifests of the backups in its folders, the latest state first. A folder that fails is told by who writes to it.
    pub(super) async fn manifests(&self) -> Vec<Manifest> {
        let looks = self.stores.iter().map(|store| {
            let looked = store.clone();
            self.work(store.folder(), move || looked.list())
        });
        let all = join_all(looks).await.into_iter().flatten().flatten();
        let mut all: Vec<Manifest> = all.filter_map(|backup| backup.whole().cloned()).collect();
        all.sort_by_key(|manifest| std::cmp::Reverse(manifest.id));
        all
    }

    /// What this host has for a while, of this cluster and no other.
    pub(super) fn temporary(&self, name: &str) -> PathBuf {
        let cluster: String = self.uuid.chars().take(8).collect();
        self.scratch.join(format!("{}-{cluster}-{name}", self.host))
    }

    /// Removes all that an earlier try has left; whoever calls it has its turn.
    pub(super) async fn clear_temporary(&self) -> Result<(), String> {
        let files = ["snapshot.db", "verified.db"].map(|name| self.temporary(name));
        let (disk, member) = (self.disk(), self.temporary("verified"));
        self.work(&self.scratch, move || {
            for file in &files {
                match disk.remove_file(file) {
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    removed => removed?,
                }
            }
            host::clear_member(&member)
        })
        .await
    }

    /// Has it known that a folder holds a backup: if it is gone later, its disk is not mounted.
    pub(super) async fn remember(&self, store: &Store) {
        let (disk, file) = (self.disk(), self.cluster.host.settings.state_dir.join(KNOWN));
        let folder = store.folder().to_owned();
        let noted = tokio::task::spawn_blocking(move || {
            let mut known = known(&*disk, &file)?;
            if !known.insert(folder) {
                return Ok(());
            }
            disk::replace_checked(&*disk, &file, &serde_json::to_vec(&known)?)
        });
        if let Ok(Err(error)) = noted.await {
            tracing::warn!("which folders have backups is not noted: {error}");
        }
    }
}

fn known(disk: &dyn Disk, file: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let content = disk::read_checked(disk, file).map_err(io::Error::other)?;
    Ok(content.map(|content| serde_json::from_slice(&content)).transpose()?.unwrap_or_default())
}

/// Whether a folder may be written to, and can; `backups`: that of this cluster's in it.
pub(super) async fn is_usable(
    cluster: &Arc<Cluster>,
    folder: &Path,
    backups: Option<&Path>,
) -> Result<(), String> {
    let (host, to, backups) =
        (cluster.host.clone(), folder.to_owned(), backups.map(Path::to_owned));
    let look = move || {
        if let Err(why) = host.wanted.permits_backup(&to) {
            return Ok(Err(why));
        }
        let settings = &host.settings;
        let known = known(&*settings.disk, &settings.state_dir.join(KNOWN))?;
        let gone = backups.filter(|it| known.contains(it) && !it.exists()).map(|it| {
            let it = it.display();
            format!("{it} is gone, with the backups in it: is its disk mounted? To begin anew: mkdir {it}")
        });
        Ok(gone.or_else(|| disk::not_writable(&to)).map_or(Ok(()), Err))
    };
    in_folder(cluster, (folder, LOOK_MAX), look).await?
}

/// The keys as their file has them now; none if backups are not encrypted.
pub(super) async fn keyring(cluster: &Cluster, wanted: &BackupSpec) -> Result<Keyring, String> {
    let Some(file) = &wanted.key_file else { return Ok(Keyring::default()) };
    let recipients = wanted.recipients.clone();
    read_secret(cluster, file, move |disk, file| Keyring::load(disk, file, &recipients)).await
}

/// Reads a file that the spec names, if this host allows it.
pub(super) async fn read_secret<T: Send + 'static>(
    cluster: &Cluster,
    file: &Path,
    read: impl FnOnce(&dyn Disk, &Path) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let (host, path) = (cluster.host.clone(), file.to_owned());
    let look = move || {
        Ok(host.wanted.permits_read(&path).and_then(|()| read(&*host.settings.disk, &path)))
    };
    in_folder(cluster, (file, LOOK_MAX), look).await?
}

/// Works in a folder on a thread of its own. What takes longer than it may goes on there, and nobody waits for it.
pub(super) async fn in_folder<T: Send + 'static>(
    cluster: &Cluster,
    (folder, limit): (&Path, Duration),
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, String> {
    let place = {
        let mut folders = cluster.backups.folders.lock();
        let place = folders.entry(folder.to_owned());
        place.or_insert_with(|| Arc::new(Semaphore::new(AT_ONCE))).clone()
    };
    let done = async {
        let permit = place.acquire_owned().await.map_err(|error| error.to_string())?;
        let done = tokio::task::spawn_blocking(move || {
            let done = work();
            drop(permit);
            done
        });
        done.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    };
    let late = |_elapsed| Err(format!("{} gives no answer within {limit:?}", folder.display()));
    timeout(limit, done).await.unwrap_or_else(late)
}
