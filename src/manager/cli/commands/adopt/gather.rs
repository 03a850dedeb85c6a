//! Finds the process of each member of a running cluster, through its host's agent or by inspecting
//! this machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use futures::future::join_all;
use host::{FoundMember, Scope, is_local};
use nix::unistd::Uid;
use ops::{
    connect,
    environment::Environment,
    outcome::{Failure, NO_AGENT, REFUSED, USAGE},
};
use plan::Member;
use spec::{AGENT_PORT, FoundNode, host_and_port};
use tonic::transport::Channel;
use wire::agentpb::{FoundRequest, HelloRequest, agent_client::AgentClient};

use super::{Adopt, LOCAL_ENDPOINT};

/// The advice for a host without an agent.
const START_ONE: &str = "start an agent on that host (docs/start/adopt.md)";
/// The advice for a host whose agent manages another cluster.
const START_ANOTHER: &str = "each cluster needs its own agents. Start another on each host, with its own \
    `state-dir`, `record-dir` and `listen` port, and pass `--agent HOST:PORT` (docs/start/adopt.md)";

/// The etcd processes on one host.
#[derive(Debug)]
struct HostFound {
    members: Vec<Sighting>,
    warnings: Vec<String>,
    has_agent: bool,
}

/// A process, and the agent that manages it or can adopt it.
#[derive(Debug, Clone)]
struct Sighting {
    /// The host's name according to that agent.
    host: String,
    /// `None` if this command inspected the host itself.
    agent: Option<AgentClient<Channel>>,
    found: FoundMember,
}

/// A member list entry and the process that belongs to it.
#[derive(Debug)]
pub(crate) struct Adoptee {
    pub(crate) host: String,
    pub(crate) agent: Option<AgentClient<Channel>>,
    pub(crate) listed: Member,
    pub(crate) found: FoundMember,
}

/// On a machine without a member, the spec file's client URLs replace the default endpoint.
fn endpoints(arguments: &Adopt) -> Vec<String> {
    if arguments.endpoints == [LOCAL_ENDPOINT]
        && (arguments.restart || arguments.undo)
        && let Ok(loaded) = spec::load(&arguments.spec.file())
        && !loaded.spec.nodes.iter().any(|node| is_local(&node.host))
    {
        return loaded.spec.nodes.into_iter().flat_map(|node| node.advertise_client_urls).collect();
    }
    arguments.endpoints.clone()
}

/// Finds every member of the cluster, starting from the first endpoint whose host can be inspected.
pub(crate) async fn gather(
    arguments: &Adopt,
    environment: &Environment,
) -> Result<Vec<Adoptee>, Failure> {
    let mut hosts: BTreeMap<String, HostFound> = BTreeMap::new();
    let mut unreachable = Vec::new();
    for endpoint in &endpoints(arguments) {
        let Some((host, port)) = host_and_port(endpoint) else {
            let text = format!(
                "invalid endpoint {endpoint:?}: expected a URL such as http://10.0.0.1:2379"
            );
            return Err(Failure::new(USAGE, text));
        };
        match inspect_host(host, Scope::Port(port), arguments, environment).await {
            Ok(found) => {
                let first = serving(&found, host, port).cloned();
                let not_found = || Failure::failed(explain_missing(host, &found));
                let first = first.ok_or_else(not_found)?;
                hosts.insert(host.to_owned(), found);
                return members(&first, hosts, arguments, environment).await;
            }
            Err(reason) => unreachable.push(reason),
        }
    }
    Err(Failure::new(NO_AGENT, unreachable.join("; ")))
}

