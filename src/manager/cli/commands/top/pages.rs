//! The content of the scrolling pages: status, details, plan, events, clients, log and help. Pure.

use agent::StatusReport;
use base::layout::printable;
use control::Event;
use control::EventOutcome;
use ratatui::text::{Line, Span};
use serde_json::{Map, Value};

use super::{
    theme::{BOLD, DIM, PLAIN, chunks, labelled, span},
    view::{FrameData, Page, View},
};
use crate::{
    overview::{
        Level,
        text::{clock_time, event_summary, outcome_label},
    },
    ui::status_table::{StatusView, status_table},
};

const HELP: [(&str, &str); 15] = [
    ("d, Enter", "Details of the selected member"),
    ("s", "The full status, with all problems and the next step"),
    ("l", "Follow the log of the selected member"),
    ("p", "The finished, current and planned steps"),
    ("e", "All events, with their reasons and results"),
    ("c", "The busiest clients"),
    ("Esc", "Back to the summary"),
    ("Tab, Left, Right", "Select a member"),
    ("Up, Down, k, j", "Select a member, or scroll; also PgUp, PgDn, Home and End"),
    ("Ctrl-L, Ctrl-Z", "Redraw the screen; suspend"),
    ("q, Ctrl-C", "Quit"),
    ("At risk", "The writes that a restore would lack if all members lost their data now"),
    ("LAG", "Log entries that the member has yet to apply"),
    ("REQ/S, SYNC", "Requests per second and mean WAL sync time, over 10 seconds"),
    ("QUOTA", "The database size as a share of its quota"),
];

type Lines<'a> = Box<dyn Iterator<Item = Line<'static>> + 'a>;

pub(super) struct Content<'a> {
    pub(super) title: String,
    pub(super) notes: Vec<String>,
    /// From the top, or from the end of a log. Lines that are not reached are never formatted.
    pub(super) lines: Lines<'a>,
}

pub(super) fn content<'a>(frame_data: FrameData<'a>, view: &View, width: u16) -> Content<'a> {
    let overview = frame_data.overview;
    let node = view.selected_node(overview);
    let of_node =
        |title: &str| node.map_or_else(|| title.to_owned(), |it| format!("{title} of {it}"));
    let report = overview.status.value.as_ref().filter(|_| !overview.status.is_stale);
    let mut notes = Vec::new();
    let (title, lines): (String, Lines<'a>) = match view.page {
        Page::Status | Page::Details => {
            let node = node.filter(|_| view.page == Page::Details);
            let title = if node.is_some() { of_node("Details") } else { "Status".to_owned() };
            let lines = report.map(|report| status(frame_data, report, node, width));
            (title, Box::new(lines.unwrap_or_else(|| stale(frame_data, width)).into_iter()))
        }
        Page::Plan => {
            let lines = report.map(|report| plan(frame_data, report, width));
            (
                "Plan".to_owned(),
                Box::new(lines.unwrap_or_else(|| stale(frame_data, width)).into_iter()),
            )
        }
        Page::Events => {
            notes.push(if overview.events.is_stale { "stale" } else { "newest first" }.to_owned());
            let events = overview.events.value.iter().flatten().rev();
            ("Events".to_owned(), Box::new(events.flat_map(move |it| event(it, frame_data, width))))
        }
        Page::Clients => {
            ("Busiest clients".to_owned(), Box::new(clients(frame_data, width).into_iter()))
        }
        Page::Log => (of_node("Log"), log(frame_data, width)),
        Page::Summary | Page::Help => {
            let entry = move |(keys, text): (&str, &str)| {
                labelled(&span(&format!("{keys:18}"), BOLD), text, width)
            };
            ("Help".to_owned(), Box::new(HELP.into_iter().flat_map(entry)))
        }
    };
    Content { title, notes, lines }
}

/// The time and the summary of an event.
pub(super) fn event_parts(
    event: &Event,
    frame_data: FrameData<'_>,
) -> (Span<'static>, Span<'static>) {
    let time = format!("{}  ", clock_time(event.at_ms, frame_data.overview.now_ms));
    let has_failed = matches!(event.outcome, EventOutcome::Failed | EventOutcome::Refused);
    let style = if has_failed { frame_data.theme.style(Level::Bad) } else { PLAIN };
    (span(&time, DIM), span(&event_summary(event), style))
}

pub(super) fn step_outcome(has_failed: bool) -> (&'static str, Level) {
    if has_failed { ("failed", Level::Bad) } else { ("done", Level::Good) }
}

fn stale(frame_data: FrameData<'_>, width: u16) -> Vec<Line<'static>> {
    let overview = frame_data.overview;
    let cause = overview.connection_error.as_ref().unwrap_or(&overview.answers.health.text);
    labelled(&span("stale  ", frame_data.theme.style(Level::Unknown)), cause, width)
}

/// The output of `status`, or of `status NODE` without its summary.
fn status(
    frame_data: FrameData<'_>,
    report: &StatusReport,
    node: Option<&str>,
    width: u16,
) -> Vec<Line<'static>> {
    let members = node.map(str::to_owned).into_iter().collect();
    let view = StatusView { members, width: Some(width.into()), ..frame_data.options.clone() };
    let styled = |line: &str| {
        let (label, rest) = line.split_once(' ').unwrap_or((line, ""));
        let style = match label {
            "problem:" => frame_data.theme.style(Level::Bad),
            "warning:" => frame_data.theme.style(Level::Warning),
            "Next:" => BOLD,
            _ => PLAIN,
        };
        Line::from(vec![span(label, style), span(" ", PLAIN), span(rest, PLAIN)])
    };
    let text = status_table(report, &view);
    let text = text.split_once("\n\n").filter(|_| node.is_some()).map_or(&*text, |it| it.1);
    // A command keeps a long argument intact, which would otherwise be cut off.
    let rows = |line: &str| {
        let rows: Vec<String> = chunks(line, width.into()).collect();
        if rows.is_empty() { vec![String::new()] } else { rows }
    };
    text.lines().flat_map(rows).map(|line| styled(&line)).collect()
}

