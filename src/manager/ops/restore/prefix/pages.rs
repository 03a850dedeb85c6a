//! Reads ranges in pages of bounded size. etcd limits a page by its number of keys, so that number follows the size of the values.

use client::Rejection;
use wire::{
    etcdserverpb::{RangeRequest, RangeResponse},
    mvccpb::KeyValue,
};

use super::cluster::{ClusterError, Connection};

/// The intended size of a page. It stays below the 4 MiB that a response from an agent may have.
const PAGE_BYTES: usize = 3 << 20;
/// A larger page is requested again with fewer keys.
const PAGE_BYTES_MAX: usize = 32 << 20;
/// Pages start small because the size of the values is unknown.
const FIRST_PAGE_KEYS: usize = 16;

pub(super) struct Pager {
    /// The limit of the next request.
    keys: usize,
    keys_max: usize,
}

impl Pager {
    pub(super) const fn new(keys_max: usize) -> Self {
        Self { keys: FIRST_PAGE_KEYS, keys_max }
    }

    /// Reads the first page of `range`.
    pub(super) async fn read(
        &mut self,
        cluster: &mut Connection,
        range: &RangeRequest,
    ) -> Result<RangeResponse, ClusterError> {
        loop {
            let limit = i64::try_from(self.keys).unwrap_or(1);
            let request = RangeRequest { limit, ..range.clone() };
            let bytes_max = if self.keys == 1 { usize::MAX } else { PAGE_BYTES_MAX };
            let read =
                cluster.read(async |member| member.range_within(request.clone(), bytes_max).await);
            match read.await {
                Err(error) if error.is(Rejection::TooLarge) && self.keys > 1 => {
                    self.keys = self.keys.div_ceil(8);
                }
                page => return page.inspect(|page| self.adapt(&page.kvs)),
            }
        }
    }

    fn adapt(&mut self, page: &[KeyValue]) {
        if let Some(average) = page.iter().map(size).sum::<usize>().checked_div(page.len()) {
            self.keys = (PAGE_BYTES / average.max(1)).clamp(1, self.keys_max).min(4 * self.keys);
        }
    }
}

pub(super) fn size(pair: &KeyValue) -> usize {
    pair.key.len() + pair.value.len()
}
