//! Interprets the values of `--lost` and `--confirm-lost`, and checks from this machine whether the named hosts respond.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use ops::outcome::{Failure, REFUSED, USAGE};
use spec::ClusterSpec;

const PROBE_MAX: Duration = Duration::from_secs(2);

/// What an operator has declared lost.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Lost {
    /// The hosts that the operator confirms to be permanently off.
    pub(super) hosts: Vec<String>,
    /// The nodes that were named. If a node's host is not in `hosts`, its agent must report its data as lost.
    pub(super) nodes: Vec<String>,
}

impl Lost {
    /// Resolves node and host names, and refuses a host that responds (R1). `others` are known hosts that the spec may lack.
    pub(super) async fn find(
        spec: &ClusterSpec,
        names: &[String],
        others: &[String],
    ) -> Result<Self, Failure> {
        let mut lost = Self::resolve(spec, names, others)?;
        let signs = join_all(lost.hosts.iter().map(|host| sign_of_life(spec, host))).await;
        let mut unreachable = Vec::new();
        for (host, sign) in lost.hosts.into_iter().zip(signs) {
            match sign {
                None => unreachable.push(host),
                Some(sign) if names.contains(&host) && spec.node(&host).is_none() => {
                    let text = format!(
                        "nothing was changed: {host} is not lost: {sign}. Start its agent and leave it out of `--lost`, or power it off"
                    );
                    return Err(Failure::new(REFUSED, text));
                }
                Some(_) => {}
            }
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
            } else {
                let known = spec.nodes.iter().map(|node| format!("{} on {}", node.name, node.host));
                let known = known.collect::<Vec<_>>().join(", ");
                let text = format!("--lost: unknown node or host {name:?}; the nodes are: {known}");
                return Err(Failure::new(USAGE, text));
            }
        }
        if hosts.is_empty() {
            return Err(Failure::new(USAGE, "--lost: name at least one node or host"));
        }
        Ok(Self { hosts: hosts.into_iter().collect(), nodes })
    }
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
