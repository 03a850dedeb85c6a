//! Finds an agent, or starts one in the background. Read-only commands need no spec file if
//! `--agent` or this host's `agent.toml` identifies an agent.

use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use agent::{
    SOCKET, StatusReport,
    connection::{self, Dialer, Target},
};
use base::{Clock, ErrorChain, SystemClock};
use futures::future::join_all;
use host::{is_local, remote_hosts};
use spec::{AGENT_PORT, ClusterSpec, Lineage, agent_file};
use supervise::{child, folders::make_private, process::ProcessId};
use tls::{CertificateFiles, TlsError, Usage};
use tonic::{Code, transport::Channel};
use wire::agentpb::{
    HelloRequest, SpecRequest, SpecResponse, StatusRequest, agent_client::AgentClient,
};

use crate::{
    options::{AgentOption, Environment, TlsOption},
    outcome::{Failure, NO_AGENT, TAKEN},
};

/// The default spec file.
pub(crate) const DEFAULT: &str = "cluster.toml";
/// How long a new agent may take to answer.
const START_MAX: Duration = Duration::from_secs(30);
/// Timeout of the `Hello` call.
const HELLO_MAX: Duration = Duration::from_secs(10);
/// Timeout when checking that a host named by `--confirm-lost` does not answer.
const OFF_MAX: Duration = Duration::from_secs(2);
/// The agent's configuration file in a packaged installation (docs/packages.md).
const AGENT_FILE: &str = "/etc/etcd-manager/agent.toml";
/// The kernel's table of Unix sockets. `SOCKET_COLUMN` holds their paths.
const SOCKETS: &str = "/proc/net/unix";
const SOCKET_COLUMN: usize = 7;
const START_PAUSE: Duration = Duration::from_millis(5);
const TAKEN_PAUSE: Duration = Duration::from_millis(100);

/// Like [`require_agent`], but discards the error.
pub(crate) async fn find_agent(
    spec: &ClusterSpec,
    reach: &AgentOption,
) -> Option<AgentClient<Channel>> {
    require_agent(spec, reach).await.ok()
}

/// Connects to the agent given by `--agent`, else to this machine's, else to the first of the
/// spec's hosts that answers.
pub(crate) async fn require_agent(
    spec: &ClusterSpec,
    reach: &AgentOption,
) -> Result<AgentClient<Channel>, Failure> {
    if let Some(address) = &reach.agent {
        return named_agent(address, reach).await;
    }
    if let Some(agent) = find_local(spec).await {
        return Ok(agent);
    }
    let mut unreachable = Vec::new();
    for host in hosts(spec) {
        let address = format!("{host}:{}", spec.agent.port);
        match dial(Target { host: &host, address: &address }, reach).await {
            Ok(agent) => return Ok(agent),
            Err(reason) => unreachable.push(format!("{address} ({reason})")),
        }
    }
    Err(Failure::new(NO_AGENT, no_agent_message(spec, &unreachable)))
}

async fn named_agent(address: &str, reach: &AgentOption) -> Result<AgentClient<Channel>, Failure> {
    if address.contains('/') {
        let unreachable = || Failure::new(NO_AGENT, format!("no agent answers on {address}"));
        return find_on(address.into()).await.ok_or_else(unreachable);
    }
    let unreachable = |reason| Failure::new(NO_AGENT, format!("no agent on {address}: {reason}"));
    dial(Target { host: "", address }, reach).await.map_err(unreachable)
}

/// Connects without a spec, using `--agent` or this host's `agent.toml`. Returns `None` if there is
/// neither, and an error if that agent does not answer.
async fn agent_without_spec(reach: &AgentOption) -> Result<Option<AgentClient<Channel>>, Failure> {
    if let Some(address) = &reach.agent {
        return named_agent(address, reach).await.map(Some);
    }
    let Ok((file, _)) = agent_file::load(Path::new(AGENT_FILE)) else { return Ok(None) };
    named_agent(&file.state_dir.join(SOCKET).to_string_lossy(), reach).await.map(Some)
}

