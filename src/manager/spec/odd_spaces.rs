//! Recognises characters that look like a space or like nothing, as in text copied from a web page.

use crate::diagnostic::{Code, Report};

/// Reports such a character outside the strings and the comment of the line that contains offset `at`.
pub(crate) fn report(text: &str, at: usize, report: &mut Report<'_>) -> bool {
    let Some((offset, found)) = find(text, at) else { return false };
    let kind = if found == '\u{a0}' { "no-break space" } else { "invisible character" };
    let reason = format!("invalid TOML: {kind} (U+{:04X})", u32::from(found));
    let remedy = "delete it, or replace it with an ordinary space";
    report.error(Code::Syntax, &(offset..offset + found.len_utf8()), reason, remedy);
    true
}

fn find(text: &str, at: usize) -> Option<(usize, char)> {
    let start = text.get(..at)?.rfind('\n').map_or(0, |end| end + 1);
    let mut quote = None;
    for (offset, letter) in text.get(start..)?.lines().next()?.char_indices() {
        let is_odd = letter == '\u{200b}' || letter.is_whitespace() && !letter.is_ascii();
        match (quote, letter) {
            (None, '#') => break,
            (None, '"' | '\'') => quote = Some(letter),
            (None, _) if is_odd => return Some((start + offset, letter)),
            (Some(open), _) if open == letter => quote = None,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use crate::load::parse;

    fn reasons(line: &str) -> Vec<String> {
        let text = format!("[cluster]\n{}\n", line.replace('~', "\u{a0}"));
        let errors = parse("/c.toml".as_ref(), &text).unwrap_err();
        errors.diagnostics.into_iter().map(|diagnostic| diagnostic.reason).collect()
    }

    #[test]
    fn a_no_break_space_is_named_unless_it_is_in_a_string_or_a_comment() {
        for line in ["name =~'c'", "name~= 'c'", "~~name = 'c'", "name = 'c'~", "~"] {
            assert_eq!(reasons(line), ["invalid TOML: no-break space (U+00A0)"], "{line}");
        }
        for line in ["name = c #~", "name = '~' x"] {
            assert!(!reasons(line).concat().contains("no-break"), "{line}");
        }
    }
}
