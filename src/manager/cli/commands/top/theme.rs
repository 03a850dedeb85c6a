//! The colours and symbols that the terminal supports. All text reaches the screen through
//! [`span`], which removes control characters.

use base::layout::{printable, wrap};
use ratatui::{
    style::{Color, Modifier, Style},
    text::{Line, Span},
};

use crate::{overview::Level, ui::Ui};

pub(super) const PLAIN: Style = Style::new();
pub(super) const BOLD: Style = Style::new().add_modifier(Modifier::BOLD);
pub(super) const DIM: Style = Style::new().add_modifier(Modifier::DIM);

#[derive(Debug, Clone, Copy)]
pub(super) struct Theme {
    pub(super) has_colour: bool,
    pub(super) has_unicode: bool,
}

impl Theme {
    pub(super) fn detect(ui: &Ui) -> Self {
        let mut locales = ["LC_ALL", "LC_CTYPE", "LANG"].into_iter().filter_map(std::env::var_os);
        let locale = locales.find(|value| !value.is_empty()).unwrap_or_default();
        let locale = locale.to_string_lossy().to_lowercase().replace('-', "");
        Self { has_colour: ui.has_colour(), has_unicode: locale.contains("utf8") }
    }

    /// Uses the terminal's own palette, so that light and dark backgrounds both work.
    pub(super) fn style(self, level: Level) -> Style {
        match (level, self.has_colour) {
            (Level::Good, true) => PLAIN.fg(Color::Green),
            (Level::Busy, true) => PLAIN.fg(Color::Cyan),
            (Level::Warning, true) => PLAIN.fg(Color::Yellow),
            (Level::Bad, true) => PLAIN.fg(Color::Red),
            (Level::Unknown, true) => PLAIN.fg(Color::Magenta),
            (Level::Good | Level::Busy, false) => PLAIN,
            (Level::Warning | Level::Bad | Level::Unknown, false) => BOLD,
        }
    }

    /// The style of an answer's label. Everything but good news is in reverse video.
    pub(super) fn badge(self, level: Level) -> Style {
        let style = self.style(level).patch(BOLD);
        if level == Level::Good { style } else { style.add_modifier(Modifier::REVERSED) }
    }

    /// A section's title and a note, followed by a rule.
    pub(super) fn heading(self, title: &str, note: &str, width: u16) -> Line<'static> {
        let note = if note.is_empty() { " ".to_owned() } else { format!(" {note} ") };
        let mut line = Line::from(vec![span(title, BOLD), span(&note, DIM)]);
        let rest = usize::from(width).saturating_sub(line.width());
        line.push_span(span(&self.pick("─", "-").repeat(rest), DIM));
        line
    }

    /// The filled and the empty part of a bar. Any use at all fills one cell.
    pub(super) fn bar(self, percent: u64, cells: u8) -> (String, String) {
        let is_filled = |cell: &u8| u64::from(*cell) * 100 < percent.saturating_mul(cells.into());
        let filled = (0..cells).filter(is_filled).count();
        let empty = usize::from(cells) - filled;
        (self.pick("■", "#").repeat(filled), self.pick("·", ".").repeat(empty))
    }

    /// One character per value, scaled from zero to `peak`.
    pub(super) fn sparkline(self, values: &[Option<f64>], peak: f64) -> String {
        let levels = self.pick("▁▂▃▄▅▆▇█", "__..--^^");
        let symbol = |value: f64| {
            let reached = (0u8..).zip(levels.chars());
            let reached = reached.take_while(|(step, _)| f64::from(*step) * peak <= value * 7.5);
            reached.last().map(|(_, symbol)| symbol)
        };
        values.iter().map(|value| value.and_then(symbol).unwrap_or(' ')).collect()
    }

    /// Cuts a line that is too wide, and marks the cut.
    pub(super) fn fit(self, mut line: Line<'static>, width: u16) -> Line<'static> {
        if line.width() <= usize::from(width) {
            return line;
        }
        let mark = span(self.pick("…", "..."), DIM);
        let mut left = usize::from(width).saturating_sub(mark.width());
        for part in &mut line.spans {
            let kept = chunks(&part.content, left).next().filter(|_| left > 0).unwrap_or_default();
            part.content = kept.into();
            left = left.saturating_sub(part.width());
        }
        line.push_span(mark);
        line
    }

    pub(super) fn pick(self, unicode: &'static str, ascii: &'static str) -> &'static str {
        if self.has_unicode { unicode } else { ascii }
    }
}

pub(super) fn span(text: &str, style: Style) -> Span<'static> {
    Span::styled(printable(text), style)
}

/// Wraps prose to the right of `label`.
pub(super) fn labelled(label: &Span<'static>, text: &str, width: u16) -> Vec<Line<'static>> {
    let indent = span(&" ".repeat(label.width()), PLAIN);
    let lines = wrap(text, "", usize::from(width).saturating_sub(label.width()));
    let labels = std::iter::once(label).chain(std::iter::repeat(&indent));
    let line = |(label, text): (&Span<'static>, String)| {
        Line::from(vec![label.clone(), span(text.trim_start(), PLAIN)])
    };
    labels.zip(lines).map(line).collect()
}

/// Splits text into pieces of at most `width` columns, but at least one character each.
pub(super) fn chunks(text: &str, width: usize) -> impl Iterator<Item = String> {
    let mut letters = text.chars().peekable();
    std::iter::from_fn(move || {
        let (mut chunk, mut used) = (String::new(), 0);
        while let Some(letter) = letters.next_if(|letter| {
            used += Span::raw(&*letter.encode_utf8(&mut [0; 4])).width();
            used <= width || chunk.is_empty()
        }) {
            chunk.push(letter);
        }
        Some(chunk).filter(|chunk| !chunk.is_empty())
    })
}
