//! Compares the deltas of all sources with each other.
//!
//! A member with corrupt data can evaluate a transaction differently, so two intact deltas can hold
//! different writes for one revision. Neither the order of the sources nor their number shows which
//! is right, because copies spread. A chain therefore ends before such a revision.
//!
//! Hosts return digests of ranges. Their files are downloaded only to locate a difference.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, ErrorKind},
    panic::resume_unwind,
    path::PathBuf,
    thread,
};

use bucket::StoreError;
use wire::mvccpb::{Event, KeyValue, event::EventType};

use super::{Catalog, Fault, FileId, RevisionRange, digest::SourceDigests};
use crate::{chain::runs, delta::DeltaId, id::BackupId, snapshot::damaged};

/// A range ends with the delta that reaches one of these limits. They bound the time of a call, the
/// memory for digests, and the download that locates a difference.
const RANGE_BYTES: u64 = 64 << 20;
const RANGE_REVISIONS: i64 = 100_000;

/// Two intact deltas that hold different writes for one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub revision: i64,
    /// Each delta with its directory or URL.
    pub(crate) files: [(PathBuf, DeltaId); 2],
}

/// The results of earlier comparisons.
#[derive(Debug, Default)]
pub(super) struct Compared {
    /// The epoch, the revision before a range without conflicts, and the last revision of it.
    agreed: Vec<(u64, i64, i64)>,
    /// By epoch and revision.
    pub(super) conflicts: BTreeMap<(u64, i64), Conflict>,
}

/// A delta, and the index of its source.
pub(crate) type DeltaCopy = (usize, DeltaId);

impl Conflict {
    pub(crate) const fn epoch(&self) -> u64 {
        self.files[0].1.end.epoch
    }

    /// The first sentence of its description, without the advice.
    pub(crate) fn summary(&self) -> String {
        let [one, other] = self.files.each_ref().map(|(path, id)| path.join(id.to_string()));
        let (revision, one, other) = (self.revision, one.display(), other.display());
        format!(
            "deltas disagree about revision {revision}: {one} and {other} hold different writes"
        )
    }

    /// The last revision that both deltas contain.
    pub(crate) fn last_shared(&self) -> i64 {
        let [(_, one), (_, other)] = &self.files;
        one.end.revision.min(other.end.revision)
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}. One was probably recorded from a corrupt member, usually the one on its own host; `etcd-manager events` names outvoted members. Move the wrong file out of its directory or object store, then try again",
            self.summary()
        )
    }
}

impl From<Conflict> for io::Error {
    fn from(conflict: Conflict) -> Self {
        damaged(conflict.to_string())
    }
}

impl Catalog {
    /// Finds the first revision in `after + 1..=until` about which two deltas disagree, and records
    /// it as a fault. Copies that cannot be read are left out of the comparison.
    #[must_use]
    pub fn first_conflict(&self, epoch: u64, after: i64, until: i64) -> Option<Conflict> {
        let after = self.findings.lock().compared.skip_agreed(epoch, after);
        if after >= until {
            return None;
        }
        let known = self.findings.lock().compared.conflicts.get(&(epoch, after + 1)).cloned();
        if known.is_some() {
            return known;
        }
        let conflict = self.compare(RevisionRange { epoch, after, until });
        let mut findings = self.findings.lock();
        let agreed = conflict.as_ref().map_or(until, |it| it.revision - 1);
        findings.compared.agreed.push((epoch, after, agreed));
        let conflict = conflict?;
        if findings
            .compared
            .conflicts
            .insert((epoch, conflict.revision), conflict.clone())
            .is_none()
        {
            let [(location, id), _] = conflict.files.clone();
            let (file, reason) = (FileId::Delta(id), conflict.to_string());
            // Reports show only the first faults, and this one needs a decision.
            let at = findings.compared.conflicts.len() - 1;
            let fault = Fault { location, file, is_damage: true, needs_key: false, reason };
            findings.faults.insert(at, fault);
        }
        Some(conflict)
    }

    /// The last revision, at most `until`, that the listed deltas lead to from `after` without a
    /// gap or a conflict.
    pub(crate) fn agreed_restorable_to(&self, epoch: u64, after: i64, until: i64) -> i64 {
        let restorable_to = self.restorable_from(BackupId { epoch, revision: after, at_s: 0 });
        let until = until.min(restorable_to.revision);
        self.first_conflict(epoch, after, until).map_or(until, |it| it.revision - 1)
    }

    /// The usable deltas with a revision in `after + 1..=until`, ordered by their first revision.
    pub(crate) fn copies_between(&self, epoch: u64, after: i64, until: i64) -> Vec<DeltaCopy> {
        let end = BackupId { epoch, revision: until, at_s: 0 };
        let range = DeltaId { end, after, is_encrypted: false };
        let mut copies: Vec<_> =
            self.findings.lock().usable_deltas(..).filter(|(_, id)| id.overlaps(&range)).collect();
        copies.sort_unstable_by_key(order);
        copies
    }

    /// Visits the revision and the [`row_hash`] of each event in a delta. Returns `false` if the
    /// delta cannot be read to its verified end; the visited values must then be discarded.
    pub(crate) fn hash_rows(&self, copy: DeltaCopy, visit: &mut dyn FnMut(i64, u64)) -> bool {
        self.visit_events(copy, &mut |event| {
            let is_deletion = event.r#type() == EventType::Delete;
            let pair = event.kv.unwrap_or_default();
            visit(pair.mod_revision, row_hash(&pair, is_deletion));
        })
    }

