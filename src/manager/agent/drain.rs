//! Collects the facts for the decisions about a drain. `requests::drain` takes the lock, and
//! `reconcile::drain` stops and starts the holder's nodes.

pub(crate) mod decide;

use spec::ClusterSpec;

use self::decide::Survey;
use crate::{cluster::AgentContext, hosts};

pub(crate) async fn survey(cluster: &AgentContext, spec: &ClusterSpec) -> Survey {
    let answers = Box::pin(hosts::ask_all_hosts(cluster, spec, None)).await;
    let serving = answers.iter().flat_map(|it| &it.facts).filter(|it| it.members.known().is_some());
    Survey {
        observation: hosts::merge_answers(&answers, &cluster.host.settings.manager, spec),
        reachable: answers.iter().filter(|it| it.facts.is_ok()).map(|it| it.host.clone()).collect(),
        serving: serving.flat_map(|it| &it.nodes).map(|it| it.name.clone()).collect(),
    }
}

/// The host's boot ID, or `None` if its agent is unreachable.
pub(crate) async fn boot_id(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    host: &str,
) -> Option<String> {
    if cluster.host.name().is_none_or(|own| own == host) {
        return cluster.host.boot_id();
    }
    Some(Box::pin(cluster.handshake_host(host, spec)).await?.boot_id).filter(|id| !id.is_empty())
}
