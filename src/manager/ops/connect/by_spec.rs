//! Finds an agent of the cluster that a spec describes.

use std::path::PathBuf;

use agent::SOCKET;
use host::{is_local, problem::AdvisedCommand, remote_hosts};
use pki::store::{AUTHORITY, ISSUERS};
use spec::{AGENT_PORT, ClusterSpec, NodeSpec, tls::bare};
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::{
    address::{context_of, credentials, named_agent, shares_a_host, verified},
    choose::{AgentMembership, HeldSpec},
    dial::{is_unknown_issuer, on_socket, socket_denial},
    old_agent,
    probe::{Candidate, Probed, Route, probe},
    ssh_user, this_host,
};
use crate::{
    connect::{
        context::{self, Context},
        options::AgentOptions,
    },
    outcome::{Failure, NO_AGENT},
};

const START_AGENTS: &str = "Start the agent on each host, as root:\n  service etcd start\n\
    If it does not start, run `etcd-manager doctor --local` there.\n\
    If a colleague has moved the members, update the spec file instead, for example with `git pull`.\n\
    If the hosts are permanently lost, see docs/handbook/disasters.md";

/// No agent was found.
#[derive(Debug)]
pub(super) struct Missed {
    pub(super) failure: Failure,
    /// Whether an embedded agent may be started: all nodes are on this machine, and nothing
    /// suggests that another agent manages them.
    pub(super) may_start: bool,
}

impl From<Failure> for Missed {
    fn from(failure: Failure) -> Self {
        Self { failure, may_start: false }
    }
}

/// Selects among the members that answer over the network.
#[derive(Debug, Clone, Copy)]
pub(super) enum Prefer {
    Quorum,
    First,
}

/// Returns the agent given by `--agent`, else a member of the control group, else any agent of the
/// spec's hosts. This machine's agent is preferred.
pub(super) async fn search(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    prefer: Prefer,
) -> Result<AgentClient<Channel>, Missed> {
    if let Some(agent) = crate::workstation::ask(|it| it.agent()) {
        return Ok(agent.ok_or_else(|| Failure::new(NO_AGENT, "no agent answers"))?);
    }
    Ok(old_agent::supported(Box::pin(select(spec, agent_options, prefer)).await?).await?)
}

async fn select(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    prefer: Prefer,
) -> Result<AgentClient<Channel>, Missed> {
    if let Some(address) = &agent_options.agent {
        return Ok(named_agent(address, Some(spec), agent_options).await?);
    }
    let context = context_of(spec, &agent_options.tls)?;
    let selected = context.as_ref().filter(|_| agent_options.tls.context().is_some());
    let is_alone = remote_hosts(spec).is_empty();
    let mut local = None;
    for socket in sockets(spec) {
        let Some(link) = on_socket(socket).await else { continue };
        if selected.is_some_and(|context| !context.lists(&link.host)) {
            continue;
        }
        if link.host.is_empty() && is_alone {
            return Ok(link.agent);
        }
        let candidate = Candidate::examine(link).await;
        if candidate.membership.is_member(&spec.name) {
            return Ok(candidate.agent);
        }
        local.get_or_insert(candidate);
    }
    let routes = routes(spec, context.as_ref(), is_alone);
    let mut probed = probe(&routes, &credentials(spec, agent_options)?, &spec.name).await;
    let elsewhere = probed.member(&spec.name).map(|it| (it.agent.clone(), it.membership.clone()));
    retain_relevant(&mut probed, spec, is_alone);
    let member = match prefer {
        Prefer::Quorum => probed.best_member(&spec.name),
        Prefer::First => probed.member(&spec.name),
    };
    if let Some(member) = member {
        context.iter().filter(|it| shares_a_host(it, spec)).for_each(|it| probed.refresh(it));
        return Ok(member.agent.clone());
    }
    // A copy of the file with other hosts may describe another cluster, so the operator decides.
    let missed = match (elsewhere.filter(|_| !is_alone), &context) {
        (Some((agent, _)), _) if selected.is_some() => return Ok(agent),
        (Some((_, found)), Some(context)) => outdated(spec, &found, context).into(),
        _ => missed(spec, &probed, is_alone, selected),
    };
    let first = local.or_else(|| probed.answers.into_iter().next().map(|(_, it)| it));
    match (first, selected) {
        (Some(candidate), Some(context)) => Ok(verified(candidate, context).await?),
        (Some(candidate), None) => Ok(candidate.agent),
        (None, _) => Err(missed),
    }
}

