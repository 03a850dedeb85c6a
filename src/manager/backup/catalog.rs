//! Decides which states can be restored, from the backups and deltas of one cluster in all known
//! locations.
//!
//! A state is restorable if an intact backup precedes it and intact deltas cover every revision in
//! between. Each of those files may come from a different location. The catalog starts from
//! listings. When a file turns out to be unusable, the catalog records that, tries the other
//! copies, and stops offering states that depend on the file.

mod agreement;
mod check;
mod digest;
mod reading;
#[cfg(test)]
mod tests;
mod timeline;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    fmt,
    ops::RangeBounds,
    path::PathBuf,
    sync::Arc,
};

use base::VerificationLevel;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub use self::{
    agreement::Conflict,
    digest::{DIGEST_VERSION, Digest, RevisionRange},
    timeline::{Certainty, ClockReading, Moment, TimeError},
};
pub(crate) use self::{
    agreement::{DeltaCopy, row_hash},
    reading::is_out_of_space,
};
use crate::{
    chain::{chain_bytes, restorable_to, runs},
    delta::{DeltaId, Position},
    id::BackupId,
    inventory::{FileId, ListedLocation},
    manifest::Manifest,
    meter::Meter,
    scratch::Scratch,
    store::{Backup, Cache, Store},
};

/// The backups and deltas of one cluster.
#[derive(Debug)]
pub struct Catalog {
    /// In order of preference.
    sources: Vec<ListedLocation>,
    /// The sources' stores, with this catalog's downloads and meter.
    stores: Vec<Store>,
    meter: Meter,
    /// Whether object stores are read only for files that no directory can supply.
    spares_object_stores: bool,
    findings: Mutex<Findings>,
}

/// The results of reading files. Sources are identified by their index.
#[derive(Debug, Default)]
struct Findings {
    /// The current deltas of each source. Merging replaces them while they are being read.
    deltas: Vec<BTreeMap<DeltaId, u64>>,
    /// No delta has more revisions, which limits the search for one of them.
    delta_revisions_max: i64,
    unusable: BTreeSet<(usize, FileId)>,
    /// Sources that have become unreachable.
    offline: BTreeSet<usize>,
    /// Intact deltas that do not continue from this position, because they record a different history.
    foreign: BTreeSet<(usize, DeltaId, Position)>,
    /// The revision at which a chain from this backup has ended early.
    dead_ends: BTreeMap<BackupId, i64>,
    compared: agreement::Compared,
    faults: Vec<Fault>,
    /// The revision that the latest read of a delta continued from.
    replayed: Option<i64>,
    /// The revisions that the current pass over the deltas has yet to read.
    remaining: Option<RevisionRange>,
}

/// A copy of a file that could not be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The directory or URL.
    pub location: PathBuf,
    pub file: FileId,
    /// Whether the content is wrong. Otherwise the file could not be read or decrypted, and may be intact.
    pub is_damage: bool,
    /// Whether it is encrypted to a key that was not given.
    pub needs_key: bool,
    /// The error. It names the file.
    pub reason: String,
}

/// Consecutive revisions of one epoch, all of which can be restored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateRange {
    /// The backup at the start of the range.
    pub first: BackupId,
    /// The last state, with the time by which it was written.
    pub last: BackupId,
}

/// A state, and the backup from which it is restored.
#[derive(Debug, Clone, Copy)]
pub struct Route<'a> {
    pub manifest: &'a Manifest,
    /// Whether any copy of the backup has been verified.
    pub is_verified: bool,
    /// The state. Its time is an upper bound.
    pub state: BackupId,
}

impl Catalog {
    /// The sources must belong to one cluster. Earlier ones are read first.
    #[must_use]
    pub fn new(sources: Vec<ListedLocation>) -> Self {
        let deltas = vec![BTreeMap::new(); sources.len()];
        let mut findings = Findings { deltas, ..Findings::default() };
        for (index, source) in sources.iter().enumerate() {
            findings.set_deltas(index, &source.inventory.deltas);
        }
        let stores = sources.iter().map(|it| it.store.clone().with_downloads(None)).collect();
        let (meter, findings) = (Meter::default(), Mutex::new(findings));
        Self { sources, stores, meter: meter.clone(), spares_object_stores: false, findings }
            .with_meter(&meter)
    }

    /// Keeps up to `bytes_max` of downloaded files, so that further passes do not download them again.
    #[must_use]
    pub fn keeping_downloads(self, scratch: &Scratch, bytes_max: u64) -> Self {
        let cache = scratch.file().ok().map(|file| Arc::new(Cache::new(file, bytes_max)));
        let stores = self.stores.into_iter().map(|it| it.with_downloads(cache.clone())).collect();
        Self { stores, ..self }
    }

