//! Finds an agent, and starts one, detached, where none answers. A command that only looks needs no spec file where an agent is known: by
//! `--agent`, or by this host's `agent.toml`.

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

/// The file that is meant where none is named.
pub(crate) const DEFAULT: &str = "cluster.toml";
/// How long a new agent may take to answer.
const START_MAX: Duration = Duration::from_secs(30);
/// How long an agent may take to say that it is there.
const HELLO_MAX: Duration = Duration::from_secs(10);
/// The same for one whose host is said to be off.
const OFF_MAX: Duration = Duration::from_secs(2);
/// What the init system starts a host's agent with (docs/packages.md).
const AGENT_FILE: &str = "/etc/etcd-manager/agent.toml";
/// The sockets of this machine, and in which column their paths stand.
const SOCKETS: &str = "/proc/net/unix";
const SOCKET_COLUMN: usize = 7;
const START_PAUSE: Duration = Duration::from_millis(5);
const TAKEN_PAUSE: Duration = Duration::from_millis(100);

/// The agent that is named, or this machine's, or one of the spec's hosts, if one answers.
pub(crate) async fn find_agent(
    spec: &ClusterSpec,
    reach: &AgentOption,
) -> Option<AgentClient<Channel>> {
    require_agent(spec, reach).await.ok()
}

/// The same, or why there is none.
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
    let mut silent = Vec::new();
    for host in hosts(spec) {
        let address = format!("{host}:{}", spec.agent.port);
        match dial(Target { host: &host, address: &address }, reach).await {
            Ok(agent) => return Ok(agent),
            Err(reason) => silent.push(format!("{address} ({reason})")),
        }
    }
    Err(Failure::new(NO_AGENT, nobody(spec, &silent)))
}

async fn named_agent(address: &str, reach: &AgentOption) -> Result<AgentClient<Channel>, Failure> {
    if address.contains('/') {
        let silent = || Failure::new(NO_AGENT, format!("no agent answers on {address}"));
        return find_on(address.into()).await.ok_or_else(silent);
    }
    let silent = |reason| Failure::new(NO_AGENT, format!("no agent on {address}: {reason}"));
    dial(Target { host: "", address }, reach).await.map_err(silent)
}

/// The agent to ask where there is no spec to find it by: the one that is named, else that of this host's `agent.toml`.
///
/// # Errors
/// It does not answer.
async fn agent_without_spec(reach: &AgentOption) -> Result<Option<AgentClient<Channel>>, Failure> {
    if let Some(address) = &reach.agent {
        return named_agent(address, reach).await.map(Some);
    }
    let Ok((file, _)) = agent_file::load(Path::new(AGENT_FILE)) else { return Ok(None) };
    named_agent(&file.state_dir.join(SOCKET).to_string_lossy(), reach).await.map(Some)
}

/// The agent that is known without the file, where that is missing; none where it is there.
pub(crate) async fn known_agent(
    file: &Path,
    reach: &AgentOption,
) -> Result<Option<AgentClient<Channel>>, Failure> {
    if is_missing(file) { agent_without_spec(reach).await } else { Ok(None) }
}

/// The agent of a host, where there is no spec yet: on this machine by its socket, if its file is where packages put it.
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

/// All agents of this machine that have a socket, wherever their state dirs are.
pub(crate) async fn agents_here() -> Vec<AgentClient<Channel>> {
    let table = fs::read_to_string(SOCKETS).unwrap_or_default();
    let paths = table.lines().filter_map(|line| line.split_whitespace().nth(SOCKET_COLUMN));
    // The name that it was bound by: it got its own afterwards.
    let paths = paths.map(|path| Path::new(path).with_extension("sock"));
    let paths: BTreeSet<PathBuf> = paths.filter(|path| path.ends_with(SOCKET)).collect();
    let agents = join_all(paths.into_iter().map(find_on)).await;
    agents.into_iter().flatten().collect()
}

/// The port of the agents: that of this host's, if its file is where packages put it.
pub(crate) fn agent_port() -> u16 {
    agent_file::load(Path::new(AGENT_FILE)).map_or(AGENT_PORT, |(file, _)| file.listen.port())
}

