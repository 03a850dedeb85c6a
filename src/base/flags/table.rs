//! The flag table, by section. Names, types and defaults come from etcd 3.4.23, 3.5.1 and 3.5.21;
//! the help texts are ours.

use super::{Flag, Kind, Section, Since};

const BOTH: Since = Since { v3_4: true, v3_5_patch: 0 };
const NEW_IN_3_5: Since = Since { v3_4: false, v3_5_patch: 0 };
/// Back-ported to 3.4 and to a patch level of 3.5.
const fn both_from(v3_5_patch: u8) -> Since {
    Since { v3_4: true, v3_5_patch }
}
const fn from_patch(v3_5_patch: u8) -> Since {
    Since { v3_4: false, v3_5_patch }
}

/// Go's `uint` values that are kept as milliseconds, counts or bytes.
const UNSIGNED: Kind = Kind::Integer { min: 0, max: i64::MAX };
const SIGNED: Kind = Kind::Integer { min: i64::MIN, max: i64::MAX };
const UNSIGNED_32: Kind = Kind::Integer { min: 0, max: u32::MAX as i64 };

macro_rules! table {
    ($($section:ident { $($name:literal $kind:expr, $default:literal, $since:expr; $help:literal)* })*) => {
        /// Every flag, by section, in etcd's order.
        pub const ALL: &[Flag] = &[$($(Flag {
            name: $name,
            kind: $kind,
            default: $default,
            since: $since,
            section: Section::$section,
            help: $help,
        },)*)*];
    };
}