    /// Leaves object stores out of comparisons, because their deltas would have to be downloaded.
    /// Only for callers that restore nothing.
    pub const fn spare_object_stores(&mut self) {
        self.spares_object_stores = true;
    }

    #[must_use]
    pub fn with_meter(self, meter: &Meter) -> Self {
        let stores = self.stores.into_iter().map(|it| it.with_meter(meter)).collect();
        Self { stores, meter: meter.clone(), ..self }
    }

    /// The progress of the current read.
    #[must_use]
    pub const fn meter(&self) -> &Meter {
        &self.meter
    }

    fn is_spared(&self, index: usize) -> bool {
        self.spares_object_stores && self.stores[index].is_object_store()
    }

    /// The usable deltas of one source that overlap a range, with their sizes.
    fn deltas_of(&self, index: usize, range: RevisionRange) -> Vec<(DeltaId, u64)> {
        let findings = self.findings.lock();
        let usable = findings.deltas[index].iter().filter(|(id, bytes)| {
            range.overlaps(id) && **bytes > 0 && findings.is_usable(index, FileId::Delta(**id))
        });
        usable.map(|(id, bytes)| (*id, *bytes)).collect()
    }

    /// The revision that a pass over the deltas has reached, for progress reports.
    #[must_use]
    pub fn replayed_revision(&self) -> Option<i64> {
        self.findings.lock().replayed
    }

    /// The sources, with their original listings.
    #[must_use]
    pub fn sources(&self) -> &[ListedLocation] {
        &self.sources
    }

    /// The files that failed when they were read.
    #[must_use]
    pub fn faults(&self) -> Vec<Fault> {
        self.findings.lock().faults.clone()
    }

    /// A line for each of the first faults, and one for the rest. See [`Fault::on_host`].
    #[must_use]
    pub fn fault_lines(&self, max: usize, host: Option<&str>) -> Vec<String> {
        let faults = self.faults();
        let rest = (faults.len() > max)
            .then(|| format!("{} more files cannot be used", faults.len() - max));
        faults.iter().take(max).map(|it| it.on_host(host)).chain(rest).collect()
    }

    /// A counter that grows whenever a read rules out a file or a chain. Retrying a failed
    /// selection is useful only if it has grown.
    #[must_use]
    pub fn findings_count(&self) -> usize {
        let findings = self.findings.lock();
        let chains = findings.dead_ends.len() + findings.compared.conflicts.len();
        findings.unusable.len() + findings.foreign.len() + chains
    }

    /// All restorable states, in ascending order.
    #[must_use]
    pub fn ranges(&self) -> Vec<StateRange> {
        let mut ranges: Vec<StateRange> = Vec::new();
        for Route { manifest, state, .. } in self.routes().into_iter().rev() {
            let first = manifest.id;
            match ranges.last_mut() {
                Some(range) if range.contains(first) => range.last = range.last.max(state),
                _ => ranges.push(StateRange { first, last: state }),
            }
        }
        ranges
    }

