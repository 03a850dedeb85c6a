//! Completes the enrolment of the hosts that wait with a join token.

use std::{collections::BTreeSet, io, path::Path, time::Duration};

use agent::enrol::protocol::{self, Application, Grant, Receipt, SecretFiles};
use base::ErrorChain;
use futures::future::join_all;
use pki::store::{Store, leaf};
use serde::Deserialize;
use spec::{
    ClusterSpec,
    tls::{BUNDLE_FILE, HOSTS_DIR, bare, names_of_host},
};
use tls::{Certificate, CertificateFiles, ClientSettings, ClientTls, Role, Roots, TlsIo, Usage};
use tokio::{net::TcpStream, time::timeout};

use super::{
    ledger::{Ledger, Record},
    revoked,
    tokens::{has_current_file, join_over_ssh, shown},
};
use crate::{
    connect::{self, options::AgentOptions, ssh_user, tunnel},
    environment::Environment,
    host_files::HostFiles,
    outcome::{Failure, NO_AGENT, REFUSED},
    provision::pending_rebuild::PendingRebuild,
    session::Session,
};

/// Timeout for reaching a host that has an open token.
const CONNECT_MAX: Duration = Duration::from_secs(5);
/// The same for an enrolled host. It is short, because that host may simply be down.
const GLANCE_MAX: Duration = Duration::from_millis(500);
/// Timeout for each message, and for the agent to start with its new certificates.
const STEP_MAX: Duration = Duration::from_secs(30);
/// The most serial numbers that fit in a grant. The host learns any others from the control log.
const REVOKED_MAX: usize = 10_000;
const POLL: Duration = Duration::from_millis(100);

/// The state of a host's agent port.
enum Port {
    /// The host's agent serves with a certificate of this CA. Holds its issuer's serial number.
    Enrolled(Option<String>),
    /// An agent in enrolment mode.
    Waiting(TlsIo),
    /// The host's agent serves with a certificate that this CA does not accept.
    Untrusted {
        issuer: Option<String>,
        reason: String,
    },
    /// Some other server, with the reason why it is not trusted.
    Foreign(String),
    Unreachable(String),
}

/// A waiting agent's first message.
#[derive(Deserialize)]
#[serde(untagged)]
enum Opening {
    Application(Application),
    /// The [`Receipt`] of an agent that could not create its application.
    Failed {
        error: String,
    },
}

/// The operator's side of the enrolments of one cluster.
struct Enroller<'a> {
    spec: &'a ClusterSpec,
    ledger: &'a Ledger,
    environment: &'a Environment,
    /// Accepts any server, because a waiting host is authenticated by its proof.
    dialer: ClientTls,
    /// Recognises the agents that are already enrolled.
    verifier: ClientTls,
}

/// Enrols every host of the spec that waits with a valid token. Reports on standard error, because
/// standard output may be JSON.
///
/// # Errors
/// Lists each host that has not joined or was rejected, with the next step. The other hosts are
/// enrolled nevertheless.
pub async fn complete(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    session: &mut Session,
) -> Result<(), Failure> {
    attend_hosts(spec, agent_options, session, |_| true).await
}

/// Fails like [`complete`] if a host has not joined, but enrols none.
pub(crate) async fn check_joined(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    session: &mut Session,
) -> Result<(), Failure> {
    let is_absent = |port: &Port| !matches!(port, Port::Waiting(_) | Port::Enrolled(_));
    attend_hosts(spec, agent_options, session, is_absent).await
}

