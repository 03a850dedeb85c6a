//! Digests of the events in a range of revisions. They do not depend on how the events are divided
//! into files, or on their times, compression and encryption.

use std::{collections::BTreeMap, io};

use bolt::checksum::Sha256;
use wire::mvccpb::{Event, KeyValue};

use super::Catalog;
use crate::{
    delta::{DeltaId, is_deletion, revision_of},
    delta_stream::Item,
    inventory::ListedLocation,
    packed_delta::PackedDelta,
    store::Store,
};

/// Must grow with any change to the hashed bytes. Digests of other versions are never compared.
pub const DIGEST_VERSION: u32 = 1;

/// A SHA-256.
pub type Digest = [u8; 32];

/// The revisions `after + 1..=until` of an epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RevisionRange {
    pub epoch: u64,
    pub after: i64,
    pub until: i64,
}

impl RevisionRange {
    pub(super) const fn overlaps(&self, id: &DeltaId) -> bool {
        id.end.epoch == self.epoch && id.after < self.until && self.after < id.end.revision
    }
}

impl Store {
    /// The digest of a range. `None` unless intact deltas cover all of it and agree with each other.
    pub fn digest(&self, range: RevisionRange) -> io::Result<Option<Digest>> {
        let catalog = Catalog::new(vec![ListedLocation::with_backups(self.clone(), Vec::new())?]);
        Ok(SourceDigests::new(&catalog, 0).compute(range))
    }
}

impl PackedDelta {
    /// The digest of the events whose revisions `other` has too.
    pub(crate) fn digest_within(&self, other: DeltaId) -> io::Result<Digest> {
        let (mut stream, mut hash) = (self.stream()?, Sha256::default());
        while let Some(item) = stream.next_item()? {
            if let Item::Event(event) = item
                && other.contains(other.end.epoch, revision_of(&event))
            {
                add_event(&mut hash, event);
            }
        }
        Ok(hash.digest())
    }
}

/// Reads the deltas of one source for ascending ranges, each file at most once.
pub(super) struct SourceDigests<'a> {
    catalog: &'a Catalog,
    pub(super) index: usize,
    /// One digest for each revision of a file; none if it cannot be read.
    files: BTreeMap<DeltaId, Vec<Digest>>,
}

impl<'a> SourceDigests<'a> {
    pub(super) const fn new(catalog: &'a Catalog, index: usize) -> Self {
        Self { catalog, index, files: BTreeMap::new() }
    }

    /// Asks the source's agent, and reads the files only if that gives no digest.
    pub(super) fn obtain(&mut self, range: RevisionRange) -> Option<Digest> {
        let agent = self.catalog.stores[self.index].agent();
        agent.and_then(|it| it.digest(range)).or_else(|| self.compute(range))
    }

    /// Reads the files. The result is that of [`Store::digest`].
    pub(super) fn compute(&mut self, range: RevisionRange) -> Option<Digest> {
        self.load(range);
        let mut all: Vec<_> = self.revisions(range).map(|(at, digest, _)| (at, digest)).collect();
        all.sort_unstable();
        all.dedup();
        let is_exact = all.iter().map(|(at, _)| at - 1).eq(range.after..range.until);
        let mut hash = Sha256::default();
        all.iter().for_each(|(_, digest)| hash.update(*digest));
        is_exact.then(|| hash.digest())
    }

    /// The revisions that [`Self::compute`] has read, each with its digest and its file.
    pub(super) fn revisions(
        &self,
        range: RevisionRange,
    ) -> impl Iterator<Item = (i64, &Digest, &DeltaId)> {
        let all = self.files.iter().flat_map(|(id, digests)| {
            digests.iter().zip(id.after + 1..).map(move |(digest, at)| (at, digest, id))
        });
        all.filter(move |(at, ..)| range.after < *at && *at <= range.until)
    }

    fn load(&mut self, range: RevisionRange) {
        self.files.retain(|id, _| range.overlaps(id));
        loop {
            let mut unread = self.catalog.deltas_of(self.index, range);
            unread.retain(|(id, _)| !self.files.contains_key(id));
            if unread.is_empty() {
                return;
            }
            for (at, (id, _)) in unread.iter().enumerate() {
                self.catalog.stores[self.index].read_ahead(unread[at..].iter().copied());
                let digests = self.read(*id);
                // A delta that was merged meanwhile has a replacement in the new listing.
                if self.files.entry(*id).or_insert(digests).is_empty() {
                    break;
                }
            }
        }
    }

    fn read(&self, id: DeltaId) -> Vec<Digest> {
        let (mut digests, mut hash, mut revision) = (Vec::new(), Sha256::default(), id.after + 1);
        // The revisions of an intact delta are consecutive.
        let is_intact = self.catalog.visit_events((self.index, id), &mut |event| {
            if revision_of(&event) != revision {
                revision = revision_of(&event);
                digests.push(std::mem::take(&mut hash).digest());
            }
            add_event(&mut hash, event);
        });
        digests.push(hash.digest());
        if is_intact { digests } else { Vec::new() }
    }
}

/// A deletion is its revision and key alone, as in a snapshot.
fn add_event(hash: &mut Sha256, event: Event) {
    let is_deletion = is_deletion(&event);
    let KeyValue { key, value, lease, create_revision, mod_revision, version } =
        event.kv.unwrap_or_default();
    let length = |bytes: &[u8]| (bytes.len() as u64).cast_signed();
    hash.update(
        [mod_revision, is_deletion.into(), length(&key)].map(i64::to_be_bytes).as_flattened(),
    );
    hash.update(&key);
    if !is_deletion {
        hash.update(
            [create_revision, version, lease, length(&value)].map(i64::to_be_bytes).as_flattened(),
        );
        hash.update(&value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashed_bytes_match_the_version() {
        let (key, value, mut hash) = ("k".into(), "vv".into(), Sha256::default());
        let pair =
            KeyValue { key, value, create_revision: 3, mod_revision: 7, version: 4, lease: 5 };
        for r#type in [0, 1] {
            add_event(&mut hash, Event { r#type, kv: Some(pair.clone()), prev_kv: None });
        }
        let expected = "5a639fe1b8c93d069c4ea708e9e61536c1d2874dbe6c663640aff20ad47e8977";
        assert_eq!((DIGEST_VERSION, &*base::hex(&hash.digest())), (1, expected));
    }
}
