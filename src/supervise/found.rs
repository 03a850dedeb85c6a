//! Finds running etcd processes in `/proc` and reconstructs their configuration from the command
//! line, environment and configuration file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use base::flags::{self, Given, Kind};
use nix::unistd::{Uid, User};
use spec::{ClusterSpec, FoundNode};

use crate::{
    child,
    process::{ProcessId, data_dir_owner, has_open, pids},
    record::NodeDir,
};

/// Variables that affect the Go runtime or etcd's HTTP client. The rest of a login shell's
/// environment is dropped.
const OBEYED: [&str; 13] = [
    "GODEBUG",
    "GOGC",
    "GOMAXPROCS",
    "GOMEMLIMIT",
    "GOTRACEBACK",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "http_proxy",
    "https_proxy",
    "no_proxy",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];
/// The database file of upstream etcd and of `etcd-node`.
const KEY_SPACES: [&str; 2] = ["member/snap/db", "member/kv/state.redb"];
/// Timeout for `--version`.
const ANSWER_MAX: Duration = Duration::from_secs(3);
/// Flags of etcd 3.4 that 3.5 removed, and whether each takes a value.
const GONE: [(&str, bool); 3] = [
    ("debug", false),
    ("experimental-backend-bbolt-freelist-type", true),
    ("log-package-levels", true),
];
/// Prefix of the version line in the output of `--version`.
const VERSION_MARK: &str = "etcd Version:";

/// Why the configuration of a running etcd process cannot be determined.
#[derive(Debug, thiserror::Error)]
pub enum ReadProcessError {
    #[error("pid {pid}: {error}")]
    Io { pid: i32, error: io::Error },
    #[error("pid {pid}: {error}")]
    Settings { pid: i32, error: SettingsError },
    #[error("pid {pid} did not report an etcd version")]
    NoVersion { pid: i32 },
    #[error("pid {pid} has exited")]
    Exited { pid: i32 },
    #[error("cannot look up uid {uid}: {error}")]
    UserLookup { uid: u32, error: nix::Error },
    #[error("uid {uid} has no user name, which the spec requires")]
    UnnamedUser { uid: u32 },
}

/// Why the flags, variables or configuration file of a process cannot be expressed in a spec.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// A flag or variable is unknown or invalid; `problem` is in etcd's words.
    #[error("{problem}")]
    Flags { problem: String },
    #[error("{}: {error}", file.display())]
    ReadFile { file: PathBuf, error: io::Error },
    #[error("{}: {problem}", file.display())]
    ParseFile { file: PathBuf, problem: String },
    #[error("{}: `allowed-cn` for clients has no equivalent flag, so a spec cannot express it", file.display())]
    AllowedClientNames { file: PathBuf },
}

/// A running etcd process and its configuration.
#[derive(Debug, Clone)]
pub struct FoundProcess {
    pub process: ProcessId,
    pub node: FoundNode,
    /// Obsolete flags of the process that a spec cannot express.
    pub left_out: Vec<String>,
}

/// Lists the visible processes that have an etcd database open. Processes in another PID or network
/// namespace, such as containers, are skipped.
#[must_use]
pub fn member_processes() -> Vec<i32> {
    let spaces =
        |pid: &str| ["pid", "net"].map(|kind| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok());
    let own = spaces("self");
    let is_key_space =
        |target: &Path, _: &Path| KEY_SPACES.iter().any(|key_space| target.ends_with(key_space));
    let is_meant = |pid: &i32| spaces(&pid.to_string()) == own && has_open(*pid, &is_key_space);
    pids().into_iter().filter(is_meant).collect()
}

/// Names of the nodes that have a running shim which was started for this state directory.
#[must_use]
pub fn nodes_with_shim(state_dir: &Path) -> BTreeSet<String> {
    let node_of = |pid: i32| {
        let words = words(&fs::read(format!("/proc/{pid}/cmdline")).ok()?);
        let [_, command, dir, ..] = words.as_slice() else { return None };
        let name = Path::new(dir).file_name()?.to_str()?;
        let is_own = command == "shim" && NodeDir::of(state_dir, name).root() == Path::new(dir);
        is_own.then(|| name.to_owned())
    };
    pids().into_iter().filter_map(node_of).collect()
}

