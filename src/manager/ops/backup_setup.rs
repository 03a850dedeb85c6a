//! Prepares encrypted off-host backups, for `init --backup-to` and `backup setup`: the edit of
//! `[backup]`, the offline key and the hosts' secrets. It contacts no host. Existing
//! keys are reused, so that a repeated command produces the same spec.

pub mod new_keys;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use backup::{KeyFileError, Keyring};
use bucket::{Bucket, ConfigError, Credentials, Selection, Variables};
use disk::Disk;
use pki::gitignore;
use sha2::{Digest, Sha256};
use spec::{
    ClusterSpec, Loaded, StoreUrl,
    edit::{self, EditError},
};
use toml_edit::{Array, Item, TableLike, Value, value};

use crate::{
    ca_archive::{self, ArchiveError},
    connect::ssh_user,
    environment::CONFIG_DIR,
    host_files::{FileError, HostFiles, is_copy, is_single_machine, read_file, write_file},
    outcome::{Failure, REFUSED, USAGE},
    provision::enrol::tokens::shown,
};

/// The name of the offline key's file, next to the spec.
const OFFLINE_KEY: &str = "offline.key";
/// The number of letters of the offline public key in the name of the hosts' key file. They keep a key
/// that an earlier cluster left on a host from being used.
const KEY_NAME_LETTERS: usize = 8;
/// The largest file that is sent with the credentials. A system's whole CA bundle is larger, and would
/// fill most of an enrolment message.
const ATTACHMENT_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Clone, Copy)]
pub struct SetupRequest<'a> {
    /// An object store's URL, or a directory on the hosts.
    pub destination: &'a str,
    /// The store's credentials, on this machine.
    pub credentials_file: Option<&'a Path>,
    /// For `AWS_PROFILE`.
    pub variables: &'a Variables,
    pub pki: &'a Path,
    /// Whether `pki` has, or is about to get, the cluster's CA.
    pub has_ca: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    #[error(
        "invalid backup destination: {0}. Use s3://BUCKET/PREFIX, or the absolute path of a directory that every host mounts"
    )]
    Destination(&'static str),
    #[error(
        "--credentials-file applies only to an object store, but {0} is a directory. Omit the option"
    )]
    NeedlessCredentials(String),
    #[error(transparent)]
    Credentials(Box<ConfigError>),
    #[error("{0}. Restore that file, or move it away to get a new key")]
    Key(#[from] KeyFileError),
    #[error(
        "backups cannot be encrypted to both post-quantum and X25519 keys\nUse offline keys of the same kind as the hosts' key: `age-keygen -pq` creates a post-quantum key, and `etcd-manager backup keygen` an X25519 key"
    )]
    MixedKeys,
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error(transparent)]
    Edit(#[from] EditError),
}

impl From<ConfigError> for SetupError {
    fn from(error: ConfigError) -> Self {
        Self::Credentials(Box::new(error))
    }
}

impl From<SetupError> for Failure {
    fn from(error: SetupError) -> Self {
        let Self { code, text, .. } = match error {
            SetupError::Archive(error) => error.into(),
            SetupError::Edit(EditError::Spec(errors)) => errors.into(),
            other => Self::new(USAGE, other.to_string()),
        };
        Self::new(code, format!("{text}\nnothing was written"))
    }
}

/// A secret on this machine.
pub struct SecretFile {
    pub local: PathBuf,
    /// `None` for the offline key.
    pub on_hosts: Option<PathBuf>,
    pub description: &'static str,
    /// `None` if the existing file is kept.
    content: Option<Vec<u8>>,
}

impl SecretFile {
    pub const fn is_new(&self) -> bool {
        self.content.is_some()
    }
}

impl std::fmt::Debug for SecretFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SecretFile").field("local", &self.local).finish_non_exhaustive()
    }
}

/// The operator's credentials file.
#[derive(Debug)]
struct StoreCredentials {
    file: PathBuf,
    selection: Selection,
    notes: Vec<String>,
}