/// Like [`agent_without_spec`], but returns `None` if the spec file exists.
pub(crate) async fn known_agent(
    file: &Path,
    reach: &AgentOption,
) -> Result<Option<AgentClient<Channel>>, Failure> {
    if is_missing(file) { agent_without_spec(reach).await } else { Ok(None) }
}

/// Connects to a host's agent before there is a spec. Uses the socket for a packaged agent on this
/// machine.
pub(crate) async fn agent_at(
    host: &str,
    reach: &AgentOption,
) -> Result<AgentClient<Channel>, String> {
    let by_address = AgentOption { agent: None, means: reach.means.clone() };
    if is_local(host)
        && let Ok(Some(agent)) = agent_without_spec(&by_address).await
    {
        return Ok(agent);
    }
    let address = format!("{host}:{}", agent_port());
    dial(Target { host, address: &address }, reach).await
}

/// Connects to every agent that listens on a Unix socket on this machine.
pub(crate) async fn agents_here() -> Vec<AgentClient<Channel>> {
    let table = fs::read_to_string(SOCKETS).unwrap_or_default();
    let paths = table.lines().filter_map(|line| line.split_whitespace().nth(SOCKET_COLUMN));
    // The table shows the temporary name that the socket was bound to before it was renamed.
    let paths = paths.map(|path| Path::new(path).with_extension("sock"));
    let paths: BTreeSet<PathBuf> = paths.filter(|path| path.ends_with(SOCKET)).collect();
    let agents = join_all(paths.into_iter().map(find_on)).await;
    agents.into_iter().flatten().collect()
}

/// The port of this host's packaged agent, or the default port.
pub(crate) fn agent_port() -> u16 {
    agent_file::load(Path::new(AGENT_FILE)).map_or(AGENT_PORT, |(file, _)| file.listen.port())
}

async fn find_local(spec: &ClusterSpec) -> Option<AgentClient<Channel>> {
    for state_dir in std::iter::once(spec.agent.state_dir.clone()).chain(packaged_state_dir(spec)) {
        if let Some(agent) = find_here(&state_dir).await {
            return Some(agent);
        }
    }
    None
}

/// The state directory of this host's packaged agent, if its host is in the spec.
fn packaged_state_dir(spec: &ClusterSpec) -> Option<PathBuf> {
    let (file, _) = agent_file::load(Path::new(AGENT_FILE)).ok()?;
    spec.nodes.iter().any(|node| node.host == file.host).then_some(file.state_dir)
}

/// The hosts to try over TCP, this one first. Empty for a single-machine cluster, whose agent has
/// only a socket.
fn hosts(spec: &ClusterSpec) -> Vec<String> {
    let remote = remote_hosts(spec);
    let here = spec.nodes.iter().map(|node| &node.host).find(|host| is_local(host));
    let here = here.filter(|_| !remote.is_empty()).cloned();
    here.into_iter().chain(remote).collect()
}

/// Returns a refusal if the agent on any of these hosts answers. The other agents may merely be
/// partitioned from a host that was declared lost.
pub(crate) async fn answering(
    spec: &ClusterSpec,
    hosts: &[String],
    reach: &AgentOption,
) -> Option<String> {
    let probes = hosts.iter().map(|host| async move {
        let address = format!("{host}:{}", spec.agent.port);
        let agent = dial(Target { host, address: &address }, reach);
        let answer = tokio::time::timeout(OFF_MAX, agent).await;
        matches!(answer, Ok(Ok(_))).then_some(host)
    });
    let host = join_all(probes).await.into_iter().flatten().next()?;
    Some(format!("{host} is not lost: its agent answers from this machine"))
}