/// Reads the configuration of an etcd process.
///
/// # Errors
/// The process has exited, or uses settings that etcd 3.4 and 3.5 do not have.
pub async fn read(pid: i32) -> Result<FoundProcess, ReadProcessError> {
    let io_error = |error: io::Error| ReadProcessError::Io { pid, error };
    let place = |name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
    let process = ProcessId::of(pid).map_err(io_error)?;
    let folder = fs::read_link(place("cwd")).map_err(io_error)?;
    let words = words(&fs::read(place("cmdline")).map_err(io_error)?);
    let variables = read_environment(&fs::read(place("environ")).map_err(io_error)?);
    let uid = fs::metadata(place("")).map_err(io_error)?.uid();
    let (given, left_out) = settings(&words, &variables, &folder)
        .map_err(|error| ReadProcessError::Settings { pid, error })?;
    let exe = place("exe");
    let version = child::version_text(&exe, None, ANSWER_MAX).await.map_err(io_error)?;
    let version = version_in(&version).ok_or(ReadProcessError::NoVersion { pid })?;
    let absolute =
        |flag: &str| Some(given.text(flag)).filter(|it| !it.is_empty()).map(|it| folder.join(it));
    let node = FoundNode {
        name: given.text("name").to_owned(),
        binary: program(&words, &exe).map_err(io_error)?,
        version,
        user: user(uid)?,
        data_dir: absolute("data-dir")
            .unwrap_or_else(|| folder.join(format!("{}.etcd", given.text("name")))),
        wal_dir: absolute("wal-dir"),
        flags: flags_of(&given, &folder),
        environment: variables
            .into_iter()
            .filter(|(name, _)| OBEYED.contains(&name.as_str()))
            .collect(),
    };
    // The pid may have been reused meanwhile.
    if !process.is_alive().unwrap_or(false) {
        return Err(ReadProcessError::Exited { pid });
    }
    Ok(FoundProcess { process, node, left_out })
}

/// The regular file that receives a process's stdout or stderr. `None` for a pipe, as under a shim.
#[must_use]
pub fn log_file(pid: i32) -> Option<PathBuf> {
    [1, 2].iter().find_map(|descriptor| {
        let place = format!("/proc/{pid}/fd/{descriptor}");
        fs::metadata(&place).ok().filter(fs::Metadata::is_file)?;
        fs::read_link(place).ok()
    })
}

/// A node's log file: the manager's, or the one that an adopted process was started with.
#[must_use]
pub fn log_of(spec: &ClusterSpec, node: &str) -> PathBuf {
    let owner = spec.node(node).and_then(|node| data_dir_owner(&node.data_dir));
    let others = owner.filter(|owner| !has_shim(owner.pid)).and_then(|owner| log_file(owner.pid));
    others.unwrap_or_else(|| spec.log_path(node))
}

/// Whether a process's stdout is a shim's pipe.
#[must_use]
pub fn has_shim(pid: i32) -> bool {
    let output = fs::read_link(format!("/proc/{pid}/fd/1"));
    output.is_ok_and(|output| {
        output.to_string_lossy().trim_end_matches(" (deleted)").ends_with("/output")
    })
}

/// Extracts the version from output such as `etcd Version: 3.5.1`.
#[must_use]
pub fn version_in(text: &str) -> Option<String> {
    let version = text.lines().find_map(|line| line.trim().strip_prefix(VERSION_MARK))?.trim();
    version.starts_with(|it: char| it.is_ascii_digit()).then(|| version.to_owned())
}

/// Returns the effective settings and the obsolete flags. As in etcd, a configuration file
/// overrides everything else, and a flag overrides its variable.
fn settings(
    words: &[String],
    variables: &BTreeMap<String, String>,
    folder: &Path,
) -> Result<(Given, Vec<String>), SettingsError> {
    let (known, gone) = without_gone(words.get(1..).unwrap_or_default());
    let read =
        flags::read_arguments(&known).map_err(|it| SettingsError::Flags { problem: it.text })?;
    let file = Some(read.given.text("config-file")).filter(|file| !file.is_empty());
    if let Some(file) = file.or_else(|| variables.get("ETCD_CONFIG_FILE").map(String::as_str)) {
        let file = folder.join(file);
        let text = fs::read_to_string(&file)
            .map_err(|error| SettingsError::ReadFile { file: file.clone(), error })?;
        let (given, _) = flags::read_file(&text)
            .map_err(|it| SettingsError::ParseFile { file: file.clone(), problem: it.text })?;
        if !given.client_common_names().is_empty() {
            return Err(SettingsError::AllowedClientNames { file });
        }
        return Ok((given, Vec::new()));
    }
    let mut given = read.given;
    let is_open = |name: &str| {
        let flag = flags::ALL.iter().find(|flag| flag.environment_name() == name);
        flag.is_some_and(|flag| !given.has(flag.name))
    };
    let open = variables.iter().filter(|(name, _)| is_open(name));
    let open: Vec<(String, String)> =
        open.map(|(name, value)| (name.clone(), value.clone())).collect();
    flags::read_variables(&mut given, &open)
        .map_err(|it| SettingsError::Flags { problem: it.text })?;
    Ok((given, [read.ignored, gone].concat()))
}

