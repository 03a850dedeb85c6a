//! Prints the progress that an agent streams back: as a live line on a terminal, plain lines
//! elsewhere, or JSON lines.

use std::time::Duration;

use indicatif::ProgressBar;
use ops::{
    invocation::Invocation,
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter, outcome_name},
};
use serde::Serialize;
use tokio::{
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep_until},
};
use tonic::Streaming;
use wire::agentpb::{
    Progress,
    progress::{Kind, Outcome as Verdict},
};

use crate::ui::{Ui, reminder::SILENCE_MAX, spinner};

/// How long the line of a failed step is held back, in case the final line repeats its reason.
const HOLD: Duration = Duration::from_secs(1);

/// A line of `--output json`.
#[derive(Debug, Serialize)]
struct JsonLine<'a> {
    kind: &'static str,
    #[serde(skip_serializing_if = "str::is_empty")]
    text: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    outcome: Option<&'static str>,
    elapsed_ms: u64,
}

/// Prints progress until the request finishes, or `interrupted` after Ctrl-C.
pub(super) async fn print_progress(
    interrupted: &str,
    mut lines: Streaming<Progress>,
    output: Output,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let invocation = Invocation::over_ssh(&ui.cluster);
    let secrets = std::mem::take(&mut ui.secrets);
    let mut view = View::new(output, ui);
    // Use one listener for the whole loop, or a Ctrl-C between iterations would be lost.
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut held: Option<Progress> = None;
    let (started, mut timeline) = (Instant::now(), Timeline::default());
    let mut current = CurrentStep { text: String::new(), due: started + SILENCE_MAX };
    loop {
        let mut next = tokio::select! {
            next = lines.message() => next,
            () = tokio::time::sleep(HOLD), if held.is_some() => {
                if let Some(step) = held.take() {
                    view.show(&step);
                }
                continue;
            }
            () = sleep_until(current.due) => {
                view.remind(&current.text, timeline.last_ms.max(base::millis(started.elapsed())));
                current.due = Instant::now() + SILENCE_MAX;
                continue;
            }
            _ = interrupts.recv() => {
                if let Some(step) = &held {
                    view.show(step);
                }
                // Dropping the stream tells the agent that the client has gone.
                drop(lines);
                view.end(Verdict::Held, interrupted, 0);
                return Ok(Outcome::Verdict(Verdict::Held));
            }
        };
        if let Ok(Some(progress)) = &mut next {
            progress.text = invocation.complete_quoted(&secrets.progress(&progress.text));
            progress.elapsed_ms =
                timeline.stamp(progress.elapsed_ms, base::millis(started.elapsed()));
            current.observe(progress, output);
        }
        if let Some(mut step) = held.take() {
            if let Ok(Some(last)) = &next
                && last.kind() == Kind::End
            {
                step.text = without_repeated_reason(&step.text, &last.text);
            }
            view.show(&step);
        }
        match next {
            Ok(Some(progress)) if progress.kind() == Kind::End => {
                if !view.withhold(&progress) {
                    view.end(progress.outcome(), &progress.text, progress.elapsed_ms);
                } else if let View::Live { bar, .. } = &view {
                    bar.finish_and_clear();
                }
                return Ok(Outcome::Verdict(progress.outcome()));
            }
            Ok(Some(progress))
                if output != Output::Json
                    && progress.kind() == Kind::StepDone
                    && host::failed_step(&progress.text).is_some() =>
            {
                held = Some(progress);
            }
            Ok(Some(progress)) => view.show(&progress),
            Ok(None) => return Err(lost("connection closed")),
            Err(status) => return Err(lost(status.message())),
        }
    }
}

impl Ui {
    /// Withholds a request's failure, for a command that may succeed in spite of it.
    pub(crate) fn withhold_failure(&mut self) {
        self.withheld = Some(Vec::new());
    }

    /// Prints the withheld lines.
    pub(crate) fn release_failure(&mut self, output: Output) {
        for line in self.withheld.take().unwrap_or_default() {
            let mut view =
                if output == Output::Json { View::Json(self) } else { View::Plain(self) };
            if line.kind() == Kind::End {
                view.end(line.outcome(), &line.text, line.elapsed_ms);
            } else {
                view.show(&line);
            }
        }
    }

    /// Ends the request with a success instead. Only `--verbose` shows the agent's reason.
    pub(crate) fn replace_failure(&mut self, success: &str, output: Output) {
        let last = self.withheld.take().and_then(|mut lines| lines.pop());
        let Some(last) = last.filter(|it| it.kind() == Kind::End) else {
            return self.error(success);
        };
        if self.is_verbose() {
            self.error(&last.text);
        }
        View::new(output, self).end(Verdict::Converged, success, last.elapsed_ms);
    }
}

/// The latest state of the running step, and when to print it if nothing else is printed.
struct CurrentStep {
    text: String,
    due: Instant,
}

impl CurrentStep {
    fn observe(&mut self, line: &Progress, output: Output) {
        match line.kind() {
            Kind::Step | Kind::Waiting if !line.text.is_empty() => self.text.clone_from(&line.text),
            Kind::StepDone => self.text.clear(),
            _ => {}
        }
        if line.kind() != Kind::Waiting || output == Output::Json {
            self.due = Instant::now() + SILENCE_MAX;
        }
    }
}

