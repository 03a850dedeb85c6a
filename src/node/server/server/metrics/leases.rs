//! Lease metrics.

use std::time::Duration;

use base::metrics::{Counter, Histogram};

use super::page::Page;

/// Lease counters since startup.
#[derive(Debug)]
pub(in crate::server) struct LeaseCounts {
    pub(in crate::server) granted: Counter,
    pub(in crate::server) revoked: Counter,
    /// Renewals that this member served as leader.
    pub(in crate::server) renewed: Counter,
    /// Expired leases that this member revoked.
    pub(in crate::server) expired: Counter,
    /// Times to live: 1 s to 97 days.
    pub(in crate::server) ttl: Histogram<24>,
}

impl Default for LeaseCounts {
    fn default() -> Self {
        Self {
            granted: Counter::default(),
            revoked: Counter::default(),
            renewed: Counter::default(),
            expired: Counter::default(),
            ttl: Histogram::new(Duration::from_secs(1)),
        }
    }
}

impl LeaseCounts {
    pub(super) fn show(&self, page: &mut Page) {
        page.counter("etcd_debugging_lease_granted_total", self.granted.get());
        page.counter("etcd_debugging_lease_revoked_total", self.revoked.get());
        page.counter("etcd_debugging_lease_renewed_total", self.renewed.get());
        page.counter("etcd_debugging_server_lease_expired_total", self.expired.get());
        page.histogram("etcd_debugging_lease_ttl_total", &self.ttl.read());
    }
}