/// The sockets of an embedded agent and, if its host is in the spec, of this host's packaged agent.
/// The latter is another cluster's if the spec names another port, or has its own embedded agent.
pub(super) fn sockets(spec: &ClusterSpec) -> Vec<PathBuf> {
    let packaged = this_host::agent_file()
        .filter(|file| [AGENT_PORT, file.listen.port()].contains(&spec.agent.port))
        .filter(|_| !has_run_embedded(spec) || !remote_hosts(spec).is_empty())
        .filter(|file| spec.nodes.iter().any(|node| node.host == file.host))
        .map(|file| file.state_dir);
    let dirs = std::iter::once(spec.agent.state_dir.clone()).chain(packaged);
    dirs.map(|dir| dir.join(SOCKET)).collect()
}

/// The addresses to try: the spec's hosts, this one first, and then the context's other agents.
pub(super) fn routes(spec: &ClusterSpec, context: Option<&Context>, is_alone: bool) -> Vec<Route> {
    let HeldSpec { mut hosts, port, .. } = HeldSpec::of(spec, 0);
    let context = context.filter(|context| !is_alone || shares_a_host(context, spec));
    // An embedded agent has only a socket. Once it has run, the cluster stays with it.
    let may_have_agent_files = hosts.len() > 1 || port != AGENT_PORT || context.is_some();
    if is_alone && (!may_have_agent_files || has_run_embedded(spec)) {
        return Vec::new();
    }
    let remote = remote_hosts(spec);
    hosts.sort_by_key(|host| remote.iter().any(|it| it == host));
    let mut routes: Vec<Route> = hosts.iter().map(|host| Route::to_host(host, port)).collect();
    for address in context.iter().flat_map(|context| &context.agents) {
        if routes.iter().all(|route| route.address != *address) {
            routes.push(Route::to_address(address));
        }
    }
    routes
}

fn has_run_embedded(spec: &ClusterSpec) -> bool {
    spec.agent.state_dir.join("control").exists()
}

/// Drops the agents that are not this spec's. The name is not enough for an address from a context:
/// a copy of the spec with other hosts describes another cluster.
fn retain_relevant(probed: &mut Probed, spec: &ClusterSpec, is_alone: bool) {
    let is_in_spec = |host: &String| spec.nodes.iter().any(|node| node.host == *host);
    probed.answers.retain(|(route, Candidate { membership, .. })| {
        let held = membership.held_of(&spec.name);
        if route.host.is_empty() {
            return held.is_some_and(|held| held.hosts.iter().any(is_in_spec));
        }
        // An unrelated agent may listen on all addresses of this machine.
        !is_alone || is_in_spec(&membership.host) && (held.is_some() || membership.held.is_none())
    });
}

/// The cluster runs, but on none of the file's hosts.
fn outdated(spec: &ClusterSpec, found: &AgentMembership, context: &Context) -> Failure {
    let hosts = found.held.iter().flat_map(|it| it.hosts.iter().map(String::as_str));
    let text = format!(
        "cluster {} runs on {}, and {} has none of these hosts\nIf the file is outdated, as after a rebuild, update it with `git pull`, or run:\n  etcd-manager spec --write --context {}",
        spec.name,
        Vec::from_iter(hosts).join(", "),
        spec.source.display(),
        base::shell::word(&context.name)
    );
    Failure::new(NO_AGENT, text)
}

