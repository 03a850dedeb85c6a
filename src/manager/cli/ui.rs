//! Terminal output and prompts. Progress is a live line on a terminal, occasional plain lines
//! elsewhere, or JSON lines. Write errors, such as a closed pipe, are ignored.

pub(crate) mod confirm;
mod follow;
mod reminder;
pub(crate) mod status_table;
pub(crate) mod text;

use std::{
    io::{self, IsTerminal, Write},
    time::{Duration, Instant},
};

use backup::Meter;
use base::{Clock, SystemClock};
use futures::future::LocalBoxFuture;
use indicatif::{ProgressBar, ProgressStyle};
use ops::{
    manual::Manual,
    outcome::{Failure, Outcome, REFUSED},
    reporter::{Output, Reporter, polling},
};
use serde::Serialize;
use spec::Diagnostic;
use tokio::task::{JoinHandle, spawn_blocking};
use tonic::Streaming;
use wire::agentpb::Progress;

use self::reminder::{Reminder, SILENCE_MAX};

/// The interval between progress updates on a terminal.
const LIVE_INTERVAL: Duration = Duration::from_millis(100);
/// The interval between progress updates that each print a line.
const LINE_INTERVAL: Duration = Duration::from_secs(2);

/// A command's environment and terminal.
pub(crate) type Session = ops::session::Session<Ui>;

/// The global options `--verbose` and `--yes`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UiOptions {
    pub(crate) is_verbose: bool,
    pub(crate) assumes_yes: bool,
}

/// A command's standard streams.
#[derive(Debug)]
pub(crate) struct Ui {
    out: io::Stdout,
    err: io::Stderr,
    options: UiOptions,
    /// The digest of a spec that the operator has confirmed, and the revision that it replaces.
    confirmed_spec: Option<(String, u64)>,
    /// The digest of a spec that may resemble an earlier revision on purpose.
    reverting_spec: Option<String>,
    /// The digest of a spec whose changes the command line names, as in `member remove n3`.
    pub(crate) edited_spec: Option<String>,
    /// Redacts the progress of the next request.
    secrets: spec::redaction::ChangeFilter,
    /// The cluster whose SSH user the agents' advice should name; empty if it is unknown.
    pub(crate) cluster: String,
    /// Whether the command runs as a step of another one, which then gives the advice.
    pub(crate) is_step: bool,
    /// If set, collects the lines that report a request's failure instead of printing them.
    withheld: Option<Vec<Progress>>,
    manual: Manual,
    /// The page of the manual that was cited most recently.
    cited_page: Option<String>,
    progress_format: Output,
    started: Instant,
    last_update: Instant,
    step: String,
    /// Present while a step runs on a terminal. Any output other than a note removes it.
    bar: Option<ProgressBar>,
    /// Takes the place of `bar` without a terminal.
    reminder: Option<Reminder>,
}

impl Ui {
    pub(crate) fn new() -> Self {
        Self::with_options(UiOptions::default(), Manual::default())
    }

    pub(crate) fn with_options(options: UiOptions, manual: Manual) -> Self {
        let started = SystemClock.now();
        Self {
            out: io::stdout(),
            err: io::stderr(),
            options,
            confirmed_spec: None,
            reverting_spec: None,
            edited_spec: None,
            secrets: spec::redaction::ChangeFilter::default(),
            cluster: String::new(),
            is_step: false,
            withheld: None,
            manual,
            cited_page: None,
            progress_format: Output::Text,
            started,
            last_update: started,
            step: String::new(),
            bar: None,
            reminder: None,
        }
    }

    fn is_terminal(&self) -> bool {
        self.out.is_terminal()
    }

    /// Whether standard output may use colour (<https://no-color.org>).
    pub(crate) fn has_colour(&self) -> bool {
        let is_declined = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let is_dumb = std::env::var_os("TERM").is_some_and(|name| name == "dumb");
        self.is_terminal() && !is_declined && !is_dumb
    }

    /// Prints a value as indented JSON.
    pub(crate) fn json(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(value);
        self.line(&text.map_err(|error| Failure::failed(error.to_string()))?);
        Ok(())
    }

    /// Prints text on standard output without adding a newline.
    pub(crate) fn print(&mut self, text: &str) {
        self.clear();
        self.note_cited_page(text);
        drop(self.out.write_all(text.as_bytes()));
        drop(self.out.flush());
    }