async fn members(
    first: &FoundMember,
    mut hosts: BTreeMap<String, HostFound>,
    arguments: &Adopt,
    environment: &Environment,
) -> Result<Vec<Adoptee>, Failure> {
    let requested = |reason: &String| {
        Failure::failed(format!("cannot get the member list from {}: {reason}", first.node.name))
    };
    let listed = first.members.as_ref().map_err(requested)?;
    let (mut adoptees, mut missing) = (Vec::new(), Vec::new());
    for member in listed {
        if member.client_urls.is_empty() {
            let urls = member.peer_urls.join(",");
            let text = format!(
                "cannot adopt: member {} ({urls}) was added but never started. Start it, or remove it with `etcdctl member remove`",
                member.id
            );
            return Err(Failure::new(REFUSED, text));
        }
        if member.learner {
            let text = format!(
                "cannot adopt: member {} is a learner. Promote or remove it with `etcdctl member`",
                member.name
            );
            return Err(Failure::new(REFUSED, text));
        }
        if let Some(url) = FoundNode::wildcard_in(&member.peer_urls) {
            let scheme = url.split(':').next().unwrap_or_default();
            let port = url.rsplit(':').next().unwrap_or_default();
            let text = format!(
                "cannot adopt: member {} has the peer URL {url} (--initial-advertise-peer-urls), at which no other host can reach it. Run `etcdctl member update {} --peer-urls={scheme}://ADDRESS:{port}` with its host's address, then adopt again",
                member.name, member.id
            );
            return Err(Failure::new(REFUSED, text));
        }
        match host_of(member, first.ids.0, &mut hosts, arguments, environment).await {
            Ok(adoptee) => adoptees.push(adoptee),
            Err(reason) => missing.push(format!("{}: {reason}", member.name)),
        }
    }
    // If all members are on this machine, the adoption starts the agent itself.
    let member_hosts: BTreeSet<&String> = adoptees.iter().map(|adoptee| &adoptee.host).collect();
    let needs_agent = |it: &&Adoptee| member_hosts.len() > 1 || !is_local(&it.host);
    for Adoptee { host, agent, listed, found } in adoptees.iter().filter(needs_agent) {
        let name = &listed.name;
        if let Some(other) = &found.other_cluster {
            missing.push(format!(
                "{name}: the agent on {host} manages cluster {other:?}; {START_ANOTHER}"
            ));
        } else if agent.is_none() {
            missing.push(format!("{name}: no agent answers on {host}; {START_ONE}"));
        }
    }
    if missing.is_empty() { Ok(adoptees) } else { Err(Failure::new(NO_AGENT, missing.join("\n"))) }
}

/// Finds a member's process on one of the hosts in its URLs. Each host is inspected once.
async fn host_of(
    member: &Member,
    cluster: u64,
    hosts: &mut BTreeMap<String, HostFound>,
    arguments: &Adopt,
    environment: &Environment,
) -> Result<Adoptee, String> {
    let urls = member.peer_urls.iter().chain(&member.client_urls);
    let urls = urls.filter(|url| FoundNode::wildcard_in(std::slice::from_ref(*url)).is_none());
    let member_hosts: BTreeSet<&str> =
        urls.filter_map(|url| host_and_port(url)).map(|(host, _)| host).collect();
    let mut reasons = Vec::new();
    for host in member_hosts {
        if !hosts.contains_key(host) {
            match inspect_host(host, Scope::Cluster(cluster), arguments, environment).await {
                Ok(found) => drop(hosts.insert(host.to_owned(), found)),
                Err(reason) => {
                    reasons.push(reason);
                    continue;
                }
            }
        }
        let Some(there) = hosts.get(host) else { continue };
        let is_it = |it: &&Sighting| it.found.ids == (cluster, member.id.get());
        if let Some(Sighting { host, agent, found }) = there.members.iter().find(is_it).cloned() {
            return Ok(Adoptee { host, agent, listed: member.clone(), found });
        }
        reasons.push(explain_missing(host, there));
    }
    Err(reasons.join("; "))
}

/// The member that serves clients at this endpoint. If none does, the host's only member stands in,
/// unless the endpoint may be that of a process that cannot be examined.
fn serving<'a>(there: &'a HostFound, host: &str, port: &str) -> Option<&'a FoundMember> {
    let all = || there.members.iter().map(|it| &it.found);
    FoundMember::serving(all(), host, port)
        .or_else(|| all().next().filter(|_| there.members.len() == 1 && there.warnings.is_empty()))
}

/// Explains why a member was not found on a host.
fn explain_missing(host: &str, there: &HostFound) -> String {
    let others = there.members.iter().map(|Sighting { found, .. }| {
        let (name, urls) = (&found.node.name, found.node.urls("listen-client-urls").join(","));
        format!("{name} of cluster {:x} serves on {urls}", found.ids.0)
    });
    let others = others.collect::<Vec<_>>().join("; ");
    let mut reasons: Vec<String> =
        there.warnings.iter().map(|it| format!("{host}: {it}")).collect();
    if !others.is_empty() {
        reasons.push(format!(
            "the member was not found on {host}; other members there: {others}. To adopt one of these, pass its URL with --endpoints"
        ));
    }
    if !reasons.is_empty() {
        return reasons.join("\n");
    }
    if !there.has_agent && !Uid::effective().is_root() {
        return format!(
            "no etcd process on {host} is visible to this user; run the command as root"
        );
    }
    format!(
        "no etcd is running on {host}; start it first. If the agents have lost their state, use `adopt --stopped`"
    )
}

