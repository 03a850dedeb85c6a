//! Stops all nodes of a host when its service is stopped, whether or not an agent is supervising
//! them.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::Clock;
use disk::Disk;
use tokio::{sync::mpsc, task::JoinSet};

use crate::{
    policy::{RestartPolicy, RestartRefusal},
    process::data_dir_owner,
    record::{NodeDir, Record, ShimConfig},
    restarts::RestartLimits,
    state::{Phase, left_behind},
    supervisor::{RecordedRuns, Supervisor, SupervisorContext},
};

/// A policy that never restarts anything.
pub(crate) struct StopOnly;

impl RestartPolicy for StopOnly {
    fn limits(&self) -> RestartLimits {
        RestartLimits::default()
    }

    fn restart_config(&self, _last: &ShimConfig) -> Result<ShimConfig, RestartRefusal> {
        Err("the host's service is stopping".into())
    }

    fn is_desired(&self, _node: &str) -> bool {
        false
    }

    fn is_data_missing(&self, _: &ShimConfig) -> bool {
        false
    }

    fn is_adopted(&self) -> bool {
        false
    }
}

/// A node that could not be stopped.
#[derive(Debug, thiserror::Error)]
#[error("{node}: {reason}")]
pub struct StopFailure {
    pub node: String,
    pub reason: String,
}

/// Stops the nodes concurrently, each within its own stop timeout, and returns the failures.
pub async fn stop_together(
    nodes: impl IntoIterator<Item = (String, Supervisor)>,
) -> Vec<StopFailure> {
    let mut stopping = JoinSet::new();
    for (name, supervisor) in nodes {
        stopping.spawn(async move {
            match supervisor.stop().await {
                Ok(()) => {
                    tracing::info!("{name}: stopped because the host's service is stopping");
                    None
                }
                Err(reason) => {
                    tracing::error!("cannot stop {name}: {reason}");
                    Some(StopFailure { node: name, reason: reason.to_string() })
                }
            }
        });
    }
    stopping.join_all().await.into_iter().flatten().collect()
}

/// Marks all nodes of a state directory as released: they keep running, and the manager no longer
/// stops them.
pub fn leave_all(state_dir: &Path, disk: &dyn Disk) -> io::Result<()> {
    node_dirs(state_dir, disk)?.iter().try_for_each(|(_, dir)| dir.leave(disk))
}

fn node_dirs(state_dir: &Path, disk: &dyn Disk) -> io::Result<Vec<(String, NodeDir)>> {
    let items = match disk.list(&NodeDir::all(state_dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        items => items?,
    };
    let dirs = items.into_iter().filter(|item| item.is_dir);
    Ok(dirs.map(|item| (item.name, NodeDir::at(item.path))).collect())
}

/// Stops the nodes that an agent left running, and returns a message for each failure. Uses only
/// the node records, because the agent's control state may be corrupt or its disk full.
///
/// # Errors
/// The state directory cannot be listed. Nothing was stopped.
pub async fn stop_left(
    state_dir: &Path,
    manager: PathBuf,
    disk: Arc<dyn Disk>,
    clock: Arc<dyn Clock>,
) -> io::Result<Vec<String>> {
    let mut dirs = node_dirs(state_dir, &*disk)?;
    dirs.retain(|(_, dir)| !dir.is_left(&*disk).unwrap_or(false));
    // Events are discarded: the next agent reports these exits.
    let (events, _) = mpsc::channel(1);
    let state_dir = state_dir.to_owned();
    let policy = Arc::new(StopOnly);
    // These supervisors start nothing, so they can share the lock.
    let start_lock = crate::start_lock::StartLock::default();
    let context = SupervisorContext {
        manager,
        state_dir,
        disk: disk.clone(),
        clock,
        policy,
        events,
        start_lock,
    };
    let (mut running, mut failures) = (Vec::new(), Vec::new());
    for (name, dir) in &dirs {
        // A shim that has just been started has no record yet.
        let lock = disk.lock(&dir.lock());
        let has_shim = lock.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock);
        match left_behind(dir, &*disk).phase {
            Phase::Unknown { reason } => failures.push(StopFailure { node: name.clone(), reason }),
            Phase::Running(_) => running.push(name),
            _ if has_shim => running.push(name),
            _ => {}
        }
    }
    let mut supervisors = Vec::new();
    for name in running {
        let node = Supervisor::begin(name.clone(), RecordedRuns::default(), context.clone());
        let mut state = node.state();
        // This fails only if the supervisor has exited, and then the stop reports that.
        let inspected = state.wait_for(|state| state.is_looked_at).await;
        match inspected.map(|state| state.phase.clone()) {
            Ok(Phase::Unknown { reason }) => {
                failures.push(StopFailure { node: name.clone(), reason });
            }
            _ => supervisors.push((name.clone(), node)),
        }
    }
    failures.extend(stop_together(supervisors).await);
    // A process that still holds a node's data is not known to be that node. Report it, but do not
    // kill it.
    for (name, dir) in &dirs {
        if let Record::Known(run) = dir.run(&*disk)
            && let Some(owner) = data_dir_owner(&run.data_dir)
            && !failures.iter().any(|failure| failure.node == *name)
        {
            let reason = format!("{owner} still has a lock on {}", run.data_dir.display());
            failures.push(StopFailure { node: name.clone(), reason });
        }
    }
    Ok(failures.iter().map(StopFailure::to_string).collect())
}
