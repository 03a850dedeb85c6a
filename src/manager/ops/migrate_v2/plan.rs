//! The decisions of `migrate-v2`: the v3 form of each v2 key, and what happens to it. Pure.

use std::collections::BTreeMap;

use base::v2::V2Node;
use bytes::Bytes;
use serde::Serialize;

use crate::{catalog::key_text::key_count, restore::prefix::plan::Tally};

/// A lease may end this much earlier than its v2 key, because etcd reports whole seconds.
const LEASE_TOLERANCE_S: i64 = 2;

/// A v2 key that has a value, and its form in v3.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Pair {
    pub(super) v2_key: String,
    pub(super) key: Bytes,
    pub(super) value: Bytes,
    /// The v2 key's `modifiedIndex`.
    pub(super) index: u64,
    /// The last v2 index at which the key or one of its directories was modified.
    pub(super) changed_at: u64,
    /// The earliest expiry of the key and its directories.
    pub(super) expires_ms: Option<u64>,
}

/// The v3 key that has the name of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Existing {
    pub(super) has_same_value: bool,
    pub(super) mod_revision: i64,
    /// The seconds that its lease has left. `None` if it has no lease.
    pub(super) ttl: Option<i64>,
}

/// The operator's choices.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Policy {
    pub(super) overwrite: bool,
    pub(super) copied_at: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Overwrite {
        mod_revision: i64,
    },
    /// The v3 key is an exact copy.
    Unchanged,
    /// An earlier run copied the key, and v3 clients have changed the copy since.
    ChangedInV3,
    /// Likewise, but they have deleted it.
    DeletedInV3,
    Expired,
    Conflict,
}

/// The v2 keys by action.
#[derive(Debug, Default, Serialize)]
pub(super) struct Summary {
    pub(super) create: Tally,
    pub(super) overwrite: Tally,
    pub(super) unchanged: Tally,
    pub(super) changed_in_v3: Tally,
    pub(super) deleted_in_v3: Tally,
    pub(super) expired: Tally,
    pub(super) conflicts: Tally,
}

impl Summary {
    pub(super) fn of(pairs: &[Pair], actions: &[Action]) -> Self {
        let mut summary = Self::default();
        for (pair, action) in pairs.iter().zip(actions) {
            let tally = match action {
                Action::Create => &mut summary.create,
                Action::Overwrite { .. } => &mut summary.overwrite,
                Action::Unchanged => &mut summary.unchanged,
                Action::ChangedInV3 => &mut summary.changed_in_v3,
                Action::DeletedInV3 => &mut summary.deleted_in_v3,
                Action::Expired => &mut summary.expired,
                Action::Conflict => &mut summary.conflicts,
            };
            tally.add(&pair.key);
        }
        summary
    }

    /// Whether too few exact copies show that the earlier run used this prefix. A v3 key that only has
    /// a copy's name may be unrelated, and a few values may match by chance.
    pub(super) const fn is_prefix_doubtful(&self) -> bool {
        let assumed = self.changed_in_v3.count + self.deleted_in_v3.count;
        assumed > 0 && assumed >= self.unchanged.count
    }
}

/// The keys among `nodes`, in the order of their v3 names.
pub(super) fn pairs(nodes: &[V2Node], prefix: &[u8]) -> Vec<Pair> {
    let prefix = prefix.strip_suffix(b"/").unwrap_or(prefix);
    let directories = nodes.iter().filter(|node| node.value.is_none());
    let directories: BTreeMap<&str, &V2Node> =
        directories.map(|it| (it.key.as_str(), it)).collect();
    let pair = |node: &V2Node| {
        let above = ancestors(&node.key).filter_map(|path| directories.get(path).copied());
        let path: Vec<&V2Node> = above.chain([node]).collect();
        let expires_ns = path.iter().filter_map(|it| it.expires_ns).min();
        Some(Pair {
            v2_key: node.key.clone(),
            key: [prefix, node.key.as_bytes()].concat().into(),
            value: node.value.clone()?.into(),
            index: node.modified_index,
            changed_at: path.iter().map(|it| it.modified_index).max()?,
            expires_ms: expires_ns.map(|ns| u64::try_from(ns).unwrap_or(0).div_ceil(1_000_000)),
        })
    };
    let mut pairs: Vec<Pair> = nodes.iter().filter_map(pair).collect();
    pairs.sort_by(|one, other| one.key.cmp(&other.key));
    pairs
}

