//! Parses a credentials file: shell variables, the INI files of the AWS and Azure tools, or the
//! JSON and CSV in which the clouds hand out keys.

use std::{collections::BTreeMap, os::unix::fs::FileTypeExt, path::Path};

use disk::{Disk, Open};
use serde_json::Value;
use spec::{StoreService, StoreUrl};

use super::{Setting, names::is_key, service_of};

const FILE_BYTES_MAX: u64 = 1 << 20;
pub(super) const DEFAULT: &str = "default";
/// How shells and their manuals start an assignment, in lower case.
const KEYWORDS: [&str; 5] = ["export ", "export\t", "declare -x ", "set ", "$env:"];

/// Why a credentials file cannot be used. No value of a setting is ever shown.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("it is larger than 1 MiB")]
    TooLarge,
    #[error(
        "it is a pipe, which can be read only once; save the credentials to a file with mode 0600"
    )]
    Pipe,
    #[error("line {0} is not NAME=VALUE")]
    Syntax(usize),
    #[error("line {0}: {1}")]
    Url(usize, &'static str),
    #[error("line {0} assigns several variables: put each on its own line")]
    SeveralVariables(usize),
    #[error("it is not valid JSON (line {0})")]
    Json(usize),
}

/// The parts of a file that can apply to one store.
#[derive(Default)]
pub(super) struct Sections {
    /// The lines above the first section.
    pub(super) top: Vec<Setting>,
    /// The section with the longest URL that contains the store.
    pub(super) of_store: Option<Vec<Setting>>,
    /// `[NAME]` and `[profile NAME]`.
    pub(super) profiles: BTreeMap<String, Vec<Setting>>,
    /// The header and the value of each key in any section, including those of other stores.
    pub(super) keys: Vec<(String, String)>,
}

/// The section that the following lines belong to.
enum Section {
    Top,
    /// A section for this store, with the length of the prefix that it names.
    Store(usize),
    Profile(String),
    Other,
}

pub(super) fn read(disk: &dyn Disk, file: &Path, url: &StoreUrl) -> Result<Sections, FileError> {
    if file.metadata().is_ok_and(|it| it.file_type().is_fifo()) {
        return Err(FileError::Pipe);
    }
    if disk.open(file, Open::Read)?.len()? > FILE_BYTES_MAX {
        return Err(FileError::TooLarge);
    }
    let text = &std::io::read_to_string(disk::decoded(&*disk::read(disk, file)?))?;
    let top = if text.trim_start().starts_with('{') { Some(json(text)?) } else { csv(text) };
    top.map_or_else(|| lines(text, url), |top| Ok(Sections { top, ..Sections::default() }))
}

/// The output of `aws iam create-access-key`, `aws sts` or `aws configure export-credentials`; else
/// a Google service account.
fn json(text: &str) -> Result<Vec<Setting>, FileError> {
    let document: Value = serde_json::from_str(text).map_err(|it| FileError::Json(it.line()))?;
    let candidates = [&document, &document["AccessKey"], &document["Credentials"]];
    let Some(keys) = candidates.into_iter().find(|it| it["AccessKeyId"].is_string()) else {
        return Ok(vec![Setting::new("google_service_account_key", text)]);
    };
    let names = [
        ("AccessKeyId", "aws_access_key_id"),
        ("SecretAccessKey", "aws_secret_access_key"),
        ("SessionToken", "aws_session_token"),
        ("Expiration", "aws_credential_expiration"),
    ];
    Ok(names
        .iter()
        .filter_map(|(key, name)| Some(Setting::new(name, keys[key].as_str()?)))
        .collect())
}

/// The download of the AWS console: a header and one row.
fn csv(text: &str) -> Option<Vec<Setting>> {
    let mut rows = text.lines().filter(|line| !line.trim().is_empty());
    let mut cells = || Some(rows.next()?.split([',', ';']).map(unquoted).collect::<Vec<_>>());
    let (header, row) = (cells()?, cells()?);
    if cells().is_some() || header.len() != row.len() {
        return None;
    }
    let cell = |title: &str, name| {
        let at = header.iter().position(|it| it.eq_ignore_ascii_case(title))?;
        Some(Setting::new(name, row[at]))
    };
    Some(vec![
        cell("Access key ID", "aws_access_key_id")?,
        cell("Secret access key", "aws_secret_access_key")?,
    ])
}

