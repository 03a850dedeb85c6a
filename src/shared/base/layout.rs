//! Wraps and colours text for the terminal.

/// The width of the default layout.
pub const WIDTH: usize = 80;

/// The meaning of a piece of text, which selects its colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Plain,
    Strong,
    Good,
    Warning,
    Bad,
}

/// Text under construction.
#[derive(Debug)]
pub struct Page {
    text: String,
    width: usize,
    has_colour: bool,
}

impl Page {
    /// A page whose lines are wrapped at `width` columns.
    #[must_use]
    pub fn new(width: usize, has_colour: bool) -> Self {
        Self { text: String::new(), width, has_colour }
    }

    #[must_use]
    pub fn finish(self) -> String {
        self.text
    }

    /// Returns `text` in the tone's colour, if the page has colour.
    #[must_use]
    pub fn paint(&self, text: &str, tone: Tone) -> String {
        let code = match tone {
            Tone::Strong if self.has_colour => 1,
            Tone::Good if self.has_colour => 32,
            Tone::Warning if self.has_colour => 33,
            Tone::Bad if self.has_colour => 31,
            _ => return text.to_owned(),
        };
        format!("\x1b[{code}m{text}\x1b[0m")
    }

    /// Adds a line without wrapping it.
    pub fn line(&mut self, line: &str) {
        self.text.push_str(line.trim_end());
        self.text.push('\n');
    }

    /// Separates two sections by one empty line.
    pub fn gap(&mut self) {
        if !self.text.is_empty() && !self.text.ends_with("\n\n") {
            self.text.push('\n');
        }
    }

    /// Adds a paragraph in one colour.
    pub fn paragraph(&mut self, text: &str, tone: Tone) {
        for line in wrap(text, "", self.width) {
            self.line(&self.paint(&line, tone));
        }
    }

    /// Adds a paragraph that starts with a coloured label, such as `warning:`.
    pub fn labelled(&mut self, label: &str, tone: Tone, text: &str) {
        let lines = wrap(text, &format!("{label} "), self.width).join("\n");
        let rest = lines.strip_prefix(label).unwrap_or(&lines);
        self.line(&format!("{}{rest}", self.paint(label, tone)));
    }

    /// Adds a command on lines of its own.
    pub fn command(&mut self, command: &str) {
        for line in command_lines(command, self.width) {
            self.line(&self.paint(&line, Tone::Strong));
        }
    }
}

/// Formats seconds as `3d 4h`, `4h 5m`, `5m 6s` or `6s`.
#[must_use]
pub fn duration(seconds: u64) -> String {
    let (minutes, hours, days) = (seconds / 60, seconds / 3600, seconds / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds}s"),
        (0, 0, _) => format!("{minutes}m {}s", seconds % 60),
        (0, ..) => format!("{hours}h {}m", minutes % 60),
        _ => format!("{days}d {}h", hours % 24),
    }
}

/// Replaces the characters that control a terminal or reorder its text with spaces. Messages quote
/// logs, which may contain escape sequences.
#[must_use]
pub fn printable(text: &str) -> String {
    let is_layout = |it| matches!(it, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    text.replace(|it: char| it.is_control() || is_layout(it), " ")
}

fn columns(text: &str) -> usize {
    text.chars().count()
}

/// Wraps prose after `prefix`, and indents the continuation lines. Text in backticks stays on one
/// line, or is laid out as a shell command if it is longer than a line.
#[must_use]
pub fn wrap(text: &str, prefix: &str, width: usize) -> Vec<String> {
    const INDENT: &str = "  ";
    let text = printable(text);
    let (mut lines, mut line) = (Vec::new(), prefix.to_owned());
    for word in split_outside(&text, '`') {
        if columns(&line) + columns(&word) > width && !line.trim().is_empty() {
            lines.push(std::mem::replace(&mut line, INDENT.to_owned()));
        }
        if columns(&line) + columns(&word) > width
            && let [_, command, _] = word.split('`').collect::<Vec<_>>()[..]
        {
            lines.extend(command_lines(command, width));
            continue;
        }
        for letter in word.chars() {
            if columns(&line) >= width {
                lines.push(std::mem::replace(&mut line, INDENT.to_owned()));
            }
            line.push(letter);
        }
        line.push(' ');
    }
    lines.extend(Some(line).filter(|line| !line.trim().is_empty()));
    lines.iter().map(|line| line.trim_end().to_owned()).collect()
}

/// Splits text at the spaces that are not between a pair of `quote`s.
fn split_outside(text: &str, quote: char) -> Vec<String> {
    let (mut words, mut word, mut is_inside) = (Vec::new(), String::new(), false);
    let mut is_escaped = false;
    for (at, letter) in text.char_indices() {
        if letter == quote && !is_escaped {
            let is_closed = || text.get(at + 1..).is_some_and(|rest| rest.contains(quote));
            is_inside = !is_inside && is_closed();
        }
        is_escaped = letter == '\\' && !is_inside;
        if letter == ' ' && !is_inside {
            words.push(std::mem::take(&mut word));
        } else {
            word.push(letter);
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Breaks a command between its arguments, with backslashes, so that it can be pasted into a shell.
/// An argument that is longer than a line stays intact.
fn command_lines(command: &str, width: usize) -> Vec<String> {
    if columns(command) + 2 <= width {
        return vec![format!("  {command}")];
    }
    let (mut lines, mut line) = (Vec::new(), "  ".to_owned());
    for word in split_outside(command, '\'') {
        if columns(&line) + columns(&word) + 2 > width && !line.trim().is_empty() {
            lines.push(std::mem::replace(&mut line, "    ".to_owned()) + "\\");
        }
        line += &format!("{word} ");
    }
    lines.push(line.trim_end().to_owned());
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prose_is_wrapped_around_commands() {
        let lines = wrap("first do this, then run `tool a b` now", "note: ", 32);
        assert_eq!(lines, ["note: first do this, then run", "  `tool a b` now"]);
        assert_eq!(wrap("a stray ` is\x1bprose", "", 10), ["a stray `", "  is prose"]);
        assert_eq!(wrap("abcdefghijklmn", "", 10), ["abcdefghij", "  klmn"]);
    }

    #[test]
    fn a_long_command_is_continued_with_backslashes_outside_quotes() {
        let file = crate::shell::word("/a b/it's here");
        let lines = wrap(&format!("run `tool apply {file} --now`."), "", 26);
        assert_eq!(lines, ["run", "  tool apply \\", r"    '/a b/it'\''s here' \", "    --now"]);
    }

    #[test]
    fn durations_read_well() {
        assert_eq!(duration(59), "59s");
        assert_eq!(duration(61), "1m 1s");
        assert_eq!(duration(7_260), "2h 1m");
        assert_eq!(duration(90_000), "1d 1h");
    }

    #[test]
    fn colour_does_not_count_towards_the_width() {
        let mut page = Page::new(12, true);
        page.labelled("bad:", Tone::Bad, "one two six");
        assert_eq!(page.finish(), "\x1b[31mbad:\x1b[0m one two\n  six\n");
    }
}