/// The agent of this machine, if one answers.
async fn find_local(spec: &ClusterSpec) -> Option<AgentClient<Channel>> {
    for state_dir in std::iter::once(spec.agent.state_dir.clone()).chain(packaged_state_dir(spec)) {
        if let Some(agent) = find_here(&state_dir).await {
            return Some(agent);
        }
    }
    None
}

/// The state dir of this host's agent, if its file is where packages put it and it is one of the spec's hosts.
fn packaged_state_dir(spec: &ClusterSpec) -> Option<PathBuf> {
    let (file, _) = agent_file::load(Path::new(AGENT_FILE)).ok()?;
    spec.nodes.iter().any(|node| node.host == file.host).then_some(file.state_dir)
}

/// The hosts whose agents may be asked, this one first; none where all nodes are on one machine, whose agent has a socket only.
fn hosts(spec: &ClusterSpec) -> Vec<String> {
    let remote = remote_hosts(spec);
    let here = spec.nodes.iter().map(|node| &node.host).find(|host| is_local(host));
    let here = here.filter(|_| !remote.is_empty()).cloned();
    here.into_iter().chain(remote).collect()
}

/// The first of these hosts whose agent answers here: the agents may be cut off from a host that is not off.
pub(crate) async fn answering(
    spec: &ClusterSpec,
    hosts: &[String],
    reach: &AgentOption,
) -> Option<String> {
    let looks = hosts.iter().map(|host| async move {
        let address = format!("{host}:{}", spec.agent.port);
        let agent = dial(Target { host, address: &address }, reach);
        let answer = tokio::time::timeout(OFF_MAX, agent).await;
        matches!(answer, Ok(Ok(_))).then_some(host)
    });
    let host = join_all(looks).await.into_iter().flatten().next()?;
    Some(format!("{host} is not lost: its agent answers from this machine"))
}