impl StoreCredentials {
    /// The files that the credentials refer to, then the credentials. `path` is their file on the
    /// hosts, and `local` stands for it here.
    fn plan_files(
        &mut self,
        path: &Path,
        local: &Path,
        disk: &dyn Disk,
    ) -> Result<Vec<SecretFile>, FileError> {
        let (file, selection) = (&self.file, &self.selection);
        self.notes.extend(selection.expiry().map(|it| format!(
            "warning: {}\nBefore then, install long-lived credentials with `etcd-manager backup setup`",
            it.warning(file)
        )));
        let credentials = |content| SecretFile {
            local: local.to_owned(),
            on_hosts: Some(path.to_owned()),
            description: "the hosts' store credentials",
            content,
        };
        let present = read_file(disk, local)?;
        // On a single machine, the spec may name the operator's own file, which must not be rewritten.
        let is_own = !is_copy(local) && local.canonicalize().ok() == file.canonicalize().ok();
        if present == read_file(disk, file)? && (is_own || selection.is_whole_file()) {
            return Ok(vec![credentials(None)]);
        }
        if !selection.unused.is_empty() {
            let used = if selection.used.is_empty() {
                "the settings in use".to_owned()
            } else {
                selection.used.join(", ")
            };
            let (file, unused) = (shown(file), selection.unused.join(", "));
            self.notes.push(format!("note: the hosts get {used} from {file}, but not {unused}"));
        }
        let (mut files, mut moved) = (Vec::new(), BTreeMap::new());
        for named in selection.files() {
            let fits =
                |it: &Vec<u8>| it.len() <= ATTACHMENT_BYTES_MAX && str::from_utf8(it).is_ok();
            let Some(content) = read_file(disk, named)?.filter(fits) else {
                self.notes.push(format!("warning: {} is not copied, because it is not a text file of at most 64 KiB\nInstall it at that path on every host, or name a file with only the store's CA", named.display()));
                continue;
            };
            // New content gets a new name, so that a host switches to it together with the credentials.
            let name = PathBuf::from(format!("store-{:.12}", base::hex(&Sha256::digest(&content))));
            let name = name.with_extension(named.extension().unwrap_or_default());
            let (local, on_hosts) = (local.with_file_name(&name), path.with_file_name(&name));
            moved.insert(named, on_hosts.clone());
            let content = (read_file(disk, &local)?.as_ref() != Some(&content)).then_some(content);
            let description = "a file that the store credentials refer to";
            files.push(SecretFile { local, on_hosts: Some(on_hosts), description, content });
        }
        let content = selection.text(&moved).into_bytes();
        files.push(credentials((present.as_ref() != Some(&content)).then_some(content)));
        Ok(files)
    }
}

/// The edited spec and its secrets.
#[derive(Debug)]
pub struct BackupSetup {
    pub after: Loaded,
    pub files: Vec<SecretFile>,
    destination: String,
    pki: PathBuf,
    credentials: Option<StoreCredentials>,
}

impl BackupSetup {
    /// Validates the request, and generates the missing keys in memory. Writes nothing.
    pub fn plan(
        before: &Loaded,
        request: SetupRequest<'_>,
        disk: &dyn Disk,
    ) -> Result<Self, SetupError> {
        let (spec, backup) = (&before.spec, before.spec.backup.as_ref());
        let (destination, is_listed) = destination(spec, request)?;
        let (mut files, mut keys) = (Vec::new(), Vec::<(&str, Value)>::new());
        let local = |path: &Path| HostFiles::of(request.pki).source(spec, path);

        let hosts = ca_archive::hosts_keyring(disk, request.pki, spec)?;
        let mut own = hosts.recipients().to_vec();
        let mut recipients = backup.map_or_default(|it| it.recipients.clone());
        if recipients.is_empty() {
            let local = spec.source.with_file_name(OFFLINE_KEY);
            let (content, public) = key(disk, &local, &own, || Keyring::find(disk, &local))?;
            files.push(SecretFile {
                local,
                on_hosts: None,
                description: "the offline key",
                content,
            });
            recipients = public;
            keys.push(("recipients", recipients.iter().collect()));
        }
        ca_archive::check_recipients(&recipients, &hosts)?;
        if backup.is_none_or(|it| it.key_file.is_none()) {
            let path = hosts_key_path(spec, &recipients[0]);
            keys.push(("key-file", path.to_string_lossy().as_ref().into()));
            let (local, description) = (local(&path), "the hosts' backup key");
            let (content, public) =
                key(disk, &local, &recipients, || Keyring::load(disk, &local, &[]))?;
            own = public;
            files.push(SecretFile { local, on_hosts: Some(path), description, content });
        }
        check_kinds(&recipients, &own)?;
        let mut credentials = None;
        if let Some(file) = request.credentials_file {
            let stores = backup.into_iter().flat_map(|it| it.stores.clone());
            let stores = Vec::from_iter(stores.chain(destination.parse::<StoreUrl>().ok()));
            let selection = Selection::load(&stores, disk, file, request.variables)?;
            selection.credentials().try_for_each(|(url, it)| Bucket::open(url, it).map(drop))?;
            let path = backup.and_then(|it| it.credentials_file.clone()).unwrap_or_else(|| {
                let path = path_on_hosts(spec, &format!("{}-store.env", spec.name));
                keys.push(("credentials-file", path.to_string_lossy().as_ref().into()));
                path
            });
            let given = credentials.insert(StoreCredentials {
                file: file.to_owned(),
                selection,
                notes: Vec::new(),
            });
            files.extend(given.plan_files(&path, &local(&path), disk)?);
        }
        if request.has_ca && backup.is_none_or(|it| !it.include_ca) {
            keys.push(("include-ca", true.into()));
        }
        let after = edited(before, (!is_listed).then_some(destination.as_str()), keys)?;
        Ok(Self { after, files, destination, pki: request.pki.to_owned(), credentials })
    }