    /// Writes bytes to standard output. Returns `false` if it is closed.
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> bool {
        self.clear();
        self.out.write_all(bytes).and_then(|()| self.out.flush()).is_ok()
    }

    /// Prompts on standard error and reads a line. Returns `None` without a terminal.
    pub(crate) fn ask(&mut self, request: &str) -> io::Result<Option<String>> {
        if !self.can_ask() {
            return Ok(None);
        }
        self.clear();
        self.err.write_all(request.as_bytes())?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        Ok(Some(answer.trim().to_owned()))
    }

    /// Prints the warnings of a configuration file, and the command that explains them.
    pub(crate) fn warnings(&mut self, warnings: &[Diagnostic]) {
        for warning in warnings {
            self.error(&warning.to_string());
        }
        if let Some(first) = warnings.first() {
            self.error(&first.explain_hint());
        }
    }

    /// Prints a request's progress until it finishes. After Ctrl-C, the agent stops at the end of the
    /// current step.
    pub(crate) async fn follow(
        &mut self,
        lines: Streaming<Progress>,
        output: Output,
    ) -> Result<Outcome, Failure> {
        let interrupted = "interrupted; the agent finishes the current step and starts no other. Run the same command to resume";
        self.follow_with_message(interrupted, lines, output).await
    }

    /// Like [`Self::follow`], for a request that has recorded a spec.
    pub(crate) async fn follow_apply(
        &mut self,
        lines: Streaming<Progress>,
        output: Output,
    ) -> Result<Outcome, Failure> {
        let interrupted = "interrupted; the agent finishes the current step and starts no other. Run `etcd-manager apply` to resume";
        self.follow_with_message(interrupted, lines, output).await
    }

    /// Awaits the work of a command that cron may run. Its standard error is only for warnings, so
    /// progress lines go to standard output, unless that is a JSON document.
    pub(crate) async fn watch<T>(
        &mut self,
        meter: &Meter,
        output: Output,
        work: impl Future<Output = T>,
    ) -> T {
        let (bar, mut due) = (spinner(), SystemClock.now() + SILENCE_MAX);
        let show = |detail: &str| {
            if let Some(bar) = &bar {
                bar.set_message(detail.to_owned());
            } else if output == Output::Text && SystemClock.now() >= due {
                self.line(&format!("  {detail}"));
                due = SystemClock.now() + SILENCE_MAX;
            }
        };
        let result = polling(meter, show, work).await;
        bar.iter().for_each(ProgressBar::finish_and_clear);
        result
    }

    /// Starts a step that is announced only on a terminal, or once it has taken some time.
    pub(crate) fn quiet_step(&mut self, text: &str) -> &mut dyn Reporter {
        self.clear();
        (self.bar, self.step) = (spinner(), text.to_owned());
        self.last_update = SystemClock.now();
        if self.bar.is_none() {
            self.last_update += SILENCE_MAX - LINE_INTERVAL;
        }
        self
    }

    /// On a terminal, prints the command that opens the page that the output has cited.
    pub(crate) fn offer_cited_page(&mut self) {
        if let Some(page) = self.cited_page.take()
            && self.is_terminal()
            && self.err.is_terminal()
        {
            self.error(&format!("To read the cited page: etcd-manager explain {page}"));
        }
    }

    fn note_cited_page(&mut self, text: &str) {
        if let Some(page) = self.manual.cited_in(text) {
            self.cited_page = Some(page.to_owned());
        }
    }

    fn show_step(&mut self, text: String) {
        self.last_update = SystemClock.now();
        match &self.bar {
            Some(bar) => return bar.set_message(text),
            None if self.is_json() => self.json_text("step", &text),
            None => self.error(&text),
        }
        let (is_json, started) = (self.is_json(), self.started);
        self.reminder = Some(Reminder::start(SILENCE_MAX, move || {
            let elapsed_ms = base::millis(SystemClock.now().saturating_duration_since(started));
            let line =
                serde_json::json!({ "kind": "step", "text": text, "elapsed_ms": elapsed_ms });
            drop(if is_json {
                writeln!(io::stdout(), "{line}")
            } else {
                writeln!(io::stderr(), "{text}")
            });
        }));
    }

    fn json_text(&mut self, kind: &'static str, text: &str) {
        <dyn Reporter>::json_line(self, kind, serde_json::json!({ "text": text }));
    }
}

