//! Compares the deltas of all sources with each other.
//!
//! A member with corrupt data can evaluate a transaction differently, so two intact deltas can hold
//! different writes for one revision. Neither the order of the sources nor their number shows which
//! is right, because copies spread. A chain therefore ends before such a revision.

#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    fmt,
    hash::{DefaultHasher, Hash as _, Hasher as _},
    io::{self, ErrorKind},
    path::PathBuf,
};

use bucket::StoreError;
use wire::mvccpb::{KeyValue, event::EventType};

use super::{Catalog, Fault, FileId};
use crate::{delta::DeltaId, delta_stream::Item, id::BackupId, snapshot::damaged};

/// Two intact deltas that hold different writes for one revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub revision: i64,
    /// Each delta with its directory or URL.
    files: [(PathBuf, DeltaId); 2],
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
    /// The last revision that both deltas contain.
    pub(crate) fn last_shared(&self) -> i64 {
        let [(_, one), (_, other)] = &self.files;
        one.end.revision.min(other.end.revision)
    }
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [one, other] = self.files.each_ref().map(|(path, id)| path.join(id.to_string()));
        write!(
            f,
            "deltas disagree about revision {}: {} and {} hold different writes. One was probably recorded from a corrupt member, usually the one on its own host; `etcd-manager events` names outvoted members. Move the wrong file out of its directory or object store, then try again",
            self.revision,
            one.display(),
            other.display()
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
        let conflict = loop {
            let copies = self.copies_between(epoch, after, until);
            let conflict = self.compare(&copies, after, until);
            // A delta that was merged meanwhile has a replacement in the new listing.
            let current = self.copies_between(epoch, after, until);
            if current.iter().all(|copy| copies.binary_search_by_key(&order(copy), order).is_ok()) {
                break conflict;
            }
        };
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
        let (index, id) = copy;
        if !self.findings.lock().is_usable(index, FileId::Delta(id)) {
            return false;
        }
        let read = self.sources[index].store.stream_delta(id).and_then(|mut stream| {
            while let Some(item) = stream.next_item()? {
                let Item::Event(event) = item else { continue };
                let is_deletion = event.r#type() == EventType::Delete;
                let pair = event.kv.unwrap_or_default();
                visit(pair.mod_revision, row_hash(&pair, is_deletion));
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

    /// Reads each delta that overlaps another one once. Holds one hash per revision of a file.
    fn compare(&self, copies: &[DeltaCopy], after: i64, mut until: i64) -> Option<Conflict> {
        let (mut seen, mut conflict) = (BTreeMap::<i64, (u64, DeltaCopy)>::new(), None);
        for (at, &copy) in copies.iter().enumerate() {
            let (_, id) = copy;
            if id.after >= until {
                break;
            }
            seen = seen.split_off(&(id.after + 1));
            if seen.is_empty() && copies.get(at + 1).is_none_or(|(_, next)| !next.overlaps(&id)) {
                continue;
            }
            for (revision, hash) in self.revision_hashes(copy, after, until) {
                let (known, first) = *seen.entry(revision).or_insert((hash, copy));
                if known != hash {
                    let name =
                        |(index, id): DeltaCopy| (self.sources[index].store.dir().to_owned(), id);
                    conflict = Some(Conflict { revision, files: [first, copy].map(name) });
                    // A later file may still disagree about an earlier revision.
                    until = revision - 1;
                    break;
                }
            }
        }
        conflict
    }

    /// One hash for each revision of a delta in `after + 1..=until`; none if it cannot be read.
    fn revision_hashes(&self, copy: DeltaCopy, after: i64, until: i64) -> Vec<(i64, u64)> {
        let mut hashes = Vec::<(i64, u64)>::new();
        let is_intact = self.hash_rows(copy, &mut |revision, row| {
            if revision > after && revision <= until {
                let earlier = hashes.pop_if(|(last, _)| *last == revision);
                let mut hasher = DefaultHasher::new();
                (earlier, row).hash(&mut hasher);
                hashes.push((revision, hasher.finish()));
            }
        });
        if is_intact { hashes } else { Vec::new() }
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
