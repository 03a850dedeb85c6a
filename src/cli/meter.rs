//! Progress of work that the command does itself: a live line on a terminal, occasional lines on standard error elsewhere, or JSON lines.

use std::{
    io::{self, IsTerminal},
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use base::Clock;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::{options::Output, screen::Screen};

const LIVE_INTERVAL: Duration = Duration::from_millis(100);
const LINE_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Meter {
    output: Output,
    clock: Arc<dyn Clock>,
    screen: Screen,
    started: Instant,
    last_update: Instant,
    step: String,
    /// Present while a step runs on a terminal.
    bar: Option<ProgressBar>,
}

/// A line of `--output json`.
#[derive(Serialize)]
struct Line<T> {
    kind: &'static str,
    #[serde(flatten)]
    fields: T,
    elapsed_ms: u64,
}

impl Meter {
    pub(crate) fn new(output: Output, clock: Arc<dyn Clock>) -> Self {
        let (started, screen) = (clock.now(), Screen::new());
        Self {
            output,
            clock,
            screen,
            started,
            last_update: started,
            step: String::new(),
            bar: None,
        }
    }

    pub(crate) fn is_json(&self) -> bool {
        self.output == Output::Json
    }

    /// Starts the next step.
    pub(crate) fn step(&mut self, text: String) {
        if self.bar.is_none() && !self.is_json() && io::stderr().is_terminal() {
            let bar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{spinner} {wide_msg}") {
                bar.set_style(style);
            }
            bar.enable_steady_tick(LIVE_INTERVAL);
            self.bar = Some(bar);
        }
        self.show(format!("{text} ..."));
        self.step = text;
    }

    /// Reports how far the current step is. `detail` is only called when an update is due.
    pub(crate) fn update(&mut self, detail: impl FnOnce() -> String) {
        let interval = if self.bar.is_some() { LIVE_INTERVAL } else { LINE_INTERVAL };
        if self.clock.now().saturating_duration_since(self.last_update) >= interval {
            self.show(format!("{}: {}", self.step, detail()));
        }
    }

    /// Runs blocking `work`, while another thread keeps updating the step with `detail`.
    pub(crate) fn during<T>(
        &mut self,
        detail: impl Fn() -> String + Send,
        work: impl FnOnce() -> T,
    ) -> T {
        std::thread::scope(|scope| {
            let (_running, finished) = mpsc::channel::<()>();
            scope.spawn(move || {
                while finished.recv_timeout(LIVE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    self.update(&detail);
                }
            });
            work()
        })
    }

    /// Prints a line that stays, on standard error.
    pub(crate) fn note(&mut self, text: &str) {
        if self.is_json() {
            self.json("note", serde_json::json!({ "text": text }));
        } else if let Some(bar) = &self.bar {
            bar.suspend(|| self.screen.error(text));
        } else {
            self.screen.error(text);
        }
    }

    /// Prints a result line on standard output, and ends the live line.
    pub(crate) fn line(&mut self, text: &str) {
        self.clear();
        self.screen.line(text);
    }

    /// Removes the live line.
    pub(crate) fn clear(&mut self) {
        if let Some(bar) = self.bar.take() {
            bar.finish_and_clear();
        }
    }

    /// Prints the fields of a struct as one JSON line.
    pub(crate) fn json(&mut self, kind: &'static str, fields: impl Serialize) {
        let elapsed_ms = base::millis(self.clock.now().saturating_duration_since(self.started));
        let line = serde_json::to_string(&Line { kind, fields, elapsed_ms });
        self.screen.line(&line.expect("a struct of strings and numbers is valid JSON"));
    }

    fn show(&mut self, text: String) {
        self.last_update = self.clock.now();
        match &self.bar {
            Some(bar) => bar.set_message(text),
            None if self.is_json() => self.json("step", serde_json::json!({ "text": text })),
            None => self.screen.error(&text),
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_is_reported_while_the_work_blocks() {
        let (report, reported) = mpsc::channel();
        let detail = || format!("{:?}", report.send(()));
        let mut meter = Meter::new(Output::Text, Arc::new(base::SystemClock));
        assert_eq!(meter.during(detail, || reported.recv_timeout(LINE_INTERVAL * 10)), Ok(()));
    }
}
