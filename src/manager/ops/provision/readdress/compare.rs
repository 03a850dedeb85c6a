//! Derives the hosts' moves from the applied spec and the edited one. Pure.

use std::collections::{BTreeMap, BTreeSet};

use spec::{ClusterSpec, NodeSpec, host_and_port};

/// An edit that `readdress` does not carry out.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Refusal {
    #[error(
        "the spec has the same hosts as the applied one. First write the new addresses into it"
    )]
    NoChange,
    #[error("the spec also changes {0}. Revert that, and apply it after the move")]
    OtherChange(&'static str),
    #[error(
        "node {0} shares its host with other nodes than before. Data does not move between machines"
    )]
    Regrouped(String),
    #[error("{0} was the address of another host of this cluster. Move to unused addresses first")]
    Reused(String),
    #[error("node {node} still has its old address in {url}")]
    OldUrl { node: String, url: String },
    #[error(
        "most hosts keep their addresses, so the cluster can keep its quorum. Use `etcd-manager member move --keep-data` (docs/changes/addresses.md)"
    )]
    Minority,
}

/// The new name of each host that moves, by its old name.
pub(super) fn moves(
    old: &ClusterSpec,
    new: &ClusterSpec,
) -> Result<BTreeMap<String, String>, Refusal> {
    let pairs: Vec<_> = old.nodes.iter().filter_map(|it| Some((it, new.node(&it.name)?))).collect();
    let any = |differs: fn(&NodeSpec, &NodeSpec) -> bool| pairs.iter().any(|(a, b)| differs(a, b));
    let others = [
        (old.name != new.name, "the cluster's name"),
        (pairs.len() != old.nodes.len().max(new.nodes.len()), "the set of nodes"),
        (old.user != new.user, "`user`"),
        (old.etcd_version != new.etcd_version, "`etcd-version`"),
        (old.agent.port != new.agent.port, "the agents' port"),
        ((&old.pki, old.renewal) != (&new.pki, new.renewal), "[tls]"),
        (any(|a, b| a.binary != b.binary), "`binary`"),
        (any(|a, b| a.incarnation != b.incarnation), "`incarnation`"),
        (any(|a, b| a.data_dir != b.data_dir || a.wal_dir != b.wal_dir), "a data directory"),
    ];
    if let Some((_, what)) = others.into_iter().find(|(differs, _)| *differs) {
        return Err(Refusal::OtherChange(what));
    }
    let (moved, kept): (Vec<_>, Vec<_>) =
        pairs.iter().copied().partition(|(a, b)| a.host != b.host);
    for (before, after) in &moved {
        if pairs.iter().any(|(a, b)| (a.host == before.host) != (b.host == after.host)) {
            return Err(Refusal::Regrouped(after.name.clone()));
        }
        if old.nodes.iter().any(|node| node.host == after.host) {
            return Err(Refusal::Reused(after.host.clone()));
        }
        let mut urls = after.advertise_peer_urls.iter().chain(&after.advertise_client_urls);
        if let Some(url) =
            urls.find(|url| host_and_port(url).is_some_and(|(host, _)| host == before.host))
        {
            return Err(Refusal::OldUrl { node: after.name.clone(), url: url.clone() });
        }
    }
    let hosts: BTreeMap<_, _> =
        moved.iter().map(|(a, b)| (a.host.clone(), b.host.clone())).collect();
    let kept_hosts: BTreeSet<_> = kept.iter().map(|(node, _)| &node.host).collect();
    if hosts.is_empty() {
        return Err(Refusal::NoChange);
    }
    if kept.len() > moved.len() && kept_hosts.len() > hosts.len() {
        return Err(Refusal::Minority);
    }
    Ok(hosts)
}

/// The agent and peer ports that only the old spec has, as `HOST:PORT`.
pub(super) fn abandoned(old: &ClusterSpec, new: &ClusterSpec) -> Vec<String> {
    let addresses = |spec: &ClusterSpec| -> BTreeSet<String> {
        let agents = spec.nodes.iter().map(|node| format!("{}:{}", node.host, spec.agent.port));
        let urls = spec.nodes.iter().flat_map(|node| &node.advertise_peer_urls);
        let peers = urls.filter_map(|url| host_and_port(url));
        agents.chain(peers.map(|(host, port)| format!("{host}:{port}"))).collect()
    };
    addresses(old).difference(&addresses(new)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One node for each letter, which is its host. `last` goes into the last node's table.
    fn spec(hosts: &str, last: &str) -> ClusterSpec {
        let mut text = "[cluster]\nname = 'c'\n".to_owned();
        text.extend(hosts.chars().zip(1..).map(|(host, n)| {
            format!("[[node]]\nname = 'n{n}'\nhost = '{host}'\nclient-port = 300{n}\npeer-port = 400{n}\n")
        }));
        spec::parse("/cluster.toml".as_ref(), &(text + last)).unwrap().spec
    }

    #[test]
    fn hosts_that_stay_are_neither_renamed_nor_expected_to_be_silent() {
        let (old, new) = (spec("abc", ""), spec("xyc", ""));
        let expected = [("a", "x"), ("b", "y")].map(|(a, b)| (a.to_owned(), b.to_owned()));
        assert_eq!(moves(&old, &new), Ok(expected.into()));
        assert_eq!(abandoned(&old, &new), ["a:2378", "a:4001", "b:2378", "b:4002"]);
    }

    #[test]
    fn only_a_move_of_whole_machines_to_unused_addresses_is_accepted() {
        let old_url = Refusal::OldUrl { node: "n3".into(), url: "http://c:4003".into() };
        for (hosts, last, refusal) in [
            ("abc", "", Refusal::NoChange),
            ("xbc", "", Refusal::Minority),
            ("xy", "", Refusal::OtherChange("the set of nodes")),
            ("xyz", "data-dir = '/srv/n3'", Refusal::OtherChange("a data directory")),
            ("xxz", "", Refusal::Regrouped("n1".into())),
            ("bcz", "", Refusal::Reused("b".into())),
            ("xyz", "advertise-peer-urls = ['http://c:4003']", old_url),
        ] {
            assert_eq!(moves(&spec("abc", ""), &spec(hosts, last)), Err(refusal));
        }
    }
}