    /// Each usable backup with the last state reachable from it, the latest backup first.
    #[must_use]
    pub fn routes(&self) -> Vec<Route<'_>> {
        let ids: BTreeSet<BackupId> = self.listed_backups().map(|backup| backup.id).collect();
        let deltas = self.usable_deltas();
        let runs = runs(&deltas);
        let route = |id| {
            let copies = self.copies(id);
            let backups = self.listed_backups().filter(|backup| backup.id == id);
            // A snapshot that differs from the cluster does so in every copy.
            if backups.clone().any(|backup| backup.differs_from_cluster) {
                return None;
            }
            let manifest = copies.iter().find_map(|(_, backup)| backup.whole())?;
            let is_verified = backups.clone().any(|backup| backup.verified.is_some());
            Some(Route {
                manifest,
                is_verified,
                state: self.restorable_to(manifest, &deltas, &runs),
            })
        };
        ids.into_iter().rev().filter_map(route).collect()
    }

    /// The best route to exactly this revision: from a verified backup if possible, then from the latest.
    #[must_use]
    pub fn route_to(&self, epoch: u64, revision: i64) -> Option<Route<'_>> {
        let routes = self.routes().into_iter().filter(|route| route.passes(epoch, revision));
        let best = routes.max_by_key(|route| (route.is_verified, route.manifest.id))?;
        let state =
            if revision == best.manifest.id.revision { best.manifest.id } else { best.state };
        Some(Route { state: BackupId { revision, ..state }, ..best })
    }

    /// Another route to the same state, if that of `route` may have API v2 keys from after `at_ms`. Writes of API v2 change no
    /// revision, so backups of one revision can differ.
    #[must_use]
    pub fn route_with_v2_keys_of(&self, route: Route<'_>, at_ms: u64) -> Option<Route<'_>> {
        // The time in a name is rounded down.
        let is_earlier = |it: &Route<'_>| (it.manifest.id.at_s + 1) * 1000 <= at_ms;
        let BackupId { epoch, revision, .. } = route.state;
        let routes = self.routes().into_iter().filter(|it| it.passes(epoch, revision));
        let best = routes.filter(is_earlier).max_by_key(|it| (it.is_verified, it.manifest.id))?;
        let has_v2 = [route.manifest, best.manifest].iter().any(|it| it.facts.v2.is_some());
        (has_v2 && !is_earlier(&route)).then_some(Route { state: route.state, ..best })
    }

    /// The route to the state of one backup, even if that has failed its verification.
    #[must_use]
    pub fn route_of(&self, id: BackupId) -> Option<Route<'_>> {
        let copies = self.copies(id);
        let manifest = copies.first()?.1.manifest.as_ref().ok()?;
        let is_verified = self.routes().iter().any(|it| it.manifest.id == id && it.is_verified);
        Some(Route { manifest, is_verified, state: id })
    }

    /// The epoch that a bare revision refers to: the latest one that began at or before it, else the first.
    #[must_use]
    pub fn epoch_of(&self, revision: i64) -> Option<u64> {
        let backups = || self.listed_backups().map(|backup| backup.id);
        let started = backups().filter(|id| id.revision <= revision).map(|id| id.epoch).max();
        started.or_else(|| backups().map(|id| id.epoch).min())
    }

    /// The latest state that is known to have been recorded, restorable or not.
    #[must_use]
    pub fn last_recorded(&self) -> Option<BackupId> {
        self.recorded_states().max()
    }

    /// The states that file names or running recorders mention, including those of damaged and deleted files.
    pub fn recorded_states(&self) -> impl Iterator<Item = BackupId> + '_ {
        let backups = self.listed_backups().map(|backup| backup.id);
        let claims = self.sources.iter().filter_map(|source| source.inventory.recorded);
        backups.chain(self.listed_deltas().map(|id| id.end)).chain(claims)
    }

    /// The last state reachable from `start`, based on the names of the deltas.
    #[must_use]
    pub fn restorable_from(&self, start: BackupId) -> BackupId {
        restorable_to(start, &self.usable_deltas())
    }

    /// The size of a route's snapshot and stored deltas. The state at its end may be larger or smaller.
    #[must_use]
    pub fn snapshot_bytes(&self, route: &Route<'_>) -> u64 {
        let deltas: Vec<_> = self.findings.lock().deltas.iter().flat_map(BTreeMap::clone).collect();
        let deltas: Vec<_> = BTreeMap::from_iter(deltas).into_iter().collect();
        route.manifest.snapshot.bytes
            + chain_bytes(route.manifest.id, &deltas, route.state.revision)
    }

    /// The level of a backup's latest verification; `None` if no copy is verified.
    #[must_use]
    pub fn verification_level(&self, id: BackupId) -> Option<VerificationLevel> {
        let copies = self.listed_backups().filter(|backup| backup.id == id);
        let results = copies.filter_map(|backup| backup.verified.as_ref());
        // An older agent drops the level when it copies a result.
        results.max_by_key(|it| (!it.level.is_unknown(), it.at_ms)).map(|it| it.level)
    }

    /// Every listed copy of every backup.
    pub fn listed_backups(&self) -> impl Iterator<Item = &Backup> + Clone {
        self.sources.iter().flat_map(|source| &source.inventory.backups)
    }

    fn listed_deltas(&self) -> impl Iterator<Item = DeltaId> + '_ {
        self.sources.iter().flat_map(|ListedLocation { inventory, .. }| {
            inventory.deltas.iter().map(|(id, _)| *id).chain(inventory.quarantined.iter().copied())
        })
    }

    fn restorable_to(&self, manifest: &Manifest, deltas: &[DeltaId], runs: &[DeltaId]) -> BackupId {
        // Backups from builds without deltas lack the checksum that deltas continue from.
        if manifest.facts.puts.is_none() {
            return manifest.id;
        }
        let state = restorable_to(manifest.id, runs);
        match self.findings.lock().dead_ends.get(&manifest.id) {
            Some(revision) if *revision < state.revision => {
                let ends = deltas.iter().map(|id| id.end).chain([manifest.id]);
                let mut ends = ends.filter(|end| end.epoch == state.epoch);
                let end = ends.find(|end| end.revision == *revision);
                end.unwrap_or(BackupId { revision: *revision, ..state })
            }
            _ => state,
        }
    }

    /// The copies of a backup that may be readable. Those that have failed a verification come last.
    pub(crate) fn copies(&self, id: BackupId) -> Vec<(usize, &Backup)> {
        let findings = self.findings.lock();
        let sources = self.sources.iter().enumerate();
        let mut copies: Vec<_> = sources
            .filter(|(index, _)| findings.is_usable(*index, FileId::Backup(id)))
            .filter_map(|(index, source)| {
                let copy = source.inventory.backups.iter().find(|backup| backup.id == id)?;
                copy.manifest.is_ok().then_some((index, copy))
            })
            .collect();
        // Two hosts may take different snapshots with one ID. An unconfirmed one must not stand in for
        // a verified one.
        if self.listed_backups().any(|it| it.id == id && it.verified.is_some()) {
            let is_confirmed =
                |it: &Backup| it.manifest.as_ref().is_ok_and(|it| it.confirmed(false).is_ok());
            copies.retain(|(_, copy)| copy.verified.is_some() || is_confirmed(copy));
        }
        copies.sort_by_key(|(_, copy)| copy.fault.is_some());
        copies
    }

    fn usable_deltas(&self) -> Vec<DeltaId> {
        self.findings.lock().usable_deltas(..).map(|(_, id)| id).collect()
    }

    /// The first revision after `after` that a usable delta continues from.
    pub(crate) fn next_delta_start(&self, epoch: u64, after: i64) -> Option<i64> {
        let deltas = self.usable_deltas().into_iter().filter(|id| id.end.epoch == epoch);
        deltas.map(|id| id.after).filter(|start| *start > after).min()
    }

    /// The usable deltas that contain a revision, in order of preference.
    fn deltas_with(&self, epoch: u64, revision: i64) -> Vec<(usize, DeltaId)> {
        let findings = self.findings.lock();
        let ending = |revision, at_s| {
            let end = BackupId { epoch, revision, at_s };
            DeltaId { end, after: i64::MIN, is_encrypted: false }
        };
        let last = revision.saturating_add(findings.delta_revisions_max);
        let near = findings.usable_deltas(ending(revision, 0)..=ending(last, u64::MAX));
        let mut found: Vec<_> = near.filter(|(_, id)| id.contains(epoch, revision)).collect();
        found.sort_by_key(|(index, id)| (*index, Reverse(id.end.revision)));
        found
    }
}

