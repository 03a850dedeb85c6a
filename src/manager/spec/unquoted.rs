//! Recognises a string without quotes. The TOML parser reads `n2` or `10.0.0.1` as a broken float.

use std::ops::Range;

use crate::{
    diagnostic::{Code, Report},
    keys::{KEYS, Kind},
    secrets::masked,
};

/// Reports the syntax error at offset `at` as missing quotes, if that is its cause.
pub(crate) fn report(text: &str, at: usize, report: &mut Report<'_>) -> bool {
    let Some((key, span)) = find(text, at) else { return false };
    let shown = masked(text);
    let value = shown.get(span.clone()).unwrap_or_default();
    let reason = format!("the value of `{key}` needs quotes");
    report.error(Code::Syntax, &span, reason, format!("write `{key} = {value:?}`"));
    report.ignore_within(span);
    true
}

/// The key and the span of the unquoted value that contains `at`.
fn find(text: &str, at: usize) -> Option<(&str, Range<usize>)> {
    let line_start = text.get(..at)?.rfind('\n').map_or(0, |end| end + 1);
    let (before, after) = text.get(line_start..)?.lines().next()?.split_once('=')?;
    let (key, value) = (before.trim(), after.split('#').next()?.trim());
    let start = line_start + before.len() + 1 + (after.len() - after.trim_start().len());
    let is_key = key.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
    let is_bare = !value.is_empty() && !value.contains(['"', '\'', '[', '{', '=']);
    let takes_no_string = KEYS.iter().any(|known| {
        known.name == key && matches!(known.kind, Kind::Port | Kind::Switch | Kind::Whole { .. })
    });
    let is_inside = (start..=start + value.len()).contains(&at);
    (is_key && !key.is_empty() && is_bare && is_inside && !takes_no_string)
        .then_some((key, start..start + value.len()))
}

#[cfg(test)]
mod tests {
    use crate::load::parse;

    fn remedies(node: &str) -> Vec<String> {
        let text = format!("[cluster]\nname = \"c\"\n[[node]]\n{node}\n");
        let errors = parse("/c.toml".as_ref(), &text).unwrap_err();
        errors.diagnostics.into_iter().map(|diagnostic| diagnostic.remedy).collect()
    }

    #[test]
    fn each_unquoted_string_gets_one_error_with_the_corrected_line() {
        assert_eq!(
            remedies("name = n2 # second\nhost = 10.0.0.1\ndata-dir = /var/lib/etcd"),
            [
                "write `name = \"n2\"`",
                "write `host = \"10.0.0.1\"`",
                "write `data-dir = \"/var/lib/etcd\"`"
            ]
        );
    }

    #[test]
    fn quotes_are_not_suggested_for_a_number() {
        let found = remedies("name = \"n\"\nhost = \"h\"\nclient-port = 23x9");
        assert!(!found.iter().any(|remedy| remedy.starts_with("write")), "{found:?}");
    }
}
