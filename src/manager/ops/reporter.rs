//! The interface through which an operation prints its output and asks the operator.

use std::{
    io,
    sync::{
        atomic::{AtomicU64, Ordering},
        mpsc::{self, RecvTimeoutError},
    },
    time::Duration,
};

use backup::Meter;
use futures::future::{BoxFuture, LocalBoxFuture};
use serde::Serialize;
use tokio::{
    signal::unix::{SignalKind, signal},
    task::JoinHandle,
};
use tonic::Streaming;
use wire::agentpb::{Progress, progress::Outcome as Verdict};

use crate::outcome::{Failure, Outcome};

/// How often blocking work offers a progress update.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Completes at the first Ctrl-C since its creation.
pub type Interrupt = BoxFuture<'static, ()>;

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Output {
    Text,
    Json,
}

/// Receives an operation's results, progress and questions. Write errors are ignored.
pub trait Reporter: Send {
    /// Prints a result line on standard output.
    fn line(&mut self, text: &str);

    /// Prints a line on standard error.
    fn error(&mut self, text: &str);

    /// Reports on standard error something that needs the operator's attention.
    fn warning(&mut self, text: &str) {
        self.error(&format!("warning: {text}"));
    }

    /// Reports on standard error something that the operator may not expect.
    fn note(&mut self, text: &str) {
        self.error(&format!("note: {text}"));
    }

    /// Whether to show internal details.
    fn is_verbose(&self) -> bool;

    /// Whether an operator can answer questions.
    fn can_ask(&self) -> bool;

    /// Whether `--yes` was given. Of the prompts here, it answers only [`Self::confirm_name`].
    fn assumes_yes(&self) -> bool;

    /// Returns `true` only if the operator types `yes`.
    fn confirm(&mut self, request: &str) -> io::Result<bool>;

    /// Requires the cluster's name, either `given` or typed. `action` completes the prompt "Type the
    /// cluster's name to ...".
    fn confirm_name(
        &mut self,
        cluster: &str,
        given: Option<&String>,
        action: &str,
    ) -> Result<(), Failure>;

    /// Reads a line without blocking the runtime. Yields `None` at the end of the input.
    fn read_line(&mut self) -> JoinHandle<io::Result<Option<String>>>;

    /// Listens for Ctrl-C, which no longer ends the process from now on.
    fn interrupt(&self) -> io::Result<Interrupt> {
        let mut signals = signal(SignalKind::interrupt())?;
        Ok(Box::pin(async move { signals.recv().await.unwrap_or_default() }))
    }

    /// Sets the format of the following steps and notes, and restarts [`Self::elapsed`].
    fn start_progress(&mut self, output: Output);

    /// Whether progress is printed as JSON lines.
    fn is_json(&self) -> bool;

    /// The time since [`Self::start_progress`].
    fn elapsed(&self) -> Duration;

    /// Starts the next step.
    fn step(&mut self, text: String);

    /// Reports how far the current step is. `detail` is only called when an update is due.
    fn update(&mut self, detail: &dyn Fn() -> String);

    /// Prints a line that stays, without ending the current step.
    fn aside(&mut self, text: &str);

    /// Removes the live line of the current step.
    fn clear(&mut self);

    /// Prints an agent's progress until its request finishes. After Ctrl-C, prints `interrupted` and
    /// drops the stream.
    fn follow_with_message<'a>(
        &'a mut self,
        interrupted: &'a str,
        lines: Streaming<Progress>,
        output: Output,
    ) -> LocalBoxFuture<'a, Result<Outcome, Failure>>;
}

impl dyn Reporter + '_ {
    /// Runs blocking `work`, while another thread keeps updating the step with `detail`.
    pub fn during<T>(&mut self, detail: impl Fn() -> String + Send, work: impl FnOnce() -> T) -> T {
        std::thread::scope(|scope| {
            let (_running, finished) = mpsc::channel::<()>();
            scope.spawn(move || {
                while finished.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    self.update(&detail);
                }
            });
            work()
        })
    }

    /// Runs blocking `work`, and shows the progress of `meter`. Between its passes, shows the number
    /// of records that `work` reports.
    pub fn metered<T>(&mut self, meter: &Meter, work: impl FnOnce(&mut dyn FnMut(u64)) -> T) -> T {
        let records = AtomicU64::new(0);
        let detail = || {
            meter.describe().unwrap_or_else(|| match records.load(Ordering::Relaxed) {
                0 => "in progress".to_owned(),
                count => format!("{count} records"),
            })
        };
        self.during(detail, || work(&mut |count| records.store(count, Ordering::Relaxed)))
    }

    /// Prints the fields of a struct as one JSON line.
    pub fn json_line(&mut self, kind: &'static str, fields: impl Serialize) {
        let line =
            serde_json::to_string(&Line { kind, fields, elapsed_ms: base::millis(self.elapsed()) });
        self.line(&line.expect("a struct of strings and numbers is valid JSON"));
    }
}

/// Awaits `work`, and keeps passing the progress of `meter` to `show`.
pub async fn polling<T>(
    meter: &Meter,
    mut show: impl FnMut(&str),
    work: impl Future<Output = T>,
) -> T {
    let mut work = Box::pin(work);
    loop {
        match tokio::time::timeout(POLL_INTERVAL, &mut work).await {
            Ok(result) => return result,
            Err(_) => show(meter.describe().as_deref().unwrap_or("in progress")),
        }
    }
}

/// A line of `--output json`.
#[derive(Serialize)]
struct Line<T> {
    kind: &'static str,
    #[serde(flatten)]
    fields: T,
    elapsed_ms: u64,
}

pub fn outcome_name(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Converged => "converged",
        Verdict::Failed => "failed",
        Verdict::BadSpec => "bad-spec",
        Verdict::Refused => "refused",
        Verdict::Held => "held",
        Verdict::NoQuorum => "no-quorum",
    }
}
