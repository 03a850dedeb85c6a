//! Flag values from the command line, environment or configuration file, with typed accessors that
//! fall back to the defaults.

use std::{collections::BTreeMap, time::Duration};

use crate::flags::{
    FEATURE_GATES, Flag, GATES, Gate, SettingsError, canonical, parse_bool, parse_duration,
    parse_gates, parse_integer, setting,
};

/// The explicitly set flag values.
#[derive(Debug, Clone, Default)]
pub struct Given {
    values: BTreeMap<&'static str, String>,
    /// The same values under the names with which they were given.
    spelled: BTreeMap<String, String>,
    /// `client-transport-security.allowed-cn` from a configuration file, which has no flag.
    client_common_names: Vec<String>,
}

impl Given {
    /// Stores a value, which must already be validated.
    pub fn set(&mut self, flag: &'static Flag, value: String) {
        self.set_as(flag.name, flag, value);
    }

    /// Like [`Given::set`], for a value that was given under `name`. As in etcd, repeated feature
    /// gate flags add up.
    pub(super) fn set_as(&mut self, name: &str, flag: &'static Flag, value: String) {
        let value = match self.values.get(flag.name) {
            Some(earlier) if flag.name == FEATURE_GATES => format!("{earlier},{value}"),
            _ => value,
        };
        self.spelled.insert(name.to_owned(), value.clone());
        self.values.insert(flag.name, value);
    }

    /// Sets the flags that the feature gates stand for. `AllAlpha` and `AllBeta` set those that have
    /// no value of their own.
    ///
    /// # Errors
    /// The gates are invalid, or a setting has different values under two names.
    pub fn apply_gates(&mut self) -> Result<(), SettingsError> {
        canonical(self.spelled.iter().map(|(name, value)| (name.as_str(), value.as_str())))?;
        for gate in GATES {
            if let Some(flag) = gate.flag.and_then(setting)
                && let Some(is_on) = self.given_gate(gate)
            {
                self.values.entry(flag.name).or_insert_with(|| is_on.to_string());
            }
        }
        Ok(())
    }

    /// Whether a feature gate is on, once [`Given::apply_gates`] has succeeded.
    #[must_use]
    pub fn gate(&self, gate: &Gate) -> bool {
        match gate.flag {
            Some(flag) => self.switch(flag),
            None => self.given_gate(gate).unwrap_or_else(|| gate.is_on_by_default()),
        }
    }

    fn given_gate(&self, gate: &Gate) -> Option<bool> {
        let gates = parse_gates(self.text(FEATURE_GATES)).ok()?;
        let value = |name: &str| gates.iter().find(|(it, _)| it.name == name).map(|it| it.1);
        value(gate.name).or_else(|| value(gate.group()))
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