impl Reporter for Ui {
    fn line(&mut self, text: &str) {
        self.print(&format!("{text}\n"));
    }

    fn error(&mut self, text: &str) {
        self.clear();
        self.note_cited_page(text);
        drop(writeln!(self.err, "{}", text.trim_end()));
    }

    fn can_ask(&self) -> bool {
        io::stdin().is_terminal()
    }

    fn confirm(&mut self, request: &str) -> io::Result<bool> {
        let answer = self.ask(&format!("{request} Type yes: "))?;
        Ok(answer.is_some_and(|answer| answer == "yes"))
    }

    fn confirm_name(
        &mut self,
        cluster: &str,
        given: Option<&String>,
        action: &str,
    ) -> Result<(), Failure> {
        let typed = match given {
            Some(name) => Some(name.clone()),
            None if self.assumes_yes() => return Ok(()),
            None => self.ask(&format!("Type the cluster's name to {action}: "))?,
        };
        let text = match typed {
            Some(name) if name == cluster => return Ok(()),
            Some(name) => format!("{name:?} is not the cluster's name; nothing was changed"),
            None => {
                let command = ops::consent::repeated(&["--confirm", cluster]);
                format!("nothing was changed. To {action} without a prompt, run:\n  {command}")
            }
        };
        Err(Failure::new(REFUSED, text))
    }

    fn is_verbose(&self) -> bool {
        self.options.is_verbose
    }

    fn assumes_yes(&self) -> bool {
        self.options.assumes_yes
    }

    fn read_line(&mut self) -> JoinHandle<io::Result<Option<String>>> {
        spawn_blocking(|| {
            let mut line = String::new();
            Ok((io::stdin().read_line(&mut line)? > 0).then(|| line.trim().to_owned()))
        })
    }

    fn start_progress(&mut self, output: Output) {
        self.progress_format = output;
        self.started = SystemClock.now();
        self.last_update = self.started;
    }

    fn is_json(&self) -> bool {
        self.progress_format == Output::Json
    }

    fn elapsed(&self) -> Duration {
        SystemClock.now().saturating_duration_since(self.started)
    }

    fn step(&mut self, text: String) {
        if self.bar.is_none() && !self.is_json() && self.err.is_terminal() {
            self.bar = spinner();
        }
        self.show_step(format!("{text} ..."));
        self.step = text;
    }

    fn update(&mut self, detail: &dyn Fn() -> String) {
        let interval = if self.bar.is_some() { LIVE_INTERVAL } else { LINE_INTERVAL };
        if SystemClock.now().saturating_duration_since(self.last_update) >= interval {
            self.show_step(format!("{}: {}", self.step, detail()));
        }
    }

    fn aside(&mut self, text: &str) {
        let reminder = self.reminder.take();
        if self.is_json() {
            self.json_text("note", text);
        } else if let Some(bar) = &self.bar {
            bar.suspend(|| drop(writeln!(self.err, "{}", text.trim_end())));
        } else {
            self.error(text);
        }
        self.reminder = reminder;
    }

    fn clear(&mut self) {
        self.reminder = None;
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }

    fn follow_with_message<'a>(
        &'a mut self,
        interrupted: &'a str,
        lines: Streaming<Progress>,
        output: Output,
    ) -> LocalBoxFuture<'a, Result<Outcome, Failure>> {
        self.clear();
        Box::pin(follow::print_progress(interrupted, lines, output, self))
    }
}

impl Drop for Ui {
    fn drop(&mut self) {
        self.clear();
    }
}

/// `None` if standard error is redirected or is a dumb terminal, where a bar discards its lines.
fn spinner() -> Option<ProgressBar> {
    let bar = ProgressBar::new_spinner();
    if bar.is_hidden() {
        return None;
    }
    if let Ok(style) = ProgressStyle::with_template("{spinner} {msg}") {
        bar.set_style(style);
    }
    bar.enable_steady_tick(LIVE_INTERVAL);
    Some(bar)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[test]
    fn progress_is_reported_while_the_work_blocks() {
        let (report, reported) = mpsc::channel();
        let detail = || format!("{:?}", report.send(()));
        let ui: &mut dyn Reporter = &mut Ui::new();
        assert_eq!(ui.during(detail, || reported.recv_timeout(LINE_INTERVAL * 10)), Ok(()));
    }
}
