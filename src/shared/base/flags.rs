//! etcd's flags from 3.3 to 3.7, with their types, defaults and names. The tables drive the parsing
//! of command lines, environment variables and configuration files, the validation of flags in a
//! spec, and their translation for each binary.

mod arguments;
mod file;
mod given;
mod releases;
mod table;
mod translation;
mod value;
mod variables;
mod yaml;

pub use arguments::{Arguments, read_arguments, read_arguments_of};
pub use file::{FILE_BYTES_MAX, read_file, read_file_of};
pub use given::Given;
pub use releases::{
    ALIASES, Alias, FEATURE_GATES, GATES, Gate, NO_EFFECT_IN_OURS, Releases, name_of_variable,
    setting, settings, variable_of_name,
};
pub use table::{ALL, IGNORED, NOT_IN_3_5};
pub use translation::{
    Gap, Ignored, Settings, SettingsError, Translation, canonical, overlay, parse_gates,
};
pub use value::{
    InvalidValue, parse_bool, parse_duration, parse_integer, parse_members, parse_retention,
    parse_url,
};
pub use variables::{read_variables, read_variables_of};

use crate::versions::Program;

/// An `etcd-node` environment variable with no etcd equivalent. It holds the ID of a cluster that
/// was formed only to receive a restore; members of that cluster serve no keys. The restored
/// cluster has a new ID, so a node serves it even with its old environment.
pub const AWAITS_RESTORE: &str = "EM_AWAITS_RESTORE";

/// An `etcd-node` environment variable that limits the memory held for all clients together.
pub const CLIENT_MEMORY: &str = "EM_CLIENT_MEMORY_MIB";

/// Parses the value of [`CLIENT_MEMORY`] into bytes.
///
/// # Errors
/// Returns a description of the valid values.
pub fn parse_client_memory(value: &str) -> Result<usize, &'static str> {
    // A smaller limit would not hold a few requests of the maximum size.
    let mib = value.trim().parse::<usize>().ok().filter(|mib| *mib >= 32);
    mib.and_then(|mib| mib.checked_mul(1024 * 1024)).ok_or("use a whole number of MiB, at least 32")
}

/// One flag of etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flag {
    /// Without dashes.
    pub name: &'static str,
    pub kind: Kind,
    /// The default in etcd 3.5, in command-line syntax.
    pub default: &'static str,
    /// The etcd versions that accept this name. Others may have an [`Alias`] or a [`Gate`].
    pub releases: Releases,
    /// The flag's section in the help.
    pub section: Section,
    /// A one-line description.
    pub help: &'static str,
}

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`. A flag without a value is true.
    Bool,
    /// A whole number from `min` to `max`.
    Integer {
        min: i64,
        max: i64,
    },
    /// A Go duration such as `100ms`, `1h30m` or `0`.
    Duration,
    Text,
    /// The path of a file or directory; may be empty.
    Path,
    /// Comma-separated URLs with a scheme and port but no path; may be empty.
    Urls,
    /// `name=URL` pairs separated by commas.
    Members,
    /// Comma-separated strings.
    List,
    /// A number (of hours or revisions) or a duration.
    Retention,
    /// One of these words.
    OneOf(&'static [&'static str]),
}

/// The sections of etcd's help, in its order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Section {
    Member,
    Clustering,
    Security,
    Auth,
    Monitoring,
    Logging,
    Tracing,
    Proxy,
    Experimental,
    Unsafe,
    Program,
}

impl Section {
    /// Returns the section's heading.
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
    /// Returns the flag's environment variable, for example `ETCD_DATA_DIR` for `data-dir`.
    #[must_use]
    pub fn environment_name(&self) -> String {
        variable_of_name(self.name)
    }

    /// Returns the flag's default in the given etcd version.
    #[must_use]
    pub fn default_of(&self, version: &str) -> &'static str {
        Program::parse(version, false).map_or(self.default, |program| program.default_of(self))
    }

    /// Whether two valid values of this flag are equivalent.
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

    /// Validates a value against the flag's type.
    ///
    /// # Errors
    /// Returns a reason that reads well after `invalid value "..": `.
    pub fn validate(&self, value: &str) -> Result<(), InvalidValue> {
        value::check(self.kind, value)
    }
}

/// An error in the command line, environment or configuration file.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    /// The message, using etcd's text where one exists.
    pub text: String,
    /// The exit status: 2 for a usage error, 1 for invalid settings.
    pub exit: u8,
}

impl Refusal {
    /// Creates a usage error (exit status 2).
    #[must_use]
    pub const fn usage(text: String) -> Self {
        Self { text, exit: 2 }
    }

    /// Creates an error for invalid settings (exit status 1).
    #[must_use]
    pub const fn invalid(text: String) -> Self {
        Self { text, exit: 1 }
    }
}

/// Every setting of this build's `etcd-node` under its canonical name, by section.
#[must_use]
pub fn of_ours() -> Vec<&'static Flag> {
    let mut flags: Vec<_> = settings().filter(|it| Program::OURS.accepts(it.releases)).collect();
    flags.sort_by_key(|flag| flag.section);
    flags
}

/// Looks up a flag of etcd 3.5 by its name without leading dashes. [`setting`] covers every
/// version.
#[must_use]
pub fn find(name: &str) -> Option<&'static Flag> {
    ALL.iter().find(|flag| flag.name == name)
}

/// Suggests the flag closest to a misspelt name, if any is close.
#[must_use]
pub fn nearest(given: &str) -> Option<&'static str> {
    nearest_of(ALL.iter().map(|flag| flag.name), given)
}

/// Like [`nearest`], among the names of every version.
#[must_use]
pub fn nearest_setting(given: &str) -> Option<&'static str> {
    let aliases = ALIASES.iter().map(|alias| alias.name);
    nearest_of(settings().map(|flag| flag.name).chain(aliases), given)
}

fn nearest_of(names: impl Iterator<Item = &'static str>, given: &str) -> Option<&'static str> {
    let given = given.trim_start_matches('-').to_lowercase().replace('_', "-");
    names
        .map(|name| (strsim::damerau_levenshtein(&given, name), name))
        .filter(|(distance, name)| *distance <= name.len().max(3) / 3)
        .min()
        .map(|(_, name)| name)
}

#[cfg(test)]
mod tests;