    /// Like [`Self::hash_rows`], with the events themselves.
    pub(super) fn visit_events(&self, copy: DeltaCopy, visit: &mut dyn FnMut(Event)) -> bool {
        let (index, id) = copy;
        if !self.findings.lock().is_usable(index, FileId::Delta(id)) {
            return false;
        }
        let read = self.stores[index].stream_delta(id).and_then(|mut stream| {
            while let Some(event) = stream.next_event()? {
                visit(event);
            }
            Ok(())
        });
        // Damage and missing keys are reported only if a chain needs this copy.
        if let Err(error) = &read
            && (error.kind() == ErrorKind::NotFound || StoreError::caused(error))
        {
            self.note_fault(index, FileId::Delta(id), error);
        }
        read.is_ok()
    }

    fn compare(&self, whole: RevisionRange) -> Option<Conflict> {
        let compared = (0..self.sources.len()).filter(|index| !self.is_spared(*index));
        let mut sources: Vec<_> = compared.map(|index| SourceDigests::new(self, index)).collect();
        let ranges = self.split(whole);
        self.meter.start("comparing copies", ranges.iter().map(|(_, bytes)| bytes).sum());
        ranges.into_iter().find_map(|(range, bytes)| {
            let conflict = self.compare_range(&mut sources, range);
            self.meter.add(bytes);
            conflict
        })
    }

    /// Ranges that each source lists completely or not at all, with the size of one copy.
    fn split(&self, whole: RevisionRange) -> Vec<(RevisionRange, u64)> {
        let mut ends = BTreeSet::new();
        for index in 0..self.sources.len() {
            let deltas: Vec<_> = self.deltas_of(index, whole).iter().map(|(id, _)| *id).collect();
            let bounds = runs(&deltas).into_iter().flat_map(|run| [run.after, run.end.revision]);
            ends.extend(bounds.map(|end| end.clamp(whole.after, whole.until)));
        }
        let mut ranges = Vec::new();
        for (&after, &until) in ends.iter().zip(ends.iter().skip(1)) {
            let (mut rest, mut total) = (RevisionRange { after, until, ..whole }, 0);
            for (_, id, bytes) in self.preferred_chain(rest) {
                let end = id.end.revision;
                total += bytes;
                if end < until && (total >= RANGE_BYTES || end - rest.after >= RANGE_REVISIONS) {
                    ranges.push((RevisionRange { until: end, ..rest }, total));
                    (rest.after, total) = (end, 0);
                }
            }
            ranges.push((rest, total));
        }
        ranges
    }

    fn compare_range(
        &self,
        sources: &mut [SourceDigests<'_>],
        range: RevisionRange,
    ) -> Option<Conflict> {
        let (mut holders, mut deltas) = (Vec::new(), Vec::new());
        for source in sources {
            let own = self.deltas_of(source.index, range);
            holders.extend((!own.is_empty()).then_some(source));
            deltas.extend(own);
        }
        deltas.sort_unstable();
        if !deltas.windows(2).any(|pair| pair[0].0.overlaps(&pair[1].0)) {
            return None;
        }
        let digests: Vec<_> = thread::scope(|scope| {
            let calls: Vec<_> =
                holders.iter_mut().map(|it| scope.spawn(move || it.obtain(range))).collect();
            calls
                .into_iter()
                .map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)))
                .collect()
        });
        // A source without a digest has been read, and may have some of the revisions.
        let mut holders: Vec<_> = holders.into_iter().zip(digests).collect();
        holders.retain(|(it, digest)| digest.is_some() || it.revisions(range).next().is_some());
        if holders.iter().all(|(_, digest)| digest.is_some() && *digest == holders[0].1) {
            return None;
        }
        let (mut read, mut all) = (BTreeSet::new(), Vec::new());
        for (source, digest) in &mut holders {
            // One copy stands for all with the same digest.
            if digest.is_none_or(|it| !read.contains(&it)) {
                read.extend(source.compute(range));
                let index = source.index;
                all.extend(source.revisions(range).map(|(at, digest, id)| (at, digest, index, id)));
            }
        }
        all.sort_by_key(|(revision, ..)| *revision);
        let pair = all.windows(2).find(|pair| pair[0].0 == pair[1].0 && pair[0].1 != pair[1].1)?;
        let files =
            [pair[0], pair[1]].map(|(.., index, id)| (self.stores[index].dir().to_owned(), *id));
        Some(Conflict { revision: pair[0].0, files })
    }
}

impl Compared {
    /// The last revision up to which everything after `after` is known to agree.
    fn skip_agreed(&self, epoch: u64, mut after: i64) -> i64 {
        while let Some((.., end)) = self
            .agreed
            .iter()
            .find(|(of, start, end)| *of == epoch && (*start..*end).contains(&after))
        {
            after = *end;
        }
        after
    }
}

/// Identifies a write within this process. A deletion is its key alone, as in a snapshot.
pub(crate) fn row_hash(pair: &KeyValue, is_deletion: bool) -> u64 {
    let mut hasher = DefaultHasher::new();
    let put = (&pair.value, pair.lease, pair.create_revision, pair.version);
    (&pair.key, (!is_deletion).then_some(put)).hash(&mut hasher);
    hasher.finish()
}

const fn order(copy: &DeltaCopy) -> (i64, DeltaCopy) {
    (copy.1.after, *copy)
}