/// Probes each host that has had a token, and handles those whose port is selected.
async fn attend_hosts(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    session: &mut Session,
    is_selected: fn(&Port) -> bool,
) -> Result<(), Failure> {
    let environment = &*session.environment();
    let Some(ledger) = Ledger::find(spec)? else { return Ok(()) };
    let mut records = Vec::new();
    for host in spec.nodes.iter().map(|node| node.host.as_str()).collect::<BTreeSet<_>>() {
        records.extend(ledger.read(&*environment.disk, host)?.map(|record| (host, record)));
    }
    if records.is_empty() {
        return Ok(());
    }
    let enroller = match Enroller::new(spec, &ledger, agent_options, environment) {
        Ok(enroller) => enroller,
        Err(failure) if records.iter().any(|(_, record)| record.has_open()) => return Err(failure),
        Err(_) => return Ok(()),
    };
    let probes = records.iter().map(|(host, record)| {
        enroller.probe(host, if record.has_open() { CONNECT_MAX } else { GLANCE_MAX })
    });
    let ports = join_all(probes).await;
    let (mut enrolled, mut returning) = (Vec::new(), Vec::new());
    for ((host, record), port) in records.iter().zip(&ports) {
        if let Port::Enrolled(Some(issuer)) = port {
            enrolled.push(*host);
            returning.extend(record.replaces(issuer).then_some(issuer));
        }
    }
    let revoked = Box::pin(revoked::serials(spec, agent_options, &enrolled, &returning)).await;
    let attempts = records.iter().zip(ports).filter(|(_, port)| is_selected(port));
    let attempts =
        attempts.map(|((host, record), port)| enroller.attend(host, record, port, &revoked));
    let mut failures = Vec::new();
    for result in join_all(attempts).await {
        match result {
            Ok(note) => note.iter().for_each(|note| session.error(note)),
            Err(failure) => failures.push(failure),
        }
    }
    let Some(code) = failures.iter().map(|failure| failure.code).max() else { return Ok(()) };
    let texts: Vec<String> = failures.into_iter().map(|failure| failure.text).collect();
    let last = "The spec was not applied. Afterwards, run this command again.";
    let option = ssh_user::option(&spec.name);
    let ssh = match (code, PendingRebuild::read(&ledger.pki, &*environment.disk)) {
        (NO_AGENT, Ok(Some(_))) => format!(" With `{option}`, it joins the hosts itself."),
        (NO_AGENT, _) => format!(" `apply {option}` can also join the hosts."),
        _ => String::new(),
    };
    Err(Failure::new(code, format!("{}\n{last}{ssh}", texts.join("\n"))))
}

/// The hosts of the spec that have an open token and wait for [`complete`]. Changes nothing.
pub async fn waiting<'a>(
    spec: &'a ClusterSpec,
    agent_options: &AgentOptions,
    environment: &Environment,
) -> Result<Vec<&'a str>, Failure> {
    let Some(ledger) = Ledger::find(spec)? else { return Ok(Vec::new()) };
    let Ok(enroller) = Enroller::new(spec, &ledger, agent_options, environment) else {
        return Ok(Vec::new());
    };
    let mut hosts = Vec::new();
    for host in spec.nodes.iter().map(|node| node.host.as_str()).collect::<BTreeSet<_>>() {
        let record = ledger.read(&*environment.disk, host)?;
        hosts.extend(record.is_some_and(|record| record.has_open()).then_some(host));
    }
    let ports = join_all(hosts.iter().map(|host| enroller.probe(host, CONNECT_MAX))).await;
    let found = hosts.into_iter().zip(ports);
    Ok(found.filter(|(_, port)| matches!(port, Port::Waiting(_))).map(|(host, _)| host).collect())
}

impl<'a> Enroller<'a> {
    fn new(
        spec: &'a ClusterSpec,
        ledger: &'a Ledger,
        agent_options: &AgentOptions,
        environment: &'a Environment,
    ) -> Result<Self, Failure> {
        let unusable = |reason: String| {
            Failure::new(REFUSED, format!("cannot enrol hosts with your credentials: {reason}"))
        };
        let tls = connect::credentials(spec, agent_options)?;
        let (Some(certificate), Some(key)) = (tls.cert, tls.key) else {
            return Err(unusable(
                "there are none; pass an operator's --cert, --key and --cacert".to_owned(),
            ));
        };
        let pair = CertificateFiles { certificate, key };
        let bundle = ledger.pki.join("ca").join(BUNDLE_FILE);
        let failed = |error: tls::TlsError| unusable(ErrorChain(&error).to_string());
        let now = environment.clock.wall();
        let found = tls::check(&pair, &bundle, Usage::Client, &[], now).map_err(failed)?;
        if found.role() != Some(Role::Operator) {
            let file = pair.certificate.display();
            return Err(unusable(format!("{file} is not an operator's certificate")));
        }
        let dialer = ClientTls::new(ClientSettings::new(Some(pair), Roots::Anyone));
        let verifier = ClientTls::new(ClientSettings::new(None, Roots::File(bundle)));
        let (dialer, verifier) = (dialer.map_err(failed)?, verifier.map_err(failed)?);
        Ok(Self { spec, ledger, environment, dialer, verifier })
    }