async fn dial(target: Target<'_>, reach: &AgentOption) -> Result<AgentClient<Channel>, String> {
    let tls = reach.means.tls().map_err(|error| ErrorChain(&error).to_string())?;
    let channel = connection::channel(target, tls.as_ref()).map_err(|error| error.to_string())?;
    let mut agent =
        AgentClient::new(channel).max_decoding_message_size(connection::MESSAGE_BYTES_MAX);
    match tokio::time::timeout(HELLO_MAX, agent.hello(HelloRequest {})).await {
        Ok(Ok(_)) => Ok(agent),
        Ok(Err(status)) if tls.is_none() && is_cut_off(&status) => Err(format!(
            "{}; if the agent uses TLS, pass --cert, --key and --cacert (docs/pki.md)",
            connection::reason(&status)
        )),
        // A TLS server may reject a client without giving a reason.
        Ok(Err(status)) if tls.is_some() && is_cut_off(&status) => {
            let reason = connection::reason(&status);
            let unknown = if is_expired_certificate(&reason) {
                "the agent's certificate has expired, or a clock is wrong (docs/operations/certificates.md)"
            } else {
                "the agent may not trust your certificate's CA, or your certificate may be revoked"
            };
            let fault = reach.means.fault().unwrap_or_else(|| unknown.to_owned());
            Err(format!("{reason}; {fault}"))
        }
        Ok(Err(status)) => Err(connection::reason(&status)),
        Err(_elapsed) => Err(format!("no answer within {HELLO_MAX:?}")),
    }
}

/// Recognises Go's x509 error text, which the `tls` crate reproduces for compatibility with etcd.
fn is_expired_certificate(reason: &str) -> bool {
    reason.contains("x509: certificate has expired")
}

/// Whether the peer accepted the connection and then closed it, as a TLS server does with a
/// plaintext client. Matches the operating system's error texts.
fn is_cut_off(status: &tonic::Status) -> bool {
    let reason = connection::reason(status);
    !["refused", "timed out", "unreachable"].iter().any(|word| reason.contains(word))
}

impl TlsOption {
    /// The client's key pair and CA file, or `None` for plaintext.
    fn files(&self) -> Option<(CertificateFiles, &Path)> {
        let pair = CertificateFiles { certificate: self.cert.clone()?, key: self.key.clone()? };
        Some((pair, self.cacert.as_deref()?))
    }

    fn tls(&self) -> Result<Option<Dialer>, TlsError> {
        let Some((pair, trusted)) = self.files() else { return Ok(None) };
        let dialer = Dialer::new(connection::settings(pair, trusted.to_owned()));
        dialer.tls()?;
        Ok(Some(dialer))
    }

    /// Checks the client certificate locally and describes any problem.
    fn fault(&self) -> Option<String> {
        let (pair, trusted) = self.files()?;
        let judged = tls::check(&pair, trusted, Usage::Client, &[], SystemClock.wall());
        let fault = judged.err()?;
        Some(format!("the agent may have rejected your certificate: {}", ErrorChain(&fault)))
    }
}

async fn find_here(state_dir: &Path) -> Option<AgentClient<Channel>> {
    find_on(state_dir.join(SOCKET)).await
}

async fn find_on(socket: PathBuf) -> Option<AgentClient<Channel>> {
    let channel = client::on_socket(socket).await.ok()?;
    let mut agent =
        AgentClient::new(channel).max_decoding_message_size(connection::MESSAGE_BYTES_MAX);
    // A socket can still accept connections while its agent is being killed.
    let greeted = tokio::time::timeout(HELLO_MAX, agent.hello(HelloRequest {})).await;
    matches!(greeted, Ok(Ok(_))).then_some(agent)
}

/// Lists the addresses that were tried, with advice.
fn no_agent_message(spec: &ClusterSpec, unreachable: &[String]) -> String {
    let socket = spec.agent.state_dir.join(SOCKET);
    if unreachable.is_empty() {
        return format!(
            "no agent answers on {}; run `etcd-manager start` to start one",
            socket.display()
        );
    }
    format!(
        "no agent answers on {} or on {}; start one on each host with `etcd-manager agent \
         --config agent.toml` (docs/agent-toml.md)",
        socket.display(),
        unreachable.join(", ")
    )
}

