//! Extracts the settings of some stores from a credentials file, so that the hosts get no others.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use disk::Disk;
use serde_json::Value;
use spec::StoreUrl;

use super::{ConfigError, Credentials, Setting, Variables, file, names};

const SERVICE_ACCOUNT_KEY: &str = "google_service_account_key";

/// The part of a credentials file that some stores use.
#[derive(Debug, Default)]
pub struct Selection {
    stores: BTreeMap<StoreUrl, Store>,
    /// The file's sections whose keys are in use, as `[NAME]`.
    pub used: Vec<String>,
    /// The sections with other keys.
    pub unused: Vec<String>,
    /// Whether the original needs other files.
    pub refers_to_files: bool,
    needs_variables: bool,
}

#[derive(Debug)]
struct Store {
    credentials: Credentials,
    expiry: Option<Expiry>,
}

/// The end of temporary credentials. The most urgent sorts first.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Expiry {
    /// A session token without a date.
    Unknown,
    /// In ISO 8601 format.
    At(String),
}

impl Expiry {
    fn of(settings: &[Setting]) -> Option<Self> {
        let dates = settings.iter().filter_map(|Setting { name, value, .. }| {
            if name.ends_with("expiration") || name.ends_with("token_expires") {
                return Some(value.clone());
            }
            // An Azure shared access signature, alone or in a connection string.
            let value = value.replace("SharedAccessSignature=", "");
            let end = value.split(['?', '&', ';']).find_map(|it| it.strip_prefix("se="))?;
            Some(end.to_uppercase().replace("%3A", ":"))
        });
        // The date is printed, so it must not be anything else.
        let is_date = |text: &String| {
            text.find('-') == Some(4)
                && text.chars().all(|it| it.is_ascii_digit() || "-:+. TZUC".contains(it))
        };
        let tokens = ["session_token", "security_token"];
        let has_token = settings.iter().any(|it| tokens.iter().any(|end| it.name.ends_with(end)));
        dates.filter(is_date).min().map(Self::At).or_else(|| has_token.then_some(Self::Unknown))
    }

    #[must_use]
    pub fn warning(&self, file: &Path) -> String {
        let limit = match self {
            Self::Unknown => "have a session token, which usually expires within hours".to_owned(),
            Self::At(date) => format!("have the expiry date {date}"),
        };
        format!("the credentials in {} {limit}; uploads fail after that", file.display())
    }
}

impl Selection {
    /// `variables` can only select a profile of the file, and supply its region and endpoint.
    pub fn load(
        stores: &[StoreUrl],
        disk: &dyn Disk,
        file: &Path,
        variables: &Variables,
    ) -> Result<Self, ConfigError> {
        let (mut selection, mut values, mut keys) = (Self::default(), BTreeSet::new(), Vec::new());
        for url in stores {
            let (Credentials { origin, settings }, in_sections) =
                Credentials::untranslated(url, disk, Some(file), variables)?;
            let alone = Credentials::untranslated(url, disk, Some(file), &Variables::default());
            selection.needs_variables |= !alone.is_ok_and(|(it, _)| it.settings == settings);
            keys.extend(in_sections);
            values.extend(settings.iter().map(|it| it.value.clone()));
            selection.refers_to_files |=
                settings.iter().any(|it| it.file.is_some() || names::is_file(&it.name));
            let expiry = Expiry::of(&settings);
            let settings = effective(names::translate(settings, url.service), disk);
            let credentials = Credentials { origin, settings };
            selection.stores.insert(url.clone(), Store { credentials, expiry });
        }
        let mut sections = BTreeMap::<String, bool>::new();
        for (header, key) in keys {
            *sections.entry(header).or_insert(true) &= values.contains(&key);
        }
        for (header, is_used) in sections {
            let list = if is_used { &mut selection.used } else { &mut selection.unused };
            list.push(header);
        }
        Ok(selection)
    }

    pub fn credentials(&self) -> impl Iterator<Item = (&StoreUrl, &Credentials)> {
        self.stores.iter().map(|(url, store)| (url, &store.credentials))
    }

