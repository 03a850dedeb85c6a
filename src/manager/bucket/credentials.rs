//! Loads a store's credentials, region and endpoint from a file or the environment. Values are
//! never printed.
//!
//! The endpoint is configured here and not in the spec, so that permission to change the spec is
//! not enough to redirect a host's credentials.

mod file;
mod names;
mod profile;
mod selection;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fmt,
    path::{Path, PathBuf},
};

use disk::Disk;
use spec::{StoreService, StoreUrl};

pub use self::{
    file::FileError,
    profile::ProfileError,
    selection::{Expiry, Selection},
};

const PREFIXES: [(StoreService, &str); 3] = [
    (StoreService::S3, "aws_"),
    (StoreService::Google, "google_"),
    (StoreService::Azure, "azure_"),
];

/// The environment variables that configure object stores.
#[derive(Clone, Default)]
pub struct Variables {
    /// Keyed by lowercase name.
    values: BTreeMap<String, String>,
    /// The home directory, for the files of the AWS tools.
    home: Option<PathBuf>,
    uses_default_profile: bool,
}

impl Variables {
    /// Falls back to the profile `default` in the home directory, as the AWS tools do. This is for
    /// a user's own command: agents use only credentials that were selected for them.
    #[must_use]
    pub fn with_default_profile(&self) -> Self {
        Self { uses_default_profile: true, ..self.clone() }
    }

    fn settings(&self) -> Vec<Setting> {
        self.values.iter().map(|(name, value)| Setting::new(name, value)).collect()
    }
}

impl FromIterator<(OsString, OsString)> for Variables {
    fn from_iter<T: IntoIterator<Item = (OsString, OsString)>>(all: T) -> Self {
        let texts = all.into_iter().filter_map(|(name, value)| {
            Some((name.to_str()?.to_ascii_lowercase(), value.into_string().ok()?))
        });
        let mut values: BTreeMap<_, _> = texts.collect();
        let home = values.remove("home").map(PathBuf::from);
        values.retain(|name, _| service_of(name).is_some());
        Self { values, home, uses_default_profile: false }
    }
}

impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.values.keys()).finish()
    }
}

/// Why no client can be created for a store. Retrying does not help until the settings change.
/// `origin` and `location` name the file or the environment; no value is ever included.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    #[error("credentials file {origin}: {cause}")]
    File { origin: String, cause: FileError },
    #[error("{origin}: {cause}")]
    Profile { origin: String, cause: ProfileError },
    #[error(
        "{location} sets `{name}`, which is not supported. Write the keys to a file with `aws configure export-credentials --format env`, and add AWS_REGION and any AWS_ENDPOINT_URL"
    )]
    UnsupportedSetting { location: String, name: String },
    #[error(
        "{location} has an unknown setting; correct or remove it (docs/backups/object-stores.md)"
    )]
    UnknownSetting { location: String },
    #[error("{origin}: {name}: {reason}")]
    InvalidSetting { origin: String, name: String, reason: String },
    #[error(
        "{origin} has no credentials for this store; set {usual} (docs/backups/object-stores.md)"
    )]
    NoCredentials { origin: String, usual: &'static str },
    #[error(
        "{origin}: Google's `external_account` credentials are not supported. Use the key file of a service account, or set only GOOGLE_INSTANCE_CREDENTIALS=true on a machine in Google Cloud (docs/backups/object-stores.md)"
    )]
    ExternalAccount { origin: String },
    /// The client library rejected the settings.
    #[error("{origin}: {reason}")]
    Rejected { origin: String, reason: String },
    #[error(
        "this build does not support object stores; install a release package, or build with `cargo build --release`"
    )]
    NotBuiltIn,
}

/// The settings for one store.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The file, or "the environment".
    pub(crate) origin: String,
    /// If two settings are equivalent, the later one wins.
    pub(crate) settings: Vec<Setting>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    /// In lower case.
    pub(crate) name: String,
    pub(crate) value: String,
    /// `None` for an environment variable.
    pub(crate) line: Option<usize>,
    /// The file of the AWS tools that has the line, if the origin only names that file.
    pub(crate) file: Option<PathBuf>,
}

impl Setting {
    /// Drops a line end from the value. A shell keeps the CR when it sources a file with CRLF.
    pub(crate) fn new(name: &str, value: &str) -> Self {
        let value = value.trim_end_matches(['\r', '\n']);
        Self { name: name.to_owned(), value: value.to_owned(), line: None, file: None }
    }

    /// Its file and line, for an error message; none in the environment.
    pub(crate) fn location(&self, origin: &str) -> Option<String> {
        let file =
            self.file.as_ref().map_or_else(|| origin.to_owned(), |it| it.display().to_string());
        Some(format!("{file}: line {}", self.line?))
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "credentials of {}", self.origin)
    }
}

impl Credentials {
    /// Loads the settings from `file` if given, or else from the environment. Either may select an
    /// AWS profile.
    pub fn load(
        url: &StoreUrl,
        disk: &dyn Disk,
        file: Option<&Path>,
        variables: &Variables,
    ) -> Result<Self, ConfigError> {
        let (Self { origin, settings }, _) = Self::untranslated(url, disk, file, variables)?;
        Ok(Self { origin, settings: names::translate(settings, url.service) })
    }

    /// The settings under the names in the file, and the keys in all its sections.
    fn untranslated(
        url: &StoreUrl,
        disk: &dyn Disk,
        file: Option<&Path>,
        variables: &Variables,
    ) -> Result<(Self, Vec<(String, String)>), ConfigError> {
        let origin =
            file.map_or_else(|| "the environment".to_owned(), |it| it.display().to_string());
        let sections = file.map(|file| file::read(disk, file, url)).transpose();
        let sections =
            sections.map_err(|cause| ConfigError::File { origin: origin.clone(), cause })?;
        let keys = sections.as_ref().map_or_default(|it| it.keys.clone());
        let mut settings = profile::select(disk, url, file.zip(sections), variables)
            .map_err(|cause| ConfigError::Profile { origin: origin.clone(), cause })?;
        settings.retain(|it| {
            !it.value.is_empty() && service_of(&it.name).is_none_or(|of| of == url.service)
        });
        if let Some(setting) = settings.iter().find(|it| names::is_unsupported(&it.name)) {
            let location = setting.location(&origin).unwrap_or_default();
            return Err(ConfigError::UnsupportedSetting { location, name: setting.name.clone() });
        }
        // A copy of the hosts' file has their paths, and the files that it names are next to it.
        let exists = |path: &Path| disk.exists(path).unwrap_or(false);
        for setting in settings.iter_mut().filter(|it| names::is_file(&it.name)) {
            let named = Path::new(&setting.value);
            let nearby = file.zip(named.file_name()).map(|(file, name)| file.with_file_name(name));
            if let Some(nearby) = nearby.filter(|it| !exists(named) && exists(it)) {
                setting.value = nearby.display().to_string();
            }
        }
        Ok((Self { origin, settings }, keys))
    }
}

fn service_of(name: &str) -> Option<StoreService> {
    PREFIXES.iter().find(|(_, prefix)| name.starts_with(prefix)).map(|(service, _)| *service)
}