    /// Warnings and notes about the store credentials.
    pub fn notes(&self) -> impl Iterator<Item = &str> {
        self.credentials.iter().flat_map(|it| &it.notes).map(String::as_str)
    }

    /// Tests new credentials on the stores that `before` uses, because replacing the hosts' file
    /// takes effect without an apply, and so without the agents' test.
    pub fn check_replacement(&self, before: &ClusterSpec) -> Result<(), Failure> {
        let (Some(StoreCredentials { file, selection, .. }), Some(backup)) =
            (&self.credentials, &before.backup)
        else {
            return Ok(());
        };
        let Some(path) = &backup.credentials_file else { return Ok(()) };
        if !self.files.iter().any(|it| it.is_new() && it.on_hosts.as_ref() == Some(path)) {
            return Ok(());
        }
        for (url, credentials) in selection.credentials().filter(|it| backup.stores.contains(it.0))
        {
            if let Err(error) = Bucket::open(url, credentials).map_err(SetupError::from)?.probe() {
                let (file, path) = (shown(file), path.display());
                let (what, copy) = if selection.is_whole_file() {
                    ("it", file.as_str())
                } else {
                    ("a file with only the hosts' keys and paths,", "FILE")
                };
                let text = format!(
                    "{file} does not work for {url}: {error}\nNothing was changed. Correct the file, or omit --credentials-file to keep the present one. If only the hosts can reach the store, install {what} untested:\n  etcd-manager apply {} --copy {copy}={path}",
                    ssh_user::option(&before.name)
                );
                return Err(Failure::new(REFUSED, text));
            }
        }
        Ok(())
    }

    /// Writes the secrets. Call it before the spec is saved, so that no spec names a lost key.
    pub fn write(&self, disk: &dyn Disk) -> Result<(), FileError> {
        let outside = self.files.iter().filter(|it| !it.local.starts_with(&self.pki));
        outside.for_each(|it| gitignore::add(&it.local));
        if let Some(file) =
            self.credentials.as_ref().map(|it| it.file.as_path()).filter(|it| !is_copy(it))
        {
            gitignore::add_if_near(file);
        }
        let mut new = self.files.iter().filter_map(|it| Some((&it.local, it.content.as_ref()?)));
        new.try_for_each(|(path, content)| write_file(disk, path, content))?;
        gitignore::add_pki(&self.pki);
        Ok(())
    }

    /// Lists the things that the operator must keep for a rebuild.
    pub fn advice(&self) -> String {
        let offline = self.files.iter().find(|it| it.on_hosts.is_none()).map(|it| shown(&it.local));
        let key = offline.as_deref().unwrap_or("the private key of one of `recipients`");
        let key_file = offline.as_deref().unwrap_or(OFFLINE_KEY);
        let from = base::shell::word(&self.destination);
        let credentials = self.credentials.as_ref().map(|it| shown(&it.file));
        let option = credentials.map_or_default(|it| format!(" --credentials-file {it}"));
        let has_credentials = self.after.spec.backup.iter().any(|it| it.credentials_file.is_some());
        let (access, condition) = match (StoreUrl::is_meant(&self.destination), has_credentials) {
            (true, true) if self.credentials.iter().any(|it| it.selection.refers_to_files) => {
                (", and credentials that can read it, with the files that they refer to", "")
            }
            (true, true) => (", and credentials that can read it", ""),
            (true, false) => (
                ", and credentials that can read it",
                "Without --credentials-file, each agent needs the store's credentials in its environment.\nTo use an instance role, pass `backup setup` a --credentials-file with AWS_INSTANCE_CREDENTIALS=true and AWS_REGION (for other clouds, see docs/backups/object-stores.md).\n",
            ),
            (false, _) => ("", "Every host must mount that directory from another machine.\n"),
        };
        // Only the agents' user can read a directory of backups. Red Hat's sudo does not search
        // /usr/local/bin.
        let program = if StoreUrl::is_meant(&self.destination) {
            "etcd-manager"
        } else {
            r#"sudo "$(command -v etcd-manager)""#
        };
        let uses_profile = self.destination.starts_with("s3://")
            && self.credentials.iter().all(|it| !it.selection.is_whole_file());
        let profile = std::env::var_os("AWS_PROFILE")
            .filter(|it| uses_profile && !it.is_empty())
            .map_or_default(|it| {
                format!("AWS_PROFILE={} ", base::shell::word(&it.to_string_lossy()))
            });
        let digests = self.after.spec.source.with_file_name(crate::provision::digests::FILE);
        let digests = if digests.exists() {
            format!("\n  - {}, with which a rebuild verifies the stored etcd", shown(&digests))
        } else {
            String::new()
        };
        format!(
            "\nTo survive the loss of all hosts and this machine, keep these elsewhere, such as in a password manager:\n\n  \
             - {key}. It decrypts the backups and any CA stored with them, so never put it on a host\n  \
             - the location {from}{access}{digests}\n\n\
             {condition}Once a backup exists, check your copies on any machine:\n\n    \
             {profile}{program} backup verify --from {from} --offline-key {key_file}{option}"
        )
    }
}

