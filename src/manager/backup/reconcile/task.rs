//! The tasks that the reconciler gives to the workers, and their results.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc, time::Duration};

use super::{
    removal::Removal,
    scrub::Stamp,
    settings::{Measurement, Volume},
};
use crate::{
    catalog::{Conflict, RevisionRange},
    contradicted::Contradicted,
    damage::ScrubReport,
    deletion::Deletion,
    delta::DeltaId,
    id::BackupId,
    inventory::{Change, FileId, Inventory, ListedLocation},
    manifest::{Content, Manifest, Verified},
    store::Store,
    store_listing::Depth,
};

/// An action in one of this host's directories or object stores.
#[derive(Debug)]
pub struct Task {
    pub action: Action,
    /// The location, as it was known when the task started.
    pub at: Arc<ListedLocation>,
    /// The other locations that it may read, in order of preference.
    pub sources: Vec<Arc<ListedLocation>>,
    pub(super) started: Duration,
}

/// One step in a location. Its [`Outcome`] has the [`Finding`] that is named here.
#[derive(Debug, Clone)]
pub enum Action {
    /// [`Finding::Listing`].
    List(Depth),
    /// Checks that this host could upload.
    Probe,
    /// [`Finding::Measured`].
    Measure(Volume),
    /// Reads files, and takes the damaged ones out of use. [`Finding::Checked`].
    Check(Vec<FileId>),
    /// Reads the off-host copies of files that a full disk is about to lose, and compares these
    /// runs of deltas with a directory's. [`Finding::Unconfirmed`] if one does not count as a copy.
    Confirm { files: Vec<FileId>, same_as: Option<(Store, Vec<DeltaId>)> },
    /// [`Finding::Compared`].
    Compare { range: RevisionRange, purpose: Comparison },
    /// Finds the deltas after a revision that a backup contradicts. A directory sets them aside,
    /// and copies their revisions from other sources. [`Finding::Contradicted`].
    Test { backup: Box<Manifest>, after: i64 },
    /// One step of the copy of a backup. [`Finding::Sending`] unless the copy has ended.
    Copy { transfer: Box<BackupCopy>, step: Step },
    /// Copies runs of revisions, if `base` is still there. [`Finding::Skipped`].
    CopyDeltas { runs: Vec<DeltaId>, base: BackupId },
    /// Stores the verification result of another copy of the same snapshot.
    Mark { id: BackupId, snapshot: Content, result: Verified },
    /// Deletes what the retention does not keep.
    Prune(Vec<Deletion>),
    /// Deletes files for disk space.
    Relieve(Arc<Removal>),
    /// Removes the revisions of `wrong` from these deltas of an object store. `set_aside` is the
    /// directory that has the wrong writes; the deltas stay if they have others.
    Withdraw { wrong: DeltaId, stored: Vec<DeltaId>, set_aside: Option<Store> },
    /// [`Finding::Unmergeable`].
    Merge(Vec<DeltaId>),
    /// Deletes damaged deltas that are already out of use.
    Discard(Vec<DeltaId>),
}

/// A backup on its way to a location.
#[derive(Debug, Clone)]
pub struct BackupCopy {
    /// [`Kind::Backup`] or [`Kind::History`].
    pub kind: Kind,
    pub from: Store,
    pub manifest: Manifest,
    /// The disk space that it must leave free.
    pub floor: u64,
}

#[derive(Debug, Clone)]
pub enum Step {
    /// Starts or continues the transfer.
    Send,
    /// Turns the complete file into a backup, with this verification result.
    Install(Option<Verified>),
    Abandon,
}

/// Why deltas are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// The hosts have recorded new ones.
    Routine,
    /// This host has started to upload, and another one has written the object store's.
    Takeover,
    /// They have disagreed.
    Unsettled,
}

/// The actions of one kind share their pauses and their failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    List,
    Probe,
    Measure,
    Check,
    Confirm,
    Compare,
    Test,
    /// The copy of a directory's next backup, or of any backup to an object store.
    Backup,
    /// The copy of an older backup to a directory.
    History,
    Deltas,
    Mark,
    Prune,
    Relieve,
    Withdraw,
    Merge,
    Discard,
}

impl Kind {
    /// Completes "cannot".
    #[must_use]
    pub const fn verb(self) -> &'static str {
        match self {
            Self::List | Self::Check | Self::Confirm => "check the backup files",
            Self::Probe => "probe the object store",
            Self::Measure | Self::Relieve => "manage the disk space",
            Self::Compare | Self::Test => "compare the deltas",
            Self::Backup | Self::History => "copy a backup",
            Self::Deltas => "copy deltas",
            Self::Mark => "store a verification result",
            Self::Prune | Self::Discard => "delete old files",
            Self::Withdraw => "remove a wrong delta",
            Self::Merge => "merge deltas",
        }
    }
}

