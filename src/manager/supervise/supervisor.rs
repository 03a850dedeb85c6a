//! The supervisor of one node: a handle, and the task that owns the node's process, backoff and
//! restart history.
//!
//! The task receives commands through [`Supervisor`], watches the shim and publishes a
//! [`NodeState`]. The submodules implement adoption, launching and restarts.

mod adopt;
mod launch;
mod restart;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    path::PathBuf,
    process::Child,
    sync::Arc,
    time::{Duration, Instant},
};

use base::Clock;
use disk::Disk;
use nix::sys::signal::Signal;
use tokio::sync::{
    mpsc::{self, error::TrySendError},
    oneshot, watch,
};

use crate::{
    error::SupervisorError,
    policy::RestartPolicy,
    process::ProcessWatch,
    record::{NodeDir, Record, RunRecord, ShimConfig},
    restarts::RestartHistory,
    start_lock::StartLock,
    state::{NodeEvent, NodeState, Phase},
};

/// Interval between checks while the node's state is unknown.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The dependencies of a supervisor.
#[derive(Clone)]
pub struct SupervisorContext {
    /// Path of `etcd-manager`.
    pub manager: PathBuf,
    pub state_dir: PathBuf,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub policy: Arc<dyn RestartPolicy>,
    /// Events are dropped, and only logged, if this channel is full.
    pub events: mpsc::Sender<NodeEvent>,
    pub start_lock: StartLock,
}

impl fmt::Debug for SupervisorContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SupervisorContext")
            .field("state_dir", &self.state_dir)
            .finish_non_exhaustive()
    }
}

/// The event log's information about a node when its supervisor starts.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecordedRuns {
    /// Automatic restarts so far.
    pub restarts: u64,
    /// The last run whose exit is in the event log; 0 if none.
    pub ended_run: u64,
}

type Answer = oneshot::Sender<Result<(), SupervisorError>>;

enum Command {
    Start { config: Box<ShimConfig>, answer: Answer },
    Stop { answer: Answer },
    RetryNow { answer: Answer },
}

/// Handle of a supervisor. The task exits when all handles are dropped; the node keeps running.
#[derive(Debug, Clone)]
pub struct Supervisor {
    commands: mpsc::Sender<Command>,
    state: watch::Receiver<NodeState>,
}

impl Supervisor {
    /// Spawns the task, which first adopts any process left by an earlier agent. Must be called
    /// within a tokio runtime.
    #[must_use]
    pub fn begin(node: String, recorded: RecordedRuns, context: SupervisorContext) -> Self {
        let (commands, inbox) = mpsc::channel(8);
        let first = NodeState {
            phase: Phase::Stopped,
            restarts: recorded.restarts,
            crashes: Vec::new(),
            last_end: None,
            obstacle: None,
            is_looked_at: false,
        };
        let (publish, state) = watch::channel(first);
        let origin = context.clock.now();
        let task = Task {
            dir: NodeDir::of(&context.state_dir, &node),
            node,
            context,
            publish,
            history: RestartHistory::default(),
            origin,
            journaled_end: recorded.ended_run,
            follows_shutdown: false,
            live: Live::Idle,
            shim: None,
            stop_answers: Vec::new(),
        };
        let supervisor = Self { commands, state };
        tokio::spawn(task.run(inbox));
        supervisor
    }

    /// Subscribes to the node's state.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<NodeState> {
        self.state.clone()
    }

    /// Starts the node, and returns once its process is running and recorded. Succeeds if it is
    /// running already.
    pub async fn start(&self, config: ShimConfig) -> Result<(), SupervisorError> {
        self.ask(|answer| Command::Start { config: Box::new(config), answer }).await
    }

    /// Stops the node gracefully, and returns once it has exited.
    pub async fn stop(&self) -> Result<(), SupervisorError> {
        self.ask(|answer| Command::Stop { answer }).await
    }

    /// Ends the backoff at once, because an operator may have fixed the cause.
    ///
    /// # Errors
    /// Only [`SupervisorError::Gone`]. A failed restart shows in the node's state.
    pub async fn retry_now(&self) -> Result<(), SupervisorError> {
        self.ask(|answer| Command::RetryNow { answer }).await
    }

    /// Whether the task has exited, which indicates a bug.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.commands.is_closed()
    }

    async fn ask(&self, command: impl FnOnce(Answer) -> Command) -> Result<(), SupervisorError> {
        let (answer, answered) = oneshot::channel();
        self.commands.send(command(answer)).await.or(Err(SupervisorError::Gone))?;
        answered.await.or(Err(SupervisorError::Gone))?
    }
}

/// The event that the task is waiting for, besides commands.
enum Live {
    Idle,
    Watching {
        run: Box<RunRecord>,
        watch: ProcessWatch,
    },
    Pausing {
        until: tokio::time::Instant,
        config: Box<ShimConfig>,
    },
    /// The node's state is unknown, and is checked again at `until`.
    Unknown {
        until: tokio::time::Instant,
    },
}

impl Live {
    fn unknown() -> Self {
        Self::Unknown { until: tokio::time::Instant::now() + RECHECK_INTERVAL }
    }
}

struct Task {
    node: String,
    dir: NodeDir,
    context: SupervisorContext,
    publish: watch::Sender<NodeState>,
    history: RestartHistory,
    origin: Instant,
    /// The last run whose exit is already in the event log.
    journaled_end: u64,
    /// Whether the node was stopped cleanly while no agent ran. Its next start is then not counted as a restart.
    follows_shutdown: bool,
    live: Live,
    /// The shim, if it is a child of this process and must be reaped.
    shim: Option<Child>,
    stop_answers: Vec<Answer>,
}

