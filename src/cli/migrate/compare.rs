//! Compares the keys of the copy with those that the source serves at the same revision, including values, revisions and leases.

use backup::{KeyDigest, LiveKeys};
use client::{Client, ClientError};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::{
    error::MigrateError,
    source::{CONCURRENT_READS, Source},
};
use crate::meter::Meter;

/// Limits of one range request, which the source builds in memory.
const BATCH_KEYS: usize = 4000;
const BATCH_BYTES: u64 = 4 << 20;
const RESPONSE_BYTES_MAX: usize = 64 << 20;
/// If more keys of a batch need a check, one range request is faster than reading each.
const SINGLE_READS_MAX: usize = 200;
/// As a start, the lowest key. As an end, no limit.
const UNBOUNDED: [u8; 1] = [0];

/// Returns the number of keys.
///
/// `verified` is an earlier revision at which the copy was equal to the source. Then only the later changes, the first batch and the
/// first key of every other batch are read, and the total is compared. The sample exposes a source that was replaced in the meantime.
pub(super) async fn compare(
    mut keys: LiveKeys,
    revision: i64,
    verified: Option<i64>,
    source: &mut Source,
    meter: &mut Meter,
) -> Result<u64, MigrateError> {
    let (mut start, mut next, mut count) = (UNBOUNDED.to_vec(), keys.next_key()?, 0_u64);
    loop {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while let Some(key) = next.take_if(|_| batch.len() < BATCH_KEYS && bytes < BATCH_BYTES) {
            bytes += key.bytes;
            batch.push(key);
            next = keys.next_key()?;
        }
        let end = next.as_ref().map_or_else(|| UNBOUNDED.to_vec(), |next| next.key.clone());
        let selected = verified.filter(|_| count > 0).and_then(|since| select(&batch, since));
        let compared = source.read(async |member| match &selected {
            Some(selected) => compare_each(member, selected, revision).await,
            None => compare_range(member, &start, &end, &batch, revision).await,
        });
        compared.await.map_err(|error| if_compacted(error, revision))?;
        count += batch.len() as u64;
        meter.update(|| format!("{count} keys"));
        if next.is_none() {
            break;
        }
        start = end;
    }
    let total = source.read(async |member| Ok(member.count_keys(revision.into()).await?)).await;
    let total = total.map_err(|error| if_compacted(error, revision))?;
    if total != count {
        let what = format!("it has {count} keys, and the source has {total}");
        return Err(MigrateError::Differs { revision, what });
    }
    Ok(count)
}

/// The keys of a batch to read one by one, or `None` if there are too many.
fn select(batch: &[KeyDigest], verified: i64) -> Option<Vec<&KeyDigest>> {
    let wanted = batch.iter().enumerate().filter(|(at, key)| *at == 0 || key.revision >= verified);
    let selected: Vec<&KeyDigest> = wanted.map(|(_, key)| key).collect();
    (selected.len() <= SINGLE_READS_MAX).then_some(selected)
}

async fn compare_each(
    member: &Client,
    keys: &[&KeyDigest],
    revision: i64,
) -> Result<(), MigrateError> {
    let reads = keys
        .iter()
        .map(|&key| compare_range(member, &key.key, &[], std::slice::from_ref(key), revision));
    let reads: Vec<_> = reads.collect();
    stream::iter(reads).buffer_unordered(CONCURRENT_READS).try_collect().await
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

    #[test]
    fn later_changes_and_a_sample_are_selected() {
        let batch = [pair("a", 2), pair("b", 3), pair("c", 9)].each_ref().map(KeyDigest::of);
        assert_eq!(select(&batch, 5).unwrap(), [&batch[0], &batch[2]]);
        assert_eq!(select(&vec![batch[2].clone(); SINGLE_READS_MAX + 1], 5), None);
    }
}
