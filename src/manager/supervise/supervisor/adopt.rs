//! Determines a node's state when an agent starts: still running, exited meanwhile, running without
//! a record, or never started. An unknown state is checked again in the same way.

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::Duration,
};

use spec::{FoundNode, Launch};

use crate::{
    child::Account,
    discover::{self, read_environment},
    error::SupervisorError,
    exits::Cause,
    process::{FileStamp, ProcessId, ProcessWatch},
    record::{Record, RunRecord, ShimConfig},
    state::{EndSeen, Phase},
    supervisor::{Live, Task},
};

/// How long to wait for an earlier agent's shim to write its first record.
const SHIM_TIMEOUT: Duration = Duration::from_secs(30);
const SHIM_PAUSE: Duration = Duration::from_millis(20);
/// The variables that distinguish this node and cluster generation from any other process on its
/// data directory.
const IDENTITY: [&str; 3] = ["ETCD_NAME", "ETCD_DATA_DIR", "ETCD_INITIAL_CLUSTER_TOKEN"];

impl Task {
    /// Resumes supervision from the records, verifying them by pid, start time and the data
    /// directory's lock.
    pub(crate) async fn adopt(&mut self) {
        self.live = Live::Idle;
        if self.is_shim_unrecorded().await {
            return self
                .mark_unknown("the node's shim process has not recorded the start yet".to_owned());
        }
        let disk = &*self.context.disk;
        let run = match self.dir.run(disk) {
            Record::Known(run) => run,
            Record::Absent => return self.adopt_failed_start(),
            // R13: an unreadable record never means that nothing is running.
            Record::Unreadable(reason) => return self.mark_unknown(reason),
        };
        match self.dir.exit(disk) {
            Record::Known(exit) if exit.run >= run.run => {
                self.follows_shutdown = EndSeen::of(&exit).cause == Cause::Stopped;
                return self.on_node_end(&exit);
            }
            Record::Known(_) | Record::Absent => {}
            Record::Unreadable(reason) if !Self::is_alive(&run.process) => {
                return self.mark_unknown(reason);
            }
            Record::Unreadable(_) => {}
        }
        self.adopt_running(run).await;
    }

    /// Handles a node without a run record: it was never started, or its first spawn failed.
    fn adopt_failed_start(&mut self) {
        match self.dir.exit(&*self.context.disk) {
            Record::Known(exit) => self.on_node_end(&exit),
            Record::Absent => self.set_phase(Phase::Stopped),
            Record::Unreadable(reason) => self.mark_unknown(reason),
        }
    }

    async fn adopt_running(&mut self, run: RunRecord) {
        if Self::is_alive(&run.shim) {
            // If the node has exited, its shim is about to record that and exit too.
            if Self::is_alive(&run.process) {
                if !Self::holds_data_dir(&run) {
                    let reason = format!(
                        "pid {} is running, but another process has locked {}",
                        run.process.pid,
                        run.data_dir.display()
                    );
                    return self.mark_unknown(reason);
                }
                self.event(format!("adopted pid {}", run.process.pid));
            }
            return self.watch(run);
        }
        if Self::is_alive(&run.process) {
            let adopted = format!("adopted pid {}, whose shim process had exited", run.process.pid);
            self.take_over(run).await;
            if matches!(self.live, Live::Watching { .. }) {
                self.event(adopted);
            }
            return;
        }
        // Both are gone without an exit record: the machine went down, or both were killed.
        let watch = ProcessWatch::new(run.shim.clone());
        self.live = Live::Watching { run: Box::new(run), watch };
        self.on_shim_end().await;
    }

    /// Whether a shim holds the lock but has not written a record yet, because the disk is slow or
    /// the previous agent was killed right after spawning it. The first check waits for the record.
    async fn is_shim_unrecorded(&mut self) -> bool {
        let is_first = !self.publish.borrow().is_looked_at;
        let timeout = if is_first { SHIM_TIMEOUT } else { Duration::ZERO };
        let deadline = tokio::time::Instant::now() + timeout;
        loop {
            let disk = &*self.context.disk;
            let Record::Known(ShimConfig { run: ordered, .. }) = self.dir.read_config(disk) else {
                return false;
            };
            let recorded = matches!(self.dir.run(disk), Record::Known(run) if run.run >= ordered)
                || matches!(self.dir.exit(disk), Record::Known(exit) if exit.run >= ordered);
            if recorded {
                return false;
            }
            match disk.lock(&self.dir.lock()) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                _ => return false,
            }
            if tokio::time::Instant::now() >= deadline {
                return true;
            }
            tokio::time::sleep(SHIM_PAUSE).await;
        }
    }
}

/// An unrecorded process that is running this node.
pub(crate) struct Stray {
    process: ProcessId,
    launch: Launch,
}

impl Stray {
    /// Checks whether `pid` has the node's identity. In an adopted cluster, any etcd that holds the
    /// node's data under its name qualifies.
    pub(crate) async fn of(config: &ShimConfig, pid: i32, is_adopted: bool) -> Option<Self> {
        let process = ProcessId::of(pid).ok()?;
        let environment = read_environment(&fs::read(format!("/proc/{pid}/environ")).ok()?);
        // An etcd that its own unit configures through variables may have the same three, but its
        // environment is not a launch.
        let is_foreign = is_adopted && !discover::has_shim(pid);
        if is_foreign || !is_same_node(&environment, &config.launch.environment) {
            let found = if is_adopted { discover::read(pid).await.ok()? } else { return None };
            let is_it = found.process == process && found.node.name == config.node;
            return is_it.then(|| Self { process, launch: alongside(&found.node, &config.launch) });
        }
        let binary = program(&config.launch.binary, &exe(pid))?;
        // The pid must not have been reused between the reads.
        let is_still = process.is_alive().unwrap_or(false);
        let user = config.launch.user.clone();
        let environment = crate::translation::canonical(environment);
        is_still.then_some(Self { process, launch: Launch { binary, user, environment } })
    }
}

