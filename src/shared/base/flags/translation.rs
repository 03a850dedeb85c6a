//! Converts settings from any spelling to canonical names, and from canonical names to the flags
//! and feature gates that a particular binary understands.

use std::collections::BTreeMap;

use crate::{
    flags::{
        FEATURE_GATES, Flag, GATES, Gate, InvalidValue, NO_EFFECT_IN_OURS, name_of_variable,
        parse_bool, setting, variable_of_name,
    },
    versions::{Program, Release, Version},
};

/// Flag names without dashes, and their values.
pub type Settings = BTreeMap<String, String>;

/// The settings as one binary takes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Translation {
    /// Every name here is safe to pass on the binary's command line.
    pub flags: Settings,
    /// The settings that will have no effect. A setting that only describes how the binary behaves
    /// anyway, such as `enable-v2=false` for 3.6, is not listed.
    pub ignored: Vec<Ignored>,
}

/// A setting that a binary does not honour.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ignored {
    /// The canonical name. For a feature gate without a flag, this is [`FEATURE_GATES`].
    pub name: String,
    pub value: String,
    pub gap: Gap,
}

/// Why a binary does not honour a setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Gap {
    /// The setting was added in this later version of etcd.
    AddedIn(Version),
    /// Only earlier versions have the setting.
    Removed,
    /// The binary has the flag, but does not start with this value.
    Value,
    /// `etcd-node` accepts the flag and ignores it.
    NoEffect,
}

/// Why settings have no canonical form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsError {
    #[error("`{first}` and `{second}` are the same setting, but have different values")]
    Conflict { first: String, second: String },
    #[error("invalid value for `feature-gates`: {0}")]
    Gates(InvalidValue),
}

/// Parses `Name=true,Other=false`.
///
/// # Errors
/// Fails on a malformed pair or an unknown gate.
pub fn parse_gates(text: &str) -> Result<Vec<(&'static Gate, bool)>, InvalidValue> {
    let parse = |pair: &str| {
        let Some((name, value)) = pair.split_once('=') else {
            return Err(format!("{pair:?} is not of the form Name=true or Name=false"));
        };
        let Some(gate) = GATES.iter().find(|gate| gate.name == name.trim()) else {
            let names: Vec<&str> = GATES.iter().map(|gate| gate.name).collect();
            return Err(format!("{:?} is not one of the gates {}", name.trim(), names.join(", ")));
        };
        let is_on = parse_bool(value.trim()).map_err(|error| format!("{} {error}", gate.name))?;
        Ok((gate, is_on))
    };
    let pairs = text.split(',').filter(|pair| !pair.trim().is_empty());
    pairs.map(|pair| parse(pair).map_err(|reason| InvalidValue { reason })).collect()
}

/// Renames settings to their canonical names, and replaces each feature gate that has a flag with
/// that flag. The other gates stay in [`FEATURE_GATES`], sorted. Unknown names are kept.
///
/// # Errors
/// A setting has two different values, or the feature gates are invalid.
pub fn canonical<'a>(
    given: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Settings, SettingsError> {
    // By canonical name or gate name: the name as given, and the value.
    let mut seen: BTreeMap<&str, (String, String)> = BTreeMap::new();
    let mut add = |key: &'a str, spelled: String, value: String| {
        let (first, earlier) = seen.entry(key).or_insert_with(|| (spelled.clone(), value.clone()));
        if *earlier == value || setting(key).is_some_and(|flag| flag.is_same(earlier, &value)) {
            return Ok(());
        }
        Err(SettingsError::Conflict { first: first.clone(), second: spelled })
    };
    for (name, value) in given {
        if name != FEATURE_GATES {
            add(setting(name).map_or(name, |flag| flag.name), name.to_owned(), value.to_owned())?;
            continue;
        }
        for (gate, is_on) in parse_gates(value).map_err(SettingsError::Gates)? {
            let spelled = format!("{FEATURE_GATES}={}={is_on}", gate.name);
            add(gate.flag.unwrap_or(gate.name), spelled, is_on.to_string())?;
        }
    }
    let mut settings = Settings::new();
    let mut gates = BTreeMap::new();
    for (key, (_, value)) in seen {
        if let Some(gate) = GATES.iter().find(|gate| gate.name == key) {
            gates.insert(gate.name, value == "true");
        } else {
            settings.insert(key.to_owned(), value);
        }
    }
    set_gates(&mut settings, &gates);
    Ok(settings)
}

/// Overrides canonical `settings` with canonical `overrides`. Feature gates are merged one by one.
pub fn overlay(settings: &mut Settings, overrides: Settings) {
    let gates = gates_of(settings).chain(gates_of(&overrides));
    let gates = gates.map(|(gate, is_on)| (gate.name, is_on)).collect();
    settings.extend(overrides);
    set_gates(settings, &gates);
}

