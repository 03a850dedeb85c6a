//! What the agent and the host's init system tell each other: readiness, the nodes' state, signs of
//! life, the end, a pid file, and the signal by which the host's nodes are stopped.

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::ErrorChain;
use disk::Disk;
use sd_notify::NotifyState;
use supervise::{NodeState, Phase, process::ProcessId};
use tokio::time::{Duration, Instant};

use crate::cluster::Cluster;

/// Longest pause between two looks at what there is to tell.
const PACE_MAX: Duration = Duration::from_secs(2);
/// Also for who asks for the service's status and is not root.
const PID_FILE_MODE: u32 = 0o644;

/// Tells systemd, if it started this agent with `Type=notify`; elsewhere does nothing.
pub(crate) fn tell(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!("systemd was not notified: {error}");
    }
}

/// Tells systemd the nodes' state as it changes, and gives the signs of life that `WatchdogSec=`
/// asks for: only while the reconcile loop begins its rounds in time. A loop that hangs is so killed
/// and started again by systemd; the nodes run on.
pub(crate) async fn report(cluster: Arc<Cluster>) {
    let limit = sd_notify::watchdog_enabled();
    let pace = limit.map_or(PACE_MAX, |limit| PACE_MAX.min(limit / 3));
    let mut said = String::new();
    let mut is_late = false;
    loop {
        let is_alive = cluster.watchdog.is_in_time(Instant::now());
        if is_alive {
            tell(NotifyState::Watchdog);
        } else if !is_late {
            tracing::error!(
                "the reconcile loop is stuck; no longer sending watchdog notifications to systemd"
            );
        }
        is_late = !is_alive;
        let states = cluster.host.nodes().into_iter();
        let text = status(states.map(|(name, node)| (name, node.state.borrow().clone())));
        if text != said {
            tell(NotifyState::Status(&text));
            said = text;
        }
        tokio::time::sleep(pace).await;
    }
}

fn status(nodes: impl Iterator<Item = (String, NodeState)>) -> String {
    let each: Vec<String> =
        nodes.map(|(name, state)| format!("{name} {}", word(&state.phase))).collect();
    if each.is_empty() {
        return "agent up; no nodes on this host yet".to_owned();
    }
    format!("agent up; {}", each.join(", "))
}

fn word(phase: &Phase) -> String {
    match phase {
        Phase::Stopped => "is down".to_owned(),
        Phase::Running(run) => format!("runs (pid {})", run.process.pid),
        Phase::Stopping(run) => format!("is stopping (pid {})", run.process.pid),
        Phase::BackingOff { .. } => "exited and will be restarted".to_owned(),
        Phase::Held => "exited and will not be restarted (see `etcd-manager status`)".to_owned(),
        Phase::Foreign { owner } => format!("is blocked by {owner}"),
        Phase::Unknown { reason } => format!("is in an unknown state: {reason}"),
    }
}

/// Stops the nodes of this host, all at once, and returns when they have ended. What is wanted stays
/// as it is: the next agent starts them. It needs nobody's agreement, so it works while a whole
/// cluster is shut down.
pub(crate) async fn drain(cluster: Arc<Cluster>) {
    tell(NotifyState::Status("stopping the nodes of this host"));
    let spec = cluster.spec().ok().flatten();
    // An agent that has just been started may not have looked yet.
    cluster.host.supervise_nodes(spec.as_deref()).await;
    let nodes = cluster.host.nodes().into_iter();
    // Those that were not stopped are in the log, and run on.
    drop(supervise::stop_together(nodes.map(|(name, node)| (name, node.supervisor))).await);
}

/// Writes the pid file: the pid, and on a second line its start (clock ticks since boot) and the
/// boot, by which a reader tells this process from a later one with the same pid. Everybody may read it.
///
/// # Errors
/// The system's.
fn write_pid_file(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let pid = i32::try_from(std::process::id()).map_err(io::Error::other)?;
    let own = ProcessId::of(pid)?;
    let text = format!("{}\nstart={} boot={}\n", own.pid, own.start_ticks, own.boot);
    disk::replace(disk, path, text.as_bytes())?;
    fs::set_permissions(path, fs::Permissions::from_mode(PID_FILE_MODE))
}

/// As [`write_pid_file`], where one is wanted; a failure is told, and is no reason to end.
pub(crate) fn leave_pid_file(disk: &dyn Disk, path: Option<&PathBuf>) {
    let Some(path) = path else { return };
    if let Err(error) = write_pid_file(disk, path) {
        tracing::error!("cannot write the pid file {}: {}", path.display(), ErrorChain(&error));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_names_each_node() {
        let state = |phase| NodeState {
            phase,
            restarts: 0,
            last_end: None,
            obstacle: None,
            is_looked_at: true,
        };
        let nodes =
            [("n1".to_owned(), state(Phase::Stopped)), ("n2".to_owned(), state(Phase::Held))];
        assert_eq!(
            status(nodes.into_iter()),
            "agent up; n1 is down, n2 exited and will not be restarted (see `etcd-manager status`)"
        );
        assert_eq!(status(std::iter::empty()), "agent up; no nodes on this host yet");
    }

    #[test]
    fn a_pid_file_tells_its_process_from_a_later_one() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("agent.pid");
        write_pid_file(&disk::RealDisk, &path).unwrap();
        let text = fs::read_to_string(&path).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], std::process::id().to_string());
        let own = ProcessId::of(lines[0].parse().unwrap()).unwrap();
        assert_eq!(lines[1], format!("start={} boot={}", own.start_ticks, own.boot));
    }
}
