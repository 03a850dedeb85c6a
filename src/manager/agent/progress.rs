//! Reports the progress and the result of a request to its client and to the log. Also marks the
//! requests that one agent forwards to another.

use std::{
    pin::Pin,
    sync::atomic::{AtomicU64, Ordering},
    time::SystemTime,
};

use control::{ControlError, GoalOutcome};
use plan::{Action, Observation, Plan};
use spec::{Window, closed_until};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::StreamExt as _;
use tokio_stream::{Stream, wrappers::ReceiverStream};
use tonic::{Request, Status};
use wire::agentpb::{
    Progress,
    progress::{Kind, Outcome},
};

/// The notice for a cluster that was created for a restore or migration that has not finished.
pub(crate) const AWAITS_RESTORE: &str = "the cluster serves no keys until `etcd-manager restore` or `etcd-manager migrate` has loaded its data. To start empty \
     instead, run `etcd-manager destroy` and apply again";

/// The error for a request that needs a spec. An agent that has lost its state has none either.
pub(crate) const NO_SPEC: &str = "no spec has been applied yet. For a new cluster, run \
    `etcd-manager apply cluster.toml`. If members already exist, `etcd-manager status` shows how to \
    manage them again with `adopt`";

/// Capacity of the queue to a client. When it is full, `Waiting` lines are dropped.
pub(crate) const PROGRESS_QUEUE_MAX: usize = 64;
/// The metadata key of a forwarded request. Such a request is not forwarded again.
pub(crate) const FORWARDED: &str = "etcd-manager-passed-on";
/// The value of [`FORWARDED`] that tells an agent of 1.3 that interrupts are reported with a call.
pub(crate) const REPORTS_INTERRUPTS: &str = "2";

/// The code of the lines that report the preparation of a restore.
pub(crate) const PREPARING: &str = "preparing";

/// The sender of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Operator,
    /// A forwarding agent that reports an interrupt with a call.
    Agent,
}

impl Origin {
    pub(crate) fn of<T>(request: &Request<T>) -> Self {
        if request.metadata().contains_key(FORWARDED) { Self::Agent } else { Self::Operator }
    }
}

/// Sends the progress of one request to the log and, if there is one, to its client.
#[derive(Debug)]
pub(crate) struct ProgressSender {
    listener: Option<mpsc::Sender<Progress>>,
    /// Whether the listener is a forwarding agent, which reports interrupts with a call.
    is_relayed: bool,
    started: Instant,
    /// The number of the request's goal, or 0 until it is committed.
    goal: AtomicU64,
}

impl ProgressSender {
    /// Sends to the command line.
    pub(crate) fn to(listener: mpsc::Sender<Progress>) -> Self {
        Self { listener: Some(listener), ..Self::to_log() }
    }

    /// Sends to a forwarding agent. Losing that agent does not interrupt the request.
    pub(crate) fn to_relay(listener: mpsc::Sender<Progress>) -> Self {
        Self { is_relayed: true, ..Self::to(listener) }
    }

    /// Writes to the log only.
    pub(crate) fn to_log() -> Self {
        let (listener, is_relayed) = (None, false);
        Self { listener, is_relayed, started: Instant::now(), goal: AtomicU64::new(0) }
    }

    /// Whether the command line has disconnected, which interrupts the request.
    pub(crate) fn has_hung_up(&self) -> bool {
        !self.is_relayed && self.listener.as_ref().is_some_and(mpsc::Sender::is_closed)
    }

    /// Returns when the command line disconnects. Never returns for other listeners.
    pub(crate) async fn hung_up(&self) {
        match &self.listener {
            Some(listener) if !self.is_relayed => listener.closed().await,
            _ => std::future::pending().await,
        }
    }

    /// Records the number under which the request was committed.
    pub(crate) fn is_goal(&self, number: u64) {
        self.goal.store(number, Ordering::Relaxed);
        if let Some(listener) = &self.listener {
            // The line may be dropped, because every later line carries the number too.
            drop(listener.try_send(self.line(Kind::Waiting, String::new())));
        }
    }

    pub(crate) async fn note(&self, text: String) {
        tracing::info!("{text}");
        self.say(Kind::Note, text).await;
    }

    pub(crate) async fn step(&self, text: String) {
        tracing::info!("{text}");
        self.say(Kind::Step, text).await;
    }

    pub(crate) async fn step_done(&self, text: String) {
        tracing::info!("{text}");
        self.say(Kind::StepDone, text).await;
    }

    /// Reports a wait. The line is dropped if the queue is full.
    pub(crate) fn waiting(&self, text: String) {
        tracing::debug!("{text}");
        if let Some(listener) = &self.listener {
            drop(listener.try_send(self.line(Kind::Waiting, text)));
        }
    }

    /// Like [`Self::waiting`], for time that does not count towards the request's limit.
    pub(crate) fn preparing(&self, text: String) {
        if let Some(listener) = &self.listener {
            let code = PREPARING.to_owned();
            drop(listener.try_send(Progress { code, ..self.line(Kind::Waiting, text) }));
        }
    }

    pub(crate) async fn end(&self, outcome: Outcome, text: String) {
        if outcome == Outcome::Converged {
            tracing::info!("{text}");
        } else {
            tracing::warn!("{text}");
        }
        let last = Progress { outcome: outcome.into(), ..self.line(Kind::End, text) };
        self.send(last).await;
    }

