//! Validates the `flags` and `environment` tables, and merges them with the built-in defaults.
//! A flag may have its name in any version of etcd; the result has canonical names.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, ops::Range};

use base::flags as table;

use crate::{
    diagnostic::{Code, Report},
    raw::{Located, Section},
    variables,
};

/// The flags that the manager sets by default: name, value, and the reason shown in docs/spec.md.
pub(crate) const PRODUCT_DEFAULTS: &[(&str, &str, &str)] = &[
    (
        "auto-compaction-mode",
        "periodic",
        "Old revisions are compacted by age, whatever the write rate.",
    ),
    (
        "auto-compaction-retention",
        "1h",
        "By default etcd keeps every revision until the space quota stops all writes. An hour is enough for watchers and readers to catch up.",
    ),
    (
        "experimental-initial-corrupt-check",
        "true",
        "A starting member compares its data with the other members' before it serves clients, which detects a damaged disk early.",
    ),
    ("log-outputs", "stderr", "The manager captures each node's stderr, including under systemd."),
    ("logger", "zap", "etcd 3.4 and 3.5 then use the same log format."),
    (
        "pre-vote",
        "true",
        "A partitioned member does not force an election when it reconnects. etcd 3.4 disables this by default.",
    ),
    (
        "quota-backend-bytes",
        "8589934592",
        "8 GiB, the largest size that etcd recommends, instead of 2 GiB. An exhausted quota stops all writes.",
    ),
    (
        "snapshot-count",
        "10000",
        "Entries between snapshots, as in etcd 3.6, instead of 100000. This uses less memory and shortens the WAL replay at startup.",
    ),
    (
        "strict-reconfig-check",
        "true",
        "etcd rejects membership changes that would cause a loss of quorum.",
    ),
];

/// Flags that a spec may not set, each with the alternative.
const RESERVED: &[(&str, &str)] = &[
    ("name", "use `name` of the [[node]]"),
    ("data-dir", "use `data-dir` of the [[node]]"),
    ("wal-dir", "use `wal-dir` of the [[node]]"),
    ("listen-client-urls", "use `client-port` or `listen-client-urls` of the [[node]]"),
    ("listen-peer-urls", "use `peer-port` or `listen-peer-urls` of the [[node]]"),
    ("advertise-client-urls", "use `client-port` or `advertise-client-urls` of the [[node]]"),
    ("initial-advertise-peer-urls", "use `peer-port` or `advertise-peer-urls` of the [[node]]"),
    ("initial-cluster", "remove it: the manager generates it from the recorded members"),
    (
        "initial-cluster-state",
        "remove it: the manager sets it, and uses `new` only for the first bootstrap",
    ),
    ("initial-cluster-token", "use `token` under [cluster]"),
    ("etcd-version", "use `etcd-version` under [cluster]"),
    ("force-new-cluster", "remove it: it would drop all other members at every start"),
    (
        "config-file",
        "move that file's flags here: with a config file, etcd ignores all other flags",
    ),
    ("version", "remove it: the node would print its version and exit"),
    ("ca-file", "use the keys of [tls]"),
    ("peer-ca-file", "use the keys of [tls]"),
    ("proxy", "remove it: the manager does not run proxies"),
];

/// Flag values that cause a warning, each with its risk.
const RISKY: &[(&str, &str, &str)] = &[
    ("unsafe-no-fsync", "true", "acknowledged writes can be lost in a power failure"),
    ("strict-reconfig-check", "false", "a membership change can cause permanent loss of quorum"),
];

pub const HEARTBEAT_MS: u64 = 100;
pub const ELECTION_MS: u64 = 1000;
pub const ELECTION_MS_MAX: u64 = 50_000;

/// Whether a spec may not set this flag.
pub(crate) fn is_reserved(name: &str) -> bool {
    reserved(name).is_some()
}

/// The alternative to a flag that a spec may not set.
fn reserved(name: &str) -> Option<&'static str> {
    if name.starts_with("discovery") && table::setting(name).is_some() {
        return Some("remove it: the [[node]] tables define the members");
    }
    RESERVED.iter().find(|(flag, _)| *flag == name).map(|(_, instead)| *instead)
}

