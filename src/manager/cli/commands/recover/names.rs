//! Interprets the values of `--lost`, and checks from this machine whether the named hosts respond.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use ops::outcome::{Failure, REFUSED, USAGE};
use spec::ClusterSpec;

const PROBE_MAX: Duration = Duration::from_secs(2);
/// R21: a host that responds may belong to a quorum that this command has not seen.
pub(super) const MAY_SERVE: &str = "The host may still be serving; check with `etcd-manager status` on it. Only if it has no quorum and you give it up, power it off";
/// Replaces any advice about `--lost` while only agents are missing.
pub(super) const ONLY_AGENTS: &str = "The members have a quorum and need no recovery; only the agents lack one.\nStart each missing agent, as root on its host:\n  service etcd start";

/// What an operator has declared lost.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Lost {
    /// The hosts that the operator confirms to be permanently off.
    pub(super) hosts: Vec<String>,
    /// The nodes that were named. If a node's host is not in `hosts`, its agent must report its data as lost.
    pub(super) nodes: Vec<String>,
}

impl Lost {
    /// Resolves node, host and zone names, and refuses a host that responds (R1). `others` are known hosts that the spec may lack.
    /// `lacks_only_agents` is awaited only to explain a refusal.
    pub(super) async fn find(
        spec: &ClusterSpec,
        names: &[String],
        others: &[String],
        lacks_only_agents: impl Future<Output = bool>,
    ) -> Result<Self, Failure> {
        let mut lost = Self::resolve(spec, names, others)?;
        let signs = join_all(lost.hosts.iter().map(|host| sign_of_life(spec, host))).await;
        let mut unreachable = Vec::new();
        for (host, sign) in lost.hosts.into_iter().zip(signs) {
            let Some(sign) = sign else {
                unreachable.push(host);
                continue;
            };
            let (subject, next) = if names.iter().any(|it| hosts_of_zone(spec, it).contains(&host))
            {
                (format!("the zone of {host}"), "Name only the lost hosts in `--lost`")
            } else if names.contains(&host) && spec.node(&host).is_none() {
                (host, "Make sure that its agent runs, then leave it out of `--lost`")
            } else {
                continue;
            };
            let next = if lacks_only_agents.await {
                ONLY_AGENTS.to_owned()
            } else {
                format!("{next}. {MAY_SERVE}")
            };
            let text = format!("nothing was changed: {subject} is not lost: {sign}\n{next}");
            return Err(Failure::new(REFUSED, text));
        }
        lost.hosts = unreachable;
        Ok(lost)
    }

    /// A name that is both a node and a host means the node.
    fn resolve(spec: &ClusterSpec, names: &[String], others: &[String]) -> Result<Self, Failure> {
        let (mut hosts, mut nodes) = (BTreeSet::new(), Vec::new());
        for name in names {
            if let Some(node) = spec.node(name) {
                nodes.push(name.clone());
                hosts.insert(node.host.clone());
            } else if spec.nodes.iter().any(|node| node.host == *name) || others.contains(name) {
                hosts.insert(name.clone());
            } else if !hosts_of_zone(spec, name).is_empty() {
                hosts.extend(hosts_of_zone(spec, name));
            } else {
                let known = spec.nodes.iter().map(|node| {
                    let zone = node.zone.as_ref().map(|zone| format!(" in zone {zone}"));
                    format!("{} on {}{}", node.name, node.host, zone.unwrap_or_default())
                });
                let known = known.collect::<Vec<_>>().join(", ");
                let text =
                    format!("--lost: unknown node, host or zone {name:?}; the nodes are: {known}");
                return Err(Failure::new(USAGE, text));
            }
        }
        if hosts.is_empty() {
            return Err(Failure::new(USAGE, "--lost: name at least one node or host"));
        }
        Ok(Self { hosts: hosts.into_iter().collect(), nodes })
    }
}

