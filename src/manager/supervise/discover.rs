//! Finds running etcd processes in `/proc` and reconstructs their configuration from the command
//! line, environment and configuration file.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use base::{
    flags::{self, Given, Kind},
    versions::{NodeVersion, Program},
};
use nix::unistd::{Uid, User};
use spec::{ClusterSpec, FoundNode};

use crate::{
    child,
    process::{ProcessId, data_dir_owner, has_open, pids},
    record::NodeDir,
};

/// Variables that affect the Go runtime, etcd's CPU check or its HTTP client. The rest of a login
/// shell's environment is dropped.
const OBEYED: [&str; 14] = [
    spec::UNSUPPORTED_ARCH,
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
    #[error(
        "this etcd-manager does not support one of its settings ({problem}). Restart etcd without that setting, or upgrade etcd-manager"
    )]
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
    /// The flags, variables and configuration keys that are unknown or have no effect.
    pub left_out: Vec<String>,
    /// Its configuration file, if that was modified after the process started.
    pub edited_file: Option<PathBuf>,
}

/// The visible processes that have an etcd database open.
#[derive(Debug, Default)]
pub struct MemberProcesses {
    /// Those in this host's PID and network namespaces, with its root directory.
    pub native: Vec<i32>,
    /// Those with a PID namespace or root directory of their own.
    pub contained: Vec<i32>,
}

