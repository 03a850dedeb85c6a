//! Declines the protections that a test's spec does not ask for. Most tests are about something else,
//! and default backups would take the processor from them.

use std::sync::atomic::{AtomicBool, Ordering};

use toml::{Table, Value};

static USES_RELEASE: AtomicBool = AtomicBool::new(false);

/// Keeps keys that a release rejects out of the specs that this test writes from now on.
pub(super) fn allow_only_released_keys() {
    USES_RELEASE.store(true, Ordering::Relaxed);
}

/// Adds the keys to a whole spec, and removes those that a later edit contradicts.
pub(super) fn decline(spec: &mut Table) {
    if let Some(backup) = spec.get_mut("backup").and_then(Value::as_table_mut) {
        backup.remove("encryption");
        if backup.contains_key("to") {
            backup.remove("enabled");
        }
    }
    for (table, key, value) in missing(spec) {
        let table = spec.entry(table).or_insert_with(|| Table::new().into());
        table.as_table_mut().expect("a section is a table").insert(key.to_owned(), value);
    }
}

/// Adds the keys to a part of a spec, which may start inside a table and may be invalid.
pub(super) fn declined(part: &str) -> String {
    let mut text = part.to_owned();
    for (table, key, value) in part.parse().map_or_default(|it| missing(&it)) {
        let header = format!("[{table}]\n");
        if !text.contains(&header) {
            text = format!("{text}\n{header}");
        }
        text = text.replace(&header, &format!("{header}{key} = {value}\n"));
    }
    text
}

fn missing(spec: &Table) -> Vec<(&'static str, &'static str, Value)> {
    let get = |table: &str, key: &str| spec.get(table)?.get(key);
    let mode = |table: &str| get(table, "mode").and_then(Value::as_str);
    let has_new_keys = !USES_RELEASE.load(Ordering::Relaxed);
    let has_store = get("backup", "to").is_some_and(|to| to.to_string().contains("://"));
    let is_exposed = has_store && get("backup", "key-file").is_none();
    let has_tls = matches!(mode("tls"), Some("managed" | "files"));
    let lines = [
        (has_new_keys && !spec.contains_key("backup"), "backup", "enabled", false.into()),
        (has_new_keys && is_exposed, "backup", "encryption", "none".into()),
        (has_new_keys && has_tls, "tls", "restrict-peers", false.into()),
        (mode("tls") == Some("managed"), "tls", "renew", false.into()),
        (mode("recovery") == Some("auto"), "recovery", "max-loss", 10_000.into()),
    ];
    let lines =
        lines.into_iter().filter(|(is_due, table, key, _)| *is_due && get(table, key).is_none());
    lines.map(|(_, table, key, value)| (table, key, value)).collect()
}
