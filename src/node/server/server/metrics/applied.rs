//! Apply durations by API version, operation and outcome.

use std::{collections::BTreeMap, time::Duration};

use base::metrics::Histogram;
use parking_lot::Mutex;

use super::page::Page;

/// `etcd_server_apply_duration_seconds`: buckets from 100 us to 52 s. Written by the apply thread.
#[derive(Debug, Default)]
pub(in crate::server) struct AppliedRequests {
    /// By version, op and success.
    histograms: Mutex<BTreeMap<(&'static str, &'static str, bool), Histogram<20>>>,
}

impl AppliedRequests {
    pub(in crate::server) fn observe(
        &self,
        version: &'static str,
        op: &'static str,
        success: bool,
        took: Duration,
    ) {
        let new = || Histogram::new(Duration::from_micros(100));
        self.histograms.lock().entry((version, op, success)).or_insert_with(new).observe(took);
    }

    pub(super) fn show(&self, page: &mut Page) {
        for ((version, op, success), histogram) in self.histograms.lock().iter() {
            let success = if *success { "true" } else { "false" };
            let labels = [("op", *op), ("success", success), ("version", *version)];
            page.histogram_of("etcd_server_apply_duration_seconds", &labels, &histogram.read());
        }
    }
}
