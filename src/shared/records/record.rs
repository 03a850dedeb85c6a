//! The record of one member: its files, its lock, and its creation and retirement.

use std::{
    io::ErrorKind,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use disk::{CheckedError, Disk, DiskLock};
use lineage::{Configuration, Fence, HighWater, Identity, Refusal, Reservation};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use crate::{Marker, RecordError};

const HEADER: &str = "charter";
const LOCK: &str = "lock";
/// Suffix of a retired record's copy until the copy is complete. No archive label has this suffix.
const DRAFT: &str = ".draft";
/// Files that are copied to the archive when a record is retired.
const COPIED: [&str; 5] = ["fence", "configurations", "reservation", "mark", HEADER];
/// Files that are then deleted, in this order. The fence belongs to the host and stays.
const RETIRED: [&str; 6] =
    ["configurations", "reservation", "reservation.tmp", "mark", "mark.tmp", HEADER];

/// Progress of the member's first start in a cluster generation (R2). It only moves forward.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum BootstrapPhase {
    /// The record exists, but the node has never had a log here.
    #[default]
    Prepared,
    /// The node has had a log of this generation. From now on an empty directory means lost data,
    /// never a new member.
    Formed,
}

/// The header of a member record: which node, data directory and cluster generation it belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecordHeader {
    /// A random id that the data directory's [`Marker`] repeats.
    pub claim: Uuid,
    pub identity: Identity,
    /// Name of the node in the spec.
    pub node: String,
    /// The last known path of the data directory. A directory that has moved is recognised by its
    /// claim.
    pub data_dir: PathBuf,
    pub bootstrap: BootstrapPhase,
}

/// Input for [`Record::create`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewHeader {
    pub identity: Identity,
    /// Name of the node in the spec.
    pub node: String,
    /// The directory that receives the marker.
    pub data_dir: PathBuf,
}

/// A value that is stored as one file of a record.
pub trait Part: Serialize + DeserializeOwned {
    /// The file's name.
    const FILE: &'static str;
    /// Whether a running node keeps rewriting the file, which must then work without free inodes.
    const HAS_SPARE: bool = false;
}

impl Part for RecordHeader {
    const FILE: &'static str = HEADER;
}

impl Part for Fence {
    const FILE: &'static str = "fence";
}

/// Every Raft configuration that may be in effect as far as the node knows, oldest first, including
/// uncommitted ones.
impl Part for Vec<Configuration> {
    const FILE: &'static str = "configurations";
}

impl Part for Reservation {
    const FILE: &'static str = "reservation";
    const HAS_SPARE: bool = true;
}

impl Part for HighWater {
    const FILE: &'static str = "mark";
    const HAS_SPARE: bool = true;
}

/// Returns the directory of a node's record.
///
/// # Errors
/// `Name` if `node` is not a plain file name.
pub fn record_dir(root: &Path, cluster: Uuid, node: &str) -> Result<PathBuf, RecordError> {
    let mut parts = Path::new(node).components();
    let plain = matches!(parts.next(), Some(Component::Normal(_))) && parts.next().is_none();
    if !plain || node.contains('/') {
        return Err(RecordError::Name(node.to_owned()));
    }
    Ok(root.join(cluster.to_string()).join(node))
}

fn hold_lock(disk: &dyn Disk, dir: &Path) -> Result<Box<dyn DiskLock>, RecordError> {
    let path = dir.join(LOCK);
    disk.lock(&path).map_err(|source| match source.kind() {
        ErrorKind::WouldBlock => RecordError::InUse { path: dir.to_owned() },
        _ => RecordError::Write { path, source },
    })
}

/// A member record. Any number of processes may read it; one at a time may hold its lock.
#[derive(Debug)]
pub struct Record {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Held by a node while it runs.
    _lock: Option<Box<dyn DiskLock>>,
}

