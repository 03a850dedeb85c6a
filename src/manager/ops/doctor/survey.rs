//! Finds the spec, the hosts and a way to reach each of them, from whatever still works.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use agent::{
    SOCKET, StatusReport, connection,
    doctor::{self, HostDiagnosis, HostFiles, Subject},
};
use host::{is_local, remote_hosts};
use serde::de::DeserializeOwned;
use spec::{
    ClusterSpec, Loaded, SpecErrors,
    agent_file::{self, AgentFile},
    tls::bare,
};
use tls::{Certificate, ClientSettings, ClientTls, Roots};
use tokio::{net::TcpStream, time::timeout};
use tonic::{Code, Status, transport::Channel};
use wire::agentpb::{DiagnoseRequest, HelloRequest, agent_client::AgentClient};

use crate::{
    connect::{self, offline, options::AgentOptions},
    environment::Environment,
    outcome::{Failure, USAGE},
};

/// The time limit of one call. It exceeds the agent's limit for its checks.
const CALL_MAX: Duration = Duration::from_secs(25);
/// The time limit for recognising a host in enrolment mode. It is short, because the host may be down.
const HANDSHAKE_MAX: Duration = Duration::from_secs(2);
const PACKAGED: &str = "/etc/etcd-manager/agent.toml";
const START: &str = "start the agent on that host, and check the firewall and the agent's log. A new host answers only after `apply` has set it up. If the host is permanently lost, run `etcd-manager member move NODE --host NEW-HOST --ssh root` or, without a quorum, `etcd-manager recover --lost NODE,...`";
const NOT_LISTENING: &str = "run `etcd-manager doctor --local` as root on that host. If it finds no cause, start the agent, and check its log and the firewall. A new host answers only after `apply` has set it up";

/// The options that select the hosts.
#[derive(Debug, Clone)]
pub struct Scope {
    /// Only this host.
    pub local: bool,
    /// This host's agent.toml.
    pub config: Option<PathBuf>,
    pub spec_file: PathBuf,
    pub agent_options: AgentOptions,
}

/// The reason why a host's agent gave no answer.
#[derive(Debug)]
pub struct Fault {
    pub text: String,
    pub remedy: &'static str,
}

/// The result of asking one host.
#[derive(Debug)]
pub struct HostResponse<T> {
    /// Present despite a fault if this command did the agent's work on this host.
    pub content: Option<T>,
    pub fault: Option<Fault>,
    /// When the last attempt started and ended, on this machine's clock.
    pub(crate) started_ms: u64,
    pub ended_ms: u64,
}

/// The cluster, as far as it can be found.
#[derive(Debug)]
pub struct Survey<'a> {
    scope: &'a Scope,
    pub(crate) environment: &'a Environment,
    /// The operator's spec file, if there is one.
    pub file: Option<Result<Loaded, SpecErrors>>,
    /// This host's `agent.toml`, if there is one.
    pub(crate) agent_file: Option<(PathBuf, Result<AgentFile, SpecErrors>)>,
    /// The applied spec, or else the file's.
    pub loaded: Option<Loaded>,
    pub is_applied: bool,
    /// The first agent that answered, and its host.
    pub entry: Result<(AgentClient<Channel>, String), String>,
    pub status: Result<StatusReport, String>,
    /// The hosts to ask. A single machine has one, with an empty name.
    pub hosts: Vec<String>,
}

