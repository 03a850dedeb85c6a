//! Flag values from the command line, environment or configuration file, with typed accessors that
//! fall back to the defaults.

use std::{collections::BTreeMap, time::Duration};

use crate::flags::{Flag, parse_bool, parse_duration, parse_integer, setting};

/// The explicitly set flag values.
#[derive(Debug, Clone, Default)]
pub struct Given {
    values: BTreeMap<&'static str, String>,
    /// `client-transport-security.allowed-cn` from a configuration file, which has no flag.
    client_common_names: Vec<String>,
}

impl Given {
    /// Stores a value, which must already be validated.
    pub fn set(&mut self, flag: &'static Flag, value: String) {
        self.values.insert(flag.name, value);
    }

    /// Stores the comma-separated value of `client-transport-security.allowed-cn`.
    pub fn set_client_common_names(&mut self, names: &str) {
        self.client_common_names = items(names);
    }

    /// Returns the names in `client-transport-security.allowed-cn`.
    #[must_use]
    pub fn client_common_names(&self) -> &[String] {
        &self.client_common_names
    }

    /// Iterates over the explicitly set values.
    pub fn iter(&self) -> impl Iterator<Item = (&'static Flag, &str)> {
        let flag = |name| setting(name).expect("only flags are given");
        self.values.iter().map(move |(name, value)| (flag(name), value.as_str()))
    }

    /// Whether the flag was set explicitly.
    #[must_use]
    pub fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// Returns the value or the default as text. Panics if `name` is not a known flag.
    #[must_use]
    pub fn text(&self, name: &str) -> &str {
        let default = || setting(name).expect("the name is a flag's").default;
        self.values.get(name).map_or_else(default, String::as_str)
    }

    /// Returns the value of a boolean flag.
    #[must_use]
    pub fn switch(&self, name: &str) -> bool {
        parse_bool(self.text(name)).expect("the value was checked")
    }

    /// Returns the value of an integer flag.
    #[must_use]
    pub fn integer(&self, name: &str) -> i64 {
        parse_integer(self.text(name), i64::MIN, i64::MAX).expect("the value was checked")
    }

    /// Returns the value of an integer flag, or 0 if it is negative.
    #[must_use]
    pub fn unsigned(&self, name: &str) -> u64 {
        u64::try_from(self.integer(name)).unwrap_or(0)
    }

    /// Returns the value of a duration flag.
    #[must_use]
    pub fn duration(&self, name: &str) -> Duration {
        parse_duration(self.text(name)).expect("the value was checked")
    }

    /// Returns the value of a duration flag, or `instead` if it is zero.
    #[must_use]
    pub fn duration_or(&self, name: &str, instead: Duration) -> Duration {
        let given = self.duration(name);
        if given.is_zero() { instead } else { given }
    }

    /// Returns the trimmed, non-empty items of a list flag.
    #[must_use]
    pub fn list(&self, name: &str) -> Vec<String> {
        items(self.text(name))
    }

    /// Returns the URLs sorted and deduplicated, as etcd stores them.
    #[must_use]
    pub fn urls(&self, name: &str) -> Vec<String> {
        let mut urls = self.list(name);
        urls.sort_unstable();
        urls.dedup();
        urls
    }
}

fn items(list: &str) -> Vec<String> {
    let items = list.split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).map(str::to_owned).collect()
}
