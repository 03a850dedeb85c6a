//! The flag tables, by section: canonical names, types, defaults and the versions that accept each
//! name. The facts come from etcd's binaries; the help texts are ours.

use super::{Flag, Kind, Releases, Section};

const FROM_3_3: Releases = Releases::since(3);
const FROM_3_4: Releases = Releases::since(4);
const FROM_3_5: Releases = Releases::since(5);
const FROM_3_6: Releases = Releases::since(6);

/// Go's `uint` values that are kept as milliseconds, counts or bytes.
const UNSIGNED: Kind = Kind::Integer { min: 0, max: i64::MAX };
const SIGNED: Kind = Kind::Integer { min: i64::MIN, max: i64::MAX };
const UNSIGNED_32: Kind = Kind::Integer { min: 0, max: u32::MAX as i64 };

macro_rules! table {
    ($($section:ident { $($name:literal $kind:expr, $default:literal, $releases:expr; $help:literal)* })*) => {
        &[$($(Flag {
            name: $name,
            kind: $kind,
            default: $default,
            releases: $releases,
            section: Section::$section,
            help: $help,
        },)*)*]
    };
}

/// Every flag of etcd 3.5.21, by section, in etcd's order.
pub const ALL: &[Flag] = table! {
    Member {
        "name" Kind::Text, "default", FROM_3_3;
            "member name; must appear in --initial-cluster"
        "data-dir" Kind::Path, "", FROM_3_3;
            "path of the data directory (empty: NAME.etcd in the working directory)"
        "wal-dir" Kind::Path, "", FROM_3_3;
            "path of a separate directory for the write-ahead log"
        "snapshot-count" UNSIGNED, "100000", FROM_3_3;
            "number of applied entries between snapshots"
        "heartbeat-interval" UNSIGNED, "100", FROM_3_3;
            "milliseconds between the leader's heartbeats"
        "election-timeout" UNSIGNED, "1000", FROM_3_3;
            "milliseconds without a leader before an election; use the same value on all members"
        "initial-election-tick-advance" Kind::Bool, "true", FROM_3_3;
            "shorten the wait for the first election after startup"
        "listen-peer-urls" Kind::Urls, "http://localhost:2380", FROM_3_3;
            "URLs to listen on for peer traffic"
        "listen-client-urls" Kind::Urls, "http://localhost:2379", FROM_3_3;
            "URLs to listen on for client traffic"
        "listen-client-http-urls" Kind::Urls, "", FROM_3_5.in_3_5_from(8).in_3_4_from(25);
            "URLs to listen on for HTTP client traffic, separately from gRPC"
        "max-snapshots" UNSIGNED, "5", FROM_3_3;
            "maximum number of snapshot files to keep (0: unlimited)"
        "max-wals" UNSIGNED, "5", FROM_3_3;
            "maximum number of WAL files to keep (0: unlimited)"
        "quota-backend-bytes" SIGNED, "0", FROM_3_3;
            "space quota of the backend in bytes (0: 2 GiB, negative: none)"
        "backend-bbolt-freelist-type" Kind::Text, "map", FROM_3_5;
            "type of bbolt's freelist: array or map"
        "backend-batch-interval" Kind::Duration, "0s", FROM_3_4;
            "maximum time before the backend commits (0: 1s)"
        "backend-batch-limit" SIGNED, "0", FROM_3_4;
            "maximum number of changes before the backend commits (0: 10000)"
        "max-txn-ops" UNSIGNED, "128", FROM_3_3;
            "maximum number of operations in a transaction"
        "max-request-bytes" UNSIGNED, "1572864", FROM_3_3;
            "maximum size of a client request in bytes"
        "max-concurrent-streams" UNSIGNED_32, "4294967295", FROM_3_4.in_3_5_from(5);
            "maximum number of concurrent gRPC streams per client connection"
        "grpc-keepalive-min-time" Kind::Duration, "5s", FROM_3_3;
            "minimum interval between a client's pings"
        "grpc-keepalive-interval" Kind::Duration, "2h0m0s", FROM_3_3;
            "interval between pings to idle clients (0: never)"
        "grpc-keepalive-timeout" Kind::Duration, "20s", FROM_3_3;
            "time to wait for a reply to a ping before closing the connection (0: no limit)"
        "enable-grpc-gateway" Kind::Bool, "true", FROM_3_4;
            "serve the gRPC API as JSON over HTTP"
        "socket-reuse-port" Kind::Bool, "false", FROM_3_5;
            "listen with SO_REUSEPORT"
        "socket-reuse-address" Kind::Bool, "false", FROM_3_5;
            "listen with SO_REUSEADDR"
        "raft-read-timeout" Kind::Duration, "5s", FROM_3_5;
            "read timeout of peer connections (at least 5s)"
        "raft-write-timeout" Kind::Duration, "5s", FROM_3_5;
            "write timeout of peer connections (at least 5s)"
    }
    Clustering {
        "initial-advertise-peer-urls" Kind::Urls, "http://localhost:2380", FROM_3_3;
            "peer URLs to advertise to the other members"
        "initial-cluster" Kind::Members, "", FROM_3_3;
            "all members as NAME=URL (empty: NAME=initial-advertise-peer-urls)"
        "initial-cluster-state" Kind::OneOf(&["new", "existing"]), "new", FROM_3_3;
            "new forms a cluster, existing joins one"
        "initial-cluster-token" Kind::Text, "etcd-cluster", FROM_3_3;
            "token that makes the IDs of a new cluster and its members unique"
        "advertise-client-urls" Kind::Urls, "http://localhost:2379", FROM_3_3;
            "client URLs to advertise"
        "discovery" Kind::Text, "", FROM_3_3.until(6);
            "URL of the discovery service used to bootstrap the cluster"
        "discovery-fallback" Kind::OneOf(&["proxy", "exit"]), "proxy", FROM_3_3;
            "action to take when discovery fails"
        "discovery-proxy" Kind::Text, "", FROM_3_3.until(6);
            "HTTP proxy for the discovery service"
        "discovery-srv" Kind::Text, "", FROM_3_3;
            "DNS domain whose SRV records list the members"
        "discovery-srv-name" Kind::Text, "", FROM_3_4;
            "suffix of the DNS SRV name to query"
        "strict-reconfig-check" Kind::Bool, "true", FROM_3_3;
            "reject membership changes that would cause quorum loss"
        "pre-vote" Kind::Bool, "true", FROM_3_4;
            "run a pre-vote round before each election (3.4: off by default)"
        "auto-compaction-retention" Kind::Retention, "0", FROM_3_3;
            "history to keep: hours or a duration, or revisions (0: all)"
        "auto-compaction-mode" Kind::OneOf(&["", "periodic", "revision"]), "periodic", FROM_3_3;
            "unit of auto-compaction-retention: time (periodic) or revisions"
        "enable-v2" Kind::Bool, "false", FROM_3_3.until(5);
            "serve API v2"
        "v2-deprecation" Kind::OneOf(&["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"]), "not-yet", FROM_3_5;
            "deprecation stage of API v2; in etcd-node, write-only-skip-check allows an upgrade to 3.6 with v2 data, and the other stages are equivalent"
    }
    Security {
        "cert-file" Kind::Path, "", FROM_3_3;
            "TLS server certificate for client connections"
        "key-file" Kind::Path, "", FROM_3_3;
            "private key for --cert-file"
        "client-cert-file" Kind::Path, "", FROM_3_5;
            "TLS certificate used when this server acts as a client"
        "client-key-file" Kind::Path, "", FROM_3_5;
            "private key for --client-cert-file"
        "client-cert-auth" Kind::Bool, "false", FROM_3_3;
            "require a certificate from clients"
        "client-crl-file" Kind::Path, "", FROM_3_3;
            "revocation list for client certificates"
        "client-cert-allowed-hostname" Kind::List, "", FROM_3_4;
            "host names allowed in client certificates"
        "trusted-ca-file" Kind::Path, "", FROM_3_3;
            "CA bundle for verifying client certificates"
        "auto-tls" Kind::Bool, "false", FROM_3_3;
            "use a generated self-signed certificate for client connections"
        "peer-cert-file" Kind::Path, "", FROM_3_3;
            "TLS certificate for peer connections"
        "peer-key-file" Kind::Path, "", FROM_3_3;
            "private key for --peer-cert-file"
        "peer-client-cert-file" Kind::Path, "", FROM_3_5;
            "TLS certificate for outgoing peer connections"
        "peer-client-key-file" Kind::Path, "", FROM_3_5;
            "private key for --peer-client-cert-file"
        "peer-client-cert-auth" Kind::Bool, "false", FROM_3_3;
            "require a certificate from peers"
        "peer-trusted-ca-file" Kind::Path, "", FROM_3_3;
            "CA bundle for verifying peer certificates"
        "peer-cert-allowed-cn" Kind::List, "", FROM_3_3;
            "common names allowed in peer certificates"
        "peer-cert-allowed-hostname" Kind::List, "", FROM_3_4;
            "host names allowed in peer certificates"
        "peer-auto-tls" Kind::Bool, "false", FROM_3_3;
            "use a generated self-signed certificate for peer connections"
        "peer-crl-file" Kind::Path, "", FROM_3_3;
            "revocation list for peer certificates"
        "self-signed-cert-validity" UNSIGNED, "1", FROM_3_5;
            "validity of generated certificates in years"
        "cipher-suites" Kind::List, "", FROM_3_3;
            "TLS cipher suites (empty: all supported suites)"
        "tls-min-version" Kind::OneOf(&["", "TLS1.2", "TLS1.3"]), "TLS1.2", FROM_3_5.in_3_5_from(8).in_3_4_from(25);
            "minimum TLS version"
        "tls-max-version" Kind::OneOf(&["", "TLS1.2", "TLS1.3"]), "", FROM_3_5.in_3_5_from(8).in_3_4_from(25);
            "maximum TLS version (empty: the newest supported)"
        "cors" Kind::List, "*", FROM_3_3;
            "origins allowed for cross-origin requests (*: any)"
        "host-whitelist" Kind::List, "*", FROM_3_4;
            "Host headers accepted on plain HTTP (*: any)"
    }
    Auth {
        "auth-token" Kind::Text, "simple", FROM_3_3;
            "token type: simple, or jwt with its options"
        "bcrypt-cost" UNSIGNED, "10", FROM_3_4;
            "bcrypt cost for hashing passwords, 4 to 31"
        "auth-token-ttl" UNSIGNED, "300", FROM_3_4;
            "seconds until an unused simple token expires"
    }
    Monitoring {
        "enable-pprof" Kind::Bool, "false", FROM_3_3;
            "serve Go's profiles under /debug/pprof"
        "metrics" Kind::OneOf(&["basic", "extensive"]), "basic", FROM_3_3;
            "level of detail of the metrics; extensive adds gRPC histograms"
        "listen-metrics-urls" Kind::Urls, "", FROM_3_3;
            "additional URLs that serve /metrics and /health"
    }
    Logging {
        "logger" Kind::OneOf(&["zap", "capnslog"]), "zap", FROM_3_4;
            "logging library; 3.5 supports only zap"
        "log-outputs" Kind::List, "default", FROM_3_4;
            "log destinations: stdout, stderr (default) or files"
        "log-level" Kind::OneOf(&["debug", "info", "warn", "error", "dpanic", "panic", "fatal"]), "info", FROM_3_4;
            "minimum log level"
        "enable-log-rotation" Kind::Bool, "false", FROM_3_5;
            "rotate the log file; requires a single file in --log-outputs"
        "log-rotation-config-json" Kind::Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", FROM_3_5;
            "log rotation settings as JSON"
    }
    Tracing {
        "experimental-enable-distributed-tracing" Kind::Bool, "false", FROM_3_5.until(6);
            "send traces to a collector"
        "experimental-distributed-tracing-address" Kind::Text, "localhost:4317", FROM_3_5.until(6);
            "address of the collector"
        "experimental-distributed-tracing-service-name" Kind::Text, "etcd", FROM_3_5.until(6);
            "service name in traces; use the same value on all members"
        "experimental-distributed-tracing-instance-id" Kind::Text, "", FROM_3_5.until(6);
            "instance ID in traces"
        "experimental-distributed-tracing-sampling-rate" SIGNED, "0", FROM_3_5.in_3_5_from(11).until(6);
            "number of traces to sample per million"
    }
    Proxy {
        "proxy" Kind::OneOf(&["off", "readonly", "on"]), "off", FROM_3_3.until(5);
            "run as an API v2 proxy"
        "proxy-failure-wait" UNSIGNED, "5000", FROM_3_3.until(5);
            "milliseconds before a failed endpoint is tried again"
        "proxy-refresh-interval" UNSIGNED, "30000", FROM_3_3.until(5);
            "milliseconds between refreshes of the endpoints"
        "proxy-dial-timeout" UNSIGNED, "1000", FROM_3_3.until(5);
            "dial timeout in milliseconds (0: no limit)"
        "proxy-write-timeout" UNSIGNED, "5000", FROM_3_3.until(5);
            "write timeout in milliseconds (0: no limit)"
        "proxy-read-timeout" UNSIGNED, "0", FROM_3_3.until(5);
            "read timeout in milliseconds (0: no limit)"
    }
    Experimental {
        "experimental-initial-corrupt-check" Kind::Bool, "false", FROM_3_3.until(6);
            "check for data corruption against the peers before serving clients"
        "experimental-corrupt-check-time" Kind::Duration, "0s", FROM_3_3.until(6);
            "interval between the leader's corruption checks (0: never)"
        "experimental-compact-hash-check-enabled" Kind::Bool, "false", FROM_3_5.in_3_5_from(5).until(6);
            "make the leader compare the members' compaction hashes"
        "experimental-compact-hash-check-time" Kind::Duration, "1m0s", FROM_3_5.in_3_5_from(5).until(6);
            "interval between comparisons of compaction hashes"
        "experimental-enable-v2v3" Kind::Text, "", FROM_3_3.until(5);
            "prefix under which API v2 is emulated on v3"
        "experimental-enable-lease-checkpoint" Kind::Bool, "false", FROM_3_4.until(6);
            "replicate the remaining TTL of leases"
        "experimental-enable-lease-checkpoint-persist" Kind::Bool, "false", FROM_3_4.in_3_5_from(2).until(6);
            "persist the remaining TTL of leases"
        "experimental-compaction-batch-limit" SIGNED, "0", FROM_3_4.until(6);
            "maximum number of revisions deleted in one compaction batch (0: 1000)"
        "experimental-compaction-sleep-interval" Kind::Duration, "0s", FROM_3_5.in_3_5_from(16).until(6);
            "pause between compaction batches (0: 10ms)"
        "experimental-peer-skip-client-san-verification" Kind::Bool, "false", FROM_3_4.until(6);
            "do not check a peer's address against the names in its certificate"
        "experimental-watch-progress-notify-interval" Kind::Duration, "0s", FROM_3_4.until(6);
            "interval between watch progress notifications (0: 10m)"
        "experimental-downgrade-check-time" Kind::Duration, "5s", FROM_3_5.until(6);
            "interval between checks of the downgrade status"
        "experimental-warning-apply-duration" Kind::Duration, "100ms", FROM_3_4.until(6);
            "log a warning for requests that take longer than this"
        "experimental-memory-mlock" Kind::Bool, "false", FROM_3_5.until(6);
            "keep the process's memory out of swap"
        "experimental-txn-mode-write-with-shared-buffer" Kind::Bool, "true", FROM_3_5.until(6);
            "use the shared read buffer for the checks of write transactions"
        "experimental-stop-grpc-service-on-defrag" Kind::Bool, "false", FROM_3_5.in_3_5_from(14).until(6);
            "report not serving while defragmenting"
        "experimental-bootstrap-defrag-threshold-megabytes" UNSIGNED, "0", FROM_3_5.until(6);
            "defragment at startup if this many megabytes would be freed (0: never)"
        "experimental-snapshot-catchup-entries" UNSIGNED, "5000", FROM_3_5.in_3_5_from(14).until(6);
            "entries kept in memory for slow followers"
    }
    Unsafe {
        "force-new-cluster" Kind::Bool, "false", FROM_3_3;
            "create a new single-member cluster from this member's data"
        "unsafe-no-fsync" Kind::Bool, "false", FROM_3_4;
            "disable fsync; a crash can lose acknowledged writes"
    }
    Program {
        "config-file" Kind::Path, "", FROM_3_3;
            "read all settings from this YAML file, ignoring flags and environment variables"
        "version" Kind::Bool, "false", FROM_3_3;
            "print the version and exit"
    }
};