table! {
    Member {
        "name" Kind::Text, "default", BOTH;
            "member name; must appear in --initial-cluster"
        "data-dir" Kind::Path, "", BOTH;
            "path of the data directory (empty: NAME.etcd in the working directory)"
        "wal-dir" Kind::Path, "", BOTH;
            "path of a separate directory for the write-ahead log"
        "snapshot-count" UNSIGNED, "100000", BOTH;
            "number of applied entries between snapshots"
        "heartbeat-interval" UNSIGNED, "100", BOTH;
            "milliseconds between the leader's heartbeats"
        "election-timeout" UNSIGNED, "1000", BOTH;
            "milliseconds without a leader before an election; use the same value on all members"
        "initial-election-tick-advance" Kind::Bool, "true", BOTH;
            "shorten the wait for the first election after startup"
        "listen-peer-urls" Kind::Urls, "http://localhost:2380", BOTH;
            "URLs to listen on for peer traffic"
        "listen-client-urls" Kind::Urls, "http://localhost:2379", BOTH;
            "URLs to listen on for client traffic"
        "listen-client-http-urls" Kind::Urls, "", from_patch(8);
            "URLs to listen on for HTTP client traffic, separately from gRPC"
        "max-snapshots" UNSIGNED, "5", BOTH;
            "maximum number of snapshot files to keep (0: unlimited)"
        "max-wals" UNSIGNED, "5", BOTH;
            "maximum number of WAL files to keep (0: unlimited)"
        "quota-backend-bytes" SIGNED, "0", BOTH;
            "space quota of the backend in bytes (0: 2 GiB, negative: none)"
        "backend-bbolt-freelist-type" Kind::Text, "map", NEW_IN_3_5;
            "type of bbolt's freelist: array or map"
        "backend-batch-interval" Kind::Duration, "0s", BOTH;
            "maximum time before the backend commits (0: 100ms)"
        "backend-batch-limit" SIGNED, "0", BOTH;
            "maximum number of changes before the backend commits (0: 10000)"
        "max-txn-ops" UNSIGNED, "128", BOTH;
            "maximum number of operations in a transaction"
        "max-request-bytes" UNSIGNED, "1572864", BOTH;
            "maximum size of a client request in bytes"
        "max-concurrent-streams" UNSIGNED_32, "4294967295", both_from(5);
            "maximum number of concurrent gRPC streams per client connection"
        "grpc-keepalive-min-time" Kind::Duration, "5s", BOTH;
            "minimum interval between a client's pings"
        "grpc-keepalive-interval" Kind::Duration, "2h0m0s", BOTH;
            "interval between pings to idle clients (0: never)"
        "grpc-keepalive-timeout" Kind::Duration, "20s", BOTH;
            "time to wait for a reply to a ping before closing the connection (0: no limit)"
        "enable-grpc-gateway" Kind::Bool, "true", BOTH;
            "serve the gRPC API as JSON over HTTP"
        "socket-reuse-port" Kind::Bool, "false", NEW_IN_3_5;
            "listen with SO_REUSEPORT"
        "socket-reuse-address" Kind::Bool, "false", NEW_IN_3_5;
            "listen with SO_REUSEADDR"
        "raft-read-timeout" Kind::Duration, "5s", NEW_IN_3_5;
            "read timeout of peer connections (at least 5s)"
        "raft-write-timeout" Kind::Duration, "5s", NEW_IN_3_5;
            "write timeout of peer connections (at least 5s)"
    }
    Clustering {
        "initial-advertise-peer-urls" Kind::Urls, "http://localhost:2380", BOTH;
            "peer URLs to advertise to the other members"
        "initial-cluster" Kind::Members, "", BOTH;
            "all members as NAME=URL (empty: NAME=initial-advertise-peer-urls)"
        "initial-cluster-state" Kind::OneOf(&["new", "existing"]), "new", BOTH;
            "new forms a cluster, existing joins one"
        "initial-cluster-token" Kind::Text, "etcd-cluster", BOTH;
            "token that makes the IDs of a new cluster and its members unique"
        "advertise-client-urls" Kind::Urls, "http://localhost:2379", BOTH;
            "client URLs to advertise"
        "discovery" Kind::Text, "", BOTH;
            "URL of the discovery service used to bootstrap the cluster"
        "discovery-fallback" Kind::OneOf(&["proxy", "exit"]), "proxy", BOTH;
            "action to take when discovery fails"
        "discovery-proxy" Kind::Text, "", BOTH;
            "HTTP proxy for the discovery service"
        "discovery-srv" Kind::Text, "", BOTH;
            "DNS domain whose SRV records list the members"
        "discovery-srv-name" Kind::Text, "", BOTH;
            "suffix of the DNS SRV name to query"
        "strict-reconfig-check" Kind::Bool, "true", BOTH;
            "reject membership changes that would cause quorum loss"
        "pre-vote" Kind::Bool, "true", BOTH;
            "run a pre-vote round before each election (3.4: off by default)"
        "auto-compaction-retention" Kind::Retention, "0", BOTH;
            "history to keep: hours or a duration, or revisions (0: all)"
        "auto-compaction-mode" Kind::OneOf(&["", "periodic", "revision"]), "periodic", BOTH;
            "unit of auto-compaction-retention: time (periodic) or revisions"
        "enable-v2" Kind::Bool, "false", BOTH;
            "serve API v2"
        "v2-deprecation" Kind::OneOf(&["not-yet", "write-only", "write-only-drop-data", "gone"]), "not-yet", NEW_IN_3_5;
            "deprecation stage of API v2"
    }
    Security {
        "cert-file" Kind::Path, "", BOTH;
            "TLS server certificate for client connections"
        "key-file" Kind::Path, "", BOTH;
            "private key for --cert-file"
        "client-cert-file" Kind::Path, "", NEW_IN_3_5;
            "TLS certificate used when this server acts as a client"
        "client-key-file" Kind::Path, "", NEW_IN_3_5;
            "private key for --client-cert-file"
        "client-cert-auth" Kind::Bool, "false", BOTH;
            "require a certificate from clients"
        "client-crl-file" Kind::Path, "", BOTH;
            "revocation list for client certificates"
        "client-cert-allowed-hostname" Kind::List, "", BOTH;
            "host names allowed in client certificates"
        "trusted-ca-file" Kind::Path, "", BOTH;
            "CA bundle for verifying client certificates"
        "auto-tls" Kind::Bool, "false", BOTH;
            "use a generated self-signed certificate for client connections"
        "peer-cert-file" Kind::Path, "", BOTH;
            "TLS certificate for peer connections"
        "peer-key-file" Kind::Path, "", BOTH;
            "private key for --peer-cert-file"
        "peer-client-cert-file" Kind::Path, "", NEW_IN_3_5;
            "TLS certificate for outgoing peer connections"
        "peer-client-key-file" Kind::Path, "", NEW_IN_3_5;
            "private key for --peer-client-cert-file"
        "peer-client-cert-auth" Kind::Bool, "false", BOTH;
            "require a certificate from peers"
        "peer-trusted-ca-file" Kind::Path, "", BOTH;
            "CA bundle for verifying peer certificates"
        "peer-cert-allowed-cn" Kind::List, "", BOTH;
            "common names allowed in peer certificates"
        "peer-cert-allowed-hostname" Kind::List, "", BOTH;
            "host names allowed in peer certificates"
        "peer-auto-tls" Kind::Bool, "false", BOTH;
            "use a generated self-signed certificate for peer connections"
        "peer-crl-file" Kind::Path, "", BOTH;
            "revocation list for peer certificates"
        "self-signed-cert-validity" UNSIGNED, "1", NEW_IN_3_5;
            "validity of generated certificates in years"
        "cipher-suites" Kind::List, "", BOTH;
            "TLS cipher suites (empty: all supported suites)"
        "tls-min-version" Kind::OneOf(&["", "TLS1.2", "TLS1.3"]), "TLS1.2", from_patch(8);
            "minimum TLS version"
        "tls-max-version" Kind::OneOf(&["", "TLS1.2", "TLS1.3"]), "", from_patch(8);
            "maximum TLS version (empty: the newest supported)"
        "cors" Kind::List, "*", BOTH;
            "origins allowed for cross-origin requests (*: any)"
        "host-whitelist" Kind::List, "*", BOTH;
            "Host headers accepted on plain HTTP (*: any)"
    }
    Auth {
        "auth-token" Kind::Text, "simple", BOTH;
            "token type: simple, or jwt with its options"
        "bcrypt-cost" UNSIGNED, "10", BOTH;
            "bcrypt cost for hashing passwords, 4 to 31"
        "auth-token-ttl" UNSIGNED, "300", BOTH;
            "seconds until an unused simple token expires"
    }
    Monitoring {
        "enable-pprof" Kind::Bool, "false", BOTH;
            "serve Go's profiles under /debug/pprof"
        "metrics" Kind::OneOf(&["basic", "extensive"]), "basic", BOTH;
            "level of detail of the metrics; extensive adds gRPC histograms"
        "listen-metrics-urls" Kind::Urls, "", BOTH;
            "additional URLs that serve /metrics and /health"
    }
    Logging {
        "logger" Kind::OneOf(&["zap", "capnslog"]), "zap", BOTH;
            "logging library; 3.5 supports only zap"
        "log-outputs" Kind::List, "default", BOTH;
            "log destinations: stdout, stderr (default) or files"
        "log-level" Kind::OneOf(&["debug", "info", "warn", "error", "dpanic", "panic", "fatal"]), "info", BOTH;
            "minimum log level"
        "enable-log-rotation" Kind::Bool, "false", NEW_IN_3_5;
            "rotate the log file; requires a single file in --log-outputs"
        "log-rotation-config-json" Kind::Text, "{\"maxsize\": 100, \"maxage\": 0, \"maxbackups\": 0, \"localtime\": false, \"compress\": false}", NEW_IN_3_5;
            "log rotation settings as JSON"
    }
    Tracing {
        "experimental-enable-distributed-tracing" Kind::Bool, "false", NEW_IN_3_5;
            "send traces to a collector"
        "experimental-distributed-tracing-address" Kind::Text, "localhost:4317", NEW_IN_3_5;
            "address of the collector"
        "experimental-distributed-tracing-service-name" Kind::Text, "etcd", NEW_IN_3_5;
            "service name in traces; use the same value on all members"
        "experimental-distributed-tracing-instance-id" Kind::Text, "", NEW_IN_3_5;
            "instance ID in traces"
        "experimental-distributed-tracing-sampling-rate" SIGNED, "0", from_patch(11);
            "number of traces to sample per million"
    }
    Proxy {
        "proxy" Kind::OneOf(&["off", "readonly", "on"]), "off", BOTH;
            "run as an API v2 proxy"
        "proxy-failure-wait" UNSIGNED, "5000", BOTH;
            "milliseconds before a failed endpoint is tried again"
        "proxy-refresh-interval" UNSIGNED, "30000", BOTH;
            "milliseconds between refreshes of the endpoints"
        "proxy-dial-timeout" UNSIGNED, "1000", BOTH;
            "dial timeout in milliseconds (0: no limit)"
        "proxy-write-timeout" UNSIGNED, "5000", BOTH;
            "write timeout in milliseconds (0: no limit)"
        "proxy-read-timeout" UNSIGNED, "0", BOTH;
            "read timeout in milliseconds (0: no limit)"
    }
    Experimental {
        "experimental-initial-corrupt-check" Kind::Bool, "false", BOTH;
            "check for data corruption against the peers before serving clients"
        "experimental-corrupt-check-time" Kind::Duration, "0s", BOTH;
            "interval between the leader's corruption checks (0: never)"
        "experimental-compact-hash-check-enabled" Kind::Bool, "false", from_patch(5);
            "make the leader compare the members' compaction hashes"
        "experimental-compact-hash-check-time" Kind::Duration, "1m0s", from_patch(5);
            "interval between comparisons of compaction hashes"
        "experimental-enable-v2v3" Kind::Text, "", BOTH;
            "prefix under which API v2 is emulated on v3"
        "experimental-enable-lease-checkpoint" Kind::Bool, "false", BOTH;
            "replicate the remaining TTL of leases"
        "experimental-enable-lease-checkpoint-persist" Kind::Bool, "false", both_from(2);
            "persist the remaining TTL of leases"
        "experimental-compaction-batch-limit" SIGNED, "0", BOTH;
            "maximum number of revisions deleted in one compaction batch (0: 1000)"
        "experimental-compaction-sleep-interval" Kind::Duration, "0s", from_patch(16);
            "pause between compaction batches (0: 10ms)"
        "experimental-peer-skip-client-san-verification" Kind::Bool, "false", BOTH;
            "do not check a peer's address against the names in its certificate"
        "experimental-watch-progress-notify-interval" Kind::Duration, "0s", BOTH;
            "interval between watch progress notifications (0: 10m)"
        "experimental-downgrade-check-time" Kind::Duration, "5s", NEW_IN_3_5;
            "interval between checks of the downgrade status"
        "experimental-warning-apply-duration" Kind::Duration, "100ms", BOTH;
            "log a warning for requests that take longer than this"
        "experimental-memory-mlock" Kind::Bool, "false", NEW_IN_3_5;
            "keep the process's memory out of swap"
        "experimental-txn-mode-write-with-shared-buffer" Kind::Bool, "true", NEW_IN_3_5;
            "use the shared read buffer for the checks of write transactions"
        "experimental-stop-grpc-service-on-defrag" Kind::Bool, "false", from_patch(14);
            "report not serving while defragmenting"
        "experimental-bootstrap-defrag-threshold-megabytes" UNSIGNED, "0", NEW_IN_3_5;
            "defragment at startup if this many megabytes would be freed (0: never)"
        "experimental-snapshot-catchup-entries" UNSIGNED, "5000", from_patch(14);
            "entries kept in memory for slow followers"
    }
    Unsafe {
        "force-new-cluster" Kind::Bool, "false", BOTH;
            "create a new single-member cluster from this member's data"
        "unsafe-no-fsync" Kind::Bool, "false", BOTH;
            "disable fsync; a crash can lose acknowledged writes"
    }
    Program {
        "config-file" Kind::Path, "", BOTH;
            "read all settings from this YAML file, ignoring flags and environment variables"
        "version" Kind::Bool, "false", BOTH;
            "print the version and exit"
    }
}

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