/// Lists the addresses that were tried, with advice.
fn missed(
    spec: &ClusterSpec,
    probed: &Probed,
    is_alone: bool,
    selected: Option<&Context>,
) -> Missed {
    if let Some(failure) = probed.rejection() {
        return failure.into();
    }
    let socket = spec.agent.state_dir.join(SOCKET);
    let is_a_host = spec.nodes.iter().any(|node| is_local(&node.host));
    let denial = sockets(spec).iter().find_map(|socket| socket_denial(socket));
    let denial = denial.or_else(|| this_host::denial().filter(|_| !is_alone)).filter(|_| is_a_host);
    let is_rejected = spec.pki.is_some() && probed.failures.iter().any(|(_, it)| it.is_listening);
    let is_embedded = is_alone && !is_rejected && selected.is_none();
    let may_start = is_embedded && denial.is_none();
    let (socket, tried) = (socket.display(), probed.reasons().join(", "));
    let mut text = match denial {
        Some(denial) if is_embedded || tried.is_empty() => denial,
        Some(denial) => format!("{denial}. No agent answers on {tried}"),
        None if is_embedded && spec.renewal.is_some() && !has_run_embedded(spec) => format!(
            "no agent answers on {socket}; run `etcd-manager apply` to start one. For a new \
             cluster from `init`, add `{}`, or run `etcd-manager join` on the host first",
            ssh_user::option(&spec.name)
        ),
        None if is_embedded || tried.is_empty() => {
            format!("no agent answers on {socket}{}", how_to_start_embedded(spec))
        }
        None if is_new(spec) => format!(
            "no agent answers on {tried}\nBefore `migrate` or `restore`, only run `join` on each host. For an empty cluster, run this, without `--ssh` if they have all run `join`:\n  {} {}",
            apply(spec),
            ssh_user::option(&spec.name)
        ),
        // An outdated context may also list hosts that have left the cluster.
        None if probed.failures.iter().any(|(_, it)| is_unknown_issuer(&it.reason)) => {
            format!("cannot verify any agent on {tried}")
        }
        // These agents run, and each reason has its own advice.
        None if probed.failures.iter().all(|(_, it)| it.is_listening) => {
            format!("no agent answers on {tried}")
        }
        None => format!("no agent answers on {tried}\n{START_AGENTS}"),
    };
    if !is_embedded && let Err(unreadable) = context::load() {
        text = format!("{text}\n{}", unreadable.text);
    }
    Missed { failure: Failure::new(NO_AGENT, text), may_start }
}

/// Whether the CA that `init` created next to the spec has enrolled none of its hosts.
fn is_new(spec: &ClusterSpec) -> bool {
    let dir = spec.source.with_file_name("pki");
    let is_enrolled =
        |node: &NodeSpec| dir.join(ISSUERS).join(format!("{}.pem", bare(&node.host))).exists();
    // The tokens distinguish it from a saved CA, which has no record of the hosts either.
    spec.renewal.is_some()
        && dir.join(AUTHORITY).exists()
        && dir.join("tokens").exists()
        && !spec.nodes.iter().any(is_enrolled)
}

/// The rest of the message about an embedded agent. `start` works only if every node has data.
fn how_to_start_embedded(spec: &ClusterSpec) -> String {
    if !has_run_embedded(spec) {
        return "; run `etcd-manager apply` to start one".to_owned();
    }
    let is_empty =
        |node: &&NodeSpec| matches!(node.data_dir.join("member").try_exists(), Ok(false));
    let Some(node) = spec.nodes.iter().find(is_empty) else {
        return "; run `etcd-manager start` to start one".to_owned();
    };
    format!(
        ", and {} has no data in {}\nIf a disk is only unmounted, mount it first. Then run:\n  {}",
        node.name,
        node.data_dir.display(),
        apply(spec)
    )
}

fn apply(spec: &ClusterSpec) -> AdvisedCommand {
    AdvisedCommand::Apply { file: Some(spec.source.display().to_string()) }
}

#[cfg(test)]
mod tests {
    use super::{super::dial::Unreachable, *};

    #[test]
    fn an_agent_with_another_ca_is_not_reported_as_stopped() {
        let failure = |reason: &str, is_listening: bool| {
            let why = Unreachable { reason: reason.to_owned(), is_listening, is_general: false };
            (Route::to_address("db:1"), why)
        };
        let failures = vec![failure("UnknownIssuer", true), failure("refused", false)];
        let probed = Probed { failures, answers: Vec::new() };
        let text = missed(&plan::fixture::spec(3, ""), &probed, false, None).failure.text;
        assert!(text.contains("UnknownIssuer") && !text.contains(START_AGENTS), "{text}");
    }
}