/// A location runs one task in each slot, so that a slow kind of work delays no other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slot {
    Listing,
    /// Short changes, which include all deletions.
    Change,
    Transfer,
    /// Work that may wait for other locations.
    Repair,
    Comparison,
}

impl Action {
    #[must_use]
    pub fn kind(&self) -> Kind {
        match self {
            Self::List(_) => Kind::List,
            Self::Probe => Kind::Probe,
            Self::Measure(_) => Kind::Measure,
            Self::Check(_) => Kind::Check,
            Self::Confirm { .. } => Kind::Confirm,
            Self::Compare { .. } => Kind::Compare,
            Self::Test { .. } => Kind::Test,
            Self::Copy { transfer, .. } => transfer.kind,
            Self::CopyDeltas { .. } => Kind::Deltas,
            Self::Mark { .. } => Kind::Mark,
            Self::Prune(_) => Kind::Prune,
            Self::Relieve(_) => Kind::Relieve,
            Self::Withdraw { .. } => Kind::Withdraw,
            Self::Merge(_) => Kind::Merge,
            Self::Discard(_) => Kind::Discard,
        }
    }

    /// The slot that it takes in this location.
    #[must_use]
    pub fn slot(&self, at: &Store) -> Slot {
        match (self, self.kind()) {
            (Self::Copy { step: Step::Install(_), .. }, _) => Slot::Change,
            (_, Kind::List | Kind::Probe) => Slot::Listing,
            (_, Kind::Backup) => Slot::Transfer,
            (_, Kind::Deltas) if at.is_object_store() => Slot::Change,
            (_, Kind::History | Kind::Deltas | Kind::Check | Kind::Test) => Slot::Repair,
            (_, Kind::Confirm | Kind::Compare) => Slot::Comparison,
            _ => Slot::Change,
        }
    }

    /// The backups and deltas that it may delete.
    #[must_use]
    pub fn deletes(&self) -> Vec<FileId> {
        match self {
            Self::Prune(deletions) => deletions.iter().map(|it| it.file).collect(),
            Self::Relieve(removal) => removal.deletions().iter().map(|it| it.file).collect(),
            Self::Withdraw { stored: ids, .. } | Self::Merge(ids) => {
                ids.iter().copied().map(FileId::Delta).collect()
            }
            _ => Vec::new(),
        }
    }
}

impl Task {
    #[must_use]
    pub fn slot(&self) -> Slot {
        self.action.slot(&self.at.store)
    }
}

/// The result of a task.
#[derive(Debug, Default)]
pub struct Outcome {
    /// What it has done to the location, also before an error.
    pub changes: Vec<Change>,
    pub finding: Finding,
    /// The bytes that count against a rate limit.
    pub bytes: u64,
    /// Files in other locations that were damaged when they were read.
    pub suspects: Vec<(PathBuf, FileId)>,
    pub error: Option<io::Error>,
}

impl From<io::Result<Finding>> for Outcome {
    fn from(result: io::Result<Finding>) -> Self {
        match result {
            Ok(finding) => Self { finding, ..Self::default() },
            Err(error) => Self { error: Some(error), ..Self::default() },
        }
    }
}

/// What a task has found out.
#[derive(Debug, Default)]
pub enum Finding {
    #[default]
    Nothing,
    /// The location or the settings are no longer as planned, so nothing was done.
    Outdated,
    Listing {
        inventory: Inventory,
        stamps: BTreeMap<FileId, Stamp>,
        warning: Option<String>,
    },
    Measured(Measurement),
    Checked(ScrubReport),
    /// `damage` is set if the file is damaged.
    Unconfirmed {
        file: FileId,
        damage: Option<String>,
    },
    /// The comparison `is_complete` if every source could be read.
    Compared {
        conflict: Option<Conflict>,
        is_complete: bool,
    },
    Contradicted(Contradicted),
    Sending {
        progress: String,
        is_complete: bool,
    },
    /// The object store has the backup in an archive tier.
    Archived,
    /// The revisions that could not be copied, because they are disputed or have no readable copy.
    Skipped {
        runs: Vec<DeltaId>,
        conflict: Option<Conflict>,
    },
    Unmergeable(DeltaId),
}
