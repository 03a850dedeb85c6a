//! Integrates with the init system: systemd notifications (readiness, status, watchdog), the pid
//! file, and stopping all nodes when the host shuts down.

mod nodes;

use std::{
    fs, io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::ErrorChain;
use disk::Disk;
use sd_notify::NotifyState;
use supervise::process::ProcessId;
use tokio::time::Duration;

use crate::cluster::{AgentContext, RECONCILER};

/// The shortest interval between checks of the nodes' state.
const NODES_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The longest interval between notifications.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);
/// World-readable, so that any user can query the service's status.
const PID_FILE_MODE: u32 = 0o644;

/// Notifies systemd. Does nothing unless the agent runs with `Type=notify`.
pub(crate) fn notify(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::debug!("systemd was not notified: {error}");
    }
}

/// Pings systemd's watchdog (`WatchdogSec=`) while the reconcile
/// loop is on time. If the loop is stuck, systemd restarts the agent; the nodes keep running.
pub(crate) async fn ping_watchdog(cluster: Arc<AgentContext>) {
    let poll_interval = poll_interval();
    let mut is_late = false;
    loop {
        let is_alive = !cluster.tasks.get(RECONCILER).is_stalled();
        if is_alive {
            notify(NotifyState::Watchdog);
        } else if !is_late {
            tracing::error!(
                "the reconcile loop is stuck; no longer sending watchdog notifications to systemd"
            );
        }
        is_late = !is_alive;
        tokio::time::sleep(cluster.cadence.pause(poll_interval)).await;
    }
}

/// The interval between notifications, which is well within the watchdog's limit.
pub(crate) fn poll_interval() -> Duration {
    sd_notify::watchdog_enabled()
        .map_or(POLL_INTERVAL_MAX, |limit| POLL_INTERVAL_MAX.min(limit / 3))
}

/// Publishes the nodes' state now, so that it precedes readiness. The future publishes each change.
pub(crate) fn report_nodes(
    cluster: Arc<AgentContext>,
    pid_file: Option<PathBuf>,
) -> impl Future<Output = ()> {
    let disk = cluster.host.settings.disk.clone();
    let mut reported = nodes::describe_all(&cluster);
    publish(&*disk, pid_file.as_deref(), &reported);
    async move {
        loop {
            let changed = nodes::next_change(&cluster);
            let lines = nodes::describe_all(&cluster);
            if lines != reported {
                publish(&*disk, pid_file.as_deref(), &lines);
                reported = lines;
            }
            let changed = tokio::time::timeout(cluster.cadence.pause(POLL_INTERVAL_MAX), changed);
            let earliest = tokio::time::sleep(NODES_POLL_INTERVAL);
            changed.await.unwrap_or_default();
            earliest.await;
        }
    }
}

/// Sends the lines to systemd, and writes them to `PID_FILE.nodes` for the init script.
fn publish(disk: &dyn Disk, pid_file: Option<&Path>, lines: &[String]) {
    let all = if lines.is_empty() { "no nodes on this host yet".into() } else { lines.join("; ") };
    notify(NotifyState::Status(&format!("agent up; {all}")));
    let Some(pid_file) = pid_file else { return };
    let path = PathBuf::from(format!("{}.nodes", pid_file.display()));
    let text = lines.iter().fold(format!("{}\n", std::process::id()), |all, it| all + it + "\n");
    if let Err(error) = write_public(disk, &path, &text) {
        tracing::warn!("cannot write {}: {}", path.display(), ErrorChain(&error));
        // Outdated lines would be worse than none.
        drop(disk.remove_file(&path));
    }
}

/// Stops all nodes of this host concurrently and waits for them. The desired state is unchanged, so
/// the next agent starts them again. This needs no quorum, so it works while the whole cluster
/// shuts down.
pub(crate) async fn drain(cluster: Arc<AgentContext>) {
    notify(NotifyState::Status("stopping the nodes of this host"));
    let spec = cluster.spec().ok().flatten();
    // An agent that has just started may not have found its nodes yet.
    cluster.host.supervise_nodes(spec.as_deref()).await;
    let nodes = cluster.host.nodes().into_iter();
    // Failures are logged, and those nodes keep running.
    drop(supervise::stop_together(nodes.map(|(name, node)| (name, node.supervisor))).await);
}

/// Writes the pid file. The second line holds the start time (clock ticks since boot) and the boot
/// ID, which distinguish this process from a later one with the same pid.
fn write_pid_file(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let pid = i32::try_from(std::process::id()).map_err(io::Error::other)?;
    let own = ProcessId::of(pid)?;
    let text = format!("{}\nstart={} boot={}\n", own.pid, own.start_ticks, own.boot);
    write_public(disk, path, &text)
}

fn write_public(disk: &dyn Disk, path: &Path, text: &str) -> io::Result<()> {
    disk::replace(disk, path, text.as_bytes())?;
    fs::set_permissions(path, fs::Permissions::from_mode(PID_FILE_MODE))
}

/// Writes the pid file if one is configured. A failure is only logged.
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
    fn a_pid_file_distinguishes_its_process_from_a_later_one() {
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
