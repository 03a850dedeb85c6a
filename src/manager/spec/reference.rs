//! Generates the lists of keys in docs/spec.md and docs/agent-toml.md. Tests fail if those pages are
//! stale.

use crate::{flags::PRODUCT_DEFAULTS, keys::Table};

/// Every key and every default flag, as Markdown.
#[must_use]
pub(crate) fn reference() -> String {
    let mut page = String::new();
    page += &tables(&Table::ALL);
    page += "### Default flags\n\n| flag | value | why |\n|---|---|---|\n";
    for (flag, value, why) in PRODUCT_DEFAULTS {
        page += &format!("| `{flag}` | `{value}` | {why} |\n");
    }
    page
}

/// Every key of `agent.toml`, as Markdown.
#[must_use]
pub(crate) fn agent_reference() -> String {
    tables(&Table::OF_AGENT)
}

fn tables(tables: &[Table]) -> String {
    let mut page = String::new();
    for table in tables {
        if table.keys().next().is_none() {
            continue;
        }
        page += &format!("### `{}`\n\n", table.header());
        for key in table.keys() {
            page += &format!("#### `{} {}`\n\n{}\n\n", table.header(), key.name, key.meaning);
            page += &format!("- Type: {}\n", key.kind.describe());
            page += &match key.default.strip_prefix("required") {
                Some(condition) => format!("- Required{condition}\n\n"),
                None => format!("- Default: {}\n\n", key.default),
            };
        }
    }
    page
}
