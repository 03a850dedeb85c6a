//! Terminal output and prompts. Shows a request's progress as a live line on a terminal, plain
//! lines elsewhere, or JSON lines. Write errors, such as a closed pipe, are ignored.

use std::{
    io::{self, IsTerminal, Write},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use spec::Diagnostic;
use tokio::signal::unix::{SignalKind, signal};
use tonic::Streaming;
use wire::agentpb::{
    Progress,
    progress::{Kind, Outcome as Verdict},
};

use crate::{
    options::Output,
    outcome::{Failure, Outcome, REFUSED},
};

/// The refresh interval of the spinner.
const SPIN: Duration = Duration::from_millis(100);

/// How long the line of a failed step is held back, in case the final line repeats its reason.
const HOLD: Duration = Duration::from_secs(1);
/// Separates a failed step from its reason.
const FAILED: &str = ": failed: ";

/// A command's standard output and standard error.
#[derive(Debug)]
pub(crate) struct Screen {
    out: io::Stdout,
    err: io::Stderr,
    /// Whether `--verbose` was given.
    pub(crate) is_verbose: bool,
    /// Whether `--yes` was given. Of the prompts here, it answers only [`Screen::confirm_name`].
    pub(crate) assumes_yes: bool,
    /// The digest of a spec that the operator has confirmed, and the revision that it replaces.
    pub(crate) confirmed_spec: Option<(String, u64)>,
}

impl Screen {
    pub(crate) fn new() -> Self {
        Self {
            out: io::stdout(),
            err: io::stderr(),
            is_verbose: false,
            assumes_yes: false,
            confirmed_spec: None,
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

    /// Prints a line on standard output.
    pub(crate) fn line(&mut self, text: &str) {
        self.print(&format!("{text}\n"));
    }

    /// Prints text on standard output without adding a newline.
    pub(crate) fn print(&mut self, text: &str) {
        drop(self.out.write_all(text.as_bytes()));
        drop(self.out.flush());
    }

    /// Writes bytes to standard output. Returns `false` if it is closed.
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> bool {
        self.out.write_all(bytes).and_then(|()| self.out.flush()).is_ok()
    }

    /// Asks on standard error. Returns `true` only if `yes` is typed at a terminal.
    pub(crate) fn confirm(&mut self, question: &str) -> io::Result<bool> {
        let answer = self.ask(&format!("{question} Type yes: "))?;
        Ok(answer.is_some_and(|answer| answer == "yes"))
    }

    /// Whether standard input is a terminal.
    pub(crate) fn can_ask(&self) -> bool {
        io::stdin().is_terminal()
    }

    /// Prompts on standard error and reads a line. Returns `None` without a terminal.
    fn ask(&mut self, question: &str) -> io::Result<Option<String>> {
        if !self.can_ask() {
            return Ok(None);
        }
        self.err.write_all(question.as_bytes())?;
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        Ok(Some(answer.trim().to_owned()))
    }

    /// Requires the cluster's name, from `--confirm` or typed at a terminal. `action` completes the
    /// prompt "Type the cluster's name to ...".
    pub(crate) fn confirm_name(
        &mut self,
        cluster: &str,
        given: Option<&String>,
        action: &str,
    ) -> Result<(), Failure> {
        let typed = match given {
            Some(name) => Some(name.clone()),
            None if self.assumes_yes => return Ok(()),
            None => self.ask(&format!("Type the cluster's name to {action}: "))?,
        };
        let text = match typed {
            Some(name) if name == cluster => return Ok(()),
            Some(name) => format!("{name:?} is not the cluster's name; nothing was changed"),
            None => {
                format!("nothing was changed; pass `--confirm NAME` to {action} without a prompt")
            }
        };
        Err(Failure::new(REFUSED, text))
    }

    /// Prints a line on standard error.
    pub(crate) fn error(&mut self, text: &str) {
        drop(writeln!(self.err, "{}", text.trim_end()));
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
}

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

/// Prints a request's progress until it finishes. After Ctrl-C, the agent stops at the end of the
/// current step.
pub(crate) async fn follow(
    lines: Streaming<Progress>,
    output: Output,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let holds = "interrupted; the agent finishes the current step and then stops. Run `etcd-manager apply` to resume";
    follow_with_message(holds, lines, output, screen).await
}

/// Like [`follow`], with the message to print after Ctrl-C.
pub(crate) async fn follow_with_message(
    interrupted: &str,
    mut lines: Streaming<Progress>,
    output: Output,
    screen: &mut Screen,
) -> Result<Outcome, Failure> {
    let mut view = View::new(output, screen);
    // Use one listener for the whole loop, or a Ctrl-C between iterations would be lost.
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut held: Option<Progress> = None;
    loop {
        let next = tokio::select! {
            next = lines.message() => next,
            () = tokio::time::sleep(HOLD), if held.is_some() => {
                if let Some(step) = held.take() {
                    view.show(&step);
                }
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
                view.end(progress.outcome(), &progress.text, progress.elapsed_ms);
                return Ok(Outcome::Verdict(progress.outcome()));
            }
            Ok(Some(progress))
                if output != Output::Json
                    && progress.kind() == Kind::StepDone
                    && progress.text.contains(FAILED) =>
            {
                held = Some(progress);
            }
            Ok(Some(progress)) => view.show(&progress),
            Ok(None) => return Err(lost("connection closed")),
            Err(status) => return Err(lost(status.message())),
        }
    }
}

/// The line of a failed step, without its reason if the final line contains it.
fn without_repeated_reason(step: &str, last: &str) -> String {
    match step.split_once(FAILED) {
        Some((description, reason)) if last.contains(reason) => format!("{description}: failed"),
        _ => step.to_owned(),
    }
}

fn lost(why: &str) -> Failure {
    Failure::failed(format!(
        "lost the connection to the agent ({why}); the operation may continue, so check `etcd-manager status` before you repeat it"
    ))
}

enum View<'a> {
    Live { bar: ProgressBar, screen: &'a mut Screen },
    Plain(&'a mut Screen),
    Json(&'a mut Screen),
}

impl<'a> View<'a> {
    fn new(output: Output, screen: &'a mut Screen) -> Self {
        if output == Output::Json {
            return Self::Json(screen);
        }
        if !screen.is_terminal() {
            return Self::Plain(screen);
        }
        let bar = ProgressBar::new_spinner();
        if let Ok(style) = ProgressStyle::with_template("{spinner} {wide_msg}") {
            bar.set_style(style);
        }
        bar.enable_steady_tick(SPIN);
        Self::Live { bar, screen }
    }

    fn show(&mut self, progress: &Progress) {
        let Progress { text, elapsed_ms, .. } = progress;
        match (self, progress.kind()) {
            (Self::Json(screen), kind) => {
                json_line(screen, kind_word(kind), text, None, *elapsed_ms);
            }
            (Self::Live { bar, .. }, Kind::Step | Kind::Waiting) => bar.set_message(text.clone()),
            (Self::Live { bar, .. }, _) => bar.println(stamped(text, *elapsed_ms)),
            // Plain output shows steps but omits waiting updates.
            (Self::Plain(_), Kind::Waiting) => {}
            (Self::Plain(screen), Kind::Step) => {
                screen.line(&stamped(&format!("{text} ..."), *elapsed_ms));
            }
            (Self::Plain(screen), _) => screen.line(&stamped(text, *elapsed_ms)),
        }
    }

    fn end(&mut self, verdict: Verdict, text: &str, elapsed_ms: u64) {
        let screen = match self {
            Self::Json(screen) => {
                json_line(
                    screen,
                    kind_word(Kind::End),
                    text,
                    Some(verdict_word(verdict)),
                    elapsed_ms,
                );
                return;
            }
            Self::Live { bar, screen } => {
                bar.finish_and_clear();
                screen
            }
            Self::Plain(screen) => screen,
        };
        if verdict == Verdict::Converged {
            screen.line(&stamped(text, elapsed_ms));
        } else {
            screen.error(&format!("{}: {text}", verdict_word(verdict)));
        }
    }
}

fn json_line(
    screen: &mut Screen,
    kind: &'static str,
    text: &str,
    outcome: Option<&'static str>,
    elapsed_ms: u64,
) {
    let line = serde_json::to_string(&JsonLine { kind, text, outcome, elapsed_ms });
    screen.line(&line.unwrap_or_default());
}

fn stamped(text: &str, elapsed_ms: u64) -> String {
    format!("{:>4}.{} s  {text}", elapsed_ms / 1000, elapsed_ms % 1000 / 100)
}

fn kind_word(kind: Kind) -> &'static str {
    match kind {
        Kind::Note => "note",
        Kind::Step => "step",
        Kind::Waiting => "waiting",
        Kind::StepDone => "step-done",
        Kind::End => "end",
    }
}

pub(crate) fn verdict_word(verdict: Verdict) -> &'static str {
    match verdict {
        Verdict::Converged => "converged",
        Verdict::Failed => "failed",
        Verdict::BadSpec => "bad-spec",
        Verdict::Refused => "refused",
        Verdict::Held => "held",
        Verdict::NoQuorum => "no-quorum",
    }
}
