//! The agent's side of member records (docs/on-disk.md): creates one before a node's first start,
//! and checks it against the data directory at every observation. This file covers `etcd-node`, and
//! `stock_member` covers stock etcd.

#[cfg(test)]
mod tests;

use std::{
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::Path,
    sync::Arc,
};

use base::ErrorChain;
use disk::Disk;
use lineage::{Fence, HighWater, Hold, LogPosition};
use plan::{DataDir, Fact};
use records::{BootstrapPhase, Marker, NewHeader, Record, RecordError, RecordHeader, record_dir};
use spec::Lineage;
use supervise::{child::Account, dirs::make_private};

use crate::{
    error::PathError,
    start_error::{RecordRefusal, StartError},
};

/// Mode bits that let others traverse a directory without listing it.
const PASS: u32 = 0o011;

/// Creates a node's record and marks its data directory, or verifies both (R2, R3, R13, R17).
pub(crate) fn prepare(
    disk: &Arc<dyn Disk>,
    root: &Path,
    new: &NewHeader,
    user: Option<&str>,
) -> Result<(), StartError> {
    let account = user.map(Account::find).transpose().map_err(StartError::UnknownUser)?;
    let dir = record_dir(root, new.identity.cluster, &new.node).map_err(StartError::Record)?;
    for private in [&dir, &new.data_dir] {
        if !disk.exists(private).map_err(PathError::at(private))? {
            make_private(&**disk, private).map_err(PathError::at(private))?;
        }
    }
    let record = Record::create(disk.clone(), root, new).map_err(StartError::Record)?;
    // Without root the start itself fails, with a clearer message.
    let may_give = nix::unistd::Uid::effective().is_root();
    if let Some(account) = account.filter(|account| may_give && !account.is_own()) {
        for above in [dir.parent(), Some(root)].into_iter().flatten() {
            let_pass(above).map_err(PathError::at(above))?;
        }
        let marker = Marker::path(&new.data_dir);
        let above = marker.parent().unwrap_or(&new.data_dir);
        let own = [record.dir(), &new.data_dir, above, &marker];
        let files = disk.list(record.dir()).map_err(PathError::at(record.dir()))?;
        let files = files.iter().map(|item| item.path.as_path());
        for path in own.into_iter().chain(files) {
            give(path, &account).map_err(PathError::at(path))?;
        }
    }
    Ok(())
}

/// Lets the node's user traverse `dir` to reach its record. Read access is not granted, because
/// the agent's own high-water mark is there too.
fn let_pass(dir: &Path) -> std::io::Result<()> {
    let mut mode = std::fs::metadata(dir)?.permissions();
    if mode.mode() & PASS == PASS {
        return Ok(());
    }
    mode.set_mode(mode.mode() | PASS);
    std::fs::set_permissions(dir, mode)
}

/// Transfers a file or directory to the node's user.
fn give(path: &Path, account: &Account) -> std::io::Result<()> {
    // Skip symlinks. The node's user may have chosen the target, and the link's owner shows who
    // created it.
    let found = std::fs::symlink_metadata(path)?;
    if found.is_symlink() || found.uid() == account.uid.as_raw() {
        return Ok(());
    }
    account.chown(path)
}

/// The member record's verdict on a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RecordVerdict {
    /// The record is unreadable, incomplete or belongs to another directory (R13).
    Unusable(String),
    /// A recovery is in progress (R3).
    Fenced,
    /// The directory belongs to a replaced generation (R3).
    Older,
    /// The member has had a log, and this is its directory.
    Formed,
    /// The member has had a log, but this directory lacks the `member/managed` marker file.
    Unmarked,
    /// The WAL of a stock etcd is older than its high-water mark (R17).
    RolledBack,
}

/// Checks a stopped node's record. `None` if there is no record, or the member has never had a log.
pub(crate) fn record_verdict(
    disk: &Arc<dyn Disk>,
    root: &Path,
    lineage: Option<&Lineage>,
    node: &str,
    data_dir: &Path,
) -> Option<RecordVerdict> {
    read_verdict(disk, root, lineage, node, data_dir)
        .unwrap_or_else(|error| Some(RecordVerdict::Unusable(ErrorChain(&error).to_string())))
}