/// Connects to an agent. Starts one if none answers and all nodes are on this machine.
pub(crate) async fn find_or_start_agent(
    spec: &ClusterSpec,
    reach: &AgentOption,
    environment: &Environment,
) -> Result<AgentClient<Channel>, Failure> {
    find_or_start_service(spec, reach, environment, None).await
}

/// Like [`find_or_start_agent`]. A new agent writes its PID to `pid_file` for the init system.
pub(crate) async fn find_or_start_service(
    spec: &ClusterSpec,
    reach: &AgentOption,
    environment: &Environment,
    pid_file: Option<&str>,
) -> Result<AgentClient<Channel>, Failure> {
    if reach.agent.is_some() || !remote_hosts(spec).is_empty() {
        return require_agent(spec, reach).await;
    }
    if let Some(agent) = find_local(spec).await {
        return Ok(agent);
    }
    start(&spec.agent.state_dir, environment, pid_file).await
}

/// Connects to this machine's agent. Starts one if none answers and all nodes are on this machine.
pub(crate) async fn agent_here(
    spec: &ClusterSpec,
    reach: &AgentOption,
    environment: &Environment,
) -> Result<AgentClient<Channel>, Failure> {
    match running_agent_here(spec, reach).await {
        Err(_) if remote_hosts(spec).is_empty() => {
            start(&spec.agent.state_dir, environment, None).await
        }
        found => found,
    }
}

/// Connects to this machine's agent without starting one.
pub(crate) async fn running_agent_here(
    spec: &ClusterSpec,
    reach: &AgentOption,
) -> Result<AgentClient<Channel>, Failure> {
    if let Some(agent) = find_local(spec).await {
        return Ok(agent);
    }
    // Its `agent.toml` may name a different state directory, so try TCP too.
    for host in hosts(spec).iter().filter(|host| is_local(host)) {
        let address = format!("{host}:{}", spec.agent.port);
        if let Ok(agent) = dial(Target { host, address: &address }, reach).await {
            return Ok(agent);
        }
    }
    let text = if remote_hosts(spec).is_empty() {
        "no agent is running on this machine; run `etcd-manager apply` to start one"
    } else {
        "no agent answers on this machine; run this command on a voter's host"
    };
    Err(Failure::new(NO_AGENT, text))
}

async fn start(
    state_dir: &Path,
    environment: &Environment,
    pid_file: Option<&str>,
) -> Result<AgentClient<Channel>, Failure> {
    let failed = |text: String| Failure::new(NO_AGENT, text);
    make_private(&*environment.disk, state_dir)
        .map_err(|error| failed(format!("cannot create {}: {error}", state_dir.display())))?;
    let log: PathBuf = state_dir.join("agent.log");
    let mut arguments: Vec<&OsStr> = vec![
        "agent".as_ref(),
        "--state-dir".as_ref(),
        state_dir.as_os_str(),
        "--log-file".as_ref(),
        log.as_os_str(),
    ];
    arguments.extend(pid_file.iter().flat_map(|file| ["--pid-file", file].map(OsStr::new)));
    let errors = state_dir.join("agent.err");
    let spawn = || {
        child::spawn_manager(&environment.manager, &arguments, &errors)
            .map_err(|error| failed(error.to_string()))
    };
    let mut child = spawn()?;
    let begun = environment.clock.now();
    loop {
        if let Some(agent) = find_here(state_dir).await {
            return Ok(agent);
        }
        let ended = child.try_wait().map_err(|error| failed(error.to_string()))?;
        match ended.map(|status| status.code().and_then(|code| u8::try_from(code).ok())) {
            None => {}
            // A concurrent command started an agent first, or the previous agent is still exiting.
            Some(Some(TAKEN)) => {
                tokio::time::sleep(TAKEN_PAUSE).await;
                child = spawn()?;
            }
            Some(code) => {
                let said = last_lines(&log, &errors);
                let text = format!("the agent exited during startup: {said}");
                return Err(Failure::new(code.unwrap_or(NO_AGENT), text));
            }
        }
        if environment.clock.now().saturating_duration_since(begun) > START_MAX {
            let text = format!("the agent was started but does not answer; see {}", log.display());
            return Err(failed(text));
        }
        tokio::time::sleep(START_PAUSE).await;
    }
}