/// Checks `[defaults.flags]` and `[defaults.environment]`, once for all nodes.
pub(crate) fn check_defaults(defaults: &Section, report: &mut Report<'_>) {
    check_flags(defaults, report);
    variables::check(defaults, report);
}

/// Merges a node's flags. `[node.flags]` overrides `[defaults.flags]`, which overrides
/// [`PRODUCT_DEFAULTS`].
pub(crate) fn resolve(
    node: &Section,
    defaults: &Section,
    report: &mut Report<'_>,
) -> BTreeMap<String, String> {
    check_flags(node, report);
    let product =
        PRODUCT_DEFAULTS.iter().map(|(name, value, _)| ((*name).to_owned(), (*value).to_owned()));
    let mut flags: BTreeMap<String, String> = product.collect();
    table::overlay(&mut flags, canonical(defaults));
    table::overlay(&mut flags, canonical(node));
    check_together(&flags, node, defaults, report);
    flags
}

/// Merges a node's variables. `[node.environment]` overrides `[defaults.environment]`.
pub(crate) fn environment(
    node: &Section,
    defaults: &Section,
    report: &mut Report<'_>,
) -> BTreeMap<String, String> {
    variables::check(node, report);
    let mut environment: BTreeMap<String, String> = pairs(defaults, "environment").collect();
    environment.extend(pairs(node, "environment"));
    environment
}

fn pairs<'a>(section: &'a Section, key: &str) -> impl Iterator<Item = (String, String)> + use<'a> {
    let pairs = section.pairs(key).map_or(&[][..], |pairs| pairs.value);
    pairs.iter().map(|(name, value)| (name.value.clone(), value.value.clone()))
}

/// A section's flags under their canonical names. [`check_flags`] reports any errors.
fn canonical(section: &Section) -> table::Settings {
    let given: Vec<(String, String)> = pairs(section, "flags").collect();
    let canonical = table::canonical(given.iter().map(|(name, value)| (&**name, &**value)));
    canonical.unwrap_or_else(|_reported| given.iter().cloned().collect())
}

/// For each setting that the spec gives a node, the key that it uses.
pub(crate) fn keys(node: &Section, defaults: &Section) -> BTreeMap<String, String> {
    let mut keys = BTreeMap::new();
    for (key, value) in pairs(defaults, "flags").chain(pairs(node, "flags")) {
        let settings = table::canonical([(&*key, &*value)]).unwrap_or_default();
        keys.extend(settings.into_keys().map(|name| (name, key.clone())));
    }
    keys
}

/// Whether no spec that a build before 1.0 stored can have this flag or value.
pub(crate) fn is_new(key: &str, value: &str) -> bool {
    table::find(key).is_none() || (key, value) == ("v2-deprecation", "write-only-skip-check")
}

/// Reports a setting that one table gives different values under two names.
fn check_names_agree(section: &Section, report: &mut Report<'_>) {
    let given: Vec<(String, String)> = pairs(section, "flags").collect();
    let canonical = table::canonical(given.iter().map(|(name, value)| (&**name, &**value)));
    let Err(error) = canonical else { return };
    let table::SettingsError::Conflict { second, .. } = &error else { return };
    let key = second.split('=').next().unwrap_or(second);
    let location = location(section, |name| name == key).unwrap_or_else(|| section.span.clone());
    let remedy = "keep one of them; the manager passes the name that the binary understands";
    report.error(Code::KeysConflict, &location, error.to_string(), remedy);
}