    /// Ends with a refusal that the client recognises by its code.
    pub(crate) async fn refuse(&self, code: &str, text: String) {
        tracing::warn!("{text}");
        let (end, code) = (self.line(Kind::End, text), code.to_owned());
        self.send(Progress { outcome: Outcome::Refused.into(), code, ..end }).await;
    }

    /// Ends with the text of a success or a failure.
    pub(crate) async fn finish(&self, result: Result<String, String>) {
        match result {
            Ok(text) => self.end(Outcome::Converged, text).await,
            Err(reason) => self.end(Outcome::Failed, reason).await,
        }
    }

    /// Ends a request that must be sent to another agent: this one is no longer the leader and has
    /// committed nothing.
    pub(crate) async fn redirect(&self, text: String) {
        tracing::info!("{text}");
        let end = self.line(Kind::End, text);
        self.send(Progress { outcome: Outcome::Failed.into(), redirect: true, ..end }).await;
    }

    async fn say(&self, kind: Kind, text: String) {
        self.send(self.line(kind, text)).await;
    }

    async fn send(&self, progress: Progress) {
        if let Some(listener) = &self.listener {
            // `has_hung_up` detects a closed channel.
            drop(listener.send(progress).await);
        }
    }

    fn line(&self, kind: Kind, text: String) -> Progress {
        let elapsed_ms = base::millis(self.started.elapsed());
        let goal = self.goal.load(Ordering::Relaxed);
        Progress { kind: kind.into(), text, elapsed_ms, goal, ..Progress::default() }
    }
}

pub(crate) type ProgressStream = Pin<Box<dyn Stream<Item = Result<Progress, Status>> + Send>>;

/// The notice for the first step that must wait for a maintenance window, if any.
pub(crate) fn waits(
    plan: &Plan,
    observation: &Observation,
    windows: &[Window],
    now: SystemTime,
) -> Option<String> {
    let until = closed_until(windows, now)?;
    let step = plan.steps.iter().find(|step| step.action.is_disruptive(observation))?;
    Some(waits_for_window(&step.action, until))
}

/// The notice that a step waits for the maintenance window at `until`.
pub(crate) fn waits_for_window(action: &Action, until: SystemTime) -> String {
    let until = humantime::format_rfc3339_seconds(until);
    format!(
        "{action} waits for the maintenance window that opens at {until}; use `etcd-manager \
         apply --now` to run it immediately"
    )
}

/// Wraps a message in a request that is marked as forwarded.
pub(crate) fn forwarded<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    request
        .metadata_mut()
        .insert(FORWARDED, tonic::metadata::MetadataValue::from_static(REPORTS_INTERRUPTS));
    request
}

/// Spawns `work` and returns the stream of its progress.
pub(crate) fn in_task<F>(work: impl FnOnce(ProgressSender) -> F) -> ProgressStream
where
    F: Future<Output = ()> + Send + 'static,
{
    let (listener, lines) = mpsc::channel(PROGRESS_QUEUE_MAX);
    host::spawn(work(ProgressSender::to(listener)));
    Box::pin(ReceiverStream::new(lines).map(Ok))
}

/// A stream that contains only the final line.
pub(crate) fn ended(outcome: Outcome, text: String) -> ProgressStream {
    let last =
        Progress { kind: Kind::End.into(), outcome: outcome.into(), text, ..Progress::default() };
    Box::pin(tokio_stream::once(Ok(last)))
}

/// Prepends each line of `text` to a stream, as a note.
pub(crate) fn after_notes(text: &str, stream: ProgressStream) -> ProgressStream {
    let note = |line: &str| Progress {
        kind: Kind::Note.into(),
        text: line.to_owned(),
        ..Progress::default()
    };
    let notes: Vec<_> = text.lines().map(note).map(Ok).collect();
    Box::pin(tokio_stream::StreamExt::chain(tokio_stream::iter(notes), stream))
}

/// The final line for a request that another apply has replaced.
pub(crate) fn superseded_by(revision: u64) -> String {
    format!("superseded by another apply, of spec revision {revision}")
}

/// The status for a call that the agent's current state does not allow.
pub(crate) fn precondition(error: impl std::fmt::Display) -> Status {
    Status::failed_precondition(error.to_string())
}

/// Converts a goal's outcome to its wire form.
pub(crate) fn outcome_of(outcome: GoalOutcome) -> Outcome {
    match outcome {
        GoalOutcome::Reached => Outcome::Converged,
        GoalOutcome::Failed | GoalOutcome::Deferred => Outcome::Failed,
        GoalOutcome::Refused => Outcome::Refused,
        GoalOutcome::Interrupted | GoalOutcome::Postponed => Outcome::Held,
    }
}

/// The outcome and the final line for a request that could not be committed.
pub(crate) fn commit_failure(error: &ControlError) -> (Outcome, String) {
    let text = base::ErrorChain(error).to_string();
    match error {
        ControlError::Unanswered(_) => {
            let after = "the request may still be committed when the agents regain a quorum; check \
                 `etcd-manager status` then";
            (Outcome::NoQuorum, format!("{text}; {after}"))
        }
        ControlError::NotYet { .. } => (Outcome::Refused, text),
        _ => (Outcome::Failed, text),
    }
}
