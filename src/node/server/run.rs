//! The lifecycle of a member's process: bind the ports, start, open the client port once the member
//! is published, wait, and shut down.

mod client_list;
mod listeners;
mod ports;
mod signals;
mod starting;
mod tls;

use std::sync::Arc;

use base::{Clock, ErrorChain, SystemClock};
use disk::RealDisk;
use nix::sys::{
    mman::{MlockAllFlags, mlockall},
    signal::Signal,
};
use peer::fetch::Fetcher;
use port::admission::{self, Shares, TooFewDescriptors};
use tokio::{
    runtime::{Handle, Runtime},
    sync::watch,
};

pub use self::{listeners::ListenError, signals::Signals};
use self::{listeners::Listeners, ports::Ports, tls::Tls};
use crate::{
    config::{ClientPort, Config},
    managed::Forbidden,
    server::{
        InitialCheckError, Metrics, Server, Settings, StartError, StopReason, check_initial_hash,
        connector,
    },
    startup::{self, Started, StartupError, Surroundings},
};

/// Why a member's process exits.
#[derive(Debug)]
pub enum Ended {
    /// It shut down cleanly after a signal.
    Signal(Signal),
    /// It was removed from the cluster. Exit status 0, as in etcd.
    Removed,
    /// Continuing could have lost data. Exit status 1.
    Failed(String),
}