fn gates_of(settings: &Settings) -> impl Iterator<Item = (&'static Gate, bool)> + use<> {
    let gates = settings.get(FEATURE_GATES).and_then(|text| parse_gates(text).ok());
    gates.unwrap_or_default().into_iter()
}

fn set_gates(settings: &mut Settings, gates: &BTreeMap<&str, bool>) {
    let pairs: Vec<String> = gates.iter().map(|(name, is_on)| format!("{name}={is_on}")).collect();
    if !pairs.is_empty() {
        settings.insert(FEATURE_GATES.to_owned(), pairs.join(","));
    }
}

impl Program {
    /// Converts canonical settings to this program's names and feature gates.
    #[must_use]
    pub fn translate(self, settings: &Settings) -> Translation {
        let mut translation = Translation::default();
        let mut gates = BTreeMap::new();
        for (gate, is_on) in gates_of(settings) {
            if self.accepts(gate.releases) {
                gates.insert(gate.name, is_on);
            }
            if let Some(gap) = self.gate_gap(gate, is_on) {
                let (name, value) = (FEATURE_GATES.to_owned(), format!("{}={is_on}", gate.name));
                translation.ignored.push(Ignored { name, value, gap });
            }
        }
        for (name, value) in settings.iter().filter(|(name, _)| *name != FEATURE_GATES) {
            let Some(flag) = setting(name) else {
                translation.flags.insert(name.clone(), value.clone());
                continue;
            };
            if let Some(gate) = flag.gate().filter(|gate| gate.releases.contains(self.version)) {
                gates.insert(gate.name, parse_bool(value) == Ok(true));
                continue;
            }
            if let Some(name) = self.name_of(flag).filter(|_| !self.rejects(flag, value)) {
                translation.flags.insert(name.to_owned(), value.clone());
            }
            if let Some(gap) = self.gap(flag, value) {
                translation.ignored.push(Ignored { name: name.clone(), value: value.clone(), gap });
            }
        }
        set_gates(&mut translation.flags, &gates);
        translation
    }

    /// Like [`Program::translate`], for an environment. Variables other than `ETCD_*` are kept.
    ///
    /// A variable that the table lists only for later versions is kept too: etcd merely logs an
    /// unknown variable, and a patch release may have back-ported the flag.
    #[must_use]
    pub fn translate_environment(
        self,
        environment: &BTreeMap<String, String>,
    ) -> BTreeMap<String, String> {
        let mut translated = BTreeMap::new();
        let mut settings = Settings::new();
        for (variable, value) in environment {
            match name_of_variable(variable) {
                Some(name) => settings.insert(name, value.clone()),
                None => translated.insert(variable.clone(), value.clone()),
            };
        }
        let Translation { flags, ignored } = self.translate(&settings);
        let later = ignored
            .into_iter()
            .filter(|it| matches!(it.gap, Gap::AddedIn(_)) && it.name != FEATURE_GATES);
        let flags = flags.into_iter().chain(later.map(|it| (it.name, it.value)));
        translated.extend(flags.map(|(name, value)| (variable_of_name(&name), value)));
        translated
    }

    fn gate_gap(self, gate: &Gate, is_on: bool) -> Option<Gap> {
        if self.accepts(gate.releases) {
            let is_ignored = self.is_ours && NO_EFFECT_IN_OURS.contains(&gate.name);
            (is_ignored && is_on != gate.is_on_by_default()).then_some(Gap::NoEffect)
        } else {
            is_on.then(|| gate.releases.next_after(self.version).map_or(Gap::Removed, Gap::AddedIn))
        }
    }

    /// Whether this `etcd-node` ignores a flag that it accepts.
    fn has_no_effect(self, flag: &Flag) -> bool {
        NO_EFFECT_IN_OURS.contains(&flag.name)
            || flag.name == "max-learners" && self.release() < Release::V3_6
    }

