//! Prepares this machine as a host of a cluster, and starts its agent, which then waits to
//! be enrolled. Every check precedes the first change, and every step can be repeated.

pub(super) mod config;
mod former;
mod location;
mod placement;
pub(super) mod sandbox;
pub mod system;

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use agent::{
    SOCKET,
    enrol::{Pending, Token},
};
use spec::{
    agent_file::{self, AgentFile},
    tls::{BUNDLE_FILE, HOSTS_DIR, bare},
};
use supervise::dirs::make_private;
use wire::agentpb::{HelloRequest, agent_client::AgentClient};

use self::{
    placement::Placement,
    system::{Service, cannot},
};
use crate::{
    environment::{CONFIG_DIR, Environment},
    outcome::{Failure, NO_AGENT, Outcome, REFUSED},
    session::Session,
};

/// How long the agent may take to answer after the service has started.
const START_MAX: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(50);

/// The cluster to join, and how to set up this host.
#[derive(Debug)]
pub struct JoinRequest {
    pub token: Token,
    /// The directory of `agent.toml`.
    pub config_dir: PathBuf,
    /// Do not install, enable or start the service.
    pub no_start: bool,
    /// Enrol again although this host is already enrolled.
    pub again: bool,
}

pub async fn join(join: JoinRequest, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let disk = &*environment.disk;
    let token = join.token;
    let Token { host, cluster, .. } = &token;
    let config = std::path::absolute(&join.config_dir)?.join("agent.toml");
    let before = system::read(&config)?;
    let current = before.as_deref().map(|text| follow_token(&config, text, &token, environment));
    let (text, file) = configuration(&config, current.as_deref(), &token)?;
    let certificates = token.setup.pki.join(HOSTS_DIR).join(bare(host));
    let pending = Pending::of(&file.state_dir);
    let was_waiting = pending.exists(disk).map_err(cannot("read", &file.state_dir))?;
    let is_former = has_other_ca(&certificates, &token)?;
    if is_former {
        former::check(&file, &certificates, &token, join.again)
            .map_err(|it| refused(&token, &it.to_string()))?;
    }
    file.allow.permits_cluster(cluster, host).map_err(|reason| refused(&token, &reason))?;
    let is_enrolled = has_certificate(&file)
        && !was_waiting
        && !join.again
        && !former::is_replaced(&certificates, &token);
    if !is_enrolled {
        check_expiry(&token, environment.clock.wall())?;
    }
    let service = (!join.no_start).then(|| Service::detect(&config)).transpose()?;
    let placement = service.map(|it| Placement::plan(it, &environment.manager)).transpose()?;

    if is_former {
        let archived = former::archive(&file, &certificates, session).await;
        archived.map_err(|obstacle| refused(&token, &obstacle.to_string()))?;
    }
    let account = token.setup.user.as_deref().map(system::ensure_user).transpose()?;
    system::make_certificate_dir(disk, &certificates, account.as_ref())?;
    make_private(disk, &file.state_dir).map_err(cannot("create", &file.state_dir))?;
    if !is_enrolled {
        // Before agent.toml, so that an agent never starts with neither token nor certificates.
        pending.store(disk, &token).map_err(cannot("store the token in", &file.state_dir))?;
    }
    let mut is_changed = before.as_ref() != Some(&text);
    if is_changed {
        system::write(disk, &config, &text, 0o644)?;
    }
    if service.is_some() || join.config_dir == Path::new(CONFIG_DIR) {
        is_changed |= system::select_config(disk, &config)?;
    }
    if service.is_some_and(|service| service != Service::Sysvinit)
        && let Some(text) = sandbox::drop_in(&token.setup.pki)
    {
        system::write(disk, Path::new(sandbox::DROP_IN), &text, 0o644)?;
    }
    if let Some(placement) = &placement {
        start(placement, is_changed || !is_enrolled, &file, session).await?;
    }
    if is_enrolled {
        session.line(&format!("{host} is already enrolled in cluster {cluster}; to replace its certificates, pass --again with a new token"));
    } else {
        session.line(&pending.describe(disk, environment.clock.wall()));
    }
    if service.is_none() && !is_enrolled {
        let command = format!("etcd-manager agent --config {}", config.display());
        session.line(&format!("The agent was not started. Start its service, or run `{command}`"));
    }
    Ok(Outcome::Done)
}

/// Starts or restarts the service, and waits for its agent.
async fn start(
    placement: &Placement,
    restart: bool,
    file: &AgentFile,
    session: &mut Session,
) -> Result<(), Failure> {
    let environment = &*session.environment();
    let (service, program, disk) = (placement.service, &placement.program, &*environment.disk);
    let has_moved = placement.apply(disk)?;
    if has_moved {
        session.line(&format!("the service now runs {program}; install upgrades there"));
    }
    let in_log = |failure: Failure| {
        Failure::new(failure.code, format!("{}; see {}", failure.text, service.log()))
    };
    service.start(restart || has_moved, program, disk).map_err(in_log)?;
    await_agent(file).await.map_err(in_log)?;
    for warning in service.warnings() {
        session.line(&format!("warning: {warning}"));
    }
    Ok(())
}