/// Keeps the times in order when a new leader agent takes over a request and counts from zero.
#[derive(Default)]
struct Timeline {
    offset_ms: u64,
    last_ms: u64,
}

impl Timeline {
    fn stamp(&mut self, reported_ms: u64, local_ms: u64) -> u64 {
        if reported_ms.saturating_add(self.offset_ms) < self.last_ms {
            self.offset_ms = local_ms.max(self.last_ms) - reported_ms;
        }
        self.last_ms = reported_ms.saturating_add(self.offset_ms);
        self.last_ms
    }
}

/// The line of a failed step, without its reason if the final line contains it.
fn without_repeated_reason(step: &str, last: &str) -> String {
    match host::failed_step(step) {
        Some((description, reason)) if last.contains(reason) => format!("{description}: failed"),
        _ => step.to_owned(),
    }
}

fn lost(why: &str) -> Failure {
    Failure::failed(format!(
        "lost the connection to the agent ({why}); the operation may continue, so check `etcd-manager status` and `etcd-manager events` before you repeat it"
    ))
}

enum View<'a> {
    Live { bar: ProgressBar, ui: &'a mut Ui },
    Plain(&'a mut Ui),
    Json(&'a mut Ui),
}

impl<'a> View<'a> {
    fn new(output: Output, ui: &'a mut Ui) -> Self {
        if output == Output::Json {
            return Self::Json(ui);
        }
        if !ui.is_terminal() {
            return Self::Plain(ui);
        }
        let Some(bar) = spinner() else { return Self::Plain(ui) };
        Self::Live { bar, ui }
    }

    /// Keeps a line that reports a failure, if the command has asked for that.
    fn withhold(&mut self, line: &Progress) -> bool {
        let (Self::Live { ui, .. } | Self::Plain(ui) | Self::Json(ui)) = self;
        let is_failure = match line.kind() {
            Kind::End => line.outcome() == Verdict::Failed,
            kind => kind == Kind::StepDone && host::failed_step(&line.text).is_some(),
        };
        let Some(lines) = ui.withheld.as_mut().filter(|_| is_failure) else { return false };
        lines.push(line.clone());
        true
    }

    fn show(&mut self, progress: &Progress) {
        if self.withhold(progress) {
            return;
        }
        let Progress { text, elapsed_ms, .. } = progress;
        match (self, progress.kind()) {
            (Self::Json(ui), kind) => {
                json_line(ui, kind_name(kind), text, None, *elapsed_ms);
            }
            (Self::Live { bar, .. }, Kind::Step | Kind::Waiting) => bar.set_message(text.clone()),
            (Self::Live { bar, .. }, _) => bar.println(stamped(text, *elapsed_ms)),
            // Plain output has these only as reminders.
            (Self::Plain(_), Kind::Waiting) => {}
            (Self::Plain(ui), Kind::Step) => {
                ui.line(&stamped(&format!("{text} ..."), *elapsed_ms));
            }
            (Self::Plain(ui), _) => ui.line(&stamped(text, *elapsed_ms)),
        }
    }

    fn remind(&mut self, text: &str, elapsed_ms: u64) {
        let text = if text.is_empty() { "waiting for the agent" } else { text };
        match self {
            Self::Live { .. } => {}
            Self::Plain(ui) => ui.line(&stamped(&format!("  {text}"), elapsed_ms)),
            Self::Json(ui) => json_line(ui, kind_name(Kind::Waiting), text, None, elapsed_ms),
        }
    }

    fn end(&mut self, verdict: Verdict, text: &str, elapsed_ms: u64) {
        let ui = match self {
            Self::Json(ui) => {
                json_line(ui, kind_name(Kind::End), text, Some(outcome_name(verdict)), elapsed_ms);
                return;
            }
            Self::Live { bar, ui } => {
                bar.finish_and_clear();
                ui
            }
            Self::Plain(ui) => ui,
        };
        if verdict == Verdict::Converged {
            ui.line(&stamped(text, elapsed_ms));
        } else {
            ui.error(&format!("{}: {text}", outcome_name(verdict)));
        }
    }
}

fn json_line(
    ui: &mut Ui,
    kind: &'static str,
    text: &str,
    outcome: Option<&'static str>,
    elapsed_ms: u64,
) {
    let line = serde_json::to_string(&JsonLine { kind, text, outcome, elapsed_ms });
    ui.line(&line.unwrap_or_default());
}

fn stamped(text: &str, elapsed_ms: u64) -> String {
    format!("{:>4}.{} s  {text}", elapsed_ms / 1000, elapsed_ms % 1000 / 100)
}

fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Note => "note",
        Kind::Step => "step",
        Kind::Waiting => "waiting",
        Kind::StepDone => "step-done",
        Kind::End => "end",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_continue_after_a_change_of_the_leader_agent() {
        let mut timeline = Timeline::default();
        let times = [(700, 690), (100, 3000), (600, 3510)];
        assert_eq!(
            times.map(|(reported, local)| timeline.stamp(reported, local)),
            [700, 3000, 3500]
        );
    }
}
