//! Finds an agent when there is no spec file: through `--agent`, `--context`, this host's agent or
//! the current context, in that order.

use std::sync::{Once, OnceLock};

use host::is_local;
use tonic::transport::Channel;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

use super::{
    address::{given_or, named_agent, unreachable_socket, verified},
    choose::{self, HeldSpec},
    dial::on_socket,
    old_agent,
    probe::{Candidate, Probed, Route, held_by, probe},
    this_host,
};
use crate::{
    connect::{
        context::{self, Context, host_of},
        options::{AgentOptions, TlsOptions},
    },
    outcome::{Failure, NO_AGENT, REFUSED},
};

static REMOVAL_HANDLER: OnceLock<fn(&str)> = OnceLock::new();

/// Sets the function that reports, once per process, that this host was removed from its cluster.
/// Any connection attempt may discover that, including one on a background thread.
pub fn on_removed_host(report: fn(&str)) {
    REMOVAL_HANDLER.get_or_init(|| report);
}

/// An agent that was found without a spec.
#[derive(Debug)]
pub(super) struct Reached {
    pub(super) agent: AgentClient<Channel>,
    /// The context that led to it.
    pub(super) context: Option<Context>,
}

/// Returns `None` if nothing identifies a cluster, and an error if its agents do not answer.
pub(super) async fn search(agent_options: &AgentOptions) -> Result<Option<Reached>, Failure> {
    let Some(reached) = Box::pin(select(agent_options)).await? else { return Ok(None) };
    Ok(Some(Reached { agent: old_agent::supported(reached.agent).await?, ..reached }))
}

async fn select(agent_options: &AgentOptions) -> Result<Option<Reached>, Failure> {
    let tls = &agent_options.tls;
    if let Some(address) = &agent_options.agent {
        let agent = named_agent(address, None, agent_options).await?;
        return Ok(Some(Reached { agent, context: None }));
    }
    if let Some(context) = context::selected(tls)? {
        return by_context(context, tls).await.map(Some);
    }
    let Some(socket) = this_host::socket() else {
        let Some(context) = context::load()?.current().cloned() else { return Ok(None) };
        return by_context(context, tls).await.map(Some);
    };
    let link = match socket {
        Ok(socket) => on_socket(socket.clone()).await.ok_or_else(|| unreachable_socket(&socket)),
        Err(denial) => Err(Failure::new(NO_AGENT, denial + ", or select a cluster with --context")),
    };
    let local = match link {
        Ok(link) => Ok(Candidate::examine(link).await),
        Err(failure) => Err(failure),
    };
    if let Ok(Candidate { agent, membership, .. }) = &local
        && let Some(held) = &membership.held
    {
        let is_member = membership.is_member(&held.cluster);
        let other = if is_member { None } else { after_removal(&membership.host, held, tls).await };
        return Ok(Some(Reached { agent: other.unwrap_or_else(|| agent.clone()), context: None }));
    }
    // This host's agent is new, down or out of reach. Only its own cluster may stand in for it.
    if let Some(context) = context_of_this_host()
        && let Ok(reached) = by_context(context, tls).await
    {
        return Ok(Some(reached));
    }
    local.map(|local| Some(Reached { agent: local.agent, context: None }))
}

fn context_of_this_host() -> Option<Context> {
    let is_here = |address: &String| is_local(host_of(address));
    context::load().ok()?.first(|context| context.agents.iter().any(is_here)).cloned()
}

/// Reports that this host was removed, and looks for an agent that remains in the group.
async fn after_removal(
    host: &str,
    held: &HeldSpec,
    tls: &TlsOptions,
) -> Option<AgentClient<Channel>> {
    static REPORTED: Once = Once::new();
    let cluster = &held.cluster;
    let context = context::for_cluster(held).ok().flatten();
    let own = || this_host::agent_file().and_then(this_host::credentials);
    let tls = given_or(tls, context.as_ref()).or_else(own).unwrap_or_default();
    let probed = probe(&routes_of(held), &tls, cluster).await;
    let member = probed.best_member(cluster);
    let next = match member {
        Some(member) => format!("using the agent on {}", member.membership.host),
        None => format!(
            "it cannot use the remaining agents, and its own state is out of date. Run the command \
             on {}",
            held.hosts.join(" or ")
        ),
    };
    let note = format!("this host ({host}) was removed from cluster {cluster:?}; {next}");
    if let Some(report) = REMOVAL_HANDLER.get() {
        REPORTED.call_once(|| report(&note));
    }
    member.map(|member| member.agent.clone())
}

