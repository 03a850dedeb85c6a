//! Compares two sorted key sequences in one pass. Pure.

use std::{cmp::Ordering, io};

use backup::KeyGroup;
use serde::Serialize;
use wire::mvccpb::KeyValue;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    Created,
    /// The value or the lease differs.
    Changed,
    Deleted,
    Unchanged,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct NetChange {
    pub created: u64,
    pub changed: u64,
    pub deleted: KeyGroup,
    pub unchanged: u64,
}

/// Yields pairs in ascending key order.
pub type PairStream<'a> = dyn FnMut() -> io::Result<Option<KeyValue>> + 'a;

/// Visits every key of either sequence, in order.
pub fn compare(
    old: &mut PairStream<'_>,
    new: &mut PairStream<'_>,
    visit: &mut dyn FnMut(Change, &[u8]),
) -> io::Result<NetChange> {
    let mut net = NetChange::default();
    let (mut before, mut after) = (old()?, new()?);
    loop {
        let (change, key) = match (&before, &after) {
            (None, None) => return Ok(net),
            (Some(before), None) => (Change::Deleted, &before.key),
            (None, Some(after)) => (Change::Created, &after.key),
            (Some(before), Some(after)) => match before.key.cmp(&after.key) {
                Ordering::Less => (Change::Deleted, &before.key),
                Ordering::Greater => (Change::Created, &after.key),
                Ordering::Equal if before.value == after.value && before.lease == after.lease => {
                    (Change::Unchanged, &after.key)
                }
                Ordering::Equal => (Change::Changed, &after.key),
            },
        };
        visit(change, key);
        match change {
            Change::Created => net.created += 1,
            Change::Changed => net.changed += 1,
            Change::Deleted => net.deleted.add(key, 1),
            Change::Unchanged => net.unchanged += 1,
        }
        if change != Change::Created {
            before = old()?;
        }
        if change != Change::Deleted {
            after = new()?;
        }
    }
}

/// The result of comparing a sequence with itself.
pub fn unchanged(
    pairs: &mut PairStream<'_>,
    visit: &mut dyn FnMut(Change, &[u8]),
) -> io::Result<NetChange> {
    let mut net = NetChange::default();
    while let Some(pair) = pairs()? {
        visit(Change::Unchanged, &pair.key);
        net.unchanged += 1;
    }
    Ok(net)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_is_classified_once_in_order() {
        let pair = |(key, value): (&'static str, &'static str)| KeyValue {
            key: key.into(),
            value: value.into(),
            ..KeyValue::default()
        };
        let mut old = [("ka", "1"), ("kc", "1"), ("kd", "1"), ("ke", "1")].map(pair).into_iter();
        let mut new = [("kb", "1"), ("kc", "2"), ("kd", "1")].map(pair).into_iter();
        let mut observed = Vec::new();
        let net = compare(&mut || Ok(old.next()), &mut || Ok(new.next()), &mut |change, _| {
            observed.push(change);
        });
        assert_eq!(
            observed,
            [Change::Deleted, Change::Created, Change::Changed, Change::Unchanged, Change::Deleted]
        );
        let deleted = KeyGroup { count: 2, prefix: b"k".to_vec() };
        assert_eq!(net.unwrap(), NetChange { created: 1, changed: 1, deleted, unchanged: 1 });
    }
}
