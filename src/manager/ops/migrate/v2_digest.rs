//! A digest of the API v2 keys that a cut-over copied, which reveals later writes to the source.
//!
//! It stays in the state file after the migration, so it holds neither names nor values.

use std::{collections::BTreeMap, path::Path};

use base::v2::{V2Keys, V2Node};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::restore::prefix::plan::Tally;

/// The expiry time of permanent keys, users and roles.
const NEVER: i64 = i64::MAX;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct V2Digest {
    /// Whether the keys came from a member's files. A listing has fewer, so the two cannot be compared.
    pub(super) is_from_files: bool,
    /// The highest `modifiedIndex`.
    index: u64,
    /// One hash per expiry time in nanoseconds, so that expired keys can be left out of a comparison.
    hashes: BTreeMap<i64, String>,
}

impl V2Digest {
    pub(super) fn of(keys: &V2Keys, is_from_files: bool) -> Self {
        let index = keys.nodes.iter().map(|node| node.modified_index).max().unwrap_or_default();
        Self { is_from_files, index, hashes: hashes(keys) }
    }

    pub(super) fn has_keys(&self) -> bool {
        !self.hashes.is_empty()
    }

    /// Describes the clients' changes since the digest. Keys that were due by `now_ns` also expire in the new cluster, and do not count.
    pub(super) fn change(&self, keys: &V2Keys, now_ns: i64) -> Option<String> {
        if self.hashes.range(now_ns..).eq(hashes(keys).range(now_ns..)) {
            return None;
        }
        let (index, mut written) = (self.index, Tally::default());
        let later = keys.nodes.iter().filter(|node| node.modified_index > index);
        later.for_each(|node| written.add(node.key.as_bytes()));
        Some(if written.count == 0 {
            "API v2 keys were deleted, or v2 users or a directory's TTL changed".to_owned()
        } else {
            let examples = written.examples.join(", ");
            format!("API v2 keys changed after v2 index {index}, including {examples}")
        })
    }
}

fn hashes(keys: &V2Keys) -> BTreeMap<i64, String> {
    let nodes: BTreeMap<&Path, &V2Node> =
        keys.nodes.iter().map(|node| (Path::new(&node.key), node)).collect();
    let expiring = nodes.iter().map(|(path, node)| {
        let expiry = path.ancestors().filter_map(|it| nodes.get(it)?.expires_ns).min();
        (expiry.unwrap_or(NEVER), *node)
    });
    let mut hashes: BTreeMap<i64, Sha256> = BTreeMap::new();
    for (expiry, node) in expiring.chain(keys.auth.iter().map(|node| (NEVER, node))) {
        // This type always serialises.
        hashes.entry(expiry).or_default().update(serde_json::to_vec(node).unwrap_or_default());
    }
    hashes.into_iter().map(|(expiry, hash)| (expiry, base::hex(&hash.finalize()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(nodes: &[(&str, u64, Option<i64>)]) -> V2Keys {
        let nodes = nodes.iter().map(|&(key, modified_index, expires_ns)| V2Node {
            key: key.to_owned(),
            value: None,
            created_index: 1,
            modified_index,
            expires_ns,
        });
        V2Keys { nodes: nodes.collect(), ..V2Keys::default() }
    }

    #[test]
    fn every_change_except_an_expiry_is_found() {
        let all @ [directory, inner, plain] =
            [("/d", 4, Some(50)), ("/d/x", 5, None), ("/k", 9, None)];
        let digest = V2Digest::of(&keys(&all), true);
        for (nodes, now_ns, is_changed) in [
            (&all[..], 0, false),
            (&all[..], 60, false),
            (&[plain][..], 60, false),
            (&[plain][..], 0, true),
            (&[directory, inner][..], 60, true),
            (&[("/d", 4, Some(90)), inner, plain][..], 60, true),
            (&[directory, inner, ("/k", 10, None)][..], 0, true),
        ] {
            assert_eq!(digest.change(&keys(nodes), now_ns).is_some(), is_changed, "{nodes:?}");
        }
        let with_user = V2Keys { auth: keys(&[("/users/u", 10, None)]).nodes, ..keys(&all) };
        assert!(digest.change(&with_user, 0).is_some());
    }
}
