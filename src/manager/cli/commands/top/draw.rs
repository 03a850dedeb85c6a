//! Draws a frame: the title, the three answers, the current page and the keys. Pure.

use ratatui::{
    Frame,
    layout::{Constraint, Layout, Margin, Rect},
    style::Modifier,
    text::{Line, Text},
    widgets::{Paragraph, Wrap},
};

use super::{
    pages, summary,
    theme::{BOLD, DIM, PLAIN, span},
    view::{FrameData, Page, View},
};
use crate::overview::{
    Level,
    text::{clock_time, elapsed},
};

const WIDTH_MIN: u16 = 40;
const HEIGHT_MIN: u16 = 12;

pub(super) fn draw(frame: &mut Frame<'_>, frame_data: FrameData<'_>, view: &mut View) {
    let whole = frame.area();
    if whole.width < WIDTH_MIN || whole.height < HEIGHT_MIN {
        let health = &frame_data.overview.answers.health;
        let text =
            format!(" The window is smaller than {WIDTH_MIN}x{HEIGHT_MIN}. Press q to quit.");
        let spans =
            vec![span(&health.label, frame_data.theme.badge(health.level)), span(&text, PLAIN)];
        frame.render_widget(Paragraph::new(Line::from(spans)).wrap(Wrap { trim: true }), whole);
        return;
    }
    let rows = [1, 1, 3, 1].map(Constraint::Length);
    let rows = rows.into_iter().chain([Constraint::Fill(1), Constraint::Length(1)]);
    let [title, _, answers, _, page, keys] =
        Layout::vertical(rows).areas(whole.inner(Margin::new(1, 0)));
    frame.render_widget(title_line(frame_data, title.width), title);
    frame.render_widget(answer_lines(frame_data, answers.width), answers);
    if view.page == Page::Summary {
        summary::draw(frame, page, frame_data, view);
    } else {
        draw_page(frame, page, frame_data, view);
    }
    frame.render_widget(key_line(frame_data, view.page, keys.width), keys);
}

/// The cluster's name on the left, and the source and age of the data on the right.
fn title_line(frame_data: FrameData<'_>, width: u16) -> Line<'static> {
    let (overview, theme) = (frame_data.overview, frame_data.theme);
    let report = overview.status.value.as_ref();
    let name = report.map_or_default(|it| it.cluster.as_str());
    let host = report.map(|it| it.agent.host.as_str()).filter(|host| !host.is_empty());
    let age = elapsed(0, overview.status.age_ms.unwrap_or(0));
    let mut right = if overview.status.is_stale {
        Line::from(span(&format!(" STALE {age} "), theme.badge(Level::Unknown)))
    } else {
        Line::from(span(&format!("updated {age} ago"), DIM))
    };
    let left = Line::from(vec![span("etcd ", DIM), span(name, BOLD)]);
    let time = format!("{} UTC   ", clock_time(overview.now_ms, overview.now_ms));
    for extra in [time, host.map_or_default(|host| format!("via {host}   "))] {
        let extra = span(&extra, DIM);
        if left.width() + extra.width() + right.width() + 2 <= usize::from(width) {
            right.spans.insert(0, extra);
        }
    }
    let right_width = u16::try_from(right.width()).unwrap_or(width);
    let mut line = theme.fit(left, width.saturating_sub(right_width + 1));
    let gap = usize::from(width).saturating_sub(line.width() + right.width());
    line.push_span(span(&" ".repeat(gap), PLAIN));
    line.spans.extend(right.spans);
    line
}

fn answer_lines(frame_data: FrameData<'_>, width: u16) -> Text<'static> {
    let answers = frame_data.overview.answers.headed();
    let label_width = answers.iter().map(|(_, answer)| answer.label.len()).fold(11, usize::max);
    let lines = answers.into_iter().map(|(heading, answer)| {
        let line = Line::from(vec![
            span(&format!("{heading:9}"), PLAIN),
            span(&format!(" {:label_width$} ", answer.label), frame_data.theme.badge(answer.level)),
            span(&format!(" {}", answer.text), PLAIN),
        ]);
        frame_data.theme.fit(line, width)
    });
    lines.collect()
}

/// Draws a scrolling page below its heading.
fn draw_page(frame: &mut Frame<'_>, area: Rect, frame_data: FrameData<'_>, view: &mut View) {
    let [heading, body] =
        Layout::vertical([Constraint::Length(1), Constraint::Fill(1)]).areas(area);
    let height = usize::from(body.height);
    let content = pages::content(frame_data, view, body.width);
    // One more line than fits shows whether the page continues.
    let desired = view.scroll.saturating_add(height + 1);
    let all: Vec<Line<'static>> = content.lines.take(desired).collect();
    view.page_lines = height;
    view.scroll = view.scroll.min(all.len().saturating_sub(height));
    let has_more = all.len() > view.scroll + height;
    let mut lines: Vec<_> = all.into_iter().skip(view.scroll).take(height).collect();
    let mut notes = content.notes;
    if view.page == Page::Log {
        lines.reverse();
        notes.extend(view.is_scrolled().then(|| "paused; End resumes".to_owned()));
    } else if has_more {
        notes.push("more below".to_owned());
    }
    let note = if notes.is_empty() { String::new() } else { format!("({})", notes.join("; ")) };
    let title = frame_data.theme.heading(&content.title, &note, heading.width);
    frame.render_widget(frame_data.theme.fit(title, heading.width), heading);
    frame.render_widget(Text::from(lines), body);
}

/// The keys of the page, as many as fit.
fn key_line(frame_data: FrameData<'_>, page: Page, width: u16) -> Line<'static> {
    let vertical = frame_data.theme.pick("↑↓", "j/k");
    let mut keys = vec![("q", "quit"), ("?", "help")];
    match page {
        Page::Summary => keys.extend([("d", "details")]),
        Page::Details | Page::Log => {
            keys.extend([("Esc", "back"), (vertical, "scroll"), ("Tab", "next member")]);
        }
        _ => keys.extend([("Esc", "back"), (vertical, "scroll")]),
    }
    let pages = [
        (Page::Log, "l", "log"),
        (Page::Plan, "p", "plan"),
        (Page::Events, "e", "events"),
        (Page::Status, "s", "status"),
        (Page::Clients, "c", "clients"),
    ];
    keys.extend(pages.into_iter().filter(|it| it.0 != page).map(|(_, key, name)| (key, name)));
    keys.extend((page == Page::Summary).then_some((vertical, "select")));
    let mut line = Line::default();
    for (key, name) in keys {
        let key = span(&format!(" {key} "), PLAIN.add_modifier(Modifier::REVERSED));
        if line.width() + key.width() + 1 + name.len() > usize::from(width) {
            break;
        }
        line.spans.extend([key, span(&format!(" {name}  "), PLAIN)]);
    }
    line
}