impl Record {
    /// Creates a node's record and marks its data directory.
    ///
    /// The record and its fence are written before the marker, so a crash leaves an unmanaged
    /// directory, never a marker without a record. Repeating the call for the same node and
    /// generation completes an interrupted creation and otherwise changes nothing. A record that
    /// was only prepared is replaced by one with a higher epoch.
    ///
    /// # Errors
    /// `Exists` if there is a conflicting record, or one whose log is not in this directory;
    /// `Claimed`; `Refused` for a replaced epoch (R3); `Name`, `Write`, `Unreadable`.
    pub fn create(disk: Arc<dyn Disk>, root: &Path, new: &NewHeader) -> Result<Self, RecordError> {
        let dir = record_dir(root, new.identity.cluster, &new.node)?;
        let record = Self { disk, dir, _lock: None };
        let marker = Marker::read(&*record.disk, &new.data_dir)?;
        let before = record.read::<RecordHeader>()?;
        let header = record.chartered(before.as_ref(), marker.as_ref(), new)?;
        let fence = record.fence_for(before.as_ref(), &new.identity)?;
        let desired = Marker {
            record: record.dir.clone(),
            claim: header.claim,
            identity: header.identity.clone(),
        };
        let dir = record.dir.clone();
        record
            .disk
            .create_dir_all(&dir)
            .map_err(|source| RecordError::Write { path: dir, source })?;
        if let Some(fence) = fence {
            record.write(&fence)?;
        }
        if before.as_ref() != Some(&header) {
            record.write(&header)?;
        }
        if marker.as_ref() != Some(&desired) {
            desired.write(&*record.disk, &new.data_dir)?;
        }
        Ok(record)
    }

    /// Returns the header to store, or an error if the existing header or marker conflicts with
    /// `new`.
    fn chartered(
        &self,
        before: Option<&RecordHeader>,
        marker: Option<&Marker>,
        new: &NewHeader,
    ) -> Result<RecordHeader, RecordError> {
        let exists = || RecordError::Exists { path: self.dir.clone() };
        let identity = &new.identity;
        if marker.is_some_and(|it| it.record != self.dir || it.identity.cluster != identity.cluster)
        {
            return Err(exists());
        }
        let Some(before) = before else {
            if marker.is_some_and(|marker| marker.identity != *identity) {
                return Err(exists());
            }
            return Ok(RecordHeader {
                // A directory whose record was lost keeps its claim.
                claim: marker.map_or_else(Uuid::new_v4, |marker| marker.claim),
                identity: identity.clone(),
                node: new.node.clone(),
                data_dir: new.data_dir.clone(),
                bootstrap: BootstrapPhase::Prepared,
            });
        };
        if identity.epoch < before.identity.epoch {
            let (found, own) = (identity.epoch, before.identity.epoch);
            return Err(RecordError::Refused(Refusal::OtherLineage { found, own })); // R3
        }
        let is_outgrown =
            before.bootstrap == BootstrapPhase::Prepared && before.identity.epoch < identity.epoch;
        if before.identity != *identity && !is_outgrown {
            return Err(exists());
        }
        match marker {
            // R2, R17: the member had a log, and this unmarked directory is not the one that held
            // it.
            None if before.bootstrap == BootstrapPhase::Formed => return Err(exists()),
            Some(marker) if marker.claim != before.claim => {
                let (claimed_by, found) = (before.claim, marker.claim);
                return Err(RecordError::Claimed { path: self.dir.clone(), claimed_by, found });
            }
            Some(marker)
                if marker.identity != *identity && before.bootstrap == BootstrapPhase::Formed =>
            {
                return Err(exists());
            }
            _ => {}
        }
        let identity = identity.clone();
        Ok(RecordHeader { identity, data_dir: new.data_dir.clone(), ..before.clone() })
    }

    /// Returns the fence to write, if it has to change. An existing fence keeps its promises (R3).
    fn fence_for(
        &self,
        before: Option<&RecordHeader>,
        identity: &Identity,
    ) -> Result<Option<Fence>, RecordError> {
        match self.read::<Fence>()? {
            // The fence is written before the header, so it has been lost.
            None if before.is_some() => Err(RecordError::NoFence { path: self.dir.clone() }),
            None => Ok(Some(Fence::new(identity.cluster, identity.epoch))),
            Some(there) if there.lineage == identity.epoch => Ok(None),
            Some(there) => {
                let next = there.succeed(identity.cluster, identity.epoch);
                next.map(Some).map_err(RecordError::Refused)
            }
        }
    }

