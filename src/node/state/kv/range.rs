//! Evaluates range reads on a [`View`]. See docs/internals/etcd-behaviour.md, "Keys and transactions".

use std::{cmp::Ordering, ops::ControlFlow};

use prost::bytes::Bytes;
use wire::{
    etcdserverpb::{
        RangeRequest, RangeResponse, ResponseHeader,
        range_request::{SortOrder, SortTarget},
    },
    mvccpb::KeyValue,
};

use super::{
    ReadError, View,
    history::Found,
    index::{Bounds, Index, Span},
    record,
};
use crate::error::{ApiError, StateError};

/// Keys visited under one lock of the index, before the applier gets a turn.
pub(super) const WALK_STEPS: usize = 2048;

/// The bytes of a record's key and value.
#[derive(Debug, Clone, Copy)]
pub struct RecordSize {
    pub read: usize,
    /// Excludes a value that the range does not need.
    pub kept: usize,
}

/// Decides whether a record may stay in memory. A refused record is missing from the response,
/// which the caller must then discard.
pub type KeepRecord<'a> = dyn FnMut(RecordSize) -> bool + 'a;

/// The requested order of the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Order {
    /// By key, as the index has it.
    Natural,
    Sorted {
        by: SortTarget,
        descending: bool,
    },
}

impl Order {
    /// An unknown sort target or order leaves the result in key order.
    fn of(request: &RangeRequest) -> Self {
        let by = SortTarget::try_from(request.sort_target);
        let order = SortOrder::try_from(request.sort_order);
        match (order, by) {
            (Ok(SortOrder::None | SortOrder::Ascend), Ok(SortTarget::Key)) => Self::Natural,
            (_, Err(_)) | (Err(_), _) => Self::Natural,
            // Other targets sort in ascending order even if no order is given.
            (Ok(SortOrder::None | SortOrder::Ascend), Ok(by)) => {
                Self::Sorted { by, descending: false }
            }
            (Ok(SortOrder::Descend), Ok(by)) => Self::Sorted { by, descending: true },
        }
    }
}

/// Whether the limit applies before sorting. etcd fetches all keys only if a sort order or filter
/// is given; a sort target alone sorts just the fetched keys.
fn limits_first(request: &RangeRequest) -> bool {
    request.sort_order == i32::from(SortOrder::None)
        && request.min_mod_revision == 0
        && request.max_mod_revision == 0
        && request.min_create_revision == 0
        && request.max_create_revision == 0
}

