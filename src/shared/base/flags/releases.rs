//! How flags differ between versions: other names, feature gates, defaults and rejected values.
//!
//! Each setting has one *canonical* name, which is its name in etcd 3.5 if 3.5 has it. Specs are
//! resolved to canonical names, and [`Program::translate`] converts these for a binary.

use crate::{
    flags::{ALL, Flag, NOT_IN_3_5},
    versions::{NodeVersion, Program, Release, Version},
};

/// The versions that accept a name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Releases {
    /// The first and last minor version. The entries for 3.3 and 3.4 describe 3.3.15 and 3.4.23.
    first: u32,
    last: u32,
    /// The first patch release of 3.5.
    v3_5_patch: u32,
    /// The first patch release of 3.4, for a name that was back-ported after 3.4.23.
    v3_4_patch: Option<u32>,
}

impl Releases {
    /// No version of stock etcd: the name exists only in `etcd-node`.
    pub(super) const ONLY_OURS: Self = Self::since(0).until(0);

    /// From 3.`first` to the latest known release.
    pub(super) const fn since(first: u32) -> Self {
        Self { first, last: 7, v3_5_patch: 0, v3_4_patch: None }
    }

    pub(super) const fn until(self, last: u32) -> Self {
        Self { last, ..self }
    }

    pub(super) const fn in_3_5_from(self, v3_5_patch: u32) -> Self {
        Self { v3_5_patch, ..self }
    }

    pub(super) const fn in_3_4_from(self, patch: u32) -> Self {
        Self { v3_4_patch: Some(patch), ..self }
    }

    #[must_use]
    pub fn contains(self, version: Version) -> bool {
        match (version.release.table_minor(), self.v3_4_patch) {
            (4, Some(patch)) => version.patch >= patch,
            (5, _) if version.patch < self.v3_5_patch => false,
            (minor, _) => (self.first..=self.last).contains(&minor),
        }
    }

    /// The first version after `version` that accepts the name.
    pub(super) fn next_after(self, version: Version) -> Option<Version> {
        let first_of = |release: Release| match release.minor {
            4 => Version { release, patch: self.v3_4_patch.unwrap_or(0) },
            5 => Version { release, patch: self.v3_5_patch },
            _ => Version { release, patch: 0 },
        };
        Release::KNOWN.into_iter().map(first_of).find(|it| *it > version && self.contains(*it))
    }
}

/// Another name of a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Alias {
    pub name: &'static str,
    pub canonical: &'static str,
    pub releases: Releases,
}

const fn alias(name: &'static str, canonical: &'static str, first: u32, last: u32) -> Alias {
    Alias { name, canonical, releases: Releases::since(first).until(last) }
}

/// A flag whose `experimental-` prefix was dropped in 3.6.
macro_rules! stable {
    ($name:literal) => {
        alias($name, concat!("experimental-", $name), 6, 7)
    };
}

/// Every name that is not canonical.
pub const ALIASES: &[Alias] = &[
    alias("ca-file", "trusted-ca-file", 3, 3),
    alias("peer-ca-file", "peer-trusted-ca-file", 3, 3),
    alias("log-output", "log-outputs", 3, 4),
    alias("experimental-backend-bbolt-freelist-type", "backend-bbolt-freelist-type", 4, 4),
    alias("experimental-warning-unary-request-duration", "warning-unary-request-duration", 6, 6),
    stable!("bootstrap-defrag-threshold-megabytes"),
    stable!("compact-hash-check-time"),
    stable!("compaction-batch-limit"),
    stable!("compaction-sleep-interval"),
    stable!("corrupt-check-time"),
    stable!("distributed-tracing-address"),
    stable!("distributed-tracing-instance-id"),
    stable!("distributed-tracing-sampling-rate"),
    stable!("distributed-tracing-service-name"),
    stable!("downgrade-check-time"),
    stable!("enable-distributed-tracing"),
    stable!("memory-mlock"),
    stable!("peer-skip-client-san-verification"),
    stable!("snapshot-catchup-entries"),
    stable!("warning-apply-duration"),
    stable!("watch-progress-notify-interval"),
];