fn clients(frame_data: FrameData<'_>, width: u16) -> Vec<Line<'static>> {
    let label = span("note: ", frame_data.theme.style(Level::Warning));
    let table = match frame_data.clients {
        Some(Ok(table)) => table,
        Some(Err(text)) => return labelled(&label, text, width),
        None => return Vec::new(),
    };
    let mut lines: Vec<_> = table.notes.iter().flat_map(|it| labelled(&label, it, width)).collect();
    for (at, row) in base::table(&table.rows).lines().enumerate() {
        let line = Line::from(span(row, if at == 0 { DIM } else { PLAIN }));
        lines.push(frame_data.theme.fit(line, width));
    }
    lines
}

fn plan(frame_data: FrameData<'_>, report: &StatusReport, width: u16) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let mut add = |label: &str, style, text: &str| {
        lines.extend(labelled(&span(&format!("{label:10}"), style), text, width));
    };
    let busy = frame_data.theme.style(Level::Busy);
    let Some(operation) = &frame_data.overview.operation else {
        add(
            "Now",
            BOLD,
            &format!("no operation is in progress; {}", frame_data.overview.answers.activity.text),
        );
        if let Some(last) = &report.last {
            let outcome = outcome_label(&last.outcome);
            add("Last", BOLD, &format!("{}: {outcome}; {}", last.goal, last.reason));
        }
        report.planned_steps().for_each(|step| add("pending", busy, &step));
        return lines;
    };
    add("Operation", BOLD, &operation.title);
    for step in &operation.finished {
        let (label, level) = step_outcome(step.has_failed);
        let time = clock_time(step.at_ms, frame_data.overview.now_ms);
        add(label, frame_data.theme.style(level), &format!("{time} {}", step.text));
    }
    if let Some(step) = &operation.step {
        add("now", busy.patch(BOLD), step);
    }
    for step in &operation.planned {
        add("next", busy, step);
    }
    lines
}

fn event(event: &Event, frame_data: FrameData<'_>, width: u16) -> Vec<Line<'static>> {
    let (time, summary) = event_parts(event, frame_data);
    let requester = event.requester.as_ref().map(|name| format!("requested by {name}"));
    let parts = [&*summary.content, &event.why, &event.result, requester.as_deref().unwrap_or("")];
    let is_informative = |part: &&str| !part.is_empty() && *part != event.outcome.as_str();
    let parts: Vec<&str> = parts.into_iter().filter(is_informative).collect();
    let lines = labelled(&time, &parts.join("; "), width);
    lines.into_iter().map(|line| line.style(summary.style)).collect()
}

/// The rows of the log from the last to the first, after any error.
fn log(frame_data: FrameData<'_>, width: u16) -> Lines<'_> {
    let Some(log) = frame_data.log else { return Box::new(std::iter::empty()) };
    let label = span("cannot follow the log: ", frame_data.theme.style(Level::Bad));
    let notice = match &log.error {
        Some(error) => labelled(&label, error, width),
        None if log.lines.is_empty() => vec![span("waiting for the log", DIM).into()],
        None => Vec::new(),
    };
    let rows = log.lines.iter().rev().flat_map(move |line| {
        let line = String::from_utf8_lossy(line);
        structured(&line, frame_data, width)
            .unwrap_or_else(|| {
                let text = printable(&line);
                chunks(&text, width.into()).map(|row| Line::from(span(&row, PLAIN))).collect()
            })
            .into_iter()
            .rev()
    });
    Box::new(notice.into_iter().rev().chain(rows))
}

/// A line in etcd's JSON format as its time, level, message and other fields.
fn structured(line: &str, frame_data: FrameData<'_>, width: u16) -> Option<Vec<Line<'static>>> {
    let mut fields: Map<String, Value> = serde_json::from_str(line).ok()?;
    let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut take = |name: &str| fields.remove(name).as_ref().map(plain);
    let (time, level, message) = (take("ts")?, take("level")?, take("msg")?);
    fields.remove("caller");
    let style = match level.as_str() {
        "debug" | "info" => DIM,
        "warn" => frame_data.theme.style(Level::Warning),
        _ => frame_data.theme.style(Level::Bad),
    };
    // `12-27 13:08:47` from RFC 3339.
    let label = format!("{} {level:5.5} ", time.get(5..19)?.replace('T', " "));
    let rest = fields.iter().map(|(name, value)| format!(" {name}={}", plain(value)));
    Some(labelled(&span(&label, style), &(message + &rest.collect::<String>()), width))
}
