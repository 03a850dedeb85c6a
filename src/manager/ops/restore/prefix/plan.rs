//! The decisions of a prefix restore: what happens to each key, how writes are batched, and how they are guarded. Pure.

use base::limits::REQUEST_BYTES_MAX_DEFAULT;
use bytes::Bytes;
use serde::Serialize;
use spec::Launch;
use wire::{
    etcdserverpb::{
        Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
        response_op::Response,
    },
    mvccpb::KeyValue,
};

use crate::catalog::key_text::escape;

/// Keys that are named per category.
const EXAMPLES_MAX: usize = 5;
/// etcd's default for `--max-txn-ops`.
const OPERATIONS_DEFAULT: usize = 128;
/// Larger transactions would delay other clients, whatever the cluster allows.
const OPERATIONS_MAX: usize = 1000;
const BATCH_BYTES_MAX: usize = 1 << 20;
/// Reserved for the header that a member adds to a request.
const HEADER_BYTES: usize = 1024;
/// Upper bound on the encoding of one compare, put and range, without key and value.
const WRITE_OVERHEAD_BYTES: usize = 80;

/// The current state of a key, relative to its earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Current {
    Absent,
    /// Same value and lease.
    Same,
    Changed {
        mod_revision: i64,
    },
}

/// The restore's effect on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Action {
    Create,
    Overwrite { mod_revision: i64 },
    KeepChanged,
    LeaseExpired,
    Unchanged,
}

/// Compares earlier keys, in order, with a page that starts at the first of them. Stops at the first key that lies beyond the page.
pub(super) fn compare(earlier: &[KeyValue], page: &RangeResponse) -> Vec<Current> {
    let is_covered =
        |pair: &&KeyValue| !page.more || page.kvs.last().is_some_and(|last| pair.key <= last.key);
    let current = |pair: &KeyValue| match page.kvs.binary_search_by(|it| it.key.cmp(&pair.key)) {
        Err(_) => Current::Absent,
        Ok(at) if is_same(pair, &page.kvs[at]) => Current::Same,
        Ok(at) => Current::Changed { mod_revision: page.kvs[at].mod_revision },
    };
    earlier.iter().take_while(is_covered).map(current).collect()
}

pub(super) fn is_same(one: &KeyValue, other: &KeyValue) -> bool {
    one.value == other.value && one.lease == other.lease
}

/// The operator's choice for keys that have changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnChange {
    Keep,
    Overwrite,
}

pub(super) const fn decide(
    current: Current,
    lease_has_expired: bool,
    on_change: OnChange,
) -> Action {
    match (current, on_change) {
        (Current::Same, _) => Action::Unchanged,
        _ if lease_has_expired => Action::LeaseExpired,
        (Current::Absent, _) => Action::Create,
        (Current::Changed { mod_revision }, OnChange::Overwrite) => {
            Action::Overwrite { mod_revision }
        }
        (Current::Changed { .. }, OnChange::Keep) => Action::KeepChanged,
    }
}

/// A number of keys and the first few of them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Tally {
    pub(crate) count: u64,
    pub(crate) examples: Vec<String>,
}

impl Tally {
    pub(crate) fn add(&mut self, key: &[u8]) {
        self.count += 1;
        if self.examples.len() < EXAMPLES_MAX {
            self.examples.push(escape(key));
        }
    }
}

/// The keys of the earlier state, by action.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Summary {
    pub(super) create: Tally,
    pub(super) overwrite: Tally,
    pub(super) keep_changed: Tally,
    pub(super) lease_expired: Tally,
    pub(super) unchanged: Tally,
}

impl Summary {
    pub(crate) fn add(&mut self, action: Action, key: &[u8]) {
        match action {
            Action::Create => self.create.add(key),
            Action::Overwrite { .. } => self.overwrite.add(key),
            Action::KeepChanged => self.keep_changed.add(key),
            Action::LeaseExpired => self.lease_expired.add(key),
            Action::Unchanged => self.unchanged.add(key),
        }
    }

    pub(super) const fn writes(&self) -> u64 {
        self.create.count + self.overwrite.count
    }

    pub(super) const fn keys(&self) -> u64 {
        self.writes() + self.keep_changed.count + self.lease_expired.count + self.unchanged.count
    }
}

/// The write for an action. Its `mod_revision` is the guard: the value that the preview saw, which is 0 for an absent key.
pub(super) fn planned_write(action: Action, earlier: KeyValue) -> Option<KeyValue> {
    match action {
        Action::Create => Some(KeyValue { mod_revision: 0, ..earlier }),
        Action::Overwrite { mod_revision } => Some(KeyValue { mod_revision, ..earlier }),
        Action::KeepChanged | Action::LeaseExpired | Action::Unchanged => None,
    }
}

/// The size of a batch. A single write is always attempted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BatchLimits {
    pub(crate) operations: usize,
    pub(super) bytes: usize,
}

impl BatchLimits {
    /// The limits that every member accepts.
    pub(super) fn of(members: &[Launch]) -> Self {
        let lowest = |variable: &str, default: usize| {
            let value = |launch: &Launch| launch.environment.get(variable)?.parse().ok();
            members.iter().map(|launch| value(launch).unwrap_or(default)).min().unwrap_or(default)
        };
        let bytes = lowest("ETCD_MAX_REQUEST_BYTES", REQUEST_BYTES_MAX_DEFAULT);
        Self {
            operations: lowest("ETCD_MAX_TXN_OPS", OPERATIONS_DEFAULT).clamp(1, OPERATIONS_MAX),
            bytes: bytes.saturating_sub(HEADER_BYTES).clamp(1, BATCH_BYTES_MAX),
        }
    }