/// The settings that only earlier or later versions have, or only `etcd-node`.
pub const NOT_IN_3_5: &[Flag] = table! {
    Clustering {
        "etcd-version" Kind::OneOf(&["", "3.5", "3.6", "3.7"]), "", Releases::ONLY_OURS;
            "version of etcd to report and follow: 3.5, 3.6 or 3.7 (default: the cluster's version, or 3.5 for a new cluster)"
        "member-list-requires-auth" Kind::Bool, "false", Releases::ONLY_OURS;
            "refuse to list the members without a user while authentication is enabled, as current etcd does"
        "max-learners" SIGNED, "1", FROM_3_6;
            "maximum number of learners, once the cluster version is 3.6 or later; until then the limit is 1"
        "discovery-endpoints" Kind::List, "", FROM_3_6;
            "endpoints of the v3 discovery service"
        "discovery-token" Kind::Text, "", FROM_3_6;
            "token of the cluster in the v3 discovery service"
        "discovery-dial-timeout" Kind::Duration, "2s", FROM_3_6;
            "timeout for connecting to the discovery service"
        "discovery-request-timeout" Kind::Duration, "5s", FROM_3_6;
            "timeout for requests to the discovery service"
        "discovery-keepalive-time" Kind::Duration, "2s", FROM_3_6;
            "interval between pings to the discovery service"
        "discovery-keepalive-timeout" Kind::Duration, "6s", FROM_3_6;
            "timeout for pings to the discovery service"
        "discovery-insecure-transport" Kind::Bool, "true", FROM_3_6;
            "connect to the discovery service without TLS"
        "discovery-insecure-skip-tls-verify" Kind::Bool, "false", FROM_3_6;
            "do not verify the discovery service's certificate"
        "discovery-cert" Kind::Path, "", FROM_3_6;
            "client certificate for the discovery service"
        "discovery-key" Kind::Path, "", FROM_3_6;
            "private key for --discovery-cert"
        "discovery-cacert" Kind::Path, "", FROM_3_6;
            "CA bundle for verifying the discovery service"
        "discovery-user" Kind::Text, "", FROM_3_6;
            "user for the discovery service, as NAME or NAME:PASSWORD"
        "discovery-password" Kind::Text, "", FROM_3_6;
            "password for the discovery service"
    }
    Logging {
        "debug" Kind::Bool, "false", FROM_3_3.until(4);
            "log at debug level"
        "log-package-levels" Kind::Text, "", FROM_3_3.until(4);
            "log level of each package, for the capnslog logger"
        "log-format" Kind::OneOf(&["json", "console"]), "json", FROM_3_6;
            "format of log lines"
        "warning-unary-request-duration" Kind::Duration, "300ms", FROM_3_6;
            "log a warning for unary requests that take longer than this"
    }
    Experimental {
        "feature-gates" Kind::Text, "", FROM_3_6;
            "features to turn on or off, as Name=true,Other=false"
    }
};

/// Flags of etcd 0.4 that are still accepted, but ignored with a warning.
pub const IGNORED: &[&str] = &[
    "cluster-active-size",
    "cluster-remove-delay",
    "cluster-sync-interval",
    "config",
    "force",
    "max-result-buffer",
    "max-retry-attempts",
    "peer-heartbeat-interval",
    "peer-election-timeout",
    "retry-interval",
    "snapshot",
    "v",
    "vv",
];
