//! The steps of `eject` that the `probe` command runs on a host. Each can be repeated.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use base::{ErrorChain, versions::Program};
use client::ClientOptions;
use host::ejected;
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};
use spec::{AuthSpec, agent_file};
use supervise::{
    child::{self, Account},
    process::{ProcessId, data_dir_owner},
};
use tls::issuer::{self, ISSUER_FILE, ISSUER_KEY_FILE, NODE_KEYS};

use super::{PlainMember, Plan, directory, record};
use crate::{
    connect,
    environment::{CONFIG_DIR, Environment},
    host_files::write_file,
    outcome::Failure,
    provision::{
        join::system::{self, cannot},
        uninstall,
    },
};

const VERSION_MAX: Duration = Duration::from_secs(20);
const STOP_MAX: Duration = Duration::from_secs(60);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct EjectRequest {
    pub(crate) plan: Plan,
    pub(crate) host: String,
    pub(crate) action: Action,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Action {
    /// Changes nothing.
    Check,
    /// Writes the environment files and certificates, which nothing uses yet.
    Stage,
    /// Installs the units. The processes keep running.
    Install,
    /// Changes nothing. Only its answer has the members' health.
    Observe,
    /// Stops this member's process and starts its unit.
    Restart(String),
}

/// Who runs a member.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// It has no plain unit.
    #[default]
    Managed,
    /// It has a unit, but still runs in its earlier process.
    Pending,
    /// It has a unit, and no process.
    Down,
    /// Its unit runs it.
    Plain,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct MemberState {
    pub(crate) name: String,
    pub(crate) host: String,
    pub(crate) unit: String,
    pub(crate) phase: Phase,
    /// Why a linearizable read through it fails.
    pub(crate) fault: Option<String>,
    pub(crate) is_leader: bool,
    /// When the first of its certificates expires.
    pub(crate) expires: Option<String>,
}

/// Returns the state of this host's members after the action.
pub(crate) async fn perform(
    request: &EjectRequest,
    environment: &Environment,
) -> Result<Vec<MemberState>, Failure> {
    let EjectRequest { plan, host, action } = request;
    let config = Path::new(CONFIG_DIR).join("agent.toml");
    let loaded =
        agent_file::names_a_host(&config).then(|| agent_file::load(&config)).transpose()?;
    let file = loaded.map(|(file, _)| file);
    let state_dir = file.as_ref().map_or(&plan.state_dir, |file| &file.state_dir);
    let members = plan.members_on(host);
    if *action == Action::Check {
        Box::pin(check_host(plan, state_dir)).await?;
    }
    let mut states = Vec::new();
    for &member in &members {
        let name = &member.name;
        let unit = ejected::unit_of(&member.paths.data_dir)
            .or_else(|| ejected::choose_name(state_dir, name, members.len() == 1))
            .ok_or_else(|| {
                Failure::failed(format!("etcd-{name}.service already exists. Rename that unit"))
            })?;
        let mut state = MemberState::default();
        match action {
            Action::Check => {
                let removed = file.as_ref().map_or_default(uninstall::removed_dirs);
                check_member(plan, member, &removed)?;
            }
            Action::Stage => Box::pin(stage(plan, member, environment)).await?,
            Action::Install => {
                let text = plan.unit_text(member);
                ejected::install(&*environment.disk, state_dir, name, &unit, &text)
                    .map_err(cannot("install", Path::new(&unit)))?;
            }
            Action::Observe => match Box::pin(leads(plan, member)).await {
                Ok(is_leader) => state.is_leader = is_leader,
                Err(fault) => state.fault = Some(fault),
            },
            Action::Restart(node) if node == name => restart(member, &unit).await?,
            Action::Restart(_) => {}
        }
        let first = host::first_certificate_to_expire(&member.launch, environment.clock.wall());
        let (phase, expires) = (phase(member)?, first.and_then(|it| it.expires));
        let (name, host) = (name.clone(), host.clone());
        states.push(MemberState { name, host, unit, phase, expires, ..state });
    }
    Ok(states)
}

fn phase(member: &PlainMember) -> io::Result<Phase> {
    let Some(unit) = ejected::unit_of(&member.paths.data_dir) else { return Ok(Phase::Managed) };
    let Some(owner) = data_dir_owner(&member.paths.data_dir) else { return Ok(Phase::Down) };
    Ok(if ejected::runs(&unit, owner.pid)? { Phase::Plain } else { Phase::Pending })
}

async fn check_host(plan: &Plan, state_dir: &Path) -> Result<(), Failure> {
    if !Path::new("/run/systemd/system").is_dir() {
        return Err(Failure::failed("it does not run systemd, which an ejected member needs"));
    }
    let Some((mut agent, _)) = connect::agent_in(state_dir).await else {
        return Err(Failure::failed(format!(
            "no agent runs in {}. Start it, or use `eject --write`",
            state_dir.display()
        )));
    };
    if connect::status(&mut agent).await?.uuid.as_ref() != Some(&plan.uuid) {
        return Err(Failure::failed(
            "its default agent manages another cluster. Use `eject --write`",
        ));
    }
    Ok(())
}

/// `removed` are the directories that `uninstall` deletes or renames.
fn check_member(plan: &Plan, member: &PlainMember, removed: &[PathBuf]) -> Result<(), Failure> {
    if !member.paths.data_dir.join("member").is_dir() {
        return Err(Failure::failed(format!(
            "{} has no data in {}. Run `etcd-manager status` for the next step",
            member.name,
            member.paths.data_dir.display()
        )));
    }
    let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
    let used = member.variables().into_values().map(PathBuf::from);
    for path in used.chain([member.launch.binary.clone()]) {
        if removed.iter().any(|dir| path.starts_with(dir) || real(&path).starts_with(real(dir))) {
            return Err(Failure::failed(format!(
                "{} uses {}, which `uninstall` would remove. Choose another path in the spec, and run `etcd-manager apply`",
                member.name,
                path.display()
            )));
        }
    }
    let pki = member.managed.as_ref().map(|_| plan.pki());
    let taken = pki.into_iter().chain([plan.environment_path(member)]).find(|it| it.exists());
    match taken.filter(|_| !record(&plan.cluster).exists()) {
        Some(path) => {
            Err(Failure::failed(format!("{} already exists. Move it away", path.display())))
        }
        None => Ok(()),
    }
}

async fn stage(
    plan: &Plan,
    member: &PlainMember,
    environment: &Environment,
) -> Result<(), Failure> {
    let (disk, binary) = (&*environment.disk, &member.launch.binary);
    let account = member.launch.user.as_deref().map(Account::find).transpose()?;
    let version = child::version_text(binary, account.clone(), VERSION_MAX).await;
    let program = Program::from_version_output(&version.map_err(cannot("run", binary))?);
    let program = program.filter(|it| !it.is_ours).ok_or_else(|| {
        Failure::failed(format!("{} is not stock etcd. Put that binary back", binary.display()))
    })?;
    // Unlike the disk's method, this lets the member's user enter the directories.
    let dir = directory(&plan.cluster);
    fs::create_dir_all(&dir).map_err(cannot("create", &dir))?;
    let json = serde_json::to_vec(plan).map_err(io::Error::other)?;
    write_file(disk, &record(&plan.cluster), &json)?;
    write_file(disk, &plan.environment_path(member), member.environment_text(program).as_bytes())?;
    // A member that has a unit may be reading its certificates.
    let is_unused = ejected::unit_of(&member.paths.data_dir).is_none();
    if let Some(managed) = member.managed.as_ref().filter(|_| is_unused) {
        let pki = plan.pki();
        let issued = certificates(member, managed, &pki, environment);
        issued.and_then(|()| share(&pki, account.as_ref())).map_err(cannot("prepare", &pki))?;
    }
    dir.ancestors().try_for_each(|dir| disk.sync_dir(dir).map_err(cannot("sync", dir)))
}

/// Copies the host's certificates. If it has an issuer, replaces the copies by ones for a year.
fn certificates(
    member: &PlainMember,
    managed: &Path,
    pki: &Path,
    environment: &Environment,
) -> io::Result<()> {
    let disk = &*environment.disk;
    let copy = |name: &Path| {
        disk::replace(disk, &pki.join(name), &disk::read_small(managed.join(name))?)?;
        let mode = if name.to_string_lossy().ends_with("-key.pem") { 0o600 } else { 0o644 };
        fs::set_permissions(pki.join(name), Permissions::from_mode(mode))?;
        fs::File::open(pki.join(name))?.sync_all()
    };
    fs::create_dir_all(pki)?;
    member.certificate_files(pki).into_iter().try_for_each(copy)?;
    if !managed.join(ISSUER_FILE).exists() {
        return Ok(());
    }
    [ISSUER_FILE, ISSUER_KEY_FILE].map(Path::new).into_iter().try_for_each(copy)?;
    issuer::renew(disk, pki, Some(tls::authority::LEAF_LIFETIME), environment.clock.wall())
        .map_err(|error| io::Error::other(ErrorChain(&error).to_string()))?;
    let unneeded = [ISSUER_KEY_FILE, ISSUER_FILE, "agent-key.pem", "agent.pem"];
    unneeded.into_iter().try_for_each(|name| disk.remove_file(&pki.join(name)))
}

/// Gives the member's keys to its user.
fn share(pki: &Path, account: Option<&Account>) -> io::Result<()> {
    let Some(account) = account else { return Ok(()) };
    for key in NODE_KEYS.map(|name| pki.join(name)) {
        account.chown(&key)?;
        fs::File::open(&key)?.sync_all()?;
        if let Some(dir) = account.obstacles(&key)?.first() {
            let dir = dir.display();
            let text = format!("the member's user cannot enter {dir}. Run `chmod a+x {dir}`");
            return Err(io::Error::other(text));
        }
    }
    Ok(())
}

/// Whether a healthy member is the leader.
async fn leads(plan: &Plan, member: &PlainMember) -> Result<bool, String> {
    let auth = plan.login.clone().map(|(user, password_file)| AuthSpec { user, password_file });
    let launches = std::slice::from_ref(&member.launch);
    let clients = host::member_clients(launches, auth.as_ref(), ClientOptions::default());
    let client = clients.map_err(|it| it.to_string())?.pop().ok_or("it has no TCP client URL")?;
    client.health().await.map_err(|it| it.to_string())?;
    let status = client.status().await.map_err(|it| it.to_string())?;
    Ok(status.leader == Some(status.member))
}

async fn restart(member: &PlainMember, unit: &str) -> Result<(), Failure> {
    if matches!(phase(member)?, Phase::Managed | Phase::Plain) {
        return Ok(());
    }
    if let Some(owner) = data_dir_owner(&member.paths.data_dir) {
        let process = ProcessId::of(owner.pid)?;
        // On SIGTERM, a leader first transfers its leadership.
        if !stops(&process, Signal::SIGTERM).await? && !stops(&process, Signal::SIGKILL).await? {
            return Err(Failure::failed(format!("{owner} does not stop. Check the host's disks")));
        }
    }
    // The unit may still be active from the time when it stood for the agent.
    system::run(&["systemctl", "--no-block", "restart", unit])
}

async fn stops(process: &ProcessId, signal: Signal) -> io::Result<bool> {
    process.signal(signal)?;
    let deadline = tokio::time::Instant::now() + STOP_MAX;
    while process.is_alive()? {
        if tokio::time::Instant::now() >= deadline {
            return Ok(false);
        }
        tokio::time::sleep(STOP_POLL_INTERVAL).await;
    }
    Ok(true)
}
