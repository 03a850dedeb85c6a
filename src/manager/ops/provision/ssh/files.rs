//! Decides where the files of `--copy` go, and whether they may replace those on a host. Performs no
//! I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use agent::rebuild_check::node_files;
use base::versions::{self, Release};
use spec::{Binary, ClusterSpec};
use toml_edit::{Array, DocumentMut, Item, Value};

use super::programs::{Program, machine};

/// The use that the spec makes of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Binary,
    BackupKey,
    Credentials,
    /// A file that only a node reads. If it is for one host, has the index of that host's first node.
    NodeFile(Option<usize>),
}

/// A file of `--copy`, or a secret or binary from the PKI directory.
pub(super) struct Upload {
    /// Its path on the hosts.
    pub(super) path: PathBuf,
    pub(super) kind: Kind,
    pub(super) content: Program,
    /// Unless the operator named it: the copy in the PKI directory that it was read from, or the
    /// `binaries.sum` of a binary from elsewhere. Such a file never replaces a host's.
    pub(super) stored: Option<PathBuf>,
}

/// The reason why a file is not copied or not used.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum FileError {
    #[error(
        "it must match exactly one `binary`, backup `key-file`, `credentials-file`, `password-file` or node's file of the spec, which has {0:?}. Edit the spec, or pass `--copy FILE=PATH` with one of these paths"
    )]
    NoDestination(Vec<PathBuf>),
    #[error("it is {machine}, but the file for {} is not. Also pass `--copy` with a build for this host", path.display())]
    Architecture { path: PathBuf, machine: String },
    #[error("several files of --copy are for {}. Pass only one", .0.display())]
    Ambiguous(PathBuf),
    #[error("{} is another binary, which a rollback may need. Set `binary` to a new path", .0.display())]
    OtherBinary(PathBuf),
    #[error("{} holds other keys, which existing backups may need. Add them to your file, and set `key-file` to a new path", .0.display())]
    OtherKey(PathBuf),
    #[error(
        "{0} has other content. To replace it, pass `--copy FILE=HOST:{0}` with this host's address"
    )]
    OtherNodeFile(String),
    #[error("the file for {} does not report an etcd version. Pass the `etcd` of a release", .0.display())]
    NotEtcd(PathBuf),
    #[error("`etcd-version` is {desired}, but {} is etcd {found}. Set `etcd-version = \"{found}\"`, or use an etcd {desired}", path.display())]
    Version { path: PathBuf, found: Release, desired: Release },
    #[error("its agent.toml is not valid TOML: {0}")]
    Config(String),
}

/// The files that the spec expects on one host, or on any.
pub(super) fn expected<'a>(spec: &'a ClusterSpec, host: Option<&str>) -> BTreeMap<&'a Path, Kind> {
    let mut files = BTreeMap::new();
    for node in spec.nodes.iter().filter(|node| host.is_none_or(|host| host == node.host)) {
        if let Binary::Path(path) = &node.binary {
            files.insert(path.as_path(), Kind::Binary);
        }
    }
    if let Some(backup) = &spec.backup {
        files.extend(backup.key_file.as_deref().map(|path| (path, Kind::BackupKey)));
        files.extend(backup.credentials_file.as_deref().map(|path| (path, Kind::Credentials)));
    }
    files.extend(
        spec.password_files().into_values().map(|file| (file.as_path(), Kind::Credentials)),
    );
    files
}