/// The normalised destination, and whether the spec has it already.
fn destination(
    spec: &ClusterSpec,
    request: SetupRequest<'_>,
) -> Result<(String, bool), SetupError> {
    let text = request.destination;
    if StoreUrl::is_meant(text) {
        let url: StoreUrl = text.parse().map_err(SetupError::Destination)?;
        return Ok((url.to_string(), spec.backup.iter().any(|it| it.stores.contains(&url))));
    }
    if !Path::new(text).is_absolute() {
        return Err(SetupError::Destination("it is neither a URL nor an absolute path"));
    }
    if request.credentials_file.is_some() {
        return Err(SetupError::NeedlessCredentials(text.to_owned()));
    }
    Ok((text.to_owned(), spec.backup.iter().flat_map(|it| &it.to).any(|it| it == Path::new(text))))
}

/// Uses the file without this machine's environment, which the hosts do not have.
pub(crate) fn open_store(
    url: &StoreUrl,
    file: &Path,
    disk: &dyn Disk,
) -> Result<Bucket, SetupError> {
    Ok(Bucket::open(url, &Credentials::load(url, disk, Some(file), &Variables::default())?)?)
}

/// The content for a key file that does not exist yet, and the public key that encrypts.
fn key(
    disk: &dyn Disk,
    file: &Path,
    others: &[String],
    load: impl FnOnce() -> Result<Keyring, KeyFileError>,
) -> Result<(Option<Vec<u8>>, Vec<String>), SetupError> {
    if file.is_symlink() || read_file(disk, file)?.is_some() {
        return Ok((None, load()?.recipients().to_vec()));
    }
    let (text, public) = backup::generate_key_like(others);
    Ok((Some(text.into_bytes()), vec![public]))
}

fn check_kinds(recipients: &[String], hosts: &[String]) -> Result<(), SetupError> {
    let has =
        |kind: bool| recipients.iter().chain(hosts).any(|it| backup::is_post_quantum(it) == kind);
    if has(true) && has(false) { Err(SetupError::MixedKeys) } else { Ok(()) }
}

/// The part of a key file's name that comes from the offline public key.
fn letters(recipient: &str) -> String {
    recipient.chars().rev().filter(char::is_ascii_alphanumeric).take(KEY_NAME_LETTERS).collect()
}

fn hosts_key_path(spec: &ClusterSpec, recipient: &str) -> PathBuf {
    path_on_hosts(spec, &format!("backup-{}.key", letters(recipient)))
}

fn path_on_hosts(spec: &ClusterSpec, name: &str) -> PathBuf {
    if is_single_machine(spec) {
        spec.source.with_file_name(name)
    } else {
        Path::new(CONFIG_DIR).join(name)
    }
}

fn edited(
    before: &Loaded,
    destination: Option<&str>,
    keys: Vec<(&str, Value)>,
) -> Result<Loaded, EditError> {
    edit::rewrite(&before.spec.source, &before.text, |document| {
        let table = document.entry("backup").or_insert_with(toml_edit::table).as_table_like_mut();
        let table = table.ok_or_else(|| EditError::Manual("`backup` is not a table".to_owned()))?;
        table.remove("enabled");
        table.remove("encryption");
        if let Some(destination) = destination {
            let mut all: Array =
                match (table.get("to").and_then(Item::as_value), &before.spec.backup) {
                    (Some(Value::Array(all)), _) => all.clone(),
                    // The default directory keeps its backups and its rules.
                    (None, Some(default)) => {
                        set(table, "fit-disk", default.fit_disk.into());
                        default.to.iter().filter_map(|it| it.to_str()).collect()
                    }
                    (single, _) => single.and_then(Value::as_str).into_iter().collect(),
                };
            all.push(destination);
            set(table, "to", all.into());
        }
        keys.into_iter().for_each(|(key, new)| set(table, key, new));
        Ok(())
    })
}

/// Sets a key, and keeps its comments.
fn set(table: &mut dyn TableLike, key: &str, mut new: Value) {
    if let Some(Item::Value(old)) = table.get_mut(key) {
        *new.decor_mut() = old.decor().clone();
        *old = new;
    } else {
        table.insert(key, value(new));
    }
}