impl View<'_> {
    /// Resolves and validates the revision to read at.
    pub(super) fn requested_revision(&self, revision: i64) -> Result<i64, ApiError> {
        if revision > self.revision {
            return Err(ApiError::FutureRevision);
        }
        let at = if revision <= 0 { self.revision } else { revision };
        if at < self.compacted { Err(ApiError::Compacted) } else { Ok(at) }
    }

    pub(crate) fn range(&self, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
        self.range_keeping(request, &mut |_| true)
    }

    pub(super) fn range_keeping(
        &self,
        request: &RangeRequest,
        keep: &mut KeepRecord<'_>,
    ) -> Result<RangeResponse, ReadError> {
        let at = self.requested_revision(request.revision)?;
        let span = Span::new(&request.key, &request.range_end);
        let header = ResponseHeader { revision: self.revision, ..Default::default() };
        let mut response = RangeResponse { header: Some(header), ..Default::default() };
        if request.count_only {
            response.count = self.count(span, at)?;
            return Ok(response);
        }
        let limit = usize::try_from(request.limit).ok().filter(|limit| *limit > 0);
        let order = Order::of(request);
        let by_value = matches!(order, Order::Sorted { by: SortTarget::Value, .. });
        // The first few keys in another order are cheaper to read than all keys are to copy.
        if request.keys_only && !by_value && (order == Order::Natural || limit.is_none()) {
            (response.kvs, response.more) = self.keys(
                span,
                at,
                &|found| passes(request, found),
                limit.unwrap_or(usize::MAX),
                keep,
            )?;
            response.count = self.count(span, at)?;
            sort(&mut response.kvs, order, |kv| (kv.version, kv.create_revision, kv.mod_revision));
            return Ok(response);
        }
        // Fetch one extra key to learn whether there are more.
        let desired = match limit {
            Some(limit) if limits_first(request) => limit.saturating_add(1),
            _ => usize::MAX,
        };
        let mut found = Vec::new();
        let passed = self.walk(span, at, &mut |_, key| {
            if passes(request, key) {
                found.push(key);
            }
            if found.len() < desired { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        response.count = if found.len() < desired { passed } else { self.count(span, at)? };
        if !by_value {
            sort(&mut found, order, |it| (it.version, it.created, it.modified.main));
            response.more = truncate(&mut found, limit);
        }
        for found in &found {
            self.check_not_canceled()?;
            let mut record = self.record(found, at)?;
            let read = record.key.len() + record.value.len();
            if request.keys_only && !by_value {
                // A slice would keep the whole row in memory.
                record.key = Bytes::copy_from_slice(&record.key);
                record.value = Bytes::new();
            }
            if keep(RecordSize { read, kept: record.key.len() + record.value.len() }) {
                response.kvs.push(record);
            }
        }
        if by_value {
            sort_records(&mut response.kvs, order);
            response.more = truncate(&mut response.kvs, limit);
        }
        if request.keys_only && by_value {
            for record in &mut response.kvs {
                record.value = Bytes::new();
            }
        }
        Ok(response)
    }

    /// Estimates how many keys [`View::range`] will visit.
    pub(crate) fn range_width(&self, request: &RangeRequest) -> usize {
        if request.count_only && request.revision <= 0 {
            return 0;
        }
        let keys = self.width(Span::new(&request.key, &request.range_end));
        match usize::try_from(request.limit) {
            Ok(limit @ 1..) if limits_first(request) => keys.min(limit),
            _ => keys,
        }
    }

    /// How many keys of a span exist now.
    pub(crate) fn width(&self, span: Span<'_>) -> usize {
        if let Span::Point(_) = span {
            return 1;
        }
        // This is only an estimate, so ignore a concurrent compaction.
        self.count(span, self.revision).map_or(0, |keys| usize::try_from(keys).unwrap_or(0))
    }

    /// Returns a key's state at the view's revision.
    pub(crate) fn find(&self, key: &[u8]) -> Option<Found> {
        self.store.index.read().get(key, self.revision)
    }

    /// The key's current record, if it exists.
    pub(crate) fn current(&self, key: &[u8]) -> Result<Option<KeyValue>, ReadError> {
        let found = self.find(key);
        found.map(|found| self.record(&found, self.revision)).transpose()
    }

    pub(crate) fn record(&self, found: &Found, at: i64) -> Result<KeyValue, ReadError> {
        let row = self.row(found.modified, at)?;
        record::decode(row).ok_or_else(|| {
            let text = format!("the row of revision {} cannot be decoded", found.modified.main);
            ReadError::State(StateError::Damaged(text))
        })
    }

    /// Visits the keys of `span` that exist at `at`, in order, and returns how many were visited.
    /// Releases the index lock periodically, so that a long scan does not block the applier.
    pub(crate) fn walk(
        &self,
        span: Span<'_>,
        at: i64,
        visit: &mut dyn FnMut(&[u8], Found) -> ControlFlow<()>,
    ) -> Result<i64, ReadError> {
        let mut count = 0;
        if let Span::Point(key) = span {
            let index = self.store.index.read();
            self.check_not_overtaken(at)?;
            if let Some(found) = index.get(key, at) {
                count += 1;
                // There is only one key, so `Break` has no effect.
                let (ControlFlow::Continue(()) | ControlFlow::Break(())) = visit(key, found);
            }
            return Ok(count);
        }
        self.in_steps(span, at, &mut |index, bounds| {
            let last = index.walk(bounds, at, WALK_STEPS, &mut |entry, found| {
                count += 1;
                visit(&entry.key, found)
            });
            last.map(<[u8]>::to_vec)
        })?;
        Ok(count)
    }

    /// Counts the keys of `span` that exist at `at`. This is cheap at the current revision, even
    /// for many keys.
    fn count(&self, span: Span<'_>, at: i64) -> Result<i64, ReadError> {
        let mut count = 0;
        self.in_steps(span, at, &mut |index, bounds| {
            index.count(bounds, at, WALK_STEPS, &mut count).map(<[u8]>::to_vec)
        })?;
        Ok(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Runs `step` repeatedly, locking the index each time. Each step starts after the key that the
    /// previous one returned.
    pub(super) fn in_steps(
        &self,
        span: Span<'_>,
        at: i64,
        step: &mut dyn FnMut(&Index, Bounds<'_>) -> Option<Vec<u8>>,
    ) -> Result<(), ReadError> {
        let mut seen: Option<Vec<u8>> = None;
        while let Some(bounds) = span.bounds_after(seen.as_deref()) {
            self.check_not_canceled()?;
            let index = self.store.index.read();
            // Check under the lock, because the index is pruned only after the compacted revision
            // is published.
            self.check_not_overtaken(at)?;
            seen = step(&index, bounds);
            if seen.is_none() {
                break;
            }
        }
        Ok(())
    }
}

/// Whether a key passes the filters on its modification and creation revisions. Zero disables a
/// filter.
fn passes(request: &RangeRequest, found: Found) -> bool {
    let (modified, created) = (found.modified.main, found.created);
    let above = |number: i64, max: i64| max != 0 && number > max;
    let below = |number: i64, min: i64| min != 0 && number < min;
    !(above(modified, request.max_mod_revision)
        || below(modified, request.min_mod_revision)
        || above(created, request.max_create_revision)
        || below(created, request.min_create_revision))
}

fn truncate<T>(list: &mut Vec<T>, limit: Option<usize>) -> bool {
    match limit {
        Some(limit) if list.len() > limit => {
            list.truncate(limit);
            true
        }
        _ => false,
    }
}

/// `fields` returns the version, and the revisions of the creation and of the last change.
fn sort<T>(found: &mut [T], order: Order, fields: impl Fn(&T) -> (i64, i64, i64)) {
    let Order::Sorted { by, descending } = order else { return };
    let compare = |a: &T, b: &T| match by {
        SortTarget::Version => fields(a).0.cmp(&fields(b).0),
        SortTarget::Create => fields(a).1.cmp(&fields(b).1),
        SortTarget::Mod => fields(a).2.cmp(&fields(b).2),
        // In key order already.
        SortTarget::Key | SortTarget::Value => Ordering::Equal,
    };
    match (by, descending) {
        (SortTarget::Key, true) => found.reverse(),
        (_, true) => found.sort_by(|a, b| compare(b, a)),
        (_, false) => found.sort_by(compare),
    }
}

fn sort_records(records: &mut [KeyValue], order: Order) {
    match order {
        Order::Sorted { descending: true, .. } => records.sort_by(|a, b| b.value.cmp(&a.value)),
        _ => records.sort_by(|a, b| a.value.cmp(&b.value)),
    }
}