    /// How many of the first writes form the next batch.
    pub(super) fn batch_length<'a>(self, writes: impl Iterator<Item = &'a KeyValue>) -> usize {
        let mut bytes = 0;
        let fitting = writes.take(self.operations).enumerate().take_while(|(at, write)| {
            bytes += request_bytes(write);
            *at == 0 || bytes <= self.bytes
        });
        fitting.count()
    }
}

/// Upper bound on the share of a write in a [`transaction`].
pub(super) fn request_bytes(write: &KeyValue) -> usize {
    3 * write.key.len() + write.value.len() + WRITE_OVERHEAD_BYTES
}

/// Writes all keys if none has changed since the preview, and otherwise reads their revisions.
///
/// One nested transaction per key would avoid retries, but etcd exempts nested puts from the space quota.
pub(super) fn transaction(batch: &[KeyValue]) -> TxnRequest {
    let guard = |write: &KeyValue| Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Mod.into(),
        key: write.key.clone(),
        target_union: Some(TargetUnion::ModRevision(write.mod_revision)),
        range_end: Bytes::new(),
    };
    let put = |write: &KeyValue| {
        let (key, value, lease) = (write.key.clone(), write.value.clone(), write.lease);
        let put = PutRequest { key, value, lease, ..PutRequest::default() };
        RequestOp { request: Some(Request::RequestPut(put)) }
    };
    let read = |write: &KeyValue| {
        let range =
            RangeRequest { key: write.key.clone(), keys_only: true, ..RangeRequest::default() };
        RequestOp { request: Some(Request::RequestRange(range)) }
    };
    TxnRequest {
        compare: batch.iter().map(guard).collect(),
        success: batch.iter().map(put).collect(),
        // A single write needs no explanation, and may need every byte for its value.
        failure: if batch.len() == 1 { Vec::new() } else { batch.iter().map(read).collect() },
    }
}

/// The positions of the writes whose guard failed, given the response to a failed [`transaction`].
pub(super) fn conflicts(batch: &[KeyValue], response: &TxnResponse) -> Vec<usize> {
    if batch.len() == 1 {
        return vec![0];
    }
    let has_changed = |(write, read): (&KeyValue, &Option<Response>)| match read {
        Some(Response::ResponseRange(range)) => {
            range.kvs.first().map_or(0, |pair| pair.mod_revision) != write.mod_revision
        }
        _ => false,
    };
    let reads = batch.iter().zip(response.responses.iter().map(|it| &it.response));
    reads.enumerate().filter(|(_, read)| has_changed(*read)).map(|(at, _)| at).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(key: &'static str, value: &'static str, lease: i64) -> KeyValue {
        KeyValue {
            key: key.into(),
            value: value.into(),
            lease,
            mod_revision: 9,
            ..KeyValue::default()
        }
    }

    #[test]
    fn keys_beyond_a_truncated_page_are_not_taken_for_absent() {
        let earlier = ["a", "b", "c", "d", "f"].map(|key| pair(key, "1", 0));
        let kvs = vec![pair("a", "1", 0), pair("c", "2", 0), pair("d", "1", 5), pair("e", "1", 0)];
        let mut page = RangeResponse { kvs, more: true, ..RangeResponse::default() };
        let changed = Current::Changed { mod_revision: 9 };
        assert_eq!(compare(&earlier, &page), [Current::Same, Current::Absent, changed, changed]);
        page.more = false;
        assert_eq!(compare(&earlier, &page)[4], Current::Absent);
    }

    #[test]
    fn an_expired_lease_prevents_every_write() {
        let changed = Current::Changed { mod_revision: 9 };
        for on_change in [OnChange::Keep, OnChange::Overwrite] {
            assert_eq!(decide(Current::Absent, false, on_change), Action::Create);
            assert_eq!(decide(Current::Absent, true, on_change), Action::LeaseExpired);
            assert_eq!(decide(changed, true, on_change), Action::LeaseExpired);
            assert_eq!(decide(Current::Same, false, on_change), Action::Unchanged);
        }
        assert_eq!(decide(changed, false, OnChange::Keep), Action::KeepChanged);
        assert_eq!(
            decide(changed, false, OnChange::Overwrite),
            Action::Overwrite { mod_revision: 9 }
        );
    }

    #[test]
    fn a_batch_fits_the_strictest_member() {
        let member = |variable: &str, value: &str| Launch {
            binary: "/etcd".into(),
            user: None,
            environment: [(variable.to_owned(), value.to_owned())].into(),
        };
        let limits = BatchLimits::of(&[
            member("ETCD_MAX_TXN_OPS", "500"),
            member("ETCD_MAX_REQUEST_BYTES", "4096"),
        ]);
        assert_eq!(limits, BatchLimits { operations: 128, bytes: 3072 });
        let writes =
            |bytes| vec![KeyValue { value: vec![0; bytes].into(), ..pair("k", "", 0) }; 200];
        assert_eq!(limits.batch_length(writes(1000).iter()), 2);
        assert_eq!(limits.batch_length(writes(9000).iter()), 1);
        assert_eq!(BatchLimits { bytes: 1 << 20, ..limits }.batch_length(writes(1).iter()), 128);
    }
}
