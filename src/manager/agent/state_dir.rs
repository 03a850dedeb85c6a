//! The lock and the unix socket of the state directory. Only one agent at a time holds them.

use std::{
    io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use control::Control;
use disk::{Disk, DiskLock};
use nix::sys::signal::Signal;
use supervise::process::ProcessId;
use tokio::{
    net::{UnixListener, UnixStream},
    time::Instant,
};

use crate::{cluster::AgentContext, error::AgentError};

/// The name of the unix socket in the state directory.
pub const SOCKET: &str = "agent.sock";
const LOCK: &str = "lock";
/// Poll interval for a lock that another agent holds.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long to wait for the previous agent to exit.
const END_MAX: Duration = Duration::from_secs(20);
/// The same limit when it also stops its nodes, each within its `stop-timeout`.
const STOP_MAX: Duration = Duration::from_secs(600);
/// How long to wait for the previous agent to close the control log.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// Interval between checks for a disk that was mounted over the state directory.
const MOUNT_POLL: Duration = Duration::from_secs(1);

/// How to treat an agent that already holds the state directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Predecessor {
    /// Leave it running, and fail.
    Stays,
    /// Terminate it. Its nodes keep running.
    Ends,
    /// Terminate it and its nodes.
    StopsNodes,
}

/// Locks a state directory.
///
/// # Errors
/// Another agent keeps the lock, or the directory cannot be used.
pub(crate) async fn take(
    disk: &dyn Disk,
    state_dir: &Path,
    predecessor: Predecessor,
) -> Result<Box<dyn DiskLock>, AgentError> {
    let taken = || AgentError::Taken(state_dir.to_owned());
    let failed = |source| AgentError::StateDir { path: state_dir.to_owned(), source };
    let (signal, timeout) = match predecessor {
        Predecessor::Stays => (None, Duration::ZERO),
        Predecessor::Ends => (Some(Signal::SIGTERM), END_MAX),
        Predecessor::StopsNodes => (Some(Signal::SIGUSR1), STOP_MAX),
    };
    let deadline = Instant::now() + timeout;
    let mut reported = None;
    loop {
        match disk.lock(&state_dir.join(LOCK)) {
            Ok(lock) => return Ok(lock),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(source) => return Err(failed(source)),
        }
        let signal = signal.filter(|_| Instant::now() < deadline).ok_or_else(taken)?;
        // Signal each process once. Another agent may have taken the lock in the meantime.
        if let Some(agent) = running_agent(state_dir).await
            && reported.as_ref() != Some(&agent)
        {
            tracing::info!("sending {signal} to the running agent (pid {})", agent.pid);
            match agent.signal(signal) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(failed(error)),
                _ => reported = Some(agent),
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Ends the running agent, if any, but not its nodes. No agent starts while the lock is held.
pub async fn exclude_agent(
    disk: &dyn Disk,
    state_dir: &Path,
) -> Result<Box<dyn DiskLock>, AgentError> {
    let lock = take(disk, state_dir, Predecessor::Ends).await?;
    wait_for_control_log(disk, &state_dir.join("control")).await;
    Ok(lock)
}

/// Waits for an exiting agent to close the control log, which happens shortly after it releases the
/// state directory. After a timeout, opening the log reports the error.
pub(crate) async fn wait_for_control_log(disk: &dyn Disk, control_dir: &Path) {
    if !Control::is_in_use(disk, control_dir) {
        return;
    }
    tracing::info!("waiting for the previous agent to close the control log");
    let deadline = Instant::now() + CLOSE_MAX;
    while Control::is_in_use(disk, control_dir) && Instant::now() < deadline {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Ends the agent when its state directory is removed or replaced. The lock no longer keeps a
/// second agent out then, and both would supervise the same nodes.
///
/// An agent without a cluster restarts instead when another directory appears. If the directory is
/// on a disk that is mounted late, the agent has created an empty one below the mount point.
///
/// # Errors
/// [`AgentError::RestartRequired`] or [`AgentError::StateDirLost`]; it does not return otherwise.
pub(crate) async fn watch_identity(cluster: Arc<AgentContext>) -> Result<(), AgentError> {
    let state_dir = &cluster.host.settings.state_dir;
    let identity = |name| {
        let found = std::fs::metadata(state_dir.join(name));
        found.map(|found| (found.dev(), found.ino())).map_err(|error| error.kind())
    };
    let (control, lock) = (identity("control"), identity(LOCK));
    let is_replaced = |name, before| identity(name).is_ok_and(|now| Ok(now) != before);
    loop {
        tokio::time::sleep(cluster.cadence.pause(MOUNT_POLL)).await;
        if cluster.control.state().spec.is_none() && is_replaced("control", control) {
            tracing::warn!("{} was mounted or replaced; restarting to use it", state_dir.display());
            return Err(AgentError::RestartRequired);
        }
        let now = identity(LOCK);
        if now.is_ok() && now != lock || now == Err(io::ErrorKind::NotFound) {
            return Err(AgentError::StateDirLost(state_dir.clone()));
        }
    }
}

/// The process that listens on the socket, or `None` while an agent is still starting.
async fn running_agent(state_dir: &Path) -> Option<ProcessId> {
    let stream = UnixStream::connect(state_dir.join(SOCKET)).await.ok()?;
    ProcessId::of(stream.peer_cred().ok()?.pid()?).ok()
}

/// Binds the unix socket. The caller holds the lock, so an existing socket is stale. The new one
/// gets mode 0600 before it is renamed into place.
pub(crate) fn bind(disk: &dyn Disk, state_dir: &Path) -> Result<UnixListener, AgentError> {
    let path = state_dir.join(SOCKET);
    try_bind(&path, disk).map_err(|source| AgentError::Socket { path, source })
}

fn try_bind(path: &Path, disk: &dyn Disk) -> io::Result<UnixListener> {
    let draft: PathBuf = path.with_extension("new");
    if disk.exists(&draft)? {
        disk.remove_file(&draft)?;
    }
    let listener = UnixListener::bind(&draft)?;
    std::fs::set_permissions(&draft, std::fs::Permissions::from_mode(0o600))?;
    disk.rename(&draft, path)?;
    Ok(listener)
}