    /// Handles one host. Returns a line to report, if any.
    async fn attend(
        &self,
        host: &str,
        record: &Record,
        port: Port,
        revoked: &[String],
    ) -> Result<Option<String>, Failure> {
        match port {
            Port::Waiting(io) => {
                Box::pin(self.enrol(host, record, io)).await?;
                Ok(Some(format!("enrolled {host}")))
            }
            Port::Enrolled(Some(issuer)) if revoked.contains(&issuer) => {
                let text = format!(
                    "{host} must join again, because its certificates were revoked. Run:\n    {}",
                    self.join_command(host, " --again")
                );
                Err(Failure::new(REFUSED, text))
            }
            Port::Untrusted { issuer: Some(issuer), reason } if record.replaces(&issuer) => {
                let text = format!(
                    "{host} must join again, because its certificates are no longer trusted ({reason}). Run:\n    {}",
                    self.join_command(host, " --again")
                );
                Err(Failure::new(REFUSED, text))
            }
            Port::Enrolled(issuer) if record.has_open() || issuer != record.issuer => {
                self.close(host, issuer).map(|()| None)
            }
            Port::Enrolled(_) => Ok(None),
            _ if !record.has_open() => Ok(None),
            // A host that is down must not block changes to a running cluster.
            Port::Unreachable(reason) | Port::Foreign(reason) | Port::Untrusted { reason, .. }
                if !self.is_new(host, record) =>
            {
                Ok(Some(format!("warning: {host} has a new token but has not joined ({reason})")))
            }
            Port::Unreachable(reason) => {
                let port = self.spec.agent.port;
                let text = format!(
                    "{host} has not joined, or its port {port} is blocked ({reason}). Run:\n    {}",
                    self.join_command(host, "")
                );
                Err(Failure::new(NO_AGENT, text))
            }
            Port::Foreign(reason) | Port::Untrusted { reason, .. } => {
                let text = format!(
                    "cannot enrol {host}: the server on its port {} is not an agent of this \
                     cluster ({reason}). Stop it, then run:\n    {}",
                    self.spec.agent.port,
                    self.join_command(host, "")
                );
                Err(Failure::new(REFUSED, text))
            }
        }
    }

    /// Whether a host has never had certificates, by enrolment or from `pki issue`.
    fn is_new(&self, host: &str, record: &Record) -> bool {
        !record.was_enrolled && !self.ledger.pki.join(HOSTS_DIR).join(bare(host)).exists()
    }

    /// The command that makes a host join, with its token file if that is still usable.
    fn join_command(&self, host: &str, options: &str) -> String {
        let join = join_over_ssh(self.spec, host) + options;
        if has_current_file(self.ledger, self.spec, host, self.environment) {
            return format!("{join} < {}", shown(&self.ledger.token_file(host)));
        }
        format!("etcd-manager token {}{} | {join}", bare(host), self.file_option())
    }

    /// The `--file` option, unless the spec is the default one.
    fn file_option(&self) -> String {
        let file = shown(&self.spec.source);
        let is_default = Path::new(&file) == Path::new(connect::DEFAULT);
        if is_default { String::new() } else { format!(" --file {file}") }
    }

    /// Fails with the state of a port that completes no TLS handshake.
    async fn connect(&self, host: &str, limit: Duration) -> Result<TlsIo, Port> {
        let port = self.spec.agent.port;
        if let Some(opening) = tunnel::open(&self.dialer, &format!("{host}:{port}")) {
            return opening.await.map_err(|error| match error.kind() {
                io::ErrorKind::HostUnreachable => Port::Unreachable(error.to_string()),
                _ => Port::Foreign(error.to_string()),
            });
        }
        let io = timeout(limit, TcpStream::connect((bare(host), port)))
            .await
            .map_err(|_elapsed| Port::Unreachable(format!("no answer within {limit:?}")))?
            .map_err(|error| Port::Unreachable(error.to_string()))?;
        timeout(limit, self.dialer.connect(host, io))
            .await
            .map_err(|_elapsed| Port::Foreign(format!("no TLS handshake within {limit:?}")))?
            .map_err(|error| Port::Foreign(error.to_string()))
    }