fn check_flags(section: &Section, report: &mut Report<'_>) {
    let Some(flags) = section.pairs("flags") else { return };
    check_names_agree(section, report);
    for (name, value) in flags.value {
        let bare = name.value.trim_start_matches('-');
        if let Some(instead) = reserved(bare) {
            let reason = format!("the flag `{bare}` cannot be set in the spec");
            report.error(Code::ReservedFlag, &name.span, reason, instead);
            continue;
        }
        let remedy = match table::setting(&name.value) {
            None => {
                unknown_flag(name, report);
                None
            }
            Some(flag) if flag.name == table::FEATURE_GATES => {
                table::parse_gates(&value.value).err().map(|wrong| wrong.reason)
            }
            Some(flag) => {
                flag.validate(&value.value).err().map(|wrong| format!("the value {wrong}"))
            }
        };
        if let Some(remedy) = remedy {
            let reason = format!("invalid value for `{}`: {:?}", name.value, value.value);
            report.error(Code::FlagValue, &value.span, reason, remedy);
        }
        let risk = RISKY.iter().find(|(flag, bad, _)| *flag == bare && *bad == value.value);
        if let Some((flag, bad, risk)) = risk {
            let reason = format!("with `{flag} = {bad}`, {risk}");
            report.warning(
                Code::RiskyFlag,
                &name.span,
                reason,
                "remove it unless you accept this risk",
            );
        }
    }
}

fn unknown_flag(name: &Located<String>, report: &mut Report<'_>) {
    let bare = name.value.trim_start_matches('-');
    let remedy = if table::setting(bare).is_some() {
        format!("write it without dashes: `{bare}`")
    } else {
        table::nearest_setting(bare).map_or_else(
            || "see `etcd --help` for the flags of your version".to_owned(),
            |near| format!("did you mean `{near}`?"),
        )
    };
    let reason = format!("etcd 3.3 to 3.7 has no flag `{}`", name.value);
    report.error(Code::UnknownFlag, &name.span, reason, remedy);
}

/// Checks flags that depend on each other.
fn check_together(
    flags: &BTreeMap<String, String>,
    node: &Section,
    defaults: &Section,
    report: &mut Report<'_>,
) {
    let number = |flag: &str| flags.get(flag).and_then(|value| value.parse::<u64>().ok());
    let heartbeat = number("heartbeat-interval").unwrap_or(HEARTBEAT_MS);
    let election = number("election-timeout").unwrap_or(ELECTION_MS);
    if heartbeat.saturating_mul(5) > election || election > ELECTION_MS_MAX {
        let reason = format!(
            "invalid election timeout of {election} ms for a heartbeat interval of {heartbeat} ms"
        );
        let remedy = format!(
            "set `election-timeout` to at least 5 times `heartbeat-interval` and at most {ELECTION_MS_MAX}"
        );
        let location = given(node, defaults, &["election-timeout", "heartbeat-interval"]);
        report.error(Code::FlagValue, &location, reason, remedy);
    }
    let by_revision = flags.get("auto-compaction-mode").is_some_and(|mode| mode == "revision");
    let kept = flags.get("auto-compaction-retention").map(|kept| table::parse_retention(kept));
    if by_revision && !matches!(kept, Some(Ok(Ok(_)))) {
        let reason = "`auto-compaction-mode = revision` needs a number of revisions to keep";
        let remedy = "set `auto-compaction-retention` to that number, such as 10000";
        let location =
            given(node, defaults, &["auto-compaction-retention", "auto-compaction-mode"]);
        report.error(Code::FlagValue, &location, reason, remedy);
    }
}

/// The span of the first of these flags that is set under any name, preferring the node's own
/// table.
pub(crate) fn given(node: &Section, defaults: &Section, flags: &[&str]) -> Range<usize> {
    let is = |name: &str, flag: &str| {
        name == flag || table::setting(name).is_some_and(|it| it.name == flag)
    };
    [node, defaults]
        .into_iter()
        .flat_map(|section| flags.iter().map(move |flag| (section, *flag)))
        .find_map(|(section, flag)| location(section, |name| is(name, flag)))
        .unwrap_or_else(|| node.span.clone())
}

/// The span of the first key in a section's flags that matches.
fn location(section: &Section, matches: impl Fn(&str) -> bool) -> Option<Range<usize>> {
    let mut names = section.pairs("flags")?.value.iter().map(|(name, _)| name);
    names.find(|name| matches(&name.value)).map(|name| name.span.clone())
}
