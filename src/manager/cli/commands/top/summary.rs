//! The first page: members, problems, the operation in progress, backups and the newest events.
//! Sections that need attention get their space first. Pure.

use agent::StatusReport;
use control::Event;
use control::EventKind;
use control::EventOutcome;
use ratatui::{
    Frame,
    layout::{Constraint, Layout, Rect},
    text::{Line, Text},
    widgets::TableState,
};

use super::{
    members, pages,
    theme::{BOLD, DIM, PLAIN, labelled, span},
    view::{FrameData, View},
};
use crate::overview::{
    Level, Operation,
    text::{clock_time, counted, elapsed},
};

/// Sections are separated by empty lines if that leaves room for this many events.
const EVENT_ROWS_MIN: usize = 2;
/// The rows that a long list of members leaves for the other sections.
const OTHER_ROWS_MIN: u16 = 4;
const PROBLEM_LINES_MAX: usize = 2;

struct Section {
    title: &'static str,
    note: String,
    lines: Vec<Line<'static>>,
}

pub(super) fn draw(frame: &mut Frame<'_>, area: Rect, frame_data: FrameData<'_>, view: &View) {
    let Some(report) = &frame_data.overview.status.value else { return };
    let count = u16::try_from(report.members.len()).unwrap_or(u16::MAX);
    let rows = count.min(area.height.saturating_sub(OTHER_ROWS_MIN + 2).max(3));
    let rows_with_heading =
        [Constraint::Length(1), Constraint::Length(rows + 1), Constraint::Fill(1)];
    let [heading, table, rest] = Layout::vertical(rows_with_heading).areas(area);
    let note = if rows < count { format!("({rows} of {count} shown)") } else { String::new() };
    frame.render_widget(frame_data.theme.heading("Members", &note, area.width), heading);
    let mut state = TableState::new().with_selected(view.selection(&report.members));
    frame.render_stateful_widget(members::table(frame_data, area.width), table, &mut state);

    let is_current = !frame_data.overview.status.is_stale;
    let operation = frame_data.overview.operation.as_ref().filter(|_| is_current);
    let sections = [
        operation.map(|operation| progress(operation, frame_data)),
        Some(problems(frame_data, report, area.width)),
        is_current.then(|| backups(frame_data, report)),
    ];
    let mut sections: Vec<Section> = sections.into_iter().flatten().collect();
    sections.retain(|section| !section.lines.is_empty());
    let spacious: usize = sections.iter().map(|section| section.lines.len() + 2).sum();
    let gap = usize::from(spacious + 2 + EVENT_ROWS_MIN <= usize::from(rest.height));
    sections.push(events(frame_data, rest.height));
    let mut lines = Vec::new();
    for section in sections {
        let left = usize::from(rest.height).saturating_sub(lines.len() + gap + 1);
        if left > 0 {
            lines.extend(std::iter::repeat_n(Line::default(), gap));
            lines.push(frame_data.theme.heading(section.title, &section.note, area.width));
            let shown = section.lines.into_iter().take(left);
            lines.extend(shown.map(|line| frame_data.theme.fit(line, area.width)));
        }
    }
    frame.render_widget(Text::from(lines), rest);
}

fn progress(operation: &Operation, frame_data: FrameData<'_>) -> Section {
    let (done, planned) = (operation.finished.len(), operation.planned.len());
    let planned = if planned == 0 { String::new() } else { format!(", {planned} planned") };
    let row = |label: &str, level: Level, text: &String| {
        Line::from(vec![
            span(&format!("{label:9}"), frame_data.theme.style(level)),
            span(text, PLAIN),
        ])
    };
    let last = operation.finished.last().map(|step| {
        let (label, level) = pages::step_outcome(step.has_failed);
        row(label, level, &step.text)
    });
    let now = operation.step.as_ref().map(|step| row("now", Level::Busy, step));
    let next = operation.planned.first().map(|step| row("next", Level::Busy, step));
    Section {
        title: "Operation",
        note: format!("({done} finished{planned}; p shows all)"),
        lines: [last, now, next].into_iter().flatten().collect(),
    }
}