/// Resolves `FILE` or `FILE=PATH` to the local file, its path on the hosts and its use.
pub(super) fn resolve<'a>(
    spec: &'a ClusterSpec,
    argument: &'a str,
) -> Result<(&'a Path, &'a Path, Kind), FileError> {
    let split = argument.rsplit_once("=/");
    let local = Path::new(split.map_or(argument, |(local, _)| local));
    let named = split.map(|(_, path)| Path::new("/").join(path));
    let all = expected(spec, None);
    let is_release = argument.ends_with(".tar.gz") || argument.strip_suffix(".tgz").is_some();
    let has_name = |path: &Path| path.file_name() == local.file_name();
    let mut matches = all.iter().filter(|(path, kind)| {
        let is_implied = has_name(path) || is_release && **kind == Kind::Binary;
        named.as_ref().map_or(is_implied, |named| named == **path)
    });
    if let (Some((path, kind)), None) = (matches.next(), matches.next()) {
        return Ok((local, path, *kind));
    }
    let of_nodes = BTreeSet::from_iter(spec.nodes.iter().flat_map(|node| node_files(spec, node)));
    Err(FileError::NoDestination(all.keys().map(PathBuf::from).chain(of_nodes).collect()))
}

/// The upload for `path` on a host with this architecture, if the operator named one.
pub(super) fn select<'a>(
    uploads: &'a [Upload],
    path: &Path,
    architecture: &str,
) -> Result<Option<&'a Upload>, FileError> {
    let named = || uploads.iter().filter(|upload| upload.path == path);
    let mut fitting =
        named().filter(|it| machine(&it.content.bytes).is_none_or(|it| it == architecture));
    match (fitting.next(), fitting.next()) {
        (_, Some(_)) => Err(FileError::Ambiguous(path.to_owned())),
        (None, _) if named().any(|it| it.stored.is_none()) => {
            Err(FileError::Architecture { path: path.to_owned(), machine: architecture.to_owned() })
        }
        (upload, None) => Ok(upload),
    }
}

impl Upload {
    /// Whether to copy the file to a host whose own has the checksum `present`.
    pub(super) fn is_needed(&self, present: Option<&str>) -> Result<bool, FileError> {
        match (present, self.kind) {
            (Some(sum), _) if sum == self.content.sha256 => Ok(false),
            (Some(_), _) if self.stored.is_some() => Ok(false),
            (None, _) | (_, Kind::Credentials | Kind::NodeFile(Some(_))) => Ok(true),
            (_, Kind::NodeFile(None)) => {
                Err(FileError::OtherNodeFile(self.path.display().to_string()))
            }
            (_, Kind::Binary) => Err(FileError::OtherBinary(self.path.clone())),
            (_, Kind::BackupKey) => Err(FileError::OtherKey(self.path.clone())),
        }
    }
}

/// Checks a binary against the spec's `etcd-version`.
pub(super) fn check_version(
    spec: &ClusterSpec,
    path: &Path,
    program: versions::Program,
) -> Result<(), FileError> {
    let found = program.version.release;
    match spec.etcd_version.map(versions::NodeVersion::release) {
        Some(desired) if !program.is_ours && desired != found => {
            Err(FileError::Version { path: path.to_owned(), found, desired })
        }
        _ => Ok(()),
    }
}

