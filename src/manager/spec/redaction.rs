//! Hides the values of environment variables from readers, and in plans and progress.

use std::collections::{BTreeMap, BTreeSet};

use toml_edit::{DocumentMut, Item, Value};

use crate::variables::{UNSUPPORTED_ARCH, is_harmless};

/// The replacement for a value.
pub const REDACTED: &str = "[redacted]";
const ARROW: &str = " -> ";

pub(crate) fn is_public_variable(name: &str) -> bool {
    is_harmless(name) || ["TZ", UNSUPPORTED_ARCH, base::flags::CLIENT_MEMORY].contains(&name)
}

/// Visits each secret variable with its node, which is empty for `[defaults]`, and replaces its value
/// by the result, if there is one. Returns `None` if the text is not TOML.
fn rewrite(
    text: &str,
    mut visit: impl FnMut(&str, &str, &Value) -> Option<Value>,
) -> Option<String> {
    let mut document: DocumentMut = text.parse().ok()?;
    let mut has_changed = false;
    let mut section = |section: &mut Item| {
        let node = section.get("name").and_then(Item::as_str).unwrap_or_default().to_owned();
        let variables = section.as_table_like_mut().and_then(|it| it.get_mut("environment"));
        let Some(variables) = variables.and_then(Item::as_table_like_mut) else { return };
        for (name, item) in variables.iter_mut().filter(|it| !is_public_variable(it.0.get())) {
            if let Some(value) = item.as_value_mut()
                && let Some(mut new) = visit(&node, name.get(), value)
            {
                new.decor_mut().clone_from(value.decor());
                (*value, has_changed) = (new, true);
            }
        }
    };
    document.get_mut("defaults").into_iter().for_each(&mut section);
    let mut index = 0_usize;
    while let Some(node) = document.get_mut("node").and_then(|nodes| nodes.get_mut(index)) {
        section(node);
        index += 1;
    }
    Some(if has_changed { document.to_string() } else { text.to_owned() })
}

fn values(text: &str) -> BTreeMap<(String, String), Value> {
    let mut values = BTreeMap::new();
    rewrite(text, |node, name, value| {
        values.insert((node.to_owned(), name.to_owned()), value.clone());
        None
    });
    values
}

/// A spec without the values of its variables. Empty if it cannot be parsed.
#[must_use]
pub fn redact(text: &str) -> String {
    rewrite(text, |_, _, _| Some(REDACTED.into())).unwrap_or_default()
}

/// Puts the values of the `applied` spec back into a redacted copy.
#[must_use]
pub fn complete(text: &str, applied: &str) -> String {
    let mut values = values(applied);
    let completed = rewrite(text, |node, name, value| {
        let original = values.remove(&(node.to_owned(), name.to_owned()));
        original.filter(|_| value.as_str() == Some(REDACTED))
    });
    completed.unwrap_or_else(|| text.to_owned())
}

/// One side of a change.
pub(crate) fn shown_value(value: Option<&str>) -> String {
    match value {
        None => "unset".to_owned(),
        Some("") => "\"\"".to_owned(),
        Some(value) => value.to_owned(),
    }
}

/// Redacts messages that list changes as `NAME OLD -> NEW`. Holds the known secret variables.
#[derive(Debug, Default)]
pub struct ChangeFilter(BTreeMap<String, BTreeSet<String>>);

impl ChangeFilter {
    pub fn new<'a>(specs: impl Iterator<Item = &'a str>) -> Self {
        let mut known: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for ((_, name), value) in specs.flat_map(values) {
            known.entry(name).or_default().extend([shown_value(None), shown_value(value.as_str())]);
        }
        Self(known)
    }

    /// Like [`Self::message`], but keeps what follows known values, such as the cause of a failure.
    #[must_use]
    pub fn progress(&self, text: &str) -> String {
        if !self.0.keys().any(|name| text.contains(name.as_str())) {
            return text.to_owned();
        }
        let mut found = Vec::new();
        for (name, known) in &self.0 {
            for from in known {
                let split = |to: &String| text.split_once(&format!("{name} {from}{ARROW}{to}"));
                found.extend(known.iter().filter_map(split).map(|parts| (name, parts)));
            }
        }
        // One value can be the start of another.
        let longest =
            found.into_iter().min_by_key(|(_, (before, after))| before.len() + after.len());
        let Some((name, (before, after))) = longest else { return self.message(text) };
        format!("{}{name} {REDACTED}{}", self.progress(before), self.progress(after))
    }

    /// Whether the values of a changed setting may be shown.
    #[must_use]
    pub fn is_public(&self, name: &str) -> bool {
        let is_setting = ["binary", "user", "etcd-version"].contains(&name);
        !self.0.contains_key(name)
            && (is_setting || base::flags::find(name).is_some() || is_public_variable(name))
    }

    /// Cuts a message at its first secret change. A value can be any text, so its end is unknown.
    #[must_use]
    pub fn message(&self, text: &str) -> String {
        let mut kept = String::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once(ARROW) {
            let words: Vec<&str> = before.split(' ').collect();
            let name = |at: usize| words[at].trim_start_matches('(');
            let secret = (0..words.len()).find(|at| self.0.contains_key(name(*at)));
            let is_public = words.len().checked_sub(2).is_some_and(|at| self.is_public(name(at)));
            // For a variable of a forgotten revision, only the first word is known not to be a value.
            if let Some(last) = secret.or_else(|| (!is_public).then_some(0)) {
                return format!("{kept}{} {REDACTED}", words[..=last].join(" "));
            }
            kept.extend([before, ARROW]);
            rest = after;
        }
        kept + rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SPEC: &str = "[defaults]\nenvironment = { GOGC = '50', pin = 'HUSH' } # note\n\
        [[node]]\nname = 'n1'\nenvironment.API = \"HUSH 1\"\n\
        [[node]]\nname = 'n2'\n[node.environment]\nAPI = '''HUSH\n2'''\n";

    #[test]
    fn every_form_of_table_is_redacted_and_completed() {
        for text in [SPEC, "node = [{ name = 'n1', environment = { GOGC = '50', A = 'HUSH' } }]\n"]
        {
            let redacted = redact(text);
            assert!(!redacted.contains("HUSH") && redacted.contains("GOGC = '50'"), "{redacted}");
            assert_eq!(complete(&redacted, text), text);
        }
    }

    #[test]
    fn progress_loses_only_its_secrets() {
        let filter = ChangeFilter::new([SPEC].into_iter());
        for (text, expected) in [
            (
                "API HUSH 1 -> HUSH\n2, pin unset -> HUSH: failed",
                "API [redacted], pin [redacted]: failed",
            ),
            ("API HUSH 1 -> unset, GOGC 3 -> 4", "API [redacted], GOGC 3 -> 4"),
            ("pin forgotten -> HUSH", "pin [redacted]"),
            ("tolerance 1 -> 0", "tolerance 1 -> 0"),
        ] {
            assert_eq!(filter.progress(text), expected);
        }
    }

    #[test]
    fn a_message_keeps_only_public_changes() {
        let filter = ChangeFilter::new([SPEC].into_iter());
        for (text, expected) in [
            ("max-txn-ops 1 -> 2, GOGC 3 -> 4", "max-txn-ops 1 -> 2, GOGC 3 -> 4"),
            ("max-txn-ops 1 -> 2, pin a b -> c", "max-txn-ops 1 -> 2, pin [redacted]"),
            ("restart n1 (API user a -> b)", "restart n1 (API [redacted]"),
            ("FORGOTTEN a b -> c", "FORGOTTEN [redacted]"),
        ] {
            assert_eq!(filter.message(text), expected);
        }
    }
}
