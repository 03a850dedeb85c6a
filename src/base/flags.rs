//! The table of etcd's flags as of 3.5.21: name, type, default, and which versions know them. By it a command line, variables
//! and a configuration file are read, and a spec's flags are checked.

mod arguments;
mod file;
mod given;
mod table;
mod value;
mod variables;
mod yaml;

pub use arguments::{Arguments, read_arguments};
pub use file::read_file;
pub use given::Given;
pub use table::{ALL, IGNORED};
pub use value::{
    InvalidValue, parse_bool, parse_duration, parse_integer, parse_members, parse_retention,
    parse_url,
};
pub use variables::read_variables;

/// A variable of `etcd-node` that is no flag of etcd: the id of a cluster that is formed only to have a backup restored into it, and
/// whose members serve no keys. The restored cluster has another id, so a node serves that even if it is started with its old environment.
pub const AWAITS_RESTORE: &str = "EM_AWAITS_RESTORE";

/// Another one: how much memory may be held for all clients together.
pub const CLIENT_MEMORY: &str = "EM_CLIENT_MEMORY_MIB";

/// The value of [`CLIENT_MEMORY`] in bytes.
///
/// # Errors
/// What to give instead.
pub fn parse_client_memory(value: &str) -> Result<usize, &'static str> {
    // Less would not hold a few requests of the largest size.
    let mib = value.trim().parse::<usize>().ok().filter(|mib| *mib >= 32);
    mib.and_then(|mib| mib.checked_mul(1024 * 1024))
        .ok_or("give a whole number of MiB, 32 at least")
}

/// One flag of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    /// What its value must look like.
    pub kind: Kind,
    /// The value that 3.5 takes where none is given, as it would be written on a command line.
    pub default: &'static str,
    /// The versions that know it.
    pub since: Since,
    /// Where it stands in the help.
    pub section: Section,
    /// What it does, in one line.
    pub help: &'static str,
}

/// What a flag's value must look like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`, or nothing at all for true.
    Bool,
    /// A whole number from `min` to `max`.
    Integer {
        /// Smallest legal value.
        min: i64,
        /// Largest legal value.
        max: i64,
    },
    /// A duration as Go writes it: `100ms`, `1h30m`; a bare `0` is one too.
    Duration,
    /// Any text.
    Text,
    /// A path of a file or folder; empty where none is meant.
    Path,
    /// URLs with scheme and port and nothing behind it, separated by commas; empty if none.
    Urls,
    /// `name=URL` pairs separated by commas.
    Members,
    /// Texts separated by commas.
    List,
    /// A number (of hours or revisions) or a duration.
    Retention,
    /// One of these words.
    OneOf(&'static [&'static str]),
}

/// Which versions know a flag.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Since {
    /// Whether 3.4.23 does.
    pub v3_4: bool,
    /// The first patch level of 3.5 that does.
    pub v3_5_patch: u8,
}

/// The sections of etcd's help, in its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    /// The member itself.
    Member,
    /// Its cluster.
    Clustering,
    /// TLS and HTTP access.
    Security,
    /// Users and tokens.
    Auth,
    /// Metrics and profiles.
    Monitoring,
    /// Its log.
    Logging,
    /// Tracing.
    Tracing,
    /// The old proxy mode.
    Proxy,
    /// Not yet settled upstream.
    Experimental,
    /// Dangerous.
    Unsafe,
    /// About the program itself.
    Program,
}

impl Section {
    /// The heading.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::Member => "Member",
            Self::Clustering => "Clustering",
            Self::Security => "Security",
            Self::Auth => "Auth",
            Self::Monitoring => "Profiling and monitoring",
            Self::Logging => "Logging",
            Self::Tracing => "Distributed tracing",
            Self::Proxy => "v2 proxy",
            Self::Experimental => "Experimental",
            Self::Unsafe => "Unsafe",
            Self::Program => "Program",
        }
    }
}

impl Flag {
    /// The environment variable that stands for it: `ETCD_DATA_DIR` for `data-dir`.
    #[must_use]
    pub fn environment_name(&self) -> String {
        format!("ETCD_{}", self.name.to_uppercase().replace('-', "_"))
    }

    /// The value that a version of etcd takes where none is given.
    #[must_use]
    pub fn default_of(&self, version: &str) -> &'static str {
        match self.name {
            "pre-vote" if version.starts_with("3.4.") => "false",
            "logger" if version.starts_with("3.4.") => "capnslog",
            _ => self.default,
        }
    }

    /// Whether two legal values of it mean the same.
    #[must_use]
    pub fn is_same(&self, one: &str, other: &str) -> bool {
        match self.kind {
            Kind::Bool => parse_bool(one) == parse_bool(other),
            Kind::Integer { .. } => {
                let number = |text| parse_integer(text, i64::MIN, i64::MAX);
                number(one) == number(other)
            }
            Kind::Duration => parse_duration(one) == parse_duration(other),
            Kind::Urls => {
                let sorted = |urls: &str| {
                    let mut urls: Vec<String> = urls
                        .split(',')
                        .map(|url| url.trim().trim_end_matches('/').to_owned())
                        .collect();
                    urls.sort_unstable();
                    urls
                };
                sorted(one) == sorted(other)
            }
            _ => one == other,
        }
    }

    /// Checks a value by the flag's kind.
    ///
    /// # Errors
    /// What is wrong with the value; the text stands well after `invalid value "..": `.
    pub fn validate(&self, value: &str) -> Result<(), InvalidValue> {
        value::check(self.kind, value)
    }
}

/// Why settings cannot be used. Nothing was touched.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The reason, in etcd's words where it has some.
    pub text: String,
    /// Exit status: 2 for a command line that cannot be read, 1 for settings that cannot be used.
    pub exit: u8,
}

impl Refusal {
    /// A command line that cannot be read.
    #[must_use]
    pub const fn usage(text: String) -> Self {
        Self { text, exit: 2 }
    }

    /// Settings that cannot be used.
    #[must_use]
    pub const fn invalid(text: String) -> Self {
        Self { text, exit: 1 }
    }
}

/// The flag of that name (without dashes).
#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    ALL.iter().find(|flag| flag.name == name)
}

/// The known flag that a misspelt one was probably meant to be; none if nothing is near.
#[must_use]
pub fn nearest(given: &str) -> Option<&'static str> {
    let given = given.trim_start_matches('-').to_lowercase().replace('_', "-");
    ALL.iter()
        .map(|flag| (strsim::damerau_levenshtein(&given, flag.name), flag.name))
        .filter(|(distance, name)| *distance <= name.len().max(3) / 3)
        .min()
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests;