/// The text of an `agent.toml` that allows the uploads, or `None` if it already does.
pub(super) fn allow(config: &str, uploads: &[&Upload]) -> Result<Option<String>, FileError> {
    let parsed = config.parse::<DocumentMut>();
    let mut file = parsed.map_err(|error| FileError::Config(error.to_string()))?;
    let mut is_changed = false;
    for Upload { path, kind, .. } in uploads {
        let key = if *kind == Kind::Binary { "binaries" } else { "files" };
        let mut list = match file.get("allow").and_then(|it| it.get(key)).and_then(Item::as_value) {
            Some(Value::Array(list)) => list.clone(),
            Some(single) => single.as_str().into_iter().collect(),
            None if *kind == Kind::Binary => Array::new(),
            // Without the key, any file is allowed.
            None => continue,
        };
        if !list.iter().filter_map(Value::as_str).any(|allowed| path.starts_with(allowed))
            && let Some(table) =
                file.entry("allow").or_insert_with(toml_edit::table).as_table_like_mut()
        {
            list.push(path.to_string_lossy().as_ref());
            *table.entry(key).or_insert(Item::None) = Item::Value(list.into());
            is_changed = true;
        }
    }
    Ok(is_changed.then(|| file.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn upload(path: &str, kind: Kind, bytes: &[u8]) -> Upload {
        Upload { path: path.into(), kind, content: Program::new(bytes.to_vec()), stored: None }
    }

    #[test]
    fn a_file_goes_only_to_one_path_of_the_spec() {
        let text = "[cluster]\nname = 'a'\ndir = '/d'\n[backup]\nto = '/b'\nkey-file = '/k/key'\n\
            [[node]]\nname = 'm'\nhost = 'm'\nbinary = '/old/etcd'\n\
            [[node]]\nname = 'n'\nhost = 'n'\nbinary = '/new/etcd'\n";
        let spec = spec::parse("/cluster.toml".as_ref(), text).unwrap().spec;
        let path = |argument| resolve(&spec, argument).ok()?.1.to_str();
        assert_eq!([path("a=b/key"), path("x=/new/etcd")], [Some("/k/key"), Some("/new/etcd")]);
        assert_eq!([path("etcd"), path("other"), path("key=/other")], [None; 3]);
        assert_eq!([path("v.tar.gz"), path("v.tar.gz=/new/etcd")], [None, Some("/new/etcd")]);
        let one = spec::parse("/c.toml".as_ref(), &text.replace("/old/", "/new/")).unwrap().spec;
        assert_eq!(resolve(&one, "v.tar.gz").unwrap().1, Path::new("/new/etcd"));
        assert!(!expected(&spec, Some("m")).contains_key(Path::new("/new/etcd")));
    }

    #[test]
    fn only_credentials_are_replaced() {
        for kind in [Kind::Binary, Kind::BackupKey, Kind::Credentials] {
            let file = upload("/a", kind, b"new");
            assert_eq!(file.is_needed(None), Ok(true));
            assert_eq!(file.is_needed(Some(&file.content.sha256)), Ok(false));
            assert_eq!(
                file.is_needed(Some("old")).ok(),
                (kind == Kind::Credentials).then_some(true)
            );
        }
    }

    #[test]
    fn a_stored_secret_is_copied_only_to_a_host_that_lacks_it() {
        for kind in [Kind::BackupKey, Kind::Credentials] {
            let file = Upload { stored: Some("/pki/a".into()), ..upload("/a", kind, b"new") };
            assert_eq!([file.is_needed(None), file.is_needed(Some("old"))], [Ok(true), Ok(false)]);
        }
    }

    #[test]
    fn a_binary_is_selected_by_architecture() {
        let elf = |number| [&b"\x7fELF\x02\x01"[..], &[0; 12], &[number, 0]].concat();
        let all = [62, 183, 62].map(|number| upload("/etcd", Kind::Binary, &elf(number)));
        let selected = |machine| select(&all, Path::new("/etcd"), machine);
        assert_eq!(selected("aarch64").unwrap().unwrap().content.bytes, elf(183));
        assert!(matches!(selected("x86_64"), Err(FileError::Ambiguous(_))));
        assert!(matches!(selected("riscv64"), Err(FileError::Architecture { .. })));
    }

    #[test]
    fn the_allow_lists_gain_only_what_they_lack() {
        let files = [&upload("/o/etcd", Kind::Binary, b""), &upload("/k", Kind::BackupKey, b"")];
        let edited = |config| allow(config, &files).unwrap();
        assert_eq!(edited("").unwrap(), "[allow]\nbinaries = [\"/o/etcd\"]\n");
        assert_eq!(edited("[allow]\nbinaries = '/o'\n"), None);
        assert_eq!(
            edited("[allow]\n# mine\nbinaries = '/a'\nfiles = [] # none\n").unwrap(),
            "[allow]\n# mine\nbinaries = [\"/a\", \"/o/etcd\"]\nfiles = [\"/k\"] # none\n"
        );
    }
}
