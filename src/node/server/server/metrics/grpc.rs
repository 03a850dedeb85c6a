//! Counts of gRPC calls by method and code, under the names of Go's gRPC library.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use base::metrics::{Counter, HistogramReading};

use super::{page::Page, series::Series};

/// Service, method and type of every RPC. All are exported from startup.
const METHODS: &[(&str, &str, &str)] = &[
    ("etcdserverpb.Auth", "AuthDisable", "unary"),
    ("etcdserverpb.Auth", "AuthEnable", "unary"),
    ("etcdserverpb.Auth", "AuthStatus", "unary"),
    ("etcdserverpb.Auth", "Authenticate", "unary"),
    ("etcdserverpb.Auth", "RoleAdd", "unary"),
    ("etcdserverpb.Auth", "RoleDelete", "unary"),
    ("etcdserverpb.Auth", "RoleGet", "unary"),
    ("etcdserverpb.Auth", "RoleGrantPermission", "unary"),
    ("etcdserverpb.Auth", "RoleList", "unary"),
    ("etcdserverpb.Auth", "RoleRevokePermission", "unary"),
    ("etcdserverpb.Auth", "UserAdd", "unary"),
    ("etcdserverpb.Auth", "UserChangePassword", "unary"),
    ("etcdserverpb.Auth", "UserDelete", "unary"),
    ("etcdserverpb.Auth", "UserGet", "unary"),
    ("etcdserverpb.Auth", "UserGrantRole", "unary"),
    ("etcdserverpb.Auth", "UserList", "unary"),
    ("etcdserverpb.Auth", "UserRevokeRole", "unary"),
    ("etcdserverpb.Cluster", "MemberAdd", "unary"),
    ("etcdserverpb.Cluster", "MemberList", "unary"),
    ("etcdserverpb.Cluster", "MemberPromote", "unary"),
    ("etcdserverpb.Cluster", "MemberRemove", "unary"),
    ("etcdserverpb.Cluster", "MemberUpdate", "unary"),
    ("etcdserverpb.KV", "Compact", "unary"),
    ("etcdserverpb.KV", "DeleteRange", "unary"),
    ("etcdserverpb.KV", "Put", "unary"),
    ("etcdserverpb.KV", "Range", "unary"),
    ("etcdserverpb.KV", "RangeStream", "server_stream"),
    ("etcdserverpb.KV", "Txn", "unary"),
    ("etcdserverpb.Lease", "LeaseGrant", "unary"),
    ("etcdserverpb.Lease", "LeaseKeepAlive", "bidi_stream"),
    ("etcdserverpb.Lease", "LeaseLeases", "unary"),
    ("etcdserverpb.Lease", "LeaseRevoke", "unary"),
    ("etcdserverpb.Lease", "LeaseTimeToLive", "unary"),
    ("etcdserverpb.Maintenance", "Alarm", "unary"),
    ("etcdserverpb.Maintenance", "Defragment", "unary"),
    ("etcdserverpb.Maintenance", "Downgrade", "unary"),
    ("etcdserverpb.Maintenance", "Hash", "unary"),
    ("etcdserverpb.Maintenance", "HashKV", "unary"),
    ("etcdserverpb.Maintenance", "MoveLeader", "unary"),
    ("etcdserverpb.Maintenance", "Snapshot", "server_stream"),
    ("etcdserverpb.Maintenance", "Status", "unary"),
    ("etcdserverpb.Watch", "Watch", "bidi_stream"),
    ("grpc.health.v1.Health", "Check", "unary"),
    ("grpc.health.v1.Health", "Watch", "server_stream"),
    ("v3electionpb.Election", "Campaign", "unary"),
    ("v3electionpb.Election", "Leader", "unary"),
    ("v3electionpb.Election", "Observe", "server_stream"),
    ("v3electionpb.Election", "Proclaim", "unary"),
    ("v3electionpb.Election", "Resign", "unary"),
    ("v3lockpb.Lock", "Lock", "unary"),
    ("v3lockpb.Lock", "Unlock", "unary"),
];

/// Names of the status codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Upper bounds of the latency buckets, in microseconds.
const BOUNDS_MICROS: [u64; 11] = [
    5_000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000,
    10_000_000,
];
/// Maximum distinct client versions. Further ones are counted as `unknown`.
const VERSIONS_MAX: usize = 32;

/// Counters for one method.
#[derive(Debug, Default)]
pub(crate) struct MethodCounts {
    pub(crate) started: Counter,
    pub(crate) messages_received: Counter,
    pub(crate) messages_sent: Counter,
    handled: [Counter; CODES.len()],
    latency: Latency,
}

#[derive(Debug, Default)]
struct Latency {
    buckets: [AtomicU64; BOUNDS_MICROS.len()],
    above: AtomicU64,
    sum_micros: AtomicU64,
}