    #[must_use]
    pub fn expiry(&self) -> Option<&Expiry> {
        self.stores.values().filter_map(|it| it.expiry.as_ref()).min()
    }

    /// Whether the original has no unused sections, and needs no other file or variable.
    #[must_use]
    pub fn is_whole_file(&self) -> bool {
        self.unused.is_empty() && !self.refers_to_files && !self.needs_variables
    }

    /// The files on this machine that [`Self::text`] refers to.
    #[must_use]
    pub fn files(&self) -> BTreeSet<&Path> {
        let settings = self.credentials().flat_map(|(_, it)| &it.settings);
        settings.filter(|it| names::is_file(&it.name)).map(|it| Path::new(&it.value)).collect()
    }

    /// Whether a store of each selection logs in with the same keys, or has the same settings if it
    /// has no keys.
    #[must_use]
    pub fn shares_keys(&self, other: &Self, disk: &dyn Disk) -> bool {
        let own = Vec::from_iter(self.credentials().map(|(_, it)| identity(it, disk)));
        let mut others = other.credentials().map(|(_, it)| identity(it, disk));
        others.any(|it| !it.is_empty() && own.contains(&it))
    }

    /// Whether the settings hold a secret, which those of an instance role do not.
    #[must_use]
    pub fn has_keys(&self) -> bool {
        self.credentials().flat_map(|(_, it)| &it.settings).any(|it| names::is_key(&it.name))
    }

    /// A credentials file with only these settings, in the syntax that every release reads. `moved`
    /// has the new paths of [`Self::files`].
    #[must_use]
    pub fn text(&self, moved: &BTreeMap<&Path, PathBuf>) -> String {
        let mut texts = Vec::new();
        for Store { credentials, expiry } in self.stores.values() {
            let mut text = String::new();
            for Setting { name, value, .. } in &credentials.settings {
                let path = moved.get(Path::new(value)).and_then(|it| it.to_str());
                text.push_str(&file::line(name, path.unwrap_or(value)));
            }
            if let Some(Expiry::At(date)) = expiry {
                text.push_str(&file::line("expiration", date));
            }
            texts.push(text);
        }
        if texts.windows(2).all(|pair| pair[0] == pair[1]) {
            return texts.pop().unwrap_or_default();
        }
        let sections = self.stores.keys().zip(texts).map(|(url, text)| format!("[{url}]\n{text}"));
        Vec::from_iter(sections).join("\n")
    }
}

/// Drops overridden settings, and puts a Google service account on one line.
fn effective(mut settings: Vec<Setting>, disk: &dyn Disk) -> Vec<Setting> {
    if settings.iter().any(|it| it.name.contains("service_account")) {
        settings.retain(|it| !it.name.ends_with("application_credentials"));
    }
    let mut kept = Vec::<Setting>::new();
    for mut setting in settings {
        let account = if setting.name == SERVICE_ACCOUNT_KEY {
            serde_json::from_str::<Value>(&setting.value).ok()
        } else if names::is_file(&setting.name) {
            let content = disk::read(disk, Path::new(&setting.value)).unwrap_or_default();
            serde_json::from_slice::<Value>(&content)
                .ok()
                .filter(|it| it["private_key"].is_string())
        } else {
            None
        };
        if let Some(account) = account {
            SERVICE_ACCOUNT_KEY.clone_into(&mut setting.name);
            // A `#` could start a comment.
            setting.value = account.to_string().replace('#', "\\u0023");
        }
        kept.retain(|it| it.name != setting.name);
        kept.push(setting);
    }
    kept
}

fn identity(credentials: &Credentials, disk: &dyn Disk) -> BTreeSet<Vec<u8>> {
    let has_keys = credentials.settings.iter().any(|it| names::is_key(&it.name));
    let settings = credentials.settings.iter().filter(|it| !has_keys || names::is_key(&it.name));
    let content = |setting: &Setting| {
        let file = names::is_file(&setting.name).then(|| disk::read(disk, setting.value.as_ref()));
        file.and_then(Result::ok).unwrap_or_else(|| setting.value.clone().into_bytes())
    };
    settings.map(content).collect()
}