/// The flag that holds the feature gates, as `Name=true,Other=false`.
pub const FEATURE_GATES: &str = "feature-gates";

/// A feature gate of etcd 3.6 or later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gate {
    pub name: &'static str,
    /// The flag that the gate replaces, which is the setting's canonical name.
    pub flag: Option<&'static str>,
    pub releases: Releases,
    /// Whether the gate is in the beta stage rather than alpha.
    pub is_beta: bool,
}

const fn gate(name: &'static str, flag: Option<&'static str>, first: u32) -> Gate {
    Gate { name, flag, releases: Releases::since(first), is_beta: false }
}

impl Gate {
    const fn beta(self) -> Self {
        Self { is_beta: true, ..self }
    }

    /// The gate that sets every gate of this stage that has no value of its own.
    #[must_use]
    pub const fn group(&self) -> &'static str {
        if self.is_beta { "AllBeta" } else { "AllAlpha" }
    }

    /// Beta features are on by default.
    #[must_use]
    pub fn is_on_by_default(&self) -> bool {
        self.is_beta && self.name != self.group()
    }
}

/// Every feature gate, sorted by name.
pub const GATES: &[Gate] = &[
    gate("AllAlpha", None, 6),
    gate("AllBeta", None, 6).beta(),
    gate("CompactHashCheck", Some("experimental-compact-hash-check-enabled"), 6),
    gate("FastLeaseKeepAlive", None, 7).beta(),
    gate("InitialCorruptCheck", Some("experimental-initial-corrupt-check"), 6),
    gate("LeaseCheckpoint", Some("experimental-enable-lease-checkpoint"), 6),
    gate("LeaseCheckpointPersist", Some("experimental-enable-lease-checkpoint-persist"), 6),
    gate("PriorityRequest", None, 7),
    gate("SetMemberLocalAddr", None, 6),
    gate("StopGRPCServiceOnDefrag", Some("experimental-stop-grpc-service-on-defrag"), 6),
    gate("TxnModeWriteWithSharedBuffer", Some("experimental-txn-mode-write-with-shared-buffer"), 6)
        .beta(),
];

/// Defaults that differ from [`Flag::default`]. For a version that lacks the flag, the value
/// describes how that version behaves.
const DEFAULTS: &[(&str, &str, Releases)] = &[
    ("enable-v2", "true", Releases::since(3).until(3)),
    ("pre-vote", "false", Releases::since(3).until(4)),
    ("logger", "capnslog", Releases::since(3).until(4)),
    ("log-format", "console", Releases::since(3).until(4)),
    ("backend-bbolt-freelist-type", "array", Releases::since(3).until(4)),
    ("snapshot-count", "10000", Releases::since(6)),
    ("v2-deprecation", "write-only", Releases::since(6)),
    ("discovery-fallback", "exit", Releases::since(6)),
];

/// The flags that `etcd-node` accepts and ignores, then the feature gates that replace no flag.
pub const NO_EFFECT_IN_OURS: &[&str] = &[
    "backend-bbolt-freelist-type",
    "socket-reuse-address",
    "discovery-fallback",
    "client-cert-file",
    "client-key-file",
    "enable-pprof",
    "proxy-failure-wait",
    "proxy-refresh-interval",
    "proxy-dial-timeout",
    "proxy-write-timeout",
    "proxy-read-timeout",
    "experimental-txn-mode-write-with-shared-buffer",
    "FastLeaseKeepAlive",
    "PriorityRequest",
    "SetMemberLocalAddr",
];

/// Every setting of every known version, under its canonical name.
pub fn settings() -> impl Iterator<Item = &'static Flag> {
    ALL.iter().chain(NOT_IN_3_5)
}

