//! The warnings of `status` about the certificates and settings that `pki upgrade` or
//! `pki rotate` corrects.

use std::collections::BTreeSet;

use host::problem::{Problem, ProblemCode};
use plan::{Observation, Process};
use spec::{ClusterSpec, NodeSpec, tls::HOST_MARKER};
use tls::issuer;

use crate::{certificate_dirs, cluster::AgentContext};

const OPEN_PEER_PORT: &str =
    "any certificate of the CA can download the whole store from the peer port";
const OUTDATED_ISSUER: &str =
    "clients that use BoringSSL, such as Python's gRPC, reject the hosts' certificates";
const OLD_CA: &str =
    "a CA rotation is unfinished, so hosts still trust the old CA and its certificates";
const UPGRADE: &str = "Run `etcd-manager pki upgrade` on a workstation";

/// Warns if users and applications can use a peer port, also while a node still runs without the
/// restriction that the spec has.
pub(crate) fn peer_port_warning(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    observation: &Observation,
) -> Option<Problem> {
    let open = |text: &str| Problem::of_cluster(ProblemCode::OpenPeerPort, text);
    if !spec.has_open_peer_port {
        let pending = spec.nodes.iter().filter(|node| awaits_restriction(node, observation));
        let names = Vec::from_iter(pending.map(|node| node.name.as_str())).join(", ");
        let command = if can_upgrade(cluster, spec) { "pki upgrade" } else { "apply" };
        let advice = format!("Unless that is in progress, run `etcd-manager {command} --now`");
        return (!names.is_empty()).then(|| {
            open(&format!("{OPEN_PEER_PORT} of {names} until the next restart")).advising(advice)
        });
    }
    let advice = if can_upgrade(cluster, spec) {
        UPGRADE
    } else {
        "Set `restrict-peers = true` under [tls], and run `etcd-manager apply`"
    };
    Some(open(OPEN_PEER_PORT).advising(advice))
}

/// Whether the spec restricts the node's peers, but its process admits any.
fn awaits_restriction(node: &NodeSpec, observation: &Observation) -> bool {
    let process = observation.node(&node.name).and_then(|observed| observed.process.known());
    let Some(Process::Running(run) | Process::Starting(run)) = process else { return false };
    let lists = ["ETCD_PEER_CERT_ALLOWED_HOSTNAME", "ETCD_PEER_CERT_ALLOWED_CN"];
    let is_set = |name: &&str| run.launch.environment.get(*name).is_some_and(|it| !it.is_empty());
    node.flags.get("peer-cert-allowed-hostname").is_some_and(|name| name == HOST_MARKER)
        && !lists.iter().any(is_set)
}

/// Warns of an unfinished CA rotation, or else of an issuer of this agent whose chain some clients
/// reject.
pub(crate) fn issuer_warning(cluster: &AgentContext, spec: &ClusterSpec) -> Option<String> {
    if has_old_ca(&certificate_dirs::bundle(cluster, spec)) {
        let advice = if can_upgrade(cluster, spec) || spec.pki.is_none() {
            "Run `etcd-manager pki rotate` on a workstation, and follow its instructions. If `offboard` has started the rotation, resume that command instead"
        } else {
            "Finish it as docs/access/certificates.md describes"
        };
        return Some(format!("{OLD_CA}. {advice}"));
    }
    let dirs = certificate_dirs::all(cluster, Some(spec));
    let mut issuers = dirs.iter().filter_map(|dir| issuer::installed(dir).ok()?);
    let outdated = issuers.find(|it| it.constrains_addresses)?;
    if can_upgrade(cluster, spec) {
        return Some(format!("{OUTDATED_ISSUER}. {UPGRADE}"));
    }
    let host = outdated.issuer_for()?;
    Some(format!("{OUTDATED_ISSUER}. Run `etcd-manager pki issue {host} --renew`"))
}

/// `pki upgrade` works through agents that have an `agent.toml` and renew their certificates.
fn can_upgrade(cluster: &AgentContext, spec: &ClusterSpec) -> bool {
    cluster.group.is_some() && spec.renewal.is_some()
}

/// Whether a PEM bundle has two generations of one managed CA. Each is named `NAME CA TIME`.
fn has_old_ca(bundle: &str) -> bool {
    let all = tls::authority::parse_all(bundle);
    let managed = Vec::from_iter(all.iter().filter_map(|ca| {
        let (name, created) = ca.common_name.trim_end_matches('+').rsplit_once(' ')?;
        humantime::parse_rfc3339(created).is_ok().then_some(name)
    }));
    BTreeSet::from_iter(&managed).len() < managed.len()
}

#[cfg(test)]
mod tests {
    use base::{Clock, SystemClock};
    use tls::authority::Authority;

    use super::has_old_ca;

    #[test]
    fn only_two_generations_of_a_managed_ca_are_a_rotation() {
        let pem = |name: &str| Authority::create(name, SystemClock.wall()).unwrap().bundle();
        let rotates = |one: &str, other: &str| has_old_ca(&[pem(one), pem(other)].concat());
        let old = "prod CA 2027-01-02T07:23:57Z";
        assert!(rotates(old, "prod CA 2027-02-02T07:23:57Z"));
        assert!(rotates(old, "prod CA 2027-01-02T07:23:57Z+"));
        assert!(!rotates(old, "test CA 2027-01-02T07:23:57Z"));
        assert!(!rotates("Acme CA 1", "Acme CA 2"));
    }
}