fn read_verdict(
    disk: &Arc<dyn Disk>,
    root: &Path,
    lineage: Option<&Lineage>,
    node: &str,
    data_dir: &Path,
) -> Result<Option<RecordVerdict>, RecordError> {
    let marker = Marker::read(&**disk, data_dir)?;
    let Some((record, header)) = chartered(disk, root, lineage, node, marker.as_ref())? else {
        return Ok(None);
    };
    if let Some(marker) = &marker
        && marker.claim != header.claim
    {
        let (claimed_by, found) = (header.claim, marker.claim);
        return Err(RecordError::Claimed { path: record.dir().to_owned(), claimed_by, found });
    }
    let missing = || RecordError::NoFence { path: record.dir().to_owned() };
    let fence: Fence = record.read()?.ok_or_else(missing)?;
    let is_over = |marker: &Marker| {
        marker.identity.epoch < fence.lineage
            || lineage.is_some_and(|lineage| is_replaced(&marker.identity, &lineage.identity()))
    };
    Ok(match (fence.hold, header.bootstrap, &marker) {
        (Hold::Promised | Hold::Accepted(_), _, _) => Some(RecordVerdict::Fenced),
        (Hold::Free, _, Some(marker)) if is_over(marker) => Some(RecordVerdict::Older),
        (Hold::Free, BootstrapPhase::Prepared, _) => None,
        (Hold::Free, BootstrapPhase::Formed, Some(_)) => Some(RecordVerdict::Formed),
        (Hold::Free, BootstrapPhase::Formed, None) => Some(RecordVerdict::Unmarked),
    })
}

/// Whether `found` has been replaced: its epoch is lower, or equal but with another cluster id. A
/// higher epoch only means that this agent lags.
fn is_replaced(found: &lineage::Identity, in_force: &lineage::Identity) -> bool {
    let is_rival = found.epoch == in_force.epoch
        && found.cluster_id.is_some()
        && found.cluster_id != in_force.cluster_id;
    found.cluster == in_force.cluster && (found.epoch < in_force.epoch || is_rival)
}

fn chartered(
    disk: &Arc<dyn Disk>,
    root: &Path,
    lineage: Option<&Lineage>,
    node: &str,
    marker: Option<&Marker>,
) -> Result<Option<(Record, RecordHeader)>, RecordError> {
    let dir = match (marker, lineage) {
        (Some(marker), _) => marker.record.clone(),
        (None, Some(lineage)) => record_dir(root, lineage.uuid, node)?,
        (None, None) => return Ok(None),
    };
    let record = Record::open_read_only(disk.clone(), &dir);
    Ok(record.read::<RecordHeader>()?.map(|header| (record, header)))
}

impl RecordVerdict {
    /// Returns the reason if the verdict forbids an automatic restart.
    pub(crate) fn forbids(&self) -> Option<RecordRefusal> {
        match self {
            Self::Formed => None,
            Self::Older => Some(RecordRefusal::OldGeneration),
            Self::Fenced => Some(RecordRefusal::Fenced),
            Self::Unusable(reason) => Some(RecordRefusal::Unusable { reason: reason.clone() }),
            Self::Unmarked => Some(RecordRefusal::OtherDataDir),
            Self::RolledBack => Some(RecordRefusal::RolledBack),
        }
    }

    /// Combines the verdict with the directory's content. `is_own` is whether that content is the
    /// recorded member.
    pub(crate) fn apply_to(&self, found: Fact<DataDir>, is_own: bool) -> Fact<DataDir> {
        match (self, &found) {
            (Self::Unusable(reason), _) => {
                Fact::Unknown(format!("the member record is unusable: {reason}"))
            }
            (Self::Fenced, _) => Fact::Known(DataDir::Fenced), // R3
            // Like any stale directory, it is archived and never started (R3).
            (Self::Older, Fact::Known(DataDir::Formed { .. })) => Fact::Known(DataDir::Stale),
            (Self::Formed | Self::Unmarked | Self::Older, Fact::Known(DataDir::Empty)) => {
                Fact::Known(DataDir::Emptied) // R2, R17
            }
            (Self::Unmarked | Self::RolledBack, Fact::Known(DataDir::Formed { .. })) if is_own => {
                Fact::Known(DataDir::Stale) // R17
            }
            (Self::Formed | Self::Unmarked | Self::Older | Self::RolledBack, _) => found,
        }
    }
}

/// Whether a stopped member's log is older than its high-water mark (R17). False if there is no
/// mark.
pub(crate) fn is_stale(disk: &Arc<dyn Disk>, data_dir: &Path, log: &LogPosition) -> bool {
    let marker = Marker::read(&**disk, data_dir).ok().flatten();
    let record = marker.map(|marker| Record::open_read_only(disk.clone(), &marker.record));
    let mark = record.and_then(|record| record.read::<HighWater>().ok().flatten());
    lineage::staleness(log, mark.as_ref()).is_some()
}