/// The agents' port, if `--agent` or an existing spec file names one.
pub(super) fn named_port(arguments: &Adopt) -> Option<u16> {
    let address = arguments.agent_options.agent.as_deref().map(|it| connect::with_port(it, 0));
    let given = address.and_then(|it| it.rsplit_once(':')?.1.parse::<u16>().ok());
    given.filter(|port| *port != 0).or_else(|| {
        let file = arguments.spec.file();
        // A pipe can be read only once.
        let spec = file.is_file().then(|| spec::load_despite_errors(&file).ok()).flatten()?;
        Some(spec.agent.port).filter(|port| *port != AGENT_PORT)
    })
}

/// Asks the host's agent for its etcd processes. On this machine, a process that this agent cannot
/// adopt is attributed to the agent that manages it, or else inspected directly.
async fn inspect_host(
    host: &str,
    scope: Scope<'_>,
    arguments: &Adopt,
    environment: &Environment,
) -> Result<HostFound, String> {
    let trusted = arguments.trusted_ca_file.clone();
    let requested = match connect::agent_at(host, named_port(arguments), &arguments.agent_options)
        .await
    {
        Ok(agent) => {
            let there = ask(host, agent, trusted.clone()).await?;
            if !is_local(host) || there.members.iter().all(|it| it.found.other_cluster.is_none()) {
                return Ok(there);
            }
            there.members
        }
        Err(_) if is_local(host) => Vec::new(),
        Err(reason) => return Err(format!("no agent answers on {host}: {reason}; {START_ONE}")),
    };
    let (direct, warnings) =
        host::find_members(&*environment.disk, None, trusted.clone(), scope).await;
    let (mut members, taken): (Vec<Sighting>, Vec<Sighting>) =
        requested.into_iter().partition(|it| it.found.other_cluster.is_none());
    for agent in Box::pin(related_agents(&direct, scope)).await {
        let there = ask(host, agent, trusted.clone()).await.map(|there| there.members);
        members.extend(there.into_iter().flatten().filter(|it| it.found.is_kept));
    }
    for mut found in direct {
        let observed = taken.iter().find(|it| it.found.pid == found.pid);
        found.other_cluster = observed.and_then(|it| it.found.other_cluster.clone());
        members.push(Sighting { host: host.to_owned(), agent: None, found });
    }
    let mut pids = BTreeSet::new();
    members.retain(|it| pids.insert(it.found.pid));
    Ok(HostFound { members, warnings, has_agent: false })
}

/// This machine's agents, except those that are known to manage a cluster outside `scope`. Each agent
/// that is asked examines every etcd process.
async fn related_agents(found: &[FoundMember], scope: Scope<'_>) -> Vec<AgentClient<Channel>> {
    let agents = connect::agents_here().await;
    if !found.iter().any(|it| scope.selects(it.ids.0, &it.node) && !it.neighbours.is_empty()) {
        return agents;
    }
    let checks = agents.into_iter().map(|mut agent| async move {
        let lineage = connect::lineage(&mut agent).await.ok().flatten();
        let cluster = lineage.map(|it| it.cluster_id().get());
        cluster.is_none_or(|id| found.iter().any(|it| it.ids.0 == id)).then_some(agent)
    });
    join_all(checks).await.into_iter().flatten().collect()
}

async fn ask(
    host: &str,
    mut agent: AgentClient<Channel>,
    trusted: Option<PathBuf>,
) -> Result<HostFound, String> {
    let describe = |status: tonic::Status| {
        let advice = match status.code() {
            tonic::Code::PermissionDenied => {
                ". Run `adopt` on the workstation, or pass an operator's certificate with --cert, --key and --cacert"
            }
            _ => "",
        };
        format!("agent on {host}: {}{advice}", status.message())
    };
    let name = agent.hello(HelloRequest {}).await.map_err(describe)?.into_inner().host;
    let trusted = trusted.map_or_default(|file| file.to_string_lossy().into_owned());
    let answer = agent.found(FoundRequest { trusted }).await.map_err(describe)?.into_inner();
    let members: Vec<FoundMember> = serde_json::from_str(&answer.json).map_err(|error| {
        format!("cannot parse the process list from the agent on {host}: {error}")
    })?;
    let host = if name.is_empty() { host.to_owned() } else { name };
    let sighting = |found| Sighting { host: host.clone(), agent: Some(agent.clone()), found };
    let members = members.into_iter().map(sighting).collect();
    Ok(HostFound { members, warnings: answer.warnings, has_agent: true })
}
