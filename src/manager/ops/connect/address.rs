//! Selects the credentials for a cluster or an address, and connects to an agent that the user
//! named.

use agent::connection::Target;
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::{
    ask::status,
    choose::HeldSpec,
    dial::{Link, dial, on_socket, socket_denial, with_port},
    probe::Candidate,
    this_host,
};
use crate::{
    connect::{
        context::{self, Context, host_of},
        options::{AgentOptions, TlsOptions},
    },
    outcome::{Failure, NO_AGENT, REFUSED},
};

/// The context of the spec's cluster.
///
/// # Errors
/// The user selected a context that does not exist or belongs to another cluster.
pub fn context_of(spec: &ClusterSpec, tls: &TlsOptions) -> Result<Option<Context>, Failure> {
    let held = HeldSpec::of(spec, 0);
    match context::selected(tls)? {
        Some(context) if context::load()?.matches(&context, &held) => Ok(Some(context)),
        Some(context) => Err(Failure::new(
            REFUSED,
            format!(
                "context {:?} is selected, but {} describes cluster {:?}{}; nothing was changed. \
                 Omit --context and unset ETCD_MANAGER_CONTEXT, or run the command without this \
                 spec file",
                context.name,
                spec.source.display(),
                spec.name,
                if context.cluster_name() == spec.name { " with other agents" } else { "" }
            ),
        )),
        // An unreadable contexts file must not break a command that may not need it.
        None => Ok(context::for_cluster(&held)
            .ok()
            .flatten()
            .filter(|context| spec.pki.is_some() || shares_a_host(context, spec))),
    }
}

pub(super) fn shares_a_host(context: &Context, spec: &ClusterSpec) -> bool {
    spec.nodes.iter().any(|node| context.lists(&node.host))
}

/// The credentials for the spec's agents: from the options, else from the cluster's context, else
/// those of this host's agent. Without any, the connection is plaintext.
pub fn credentials(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
) -> Result<TlsOptions, Failure> {
    let context = context_of(spec, &agent_options.tls)?;
    let own = || {
        let file = this_host::agent_file()?;
        let is_in_spec = spec.nodes.iter().any(|node| node.host == file.host);
        this_host::credentials(file).filter(|_| is_in_spec)
    };
    Ok(given_or(&agent_options.tls, context.as_ref()).or_else(own).unwrap_or_default())
}

/// The credentials in the options, else those of the context.
pub(super) fn given_or(tls: &TlsOptions, context: Option<&Context>) -> Option<TlsOptions> {
    let all = [Some(tls.clone()), context.map(Context::credentials)];
    all.into_iter().flatten().find(|it| it.cert.is_some())
}

/// Connects to the agent that `--agent` names.
pub(super) async fn named_agent(
    address: &str,
    spec: Option<&ClusterSpec>,
    agent_options: &AgentOptions,
) -> Result<AgentClient<Channel>, Failure> {
    let selected = context::selected(&agent_options.tls)?;
    let tls = spec
        .map_or_else(|| Ok(agent_options.tls.clone()), |spec| credentials(spec, agent_options))?;
    let link = if address.contains('/') {
        on_socket(address.into()).await.ok_or_else(|| unreachable_socket(address.as_ref()))?
    } else {
        let tls = TlsOptions { context: agent_options.tls.context.clone(), ..tls };
        let address = completed(address, spec.map(|spec| spec.agent.port), &tls);
        let failed = |reason| Failure::new(NO_AGENT, format!("no agent on {address}: {reason}"));
        by_address(Target { host: "", address: &address }, &tls).await.map_err(failed)?
    };
    match selected {
        Some(context) => verified(Candidate::examine(link).await, &context).await,
        None => Ok(link.agent),
    }
}

pub(super) fn unreachable_socket(socket: &std::path::Path) -> Failure {
    let unreachable = || format!("no agent answers on {}", socket.display());
    Failure::new(NO_AGENT, socket_denial(socket).unwrap_or_else(unreachable))
}

/// Adds a missing port: the spec's, else the one that a context has for this host, else the default.
pub(super) fn completed(address: &str, port: Option<u16>, tls: &TlsOptions) -> String {
    let guess = with_port(address, port.unwrap_or_else(this_host::agent_port));
    if guess == address || port.is_some() {
        return guess;
    }
    let agents = context_at(&guess, tls).ok().flatten().unwrap_or_default().agents;
    agents.into_iter().find(|known| host_of(known) == host_of(&guess)).unwrap_or(guess)
}

/// The selected context, else one that lists this address or its host.
fn context_at(address: &str, tls: &TlsOptions) -> Result<Option<Context>, Failure> {
    let listing = || {
        let contexts = context::load().ok()?;
        let exact = contexts.first(|it| it.agents.iter().any(|known| known == address));
        exact.or_else(|| contexts.first(|it| it.lists(host_of(address)))).cloned()
    };
    Ok(context::selected(tls)?.or_else(listing))
}

/// Connects to an agent whose cluster may be unknown. If no credentials are known for it and it
/// rejects plaintext, tries those of this host's agent and of the current context.
pub(super) async fn by_address(target: Target<'_>, tls: &TlsOptions) -> Result<Link, String> {
    let context = context_at(target.address, tls).map_err(|failure| failure.text)?;
    let known = given_or(tls, context.as_ref());
    let is_guess = known.is_none() && tls.context().is_none();
    let failure = match dial(target, &known.unwrap_or_default()).await {
        Ok(link) => return Ok(link),
        Err(failure) => failure,
    };
    if is_guess && failure.is_listening {
        let own = this_host::agent_file().and_then(this_host::credentials);
        let current = context::load().ok().and_then(|all| given_or(tls, all.current()));
        for tls in [own, current] {
            if let Some(tls) = tls
                && let Ok(link) = dial(target, &tls).await
            {
                return Ok(link);
            }
        }
    }
    Err(failure.reason)
}

/// Returns the agent unless it belongs to a cluster other than the context's.
pub(super) async fn verified(
    Candidate { mut agent, membership, .. }: Candidate,
    context: &Context,
) -> Result<AgentClient<Channel>, Failure> {
    let cluster = match membership.held {
        Some(held) => held.cluster,
        // The agent has no spec, or has sent none that this program can read.
        None => status(&mut agent).await?.cluster,
    };
    if cluster.is_empty() || cluster == context.cluster_name() {
        return Ok(agent);
    }
    let name = &context.name;
    let host = if membership.host.is_empty() { "this machine" } else { &membership.host };
    let text = format!(
        "context {name:?} leads to the agent on {host}, which belongs to cluster {cluster:?}; \
         nothing was changed. Check the addresses with `etcd-manager context list`"
    );
    Err(Failure::new(REFUSED, text))
}
