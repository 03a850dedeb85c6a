//! `status --watch`: the plain-text equivalent of `top`. Output is only appended, so it suits pipes,
//! serial consoles and screen readers.

use std::time::Duration;

use agent::StatusReport;
use base::{
    layout::{Page, Tone, WIDTH, printable},
    shown_bytes,
};
use ops::{
    outcome::{Failure, Outcome},
    reporter::{Output, Reporter},
};
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    overview::{
        Collector, Overview,
        text::{clock_time, condition, latency, rate},
    },
    ui::status_table::{StatusView, status_table},
    ui::{Ui, text},
};

/// How often staleness is checked while nothing arrives.
const TICK: Duration = Duration::from_millis(500);
/// The time between summaries of an unchanged cluster.
const SUMMARY_PAUSE_MS: u64 = 10_000;

/// The output so far.
#[derive(Debug, Default)]
struct Printed {
    /// The [`state`] at the last table.
    state: Vec<String>,
    summary_ms: u64,
    /// The number of the last event; absent until events have arrived.
    event: Option<u64>,
    /// The last document of `--output json`; absent after the status has become stale.
    report: Option<StatusReport>,
}

/// Prints until Ctrl-C, or until standard output is closed.
pub(super) async fn watch(
    mut collector: Collector,
    view: &StatusView,
    output: Output,
    ui: &mut Ui,
) -> Result<Outcome, Failure> {
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut printed = Printed::default();
    loop {
        let overview = collector.overview();
        let text = match output {
            Output::Text => printed.next_events(&overview) + &printed.next_text(&overview, view),
            Output::Json => printed.next_json(overview, view, ui)?,
        };
        if !ui.copy(text.as_bytes()) {
            return Ok(Outcome::Done);
        }
        tokio::select! {
            () = collector.changed() => {}
            () = tokio::time::sleep(TICK) => {}
            _ = interrupts.recv() => return Ok(Outcome::Done),
        }
    }
}

impl Printed {
    /// The events that have occurred since the command started and are not printed yet.
    fn next_events(&mut self, overview: &Overview) -> String {
        let Some(all) = &overview.events.value else { return String::new() };
        let newest = all.last().map_or(0, |event| event.number);
        let after = self.event.replace(newest).unwrap_or(newest);
        let newer = all.iter().filter(|event| event.number > after);
        newer.map(|event| printable(&text::event_line(event)) + "\n").collect()
    }

    /// A summary and the table if the state has changed, else a summary if one is due.
    fn next_text(&mut self, overview: &Overview, view: &StatusView) -> String {
        let state = state(overview);
        let has_changed = state != self.state;
        if !has_changed && overview.now_ms.abs_diff(self.summary_ms) < SUMMARY_PAUSE_MS {
            return String::new();
        }
        (self.state, self.summary_ms) = (state, overview.now_ms);
        let report = overview.status.value.as_ref().filter(|_| !overview.status.is_stale);
        let table = report.filter(|_| has_changed).map(|it| status_table(it, view) + "\n");
        format!("{}\n{}", summary(overview, report, view), table.unwrap_or_default())
    }

    /// A line with the status document if it has changed. Reports staleness on standard error.
    fn next_json(
        &mut self,
        overview: Overview,
        view: &StatusView,
        ui: &mut Ui,
    ) -> Result<String, Failure> {
        let Some(mut report) = overview.status.value.filter(|_| !overview.status.is_stale) else {
            if self.report.take().is_some() {
                ui.error(&format!("the status is stale: {}", overview.answers.health.text));
            }
            return Ok(String::new());
        };
        report.members.retain(|it| view.members.is_empty() || view.members.contains(&it.name));
        if self.report.as_ref() == Some(&report) {
            return Ok(String::new());
        }
        let line = serde_json::to_string(self.report.insert(report));
        Ok(line.map_err(|error| Failure::failed(error.to_string()))? + "\n")
    }
}

/// The values whose change calls for a new table. Counters and times are left out.
fn state(overview: &Overview) -> Vec<String> {
    let members = overview.status.value.iter().flat_map(|report| &report.members);
    let members = members.map(|it| format!("{} {} {} {:?}", it.name, it.state, it.health, it.role));
    let answers = &overview.answers;
    let (health, activity) = (&answers.health.label, &answers.activity.label);
    let cluster =
        format!("{health} {activity} {:?} {}", answers.loss.level, overview.problems.len());
    members.chain([cluster]).collect()
}

/// The three answers, and the load of each member in `report`.
fn summary(overview: &Overview, report: Option<&StatusReport>, view: &StatusView) -> String {
    let mut page = Page::new(if view.is_wide { usize::MAX } else { WIDTH }, view.has_colour);
    page.line(&format!("--- {} UTC", clock_time(overview.now_ms, overview.now_ms)));
    for (heading, answer) in overview.answers.headed() {
        let label = format!("{:9} {:12}", format!("{heading}:"), answer.label);
        page.labelled(&label, answer.level.tone(), &answer.text);
    }
    if let Some(error) = &overview.connection_error {
        page.labelled("problem:", Tone::Bad, error);
    }
    let members = report.iter().flat_map(|report| &report.members);
    for member in members.filter(|it| view.members.is_empty() || view.members.contains(&it.name)) {
        let rates = overview.rates_of(member);
        let quota = member.quota_bytes.filter(|quota| *quota > 0);
        let quota = quota.map_or_default(|quota| format!(" of {}", shown_bytes(quota)));
        let parts = [
            Some(condition(member).to_owned()),
            member.lag.map(|lag| format!("lag {lag}")),
            rates.and_then(|it| it.requests_per_s).map(|it| format!("{} requests/s", rate(it))),
            rates.and_then(|it| it.fsync_ms).map(|ms| format!("sync {}", latency(ms))),
            member.db_bytes.map(|bytes| format!("database {}{quota}", shown_bytes(bytes))),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        page.paragraph(&format!("{}: {}", member.name, parts.join(", ")), Tone::Plain);
    }
    page.finish()
}