/// The hosts that `name` abbreviates. The name of a node or host never means a zone, so that an
/// ambiguous name declares the least.
fn hosts_of_zone(spec: &ClusterSpec, name: &str) -> Vec<String> {
    if spec.nodes.iter().any(|node| node.name == name || node.host == name) {
        return Vec::new();
    }
    let nodes = spec.nodes.iter().filter(|node| node.zone.as_deref() == Some(name));
    nodes.map(|node| node.host.clone()).collect()
}

/// Describes how a host responds to this machine, which may reach hosts that the agents cannot. A refused connection is left to the
/// agents, because a firewall in front of this machine could cause it.
async fn sign_of_life(spec: &ClusterSpec, host: &str) -> Option<String> {
    if host::is_local(host) {
        return Some("it is this machine".to_owned());
    }
    let nodes = spec.nodes.iter().filter(|node| node.host == host);
    let peers = nodes.flat_map(|node| &node.advertise_peer_urls);
    let peers = peers.filter_map(|url| Some(url.split_once("://")?.1.trim_end_matches('/')));
    let agent = format!("{host}:{}", spec.agent.port);
    let probes = std::iter::once(agent.as_str()).chain(peers).map(|address| async move {
        let connected = tls::resolver::connect_within(address, PROBE_MAX).await;
        connected.is_ok().then(|| format!("it responds at {address}"))
    });
    join_all(probes).await.into_iter().flatten().next()
}

#[cfg(test)]
mod tests {
    use ops::connect;
    use std::path::{Path, PathBuf};

    use super::*;
    use crate::options::split_names;

    fn owned(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn names_are_separated_by_commas_or_spaces_and_may_precede_the_spec_file() {
        let mut file = PathBuf::from(connect::DEFAULT);
        assert_eq!(
            split_names(&owned(&["a,b,", "10.0.0.3", "a"]), &mut file),
            ["a", "b", "10.0.0.3"]
        );
        assert_eq!(file, Path::new(connect::DEFAULT));
        for given in ["prod.toml", "/etc/a,b"] {
            let mut file = PathBuf::from(connect::DEFAULT);
            assert_eq!(split_names(&owned(&["a", given, "b"]), &mut file), ["a", "b"]);
            assert_eq!(file, Path::new(given));
        }
    }

    #[test]
    fn a_zone_stands_for_its_hosts_unless_a_node_has_its_name() {
        let mut spec = plan::fixture::spec(3, "");
        for (node, (host, zone)) in
            spec.nodes.iter_mut().zip([("h1", "a"), ("h2", "a"), ("h3", "n1")])
        {
            (node.host, node.zone) = (host.to_owned(), Some(zone.to_owned()));
        }
        let resolve = |name| Lost::resolve(&spec, &owned(&[name]), &[]);
        assert_eq!(resolve("a").unwrap(), Lost { hosts: owned(&["h1", "h2"]), nodes: Vec::new() });
        assert_eq!(resolve("n1").unwrap().hosts, ["h1"]);
        assert!(resolve("b").unwrap_err().text.contains("n2 on h2 in zone a"));
    }

    #[test]
    fn a_node_stands_for_its_host_and_an_unknown_name_is_a_usage_error() {
        let spec = plan::fixture::spec(3, "");
        let (node, host) = (spec.nodes[0].name.clone(), spec.nodes[0].host.clone());
        let lost = Lost::resolve(&spec, &[node.clone(), host.clone()], &[]).unwrap();
        assert_eq!(lost, Lost { hosts: vec![host], nodes: vec![node] });
        assert_eq!(Lost::resolve(&spec, &owned(&["n9"]), &[]).unwrap_err().code, USAGE);
        let left = owned(&["h9"]);
        assert_eq!(Lost::resolve(&spec, &left, &left).unwrap().hosts, left);
        assert_eq!(Lost::resolve(&spec, &[], &[]).unwrap_err().code, USAGE);
    }
}