/// All calls on the client port.
#[derive(Debug)]
pub(crate) struct GrpcMetrics {
    methods: Vec<MethodCounts>,
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
    /// Request counts by call type and reported client version.
    clients: Series<(&'static str, String), Counter, VERSIONS_MAX>,
    /// The same for the version `unknown`.
    unknown_clients: Series<(&'static str, String), Counter, 2>,
}

impl Default for GrpcMetrics {
    fn default() -> Self {
        Self {
            methods: METHODS.iter().map(|_| MethodCounts::default()).collect(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
            clients: Series::default(),
            unknown_clients: Series::default(),
        }
    }
}

impl GrpcMetrics {
    /// The index of a method, given a path such as `/etcdserverpb.KV/Put`.
    pub(crate) fn index(path: &str) -> Option<usize> {
        let (service, method) = path.trim_start_matches('/').split_once('/')?;
        METHODS.iter().position(|(known, name, _)| *known == service && *name == method)
    }

    /// The service and name of the method at index `index`, unless it streams.
    pub(crate) fn unary_method(index: usize) -> Option<(&'static str, &'static str)> {
        let (service, method, kind) = *METHODS.get(index)?;
        (kind == "unary").then_some((service, method))
    }

    /// The counters of the method at index `index`.
    pub(crate) fn method(&self, index: usize) -> Option<&MethodCounts> {
        self.methods.get(index)
    }

    /// Counts a request under the version that its client reports.
    pub(crate) fn client(&self, index: usize, version: Option<&str>) {
        let Some((_, _, kind)) = METHODS.get(index) else { return };
        let kind = if *kind == "unary" { "unary" } else { "stream" };
        let usable = version.filter(|version| version.len() <= 16 && *version != "unknown");
        let new = |version: &str| ((kind, version.to_owned()), Counter::default());
        let known = usable.and_then(|version| {
            self.clients.get(|it| it.0 == kind && it.1 == version, || new(version))
        });
        let unknown = || self.unknown_clients.get(|it| it.0 == kind, || new("unknown"));
        if let Some(count) = known.or_else(unknown) {
            count.add(1);
        }
    }

    pub(super) fn show(&self, page: &mut Page, extensive: bool) {
        page.counter("etcd_network_client_grpc_received_bytes_total", self.received_bytes.get());
        page.counter("etcd_network_client_grpc_sent_bytes_total", self.sent_bytes.get());
        for ((kind, version), count) in
            [self.clients.sorted(), self.unknown_clients.sorted()].concat()
        {
            let labels = [("client_api_version", version.as_str()), ("type", *kind)];
            page.counter_of("etcd_server_client_requests_total", &labels, count.get());
        }
        for ((service, method, kind), counts) in METHODS.iter().zip(&self.methods) {
            let labels =
                [("grpc_method", *method), ("grpc_service", *service), ("grpc_type", *kind)];
            page.counter_of("grpc_server_started_total", &labels, counts.started.get());
            let received = counts.messages_received.get();
            page.counter_of("grpc_server_msg_received_total", &labels, received);
            page.counter_of("grpc_server_msg_sent_total", &labels, counts.messages_sent.get());
            for (code, handled) in CODES.iter().zip(&counts.handled) {
                let labels = [("grpc_code", *code), labels[0], labels[1], labels[2]];
                page.counter_of("grpc_server_handled_total", &labels, handled.get());
            }
            if extensive {
                page.histogram_of("grpc_server_handling_seconds", &labels, &counts.latency.read());
            }
        }
    }
}

impl MethodCounts {
    /// Counts a finished call by status code.
    pub(crate) fn handled(&self, code: usize, took: Duration) {
        // Count an invalid code as `Unknown`.
        if let Some(counter) = self.handled.get(code).or_else(|| self.handled.get(2)) {
            counter.add(1);
        }
        self.latency.observe(took);
    }
}

impl Latency {
    fn observe(&self, took: Duration) {
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let index = BOUNDS_MICROS.iter().position(|bound| micros <= *bound);
        let slot = index.and_then(|index| self.buckets.get(index)).unwrap_or(&self.above);
        slot.fetch_add(1, Ordering::Relaxed);
        self.sum_micros.fetch_add(micros, Ordering::Relaxed);
    }

    fn read(&self) -> HistogramReading {
        let mut below = 0;
        let mut buckets = Vec::with_capacity(BOUNDS_MICROS.len());
        for (bound, bucket) in BOUNDS_MICROS.iter().zip(&self.buckets) {
            below += bucket.load(Ordering::Relaxed);
            buckets.push((Duration::from_micros(*bound).as_secs_f64(), below));
        }
        let sum = Duration::from_micros(self.sum_micros.load(Ordering::Relaxed));
        let count = below + self.above.load(Ordering::Relaxed);
        HistogramReading { buckets, count, sum_seconds: sum.as_secs_f64() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_version_labels_are_bounded() {
        let metrics = GrpcMetrics::default();
        let put = GrpcMetrics::index("/etcdserverpb.KV/Put").unwrap();
        for number in 0..1000 {
            metrics.client(put, Some(&format!("3.{number}")));
        }
        metrics.client(put, Some("3.5.0-and-much-more-than-that"));
        let series = [metrics.clients.sorted(), metrics.unknown_clients.sorted()].concat();
        assert_eq!(series.len(), VERSIONS_MAX + 1);
        assert_eq!(series.iter().map(|(_, count)| count.get()).sum::<u64>(), 1001);
    }

    #[test]
    fn unknown_methods_are_ignored_and_invalid_codes_count_as_unknown() {
        assert_eq!(GrpcMetrics::index("/etcdserverpb.KV/Nothing"), None);
        let counts = MethodCounts::default();
        counts.handled(99, Duration::from_millis(7));
        assert_eq!(counts.handled[2].get(), 1);
        let reading = counts.latency.read();
        assert_eq!((reading.count, reading.buckets[0].1, reading.buckets[1].1), (1, 0, 1));
    }
}