/// The agent at an address.
async fn dial(target: Target<'_>, reach: &AgentOption) -> Result<AgentClient<Channel>, String> {
    let tls = reach.means.tls().map_err(|error| ErrorChain(&error).to_string())?;
    let channel = connection::channel(target, tls.as_ref())?;
    let mut agent =
        AgentClient::new(channel).max_decoding_message_size(connection::MESSAGE_BYTES_MAX);
    match tokio::time::timeout(HELLO_MAX, agent.hello(HelloRequest {})).await {
        Ok(Ok(_)) => Ok(agent),
        Ok(Err(status)) if tls.is_none() && is_cut_off(&status) => Err(format!(
            "{}; if the agent uses TLS, pass --cert, --key and --cacert (docs/pki.md)",
            connection::reason(&status)
        )),
        // A listener that does not let somebody in need not say why.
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

/// Whether something took the connection and ended it: a listener with TLS does so with plain text.
fn is_cut_off(status: &tonic::Status) -> bool {
    let reason = connection::reason(status);
    !["refused", "timed out", "unreachable"].iter().any(|word| reason.contains(word))
}

impl TlsOption {
    /// What the command line shows, and whom it trusts; none is plain text.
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

    /// What is wrong with what is shown, as far as it can be told here.
    fn fault(&self) -> Option<String> {
        let (pair, trusted) = self.files()?;
        let judged = tls::check(&pair, trusted, Usage::Client, &[], SystemClock.wall());
        let fault = judged.err()?;
        Some(format!("the agent may have rejected your certificate: {}", ErrorChain(&fault)))
    }
}

/// The agent that keeps this state dir, if one answers.
async fn find_here(state_dir: &Path) -> Option<AgentClient<Channel>> {
    find_on(state_dir.join(SOCKET)).await
}

async fn find_on(socket: PathBuf) -> Option<AgentClient<Channel>> {
    let channel = client::on_socket(socket).await.ok()?;
    let mut agent =
        AgentClient::new(channel).max_decoding_message_size(connection::MESSAGE_BYTES_MAX);
    // A socket may still take connections while its agent is being killed.
    let greeted = tokio::time::timeout(HELLO_MAX, agent.hello(HelloRequest {})).await;
    matches!(greeted, Ok(Ok(_))).then_some(agent)
}

/// Where was looked, and what to do.
fn nobody(spec: &ClusterSpec, silent: &[String]) -> String {
    let socket = spec.agent.state_dir.join(SOCKET);
    if silent.is_empty() {
        return format!(
            "no agent answers on {}; run `etcd-manager start` to start one",
            socket.display()
        );
    }
    format!(
        "no agent answers on {} or on {}; start one on each host with `etcd-manager agent \
         --config agent.toml` (docs/agent-toml.md)",
        socket.display(),
        silent.join(", ")
    )
}

/// The agent; a new one if none answers and every host of the spec is this machine.
pub(crate) async fn find_or_start_agent(
    spec: &ClusterSpec,
    reach: &AgentOption,
    environment: &Environment,
) -> Result<AgentClient<Channel>, Failure> {
    find_or_start_service(spec, reach, environment, None).await
}

/// The same; the file for a new one's pid is where the host's init system looks for it.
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

/// The agent of this machine; a new one if every host of the spec is this machine.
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

/// The same, and none is started.
pub(crate) async fn running_agent_here(
    spec: &ClusterSpec,
    reach: &AgentOption,
) -> Result<AgentClient<Channel>, Failure> {
    if let Some(agent) = find_local(spec).await {
        return Ok(agent);
    }
    // Its agent.toml may have another state dir.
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
            // Another apply was faster and its agent will answer, or the last agent is just ending.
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

/// Returns when an agent that was told to end has gone.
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

/// The agent's last words.
fn last_lines(log: &Path, err: &Path) -> String {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let errors = read(err);
    let text = if errors.trim().is_empty() { read(log) } else { errors };
    let lines: Vec<&str> = text.lines().rev().take(3).collect();
    lines.into_iter().rev().collect::<Vec<_>>().join("\n")
}

/// The spec in the file; where there is none what is in force, and the agent that told it.
pub(crate) async fn spec_or_in_force(
    file: &Path,
    reach: &AgentOption,
) -> Result<(ClusterSpec, Option<AgentClient<Channel>>), Failure> {
    if is_missing(file)
        && let Some(mut agent) = agent_without_spec(reach).await?
        && let Some(told) = in_force(&mut agent, "").await?
    {
        return Ok((spec::parse(told.source.as_ref(), &told.text)?.spec, Some(agent)));
    }
    Ok((spec::load(file)?.spec, None))
}

/// An agent of the cluster that the file names, or the one that is known anyway. A mistake in the file hides no cluster.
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

/// The spec in force, and what the text of a file is beside it; none if there is none, or if the agent is of an earlier build
/// and does not tell.
pub(crate) async fn in_force(
    agent: &mut AgentClient<Channel>,
    text: &str,
) -> Result<Option<SpecResponse>, Failure> {
    match agent.spec(SpecRequest { text: text.to_owned() }).await {
        Ok(answer) => Ok(Some(answer.into_inner()).filter(|spec| !spec.text.is_empty())),
        // Agents of earlier builds deny readers every call that they do not know.
        Err(status) if [Code::Unimplemented, Code::PermissionDenied].contains(&status.code()) => {
            Ok(None)
        }
        Err(status) => Err(status.into()),
    }
}

/// How everything is, as the agent tells it.
pub(crate) async fn status(agent: &mut AgentClient<Channel>) -> Result<StatusReport, Failure> {
    let answer = agent.status(StatusRequest {}).await?.into_inner();
    serde_json::from_str(&answer.json)
        .map_err(|error| Failure::failed(format!("cannot parse the agent's status: {error}")))
}

/// The recorded lineage; none before a bootstrap was prepared.
pub(crate) async fn lineage(agent: &mut AgentClient<Channel>) -> Result<Option<Lineage>, Failure> {
    let json = agent.status(StatusRequest {}).await?.into_inner().lineage_json;
    if json.is_empty() {
        return Ok(None);
    }
    serde_json::from_str(&json).map(Some).map_err(|error| {
        Failure::failed(format!("cannot parse the agent's cluster record: {error}"))
    })
}

/// Whether no file is named and there is none. An empty one is what a shell makes for the output of this very command.
fn is_missing(file: &Path) -> bool {
    file == Path::new(DEFAULT) && fs::metadata(file).map_or(true, |found| found.len() == 0)
}
