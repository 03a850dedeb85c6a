//! The warnings of `status` about the certificates and settings that `pki upgrade` corrects.

use spec::ClusterSpec;
use tls::issuer;

use crate::{certificates::directories, cluster::Cluster};

const OPEN_PEER_PORT: &str =
    "any certificate of the CA can download the whole store from the peer port";
const OUTDATED_ISSUER: &str =
    "clients that use BoringSSL, such as Python's gRPC, reject the hosts' certificates";
const UPGRADE: &str = "Run `etcd-manager pki upgrade` on the machine that has the CA";

/// Warns if users and applications can use the peer port.
pub(crate) fn peer_port_warning(cluster: &Cluster, spec: &ClusterSpec) -> Option<String> {
    let advice = if can_upgrade(cluster, spec) {
        UPGRADE
    } else {
        "Set `restrict-peers = true` under [tls], and run `etcd-manager apply`"
    };
    spec.has_open_peer_port.then(|| format!("{OPEN_PEER_PORT}. {advice}"))
}

/// Warns of an issuer of this agent whose chain some clients reject.
pub(crate) fn issuer_warning(cluster: &Cluster, spec: &ClusterSpec) -> Option<String> {
    let dirs = directories::all(cluster, Some(spec));
    let mut issuers = dirs.iter().filter_map(|dir| issuer::installed(dir).ok()?);
    let outdated = issuers.find(|it| it.constrains_addresses)?;
    if can_upgrade(cluster, spec) {
        return Some(format!("{OUTDATED_ISSUER}. {UPGRADE}"));
    }
    let host = outdated.issuer_for()?;
    Some(format!("{OUTDATED_ISSUER}. Run `etcd-manager pki issue {host} --renew`"))
}

/// Whether this is one of the warnings above, whose cause is known.
pub(crate) fn is_warning(warning: &str) -> bool {
    [OPEN_PEER_PORT, OUTDATED_ISSUER].iter().any(|start| warning.starts_with(start))
}

/// `pki upgrade` works through agents that have an `agent.toml` and renew their certificates.
fn can_upgrade(cluster: &Cluster, spec: &ClusterSpec) -> bool {
    cluster.group.is_some() && spec.renewal.is_some()
}