    async fn probe(&self, host: &str, limit: Duration) -> Port {
        let io = match self.connect(host, limit).await {
            Ok(io) => io,
            Err(port) => return port,
        };
        let chain = io.peer_certificates();
        let Some(Ok(leaf)) = chain.first().map(|der| Certificate::parse(der)) else {
            return Port::Foreign("its certificate is invalid".to_owned());
        };
        if leaf.subject == leaf.issuer {
            return Port::Waiting(io);
        }
        let issuer = chain.get(1).and_then(|der| Certificate::parse(der).ok());
        let issuer = issuer.map(|issuer| base::hex(&issuer.serial));
        match self.verifier.still_trusts(host, chain) {
            Ok(()) if leaf.host() == Some(bare(host)) => Port::Enrolled(issuer),
            Ok(()) => Port::Foreign(format!("it has the certificate of {}", leaf.subject)),
            Err(error) => Port::Untrusted { issuer, reason: error.to_string() },
        }
    }

    async fn enrol(&self, host: &str, record: &Record, mut io: TlsIo) -> Result<(), Failure> {
        let refused = |reason: String| {
            let command = self.join_command(host, "");
            Failure::new(REFUSED, format!("cannot enrol {host}: {reason}. Run:\n    {command}"))
        };
        let failed = |reason: String| Failure::failed(format!("cannot enrol {host}: {reason}"));
        let opening = in_time(protocol::receive(&mut io)).await.map_err(|error| {
            refused(format!(
                "it rejected your certificate ({error}). Either it joined with the token of \
                 another cluster or from before a CA rotation, or its clock is wrong, or your \
                 certificate was revoked"
            ))
        })?;
        let application = match opening {
            Opening::Application(application) => application,
            Opening::Failed { error } => {
                return Err(failed(format!("its agent cannot request a certificate: {error}")));
            }
        };
        let verified = record.verify(host, &application, self.environment.clock.wall());
        verified.map_err(|rejection| refused(rejection.to_string()))?;
        let grant = self.sign(host, &application).map_err(|failure| failed(failure.text))?;
        let exchange = async {
            protocol::send(&mut io, &grant).await?;
            protocol::receive::<Receipt>(&mut io).await
        };
        let receipt = in_time(exchange).await.map_err(|error| failed(error.to_string()))?;
        if let Some(error) = receipt.error {
            return Err(failed(format!("it cannot install its certificates: {error}")));
        }
        self.close(host, None)?;
        let serving = async {
            loop {
                if let Port::Enrolled(issuer) = self.probe(host, CONNECT_MAX).await {
                    return self.close(host, issuer);
                }
                tokio::time::sleep(POLL).await;
            }
        };
        timeout(STEP_MAX, serving).await.map_err(|_elapsed| {
            Failure::failed(format!(
                "{host} is enrolled, but its agent does not answer; read the agent's log there"
            ))
        })?
    }

    fn store(&self) -> Result<Store, Failure> {
        let Environment { disk, clock, .. } = self.environment;
        Ok(Store::open(disk.clone(), &self.ledger.pki, &**clock)?)
    }

    fn sign(&self, host: &str, application: &Application) -> Result<Grant, Failure> {
        let store = self.store()?;
        let mut names = names_of_host(self.spec, host).unwrap_or_default();
        // A reinstalled host keeps the names from `pki issue --san`.
        names.extend(leaf(&store.issuer_file(host)).iter().flat_map(Certificate::names));
        let lifetime = self.spec.renewal.unwrap_or(tls::issuer::DEFAULT_LIFETIME);
        let mut revoked = match PendingRebuild::read(&store.dir, &*store.disk)? {
            Some(pending) => Vec::from_iter(pending.revoked),
            None => store.ledger()?.revoked_of_people(),
        };
        revoked.truncate(REVOKED_MAX);
        Ok(Grant {
            revoked,
            files: SecretFiles(HostFiles::of(&store.dir).read_all(&*store.disk, self.spec)?),
            issuer: store.sign_issuer(&application.request, host, &names)?,
            ca: store.trusted()?,
            lifetime_seconds: lifetime.as_secs(),
        })
    }

    fn close(&self, host: &str, issuer: Option<String>) -> Result<(), Failure> {
        let _lock = self.store()?;
        self.ledger.update(&*self.environment.disk, host, |record| {
            record.close();
            record.issuer = issuer;
        })
    }
}

async fn in_time<T>(step: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(STEP_MAX, step).await?
}
