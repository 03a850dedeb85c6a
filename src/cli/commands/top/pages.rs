//! The content of the scrolling pages: status, details, plan, events, log and help. Pure.

use agent::{StatusReport, StatusView, layout::printable};
use control::Event;
use ratatui::text::{Line, Span};
use serde_json::{Map, Value};

use super::{
    theme::{BOLD, DIM, PLAIN, labelled, pieces, span},
    view::{Page, Scene, View},
};
use crate::overview::{
    Level,
    text::{clock_time, event_summary, outcome_label},
};

const HELP: [(&str, &str); 14] = [
    ("d, Enter", "Details of the selected member"),
    ("s", "The full status, with all problems and the next step"),
    ("l", "Follow the log of the selected member"),
    ("p", "The finished, current and planned steps"),
    ("e", "All events, with their reasons and results"),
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

pub(super) fn content<'a>(scene: Scene<'a>, view: &View, width: u16) -> Content<'a> {
    let overview = scene.overview;
    let node = view.selected_node(overview);
    let of_node =
        |title: &str| node.map_or_else(|| title.to_owned(), |it| format!("{title} of {it}"));
    let report = overview.status.value.as_ref().filter(|_| !overview.status.is_stale);
    let mut notes = Vec::new();
    let (title, lines): (String, Lines<'a>) = match view.page {
        Page::Status | Page::Details => {
            let node = node.filter(|_| view.page == Page::Details);
            let title = if node.is_some() { of_node("Details") } else { "Status".to_owned() };
            let lines = report.map(|report| status(scene, report, node, width));
            (title, Box::new(lines.unwrap_or_else(|| stale(scene, width)).into_iter()))
        }
        Page::Plan => {
            let lines = report.map(|report| plan(scene, report, width));
            ("Plan".to_owned(), Box::new(lines.unwrap_or_else(|| stale(scene, width)).into_iter()))
        }
        Page::Events => {
            notes.push(if overview.events.is_stale { "stale" } else { "newest first" }.to_owned());
            let events = overview.events.value.iter().flatten().rev();
            ("Events".to_owned(), Box::new(events.flat_map(move |it| event(it, scene, width))))
        }
        Page::Log => (of_node("Log"), log(scene, width)),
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
pub(super) fn event_parts(event: &Event, scene: Scene<'_>) -> (Span<'static>, Span<'static>) {
    let time = format!("{}  ", clock_time(event.at_ms, scene.overview.now_ms));
    let has_failed = ["failed", "refused"].contains(&event.outcome.as_str());
    let style = if has_failed { scene.theme.style(Level::Bad) } else { PLAIN };
    (span(&time, DIM), span(&event_summary(event), style))
}

pub(super) fn step_outcome(has_failed: bool) -> (&'static str, Level) {
    if has_failed { ("failed", Level::Bad) } else { ("done", Level::Good) }
}

fn stale(scene: Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let overview = scene.overview;
    let cause = overview.connection_error.as_ref().unwrap_or(&overview.answers.health.text);
    labelled(&span("stale  ", scene.theme.style(Level::Unknown)), cause, width)
}

/// The output of `status`, or of `status NODE` without its summary.
fn status(
    scene: Scene<'_>,
    report: &StatusReport,
    node: Option<&str>,
    width: u16,
) -> Vec<Line<'static>> {
    let members = node.map(str::to_owned).into_iter().collect();
    let view = StatusView { members, width: Some(width.into()), ..scene.options.clone() };
    let styled = |line: &str| {
        let (label, rest) = line.split_once(' ').unwrap_or((line, ""));
        let style = match label {
            "problem:" => scene.theme.style(Level::Bad),
            "warning:" => scene.theme.style(Level::Warning),
            "Next:" => BOLD,
            _ => PLAIN,
        };
        Line::from(vec![span(label, style), span(" ", PLAIN), span(rest, PLAIN)])
    };
    let text = agent::status_table(report, &view);
    let text = text.split_once("\n\n").filter(|_| node.is_some()).map_or(&*text, |it| it.1);
    // A command keeps a long argument intact, which would otherwise be cut off.
    let rows = |line: &str| {
        let rows: Vec<String> = pieces(line, width.into()).collect();
        if rows.is_empty() { vec![String::new()] } else { rows }
    };
    text.lines().flat_map(rows).map(|line| styled(&line)).collect()
}