/// Waits for an agent to exit after a shutdown request.
pub(crate) async fn await_gone(pid: i32) -> Result<(), Failure> {
    let Ok(agent) = ProcessId::of(pid) else { return Ok(()) };
    let gone = async {
        while agent.is_alive().unwrap_or(false) {
            tokio::time::sleep(START_PAUSE).await;
        }
    };
    let late = || Failure::failed("the nodes are stopped, but the agent has not exited");
    tokio::time::timeout(START_MAX, gone).await.map_err(|_elapsed| late())
}

/// The last lines of the agent's standard error, or else of its log.
fn last_lines(log: &Path, err: &Path) -> String {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let errors = read(err);
    let text = if errors.trim().is_empty() { read(log) } else { errors };
    let lines: Vec<&str> = text.lines().rev().take(3).collect();
    lines.into_iter().rev().collect::<Vec<_>>().join("\n")
}

/// Loads the spec file. If it is missing, returns the applied spec and the agent that supplied it.
pub(crate) async fn spec_or_applied(
    file: &Path,
    reach: &AgentOption,
) -> Result<(ClusterSpec, Option<AgentClient<Channel>>), Failure> {
    if is_missing(file)
        && let Some(mut agent) = agent_without_spec(reach).await?
        && let Some(applied) = applied_spec(&mut agent, "").await?
    {
        return Ok((spec::parse(applied.source.as_ref(), &applied.text)?.spec, Some(agent)));
    }
    Ok((spec::load(file)?.spec, None))
}

/// Connects to an agent of the cluster. Tolerates errors in the spec file, so that they cannot hide
/// a running cluster.
pub(crate) async fn agent_for(
    file: &Path,
    reach: &AgentOption,
) -> Result<AgentClient<Channel>, Failure> {
    if (is_missing(file) || reach.agent.is_some())
        && let Some(agent) = agent_without_spec(reach).await?
    {
        return Ok(agent);
    }
    require_agent(&spec::load_despite_mistakes(file)?, reach).await
}

/// Fetches the applied spec and how `text` relates to it. Returns `None` if no spec is applied or
/// the agent is too old to report it.
pub(crate) async fn applied_spec(
    agent: &mut AgentClient<Channel>,
    text: &str,
) -> Result<Option<SpecResponse>, Failure> {
    match agent.spec(SpecRequest { text: text.to_owned() }).await {
        Ok(answer) => Ok(Some(answer.into_inner()).filter(|spec| !spec.text.is_empty())),
        // Older agents deny the reader role every call that they do not know.
        Err(status) if [Code::Unimplemented, Code::PermissionDenied].contains(&status.code()) => {
            Ok(None)
        }
        Err(status) => Err(status.into()),
    }
}

pub(crate) async fn status(agent: &mut AgentClient<Channel>) -> Result<StatusReport, Failure> {
    let answer = agent.status(StatusRequest {}).await?.into_inner();
    serde_json::from_str(&answer.json)
        .map_err(|error| Failure::failed(format!("cannot parse the agent's status: {error}")))
}

/// Fetches the generation record. Returns `None` before the first bootstrap.
pub(crate) async fn lineage(agent: &mut AgentClient<Channel>) -> Result<Option<Lineage>, Failure> {
    let json = agent.status(StatusRequest {}).await?.into_inner().lineage_json;
    if json.is_empty() {
        return Ok(None);
    }
    serde_json::from_str(&json).map(Some).map_err(|error| {
        Failure::failed(format!("cannot parse the agent's cluster record: {error}"))
    })
}

/// Whether the default spec file is meant and is absent. An empty file counts as absent:
/// `etcd-manager spec > cluster.toml` creates one.
fn is_missing(file: &Path) -> bool {
    file == Path::new(DEFAULT) && fs::metadata(file).map_or(true, |found| found.len() == 0)
}
