//! `stop`: stops nodes, and optionally the local agent.

use std::time::Duration;

use clap::Args;
use host::remote_hosts;
use ops::{
    connect::{self, offline, options::AgentOptions},
    outcome::{Failure, Outcome, REFUSED},
    reporter::{Output, Reporter},
};
use tonic::transport::Channel;
use wire::agentpb::{HelloRequest, ShutdownRequest, StopRequest, agent_client::AgentClient};

use crate::{
    options::{CONNECTION, SpecOption, TlsArgs, output_format, parsed::Parsed},
    requests::load,
    ui::{Session, confirm},
};

#[derive(Debug, Args)]
pub(crate) struct Stop {
    /// Node names [default: all nodes]
    pub(crate) nodes: Vec<String>,
    /// Also stop this machine's agent, after the nodes
    #[arg(long, conflicts_with = "agent")]
    with_agent: bool,
    /// Address or socket path of the agent that receives the request [default: any agent of the cluster]
    #[arg(long, value_name = "HOST:PORT", value_parser = address, help_heading = CONNECTION)]
    pub(crate) agent: Option<String>,
    #[command(flatten)]
    tls: Parsed<TlsArgs>,
    /// Time limit
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) timeout: Duration,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

impl Stop {
    pub(crate) fn agent_options(&self) -> AgentOptions {
        AgentOptions { agent: self.agent.clone(), tls: self.tls.clone() }
    }
}

/// Rejects `stop --agent n1`, where a node name would be taken for an address.
fn address(text: &str) -> Result<String, String> {
    if text.contains(':') || text.starts_with('/') {
        return Ok(text.to_owned());
    }
    Err("expected HOST:PORT or a socket path; to stop the agent too, pass `--with-agent`"
        .to_owned())
}

/// Stops nodes. Succeeds without an agent if nothing is running.
pub(crate) async fn run(stop: &Stop, session: &mut Session) -> Result<Outcome, Failure> {
    if stop.nodes.is_empty() {
        connect::refuse_on_removed_host(&stop.agent_options()).await?;
    }
    // As a guard against stopping the wrong cluster, stopping all nodes requires the spec file or a
    // confirmation.
    let known = match stop.nodes[..] {
        [] if !session.assumes_yes() && !session.can_ask() => None,
        _ => connect::known_agent(&stop.spec.file, &stop.agent_options()).await?,
    };
    let agent = match known {
        Some(agent) => Some(agent),
        None => agent_to_stop(stop, session).await?,
    };
    let Some(mut agent) = agent else {
        session.line("nothing is running");
        return Ok(Outcome::Done);
    };
    let hello =
        if stop.with_agent { Some(agent.hello(HelloRequest {}).await?.into_inner()) } else { None };
    let remote =
        hello.as_ref().map(|it| &it.host).filter(|it| !it.is_empty() && !host::is_local(it));
    if let Some(host) = remote {
        let text = format!(
            "nothing was stopped: the agent that answers is on {host}, not on this machine\nRun the command on the host whose agent should stop, or omit --with-agent"
        );
        return Err(Failure::new(REFUSED, text));
    }
    confirm::before_stop(&mut agent, &stop.nodes, session).await?;
    let request = StopRequest { nodes: stop.nodes.clone(), timeout_ms: base::millis(stop.timeout) };
    let lines = agent.stop(request).await?.into_inner();
    let outcome = session.follow(lines, stop.output).await?;
    if let Some(hello) = hello.as_ref().filter(|_| outcome.code() == 0) {
        agent.shutdown(ShutdownRequest {}).await?;
        connect::await_gone(hello.pid).await?;
    }
    Ok(outcome)
}

/// Finds an agent, or starts one to stop the nodes that a killed agent left running. Returns `None`
/// if nothing is running.
async fn agent_to_stop(
    stop: &Stop,
    session: &mut Session,
) -> Result<Option<AgentClient<Channel>>, Failure> {
    let loaded = load(&stop.spec.file, session)?;
    let (agent_options, state_dir) = (stop.agent_options(), &loaded.spec.agent.state_dir);
    if let Some(agent) = connect::find_agent(&loaded.spec, &agent_options).await {
        return Ok(Some(agent));
    }
    let is_local = agent_options.agent.is_none() && remote_hosts(&loaded.spec).is_empty();
    if is_local && offline::is_stopped(&session.environment.disk, state_dir)? {
        return Ok(None);
    }
    session.find_or_start_agent(&loaded.spec, &agent_options).await.map(Some)
}
