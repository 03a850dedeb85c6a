//! Lists keys without their values, from the index.

use std::ops::ControlFlow;

use bytes::{Bytes, BytesMut};
use wire::mvccpb::KeyValue;

use super::{
    ReadError, View,
    history::Found,
    index::Span,
    range::{KeepRecord, RecordSize, WALK_STEPS},
};

/// Keys share allocations of up to this size.
const BLOCK_BYTES_MAX: usize = 64 * 1024;

impl View<'_> {
    /// Returns the first `limit` keys of `span` that pass `filter`, and whether there are more. Only
    /// a key that has changed since `at` needs its row, for the lease that it had then.
    pub(super) fn keys(
        &self,
        span: Span<'_>,
        at: i64,
        filter: &dyn Fn(Found) -> bool,
        limit: usize,
        keep: &mut KeepRecord<'_>,
    ) -> Result<(Vec<KeyValue>, bool), ReadError> {
        let (mut kvs, mut changed) = (Vec::new(), Vec::new());
        let (mut block, mut passed) = (BytesMut::new(), 0_usize);
        self.in_steps(span, at, &mut |index, bounds| {
            let last = index.walk(bounds, at, WALK_STEPS, &mut |entry, found| {
                if !filter(found) {
                    return ControlFlow::Continue(());
                }
                passed += 1;
                if passed > limit {
                    return ControlFlow::Break(());
                }
                let bytes = entry.key.len();
                if keep(RecordSize { read: bytes, kept: bytes }) {
                    if !entry.history.is_newest(found.modified) {
                        changed.push((kvs.len(), found));
                    }
                    if block.capacity() < bytes {
                        block = BytesMut::with_capacity(BLOCK_BYTES_MAX.min(bytes * passed));
                    }
                    block.extend_from_slice(&entry.key);
                    kvs.push(without_value(block.split().freeze(), found, entry.lease));
                }
                ControlFlow::Continue(())
            });
            last.map(<[u8]>::to_vec)
        })?;
        for (position, found) in changed {
            self.check_not_canceled()?;
            let record = self.record(&found, at)?;
            kvs[position].lease = record.lease;
            // Reports the effort, so that a long read can move to another thread.
            keep(RecordSize { read: record.value.len(), kept: 0 });
        }
        Ok((kvs, passed > limit))
    }
}

pub(super) fn without_value(key: Bytes, found: Found, lease: i64) -> KeyValue {
    KeyValue {
        key,
        create_revision: found.created,
        mod_revision: found.modified.main,
        version: found.version,
        value: Bytes::new(),
        lease,
    }
}