/// The keys and directories that a client has written after the v2 index `since`.
pub(super) fn written_since(nodes: &[V2Node], since: u64) -> Tally {
    let mut written = Tally::default();
    let newer = nodes.iter().filter(|node| node.modified_index > since);
    newer.for_each(|node| written.add(node.key.as_bytes()));
    written
}

/// The keys of `before` that a client has deleted. A key with a TTL may have expired instead.
pub(super) fn deleted_since<'a>(
    before: &'a [Pair],
    now: &'a [Pair],
) -> impl Iterator<Item = &'a Pair> {
    let is_gone = |pair: &Pair| now.binary_search_by(|it| it.key.cmp(&pair.key)).is_err();
    before.iter().filter(move |pair| pair.expires_ms.is_none() && is_gone(pair))
}

/// The paths of the directories that contain `key`. The root is the empty string.
pub(super) fn ancestors(key: &str) -> impl Iterator<Item = &str> {
    key.match_indices('/').filter_map(|(at, _)| key.get(..at))
}

/// Rounds up, so that a lease does not end before its v2 key.
pub(super) fn seconds_until(expires_ms: u64, now_ms: u64) -> i64 {
    i64::try_from(expires_ms.saturating_sub(now_ms).div_ceil(1000)).unwrap_or(i64::MAX)
}

pub(super) fn decide(
    pair: &Pair,
    existing: Option<Existing>,
    policy: Policy,
    now_ms: u64,
) -> Action {
    let ttl = pair.expires_ms.map(|at| seconds_until(at, now_ms));
    // A new leader renews all leases, so a longer one is still a copy.
    let lives_as_long = |existing: Existing| match (ttl, existing.ttl) {
        (Some(v2), Some(v3)) => v3.saturating_add(LEASE_TOLERANCE_S) >= v2,
        (v2, v3) => v2 == v3,
    };
    let was_copied = Some(pair.changed_at) <= policy.copied_at;
    match existing {
        _ if ttl == Some(0) => Action::Expired,
        Some(it) if it.has_same_value && lives_as_long(it) => Action::Unchanged,
        Some(_) if was_copied => Action::ChangedInV3,
        None if was_copied => Action::DeletedInV3,
        None => Action::Create,
        Some(it) if policy.overwrite => Action::Overwrite { mod_revision: it.mod_revision },
        Some(_) => Action::Conflict,
    }
}

/// The keys that may be deleted: those that have been copied, and were still the same after the backup.
pub(super) fn deletable<'a>(
    pairs: &'a [Pair],
    actions: &[Action],
    saved: &[Pair],
) -> Vec<&'a Pair> {
    let is_saved = |pair: &Pair| {
        saved.binary_search_by(|it| it.key.cmp(&pair.key)).is_ok_and(|at| saved[at] == *pair)
    };
    let copied = pairs.iter().zip(actions).filter(|(pair, action)| {
        matches!(action, Action::Unchanged | Action::ChangedInV3 | Action::DeletedInV3)
            && is_saved(pair)
    });
    copied.map(|(pair, _)| pair).collect()
}