    fn gap(self, flag: &Flag, value: &str) -> Option<Gap> {
        if flag.is_same(value, self.default_of(flag)) {
            None
        } else if self.name_of(flag).is_none() {
            let added = flag.names().filter_map(|(_, releases)| releases.next_after(self.version));
            Some(added.min().map_or(Gap::Removed, Gap::AddedIn))
        } else if self.is_ours && self.has_no_effect(flag) {
            Some(Gap::NoEffect)
        } else {
            self.rejects(flag, value).then_some(Gap::Value)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(line: &str) -> Result<Settings, SettingsError> {
        canonical(line.split_whitespace().map(|word| word.split_once('=').unwrap()))
    }

    fn shown(settings: &Settings) -> String {
        settings.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
    }

    fn translated(version: &str, line: &str) -> (String, Vec<Gap>) {
        let translation = Program::parse(version, false).unwrap().translate(&read(line).unwrap());
        (shown(&translation.flags), translation.ignored.iter().map(|it| it.gap).collect())
    }

    fn added_in(version: &str) -> Gap {
        Gap::AddedIn(Version::parse(version).unwrap())
    }

    #[test]
    fn either_spelling_gives_the_one_that_the_binary_understands() {
        let old = "experimental-corrupt-check-time=1m experimental-initial-corrupt-check=true";
        let new = "corrupt-check-time=1m feature-gates=InitialCorruptCheck=true";
        for line in [old, new] {
            for (version, expected) in
                [("3.3.15", old), ("3.5.37", old), ("3.6.0", new), ("3.7.5", new), ("3.8.0", new)]
            {
                assert_eq!(translated(version, line), (expected.to_owned(), vec![]), "{version}");
            }
        }
        assert_eq!(translated("3.3.15", "log-outputs=stderr").0, "log-output=stderr");
        assert_eq!(translated("3.4.23", "log-output=stderr").0, "log-outputs=stderr");
        assert_eq!(translated("3.3.15", "ca-file=/ca").0, "trusted-ca-file=/ca");
    }

    #[test]
    fn two_names_of_a_setting_must_agree() {
        assert!(read("corrupt-check-time=1m experimental-corrupt-check-time=60s").is_ok());
        for line in [
            "corrupt-check-time=1m experimental-corrupt-check-time=2m",
            "experimental-initial-corrupt-check=true feature-gates=InitialCorruptCheck=false",
            "feature-gates=AllBeta=true,AllBeta=false",
        ] {
            assert!(matches!(read(line), Err(SettingsError::Conflict { .. })), "{line}");
        }
        for line in ["feature-gates=Nope=true", "feature-gates=AllBeta", "feature-gates=AllBeta=x"]
        {
            assert!(matches!(read(line), Err(SettingsError::Gates(_))), "{line}");
        }
    }

    #[test]
    fn settings_that_a_binary_does_not_honour_are_reported_and_left_out() {
        for (version, line, gaps) in [
            ("3.5.37", "max-learners=2", vec![added_in("3.6.0")]),
            ("3.5.37", "max-learners=1", vec![]),
            ("3.5.1", "compaction-sleep-interval=1s", vec![added_in("3.5.16")]),
            ("3.4.23", "tls-min-version=TLS1.3", vec![added_in("3.4.25")]),
            ("3.6.18", "feature-gates=PriorityRequest=true", vec![added_in("3.7.0")]),
            ("3.6.18", "enable-v2=true", vec![Gap::Removed]),
            ("3.6.18", "enable-v2=false", vec![]),
            ("3.6.18", "v2-deprecation=not-yet", vec![Gap::Value]),
            ("3.3.15", "log-outputs=/var/log/etcd", vec![Gap::Value]),
        ] {
            assert_eq!(translated(version, line), (String::new(), gaps), "{version} {line}");
        }
    }

    #[test]
    fn etcd_node_gets_the_settings_of_later_versions() {
        let of = |line| {
            let Translation { flags, ignored } = Program::OURS.translate(&read(line).unwrap());
            (shown(&flags), ignored.iter().map(|it| it.gap).collect::<Vec<_>>())
        };
        let (flags, gaps) = of("memory-mlock=true feature-gates=LeaseCheckpoint=true");
        let old = "experimental-enable-lease-checkpoint=true experimental-memory-mlock=true";
        assert_eq!((flags.as_str(), gaps), (old, vec![]));
        for (line, gaps) in [
            ("log-format=console", vec![]),
            ("warning-unary-request-duration=1s", vec![]),
            ("feature-gates=AllAlpha=true", vec![]),
            ("feature-gates=FastLeaseKeepAlive=true", vec![]),
            ("feature-gates=PriorityRequest=true", vec![Gap::NoEffect]),
            ("max-learners=2", vec![Gap::NoEffect]),
        ] {
            assert_eq!(of(line), (line.to_owned(), gaps));
        }
    }

    #[test]
    fn gates_are_overridden_one_by_one() {
        let mut settings = read("feature-gates=AllBeta=true,AllAlpha=true").unwrap();
        overlay(&mut settings, read("feature-gates=AllBeta=false").unwrap());
        assert_eq!(shown(&settings), "feature-gates=AllAlpha=true,AllBeta=false");
    }

    #[test]
    fn an_environment_keeps_its_other_variables() {
        let pairs = [("ETCD_EXPERIMENTAL_MEMORY_MLOCK", "true"), ("GOGC", "50")];
        let environment = pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let of =
            |version| Program::parse(version, false).unwrap().translate_environment(&environment);
        assert_eq!(shown(&of("3.7.5")), "ETCD_MEMORY_MLOCK=true GOGC=50");
        assert_eq!(of("3.4.23"), environment);
    }
}
