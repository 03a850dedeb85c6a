//! Compares the keys of the copy with those that the source serves at the same revision, including values, revisions and leases.

use backup::{KeyDigest, LiveKeys};
use client::{Client, ClientError};
use wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::{error::MigrateError, source::SourceCluster};
use crate::session::Session;

/// Limits of one range request, which the source builds in memory.
const BATCH_KEYS: usize = 4000;
const BATCH_BYTES: u64 = 4 << 20;
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// As a start, the lowest key. As an end, no limit.
const UNBOUNDED: [u8; 1] = [0];

/// Returns the number of keys.
///
/// Every key is read, even if an earlier revision was verified. A source that is restored from an older snapshot keeps its cluster ID
/// and reuses its revisions, so any key may differ while the revisions and the number of keys agree.
pub(super) async fn compare(
    mut keys: LiveKeys,
    revision: i64,

    source: &mut SourceCluster,
    session: &mut Session,
) -> Result<u64, MigrateError> {
    let (mut start, mut next, mut count) = (UNBOUNDED.to_vec(), keys.next_key()?, 0_u64);
    // A revision bump leaves a row with an empty key, which no client can read or write.
    if next.as_ref().is_some_and(|first| first.key.is_empty()) {
        next = keys.next_key()?;
    }
    loop {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(key) = next.take_if(|_| batch.len() < BATCH_KEYS && bytes < BATCH_BYTES) {
            bytes += key.bytes;
            batch.push(key);
            next = keys.next_key()?;
        }
        let end = next.as_ref().map_or_else(|| UNBOUNDED.to_vec(), |next| next.key.clone());
        let compared = source
            .members
            .read(async |member| compare_range(member, &start, &end, &batch, revision).await);
        compared.await.map_err(|error| if_compacted(error, revision))?;
        count += batch.len() as u64;
        session.update(&|| format!("{count} keys"));
        if next.is_none() {
            break;
        }
        start = end;
    }
    let total =
        source.members.read(async |member| Ok(member.count_keys(revision.into()).await?)).await;
    let total = total.map_err(|error| if_compacted(error, revision))?;
    if total != count {
        let what = format!("it has {count} keys, and the source has {total}");
        return Err(MigrateError::Differs { revision, what });
    }
    Ok(count)
}

/// Checks that the source has exactly the `expected` keys from `start` to `end`.
async fn compare_range(
    member: &Client,
    start: &[u8],
    end: &[u8],
    expected: &[KeyDigest],
    revision: i64,
) -> Result<(), MigrateError> {
    let request = RangeRequest {
        key: start.to_vec().into(),
        range_end: end.to_vec().into(),
        limit: i64::try_from(expected.len() + 1).unwrap_or(i64::MAX),
        revision,
        ..RangeRequest::default()
    };
    let found = member.range_within(request, RESPONSE_BYTES_MAX).await?.kvs;
    let Some(key) = first_difference(expected, &found) else { return Ok(()) };
    let what = format!("key \"{}\" is not the same in both", key.escape_ascii());
    Err(MigrateError::Differs { revision, what })
}

fn first_difference<'a>(expected: &'a [KeyDigest], found: &'a [KeyValue]) -> Option<&'a [u8]> {
    let is_same = |(expected, found): &(&KeyDigest, &KeyValue)| **expected == KeyDigest::of(found);
    let same = expected.iter().zip(found).take_while(is_same).count();
    let keys = [expected.get(same).map(|it| &*it.key), found.get(same).map(|it| &*it.key)];
    keys.into_iter().flatten().min()
}

fn if_compacted(error: MigrateError, revision: i64) -> MigrateError {
    match &error {
        MigrateError::Client(ClientError::Refused { message, .. })
            if message.contains("required revision has been compacted") =>
        {
            MigrateError::Compacted(revision)
        }
        _ => error,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(key: &'static str, mod_revision: i64) -> KeyValue {
        KeyValue { key: key.into(), value: "v".into(), mod_revision, ..KeyValue::default() }
    }

    #[test]
    fn a_missing_extra_or_changed_key_is_named() {
        let expected = [pair("a", 2), pair("c", 3)].each_ref().map(KeyDigest::of);
        let differs = |found: &[KeyValue]| first_difference(&expected, found).map(<[u8]>::to_vec);
        assert_eq!(differs(&[pair("a", 2), pair("c", 3)]), None);
        assert_eq!(differs(&[pair("c", 3)]).unwrap(), b"a");
        assert_eq!(differs(&[pair("a", 2), pair("b", 4), pair("c", 3)]).unwrap(), b"b");
        assert_eq!(differs(&[pair("a", 2), pair("c", 3), pair("d", 4)]).unwrap(), b"d");
        assert_eq!(differs(&[pair("a", 2), KeyValue { lease: 7, ..pair("c", 3) }]).unwrap(), b"c");
        let changed = KeyValue { value: "w".into(), ..pair("a", 2) };
        assert_eq!(differs(&[changed, pair("c", 3)]).unwrap(), b"a");
    }
}
