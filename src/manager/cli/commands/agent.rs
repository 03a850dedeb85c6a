//! `agent`: sets up logging and runs the agent in the foreground.

use std::{
    io::{self, IsTerminal, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use agent::{AgentError, AgentOptions, enrol::Pending};
use base::ErrorChain;
use clap::{ArgGroup, Args};
use disk::RealDisk;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use ops::{
    connect,
    environment::{CONFIG_DIR, Environment},
    outcome::{BAD_SPEC, FAILED, Failure, Outcome, TAKEN, UNREADABLE},
    reporter::Reporter,
};
use parking_lot::Mutex;
use spec::agent_file;
use supervise::{LogFile, RotatingLog, child};
use tracing::Level;
use tracing_subscriber::{
    filter::Targets, fmt::MakeWriter, layer::SubscriberExt, util::SubscriberInitExt,
};

use crate::{options::SpecOption, ui::Session};

/// The size at which the agent's log file is rotated.
const LOG_BYTES_MAX: u64 = 10 * 1024 * 1024;
const LOGS_KEPT: u32 = 3;
const WAIT_POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("configured").multiple(true))]
pub(crate) struct Agent {
    /// This host's agent.toml, for a cluster on several hosts (docs/agent-toml.md)
    #[arg(long, value_name = "FILE", conflicts_with_all = ["state_dir", "file"], group = "configured")]
    pub(crate) config: Option<PathBuf>,
    /// Choose the mode from the files in /etc/etcd-manager: agent.toml if it sets `host`, else
    /// cluster.toml. --config, --file and --state-dir take precedence
    #[arg(long, group = "configured")]
    auto: bool,
    #[command(flatten)]
    pub(crate) instead: Instead,
    /// Stop the agent that is using the state directory and take over; nodes keep running
    #[arg(long)]
    pub(crate) replace: bool,
    /// The agent's state directory [default: from the spec]
    #[arg(long, value_name = "DIR")]
    pub(crate) state_dir: Option<PathBuf>,
    /// Log to this file, rotated by size, instead of standard error
    #[arg(long, value_name = "FILE")]
    pub(crate) log_file: Option<PathBuf>,
    /// Write the process ID to this file once the agent has started
    #[arg(long, value_name = "FILE")]
    pub(crate) pid_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

/// The open file limit that nodes should have. Each connection uses one descriptor.
const FILES_MIN: u64 = 65_536;

/// Options that do something other than run an agent.
#[derive(Debug, Args)]
#[group(multiple = false)]
#[expect(clippy::struct_excessive_bools, reason = "each is an option of its own")]
pub(crate) struct Instead {
    /// Validate the --config file and its certificates, then exit
    #[arg(long, requires = "configured")]
    pub(crate) check: bool,
    /// Gracefully stop this host's nodes and any running agent; the next agent starts the nodes
    /// again
    #[arg(long, conflicts_with_all = ["replace", "pid_file"])]
    stop: bool,
    /// Wait until the running agent reports that this host's nodes serve clients, then exit
    #[arg(long, conflicts_with_all = ["replace", "pid_file"])]
    await_nodes: bool,
}

/// Waits until this host's nodes are healthy. The agent may start or restart meanwhile.
async fn await_nodes(state_dir: &Path) {
    loop {
        if let Some((mut agent, host)) = connect::agent_in(state_dir).await
            && let Ok(report) = connect::status(&mut agent).await
        {
            let members = report.members.iter();
            let mut own = members.filter(|it| host.is_empty() || it.host.as_ref() == Some(&host));
            if !report.members.is_empty() && own.all(host::MemberReport::is_healthy) {
                return;
            }
        }
        tokio::time::sleep(WAIT_POLL_INTERVAL).await;
    }
}

/// Returns the `agent.toml` to use, if any, and the spec file that applies without one.
fn files(agent: &Agent) -> Result<(Option<PathBuf>, PathBuf), Failure> {
    let is_explicit = agent.config.is_some()
        || agent.state_dir.is_some()
        || agent.spec.file != Path::new("cluster.toml");
    if !agent.auto || is_explicit {
        return Ok((agent.config.clone(), agent.spec.file.clone()));
    }
    let [config, spec] = ["agent.toml", "cluster.toml"].map(|it| Path::new(CONFIG_DIR).join(it));
    if agent_file::names_a_host(&config) {
        return Ok((Some(config), spec));
    }
    if spec.exists() {
        return Ok((None, spec));
    }
    if agent.instead.stop {
        return Err(Failure::new(BAD_SPEC, "nothing to stop: this host is not configured"));
    }
    let text = format!(
        "this host is not configured. For a cluster on several hosts, run `etcd-manager init` on \
         your workstation, then `etcd-manager apply --ssh root` there or `etcd-manager join` here. \
         For a cluster on this machine only, write {}",
        spec.display()
    );
    Err(Failure::new(BAD_SPEC, text))
}

pub(crate) async fn run(agent: &Agent, environment: &Environment) -> Result<Outcome, Failure> {
    let (config, spec_file) = files(agent)?;
    let config = config.as_deref();
    let loaded = config
        .filter(|_| !agent.instead.stop && !agent.instead.await_nodes)
        .map(agent_file::load)
        .transpose()?;
    let state_dir = match (&loaded, config, &agent.state_dir) {
        (Some((file, _)), ..) => file.state_dir.clone(),
        (None, Some(config), _) => agent_file::state_dir(config)?,
        (None, None, Some(dir)) => dir.clone(),
        (None, None, None) => spec::state_dir(&spec_file)?,
    };
    let state_dir: PathBuf = std::path::absolute(state_dir)?;
    if agent.instead.await_nodes {
        await_nodes(&state_dir).await;
        return Ok(Outcome::Done);
    }
    log_to(agent.log_file.as_deref())?;
    for warning in loaded.iter().flat_map(|(_, warnings)| warnings) {
        tracing::warn!("{warning}");
    }
    let options = AgentOptions {
        manager: environment.manager.clone(),
        state_dir,
        disk: environment.disk.clone(),
        clock: environment.clock.clone(),
        variables: environment.variables.clone(),
        pid_file: agent.pid_file.as_deref().map(std::path::absolute).transpose()?,
        file: loaded.map(|(file, _)| file),
        replaces: agent.replace,
    };
    let ended = if agent.instead.stop {
        agent::stop_nodes(options).await
    } else {
        raise_file_limit();
        agent::run(options).await
    };
    ended.map_err(|error| failure(&error, environment))?;
    Ok(Outcome::Done)
}

/// Raises the open file limit, which nodes inherit. The default may be 1024, and not every etcd
/// raises its own.
fn raise_file_limit() {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    if soft >= FILES_MIN
        || setrlimit(Resource::RLIMIT_NOFILE, FILES_MIN, hard.max(FILES_MIN)).is_ok()
    {
        return;
    }
    // Only root can raise the hard limit, and not in every container.
    let raised = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    let limit = if raised.is_ok() { hard } else { soft };
    tracing::info!("cannot raise the open file limit; nodes are limited to {limit} files");
}

fn failure(error: &AgentError, environment: &Environment) -> Failure {
    if matches!(error, AgentError::RestartRequired) {
        // Re-execute in place so that the PID stays the same. This returns only on failure.
        return child::become_again(&environment.manager).into();
    }
    let code = match error {
        AgentError::Taken(_) => TAKEN,
        AgentError::Control(_) => UNREADABLE,
        AgentError::StateDir { .. }
        | AgentError::NoSuchAddress { .. }
        | AgentError::Address { .. }
        | AgentError::Thread(_)
        | AgentError::Tls(_)
        | AgentError::WrongCertificate { .. }
        | AgentError::RestartRequired
        | AgentError::StateDirLost(_)
        | AgentError::NotStopped(_)
        | AgentError::TaskFailed { .. }
        | AgentError::Socket { .. } => FAILED,
    };
    Failure::new(code, ErrorChain(error).to_string())
}

/// Validates `agent.toml` and its certificates.
pub(crate) fn check(agent: &Agent, session: &mut Session) -> Result<Outcome, Failure> {
    let environment = &*session.environment();
    let (config, spec_file) = files(agent)?;
    let Some(config) = &config else {
        session.warnings(&spec::load(&spec_file)?.warnings);
        session.line(&format!("{} is valid", spec_file.display()));
        return Ok(Outcome::Done);
    };
    let (file, warnings) = agent_file::load(config)?;
    session.warnings(&warnings);
    let pending = Pending::of(&file.state_dir);
    if pending.exists(&*environment.disk).unwrap_or(false) {
        let waiting = pending.describe(&*environment.disk, environment.clock.wall());
        session.line(&format!("{} is valid; {waiting}", config.display()));
        return Ok(Outcome::Done);
    }
    agent::check_agent_file(&file, environment.clock.wall())
        .map_err(|error| Failure::failed(ErrorChain(&error).to_string()))?;
    session.line(&format!("{} is valid (host {})", config.display(), file.host));
    Ok(Outcome::Done)
}

fn log_to(file: Option<&Path>) -> Result<(), Failure> {
    // By default, a failed log write is reported on standard error, which panics if that write
    // fails too. On a full disk this would kill the task that logs.
    let builder = tracing_subscriber::fmt()
        .with_target(false)
        .with_max_level(Level::INFO)
        .log_internal_errors(false);
    // raft-rs logs its internal structures at INFO.
    let levels = Targets::new().with_default(Level::INFO).with_target("raft", Level::WARN);
    let Some(path) = file else {
        builder
            .with_ansi(io::stderr().is_terminal())
            .with_writer(io::stderr)
            .finish()
            .with(levels)
            .init();
        return Ok(());
    };
    let path = std::path::absolute(path)?;
    let settings = LogFile { path, max_bytes: LOG_BYTES_MAX, keep: LOGS_KEPT };
    let log = RotatingLog::open(&RealDisk, settings)?;
    builder
        .with_ansi(false)
        .with_writer(Shared(Arc::new(Mutex::new(log))))
        .finish()
        .with(levels)
        .init();
    Ok(())
}

/// The log file, shared between threads.
#[derive(Clone)]
struct Shared(Arc<Mutex<RotatingLog<'static>>>);

impl Write for Shared {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().append(bytes)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Shared {
    type Writer = Self;

    fn make_writer(&'a self) -> Self::Writer {
        self.clone()
    }
}