impl<'a> Survey<'a> {
    pub async fn start(scope: &'a Scope, environment: &'a Environment) -> Result<Self, Failure> {
        let path = &scope.spec_file;
        let is_named = path != Path::new(connect::DEFAULT);
        // A context selects its cluster whatever the current directory holds.
        let context = scope.agent_options.tls.context.as_ref().filter(|name| !name.is_empty());
        let is_selected = |spec: &ClusterSpec| context.is_none_or(|name| *name == spec.name);
        let is_used = path.metadata().is_ok_and(|found| found.len() > 0)
            && (context.is_none()
                || spec::load_despite_errors(path).is_ok_and(|it| is_selected(&it)));
        let file = (is_named || is_used).then(|| spec::load(path));
        let config =
            scope.config.clone().or_else(|| Some(PathBuf::from(PACKAGED)).filter(|it| it.exists()));
        let agent_file = config.map(|path| {
            let loaded = agent_file::load(&path).map(|(file, _)| file);
            (path, loaded)
        });
        let mut survey = Self {
            scope,
            environment,
            file,
            agent_file,
            loaded: None,
            is_applied: false,
            entry: first_agent(scope).await,
            status: Err(String::new()),
            hosts: Vec::new(),
        };
        let (status, applied) = match survey.entry.clone() {
            Ok((mut agent, _)) => {
                let applied = timeout(CALL_MAX, connect::applied_spec(&mut agent, "")).await;
                let applied = applied.ok().and_then(Result::ok).flatten();
                let status = match timeout(CALL_MAX, connect::status(&mut agent)).await {
                    Ok(status) => status.map_err(|failure| failure.text),
                    Err(_elapsed) => Err(format!("no answer within {CALL_MAX:?}")),
                };
                (status, applied.map(|applied| (applied.source, applied.text)))
            }
            Err(reason) => {
                let stored = survey.stored_state().ok().and_then(|state| state.spec);
                (Err(reason), stored.map(|stored| (stored.source, stored.text)))
            }
        };
        let applied = applied.and_then(|(source, text)| spec::parse(source.as_ref(), &text).ok());
        let applied = applied.filter(|it| survey.entry.is_ok() || is_selected(&it.spec));
        (survey.status, survey.is_applied) = (status, applied.is_some());
        if let Ok(report) = &mut survey.status {
            connect::cross_check(report, path, &scope.agent_options).await;
            if !scope.local {
                connect::prefer_majority(report, path, &scope.agent_options, CALL_MAX).await;
            }
        }
        survey.loaded = applied.or_else(|| survey.file.clone()?.ok());
        survey.hosts = survey.select_hosts()?;
        Ok(survey)
    }

    /// Whether neither the options nor this machine's files lead to a managed cluster.
    pub fn is_unmanaged(&self) -> bool {
        let AgentOptions { agent, tls } = &self.scope.agent_options;
        let is_named = agent.is_some() || tls.context().is_some();
        !is_named
            && self.entry.is_err()
            && self.file.is_none()
            && self.agent_file.is_none()
            && self.loaded.is_none()
    }

    pub fn spec(&self) -> Option<&ClusterSpec> {
        self.loaded.as_ref().map(|loaded| &loaded.spec)
    }

    /// The control state in this host's state directory.
    pub fn stored_state(&self) -> Result<control::ControlState, String> {
        let dir = self.state_dir().ok_or("this machine has no state directory")?;
        offline::state(&self.environment.disk, &dir).map_err(|failure| failure.text)
    }

    /// The number of hosts in the cluster, including those that `--local` leaves out.
    pub(crate) fn host_count(&self) -> usize {
        self.all_hosts().len()
    }

    /// This host's `agent.toml`, unless it belongs to another cluster than the spec file.
    fn own_file(&self) -> Option<&AgentFile> {
        let file = self.agent_file.as_ref()?.1.as_ref().ok()?;
        let Some(Ok(loaded)) = &self.file else { return Some(file) };
        let is_named = loaded.spec.nodes.iter().any(|node| node.host == file.host);
        (is_named || self.scope.config.is_some()).then_some(file)
    }

    fn state_dir(&self) -> Option<PathBuf> {
        let of_spec = || {
            self.file.as_ref()?;
            let spec = spec::load_despite_errors(&self.scope.spec_file).ok()?;
            remote_hosts(&spec).is_empty().then_some(spec.agent.state_dir)
        };
        self.own_file().map(|file| file.state_dir.clone()).or_else(of_spec)
    }

    fn all_hosts(&self) -> Vec<String> {
        let entry = self.entry.as_ref().ok().map(|(_, host)| host.clone());
        let known = entry.or_else(|| self.own_file().map(|file| file.host.clone()));
        let Some(spec) = self.spec() else { return vec![known.unwrap_or_default()] };
        if known.map_or_else(|| remote_hosts(spec).is_empty(), |host| host.is_empty()) {
            return vec![String::new()];
        }
        let mut hosts: Vec<String> = Vec::new();
        for node in &spec.nodes {
            if !hosts.contains(&node.host) {
                hosts.push(node.host.clone());
            }
        }
        hosts
    }

