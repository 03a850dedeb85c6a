//! Reports the protections that a cluster lacks, even if its spec declines them. Pure.

use agent::doctor::{Check, Finding};
use spec::{ClusterSpec, NodeSpec};

/// The finding for members that use plaintext beyond loopback, with or without agents.
pub(crate) fn plaintext(members: &[String], remedy: &str) -> Option<Finding> {
    (!members.is_empty()).then(|| {
        let text = format!(
            "anyone on the network can read and forge the plaintext traffic of {}",
            members.join(", ")
        );
        Finding::warning(Check::Certificates, text, remedy)
    })
}

pub(super) fn of_spec(spec: &ClusterSpec) -> Vec<Finding> {
    let nodes = |test: fn(&NodeSpec) -> bool| {
        Vec::from_iter(spec.nodes.iter().filter(|it| test(it)).map(|it| it.name.clone()))
    };
    // `status` reports a transition, and a peer port that the spec has not decided about.
    if spec.is_tls_transition {
        return Vec::new();
    }
    let remedy = "turn on TLS (docs/access/tls.md)";
    let mut findings = Vec::from_iter(plaintext(&nodes(NodeSpec::serves_plaintext), remedy));
    let open = nodes(NodeSpec::admits_clients_as_peers).join(", ");
    if !open.is_empty() && !spec.has_open_peer_port {
        let text =
            format!("any client's certificate can download all keys from the peer port of {open}");
        let remedy = if spec.pki.is_some() {
            "set `restrict-peers = true` under [tls], which needs etcd 3.4 or later, and run `etcd-manager apply`"
        } else {
            "set the flag `peer-cert-allowed-cn`, or give the peers their own CA, and run `etcd-manager apply`"
        };
        findings.push(Finding::warning(Check::Certificates, text, remedy));
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declined_protection_is_still_reported() {
        for (tls, host, count) in [
            ("mode = 'off'", "127.0.0.1", 0),
            ("mode = 'off'", "db.example", 1),
            ("mode = 'managed'\nrestrict-peers = false", "db.example", 1),
            ("mode = 'managed'\nrestrict-peers = true", "db.example", 0),
        ] {
            let text = format!(
                "[cluster]\nname = 'c'\n[tls]\n{tls}\n[[node]]\nname = 'n'\nhost = '{host}'"
            );
            let spec = spec::parse("/c.toml".as_ref(), &text).unwrap().spec;
            assert_eq!(of_spec(&spec).len(), count, "{tls} {host}");
        }
    }
}