/// For example `7 keys (/a, /b, /c, /d, /e, ...)`.
pub(super) fn listed(tally: &Tally) -> String {
    let more = if tally.count > tally.examples.len() as u64 { ", ..." } else { "" };
    format!("{} ({}{more})", key_count(tally.count), tally.examples.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(key: &str, value: Option<&str>, index: u64, expires_ms: Option<u64>) -> V2Node {
        let (key, value) = (key.to_owned(), value.map(str::to_owned));
        let expires_ns = expires_ms.map(|ms| ms.cast_signed() * 1_000_000);
        V2Node { key, value, created_index: 1, modified_index: index, expires_ns }
    }

    fn pair(index: u64, expires_ms: Option<u64>) -> Pair {
        pairs(&[node("/k", Some("v"), index, expires_ms)], b"").remove(0)
    }

    #[test]
    fn a_key_inherits_the_expiry_and_the_changes_of_its_directories() {
        let nodes = [
            node("/d", None, 9, Some(5000)),
            node("/d/e", None, 2, None),
            node("/d/e/_k", Some("1"), 3, Some(8000)),
            node("/d-x", Some("2"), 4, None),
        ];
        for prefix in ["/p", "/p/"] {
            let found = pairs(&nodes, prefix.as_bytes());
            let found: Vec<_> =
                found.iter().map(|it| (&it.key[..], it.changed_at, it.expires_ms)).collect();
            assert_eq!(found, [(&b"/p/d-x"[..], 4, None), (&b"/p/d/e/_k"[..], 9, Some(5000))]);
        }
    }

    #[test]
    fn a_copy_must_have_the_value_and_the_lifetime() {
        for (expires_ms, has_same_value, ttl, expected) in [
            (None, true, None, Action::Unchanged),
            (None, false, None, Action::Conflict),
            (None, true, Some(60), Action::Conflict),
            (Some(61_000), true, None, Action::Conflict),
            (Some(61_000), true, Some(59), Action::Unchanged),
            (Some(61_000), true, Some(600), Action::Unchanged),
            (Some(61_000), true, Some(30), Action::Conflict),
            (Some(1000), false, None, Action::Expired),
        ] {
            let existing = Some(Existing { has_same_value, mod_revision: 7, ttl });
            let action = decide(&pair(5, expires_ms), existing, Policy::default(), 1000);
            assert_eq!(action, expected, "{expires_ms:?} {existing:?}");
        }
    }

    #[test]
    fn an_earlier_copy_counts_only_for_keys_that_have_not_changed_since() {
        let different = Some(Existing { has_same_value: false, mod_revision: 7, ttl: None });
        let policy = Policy { overwrite: true, copied_at: Some(5) };
        let action = |index, existing| decide(&pair(index, None), existing, policy, 0);
        assert_eq!(
            [action(5, None), action(5, different)],
            [Action::DeletedInV3, Action::ChangedInV3]
        );
        assert_eq!(action(6, None), Action::Create);
        assert_eq!(action(6, different), Action::Overwrite { mod_revision: 7 });
    }

    #[test]
    fn only_a_majority_of_exact_copies_confirms_the_prefix() {
        use Action::{ChangedInV3, Create, DeletedInV3, Unchanged};
        let is_doubtful = |actions: &[Action]| {
            Summary::of(&vec![pair(5, None); actions.len()], actions).is_prefix_doubtful()
        };
        assert!(is_doubtful(&[ChangedInV3]));
        assert!(is_doubtful(&[Unchanged, DeletedInV3]));
        assert!(!is_doubtful(&[Unchanged, Unchanged, DeletedInV3]));
        assert!(!is_doubtful(&[Create]));
    }

    #[test]
    fn only_keys_that_are_copied_and_backed_up_are_deleted() {
        let live = [pair(5, None)];
        let count = |action, saved: &[Pair]| deletable(&live, &[action], saved).len();
        assert_eq!(count(Action::Unchanged, &live), 1);
        assert_eq!(count(Action::Unchanged, &[pair(6, None)]), 0);
        assert_eq!(count(Action::Unchanged, &[]), 0);
        assert_eq!(count(Action::Expired, &live), 0);
    }
}