/// Looks up a setting by any name that it has in any version. The result has the canonical name.
#[must_use]
pub fn setting(name: &str) -> Option<&'static Flag> {
    let alias = ALIASES.iter().find(|alias| alias.name == name);
    let canonical = alias.map_or(name, |alias| alias.canonical);
    settings().find(|flag| flag.name == canonical)
}

/// The flag name for an `ETCD_*` variable, whether or not such a flag exists.
#[must_use]
pub fn name_of_variable(variable: &str) -> Option<String> {
    let name = variable.strip_prefix("ETCD_")?.to_lowercase().replace('_', "-");
    (variable_of_name(&name) == variable).then_some(name)
}

/// The `ETCD_*` variable for a flag name.
#[must_use]
pub fn variable_of_name(name: &str) -> String {
    format!("ETCD_{}", name.to_uppercase().replace('-', "_"))
}

impl Flag {
    /// Every name of the setting with its versions. The canonical name comes last.
    pub(super) fn names(&self) -> impl Iterator<Item = (&'static str, Releases)> + use<> {
        let own = (self.name, self.releases);
        let aliases = ALIASES.iter().filter(move |alias| alias.canonical == own.0);
        aliases.map(|alias| (alias.name, alias.releases)).chain([own])
    }

    /// The feature gate that replaces this flag in etcd 3.6.
    #[must_use]
    pub fn gate(&self) -> Option<&'static Gate> {
        GATES.iter().find(|gate| gate.flag == Some(self.name))
    }
}

impl Program {
    /// Whether this program accepts a name or feature gate that the given versions have.
    #[must_use]
    pub fn accepts(self, releases: Releases) -> bool {
        let is_always_ours = releases == Releases::ONLY_OURS
            || releases.last >= 6
            || releases.contains(NodeVersion::V3_5.version());
        releases.contains(self.version) || self.is_ours && is_always_ours
    }

    /// Looks up a setting by a name that this program accepts. The result has the canonical name.
    #[must_use]
    pub fn flag(self, name: &str) -> Option<&'static Flag> {
        let is_accepted = |(it, releases): (&str, Releases)| it == name && self.accepts(releases);
        setting(name).filter(|flag| flag.names().any(is_accepted))
    }

    /// Looks up a setting by an `ETCD_*` variable that this program reads.
    #[must_use]
    pub fn flag_of_variable(self, variable: &str) -> Option<&'static Flag> {
        self.flag(&name_of_variable(variable)?)
    }

    /// The newest name of the setting that this program accepts. Feature gates are not considered.
    /// `etcd-node` gets the name of 3.5 where there is one.
    #[must_use]
    pub fn name_of(self, flag: &Flag) -> Option<&'static str> {
        let accepted = flag.names().filter(|(_, releases)| self.accepts(*releases));
        let rank = |releases: Releases| (releases.contains(self.version), releases.first);
        accepted.max_by_key(|(_, releases)| rank(*releases)).map(|(name, _)| name)
    }

    /// The value that applies when the flag is not set.
    #[must_use]
    pub fn default_of(self, flag: &Flag) -> &'static str {
        let mut rows = DEFAULTS.iter();
        let row = rows.find(|row| row.0 == flag.name && row.2.contains(self.version));
        row.map_or(flag.default, |row| row.1)
    }

    /// Whether this program refuses to start with a value that is valid in other versions.
    pub(super) fn rejects(self, flag: &Flag, value: &str) -> bool {
        let (minor, patch) = (self.release().table_minor(), self.version.patch);
        match (flag.name, value) {
            ("logger", "capnslog") => minor >= 5,
            ("log-outputs", outputs) => {
                minor == 3 && !["default", "stdout", "stderr"].contains(&outputs)
            }
            ("v2-deprecation", _) if self.is_ours => false,
            ("v2-deprecation", "not-yet") => minor >= 6,
            ("v2-deprecation", "write-only-skip-check") => {
                minor == 5 && patch < 32 || minor == 6 && patch < 13
            }
            _ => false,
        }
    }
}