    fn select_hosts(&self) -> Result<Vec<String>, Failure> {
        let mut hosts = self.all_hosts();
        hosts.retain(|host| !self.scope.local || self.is_here(host));
        if hosts.is_empty() {
            let text = "this machine is not a host of the cluster; run the command without --local";
            return Err(Failure::new(USAGE, text));
        }
        Ok(hosts)
    }

    fn is_here(&self, host: &str) -> bool {
        host.is_empty() || self.own_file().map_or_else(|| is_local(host), |file| file.host == host)
    }

    /// Runs the checks of one host.
    pub(crate) async fn examine(&self, host: &str) -> HostResponse<HostDiagnosis> {
        let mut answer = Box::pin(self.ask(host, false)).await;
        if answer.fault.is_some() && Box::pin(self.is_waiting(host)).await {
            let text = "the host is waiting to be enrolled".to_owned();
            answer.fault = Some(Fault { text, remedy: doctor::ENROL });
        } else if answer.fault.is_some() && self.has_expired_ca() {
            let text = "the agent cannot be verified, because the CA has expired".to_owned();
            answer.fault = Some(Fault { text, remedy: pki::store::REPLACE_EXPIRED_CA });
        }
        if answer.content.is_none() && self.is_here(host) {
            answer.started_ms = self.now_ms();
            answer.content = Some(Box::pin(doctor::examine(self.subject(host))).await);
            answer.ended_ms = self.now_ms();
        }
        answer
    }

    fn has_expired_ca(&self) -> bool {
        let options = &self.scope.agent_options;
        let credentials = self.spec().and_then(|spec| connect::credentials(spec, options).ok());
        credentials.is_some_and(|it| it.expired_ca().is_some())
    }

    /// Whether the host's agent runs in enrolment mode.
    async fn is_waiting(&self, host: &str) -> bool {
        if self.entry.as_ref().is_ok_and(|(_, entry)| entry == host) {
            return self.is_here(host) && self.subject(host).awaits_enrolment();
        }
        let Some(spec) = self.spec().filter(|spec| spec.pki.is_some() && !host.is_empty()) else {
            return false;
        };
        timeout(HANDSHAKE_MAX, is_self_signed(host, spec.agent.port)).await == Ok(Some(true))
    }

    /// Fetches the logs and the configuration of one host.
    pub async fn collect(&self, host: &str) -> HostResponse<HostFiles> {
        let mut answer = Box::pin(self.ask(host, true)).await;
        if answer.content.is_none() && self.is_here(host) {
            answer.content = Some(doctor::collect(&self.subject(host)));
        }
        answer
    }

    fn subject(&self, host: &str) -> Subject {
        let Environment { manager, disk, clock, variables, .. } = self.environment.clone();
        Subject {
            host: host.to_owned(),
            spec: self.spec().cloned().map(Arc::new),
            agent_file: self.own_file().cloned(),
            state_dir: self.state_dir(),
            is_agent: false,
            manager,
            disk,
            clock,
            variables,
        }
    }

    fn now_ms(&self) -> u64 {
        base::unix_ms(self.environment.clock.wall())
    }

    /// Asks through the first agent, which needs no credentials on its own host. Then asks directly,
    /// which also works before the agents know each other and when they are partitioned.
    async fn ask<T: DeserializeOwned>(&self, host: &str, collect: bool) -> HostResponse<T> {
        let first = match &self.entry {
            Ok((agent, _)) => self.call(agent.clone(), host, collect).await,
            Err(reason) => self.failed(unreachable(host, reason)),
        };
        let is_entry = self.entry.as_ref().is_ok_and(|(_, entry)| entry == host);
        let is_final = first.content.is_some() || is_entry || host.is_empty();
        let Some(spec) = self.spec().filter(|_| !is_final) else { return first };
        let mut agent_options = self.scope.agent_options.clone();
        agent_options.agent = Some(format!("{host}:{}", spec.agent.port));
        match connect::require_agent(spec, &agent_options).await {
            Ok(agent) => self.call(agent, host, collect).await,
            Err(_) if self.is_applied && self.entry.is_ok() => first,
            Err(failure) => self.failed(unreachable(host, &failure.text)),
        }
    }