/// Why a member failed to start.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    #[error("cannot start the runtime")]
    Runtime(#[source] std::io::Error),
    /// A certificate, key or bundle cannot be used.
    #[error(transparent)]
    Tls(#[from] ::tls::TlsError),
    /// `--experimental-memory-mlock` asks for more than the system allows.
    #[error("cannot lock memory for --experimental-memory-mlock (check `ulimit -l`)")]
    LockMemory(#[source] nix::Error),
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error(transparent)]
    Descriptors(#[from] TooFewDescriptors),
    #[error(transparent)]
    Startup(#[from] StartupError),
    #[error("checkInitialHashKV failed")]
    Corrupt(#[from] InitialCheckError),
    #[error(transparent)]
    Server(#[from] StartError),
}

impl RunError {
    /// Returns the exit status: 1 as in etcd, unless the member record forbids running the
    /// directory.
    #[must_use]
    pub const fn exit(&self) -> u8 {
        match self.forbidden() {
            Some(forbidden) => forbidden.exit(),
            None => 1,
        }
    }

    const fn forbidden(&self) -> Option<&Forbidden> {
        match self {
            Self::Startup(StartupError::Forbidden(forbidden))
            | Self::Server(StartError::Forbidden(forbidden)) => Some(forbidden),
            _ => None,
        }
    }
}

/// Runs a member on its own runtimes until it stops. `notes` are warnings about the settings.
///
/// # Errors
/// See [`RunError`].
pub fn run(config: &Config, notes: &[String], signals: &Signals) -> Result<Ended, RunError> {
    announce(config, notes);
    // Client requests may occupy all client workers, so raft's messages get their own runtime.
    let clients = runtime("clients", config.settings.client_workers())?;
    let member = runtime("member", 1)?;
    let ended = member.block_on(async {
        tokio::select! {
            ended = live(config, signals, clients.handle()) => ended,
            signal = signals.received_before_start() => Ok(Ended::Signal(signal)),
        }
    });
    for runtime in [clients, member] {
        runtime.shutdown_timeout(std::time::Duration::from_secs(1));
    }
    if let Err(error) = &ended {
        tracing::error!(error = describe(error), "failed to start the member");
    }
    ended
}

fn announce(config: &Config, notes: &[String]) {
    tracing::info!(
        etcd_version = config.settings.etcd_version.map(base::versions::NodeVersion::full),
        etcd_node_version = env!("CARGO_PKG_VERSION"),
        name = config.settings.name,
        data_dir = %config.data_dir.display(),
        wal_dir = %config.wal_dir.display(),
        listen_peer_urls = config.listen.peer.join(","),
        listen_client_urls = config.listen.client.join(","),
        initial_cluster = %config.cluster,
        initial_cluster_token = config.cluster.token,
        pre_vote = config.election.pre_vote,
        client_workers = config.settings.client_workers(),
        "starting an etcd-node"
    );
    for note in notes {
        tracing::warn!("{note}");
    }
    if !config.sync {
        tracing::warn!("--unsafe-no-fsync: a crash of this machine loses acknowledged writes");
    }
    warn_of_open_dir(&config.data_dir);
}

/// Warns if the data directory's mode is not 700, which etcd expects. The mode is not changed.
fn warn_of_open_dir(dir: &std::path::Path) {
    use std::os::unix::fs::PermissionsExt;
    let Ok(found) = std::fs::metadata(dir) else { return };
    let mode = found.permissions().mode() & 0o777;
    if mode != 0o700 {
        let mode = format!("{mode:03o}");
        tracing::warn!(dir = %dir.display(), mode, "the data directory should have mode 700");
    }
}

/// Maximum blocking threads, for hashes, snapshots, defragmentation, large reads and DNS lookups.
const BLOCKING_MAX: usize = 32;

fn runtime(name: &str, workers: usize) -> Result<Runtime, RunError> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .max_blocking_threads(BLOCKING_MAX)
        .thread_name(name)
        .enable_all()
        .build()
        .map_err(RunError::Runtime)
}

async fn live(config: &Config, signals: &Signals, clients: &Handle) -> Result<Ended, RunError> {
    if config.before.lock_memory {
        // Lock pages only once they are touched, so that reserved thread stacks use no memory.
        let on_fault = MlockAllFlags::from_bits_retain(libc::MCL_ONFAULT);
        let flags = MlockAllFlags::MCL_CURRENT | MlockAllFlags::MCL_FUTURE | on_fault;
        mlockall(flags).map_err(RunError::LockMemory)?;
    }
    let tls = Tls::prepare(config, &RealDisk, &SystemClock)?;
    let mut config = config.clone();
    config.settings.peer_tls = tls.dialer.clone();
    let Shares { clients: limits, lease_requests } =
        admission::shares_of_machine(config.client_port.memory_bytes)?;
    config.settings.lease_requests = lease_requests;
    let memory = base::shown_bytes(u64::try_from(limits.bytes).unwrap_or(u64::MAX));
    tracing::info!(connections = limits.connections, memory, "limits of all clients together");
    let listeners = Listeners::bind(&config.listen, &tls)?;
    let ports = Ports::bind(listeners, limits, clients, config.settings.peer_timeouts);
    let ended = live_on(&config, signals, &ports).await;
    ports.close().await;
    ended
}

async fn live_on(config: &Config, signals: &Signals, ports: &Ports) -> Result<Ended, RunError> {
    let (store_failed, store) = watch::channel(None);
    let around = surroundings(config, store_failed);
    let started = match startup::start(config, &around).await {
        Err(StartupError::Removed(_)) => return Ok(removed()),
        started => started?,
    };
    if config.before.initial_corrupt_check {
        check_initial_hash(&started.parts, &around.fetcher).await?;
    }
    let Started { parts, lock } = started;
    // A store installed from a leader's snapshot gets the same hooks as the first one.
    let backend = startup::store_options(config, &around);
    let server = Server::start(Settings { backend, ..config.settings.clone() }, parts)?;
    signals.handle_from_now_on();
    ports.serve_peers(&server);
    let ended = wait(&server, ports, &config.client_port, signals, store).await;
    let reason = match &ended {
        Ended::Signal(signal) => {
            tracing::info!(signal = signal.as_str(), "received signal; shutting down");
            StopReason::Requested
        }
        Ended::Removed => StopReason::Removed,
        Ended::Failed(text) => {
            tracing::error!(
                reason = text,
                "stopping after a failure; acknowledged writes are in the log"
            );
            StopReason::Failed(text.clone())
        }
    };
    if reason == StopReason::Requested {
        tokio::select! {
            () = wind_down(&server, ports) => {}
            () = signals.repeated() => tracing::info!("received another signal: not waiting for other members"),
        }
    }
    let is_clean = reason == StopReason::Requested;
    server.shut_down(reason).await;
    if is_clean {
        startup::note_clean_stop(config, &*around.disk);
    }
    drop(lock);
    Ok(ended)
}

/// Transfers the leadership, and finishes pending client requests while a quorum is connected.
async fn wind_down(server: &Server, ports: &Ports) {
    server.hand_over().await;
    server.end_streams();
    tokio::select! {
        () = ports.close_to_clients() => {}
        () = server.quorum_lost() => tracing::info!("no quorum is connected: not waiting for active requests"),
    }
}

fn surroundings(config: &Config, store_failed: watch::Sender<Option<String>>) -> Surroundings {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    Surroundings {
        disk: Arc::new(RealDisk),
        clock,
        fetcher: Fetcher::new(connector(&config.settings)),
        metrics: Metrics::default(),
        on_store_failure: Arc::new(move |reason| {
            store_failed.send_replace(Some(format!("the store failed: {reason}")));
        }),
    }
}

/// Opens the client port once the member is ready, and waits for a reason to stop.
async fn wait(
    server: &Arc<Server>,
    ports: &Ports,
    settings: &ClientPort,
    signals: &Signals,
    mut store: watch::Receiver<Option<String>>,
) -> Ended {
    let mut ready = server.ready();
    let opened = async {
        if ready.wait_for(|ready| *ready).await.is_ok() {
            ports.serve_clients(server, settings);
            tracing::info!("ready to serve client requests");
            if let Err(error) = sd_notify::notify(&[sd_notify::NotifyState::Ready]) {
                tracing::warn!(%error, "cannot notify systemd that this member is ready");
            }
        }
        std::future::pending::<()>().await;
    };
    let store = async {
        match store.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => std::future::pending().await,
        }
    };
    tokio::select! {
        () = opened => Ended::Failed("the wait for the publication ended".to_owned()),
        signal = signals.received() => Ended::Signal(signal),
        reason = store => Ended::Failed(reason),
        reason = server.stopping() => match reason {
            StopReason::Removed => removed(),
            StopReason::Failed(text) => Ended::Failed(text),
            StopReason::Requested => Ended::Failed("the server stopped unexpectedly".to_owned()),
        },
    }
}

fn removed() -> Ended {
    tracing::warn!(
        error = "the member has been permanently removed from the cluster",
        "server error"
    );
    tracing::warn!("data-dir used by this member must be removed");
    Ended::Removed
}

/// Formats an error of [`run`] for the log and the terminal.
#[must_use]
pub fn describe(error: &RunError) -> String {
    match error.forbidden() {
        Some(forbidden) => format!("{}: {}", forbidden.code(), ErrorChain(error)),
        None => ErrorChain(error).to_string(),
    }
}
