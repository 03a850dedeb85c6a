//! How a store is reached: credentials, region and endpoint, from a file or the environment. No value is ever shown.
//!
//! The endpoint is here and not in the spec, so that who may change the spec cannot have a host send its credentials elsewhere.

use std::{collections::BTreeMap, ffi::OsString, fmt, path::Path};

use disk::{Disk, Open};
use spec::{StoreService, StoreUrl};

const PREFIXES: [(StoreService, &str); 3] = [
    (StoreService::S3, "aws_"),
    (StoreService::Google, "google_"),
    (StoreService::Azure, "azure_"),
];
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The variables of the environment that are about object stores.
#[derive(Clone, Default)]
pub struct Variables(BTreeMap<String, String>);

impl FromIterator<(OsString, OsString)> for Variables {
    fn from_iter<T: IntoIterator<Item = (OsString, OsString)>>(all: T) -> Self {
        let texts = all.into_iter().filter_map(|(name, value)| {
            Some((name.to_str()?.to_ascii_lowercase(), value.into_string().ok()?))
        });
        Self(texts.filter(|(name, _)| service_of(name).is_some()).collect())
    }
}

impl fmt::Debug for Variables {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.0.keys()).finish()
    }
}

/// The settings for one store.
#[derive(Clone, PartialEq, Eq)]
pub struct Credentials {
    /// The file, or "the environment".
    pub(crate) origin: String,
    /// Of two that mean the same the later one counts.
    pub(crate) settings: Vec<Setting>,
}

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Setting {
    /// In lower case.
    pub(crate) name: String,
    pub(crate) value: String,
    /// None in the environment.
    pub(crate) line: Option<usize>,
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "credentials of {}", self.origin)
    }
}

impl Credentials {
    /// From the file alone, if there is one; else from the environment.
    ///
    /// # Errors
    /// The file cannot be read, or has a line that is no setting.
    pub fn load(
        url: &StoreUrl,
        (disk, file): (&dyn Disk, Option<&Path>),
        variables: &Variables,
    ) -> Result<Self, String> {
        let origin =
            file.map_or_else(|| "the environment".to_owned(), |it| it.display().to_string());
        let mut settings = if let Some(file) = file {
            let parsed = read(disk, file).and_then(|text| parse(&text, url));
            parsed.map_err(|why| format!("credentials file {origin}: {why}"))?
        } else {
            let all = variables.0.clone().into_iter();
            all.map(|(name, value)| Setting { name, value, line: None }).collect()
        };
        settings.retain(|it| {
            !it.value.is_empty() && service_of(&it.name).is_none_or(|of| of == url.service)
        });
        Ok(Self { origin, settings })
    }
}

fn service_of(name: &str) -> Option<StoreService> {
    PREFIXES.iter().find(|(_, prefix)| name.starts_with(prefix)).map(|(service, _)| *service)
}

fn read(disk: &dyn Disk, file: &Path) -> Result<String, String> {
    let bytes = disk.open(file, Open::Read).and_then(|file| file.len());
    if bytes.map_err(|error| error.to_string())? > FILE_BYTES_MAX {
        return Err("it is larger than 1 MiB".to_owned());
    }
    let content = disk::read(disk, file).map_err(|error| error.to_string())?;
    String::from_utf8(content).map_err(|_not_text| "it is not UTF-8: save it so".to_owned())
}

/// Lines of `NAME=VALUE`. The section with the longest URL that contains the store counts alone; without one, what stands at the top and
/// under `[default]`.
fn parse(text: &str, url: &StoreUrl) -> Result<Vec<Setting>, String> {
    let text = text.trim_start_matches('\u{feff}');
    if text.trim_start().starts_with('{') {
        let (name, value) = ("google_service_account_key".to_owned(), text.to_owned());
        return Ok(vec![Setting { name, value, line: None }]);
    }
    // By how closely a section names the store; none for that of another.
    let (mut sections, mut rank) = (BTreeMap::<usize, Vec<Setting>>::new(), Some(0));
    for (line, text) in (1..).zip(text.lines().map(str::trim)) {
        if text.is_empty() || text.starts_with(['#', ';']) {
            continue;
        }
        if let Some(header) = text.strip_prefix('[').and_then(|it| it.split_once(']')) {
            let header = unquoted(header.0);
            rank = if StoreUrl::is_meant(header) {
                let named: StoreUrl =
                    header.parse().map_err(|why| format!("line {line}: {why}"))?;
                named.contains(url).then_some(1 + named.prefix.len())
            } else {
                (header == "default").then_some(0)
            };
            continue;
        }
        let pair = text.strip_prefix("export ").unwrap_or(text).split_once('=');
        let (name, value) = pair.ok_or_else(|| format!("line {line} is not NAME=VALUE"))?;
        let (name, value) = (name.trim().to_ascii_lowercase(), unquoted(value).to_owned());
        if let Some(rank) = rank {
            sections.entry(rank).or_default().push(Setting { name, value, line: Some(line) });
        }
    }
    Ok(sections.into_values().next_back().unwrap_or_default())
}

/// Without its quotes, and without a comment behind it.
fn unquoted(value: &str) -> &str {
    let value = value.trim();
    let quoted = ['"', '\''].into_iter().find_map(|it| value.strip_prefix(it)?.split_once(it));
    quoted.or_else(|| value.split_once(" #")).map_or(value, |(value, _)| value.trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str, url: &str) -> Result<Vec<String>, String> {
        let settings = parse(text, &url.parse()?)?;
        Ok(settings.iter().map(|it| format!("{}={}", it.name, it.value)).collect())
    }

    #[test]
    fn files_of_shells_of_systemd_and_of_the_aws_tools_are_read() {
        for text in [
            "AWS_SECRET_ACCESS_KEY=a/b#=",
            "\u{feff}# ours\r\nexport AWS_SECRET_ACCESS_KEY=\"a/b#=\" # new\r\n",
            "[other]\nregion = x\n[default]\n aws_secret_access_key = a/b#=  # new\n",
        ] {
            assert_eq!(pairs(text, "s3://b").unwrap(), ["aws_secret_access_key=a/b#="], "{text}");
        }
        assert_eq!(pairs("{}", "gs://b").unwrap(), ["google_service_account_key={}"]);
        assert_eq!(pairs("\nsecret", "s3://b").unwrap_err(), "line 2 is not NAME=VALUE");
    }

    #[test]
    fn a_store_with_a_section_gets_nothing_of_any_other() {
        let text = "a=1\n[s3://b/x]\nb=2\n[s3://b]\nc=3\n";
        for (url, expected) in [("s3://c", "a=1"), ("s3://b/x/y", "b=2"), ("s3://b/z", "c=3")] {
            assert_eq!(pairs(text, url).unwrap(), [expected]);
        }
    }
}
