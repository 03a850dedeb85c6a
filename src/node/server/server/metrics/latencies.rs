//! The histograms that etcd 3.6 and 3.7 added: durations of requests, ranges and watch responses.

use std::time::Duration;

use base::metrics::Histogram;

use super::{page::Page, series::Series};

/// Buckets from 1 ms to 8.192 s.
type Coarse = Histogram<14>;

fn coarse() -> Coarse {
    Histogram::new(Duration::from_millis(1))
}

#[derive(Debug)]
pub(crate) struct Latencies {
    /// By type and success. There are fewer than 64 types.
    requests: Series<(&'static str, bool), Coarse, 128>,
    /// Failed and successful ranges, in buckets from 100 us to 52 s.
    ranges: [Histogram<20>; 2],
    watch_events: Coarse,
    watch_per_event: Coarse,
    watch_control: Coarse,
    watch_progress: Coarse,
}

impl Default for Latencies {
    fn default() -> Self {
        Self {
            requests: Series::default(),
            ranges: std::array::from_fn(|_| Histogram::new(Duration::from_micros(100))),
            watch_events: coarse(),
            watch_per_event: coarse(),
            watch_control: coarse(),
            watch_progress: coarse(),
        }
    }
}

impl Latencies {
    /// Records a request, including its wait for consensus.
    pub(crate) fn request(&self, kind: &'static str, success: bool, took: Duration) {
        let labels = (kind, success);
        if let Some(histogram) = self.requests.get(|it| *it == labels, || (labels, coarse())) {
            histogram.observe(took);
        }
    }

    /// Records the evaluation of a range.
    pub(in crate::server) fn range(&self, success: bool, took: Duration) {
        self.ranges[usize::from(success)].observe(took);
    }

    /// Records the preparation of a watch response. One without events is a control message.
    pub(crate) fn watch_response(&self, events: usize, took: Duration) {
        match took.checked_div(u32::try_from(events).unwrap_or(u32::MAX)) {
            Some(each) => {
                self.watch_events.observe(took);
                self.watch_per_event.observe(each);
            }
            None => self.watch_control.observe(took),
        }
    }

    /// Records one round of periodic progress notifications on a stream.
    pub(crate) fn watch_progress(&self, took: Duration) {
        self.watch_progress.observe(took);
    }

    pub(super) fn show(&self, page: &mut Page) {
        for ((kind, success), histogram) in self.requests.sorted() {
            let labels = [("success", if *success { "true" } else { "false" }), ("type", *kind)];
            page.histogram_of("etcd_server_request_duration_seconds", &labels, &histogram.read());
        }
        for (success, histogram) in ["false", "true"].into_iter().zip(&self.ranges) {
            let labels = [("success", success)];
            page.histogram_of("etcd_server_range_duration_seconds", &labels, &histogram.read());
        }
        for (name, histogram) in [
            ("watch_stream_duration", &self.watch_events),
            ("watch_stream_duration_per_event", &self.watch_per_event),
            ("control_stream_duration", &self.watch_control),
            ("progress_duration", &self.watch_progress),
        ] {
            let name = format!("etcd_debugging_server_watch_send_loop_{name}_seconds");
            page.histogram(&name, &histogram.read());
        }
    }
}