fn lines(text: &str, url: &StoreUrl) -> Result<Sections, FileError> {
    let (mut sections, mut section) = (Sections::default(), Section::Top);
    let mut stores = BTreeMap::<usize, Vec<Setting>>::new();
    let mut title = None::<String>;
    let text = text.replace("\r\n", "\n");
    for (line, text) in (1..).zip(text.split(['\n', '\r']).map(str::trim)) {
        if text.is_empty() || text.starts_with(['#', ';']) {
            continue;
        }
        if let Some((header, _)) = text.strip_prefix('[').and_then(|it| it.split_once(']')) {
            section =
                Section::named(unquoted(header), url).map_err(|it| FileError::Url(line, it))?;
            title = Some(format!("[{header}]"));
            continue;
        }
        let mut setting = assignment(text, line)?;
        if is_key(&setting.name) && !setting.value.is_empty() {
            sections.keys.extend(title.clone().map(|it| (it, setting.value.clone())));
        }
        match &section {
            Section::Top => sections.top.push(setting),
            Section::Store(length) => stores.entry(*length).or_default().push(setting),
            // The `config` file of the Azure CLI.
            Section::Profile(name) if name == "storage" && url.service == StoreService::Azure => {
                setting.name.insert_str(0, "azure_storage_");
                sections.top.push(setting);
            }
            Section::Profile(name) => {
                sections.profiles.entry(name.clone()).or_default().push(setting);
            }
            Section::Other => {}
        }
    }
    Ok(Sections { of_store: stores.into_values().next_back(), ..sections })
}

impl Section {
    fn named(header: &str, url: &StoreUrl) -> Result<Self, &'static str> {
        if StoreUrl::is_meant(header) {
            let named: StoreUrl = header.parse()?;
            return Ok(if named.contains(url) {
                Self::Store(named.prefix.len())
            } else {
                Self::Other
            });
        }
        Ok(Self::Profile(header.strip_prefix("profile ").map_or(header, unquoted).to_owned()))
    }
}

fn assignment(text: &str, line: usize) -> Result<Setting, FileError> {
    let (name, value) = text.split_once('=').ok_or(FileError::Syntax(line))?;
    let name = name.to_ascii_lowercase();
    let name = KEYWORDS.iter().find_map(|it| name.strip_prefix(it)).unwrap_or(&name).trim();
    // A connection string alone, as the Azure portal shows it.
    let (name, value) = match name {
        "defaultendpointsprotocol" | "blobendpoint" => ("azure_storage_connection_string", text),
        _ => (name, value),
    };
    let code = value.split(" #").next().unwrap_or(value);
    let is_assignment =
        |word: &str| word.contains('=') && service_of(&word.to_lowercase()).is_some();
    if code.split_whitespace().skip(1).any(is_assignment) {
        return Err(FileError::SeveralVariables(line));
    }
    Ok(Setting { line: Some(line), ..Setting::new(name, unquoted(value)) })
}

/// Formats a setting so that [`assignment`] reads the same value.
pub(super) fn line(name: &str, value: &str) -> String {
    let quote = match (unquoted(value) == value, value.contains('\'')) {
        (true, _) => "",
        (false, true) => "\"",
        (false, false) => "'",
    };
    format!("{}={quote}{value}{quote}\n", name.to_ascii_uppercase())
}

/// Strips quotes and a trailing comment.
fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let quoted = ['"', '\''].into_iter().find_map(|it| value.strip_prefix(it)?.split_once(it));
    let commented = || value.split_once(" #").or_else(|| value.split_once("\t#"));
    quoted.or_else(commented).map_or(value, |(value, _)| value.trim_end())
}