    /// Archives the record of a member whose data directory was archived, so that the next member
    /// with this name gets a new one.
    ///
    /// All files are first copied to `ROOT/archive/CLUSTER-UUID/LABEL`, which is returned. The
    /// fence stays in place, because the host's promises still bind it (R3). The call can be
    /// repeated after a crash.
    ///
    /// # Errors
    /// `InUse` if a running node holds the record; `Name`, `Write`.
    pub fn retire(
        disk: &dyn Disk,
        root: &Path,
        cluster: Uuid,
        node: &str,
        label: &str,
    ) -> Result<Option<PathBuf>, RecordError> {
        let dir = record_dir(root, cluster, node)?;
        let failed = |source| RecordError::Write { path: dir.clone(), source };
        if !disk.exists(&dir.join(HEADER)).map_err(failed)? {
            return Ok(None);
        }
        let _lock = hold_lock(disk, &dir)?;
        let archive = root.join("archive").join(cluster.to_string());
        let draft = archive.join(format!("{node}{DRAFT}"));
        disk.create_dir_all(&draft).map_err(failed)?;
        for name in COPIED {
            if disk.exists(&dir.join(name)).map_err(failed)? {
                disk::copy(disk, &dir.join(name), &draft.join(name)).map_err(failed)?;
            }
        }
        disk.sync_dir(&draft).map_err(failed)?;
        let path = disk::archive(disk, &draft, &archive, label).map_err(failed)?;
        // The header is removed last: while it exists, the other files belong to its member.
        for name in RETIRED {
            if disk.exists(&dir.join(name)).map_err(failed)? {
                disk.remove_file(&dir.join(name)).map_err(failed)?;
            }
        }
        Ok(Some(path))
    }

    /// Opens and locks the record that `marker` points to. The lock is held until the record is
    /// dropped.
    ///
    /// # Errors
    /// `Missing`, `Claimed`, `InUse`, `Unreadable` or `Format`.
    pub fn hold(disk: Arc<dyn Disk>, marker: &Marker) -> Result<(Self, RecordHeader), RecordError> {
        let dir = marker.record.clone();
        let missing = || RecordError::Missing { path: dir.clone() };
        let record = Self { disk, dir: dir.clone(), _lock: None };
        let header: RecordHeader = record.read()?.ok_or_else(missing)?;
        if header.claim != marker.claim {
            let (claimed_by, found) = (header.claim, marker.claim);
            return Err(RecordError::Claimed { path: dir, claimed_by, found });
        }
        let lock = hold_lock(&*record.disk, &dir)?;
        Ok((Self { _lock: Some(lock), ..record }, header))
    }

    /// Locks the record in `dir` regardless of its data directory, so that no node can start until
    /// the record is dropped. Creates `dir` if necessary, because a host that has lost its record
    /// must still be able to promise.
    ///
    /// # Errors
    /// `InUse` if a running node holds the record; `Write`.
    pub fn seize(disk: Arc<dyn Disk>, dir: &Path) -> Result<Self, RecordError> {
        disk.create_dir_all(dir)
            .map_err(|source| RecordError::Write { path: dir.to_owned(), source })?;
        let lock = hold_lock(&*disk, dir)?;
        Ok(Self { disk, dir: dir.to_owned(), _lock: Some(lock) })
    }

    /// Opens a record without locking it.
    #[must_use]
    pub fn open_read_only(disk: Arc<dyn Disk>, dir: &Path) -> Self {
        Self { disk, dir: dir.to_owned(), _lock: None }
    }

    /// Reads one file. Returns `None` only if the file certainly does not exist (R13).
    ///
    /// # Errors
    /// `Unreadable`, `Format`.
    pub fn read<P: Part>(&self) -> Result<Option<P>, RecordError> {
        let path = self.dir.join(P::FILE);
        let mut content = disk::read_checked(&*self.disk, &path);
        if P::HAS_SPARE && matches!(content, Err(CheckedError::Damaged { .. })) {
            // The file may have become the spare during the read.
            content = disk::read_checked(&*self.disk, &path);
        }
        let Some(content) = content? else { return Ok(None) };
        let part = serde_json::from_slice(&content);
        part.map(Some).map_err(|source| RecordError::Format { path, source })
    }

    /// Replaces one file durably. Each has a single writer: the node writes the configurations, the
    /// reservation, the high-water mark and the header's phase; the agent writes the fence.
    ///
    /// # Errors
    /// `Write`.
    pub fn write<P: Part>(&self, part: &P) -> Result<(), RecordError> {
        let path = self.dir.join(P::FILE);
        let content = serde_json::to_vec(part)
            .map_err(|source| RecordError::Format { path: path.clone(), source })?;
        let replace = if P::HAS_SPARE { disk::replace_with_spare } else { disk::replace };
        replace(&*self.disk, &path, &disk::with_checksum(&content))
            .map_err(|source| RecordError::Write { path, source })
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }
}