impl Task {
    async fn run(mut self, mut inbox: mpsc::Receiver<Command>) {
        self.adopt().await;
        self.publish.send_modify(|state| state.is_looked_at = true);
        loop {
            let event = match &self.live {
                Live::Idle => Event::from_command(inbox.recv().await),
                Live::Watching { watch, .. } => tokio::select! {
                    command = inbox.recv() => Event::from_command(command),
                    () = watch.ended() => Event::ShimEnded,
                },
                Live::Pausing { until, .. } => tokio::select! {
                    command = inbox.recv() => Event::from_command(command),
                    () = tokio::time::sleep_until(*until) => Event::PauseOver,
                },
                Live::Unknown { until } => tokio::select! {
                    command = inbox.recv() => Event::from_command(command),
                    () = tokio::time::sleep_until(*until) => Event::RecheckDue,
                },
            };
            match event {
                Event::HandlesGone => return,
                Event::Command(Command::Start { config, answer }) => {
                    let started = self.on_start(*config).await;
                    answer.send(started).unwrap_or_default();
                }
                Event::Command(Command::Stop { answer }) => self.on_stop(answer),
                Event::Command(Command::RetryNow { answer }) => {
                    match self.live {
                        Live::Pausing { .. } => {
                            self.history.forget();
                            self.on_pause_over().await;
                        }
                        Live::Unknown { .. } => self.adopt().await,
                        Live::Idle | Live::Watching { .. } => {}
                    }
                    answer.send(Ok(())).unwrap_or_default();
                }
                Event::ShimEnded => self.on_shim_end().await,
                Event::PauseOver => self.on_pause_over().await,
                Event::RecheckDue => self.adopt().await,
            }
        }
    }

    async fn on_start(&mut self, config: ShimConfig) -> Result<(), SupervisorError> {
        self.dir.keep(&*self.context.disk).map_err(SupervisorError::ClearReleased)?;
        if matches!(self.live, Live::Unknown { .. }) {
            self.adopt().await;
        }
        let phase = self.publish.borrow().phase.clone();
        match phase {
            Phase::Running(_) => return Ok(()),
            Phase::Stopping(_) => return Err(SupervisorError::Stopping),
            Phase::Unknown { reason } => return Err(SupervisorError::StateUnknown { reason }),
            Phase::Foreign { .. } | Phase::Stopped | Phase::Held | Phase::BackingOff { .. } => {}
        }
        let guard = self.context.start_lock.for_start().await;
        self.history.forget();
        self.follows_shutdown = false;
        // A restart with the same settings does not remove the cause of a crash.
        let is_unchanged = matches!(phase, Phase::Stopped)
            && matches!(self.dir.run(&*self.context.disk), Record::Known(run) if run.launch.changes(&config.launch).is_empty());
        self.publish.send_modify(|state| {
            state.restarts = 0;
            state.crashes.retain(|_| is_unchanged);
        });
        self.launch(config, guard).await
    }

    fn on_stop(&mut self, answer: Answer) {
        let Live::Watching { run, .. } = &self.live else {
            if matches!(self.live, Live::Pausing { .. }) {
                self.live = Live::Idle;
                self.set_phase(Phase::Stopped);
            }
            answer.send(Ok(())).unwrap_or_default();
            return;
        };
        match run.shim.signal(Signal::SIGTERM) {
            Ok(()) => self.stop_answers.push(answer),
            // The shim has just exited. Its watch fires next, and the answer is sent then.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                self.stop_answers.push(answer);
            }
            Err(error) => {
                let refused = SupervisorError::SignalShim { pid: run.shim.pid, error };
                answer.send(Err(refused)).unwrap_or_default();
                return;
            }
        }
        let run = (**run).clone();
        self.publish.send_modify(|state| state.phase = Phase::Stopping(run));
    }

    fn reap(&mut self) {
        if let Some(mut shim) = self.shim.take() {
            // The shim has exited, so this does not block.
            drop(shim.wait());
        }
    }

    /// R13: takes no action until the process state is known.
    fn mark_unknown(&mut self, reason: String) {
        self.live = Live::unknown();
        self.set_phase(Phase::Unknown { reason });
    }

    fn set_phase(&self, phase: Phase) {
        self.publish.send_modify(|state| {
            state.phase = phase;
            state.obstacle = None;
        });
    }

    fn event(&self, text: String) {
        self.event_of(text, None);
    }

    fn event_of(&self, text: String, ended_run: Option<u64>) {
        tracing::info!(node = self.node, "{text}");
        let restarts = self.publish.borrow().restarts;
        let event = NodeEvent { node: self.node.clone(), text, restarts, ended_run };
        // Never block: the receiver may itself be waiting for this supervisor.
        if let Err(TrySendError::Full(_)) = self.context.events.try_send(event) {
            tracing::warn!(
                node = self.node,
                "the event queue is full, so this event is not in `etcd-manager events`"
            );
        }
        // A closed channel means that the agent is stopping. The next agent reports any exit.
    }
}

enum Event {
    HandlesGone,
    RecheckDue,
    Command(Command),
    ShimEnded,
    PauseOver,
}

impl Event {
    fn from_command(command: Option<Command>) -> Self {
        command.map_or(Self::HandlesGone, Self::Command)
    }
}