fn plan(scene: Scene<'_>, report: &StatusReport, width: u16) -> Vec<Line<'static>> {
    let mut lines = Vec::new();
    let mut add = |label: &str, style, text: &str| {
        lines.extend(labelled(&span(&format!("{label:10}"), style), text, width));
    };
    let busy = scene.theme.style(Level::Busy);
    let Some(operation) = &scene.overview.operation else {
        add(
            "Now",
            BOLD,
            &format!("no operation is in progress; {}", scene.overview.answers.activity.text),
        );
        if let Some(last) = &report.last {
            let outcome = outcome_label(&last.outcome);
            add("Last", BOLD, &format!("{}: {outcome}; {}", last.goal, last.reason));
        }
        report.planned_steps().for_each(|step| add("pending", busy, step));
        return lines;
    };
    add("Operation", BOLD, &operation.title);
    for step in &operation.finished {
        let (label, level) = step_outcome(step.has_failed);
        let time = clock_time(step.at_ms, scene.overview.now_ms);
        add(label, scene.theme.style(level), &format!("{time} {}", step.text));
    }
    if let Some(step) = &operation.step {
        add("now", busy.patch(BOLD), step);
    }
    for step in &operation.planned {
        add("next", busy, step);
    }
    lines
}

fn event(event: &Event, scene: Scene<'_>, width: u16) -> Vec<Line<'static>> {
    let (time, summary) = event_parts(event, scene);
    let requester = event.requester.as_ref().map(|name| format!("requested by {name}"));
    let parts = [&*summary.content, &event.why, &event.result, requester.as_deref().unwrap_or("")];
    let is_informative = |part: &&str| !part.is_empty() && *part != event.outcome;
    let parts: Vec<&str> = parts.into_iter().filter(is_informative).collect();
    let lines = labelled(&time, &parts.join("; "), width);
    lines.into_iter().map(|line| line.style(summary.style)).collect()
}

/// The rows of the log from the last to the first, after any error.
fn log(scene: Scene<'_>, width: u16) -> Lines<'_> {
    let Some(log) = scene.log else { return Box::new(std::iter::empty()) };
    let label = span("cannot follow the log: ", scene.theme.style(Level::Bad));
    let notice = match &log.error {
        Some(error) => labelled(&label, error, width),
        None if log.lines.is_empty() => vec![span("waiting for the log", DIM).into()],
        None => Vec::new(),
    };
    let rows = log.lines.iter().rev().flat_map(move |line| {
        let line = String::from_utf8_lossy(line);
        structured(&line, scene, width)
            .unwrap_or_else(|| {
                let text = printable(&line);
                pieces(&text, width.into()).map(|row| Line::from(span(&row, PLAIN))).collect()
            })
            .into_iter()
            .rev()
    });
    Box::new(notice.into_iter().rev().chain(rows))
}

/// A line in etcd's JSON format as its time, level, message and other fields.
fn structured(line: &str, scene: Scene<'_>, width: u16) -> Option<Vec<Line<'static>>> {
    let mut fields: Map<String, Value> = serde_json::from_str(line).ok()?;
    let plain = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut take = |name: &str| fields.remove(name).as_ref().map(plain);
    let (time, level, message) = (take("ts")?, take("level")?, take("msg")?);
    fields.remove("caller");
    let style = match level.as_str() {
        "debug" | "info" => DIM,
        "warn" => scene.theme.style(Level::Warning),
        _ => scene.theme.style(Level::Bad),
    };
    // `12-27 13:08:47` from RFC 3339.
    let label = format!("{} {level:5.5} ", time.get(5..19)?.replace('T', " "));
    let rest = fields.iter().map(|(name, value)| format!(" {name}={}", plain(value)));
    Some(labelled(&span(&label, style), &(message + &rest.collect::<String>()), width))
}
