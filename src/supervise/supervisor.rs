//! Keeps one node: one task that owns its process, its pauses and its restart history.
//!
//! It receives commands from `execute`, watches the shim, and publishes a [`NodeState`]. What it may
//! start, and with what, it asks its [`RestartPolicy`] each time.

mod adopt;
mod launch;

use std::{
    fmt,
    path::{Path, PathBuf},
    process::Child,
    sync::Arc,
    time::{Duration, Instant},
};

use base::Clock;
use disk::Disk;
use nix::{
    sys::{
        signal::Signal,
        wait::{WaitPidFlag, waitpid},
    },
    unistd::Pid,
};
use tokio::sync::{
    mpsc::{self, error::TrySendError},
    oneshot, watch,
};

use crate::{
    exits::{Cause, Decision, End, ExitAction, RestartHistory, RestartLimits},
    process::{ProcessWatch, port_owner},
    record::{ExitRecord, NodeDir, Record, RunRecord, ShimOrder, StopRecord},
    state::{EndSeen, NodeEvent, NodeState, Phase},
};

/// Pause between two looks at what cannot be made out.
const LOOK_PAUSE: Duration = Duration::from_secs(5);
/// Interval between checks for a data directory that is missing.
const DATA_POLL: Duration = Duration::from_secs(1);

/// What a supervisor may not decide for itself.
pub trait RestartPolicy: Send + Sync {
    /// The limits of restarts in force.
    fn limits(&self) -> RestartLimits;
    /// The order to restart a node with after an end that nobody asked for, made from the last one.
    ///
    /// # Errors
    /// Why it must not be restarted by itself.
    fn restart_order(&self, last: &ShimOrder) -> Result<ShimOrder, String>;
    /// Whether the node's data or log is missing, for example because its disk is not mounted yet.
    fn is_data_missing(&self, last: &ShimOrder) -> bool;
    /// Whether committed entries want this node to run.
    fn is_wanted(&self, node: &str) -> bool;
    /// Whether the cluster ran before the manager kept it: a process that somebody else has started on a node's data is its own.
    fn is_adopted(&self) -> bool;
}

/// What a supervisor works with.
#[derive(Clone)]
pub struct SupervisorContext {
    /// Path of `etcd-manager`.
    pub manager: PathBuf,
    /// The agent's state dir.
    pub state_dir: PathBuf,
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
    /// Decisions.
    pub policy: Arc<dyn RestartPolicy>,
    /// Where events go.
    pub events: mpsc::Sender<NodeEvent>,
}

impl fmt::Debug for SupervisorContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SupervisorContext")
            .field("state_dir", &self.state_dir)
            .finish_non_exhaustive()
    }
}

/// What the journal knows of a node when its supervisor begins.
#[derive(Debug, Clone, Copy, Default)]
pub struct RecordedRuns {
    /// Restarts counted so far.
    pub restarts: u64,
    /// The last run whose end is known; 0 if none.
    pub ended_run: u64,
}

type Answer = oneshot::Sender<Result<(), String>>;

enum Command {
    Start { order: Box<ShimOrder>, answer: Answer },
    Stop { answer: Answer },
    RetryNow { answer: Answer },
}

/// Handle of a supervisor. The supervisor ends (and the node runs on) when all handles are gone.
#[derive(Debug, Clone)]
pub struct Supervisor {
    commands: mpsc::Sender<Command>,
    state: watch::Receiver<NodeState>,
}

impl Supervisor {
    /// Looks for a node left by an earlier agent, adopts it, and goes on from there.
    /// Must run inside a tokio runtime.
    #[must_use]
    pub fn begin(node: String, recorded: RecordedRuns, context: SupervisorContext) -> Self {
        let (commands, inbox) = mpsc::channel(8);
        let first = NodeState {
            phase: Phase::Stopped,
            restarts: recorded.restarts,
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
            live: Live::Idle,
            shim: None,
            stop_answers: Vec::new(),
        };
        let supervisor = Self { commands, state };
        tokio::spawn(task.run(inbox));
        supervisor
    }

