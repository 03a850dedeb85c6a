//! Compares two specs setting by setting. The table of keys drives this, so a new key needs no code
//! here.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use serde::Serialize;

use crate::{
    cluster::ClusterSpec,
    diagnostic::Report,
    keys::{Key, Kind, Table},
    load::Loaded,
    paths,
    raw::{self, Section, Value},
    redaction::{REDACTED, is_public_variable},
    secrets,
};

/// A setting that differs between two specs. Secret values are redacted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SettingChange {
    /// Such as `backup.every` or `node.n1.flags.snapshot-count`.
    pub key: String,
    /// `None` if the key is not set.
    pub from: Option<String>,
    pub to: Option<String>,
    /// The value of the key while it is not set, if that is a constant.
    pub default: Option<&'static str>,
}

struct Setting {
    /// The same for every notation of one value.
    value: String,
    shown: String,
    default: Option<&'static str>,
}

impl Setting {
    fn new(name: &str, value: String) -> Self {
        let line = format!("{name} = {value}");
        let is_public = secrets::masked(&line) == line;
        let shown = if is_public { value.clone() } else { REDACTED.to_owned() };
        Self { value, shown, default: None }
    }
}

type Settings = BTreeMap<String, Setting>;

/// The settings that differ, by key. Empty if both specs have the same meaning.
#[must_use]
pub fn changes(before: &Loaded, after: &Loaded) -> Vec<SettingChange> {
    if before.spec.means_the_same(&after.spec) {
        return Vec::new();
    }
    compare(&with_implied(before, &after.spec), &with_implied(after, &before.spec))
}

/// The keys of the settings in which two texts differ, wherever their files are.
#[must_use]
pub fn differing(one: &str, other: &str) -> BTreeSet<String> {
    let source = Path::new("/cluster.toml");
    compare(&written(source, one), &written(source, other)).into_iter().map(|it| it.key).collect()
}

/// Whether a setting takes effect only when a node restarts with it.
#[must_use]
pub fn needs_restart(key: &str) -> bool {
    let name = key.rsplit('.').next().unwrap_or(key);
    match key.split('.').next() {
        Some("defaults") => true,
        Some("node") => {
            !["name", "host", "zone", "leader", "incarnation", "extra-names"].contains(&name)
        }
        Some("tls") => !["renew", "lifetime", "extra-names"].contains(&name),
        _ => key == "cluster.etcd-version",
    }
}

fn compare(before: &Settings, after: &Settings) -> Vec<SettingChange> {
    let keys: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    let change = |key: &String| {
        let (from, to) = (before.get(key), after.get(key));
        (from.map(|it| &it.value) != to.map(|it| &it.value)).then(|| SettingChange {
            key: key.clone(),
            from: from.map(|it| it.shown.clone()),
            to: to.map(|it| it.shown.clone()),
            default: from.or(to).and_then(|it| it.default),
        })
    };
    keys.into_iter().filter_map(change).collect()
}

/// Adds the meaning that no key states: defaults that follow the file's path, and the nodes' order.
fn with_implied(loaded: &Loaded, other: &ClusterSpec) -> Settings {
    let spec = &loaded.spec;
    let mut found = written(&spec.source, &loaded.text);
    let names = spec.nodes.iter().map(|node| node.name.as_str());
    let common: Vec<&str> = names.filter(|name| other.node(name).is_some()).collect();
    for (key, value) in [
        ("cluster.dir", Some(spec.dir.display().to_string())),
        ("tls.dir", spec.pki.as_ref().map(|dir| dir.display().to_string())),
        ("node-order", Some(format!("{common:?}"))),
    ] {
        found.extend(value.map(|value| (key.to_owned(), Setting::new(key, value))));
    }
    found
}

fn written(source: &Path, text: &str) -> Settings {
    let raw = raw::read(text, &mut Report::new(source, text));
    let base = source.parent().unwrap_or(source);
    let mut found = Settings::new();
    let lists = [(Table::Node, &raw.nodes), (Table::Role, &raw.roles), (Table::User, &raw.users)];
    for table in Table::ALL {
        let mut sections = vec![(table.name().to_owned(), raw.section(table))];
        for section in lists.iter().filter(|it| it.0 == table).flat_map(|it| it.1) {
            let name = section.text("name").map_or_default(|it| it.value);
            let name = if name.contains('.') { format!("{name:?}") } else { name.to_owned() };
            sections.push((format!("{}.{name}", table.name()), section));
        }
        for (prefix, section) in sections {
            let settings = table.keys().flat_map(|key| of_key(key, section, base, text));
            found.extend(settings.map(|(name, it)| (format!("{prefix}.{name}"), it)));
        }
    }
    found
}

