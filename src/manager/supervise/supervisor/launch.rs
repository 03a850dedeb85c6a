//! Starts a node through a shim, and attaches a new shim to a node that has lost its own.

use std::time::Duration;

use crate::{
    child,
    error::SupervisorError,
    process::{ProcessId, ProcessWatch, data_dir_owner},
    record::{ExitRecord, Record, RunRecord, ShimConfig},
    start_lock::StartGuard,
    state::Phase,
    supervisor::{Live, Task, adopt::Stray},
};

/// How long a shim may take to record a start. Two syncs and an exec normally take milliseconds,
/// but the disk may be overloaded.
const RECORD_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks for the record.
const RECORD_PAUSE: Duration = Duration::from_millis(3);

/// The first record that a new shim wrote.
enum FirstRecord {
    /// The shim failed without a record. It never leaves an unrecorded node running.
    None(SupervisorError),
    Run(Box<RunRecord>),
    Exit(Box<ExitRecord>),
}

impl Task {
    /// Starts the node with this order, as the next run.
    pub(crate) async fn launch(
        &mut self,
        mut config: ShimConfig,
        mut guard: StartGuard,
    ) -> Result<(), SupervisorError> {
        self.live = Live::Idle;
        self.publish.send_modify(|state| state.obstacle = None);
        let owner = data_dir_owner(&config.data_dir);
        config.run = self.last_run() + 1;
        if let Some(owner) = owner {
            if let Some(stray) =
                Stray::of(&config, owner.pid, self.context.policy.is_adopted()).await
            {
                return self.reclaim(config, stray).await;
            }
            let phase = Phase::Foreign { owner: owner.to_string() };
            let refused = SupervisorError::DataDirLocked { path: config.data_dir.clone(), owner };
            self.retry_later(config, phase, refused.to_string());
            return Err(refused);
        }
        let first = match self.begin(&config) {
            Ok(()) => self.first_record(config.run).await,
            Err(obstacle) => Ok(FirstRecord::None(obstacle)),
        };
        match first {
            Ok(FirstRecord::None(obstacle)) => {
                if self.shim_has_ended() {
                    self.reap();
                }
                let launch = config.launch.clone();
                let phase = Phase::BackingOff { launch, crash_loop: false };
                self.retry_later(config, phase, obstacle.to_string());
                Err(obstacle)
            }
            Ok(FirstRecord::Run(run)) => {
                self.event(format!("started as pid {}", run.process.pid));
                *guard = Some(run.process.clone());
                self.watch(*run);
                Ok(())
            }
            Ok(FirstRecord::Exit(exit)) => {
                self.reap();
                self.on_node_end(&exit);
                let state = self.publish.borrow();
                let end = state.last_end.as_ref().expect("the exit was published just now");
                Err(SupervisorError::Exited { exit: end.text.clone(), remedy: end.remedy })
            }
            Err(reason) => {
                self.mark_unknown(reason.to_string());
                Err(reason)
            }
        }
    }

    fn begin(&mut self, config: &ShimConfig) -> Result<(), SupervisorError> {
        let disk = &*self.context.disk;
        let written = disk.create_dir_all(self.dir.root()).map_err(anyhow::Error::from);
        written
            .and_then(|()| self.dir.write_config(disk, config))
            .map_err(|error| SupervisorError::WriteOrder { run: config.run, error })?;
        self.spawn_shim(&[])
    }

    /// The highest run number in any record.
    fn last_run(&self) -> u64 {
        let disk = &*self.context.disk;
        let ordered = match self.dir.read_config(disk) {
            Record::Known(config) => config.run,
            Record::Absent | Record::Unreadable(_) => 0,
        };
        // A shim that outlived the loss of the state directory records its exit under its own, higher number.
        let ordered = match self.dir.exit(disk) {
            Record::Known(exit) => ordered.max(exit.run),
            Record::Absent | Record::Unreadable(_) => ordered,
        };
        match self.dir.run(disk) {
            Record::Known(run) => ordered.max(run.run),
            Record::Absent | Record::Unreadable(_) => ordered,
        }
    }