    /// The node's state, followed as it changes.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<NodeState> {
        self.state.clone()
    }

    /// Starts the node and returns when its process runs and is on record.
    ///
    /// # Errors
    /// Why it could not be started.
    pub async fn start(&self, order: ShimOrder) -> Result<(), String> {
        self.ask(|answer| Command::Start { order: Box::new(order), answer }).await
    }

    /// Stops the node gracefully and returns when it has ended.
    ///
    /// # Errors
    /// Why it could not be stopped.
    pub async fn stop(&self) -> Result<(), String> {
        self.ask(|answer| Command::Stop { answer }).await
    }

    /// Ends a pause at once: an operator has come and may have mended what was wrong.
    ///
    /// # Errors
    /// Why it could not be started.
    pub async fn retry_now(&self) -> Result<(), String> {
        self.ask(|answer| Command::RetryNow { answer }).await
    }

    /// Whether its task is gone, which only a fault of ours explains.
    #[must_use]
    pub fn has_ended(&self) -> bool {
        self.commands.is_closed()
    }

    async fn ask(&self, command: impl FnOnce(Answer) -> Command) -> Result<(), String> {
        let gone = "the supervisor of this node has ended";
        let (answer, answered) = oneshot::channel();
        self.commands.send(command(answer)).await.or(Err(gone))?;
        answered.await.or(Err(gone))?
    }
}

/// What the task waits for.
enum Live {
    Idle,
    Watching {
        run: Box<RunRecord>,
        watch: ProcessWatch,
    },
    Pausing {
        until: tokio::time::Instant,
        order: Box<ShimOrder>,
    },
    /// What cannot be made out now is looked at again.
    Unknown {
        until: tokio::time::Instant,
    },
}

impl Live {
    fn unknown() -> Self {
        Self::Unknown { until: tokio::time::Instant::now() + LOOK_PAUSE }
    }
}

struct Task {
    node: String,
    dir: NodeDir,
    context: SupervisorContext,
    publish: watch::Sender<NodeState>,
    history: RestartHistory,
    origin: Instant,
    /// The run whose end is in the journal already.
    journaled_end: u64,
    live: Live,
    /// The shim, if this agent started it: it must be reaped.
    shim: Option<Child>,
    stop_answers: Vec<Answer>,
}