/// A key has one setting, or one for each of its flags or variables.
fn of_key(key: &Key, section: &Section, base: &Path, text: &str) -> Vec<(String, Setting)> {
    let Some(given) = section.value(key.name) else { return Vec::new() };
    let resolved = |value: &str| {
        let is_path = matches!(key.kind, Kind::Path | Kind::Paths)
            && !value.contains("://")
            && (key.name, value) != ("binary", "in-tree");
        if is_path { paths::resolve(base, value).display().to_string() } else { value.to_owned() }
    };
    let with_unit = |value: String| {
        let shown = text.get(given.span.clone()).unwrap_or_default().trim_matches(['"', '\'']);
        Setting { value, shown: shown.to_owned(), default: None }
    };
    let setting = match &given.value {
        Value::Text(value) => Setting::new(key.name, resolved(value)),
        Value::Switch(value) => Setting::new(key.name, value.to_string()),
        Value::Whole(value) => with_unit(value.to_string()),
        Value::Duration(value) => with_unit(format!("{value:?}")),
        Value::Urls(values) => {
            let values: Vec<String> = values.iter().map(|it| resolved(&it.value)).collect();
            Setting::new(key.name, format!("{values:?}"))
        }
        Value::Pairs(pairs) => {
            let settings = pairs.iter().map(|(name, value)| {
                let mut setting = Setting::new(&name.value, value.value.clone());
                if key.kind == Kind::Environment && !is_public_variable(&name.value) {
                    setting.shown = REDACTED.to_owned();
                }
                (format!("{}.{}", key.name, name.value), setting)
            });
            return settings.collect();
        }
    };
    let quoted = key.default.strip_prefix('`').and_then(|it| it.strip_suffix('`'));
    let default = quoted.filter(|it| it.parse::<toml_edit::Value>().is_ok());
    let default = default.map(|it| it.trim_matches('"'));
    vec![(key.name.to_owned(), Setting { default, ..setting })]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::load::parse;

    const BASE: &str = "[cluster]\nname = 'c'\n[tls]\nmode = 'managed'\n[backup]\nto = '/b'\n\
        [[role]]\nname = 'r'\nread = '/r'\n[[user]]\nname = 'u'\nroles = 'r'\n\
        [[node]]\nname = 'n1'\nhost = '10.0.0.1'\n[[node]]\nname = 'n2'\nhost = '10.0.0.2'\n";

    fn keys() -> Vec<&'static Key> {
        Table::ALL.into_iter().flat_map(Table::keys).collect()
    }

    /// Sets a key to one of two values of its type.
    fn set(text: &str, key: &Key, choice: i64) -> String {
        let value = match key.kind {
            Kind::Text | Kind::Path | Kind::Paths | Kind::Words => format!("'v{choice}'"),
            Kind::Port => format!("400{choice}"),
            Kind::Whole { min, .. } | Kind::Size { min, .. } => (min + choice).to_string(),
            Kind::Switch => (choice == 1).to_string(),
            Kind::Duration => format!("'2{choice}s'"),
            Kind::Urls => format!("'https://10.0.0.1:500{choice}'"),
            Kind::Windows => format!("'daily 0{choice}:00-05:00 UTC'"),
            Kind::Flags => format!("{{ snapshot-count = 500{choice} }}"),
            Kind::Environment => format!("{{ PIN = 'HUSH{choice}' }}"),
        };
        let mut document: toml_edit::DocumentMut = text.parse().unwrap();
        let item = document.entry(key.table.name()).or_insert_with(toml_edit::table);
        let table = match item {
            toml_edit::Item::ArrayOfTables(list) => list.get_mut(0).unwrap(),
            other => other.as_table_mut().unwrap(),
        };
        table.insert(key.name, toml_edit::Item::Value(value.parse().unwrap()));
        document.to_string()
    }

    #[test]
    fn every_key_is_compared() {
        for key in keys() {
            assert!(!differing(&set(BASE, key, 0), &set(BASE, key, 1)).is_empty(), "{key:?}");
        }
    }

    #[test]
    fn notation_and_the_path_of_a_clone_are_no_changes() {
        let spec = |source: &str, more: &str| {
            let text = format!(
                "[cluster]\nname = 'c'\ndir = '/d'\n[[node]]\nname = 'n'\nhost = '10.0.0.1'\n[backup]\n{more}"
            );
            parse(source.as_ref(), &text).unwrap()
        };
        let before = spec("/a/c.toml", "to = '/b'\ndelta-every = '1m'");
        let same = "delta-every = '60s' # note\nto = ['/b']\n";
        assert!(changes(&before, &spec("/z/c.toml", same)).is_empty());
        let found = changes(&before, &spec("/z/c.toml", &format!("{same}every = '1d'")));
        let (key, to) = ("backup.every".to_owned(), Some("1d".to_owned()));
        assert_eq!(found, [SettingChange { key, from: None, to, default: Some("1h") }]);
    }

    proptest! {
        #[test]
        fn every_change_of_meaning_is_listed_without_secrets(
            edits in prop::collection::vec((0..keys().len(), 0..2_i64, 0..8_u8), 1..8),
        ) {
            let mut before = parse("/a/c.toml".as_ref(), BASE).unwrap();
            for (key, choice, kind) in edits {
                let (source, text) = match kind {
                    0 => (Path::new("/z/c.toml").to_owned(), before.text.clone()),
                    _ => (before.spec.source.clone(), set(&before.text, keys()[key], choice)),
                };
                let Ok(after) = parse(&source, &text) else { continue };
                for found in [changes(&before, &after), changes(&after, &before)] {
                    prop_assert_eq!(found.is_empty(), before.spec.means_the_same(&after.spec));
                    let shown = format!("{found:?}");
                    prop_assert!(!shown.contains("HUSH"));
                }
                before = after;
            }
        }
    }
}
