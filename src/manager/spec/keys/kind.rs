//! The types of values, and their descriptions.

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A string.
    Text,
    /// A string: absolute, or relative to the spec file.
    Path,
    /// An integer from 1 to 65535.
    Port,
    /// An integer in this range.
    Whole { min: i64, max: i64, unit: &'static str },
    /// A number of bytes in this range: an integer, or a string with a unit.
    Size { min: i64, max: i64 },
    /// A boolean.
    Switch,
    /// A positive duration such as `"1m30s"`.
    Duration,
    /// A string or an array of strings.
    Urls,
    /// A path or an array of paths.
    Paths,
    /// A name or an array of names.
    Words,
    /// A maintenance window or an array of them.
    Windows,
    /// A table of etcd flags.
    Flags,
    /// A table of environment variables.
    Environment,
}

impl Kind {
    /// The type and unit, for the reference page.
    #[cfg(test)]
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Text => "string".to_owned(),
            Self::Path => "path (string)".to_owned(),
            Self::Port => "port: integer from 1 to 65535".to_owned(),
            Self::Whole { min, max, unit } => format!("{unit}: integer from {min} to {max}"),
            Self::Size { min, max } => {
                format!("size (integer, or string such as \"8GiB\") from {min} to {max} bytes")
            }
            Self::Switch => "boolean".to_owned(),
            Self::Duration => "duration (string such as \"1m30s\" or \"7d\")".to_owned(),
            Self::Urls => "URL or array of URLs (strings)".to_owned(),
            Self::Paths => "path or array of paths (strings)".to_owned(),
            Self::Words => "string or array of strings".to_owned(),
            Self::Windows => "window or array of windows (strings)".to_owned(),
            Self::Flags => "table: etcd flag = value".to_owned(),
            Self::Environment => "table: variable = string".to_owned(),
        }
    }

    /// Describes the expected value, for a diagnostic.
    pub(crate) fn desired(self) -> String {
        match self {
            Self::Text => "a string, in quotes".to_owned(),
            Self::Path => "a path, in quotes".to_owned(),
            Self::Port => "an integer from 1 to 65535".to_owned(),
            Self::Whole { min, max, unit } => {
                format!("a number of {unit}: an integer from {min} to {max}")
            }
            Self::Size { min, max } => {
                format!("a size such as \"512MiB\" or \"8GB\", from {min} to {max} bytes")
            }
            Self::Switch => "true or false".to_owned(),
            Self::Duration => "a duration in quotes, such as \"1m30s\"".to_owned(),
            Self::Urls => "a URL in quotes, or an array of them".to_owned(),
            Self::Paths => "a path in quotes, or an array of them".to_owned(),
            Self::Words => "a name in quotes, or an array of them".to_owned(),
            Self::Windows => {
                "a window such as \"Sat 02:00-04:00 UTC\", or an array of them".to_owned()
            }
            Self::Flags => "a table of etcd flags: { snapshot-count = 10000 }".to_owned(),
            Self::Environment => "a table of variables: { GOGC = \"50\" }".to_owned(),
        }
    }
}
