//! What the reconciler's caller gives it, keeps for it and does for it.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fmt,
    path::PathBuf,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use spec::BackupSpec;

use crate::{
    budget::Budget,
    delta::DeltaId,
    id::BackupId,
    inventory::{FileId, ListedLocation},
    loss::{Revisions, some_of},
    store::Store,
};

/// The most events that wait for the agents' quorum.
const EVENTS_MAX: usize = 100;

/// The spec and the cluster's state, as one host sees them.
#[derive(Debug, Clone)]
pub struct Settings {
    pub rules: BackupSpec,
    /// This host's name; `None` in a cluster on one machine.
    pub host: Option<String>,
    pub epoch: u64,
    /// The directories and object stores that can be used now, in order of preference.
    pub locations: Vec<(Store, Duty)>,
    pub volumes: Vec<Volume>,
    /// The other hosts, the nearest first.
    pub hosts: Vec<String>,
    pub latest: Option<Latest>,
    /// The recorder's last state, and the Unix time in milliseconds before which it has every write.
    pub recorded: Option<(BackupId, u64)>,
    /// Cleared during a recovery, which may read any file. Uploads continue.
    pub changes_directories: bool,
}

/// What a host does for a location.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Duty {
    /// It copies files there, and prunes them.
    Owner,
    /// It uploads in place of the leader agent. It never prunes, so the two need no agreement.
    StandIn,
    /// It only checks that it could upload.
    Standby,
}

/// The cluster's latest backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Latest {
    pub id: BackupId,
    pub bytes: u64,
    /// The host that took it.
    pub host: String,
    /// The host that brings it into this host's zone.
    pub relay: Option<String>,
}

/// One file system with backup directories.
#[derive(Debug, Clone, Default)]
pub struct Volume {
    /// The first one names it in messages.
    pub directories: Vec<PathBuf>,
    pub free: u64,
    /// The largest database on it; `None` if no member uses it.
    pub database: Option<u64>,
    /// Whether it is the root file system or a member's.
    pub is_on_host: bool,
    pub has_scratch: bool,
}

/// The content and the budget of a [`Volume`].
#[derive(Debug, Clone)]
pub struct Measurement {
    pub listings: Vec<ListedLocation>,
    pub budget: Budget,
    /// Includes the temporary files of a restore, because the budget has room for them.
    pub free: u64,
    /// The uncompressed size of the deltas after the latest backup.
    pub written: u64,
}

impl Measurement {
    /// The size of the backups and deltas.
    #[must_use]
    pub fn own(&self) -> u64 {
        self.listings.iter().map(|it| it.inventory.stored_bytes()).sum()
    }
}

/// What must survive a restart. The caller stores it before it starts the next tasks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Saved {
    /// The events that are not committed yet.
    pub events: Vec<String>,
    pub lost: Vec<LostHistory>,
    /// By directory, the state up to which deltas were deleted to free disk space.
    pub trimmed: BTreeMap<PathBuf, BackupId>,
    /// By volume, the first backup that did not fit. It stays only until it is uploaded and superseded.
    pub staged: BTreeMap<PathBuf, BackupId>,
    /// The state up to which deltas may come from a corrupt member.
    pub suspect: Option<BackupId>,
}

/// A loss in one location. Part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostHistory {
    pub location: String,
    pub revisions: Vec<Revisions>,
    pub(super) cause: String,
    pub(super) noticed_ms: u64,
}

impl fmt::Display for LostHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { location, revisions, cause, noticed_ms } = self;
        let at = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(*noticed_ms));
        write!(
            f,
            "{} can no longer be restored from any reachable host or store: in {location}, {cause} (as of {at})",
            some_of(revisions)
        )
    }
}

/// The state of an object store. A host that does not upload to it knows only `failure`.
#[derive(Debug, Clone, Default)]
pub struct Uploaded {
    /// Its files, unless it fails.
    pub listing: Option<Arc<ListedLocation>>,
    /// The last backup, and the last verified one.
    pub backup: Option<BackupId>,
    pub verified: Option<BackupId>,
    /// The Unix time before which it has every write.
    pub until_ms: Option<u64>,
    /// The progress of the current backup upload.
    pub progress: Option<String>,
    pub failure: Option<String>,
    /// A warning about failed pruning, a missing key or skipped objects.
    pub warning: Option<String>,
    /// Whether pruning is left to its lifecycle rules.
    pub is_deletion_denied: bool,
}

/// A consequence outside the files.
#[derive(Debug)]
pub enum Effect {
    /// A new entry of [`Saved::events`], for the log.
    Event(String),
    /// A directory has got missing files. `summary` names those that it had lost.
    Refilled { at: PathBuf, backups: Vec<BackupId>, runs: Vec<DeltaId>, summary: Option<String> },
    /// A file system has the space that deletions could give it.
    Measured(Volume, Measurement),
    /// There is more disk space, so failed work may succeed.
    Relieved,
    /// An object store has lost files.
    Emptied,
    /// Other hosts should check these files.
    Suspects(Vec<(PathBuf, FileId)>),
    /// Deltas disagree, so the members may differ too.
    Disagreement,
}

/// The state that all parts of the reconciler share.
#[derive(Debug)]
pub(super) struct Context {
    pub(super) settings: Settings,
    /// A monotonic time. It grows with each call, so it also orders them.
    pub(super) now: Duration,
    pub(super) wall_ms: u64,
    /// The earliest time at which something becomes due.
    pub(super) deadline: Cell<Option<Duration>>,
    pub(super) saved: Saved,
    pub(super) effects: Vec<Effect>,
}

impl Context {
    /// Whether this time has come. If not, it becomes a deadline.
    pub(super) fn is_due(&self, at: Duration) -> bool {
        if at > self.now {
            self.deadline.set(Some(self.deadline.get().map_or(at, |it| it.min(at))));
        }
        at <= self.now
    }

    pub(super) const fn now_s(&self) -> u64 {
        self.wall_ms / 1000
    }

    pub(super) fn rules_for(&self, store: &Store) -> BackupSpec {
        let rules = &self.settings.rules;
        if store.is_object_store() { rules.clone() } else { rules.for_dirs() }
    }

    /// Names a location in a message.
    pub(super) fn name(&self, store: &Store) -> String {
        store.name_on(self.settings.host.as_deref())
    }

    pub(super) fn announce(&mut self, text: String) {
        self.effects.push(Effect::Event(text.clone()));
        if self.saved.events.len() < EVENTS_MAX {
            self.saved.events.push(text);
        }
    }
}