impl Route<'_> {
    /// Whether a revision lies between the backup and the state.
    fn passes(&self, epoch: u64, revision: i64) -> bool {
        self.state.epoch == epoch
            && (self.manifest.id.revision..=self.state.revision).contains(&revision)
    }
}

impl Findings {
    fn is_usable(&self, source: usize, file: FileId) -> bool {
        !self.offline.contains(&source) && !self.unusable.contains(&(source, file))
    }

    fn set_deltas(&mut self, source: usize, deltas: &[(DeltaId, u64)]) {
        let revisions = deltas.iter().map(|(id, _)| id.end.revision.saturating_sub(id.after));
        self.delta_revisions_max = revisions.fold(self.delta_revisions_max, i64::max);
        self.deltas[source] = deltas.iter().copied().collect();
    }

    fn usable_deltas(
        &self,
        range: impl RangeBounds<DeltaId> + Clone,
    ) -> impl Iterator<Item = (usize, DeltaId)> {
        self.deltas.iter().enumerate().flat_map(move |(index, deltas)| {
            let usable = deltas.range(range.clone()).filter(move |(id, bytes)| {
                **bytes > 0 && self.is_usable(index, FileId::Delta(**id))
            });
            usable.map(move |(id, _)| (index, *id))
        })
    }
}

impl StateRange {
    /// Whether a state is in the range. Times are ignored.
    #[must_use]
    pub fn contains(&self, state: BackupId) -> bool {
        state.epoch == self.first.epoch
            && (self.first.revision..=self.last.revision).contains(&state.revision)
    }
}

impl fmt::Display for StateRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last } = self;
        let time = |state: &BackupId| humantime::format_rfc3339_seconds(state.taken());
        write!(f, "epoch {}, revision {} at {}", first.epoch, first.revision, time(first))?;
        if last.revision > first.revision {
            write!(f, " up to revision {} at {}", last.revision, time(last))?;
        }
        Ok(())
    }
}

impl Fault {
    /// The text for a reader on another machine. `host` has the catalog's local directories.
    #[must_use]
    pub fn on_host(&self, host: Option<&str>) -> String {
        let host = host.filter(|_| self.location.is_absolute());
        host.map_or_else(|| self.to_string(), |host| format!("{host}:{self}"))
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.location.display(), self.reason)
    }
}
