//! Selects the settings of an AWS profile, from the credentials file or the files of the AWS tools.

use std::path::{Path, PathBuf};

use disk::Disk;
use spec::{StoreService, StoreUrl};

use super::{
    Setting, Variables,
    file::{self, DEFAULT, FileError, Sections},
};

const PROFILE: [&str; 2] = ["aws_default_profile", "aws_profile"];
/// The variables that name the files of the AWS tools, each with its default below the home directory.
/// Settings of the second take precedence.
const SHARED: [(&str, &str); 2] =
    [("aws_config_file", ".aws/config"), ("aws_shared_credentials_file", ".aws/credentials")];
/// With one of these the environment has credentials, and the AWS tools' files are not read.
const COMPLETE: [&str; 5] = [
    "aws_access_key_id",
    "aws_container_credentials_full_uri",
    "aws_container_credentials_relative_uri",
    "aws_instance_credentials",
    "aws_web_identity_token_file",
];
/// The settings that `aws configure` keeps apart from a profile's keys, each with all its names.
const ADDRESS: [&[&str]; 4] = [
    &["region", "default_region"],
    &["endpoint", "endpoint_url", "endpoint_url_s3", "services"],
    &["ca_bundle"],
    &["addressing_style", "virtual_hosted_style_request"],
];

/// Why no profile was selected.
#[derive(Debug, thiserror::Error)]
pub enum ProfileError {
    #[error("{path}: {1}", path = .0.display())]
    File(PathBuf, FileError),
    #[error("there is no profile {0:?}: set AWS_PROFILE to one of: {1}")]
    Unknown(String, String),
    #[error(
        "there is no profile {0:?}: set AWS_SHARED_CREDENTIALS_FILE to the file that defines it, or unset AWS_PROFILE"
    )]
    NoProfiles(String),
}

/// Returns the settings for a store, those that take precedence last. `file` is none if they come
/// from the environment.
pub(super) fn select(
    disk: &dyn Disk,
    url: &StoreUrl,
    file: Option<(&Path, Sections)>,
    variables: &Variables,
) -> Result<Vec<Setting>, ProfileError> {
    let environment = variables.settings();
    let (path, file) = file.unzip();
    let is_file = file.is_some();
    let Sections { top, of_store, mut profiles, .. } =
        file.unwrap_or_else(|| Sections { top: environment.clone(), ..Sections::default() });
    let has_section = of_store.is_some();
    let own = of_store.unwrap_or(top);
    let has_credentials = COMPLETE.iter().any(|name| value(&own, name).is_some());
    let is_s3 = url.service == StoreService::S3;
    if !is_file && (has_credentials || !is_s3) {
        return Ok(own);
    }
    let mut named = profile_name(&own).filter(|_| is_s3);
    for (variable, default) in SHARED.into_iter().filter(|_| is_s3) {
        let is_wanted = named.is_some() || variables.uses_default_profile;
        let home = variables.home.as_ref().filter(|_| !is_file && is_wanted);
        let default = home.map(|home| home.join(default));
        let default = default.filter(|path| disk.exists(path).unwrap_or(true));
        let Some(path) = value(&own, variable).map(PathBuf::from).or(default) else { continue };
        for (name, settings) in shared(disk, &path, url)?.profiles {
            profiles.entry(name).or_default().extend(settings);
        }
    }
    let has_choice = is_s3 && profiles.keys().any(|name| name != DEFAULT);
    if has_choice && !has_credentials && !has_section {
        named = named.or_else(|| profile_name(&environment)).or(Some(DEFAULT));
    }
    // In a file, `[default]` continues the lines above it.
    let with_default = |own: Vec<Setting>, default: Vec<Setting>| {
        if is_file { [own, default].concat() } else { [default, own].concat() }
    };
    let complete = |name: &str, settings| match path.filter(|_| is_s3 && !has_credentials) {
        Some(path) => with_address(settings, name, path, disk, url, &environment),
        None => Ok(settings),
    };
    let Some(name) = named.map(str::to_owned) else {
        let has_shared = SHARED.iter().any(|(variable, _)| value(&own, variable).is_some());
        let default = profiles.remove(DEFAULT).filter(|_| !has_section || has_shared);
        return match default {
            Some(profile) => complete(DEFAULT, with_default(own, profile)),
            None => Ok(own),
        };
    };
    match profiles.remove(&name) {
        Some(profile) if name == DEFAULT => complete(&name, with_default(own, profile)),
        Some(profile) => complete(&name, [profile, own].concat()),
        None if has_credentials => Ok(own),
        None if profiles.is_empty() => Err(ProfileError::NoProfiles(name)),
        None => {
            let known = profiles.into_keys().collect::<Vec<_>>().join(", ");
            Err(ProfileError::Unknown(name, known))
        }
    }
}

/// Adds the parts of the address that a profile of a credentials file lacks: from the environment,
/// or else from the `config` next to that file. Keys are never added.
fn with_address(
    mut settings: Vec<Setting>,
    profile: &str,
    file: &Path,
    disk: &dyn Disk,
    url: &StoreUrl,
    environment: &[Setting],
) -> Result<Vec<Setting>, ProfileError> {
    let path = value(environment, SHARED[0].0)
        .map_or_else(|| file.with_file_name("config"), PathBuf::from);
    let configured = match shared(disk, &path, url) {
        Ok(mut sections) => sections.profiles.remove(profile).unwrap_or_default(),
        // Elsewhere, `config` may belong to any program.
        Err(error) if path.ends_with(SHARED[0].1) && disk.exists(&path).unwrap_or(false) => {
            return Err(error);
        }
        Err(_) => Vec::new(),
    };
    for names in ADDRESS {
        let is_part = |it: &Setting| {
            !it.value.is_empty() && names.contains(&it.name.trim_start_matches("aws_"))
        };
        for source in [environment, &configured] {
            if !settings.iter().any(is_part) {
                settings.extend(source.iter().filter(|it| is_part(it)).cloned());
            }
        }
    }
    Ok(settings)
}

/// Reads a file of the AWS tools, and notes its path in each setting for error messages.
fn shared(disk: &dyn Disk, path: &Path, url: &StoreUrl) -> Result<Sections, ProfileError> {
    let mut sections =
        file::read(disk, path, url).map_err(|error| ProfileError::File(path.to_owned(), error))?;
    for setting in sections.profiles.values_mut().flatten() {
        setting.file = Some(path.to_owned());
    }
    Ok(sections)
}

fn profile_name(settings: &[Setting]) -> Option<&str> {
    PROFILE.iter().rev().find_map(|name| value(settings, name))
}

fn value<'a>(settings: &'a [Setting], name: &str) -> Option<&'a str> {
    let found = settings.iter().rfind(|it| it.name == name && !it.value.is_empty());
    found.map(|it| it.value.as_str())
}