    /// Attaches a new shim to a running node.
    pub(crate) async fn take_over(&mut self, orphan: RunRecord) {
        let taken = match self.spawn_shim(&["--adopt"]) {
            Ok(()) => self.new_shim_of(&orphan).await,
            Err(error) => Err(error),
        };
        match taken {
            Ok(run) => self.watch(run),
            Err(reason) if Self::is_alive(&orphan.process) => {
                self.mark_unknown(reason.to_string());
            }
            // The node was killed along with its shim, and was still exiting when that was noticed.
            Err(_) => {
                self.reap();
                match self.dir.exit(&*self.context.disk) {
                    Record::Known(exit) if exit.run == orphan.run => self.on_node_end(&exit),
                    _ => self.on_node_end(&self.unseen_end(&orphan)),
                }
            }
        }
    }

    pub(crate) fn watch(&mut self, run: RunRecord) {
        let watch = ProcessWatch::new(run.shim.clone());
        self.set_phase(Phase::Running(run.clone()));
        self.live = Live::Watching { run: Box::new(run), watch };
    }

    fn spawn_shim(&mut self, extra: &[&str]) -> Result<(), SupervisorError> {
        let dir = self.dir.root().to_string_lossy().into_owned();
        let mut arguments = vec!["shim", &dir];
        arguments.extend(extra);
        let log = self.dir.shim_log();
        let shim = child::spawn_manager(&self.context.manager, &arguments, &log)
            .map_err(SupervisorError::SpawnShim)?;
        self.shim = Some(shim);
        Ok(())
    }

    async fn first_record(&mut self, run: u64) -> Result<FirstRecord, SupervisorError> {
        let deadline = tokio::time::Instant::now() + RECORD_TIMEOUT;
        loop {
            // Check before reading the records, because a shim writes them before it exits.
            let shim_ended = self.shim_has_ended();
            let disk = &*self.context.disk;
            if let Record::Known(record) = self.dir.exit(disk)
                && record.run == run
            {
                return Ok(FirstRecord::Exit(Box::new(record)));
            }
            if let Record::Known(record) = self.dir.run(disk)
                && record.run == run
            {
                return Ok(FirstRecord::Run(Box::new(record)));
            }
            if shim_ended {
                let log = self.dir.shim_log();
                let failed = SupervisorError::ShimFailed { run, log };
                return Ok(FirstRecord::None(failed));
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(SupervisorError::RecordTimeout { run, limit: RECORD_TIMEOUT });
            }
            tokio::time::sleep(RECORD_PAUSE).await;
        }
    }

    async fn new_shim_of(&mut self, orphan: &RunRecord) -> Result<RunRecord, SupervisorError> {
        let deadline = tokio::time::Instant::now() + RECORD_TIMEOUT;
        loop {
            let shim_ended = self.shim_has_ended();
            if let Record::Known(run) = self.dir.run(&*self.context.disk)
                && run.run == orphan.run
                && run.shim != orphan.shim
            {
                return Ok(run);
            }
            if shim_ended || tokio::time::Instant::now() >= deadline {
                return Err(SupervisorError::TakeOver {
                    pid: orphan.process.pid,
                    log: self.dir.shim_log(),
                });
            }
            tokio::time::sleep(RECORD_PAUSE).await;
        }
    }

    fn shim_has_ended(&mut self) -> bool {
        match &mut self.shim {
            Some(shim) => !matches!(shim.try_wait(), Ok(None)),
            None => true,
        }
    }

    /// Whether the data directory is locked by this run's process, or not locked yet.
    pub(crate) fn holds_data_dir(run: &RunRecord) -> bool {
        data_dir_owner(&run.data_dir).is_none_or(|owner| owner.pid == run.process.pid)
    }

    /// Whether a process is alive. An undeterminable state counts as alive.
    pub(crate) fn is_alive(process: &ProcessId) -> bool {
        process.is_alive().unwrap_or(true)
    }
}
