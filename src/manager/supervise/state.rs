//! The state and the events that a supervisor publishes about its node.

use disk::Disk;
use spec::Launch;
use tokio::time::{Duration, Instant};

use crate::{
    exits::{Cause, ExitAction, classify, exit_text},
    record::{ExitRecord, NodeDir, Record, RunRecord, StopRecord},
};

const CRASH_WINDOW: Duration = Duration::from_secs(60);

/// A node as its supervisor sees it.
#[derive(Debug, Clone)]
pub struct NodeState {
    pub phase: Phase,
    /// Automatic restarts since the last requested start.
    pub restarts: u64,
    /// The times of the latest crashes with the current settings.
    pub crashes: Vec<Instant>,
    /// The last exit, if there was one.
    pub last_end: Option<EndSeen>,
    /// The error that has prevented a restart since that exit.
    pub obstacle: Option<String>,
    /// Whether the supervisor has checked for a process left by an earlier agent. Until then
    /// `phase` is meaningless.
    pub is_looked_at: bool,
}

impl NodeState {
    /// The number of crashes in the last minute.
    #[must_use]
    pub fn recent_crashes(&self) -> usize {
        self.crashes.iter().filter(|at| at.elapsed() < CRASH_WINDOW).count()
    }

    /// Records an exit. A stop or a refusal to start is not a crash.
    pub(crate) fn note_exit(&mut self, end: EndSeen) {
        let is_crash = matches!(
            end.cause,
            Cause::OutOfMemory
                | Cause::Panicked
                | Cause::Killed
                | Cause::LeftQuietly
                | Cause::DiskFull
                | Cause::RecordUnwritable
                | Cause::Failed
                | Cause::Unknown
        );
        self.crashes.retain(|at| at.elapsed() < CRASH_WINDOW);
        if is_crash && self.last_end.as_ref().is_none_or(|last| last.run != end.run) {
            self.crashes.push(Instant::now());
        }
        self.last_end = Some(end);
    }

    /// Whether the node stays down because the cluster has removed its member.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        matches!(self.phase, Phase::Held)
            && self.last_end.as_ref().is_some_and(|end| end.cause == Cause::Removed)
    }

    /// Explains why the node is not running: its last exit, and any error since.
    #[must_use]
    pub fn ended(&self) -> Option<String> {
        match (&self.last_end, &self.obstacle) {
            (Some(end), Some(obstacle)) => {
                Some(format!("{}; the restart failed: {obstacle}", end.text))
            }
            (Some(end), None) => Some(end.text.clone()),
            (None, obstacle) => obstacle.clone(),
        }
    }
}

/// The lifecycle state of a node.
#[derive(Debug, Clone)]
pub enum Phase {
    /// Never started, stopped on request, or not yet checked.
    Stopped,
    /// The process is running under a shim.
    Running(RunRecord),
    /// A stop was requested, and the process has not exited yet.
    Stopping(RunRecord),
    /// The node exited and will be restarted after a backoff.
    BackingOff {
        /// The launch that will be used.
        launch: Launch,
        /// Whether it has exited often enough to reach the restart limit.
        crash_loop: bool,
    },
    /// The node exited and must not be restarted automatically.
    Held,
    /// Another process holds the data directory. If the node is wanted, it starts once that process
    /// exits.
    Foreign { owner: String },
    /// The records are unreadable or contradict the running processes. The supervisor only checks
    /// again (R13).
    Unknown { reason: String },
}

/// A classified exit.
#[derive(Debug, Clone)]
pub struct EndSeen {
    pub run: u64,
    pub cause: Cause,
    pub action: ExitAction,
    /// Whether a requested stop needed SIGKILL.
    pub was_killed: bool,
    /// A one-line description: the cause, the exit status and possibly the last log message.
    pub text: String,
    /// Advice for the operator.
    pub remedy: &'static str,
    /// Wall time, in milliseconds since 1970.
    pub at_ms: u64,
}

/// An entry for the event log.
#[derive(Debug, Clone)]
pub struct NodeEvent {
    pub node: String,
    pub text: String,
    /// Automatic restarts so far.
    pub restarts: u64,
    /// The run number, if this event reports an exit.
    pub ended_run: Option<u64>,
}

/// Reads the state of an unsupervised node from its records. Changes nothing.
#[must_use]
pub fn left_behind(dir: &NodeDir, disk: &dyn Disk) -> NodeState {
    let exit = dir.exit(disk);
    let phase = match (dir.run(disk), &exit) {
        (Record::Absent, _) => Phase::Stopped,
        (Record::Unreadable(reason), _) => Phase::Unknown { reason },
        (Record::Known(run), Record::Known(exit)) if exit.run >= run.run => Phase::Stopped,
        (Record::Known(run), _) => match run.process.is_alive() {
            Ok(true) => Phase::Running(run),
            Ok(false) => Phase::Stopped,
            Err(error) => Phase::Unknown { reason: error.to_string() },
        },
    };
    let last_end = match &exit {
        Record::Known(exit) => Some(EndSeen::of(exit)),
        Record::Absent | Record::Unreadable(_) => None,
    };
    let held = last_end.as_ref().is_some_and(|end| end.cause == Cause::Removed);
    let phase = if held && matches!(phase, Phase::Stopped) { Phase::Held } else { phase };
    NodeState {
        phase,
        restarts: 0,
        crashes: Vec::new(),
        last_end,
        obstacle: None,
        is_looked_at: true,
    }
}

impl EndSeen {
    /// Classifies an exit record.
    #[must_use]
    pub(crate) fn of(exit: &ExitRecord) -> Self {
        let facts = exit.facts();
        let row = classify(&facts);
        let mut text = format!("{}: {}", row.cause, exit_text(&facts));
        let was_killed = exit.stop == StopRecord::Forced;
        if was_killed {
            text = format!("{text} (it did not stop in time and was killed)");
        }
        let words = match (row.cause, row.action) {
            (Cause::BadConfiguration, _) => facts.refusal(),
            (_, ExitAction::StayDown) => None,
            _ => facts.last_message(),
        };
        if let Some(words) = words {
            text = format!("{text}; last message: {words}");
        }
        Self {
            run: exit.run,
            cause: row.cause,
            action: row.action,
            was_killed,
            text,
            remedy: row.remedy,
            at_ms: exit.ended_at_ms,
        }
    }
}

impl Phase {
    /// The record of the running process.
    #[must_use]
    pub fn running(&self) -> Option<&RunRecord> {
        match self {
            Self::Running(run) | Self::Stopping(run) => Some(run),
            _ => None,
        }
    }
}
