//! Finds the process of each member of a running cluster, through its host's agent or by inspecting
//! this machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use host::{FoundMember, is_local};
use nix::unistd::Uid;
use plan::Member;
use spec::host_and_port;
use tonic::transport::Channel;
use wire::agentpb::{FoundRequest, HelloRequest, agent_client::AgentClient};

use super::Adopt;
use crate::{
    connect,
    options::Environment,
    outcome::{Failure, NO_AGENT, REFUSED, USAGE},
};

/// The advice for a host without an agent.
const START_ONE: &str = "start an agent on that host (docs/operations/adopt.md)";

/// The etcd processes on one host.
#[derive(Debug)]
struct HostFound {
    /// The host's name according to its agent.
    host: String,
    /// `None` if this command inspected the host itself.
    agent: Option<AgentClient<Channel>>,
    members: Vec<FoundMember>,
    trouble: Vec<String>,
}

/// A member list entry and the process that belongs to it.
#[derive(Debug)]
pub(crate) struct Adoptee {
    pub(crate) host: String,
    pub(crate) agent: Option<AgentClient<Channel>>,
    pub(crate) listed: Member,
    pub(crate) found: FoundMember,
}

/// Finds every member of the cluster, starting from the first endpoint whose host can be inspected.
pub(crate) async fn gather(
    arguments: &Adopt,
    environment: &Environment,
) -> Result<Vec<Adoptee>, Failure> {
    let mut hosts: BTreeMap<String, HostFound> = BTreeMap::new();
    let mut unreachable = Vec::new();
    for endpoint in &arguments.endpoints {
        let Some((host, port)) = host_and_port(endpoint) else {
            let text = format!(
                "invalid endpoint {endpoint:?}: expected a URL such as http://10.0.0.1:2379"
            );
            return Err(Failure::new(USAGE, text));
        };
        match inspect_host(host, arguments, environment).await {
            Ok(found) => {
                let first = serving(&found, port).cloned();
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
    let asked = |reason: &String| {
        Failure::failed(format!("cannot get the member list from {}: {reason}", first.node.name))
    };
    let listed = first.members.as_ref().map_err(asked)?;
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
        match host_of(member, first.ids.0, &mut hosts, arguments, environment).await {
            Ok(adoptee) => adoptees.push(adoptee),
            Err(reason) => missing.push(format!("{}: {reason}", member.name)),
        }
    }
    // If all members are on one machine, the adoption starts the agent itself.
    let places: BTreeSet<&String> = adoptees.iter().map(|adoptee| &adoptee.host).collect();
    let unreachable = adoptees.iter().filter(|it| places.len() > 1 && it.agent.is_none());
    missing.extend(
        unreachable
            .map(|it| format!("{}: no agent answers on {}; {START_ONE}", it.listed.name, it.host)),
    );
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
    let places: BTreeSet<&str> =
        urls.filter_map(|url| host_and_port(url)).map(|(host, _)| host).collect();
    let mut reasons = Vec::new();
    for host in places {
        if !hosts.contains_key(host) {
            match inspect_host(host, arguments, environment).await {
                Ok(found) => drop(hosts.insert(host.to_owned(), found)),
                Err(reason) => {
                    reasons.push(reason);
                    continue;
                }
            }
        }
        let Some(there) = hosts.get(host) else { continue };
        let is_it = |found: &&FoundMember| found.ids == (cluster, member.id.get());
        if let Some(found) = there.members.iter().find(is_it) {
            let (host, agent) = (there.host.clone(), there.agent.clone());
            return Ok(Adoptee { host, agent, listed: member.clone(), found: found.clone() });
        }
        reasons.push(explain_missing(host, there));
    }
    Err(reasons.join("; "))
}

/// The only member on the host, or else the one that serves clients on `port`.
fn serving<'a>(found: &'a HostFound, port: &str) -> Option<&'a FoundMember> {
    let serves = |member: &&FoundMember| {
        let urls = member.node.urls("listen-client-urls");
        urls.iter().any(|url| host_and_port(url).is_some_and(|(_, it)| it == port))
    };
    match &found.members[..] {
        [only] => Some(only),
        members => members.iter().find(serves),
    }
}

/// Explains why a member was not found on a host.
fn explain_missing(host: &str, there: &HostFound) -> String {
    if !there.trouble.is_empty() {
        return format!("{host}: {}", there.trouble.join("; "));
    }
    let others = there.members.iter().map(|member| {
        format!(
            "{} serves on {}",
            member.node.name,
            member.node.urls("listen-client-urls").join(",")
        )
    });
    let others: Vec<String> = others.collect();
    if !others.is_empty() {
        return format!(
            "the member was not found on {host}; other members there: {}",
            others.join("; ")
        );
    }
    if there.agent.is_none() && !Uid::effective().is_root() {
        return format!(
            "no etcd process on {host} is visible to this user; run the command as root"
        );
    }
    format!(
        "no etcd is running on {host}; start it first. If the agents have lost their state, use `adopt --stopped`"
    )
}

/// Asks the host's agent for its etcd processes. Inspects this machine directly if it has no agent.
async fn inspect_host(
    host: &str,
    arguments: &Adopt,
    environment: &Environment,
) -> Result<HostFound, String> {
    let trusted = arguments.trusted_ca_file.clone();
    let reason = match connect::agent_at(host, &arguments.reach).await {
        Ok(agent) => return ask(host, agent, trusted).await,
        Err(reason) => reason,
    };
    if !is_local(host) {
        return Err(format!("no agent answers on {host}: {reason}; {START_ONE}"));
    }
    for agent in connect::agents_here().await {
        let found = ask(host, agent, trusted.clone()).await;
        if let Ok(found) = found
            && found.members.iter().any(|member| member.is_kept)
        {
            return Ok(found);
        }
    }
    let (members, trouble) = host::find_members(&*environment.disk, None, trusted).await;
    Ok(HostFound { host: host.to_owned(), agent: None, members, trouble })
}

async fn ask(
    host: &str,
    mut agent: AgentClient<Channel>,
    trusted: Option<PathBuf>,
) -> Result<HostFound, String> {
    let describe = |status: tonic::Status| {
        if status.code() == tonic::Code::Unimplemented {
            return format!("the agent on {host} is too old to adopt a cluster; upgrade it first");
        }
        format!("agent on {host}: {}", status.message())
    };
    let name = agent.hello(HelloRequest {}).await.map_err(describe)?.into_inner().host;
    let trusted = trusted.map(|file| file.to_string_lossy().into_owned()).unwrap_or_default();
    let answer = agent.found(FoundRequest { trusted }).await.map_err(describe)?.into_inner();
    let members = serde_json::from_str(&answer.json).map_err(|error| {
        format!("cannot parse the process list from the agent on {host}: {error}")
    })?;
    let host = if name.is_empty() { host.to_owned() } else { name };
    Ok(HostFound { host, agent: Some(agent), members, trouble: answer.trouble })
}