impl Task {
    async fn run(mut self, mut inbox: mpsc::Receiver<Command>) {
        self.adopt().await;
        self.publish.send_modify(|state| state.is_looked_at = true);
        loop {
            let happened = match &self.live {
                Live::Idle => Happened::from_command(inbox.recv().await),
                Live::Watching { watch, .. } => tokio::select! {
                    command = inbox.recv() => Happened::from_command(command),
                    () = watch.ended() => Happened::ShimEnded,
                },
                Live::Pausing { until, .. } => tokio::select! {
                    command = inbox.recv() => Happened::from_command(command),
                    () = tokio::time::sleep_until(*until) => Happened::PauseOver,
                },
                Live::Unknown { until } => tokio::select! {
                    command = inbox.recv() => Happened::from_command(command),
                    () = tokio::time::sleep_until(*until) => Happened::LookDue,
                },
            };
            match happened {
                Happened::HandlesGone => return,
                Happened::Command(Command::Start { order, answer }) => {
                    let started = self.on_start(*order).await;
                    answer.send(started).unwrap_or_default();
                }
                Happened::Command(Command::Stop { answer }) => self.on_stop(answer),
                Happened::Command(Command::RetryNow { answer }) => {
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
                Happened::ShimEnded => self.on_shim_end().await,
                Happened::PauseOver => self.on_pause_over().await,
                Happened::LookDue => self.adopt().await,
            }
        }
    }

    async fn on_start(&mut self, order: ShimOrder) -> Result<(), String> {
        self.dir.keep(&*self.context.disk).map_err(|error| error.to_string())?;
        if matches!(self.live, Live::Unknown { .. }) {
            self.adopt().await;
        }
        let phase = self.publish.borrow().phase.clone();
        match phase {
            Phase::Running(_) => return Ok(()),
            Phase::Stopping(_) => return Err("it is being stopped".to_owned()),
            Phase::Unknown { reason } => return Err(reason),
            Phase::Foreign { .. } | Phase::Stopped | Phase::Held | Phase::BackingOff { .. } => {}
        }
        self.history.forget();
        self.publish.send_modify(|state| state.restarts = 0);
        self.launch(order).await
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
            // It has just ended: `ended` fires next, and then the answer is due.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                self.stop_answers.push(answer);
            }
            Err(error) => {
                let refused = format!("signal shim {}: {error}", run.shim.pid);
                answer.send(Err(refused)).unwrap_or_default();
                return;
            }
        }
        let run = (**run).clone();
        self.publish.send_modify(|state| state.phase = Phase::Stopping(run));
    }

    async fn on_pause_over(&mut self) {
        let Live::Pausing { order, .. } = std::mem::replace(&mut self.live, Live::Idle) else {
            return;
        };
        // Checked first, so that data which appears between the two checks is not missed.
        let is_data_missing = self.context.policy.is_data_missing(&order);
        match self.context.policy.restart_order(&order) {
            // It was in the way of an order that nobody counts on any more.
            Ok(_) if !self.context.policy.is_wanted(&self.node) => self.set_phase(Phase::Stopped),
            Ok(order) => {
                self.publish.send_modify(|state| state.restarts += 1);
                if let Err(error) = self.launch(order).await {
                    tracing::warn!(node = self.node, "not restarted: {error}");
                }
            }
            Err(reason) => {
                let is_reported = matches!(self.publish.borrow().phase, Phase::Held);
                if !(is_data_missing && is_reported) {
                    self.event(format!("not restarted: {reason}"));
                    self.publish.send_modify(|state| state.phase = Phase::Held);
                }
                if is_data_missing {
                    let until = tokio::time::Instant::now() + DATA_POLL;
                    self.live = Live::Pausing { until, order };
                }
            }
        }
    }

    /// The shim has ended: the node too, unless somebody killed the shim.
    async fn on_shim_end(&mut self) {
        let Live::Watching { run, .. } = std::mem::replace(&mut self.live, Live::Idle) else {
            return;
        };
        if self.shim.is_none() {
            // This process may have started it before it became another program; else it is no child of its.
            let _reaped = waitpid(Pid::from_raw(run.shim.pid), Some(WaitPidFlag::WNOHANG));
        }
        self.reap();
        match self.dir.exit(&*self.context.disk) {
            Record::Known(exit) if exit.run == run.run => self.on_node_end(&exit),
            _ if run.process.is_alive().unwrap_or(true) => {
                self.event(format!("its shim {} was killed; a new one takes over", run.shim.pid));
                self.take_over(*run).await;
            }
            _ => self.on_node_end(&self.unseen_end(&run)),
        }
    }

    /// Decides what follows from an end.
    fn on_node_end(&mut self, exit: &ExitRecord) {
        let mut seen = EndSeen::of(exit);
        let port = exit.facts().port_refused();
        if let Some(owner) = port.and_then(|port| Some((port, port_owner(port)?))) {
            seen.text = format!("{}; port {} is held by {}", seen.text, owner.0, owner.1);
        }
        let text = seen.text.clone();
        let asked = !self.stop_answers.is_empty() || !self.context.policy.is_wanted(&self.node);
        let (live, phase, then) = if asked {
            (Live::Idle, Phase::Stopped, String::new())
        } else if seen.cause == Cause::Stopped {
            // Somebody else told the shim to stop: the machine going down, most often.
            self.decide(ExitAction::Retry, exit)
        } else {
            self.decide(seen.action, exit)
        };
        self.live = live;
        self.publish.send_modify(|state| {
            state.phase = phase;
            state.last_end = Some(seen);
            state.obstacle = None;
        });
        for answer in self.stop_answers.drain(..) {
            answer.send(Ok(())).unwrap_or_default();
        }
        if exit.run > self.journaled_end {
            self.journaled_end = exit.run;
            self.event_of(format!("ended: {text}{then}"), Some(exit.run));
        }
    }

    /// Something is in the way of a start: it is tried again after a pause.
    fn put_off(&mut self, order: ShimOrder, phase: Phase, obstacle: String) {
        let after = match self.next_pause(ExitAction::Retry, Duration::ZERO) {
            Decision::Restart { after } | Decision::CrashLoop { after, .. } => after,
            Decision::StayDown => return,
        };
        let until = tokio::time::Instant::now() + after;
        self.live = Live::Pausing { until, order: Box::new(order) };
        self.publish.send_modify(|state| {
            state.phase = phase;
            state.obstacle = Some(obstacle);
            // Nothing was started.
            state.restarts = state.restarts.saturating_sub(1);
        });
    }

    fn next_pause(&mut self, action: ExitAction, lasted: Duration) -> Decision {
        let end = End {
            action,
            lasted,
            at: self.context.clock.now().saturating_duration_since(self.origin),
            random: rand::random(),
        };
        self.history.decide(&self.context.policy.limits(), end)
    }

    fn decide(&mut self, action: ExitAction, exit: &ExitRecord) -> (Live, Phase, String) {
        let (after, crash_loop) = match self.next_pause(action, exit.lasted()) {
            Decision::StayDown => return (Live::Idle, Phase::Held, "; it stays down".to_owned()),
            Decision::Restart { after } => (after, false),
            Decision::CrashLoop { after, .. } => (after, true),
        };
        let Record::Known(order) = self.dir.read_order(&*self.context.disk) else {
            let reason = "its order cannot be read".to_owned();
            let then = format!("; {reason}");
            return (Live::unknown(), Phase::Unknown { reason }, then);
        };
        let phase = Phase::BackingOff { launch: order.launch.clone(), crash_loop };
        let until = tokio::time::Instant::now() + after;
        let looping = if crash_loop { "; crash loop" } else { "" };
        let then = format!("{looping}; starts again in {after:.1?}");
        (Live::Pausing { until, order: Box::new(order) }, phase, then)
    }

    /// Where no shim could write it down, most often because there was no room for it.
    fn unseen_end(&self, run: &RunRecord) -> ExitRecord {
        let free = |place: &Path| self.context.disk.free_bytes(place).ok();
        ExitRecord {
            run: run.run,
            code: None,
            signal: None,
            spawn_error: None,
            stop: StopRecord::NotAsked,
            oom_counter_rose: false,
            free_bytes: [free(&run.data_dir), free(self.dir.root())].into_iter().flatten().min(),
            lasted_ms: 0,
            ended_at_ms: base::unix_ms(self.context.clock.wall()),
            tail: Vec::new(),
        }
    }

    fn reap(&mut self) {
        if let Some(mut shim) = self.shim.take() {
            // It has ended, so this does not block.
            drop(shim.wait());
        }
    }

    /// R13: nothing is done to it before it is known what runs.
    fn look_again(&mut self, reason: String) {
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
        // Never waits: the journal's reader may be waiting for this supervisor.
        if let Err(TrySendError::Full(_)) = self.context.events.try_send(event) {
            tracing::warn!(node = self.node, "the journal is full; this event is only in the log");
        }
        // Closed: the agent ends. The next one tells how a node ended meanwhile.
    }
}

enum Happened {
    HandlesGone,
    LookDue,
    Command(Command),
    ShimEnded,
    PauseOver,
}

impl Happened {
    fn from_command(command: Option<Command>) -> Self {
        command.map_or(Self::HandlesGone, Self::Command)
    }
}
