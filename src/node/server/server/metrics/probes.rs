//! Metrics for the results of /livez and /readyz checks.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::page::Page;

#[derive(Debug, Default, Clone, Copy)]
struct Outcomes {
    succeeded: u64,
    failed: u64,
    last_succeeded: bool,
}

/// Outcomes by probe and check.
#[derive(Debug, Default)]
pub(super) struct Probes(Mutex<BTreeMap<(&'static str, &'static str), Outcomes>>);

impl Probes {
    pub(super) fn count(&self, probe: &'static str, check: &'static str, ok: bool) {
        let mut all = self.0.lock();
        let outcomes = all.entry((probe, check)).or_default();
        outcomes.last_succeeded = ok;
        *(if ok { &mut outcomes.succeeded } else { &mut outcomes.failed }) += 1;
    }

    pub(super) fn show(&self, page: &mut Page) {
        for ((probe, check), outcomes) in self.0.lock().iter() {
            let labels = [("name", *check), ("type", *probe)];
            let last = u8::from(outcomes.last_succeeded);
            page.gauge_of("etcd_server_healthcheck", &labels, last);
            for (status, count) in [("success", outcomes.succeeded), ("error", outcomes.failed)] {
                let labels = [labels[0], ("status", status), labels[1]];
                if count > 0 {
                    page.counter_of("etcd_server_healthchecks_total", &labels, count);
                }
            }
        }
    }
}
