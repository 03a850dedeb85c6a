//! How this node treats each of etcd's flags. A test checks that the table has one row per flag.

use base::flags::{GATES, Gate, Given};

use super::Refusal;

/// The effect of setting a flag to a value other than its default.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Disposition {
    /// The flag works as in etcd.
    Served,
    /// The flag is accepted and ignored, and this reason is logged.
    NoEffect(&'static str),
    /// The node refuses to start, for this reason.
    Refused(&'static str),
}

use Disposition::{NoEffect, Refused, Served};

const SELF_CALLS: Disposition = NoEffect("this member does not call itself over its client port");
const NO_PROXY: Disposition = NoEffect("there is no proxy mode");

const TABLE: &[(&str, Disposition)] = &[
    ("name", Served),
    ("data-dir", Served),
    ("wal-dir", Served),
    ("snapshot-count", Served),
    ("heartbeat-interval", Served),
    ("election-timeout", Served),
    ("initial-election-tick-advance", Served),
    ("listen-peer-urls", Served),
    ("listen-client-urls", Served),
    ("listen-client-http-urls", Served),
    ("max-snapshots", Served),
    ("max-wals", Served),
    ("quota-backend-bytes", Served),
    ("backend-bbolt-freelist-type", NoEffect("the backend is not bbolt")),
    ("backend-batch-interval", Served),
    ("backend-batch-limit", Served),
    ("max-txn-ops", Served),
    ("max-request-bytes", Served),
    ("max-concurrent-streams", Served),
    ("grpc-keepalive-min-time", Served),
    ("grpc-keepalive-interval", Served),
    ("grpc-keepalive-timeout", Served),
    ("enable-grpc-gateway", Served),
    ("socket-reuse-port", Served),
    ("socket-reuse-address", NoEffect("listeners always set it, as in Go")),
    ("raft-read-timeout", Served),
    ("raft-write-timeout", Served),
    ("initial-advertise-peer-urls", Served),
    ("initial-cluster", Served),
    ("initial-cluster-state", Served),
    ("initial-cluster-token", Served),
    ("advertise-client-urls", Served),
    ("discovery", Served),
    (
        "discovery-fallback",
        NoEffect("there is no proxy mode to fall back to: a full cluster is an error"),
    ),
    ("discovery-proxy", Served),
    ("discovery-srv", Served),
    ("discovery-srv-name", Served),
    ("strict-reconfig-check", Served),
    ("pre-vote", Served),
    ("auto-compaction-retention", Served),
    ("auto-compaction-mode", Served),
    ("enable-v2", Served),
    ("v2-deprecation", Served),
    ("etcd-version", Served),
    ("member-list-requires-auth", Served),
    ("max-learners", Served),
    ("discovery-endpoints", Served),
    ("discovery-token", Served),
    ("discovery-dial-timeout", Served),
    ("discovery-request-timeout", Served),
    ("discovery-keepalive-time", Served),
    ("discovery-keepalive-timeout", Served),
    ("discovery-insecure-transport", Served),
    ("discovery-insecure-skip-tls-verify", Served),
    ("discovery-cert", Served),
    ("discovery-key", Served),
    ("discovery-cacert", Served),
    ("discovery-user", Served),
    ("discovery-password", Served),
    ("cert-file", Served),
    ("key-file", Served),
    ("client-cert-file", SELF_CALLS),
    ("client-key-file", SELF_CALLS),
    ("client-cert-auth", Served),
    ("client-crl-file", Served),
    ("client-cert-allowed-hostname", Served),
    ("trusted-ca-file", Served),
    ("auto-tls", Served),
    ("peer-cert-file", Served),
    ("peer-key-file", Served),
    ("peer-client-cert-file", Served),
    ("peer-client-key-file", Served),
    ("peer-client-cert-auth", Served),
    ("peer-trusted-ca-file", Served),
    ("peer-cert-allowed-cn", Served),
    ("peer-cert-allowed-hostname", Served),
    ("peer-auto-tls", Served),
    ("peer-crl-file", Served),
    ("self-signed-cert-validity", Served),
    ("cipher-suites", Served),
    ("tls-min-version", Served),
    ("tls-max-version", Served),
    ("cors", Served),
    ("host-whitelist", Served),
    ("auth-token", Served),
    ("bcrypt-cost", Served),
    ("auth-token-ttl", Served),
    ("enable-pprof", NoEffect("this program has no Go profiles")),
    ("metrics", Served),
    ("listen-metrics-urls", Served),
    ("logger", Served),
    ("log-outputs", Served),
    ("log-level", Served),
    ("enable-log-rotation", Served),
    ("log-rotation-config-json", Served),
    ("log-format", Served),
    ("warning-unary-request-duration", Served),
    ("experimental-enable-distributed-tracing", Served),
    ("experimental-distributed-tracing-address", Served),
    ("experimental-distributed-tracing-service-name", Served),
    ("experimental-distributed-tracing-instance-id", Served),
    ("experimental-distributed-tracing-sampling-rate", Served),
    ("proxy", Refused("there is no proxy mode")),
    ("proxy-failure-wait", NO_PROXY),
    ("proxy-refresh-interval", NO_PROXY),
    ("proxy-dial-timeout", NO_PROXY),
    ("proxy-write-timeout", NO_PROXY),
    ("proxy-read-timeout", NO_PROXY),
    ("experimental-initial-corrupt-check", Served),
    ("experimental-corrupt-check-time", Served),
    ("experimental-compact-hash-check-enabled", Served),
    ("experimental-compact-hash-check-time", Served),
    ("experimental-enable-v2v3", Refused("API v2 is not emulated on v3 keys")),
    ("experimental-enable-lease-checkpoint", Served),
    ("experimental-enable-lease-checkpoint-persist", Served),
    ("experimental-compaction-batch-limit", Served),
    ("experimental-compaction-sleep-interval", Served),
    ("experimental-peer-skip-client-san-verification", Served),
    ("experimental-watch-progress-notify-interval", Served),
    ("experimental-downgrade-check-time", Served),
    ("experimental-warning-apply-duration", Served),
    ("experimental-memory-mlock", Served),
    (
        "experimental-txn-mode-write-with-shared-buffer",
        NoEffect("transactions always check against the shared buffer"),
    ),
    ("experimental-stop-grpc-service-on-defrag", Served),
    ("experimental-bootstrap-defrag-threshold-megabytes", Served),
    ("experimental-snapshot-catchup-entries", Served),
    ("feature-gates", Served),
    ("force-new-cluster", Served),
    ("unsafe-no-fsync", Served),
    ("config-file", Served),
    ("version", Served),
];

/// The feature gates that replace no flag and have no effect, with the reasons.
const IGNORED_GATES: &[(&str, &str)] = &[
    ("FastLeaseKeepAlive", "lease renewals work as in etcd 3.5"),
    ("PriorityRequest", "all requests share one limit on unapplied entries"),
    ("SetMemberLocalAddr", "the system chooses the source address of peer connections"),
];

/// Returns a feature gate's disposition.
pub(super) fn of_gate(gate: &Gate) -> Disposition {
    let ignored = IGNORED_GATES.iter().find(|(name, _)| *name == gate.name);
    gate.flag.map_or_else(|| ignored.map_or(Served, |(_, reason)| NoEffect(reason)), of)
}

/// Every feature gate with its value. A gate that has no effect keeps its default.
pub(super) fn effective_gates(given: &Given) -> Vec<(&'static Gate, bool)> {
    let value = |gate: &Gate| match of_gate(gate) {
        Served => given.gate(gate),
        NoEffect(_) | Refused(_) => gate.is_on_by_default(),
    };
    GATES.iter().map(|gate| (gate, value(gate))).collect()
}

/// Returns a flag's disposition. Unknown flags are refused.
#[must_use]
pub fn of(flag: &str) -> Disposition {
    let row = TABLE.iter().find(|(name, _)| *name == flag);
    row.map_or(Refused("not a flag of etcd 3.5 to 3.7"), |(_, disposition)| *disposition)
}

/// Applies [`of`] to every flag and gate that differs from its default, and returns the warnings.
///
/// # Errors
/// One error that lists all refused flags.
pub(super) fn check(given: &Given) -> Result<Vec<String>, Refusal> {
    let mut notes = Vec::new();
    let mut refused = Vec::new();
    for (flag, value) in given.iter().filter(|(flag, value)| !flag.is_same(value, flag.default)) {
        let name = flag.name;
        match of(name) {
            Served => {}
            NoEffect(reason) => {
                notes.push(format!("--{name} has no effect: {reason}"));
            }
            Refused(reason) => refused.push(format!("--{name}={value}: {reason}")),
        }
    }
    let changed = |gate: &&Gate| gate.flag.is_none() && given.gate(gate) != gate.is_on_by_default();
    for gate in GATES.iter().filter(changed) {
        if let NoEffect(reason) = of_gate(gate) {
            notes.push(format!("feature gate {} has no effect: {reason}", gate.name));
        }
    }
    if refused.is_empty() {
        Ok(notes)
    } else {
        Err(Refusal::invalid(format!("not supported by etcd-node: {}", refused.join("; "))))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_flag_of_etcd_has_one_row_and_no_row_is_of_another() {
        let rows: Vec<&str> = TABLE.iter().map(|(name, _)| *name).collect();
        let flags: Vec<&str> = base::flags::of_ours().iter().map(|flag| flag.name).collect();
        let set = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let (rows_set, flags_set): (BTreeSet<String>, BTreeSet<String>) = (set(&rows), set(&flags));
        assert_eq!(rows_set, flags_set);
        assert_eq!(rows.len(), flags.len(), "a flag has two rows");
    }
}
