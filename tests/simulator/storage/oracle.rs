//! Decides what a set of files restores, without the product's listings, catalog or replay. Each
//! file is decoded once and compared with the model. A state is restorable if a true snapshot and
//! true changes lead to it.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use backup::{DeltaId, Keyring, Manifest, Revisions, UNKNOWN_TTL};
use base::Epoch;
use bytes::Bytes;
use disk::sim::SimDisk;
use prost::Message as _;

use super::keys::{KeySpace, ttl_of};
use crate::etcd::Generation;

/// The files of one location, by name.
pub(crate) type Files = BTreeMap<String, Bytes>;

/// A backup or a delta that can be read.
#[derive(Debug)]
pub(crate) struct Decoded {
    /// The name of the delta or of the snapshot.
    pub(crate) name: String,
    pub(crate) is_backup: bool,
    pub(crate) revisions: Revisions,
    /// The revisions that differ from the model.
    pub(crate) wrong: Vec<Revisions>,
}

#[derive(Default)]
pub(crate) struct Oracle {
    /// By name and checksum of the content. `None` for a damaged file.
    decoded: BTreeMap<(String, u32), Option<Arc<Decoded>>>,
    /// The epoch, revision and lease of each put that was recorded without its lease's TTL.
    pub(crate) lacking_ttls: Vec<(u64, i64, i64)>,
}

type Models = BTreeMap<Epoch, Generation>;

impl Oracle {
    pub(crate) fn read(
        &mut self,
        files: &Files,
        key: &Keyring,
        models: &Models,
    ) -> Vec<Arc<Decoded>> {
        let mut found = Vec::new();
        for (name, content) in files {
            let is_snapshot = name.trim_end_matches(".age").ends_with(".db.zst");
            let manifest = name.split_once('.').filter(|_| is_snapshot);
            let manifest = manifest.and_then(|(id, _)| files.get(&format!("{id}.json")));
            let checksum =
                crc32c::crc32c_append(manifest.map_or(0, |it| crc32c::crc32c(it)), content);
            let decoded = self.decoded.entry((name.clone(), checksum)).or_insert_with(|| {
                let decoded = match manifest {
                    Some(manifest) => read_backup(name, manifest, content, key, models),
                    None => read_delta(name, content, key, models, &mut self.lacking_ttls),
                };
                decoded.map(Arc::new)
            });
            found.extend(decoded.clone());
        }
        found
    }
}

fn unpack(name: &str, content: &[u8], key: &Keyring) -> Option<Vec<u8>> {
    let decrypted =
        if name.ends_with(".age") { Some(key.decrypt_bytes(content).ok()?) } else { None };
    zstd::decode_all(decrypted.as_deref().unwrap_or(content)).ok()
}

fn read_backup(
    name: &str,
    manifest: &[u8],
    content: &[u8],
    key: &Keyring,
    models: &Models,
) -> Option<Decoded> {
    let manifest = disk::without_checksum(manifest.to_vec(), name.as_ref()).ok()?;
    let Manifest { id, stored, .. } = serde_json::from_slice(&manifest).ok()?;
    let snapshot =
        unpack(name, content, key).filter(|_| stored.sha256 == backup::binary_digest(content))?;
    let (disk, path) = (SimDisk::new(), Path::new("/snapshot"));
    disk::replace(&disk, path, &snapshot).unwrap();
    let (found, model) = (KeySpace::read(&disk, path).ok()?, models.get(&Epoch::new(id.epoch))?);
    let revisions = Revisions { epoch: id.epoch, first: id.revision, last: id.revision };
    let wrong = Vec::from_iter(model.keys.difference(id.revision, &found).map(|_| revisions));
    Some(Decoded { name: name.to_owned(), is_backup: true, revisions, wrong })
}

fn read_delta(
    name: &str,
    content: &[u8],
    key: &Keyring,
    models: &Models,
    lacking_ttls: &mut Vec<(u64, i64, i64)>,
) -> Option<Decoded> {
    let DeltaId { end, after, .. } = name.parse().ok()?;
    let content = unpack(name, content, key)?;
    let (message, digest) = content.split_last_chunk::<32>()?;
    let is_intact = backup::binary_digest(message) == base::hex(digest);
    let delta = wire::backuppb::Delta::decode(message).ok().filter(|_| is_intact)?;
    let (epoch, model) = (end.epoch, &models.get(&Epoch::new(end.epoch))?.keys);
    let mut changes = BTreeMap::<i64, Vec<_>>::new();
    for part in &delta.parts {
        for pair in part.events.iter().filter_map(|it| it.kv.as_ref()) {
            changes.entry(pair.mod_revision).or_default().push(pair);
            let granted = part.leases.iter().find(|it| it.id == pair.lease);
            match granted.map(|it| it.ttl).filter(|it| *it != UNKNOWN_TTL) {
                _ if pair.lease == 0 => {}
                None => lacking_ttls.push((epoch, pair.mod_revision, pair.lease)),
                Some(ttl) => assert!(
                    ttl == ttl_of(pair.lease) || model.unknown_ttls.contains(&pair.lease),
                    "invariant 1: {name} has the TTL {ttl} for lease {}",
                    pair.lease
                ),
            }
        }
    }
    let is_wrong = |revision: &i64| {
        let start = model.rows.partition_point(|it| it.pair.mod_revision < *revision);
        let rows = model.rows[start..].iter().map(|it| &it.pair);
        let rows = rows.take_while(|it| it.mod_revision == *revision);
        changes.get(revision).is_none_or(|it| !rows.eq(it.iter().copied()))
    };
    let wrong = (after + 1..=end.revision).filter(is_wrong);
    Some(Decoded {
        name: name.to_owned(),
        is_backup: false,
        revisions: Revisions { epoch, first: after + 1, last: end.revision },
        wrong: wrong.map(|it| Revisions { epoch, first: it, last: it }).collect(),
    })
}

/// The true parts of these files, each with whether it is a backup.
pub(crate) fn true_parts(files: &[Arc<Decoded>]) -> impl Iterator<Item = (bool, Revisions)> {
    files.iter().flat_map(|file| {
        Revisions::without(&[file.revisions], &file.wrong)
            .into_iter()
            .map(|it| (file.is_backup, it))
    })
}

/// The states that these parts restore, the earliest first.
pub(crate) fn restorable(parts: impl Iterator<Item = (bool, Revisions)>) -> Vec<Revisions> {
    // A backup serves each delta that reaches beyond it, so the order is by the last revision.
    let mut parts = Vec::from_iter(parts);
    parts.sort_by_key(|(is_backup, it)| (it.epoch, it.last, !is_backup));
    let mut ranges = Vec::<Revisions>::new();
    for (is_backup, part) in parts {
        let touches = |it: &Revisions| it.epoch == part.epoch && it.last + 1 >= part.first;
        match ranges.iter().position(touches) {
            Some(at) => {
                ranges.truncate(at + 1);
                ranges[at].last = part.last;
            }
            None => ranges.extend(is_backup.then_some(part)),
        }
    }
    ranges
}