/// Lists the etcd processes. One that only has another network namespace counts as another host's.
#[must_use]
pub fn member_processes() -> MemberProcesses {
    let view = |pid: &str| {
        let space = |kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
        let root = fs::metadata(format!("/proc/{pid}/root")).ok().map(|it| (it.dev(), it.ino()));
        Some((space("pid"), space("net"), root?))
    };
    let is_key_space =
        |target: &Path, _: &Path| KEY_SPACES.iter().any(|key_space| target.ends_with(key_space));
    let mut found = MemberProcesses::default();
    let Some(own) = view("self") else { return found };
    for pid in pids() {
        let list = match view(&pid.to_string()) {
            Some(its) if its == own => &mut found.native,
            Some(its) if its.0 != own.0 || its.1 == own.1 => &mut found.contained,
            _ => continue,
        };
        if has_open(pid, &is_key_space) {
            list.push(pid);
        }
    }
    found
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
/// The process has exited, or uses settings that no known version of etcd has.
pub async fn read(pid: i32) -> Result<FoundProcess, ReadProcessError> {
    let io_error = |error: io::Error| ReadProcessError::Io { pid, error };
    let process = ProcessId::of(pid).map_err(io_error)?;
    let exe = PathBuf::from(format!("/proc/{pid}/exe"));
    let text = child::version_text(&exe, None, ANSWER_MAX).await.map_err(io_error)?;
    let etcd = Program::from_version_output(&text).ok_or(ReadProcessError::NoVersion { pid })?;
    read_as(process, etcd, version_in(&text).ok_or(ReadProcessError::NoVersion { pid })?)
}

/// Reads a process's configuration without running its program, as the first version that accepts
/// it. Only the settings that all versions share are reliable, such as directories, URLs and the token.
#[must_use]
pub fn outline(pid: i32) -> Option<FoundNode> {
    programs().find_map(|etcd| {
        let found = read_as(ProcessId::of(pid).ok()?, etcd, etcd.version.release.to_string());
        Some(found.ok()?.node)
    })
}

/// Like [`outline`], for a command that may not be running.
#[must_use]
pub fn outline_command(
    words: &[String],
    variables: &BTreeMap<String, String>,
    dir: &Path,
) -> Option<FoundNode> {
    programs().find_map(|etcd| {
        let (given, _) = settings(etcd, words, variables, dir).ok()?;
        node_of(&given, dir, words.first()?.into(), etcd.version.release.to_string()).ok()
    })
}

fn programs() -> impl Iterator<Item = Program> {
    let stock =
        ["3.7", "3.6", "3.5", "3.4", "3.3"].into_iter().filter_map(|it| Program::parse(it, false));
    std::iter::once(Program::OURS).chain(stock)
}

/// Leaves out the user and the environment.
fn node_of(
    given: &Given,
    dir: &Path,
    binary: PathBuf,
    version: String,
) -> Result<FoundNode, SettingsError> {
    let absolute = |flag: &str| {
        let path = Path::new(Some(given.text(flag)).filter(|it| !it.is_empty())?);
        Some(dir.join(path.strip_prefix(".").unwrap_or(path)))
    };
    Ok(FoundNode {
        name: given.text("name").to_owned(),
        binary,
        version,
        user: None,
        data_dir: absolute("data-dir")
            .unwrap_or_else(|| dir.join(format!("{}.etcd", given.text("name")))),
        wal_dir: absolute("wal-dir"),
        flags: flags_of(given, dir)?,
        environment: BTreeMap::new(),
    })
}

fn read_as(
    process: ProcessId,
    etcd: Program,
    version: String,
) -> Result<FoundProcess, ReadProcessError> {
    let pid = process.pid;
    let io_error = |error: io::Error| ReadProcessError::Io { pid, error };
    let location = |name: &str| PathBuf::from(format!("/proc/{pid}/{name}"));
    let dir = fs::read_link(location("cwd")).map_err(io_error)?;
    let words = words(&fs::read(location("cmdline")).map_err(io_error)?);
    let variables = read_environment(&fs::read(location("environ")).map_err(io_error)?);
    let uid = fs::metadata(location("")).map_err(io_error)?.uid();

    let exe = location("exe");
    let unsupported = |error| ReadProcessError::Settings { pid, error };
    let (given, left_out) = settings(etcd, &words, &variables, &dir).map_err(unsupported)?;
    // `etcd-node` reports the version that it was told to follow.
    let version = given
        .text("etcd-version")
        .parse::<NodeVersion>()
        .map_or(version, |it| it.full().to_owned());
    let edited_file = flags::read_arguments_of(etcd, words.get(1..).unwrap_or_default())
        .ok()
        .and_then(|read| config_file(&read.given, &variables, &dir))
        .filter(|file| is_newer(file, &process));
    let binary = program(&words, &exe).map_err(io_error)?;
    let node = FoundNode {
        user: user(uid)?,
        environment: variables
            .into_iter()
            .filter(|(name, _)| OBEYED.contains(&name.as_str()))
            .collect(),
        ..node_of(&given, &dir, binary, version).map_err(unsupported)?
    };
    // The pid may have been reused meanwhile.
    if !process.is_alive().unwrap_or(false) {
        return Err(ReadProcessError::Exited { pid });
    }
    Ok(FoundProcess { process, node, left_out, edited_file })
}

/// The regular file that receives a process's stdout or stderr. `None` for a pipe, as under a shim.
#[must_use]
pub fn log_file(pid: i32) -> Option<PathBuf> {
    [1, 2].iter().find_map(|descriptor| {
        let path = format!("/proc/{pid}/fd/{descriptor}");
        fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
        fs::read_link(path).ok()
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

fn config_file(
    arguments: &Given,
    variables: &BTreeMap<String, String>,
    dir: &Path,
) -> Option<PathBuf> {
    let variable = variables.get("ETCD_CONFIG_FILE").map_or("", String::as_str);
    let files = [arguments.text("config-file"), variable];
    files.iter().find(|file| !file.is_empty()).map(|file| dir.join(file))
}

/// Whether a file was modified after a process started. The start time is only approximate.
fn is_newer(file: &Path, process: &ProcessId) -> bool {
    let age = fs::metadata(file).and_then(|it| it.modified()).ok().and_then(|it| it.elapsed().ok());
    age.zip(process.uptime()).is_some_and(|(age, uptime)| age + Duration::from_secs(1) < uptime)
}

/// Returns the effective settings, and the names of those that are unknown or have no effect. As in
/// etcd, a configuration file overrides everything else, and a flag overrides its variable.
fn settings(
    etcd: Program,
    words: &[String],
    variables: &BTreeMap<String, String>,
    dir: &Path,
) -> Result<(Given, Vec<String>), SettingsError> {
    let read = flags::read_arguments_of(etcd, words.get(1..).unwrap_or_default())
        .map_err(|it| SettingsError::Flags { problem: it.text })?;
    if let Some(file) = config_file(&read.given, variables, dir) {
        let text = disk::read_small_text(&file)
            .map_err(|error| SettingsError::ReadFile { file: file.clone(), error })?;
        let (given, notes) = flags::read_file_of(etcd, &text)
            .map_err(|it| SettingsError::ParseFile { file: file.clone(), problem: it.text })?;
        if !given.client_common_names().is_empty() {
            return Err(SettingsError::AllowedClientNames { file });
        }
        // Each note quotes an unrecognised key.
        let keys = notes.iter().filter_map(|note| note.split('"').nth(1));
        return Ok((given, keys.map(str::to_owned).collect()));
    }
    let (mut given, mut left_out, mut open) = (read.given, read.ignored, Vec::new());
    for (name, value) in variables.iter().filter(|it| it.0.starts_with("ETCD_") && !it.1.is_empty())
    {
        match etcd.flag_of_variable(name) {
            Some(flag) if given.has(flag.name) => {}
            Some(_) => open.push((name.clone(), value.clone())),
            None if OBEYED.contains(&name.as_str()) => {}
            None => left_out.push(name.clone()),
        }
    }
    flags::read_variables_of(etcd, &mut given, &open)
        .map_err(|it| SettingsError::Flags { problem: it.text })?;
    Ok((given, left_out))
}

/// Returns the flags under their canonical names, with relative paths made absolute.
fn flags_of(given: &Given, dir: &Path) -> Result<BTreeMap<String, String>, SettingsError> {
    let placed = |kind: Kind, value: &str| {
        if kind == Kind::Path && !value.is_empty() {
            dir.join(value).to_string_lossy().into_owned()
        } else {
            value.to_owned()
        }
    };
    let all: Vec<(&str, String)> =
        given.iter().map(|(flag, value)| (flag.name, placed(flag.kind, value))).collect();
    flags::canonical(all.iter().map(|(name, value)| (*name, value.as_str())))
        .map_err(|error| SettingsError::Flags { problem: error.to_string() })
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
        version: &str,
        line: &str,
        variables: &[(&str, &str)],
        dir: &Path,
    ) -> Result<(Given, Vec<String>), SettingsError> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        let variables =
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        settings(Program::parse(version, false).unwrap(), &words, &variables.collect(), dir)
    }

    #[test]
    fn a_flag_overrides_its_variable_and_paths_become_absolute() {
        let variables = [("ETCD_NAME", "other"), ("ETCD_WAL_DIR", "wal"), ("ETCDCTL_API", "3")];
        let line =
            "/usr/local/bin/etcd --name n1 --debug --log-package-levels x=DEBUG --data-dir=d";
        let (given, left_out) =
            read_settings("3.4.23", line, &variables, Path::new("/home/x")).unwrap();
        let flags = flags_of(&given, Path::new("/home/x")).unwrap();
        let flag = |name: &str| flags.get(name).map(String::as_str);
        assert_eq!(flag("name"), Some("n1"));
        assert_eq!((flag("data-dir"), flag("wal-dir")), (Some("/home/x/d"), Some("/home/x/wal")));
        assert_eq!((flag("debug"), left_out.len()), (Some("true"), 0));
        let unknown =
            read_settings("3.4.23", "etcd --quota-is-mine 3", &[], Path::new("/")).unwrap_err();
        assert!(unknown.to_string().contains("not defined: -quota-is-mine"), "{unknown}");
    }

    #[test]
    fn a_configuration_file_overrides_flags_and_variables() {
        let dir = tempfile::tempdir().unwrap();
        #[expect(clippy::disallowed_methods, reason = "test input")]
        fs::write(dir.path().join("etcd.yml"), "name: filed\nsnapshot-count: 7\n").unwrap();
        let variables = [("ETCD_CONFIG_FILE", "etcd.yml"), ("ETCD_MAX_WALS", "9")];
        let (given, _) = read_settings("3.5.1", "etcd --name n1", &variables, dir.path()).unwrap();
        assert_eq!((given.text("name"), given.integer("snapshot-count")), ("filed", 7));
        assert!(!given.has("max-wals"));
    }

    #[test]
    fn settings_are_read_as_the_running_version_reads_them() {
        let variables = [
            ("ETCD_EXPERIMENTAL_CORRUPT_CHECK_TIME", "1m"),
            ("ETCD_FEATURE_GATES", "InitialCorruptCheck=true"),
        ];
        for (version, flag, ignored) in [
            ("3.5.37", "experimental-corrupt-check-time", variables[1].0),
            ("3.7.5", "experimental-initial-corrupt-check", variables[0].0),
        ] {
            let (given, left_out) =
                read_settings(version, "etcd", &variables, Path::new("/")).unwrap();
            let flags = flags_of(&given, Path::new("/")).unwrap();
            assert_eq!(flags.keys().collect::<Vec<_>>(), [flag]);
            assert_eq!(left_out, [ignored]);
        }
    }

    #[test]
    fn the_version_is_parsed_from_the_version_line() {
        let version = |text| version_in(text);
        assert_eq!(version("etcd Version: 3.4.23\nGit SHA: x\n").as_deref(), Some("3.4.23"));
        assert_eq!(version("etcdctl version: 3.5.1"), None);
        assert_eq!(version("etcd Version: unknown"), None);
    }
}
