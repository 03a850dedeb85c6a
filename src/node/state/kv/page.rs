//! Reads a range in pages of bounded size, for `RangeStream`.

use std::ops::ControlFlow;

use prost::{Message, bytes::Bytes};
use wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::{Kv, ReadError, View, index::Span, keys::without_value, range::WALK_STEPS};
use crate::error::ApiError;

/// The first keys of a range, in ascending order.
#[derive(Debug, Clone, PartialEq)]
pub struct RangePage {
    pub kvs: Vec<KeyValue>,
    /// Whether the range has further keys.
    pub more: bool,
    /// The store's current revision.
    pub current: i64,
}

impl Kv {
    /// Reads up to `keys_max` keys of a range, and stops after the record that reaches `bytes_max`.
    /// With `keys_only`, a value counts only if it has to be read. The request's limit, order and
    /// filters are ignored.
    ///
    /// # Errors
    /// As [`Kv::range`].
    pub fn range_page(
        &self,
        request: &RangeRequest,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<RangePage, ApiError> {
        self.tally.range();
        self.read(&mut |view| view.page(request, keys_max, bytes_max))
    }
}

impl View<'_> {
    fn page(
        &self,
        request: &RangeRequest,
        keys_max: usize,
        bytes_max: usize,
    ) -> Result<RangePage, ReadError> {
        let at = self.requested_revision(request.revision)?;
        let (span, mut found) = (Span::new(&request.key, &request.range_end), Vec::new());
        // Find one extra key to learn whether there are more.
        self.in_steps(span, at, &mut |index, bounds| {
            let last = index.walk(bounds, at, WALK_STEPS, &mut |entry, key| {
                let is_indexed = request.keys_only && entry.history.is_newest(key.modified);
                found.push((
                    key,
                    is_indexed.then(|| {
                        without_value(Bytes::copy_from_slice(&entry.key), key, entry.lease)
                    }),
                ));
                if found.len() > keys_max {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
            last.map(<[u8]>::to_vec)
        })?;
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        for (key, indexed) in found.iter_mut().take(keys_max) {
            let mut record = indexed.take().map_or_else(|| self.record(key, at), Ok)?;
            bytes += record.encoded_len();
            if request.keys_only {
                record.value = Bytes::new();
            }
            kvs.push(record);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(RangePage { more: kvs.len() < found.len(), kvs, current: self.revision })
    }
}