impl Task {
    /// Records the process as this order's run and attaches a new shim. If an older shim is alive,
    /// it continues to write the log.
    pub(crate) async fn reclaim(
        &mut self,
        mut config: ShimConfig,
        stray: Stray,
    ) -> Result<(), SupervisorError> {
        let Stray { process, launch } = stray;
        config.launch = launch;
        let run = RunRecord {
            run: config.run,
            // A placeholder that matches no process, until the new shim records itself.
            shim: ProcessId { start_ticks: 0, ..process.clone() },
            digest: config.launch.digest(),
            launch: config.launch.clone(),
            binary: FileStamp::of(&exe(process.pid)),
            // The bundles that the process loaded are unknown, but a later change needs a restart.
            bundles: crate::process::bundles_digest(&config.launch),
            data_dir: config.data_dir.clone(),
            wal_dir: config.wal_dir.clone(),
            started_at_ms: base::unix_ms(self.context.clock.wall()),
            process,
        };
        let disk = &*self.context.disk;
        let written = disk.create_dir_all(self.dir.root()).map_err(anyhow::Error::from);
        let written = written
            .and_then(|()| self.dir.write_config(disk, &config))
            .and_then(|()| self.dir.write_run(disk, &run));
        if let Err(error) = written {
            let obstacle = SupervisorError::RecordAdoption { pid: run.process.pid, error };
            let phase = Phase::BackingOff { launch: run.launch, crash_loop: false };
            self.retry_later(config, phase, obstacle.to_string());
            return Err(obstacle);
        }
        self.event(format!(
            "adopted pid {}, which was running without a run record",
            run.process.pid
        ));
        self.take_over(run).await;
        match &self.publish.borrow().phase {
            Phase::Running(_) => Ok(()),
            Phase::Unknown { reason } => {
                Err(SupervisorError::StateUnknown { reason: reason.clone() })
            }
            _ => Err(SupervisorError::ExitedDuringAdoption),
        }
    }
}

fn exe(pid: i32) -> PathBuf {
    PathBuf::from(format!("/proc/{pid}/exe"))
}

/// The running binary's path: `desired` if that is the same file, otherwise the path that it was
/// started from.
fn program(desired: &Path, exe: &Path) -> Option<PathBuf> {
    let running = fs::read_link(exe).ok()?;
    if fs::canonicalize(desired).is_ok_and(|desired| desired == running) {
        return Some(desired.to_owned());
    }
    let text = running.to_string_lossy().into_owned();
    let was = PathBuf::from(text.strip_suffix(" (deleted)").unwrap_or(&text));
    Some(if was == desired { desired.to_owned() } else { was })
}

/// The launch of an externally started node, spelled like `desired` wherever the two are equivalent.
fn alongside(found: &FoundNode, desired: &Launch) -> Launch {
    let launch = found.launch_alongside(desired);
    let same_file = |path: &Path| fs::canonicalize(path).ok();
    let is_same =
        same_file(&launch.binary).is_some_and(|it| Some(it) == same_file(&desired.binary));
    let binary = if is_same { desired.binary.clone() } else { launch.binary };
    // Naming the agent's own user is equivalent to naming none.
    let is_own = |user: &str| Account::find(user).is_ok_and(|account| account.is_own());
    let user = match (&launch.user, &desired.user) {
        (None, Some(user)) if is_own(user) => desired.user.clone(),
        _ => launch.user,
    };
    Launch { binary, user, ..launch }
}

fn is_same_node(running: &BTreeMap<String, String>, desired: &BTreeMap<String, String>) -> bool {
    IDENTITY
        .iter()
        .all(|name| running.get(*name).is_some() && running.get(*name) == desired.get(*name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables(token: &str) -> BTreeMap<String, String> {
        read_environment(
            format!("ETCD_NAME=n1\0ETCD_DATA_DIR=/d\0ETCD_INITIAL_CLUSTER_TOKEN={token}\0A=b=c\0")
                .as_bytes(),
        )
    }

    #[test]
    fn only_a_node_of_the_same_name_dir_and_generation_is_adopted() {
        assert_eq!(variables("t").get("A").map(String::as_str), Some("b=c"));
        assert!(is_same_node(&variables("t"), &variables("t")));
        assert!(!is_same_node(&variables("t"), &variables("t-2")), "R3: another lineage");
        assert!(!is_same_node(&BTreeMap::new(), &BTreeMap::new()), "an identity is required");
    }

    #[test]
    fn the_binary_keeps_the_configured_path_if_it_is_the_same_file() {
        let own = exe(i32::try_from(std::process::id()).unwrap());
        let path = fs::read_link(&own).unwrap();
        assert_eq!(program(&path, &own), Some(path.clone()));
        assert_eq!(program(Path::new("/bin/other"), &own), Some(path));
    }
}