/// Splits the arguments into those that etcd 3.5 knows and the names of obsolete flags.
fn without_gone(words: &[String]) -> (Vec<String>, Vec<String>) {
    let (mut known, mut gone) = (Vec::new(), Vec::new());
    let mut words = words.iter();
    while let Some(word) = words.next() {
        let (name, attached) = match word.trim_start_matches('-').split_once('=') {
            Some((name, _)) => (name, true),
            None => (word.trim_start_matches('-'), false),
        };
        match GONE.iter().find(|(flag, _)| *flag == name && word.starts_with('-')) {
            None => known.push(word.clone()),
            Some((flag, has_value)) => {
                gone.push((*flag).to_owned());
                if *has_value && !attached {
                    words.next();
                }
            }
        }
    }
    (known, gone)
}

/// Returns the flags with relative paths made absolute.
fn flags_of(given: &Given, folder: &Path) -> BTreeMap<String, String> {
    let placed = |kind: Kind, value: &str| {
        if kind == Kind::Path && !value.is_empty() {
            folder.join(value).to_string_lossy().into_owned()
        } else {
            value.to_owned()
        }
    };
    given.iter().map(|(flag, value)| (flag.name.to_owned(), placed(flag.kind, value))).collect()
}

/// The binary's path: `argv[0]` if that resolves to the running executable, otherwise the
/// executable's own path.
fn program(words: &[String], exe: &Path) -> io::Result<PathBuf> {
    let running = fs::read_link(exe)?;
    let called = words.first().map(PathBuf::from).filter(|called| called.is_absolute());
    if let Some(called) = called.filter(|it| fs::canonicalize(it).is_ok_and(|it| it == running)) {
        return Ok(called);
    }
    let text = running.to_string_lossy().into_owned();
    Ok(PathBuf::from(text.strip_suffix(" (deleted)").unwrap_or(&text)))
}

/// The name of a user, or `None` for the agent's own.
fn user(uid: u32) -> Result<Option<String>, ReadProcessError> {
    if Uid::effective().as_raw() == uid {
        return Ok(None);
    }
    let found = User::from_uid(Uid::from_raw(uid))
        .map_err(|error| ReadProcessError::UserLookup { uid, error })?;
    found.map(|user| Some(user.name)).ok_or(ReadProcessError::UnnamedUser { uid })
}

/// Splits NUL-terminated strings.
fn words(bytes: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(bytes);
    text.strip_suffix('\0').unwrap_or(&text).split('\0').map(str::to_owned).collect()
}

/// Parses NUL-terminated `NAME=VALUE` pairs.
pub(crate) fn read_environment(bytes: &[u8]) -> BTreeMap<String, String> {
    let pairs = words(bytes).into_iter();
    pairs
        .filter_map(|pair| {
            pair.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned()))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_settings(
        line: &str,
        variables: &[(&str, &str)],
        folder: &Path,
    ) -> Result<(Given, Vec<String>), SettingsError> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let variables =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        settings(&words, &variables.collect(), folder)
    }

    #[test]
    fn a_flag_overrides_its_variable_and_paths_become_absolute() {
        let variables = [("ETCD_NAME", "other"), ("ETCD_WAL_DIR", "wal"), ("ETCDCTL_API", "3")];
        let line =
            "/usr/local/bin/etcd --name n1 --debug --log-package-levels x=DEBUG --data-dir=d";
        let (given, left_out) = read_settings(line, &variables, Path::new("/home/x")).unwrap();
        let flags = flags_of(&given, Path::new("/home/x"));
        let flag = |name: &str| flags.get(name).map(String::as_str);
        assert_eq!(flag("name"), Some("n1"));
        assert_eq!((flag("data-dir"), flag("wal-dir")), (Some("/home/x/d"), Some("/home/x/wal")));
        assert_eq!(left_out, ["debug", "log-package-levels"]);
        let unknown = read_settings("etcd --quota-is-mine 3", &[], Path::new("/")).unwrap_err();
        assert!(unknown.to_string().contains("not defined: -quota-is-mine"), "{unknown}");
    }

    #[test]
    fn a_configuration_file_overrides_flags_and_variables() {
        let folder = tempfile::tempdir().unwrap();
        #[expect(clippy::disallowed_methods, reason = "test input")]
        fs::write(folder.path().join("etcd.yml"), "name: filed\nsnapshot-count: 7\n").unwrap();
        let variables = [("ETCD_CONFIG_FILE", "etcd.yml"), ("ETCD_MAX_WALS", "9")];
        let (given, _) = read_settings("etcd --name n1", &variables, folder.path()).unwrap();
        assert_eq!((given.text("name"), given.integer("snapshot-count")), ("filed", 7));
        assert!(!given.has("max-wals"));
    }

    #[test]
    fn the_version_is_parsed_from_the_version_line() {
        let version = |text| version_in(text);
        assert_eq!(version("etcd Version: 3.4.23\nGit SHA: x\n").as_deref(), Some("3.4.23"));
        assert_eq!(version("etcdctl version: 3.5.1"), None);
        assert_eq!(version("etcd Version: unknown"), None);
    }
}
