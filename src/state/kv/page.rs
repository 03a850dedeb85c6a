//! Reads a range in pages of bounded size, for `RangeStream`.

use std::ops::ControlFlow;

use prost::{Message, bytes::Bytes};
use wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use super::{Kv, ReadError, View, index::Span};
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
    /// Values count even with `keys_only`, because they are read. The request's limit, order and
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
        let mut found = Vec::new();
        // Find one extra key to learn whether there are more.
        self.walk(Span::new(&request.key, &request.range_end), at, &mut |_, key| {
            found.push(key);
            if found.len() > keys_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        let (mut kvs, mut bytes) = (Vec::new(), 0);
        for key in found.iter().take(keys_max) {
            let mut record = self.record(key, at)?;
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