/// The start of each problem, and the next step. The status page has the full texts.
fn problems(frame_data: FrameData<'_>, report: &StatusReport, width: u16) -> Section {
    const SHOWN_MAX: usize = 2;
    let (overview, theme) = (frame_data.overview, frame_data.theme);
    let entry = |label: &str, style, text: &str| {
        let mut lines = labelled(&span(&format!("{label:9}"), style), text, width);
        let rest = lines.split_off(lines.len().min(PROBLEM_LINES_MAX));
        // The overlong last line is cut and marked when it is drawn.
        if let (Some(last), Some(next)) = (lines.last_mut(), rest.into_iter().next()) {
            last.push_span(span(" ", PLAIN));
            last.spans.extend(next.spans.into_iter().skip(1));
        }
        lines
    };
    if overview.status.is_stale {
        let error = overview.connection_error.iter();
        let lines = error.flat_map(|error| entry("problem", theme.style(Level::Bad), error));
        return Section { title: "Connection", note: String::new(), lines: lines.collect() };
    }
    // The screen follows an operation by itself.
    let next = frame_data
        .options
        .next_step(report)
        .filter(|_| report.advice.is_some() || overview.operation.is_none());
    let shown = overview.problems.len().min(if report.advice.is_some() { 1 } else { SHOWN_MAX });
    let mut lines = Vec::new();
    for problem in &overview.problems[..shown] {
        let label = if problem.level == Level::Bad { "problem" } else { "warning" };
        lines.extend(entry(label, theme.style(problem.level), &problem.text));
    }
    if let Some(advice) = next {
        // The text is never shortened, because it may end with the command's precondition.
        lines.extend(labelled(&span("next     ", BOLD), &advice.text, width));
        let command = advice.command.map(|it| Line::from(span(&format!("{:9}{it}", ""), BOLD)));
        // A command that is cut off could select another cluster.
        lines.extend(command.filter(|line| line.width() <= usize::from(width)));
    }
    let note = match overview.problems.len() - shown {
        0 => "(s shows details)".to_owned(),
        more => format!("({more} more; s shows all)"),
    };
    Section { title: "Problems", note, lines }
}

fn backups(frame_data: FrameData<'_>, report: &StatusReport) -> Section {
    let now_ms = frame_data.overview.now_ms;
    let row = |label: &str, text: &str| {
        Line::from(vec![span(&format!("{label:12}"), DIM), span(text, PLAIN)])
    };
    let mut lines = Vec::new();
    if let Some(backup) = &report.backup {
        lines.extend(backup.restorable.map(|range| {
            let until_ms = backup.recorded_ms.unwrap_or(0).max(range.last_ms);
            let (from, until) = (clock_time(range.first_ms, now_ms), clock_time(until_ms, now_ms));
            let (first, last) = (range.first_revision, range.last_revision);
            row("restorable", &format!("{from} to {until}, revisions {first} to {last}"))
        }));
        lines.extend(backup.at_ms.map(|at_ms| {
            let verified = match backup.verification_level {
                _ if backup.verified != backup.id => "not verified".to_owned(),
                Some(level) => format!("verified ({level})"),
                None => "verified".to_owned(),
            };
            let size = backup.bytes.map(|it| format!(", {}", base::shown_bytes(it)));
            let mut text =
                format!("{} ago{}, {verified}", elapsed(at_ms, now_ms), size.unwrap_or_default());
            let stores = backup.uploads.iter().filter(|store| store.backup == backup.id).count();
            if stores > 0 {
                text += &format!(", in {}", counted(stores as u64, "object store"));
            }
            row("last backup", &text)
        }));
    }
    Section { title: "Backups", note: String::new(), lines }
}

fn events(frame_data: FrameData<'_>, rows: u16) -> Section {
    let part = &frame_data.overview.events;
    // The result of a step replaces its start, and the operation's section has the current step.
    let is_shown =
        |event: &&Event| event.kind != EventKind::Step || event.outcome != EventOutcome::Begun;
    let newest = part.value.iter().flatten().rev().filter(is_shown).take(rows.into());
    let lines = newest.map(|event| {
        let (time, text) = pages::event_parts(event, frame_data);
        Line::from(vec![time, text])
    });
    let note = if part.is_stale { "(stale)" } else { "" };
    Section { title: "Events", note: note.to_owned(), lines: lines.collect() }
}
