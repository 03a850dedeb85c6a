//! `drain` and `undrain`: take a host out of service, and return it. Both requests are repeated
//! while agents restart or have no quorum, which is normal when hosts are patched.

use clap::Args;
use ops::{
    connect,
    outcome::{FAILED, Failure, NO_AGENT, NO_QUORUM, Outcome, REFUSED, USAGE},
    reporter::{Output, Reporter},
};
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Duration, Instant, timeout},
};
use tonic::{Streaming, transport::Channel};
use wire::agentpb::{DrainRequest, HelloRequest, Progress, agent_client::AgentClient};

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Parsed},
    requests::agent_to_ask,
    ui::{Session, confirm},
};

/// How long `undrain` waits for the first agent, which may still be starting after a boot.
const AGENT_START_MAX: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const INTERRUPTED: &str = "interrupted; `etcd-manager status` shows whether the host is drained";

#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "independent flags")]
pub(crate) struct Drain {
    /// Reason for the drain, shown by `status`
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    reason: String,
    /// Undrain automatically when the host has rebooted
    #[arg(long)]
    until_reboot: bool,
    /// Change nothing; exit with status 0 if the host can be drained now, and 5 if not
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for a maintenance window
    #[arg(long)]
    now: bool,
    /// Time limit, including the wait for other hosts
    #[arg(long, value_name = "TIME", default_value = "30m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
pub(crate) struct Undrain {
    /// Time limit
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Args)]
struct Target {
    /// Host, as named in the spec [default: this host]
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    host: Option<String>,
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    output: Output,
    #[command(flatten)]
    agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn run(drain: &Drain, session: &mut Session) -> Result<Outcome, Failure> {
    let mut agent = drain.target.connect(session).await?;
    let mut request = DrainRequest {
        host: drain.target.host(&mut agent).await?,
        reason: drain.reason.clone(),
        until_reboot: drain.until_reboot,
        dry_run: drain.dry_run,
        now: drain.now,
        allow_interruption: session.assumes_yes(),
        ..DrainRequest::default()
    };
    if drain.dry_run {
        let lines = send(&mut agent, request).await.map_err(|failure| match failure.code {
            NO_QUORUM => Failure::new(REFUSED, failure.text),
            _ => failure,
        })?;
        return session.follow_with_message(INTERRUPTED, lines, drain.target.output).await;
    }
    if confirm::asks(session) && interrupts(&mut agent, &request).await {
        session.error(&format!("While this host is drained, {}.", agent::DRAIN_INTERRUPTS));
        if !session.confirm("Accept the interruption?")? {
            return Err(Failure::new(REFUSED, "not confirmed; nothing was changed"));
        }
        request.allow_interruption = true;
    }
    drain.target.complete(request, drain.timeout, session).await
}

pub(crate) async fn undrain(undrain: &Undrain, session: &mut Session) -> Result<Outcome, Failure> {
    let (started, target) = (Instant::now(), &undrain.target);
    let limit = undrain.timeout.min(AGENT_START_MAX);
    let host = loop {
        match async { target.host(&mut target.connect(session).await?).await }.await {
            Err(failure) if failure.code == NO_AGENT && started.elapsed() < limit => {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            host => break host?,
        }
    };
    let request = DrainRequest { host, undrain: true, ..DrainRequest::default() };
    target.complete(request, undrain.timeout.saturating_sub(started.elapsed()), session).await
}

impl Target {
    async fn connect(&self, session: &mut Session) -> Result<AgentClient<Channel>, Failure> {
        Box::pin(agent_to_ask(&self.spec.file, &self.agent_options, session)).await
    }

    /// The named host, or this machine. The agent that answers may be on another host.
    async fn host(&self, agent: &mut AgentClient<Channel>) -> Result<String, Failure> {
        if let Some(host) = &self.host {
            return Ok(host.clone());
        }
        let answering = agent.hello(HelloRequest {}).await?.into_inner().host;
        if answering.is_empty() || host::is_local(&answering) {
            return Ok(answering);
        }
        let unnamed = "this machine is not a host of the cluster; give the HOST argument";
        let socket = connect::socket().ok_or_else(|| Failure::new(USAGE, unnamed))?;
        let socket = socket.map_err(|denial| Failure::new(NO_AGENT, denial))?;
        let own = connect::agent_in(socket.parent().unwrap_or(&socket)).await;
        let down = "this host's agent does not answer; start it, or give the HOST argument";
        own.map(|(_, host)| host).ok_or_else(|| Failure::new(NO_AGENT, down))
    }

    /// Sends the request until an agent reports its result, or the time is up.
    async fn complete(
        &self,
        mut request: DrainRequest,
        limit: Duration,
        session: &mut Session,
    ) -> Result<Outcome, Failure> {
        let (started, mut reported) = (Instant::now(), String::new());
        let mut interrupts = signal(SignalKind::interrupt())?;
        loop {
            request.timeout_ms = base::millis(limit.saturating_sub(started.elapsed())).max(1);
            let sent = async {
                let mut agent = self.connect(session).await?;
                let lines = send(&mut agent, request.clone()).await;
                lines.map(|lines| (agent, lines))
            };
            let lines = tokio::select! {
                lines = sent => lines,
                _ = interrupts.recv() => return Err(Failure::failed(INTERRUPTED)),
            };
            let result = match lines {
                // Dropping the client would close its TLS connection.
                Ok((_agent, lines)) => {
                    session.follow_with_message(INTERRUPTED, lines, self.output).await
                }
                Err(failure) => Err(failure),
            };
            let has_time = started.elapsed() + RETRY_PAUSE < limit;
            let failure = match result {
                Err(it) if has_time && [FAILED, NO_AGENT, NO_QUORUM].contains(&it.code) => it,
                result => return result,
            };
            if failure.text != reported {
                session.error(&format!("retrying: {}", failure.text));
                reported = failure.text;
            }
            if timeout(RETRY_PAUSE, interrupts.recv()).await.is_ok() {
                return Err(Failure::failed(INTERRUPTED));
            }
        }
    }
}

async fn send(
    agent: &mut AgentClient<Channel>,
    request: DrainRequest,
) -> Result<Streaming<Progress>, Failure> {
    Ok(agent.drain(request).await?.into_inner())
}

/// Whether the drain needs a confirmation. Any error recurs with the real request.
async fn interrupts(agent: &mut AgentClient<Channel>, request: &DrainRequest) -> bool {
    let preview = DrainRequest { dry_run: true, ..request.clone() };
    let Ok(mut lines) = send(agent, preview).await else { return false };
    let Ok(Some(line)) = lines.message().await else { return false };
    line.code == agent::DRAIN_INTERRUPTS_CODE
}