    async fn call<T: DeserializeOwned>(
        &self,
        mut agent: AgentClient<Channel>,
        host: &str,
        collect: bool,
    ) -> HostResponse<T> {
        let (text, source) = self.loaded.as_ref().map_or_else(Default::default, |loaded| {
            (loaded.text.clone(), loaded.spec.source.to_string_lossy().into_owned())
        });
        let request = DiagnoseRequest { host: host.to_owned(), text, source, collect };
        let started_ms = self.now_ms();
        let json = match timeout(CALL_MAX, agent.diagnose(request)).await {
            Ok(Ok(answer)) => answer.into_inner().json,
            Ok(Err(status)) => return self.failed(refused(host, &status)),
            Err(_elapsed) => {
                return self.failed(unreachable(host, &format!("no answer within {CALL_MAX:?}")));
            }
        };
        match serde_json::from_str(&json) {
            Ok(content) => HostResponse {
                content: Some(content),
                fault: None,
                started_ms,
                ended_ms: self.now_ms(),
            },
            Err(error) => self.failed(Fault {
                text: format!("cannot parse the agent's answer: {error}"),
                remedy: "use the same version of etcd-manager as that host",
            }),
        }
    }

    fn failed<T>(&self, fault: Fault) -> HostResponse<T> {
        let now_ms = self.now_ms();
        HostResponse { content: None, fault: Some(fault), started_ms: now_ms, ended_ms: now_ms }
    }
}

async fn first_agent(scope: &Scope) -> Result<(AgentClient<Channel>, String), String> {
    let mut agent_options = scope.agent_options.clone();
    let state_dir = scope.config.as_ref().and_then(|file| agent_file::state_dir(file).ok());
    let socket = state_dir.map(|dir| dir.join(SOCKET).to_string_lossy().into_owned());
    agent_options.agent = agent_options.agent.or(socket);
    let mut agent =
        connect::agent_for(&scope.spec_file, &agent_options).await.map_err(|it| it.text)?;
    let hello = agent.hello(HelloRequest {}).await.map_err(|status| connection::reason(&status))?;
    Ok((agent, hello.into_inner().host))
}

/// Whether the port presents a self-signed certificate, which an agent does only in enrolment mode.
/// Sends no client certificate, so that no enrolment starts.
async fn is_self_signed(host: &str, port: u16) -> Option<bool> {
    let dialer = ClientTls::new(ClientSettings::new(None, Roots::Anyone)).ok()?;
    let io = TcpStream::connect((bare(host), port)).await.ok()?;
    let io = dialer.connect(host, io).await.ok()?;
    let leaf = Certificate::parse(io.peer_certificates().first()?).ok()?;
    Some(leaf.subject == leaf.issuer)
}

fn unreachable(host: &str, reason: &str) -> Fault {
    if host.is_empty() {
        let text = "no agent answers on this machine".to_owned();
        let remedy = "if etcd-manager does not manage this etcd, pass etcd's log to `etcd-manager doctor --log FILE`. Otherwise run `etcd-manager status` in the spec's directory to see how to start the agent";
        return Fault { text, remedy };
    }
    let remedy = if reason.contains(agent::BLOCKED) {
        "check that host's mounts and its kernel log"
    } else if reason.contains("Connection refused") {
        NOT_LISTENING
    } else {
        START
    };
    Fault { text: format!("the agent is unreachable: {reason}"), remedy }
}

fn refused(host: &str, status: &Status) -> Fault {
    let (text, remedy) = match status.code() {
        Code::PermissionDenied => (status.message(), "use a certificate with the operator role"),
        Code::InvalidArgument | Code::FailedPrecondition | Code::NotFound => (
            status.message(),
            "check that `host` in its agent.toml matches the spec, and that it runs this version",
        ),
        // A status that an agent has sent has no cause other than its message.
        _ if std::error::Error::source(status).is_none() => {
            return unreachable(host, status.message());
        }
        _ => return unreachable(host, &connection::reason(status)),
    };
    Fault { text: text.to_owned(), remedy }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_that_refuses_the_connection_is_examined_locally() {
        let refusal = std::io::Error::from(nix::errno::Errno::ECONNREFUSED).to_string();
        assert_eq!(unreachable("h1", &refusal).remedy, NOT_LISTENING);
        assert_eq!(unreachable("h1", "no connection within 1s").remedy, START);
    }
}