fn refused(token: &Token, reason: &str) -> Failure {
    let Token { host, cluster, .. } = token;
    Failure::new(REFUSED, format!("cannot join cluster {cluster} as {host}: {reason}"))
}

fn has_certificate(file: &AgentFile) -> bool {
    file.tls.as_ref().is_some_and(|tls| tls.certificate.exists())
}

/// Lets a host without a certificate take another cluster from the token and, if it is waiting to
/// be enrolled, another `[tls] dir`.
fn follow_token(config: &Path, text: &str, token: &Token, environment: &Environment) -> String {
    let parsed = (agent_file::parse(config, config, text), text.parse::<toml_edit::DocumentMut>());
    let (Ok((file, _)), Ok(mut document)) = parsed else { return text.to_owned() };
    if file.tls.is_none() || has_certificate(&file) {
        return text.to_owned();
    }
    if Pending::of(&file.state_dir).exists(&*environment.disk).unwrap_or(false) {
        document["tls"]["dir"] = toml_edit::value(token.setup.pki.to_string_lossy().as_ref());
    }
    if file.allow.cluster.is_some_and(|name| name != token.cluster) {
        document["allow"]["cluster"] = toml_edit::value(&token.cluster);
    }
    document.to_string()
}

/// The new text of `agent.toml` and its content, checked against the token and this machine.
fn configuration(
    config: &Path,
    before: Option<&str>,
    token: &Token,
) -> Result<(String, AgentFile), Failure> {
    let in_file = |reason: String| refused(token, &format!("{}: {reason}", config.display()));
    let text =
        config::agent_toml(before, token).map_err(|conflict| in_file(conflict.to_string()))?;
    let (file, _) = agent_file::parse(config, config, &text)?;
    let loaded = before.and_then(|text| agent_file::parse(config, config, text).ok());
    // Behind NAT the host's address is on no interface, and only the operator can vouch for it.
    if loaded.is_none() && !host::is_local(&token.host) {
        let reason = format!(
            "the token is for another host, because {} is not an address of this machine. Use \
             this machine's own token; `etcd-manager token HOST` on the workstation creates one",
            token.host
        );
        return Err(refused(token, &reason));
    }
    if file.listen.port() != token.port {
        return Err(in_file(format!("`listen` must have the cluster's port, {}", token.port)));
    }
    if !file.tls.as_ref().is_some_and(|tls| tls.key.starts_with(&token.setup.pki)) {
        let dir = token.setup.pki.display();
        return Err(in_file(format!("`dir` under [tls] must be {dir}, as in the spec")));
    }
    let single = config.with_file_name("cluster.toml");
    if loaded.is_none() && spec::state_dir(&single).is_ok_and(|dir| dir.join("control").exists()) {
        let reason = format!(
            "this machine runs the cluster in {0}. If that is no longer needed, run `service etcd \
             stop` and move {0} away",
            single.display()
        );
        return Err(refused(token, &reason));
    }
    Ok((text, file))
}

/// Whether the host has a CA bundle, and none of its CAs is in the token.
fn has_other_ca(dir: &Path, token: &Token) -> Result<bool, Failure> {
    let Some(bundle) = system::read(&dir.join(BUNDLE_FILE))? else { return Ok(false) };
    // During a rotation, the bundles need only have one CA in common.
    let known = tls::authority::fingerprints(&bundle);
    Ok(!tls::authority::fingerprints(&token.ca).iter().any(|ca| known.contains(ca)))
}

fn check_expiry(token: &Token, now: SystemTime) -> Result<(), Failure> {
    if now <= token.expires_at() {
        return Ok(());
    }
    let reason = format!(
        "the token expired at {}, and this machine's clock shows {}. Run `etcd-manager token {}` \
         on the workstation for a new one",
        tls::shown_time(token.expires_at()),
        tls::shown_time(now),
        bare(&token.host)
    );
    Err(refused(token, &reason))
}

/// Waits until the agent answers on its socket. A waiting agent binds that after its port.
async fn await_agent(file: &AgentFile) -> Result<(), Failure> {
    let answers = async {
        loop {
            if let Ok(channel) = client::on_socket(file.state_dir.join(SOCKET)).await
                && AgentClient::new(channel).hello(HelloRequest {}).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(POLL).await;
        }
    };
    let late = || Failure::new(NO_AGENT, "the service was started, but its agent does not answer");
    tokio::time::timeout(START_MAX, answers).await.map_err(|_elapsed| late())
}