/// Refuses if this host's agent was removed and no option selects a cluster. There, a command that
/// is meant to retire the host would reach the cluster that it has left.
pub async fn refuse_on_removed_host(agent_options: &AgentOptions) -> Result<(), Failure> {
    let is_implied = agent_options.agent.is_none() && agent_options.tls.context().is_none();
    let Some(file) = this_host::agent_file().filter(|_| is_implied) else { return Ok(()) };
    let Some(link) = on_socket(file.state_dir.join(agent::SOCKET)).await else { return Ok(()) };
    let membership = Candidate::examine(link).await.membership;
    match &membership.held {
        Some(HeldSpec { cluster, hosts, .. }) if !membership.is_member(cluster) => {
            let text = format!(
                "nothing was changed: this host was removed from cluster {cluster:?}. To stop all \
                 nodes of that cluster, run the command on {}. To stop this host's agent, stop \
                 its service",
                hosts.join(" or ")
            );
            Err(Failure::new(REFUSED, text))
        }
        _ => Ok(()),
    }
}

fn routes_of(held: &HeldSpec) -> Vec<Route> {
    held.hosts.iter().map(|host| Route::to_host(host, held.port)).collect()
}

async fn probe_context(context: &Context, tls: &TlsOptions) -> Result<Probed, Failure> {
    let routes: Vec<Route> = context.agents.iter().map(|it| Route::to_address(it)).collect();
    let probed = probe(&routes, tls, context.cluster_name()).await;
    if probed.answers.is_empty() {
        let of = Some(&context.name).filter(|name| !name.is_empty());
        let of = of.map_or_default(|name| format!(" of context {name:?}"));
        let text = format!("no agent{of} answers: {}", probed.reasons().join(", "));
        return Err(probed.rejection().unwrap_or_else(|| Failure::new(NO_AGENT, text)));
    }
    Ok(probed)
}

async fn by_context(context: Context, tls: &TlsOptions) -> Result<Reached, Failure> {
    let (name, tls) = (context.cluster_name(), given_or(tls, Some(&context)).unwrap_or_default());
    let mut probed = probe_context(&context, &tls).await?;
    // A removed agent still knows the hosts that replaced it.
    if probed.member(name).is_none()
        && let Some(routes) = choose::newest(name, &probed.memberships()).map(routes_of)
    {
        probed.answers.extend(probe(&routes, &tls, name).await.answers);
    }
    let member = probed.best_member(name).map(|member| member.agent.clone());
    let agent = if let Some(agent) = member {
        probed.refresh(&context);
        agent
    } else {
        verified(probed.answers.swap_remove(0).1, &context).await?
    };
    Ok(Reached { agent, context: Some(context) })
}

/// Asks the agents of a new context for their cluster's name and its agents. Returns `None` if they
/// have no cluster yet.
pub async fn identify(context: &Context) -> Result<Option<(String, Vec<String>)>, Failure> {
    let probed = probe_context(context, &context.credentials()).await?;
    let held = probed.memberships().into_iter().find_map(|it| it.held.as_ref());
    Ok(held.map(|held| (held.cluster.clone(), probed.agents(&held.cluster, &context.agents))))
}

/// Updates the agent list of the cluster's context after this agent has completed an `apply`.
pub async fn refresh_context(agent: &mut AgentClient<Channel>) {
    if context::load().map_or(true, |contexts| contexts.all.is_empty()) {
        return;
    }
    let Ok(hello) = agent.hello(HelloRequest {}).await else { return };
    let Some(held) = held_by(agent).await else { return };
    let Ok(Some(context)) = context::for_cluster(&held) else { return };
    let host = hello.into_inner().host;
    // Another cluster may have the same name.
    if !host.is_empty() && held.hosts.iter().chain([&host]).any(|host| context.lists(host)) {
        context::set_agents(&context, &held.addresses());
    }
}
