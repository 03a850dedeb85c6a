//! The only module of the manager that spawns processes: nodes, shims, agents, hooks and offline
//! `etcd-node` commands. Each child gets its own session and an empty signal mask.
#![expect(clippy::disallowed_methods, reason = "this is the door to process::Command")]

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs::{self, File, OpenOptions},
    io,
    os::unix::{
        fs::{MetadataExt, OpenOptionsExt, lchown},
        process::{CommandExt, ExitStatusExt},
    },
    path::Path,
    process::{Child, Command, Output, Stdio},
    sync::mpsc,
    time::Duration,
};

use nix::{
    sys::signal::{SigSet, Signal, killpg},
    unistd::{Gid, Pid, Uid, User},
};
use rustix::fs::getxattr;
use spec::Launch;
use tokio::io::AsyncReadExt;

/// Limit on the output that is read from `--version`.
const VERSION_BYTES_MAX: u64 = 4096;

/// The Unix account that a node runs as.
#[derive(Debug, Clone)]
pub struct Account {
    pub uid: Uid,
    /// Primary group.
    pub gid: Gid,
    pub(crate) groups: Vec<Gid>,
}

impl Account {
    /// Looks up a user by name.
    ///
    /// # Errors
    /// `NotFound` if there is no such user.
    pub fn find(name: &str) -> io::Result<Self> {
        let missing =
            || io::Error::new(io::ErrorKind::NotFound, format!("user {name:?} does not exist"));
        let user = User::from_name(name)?.ok_or_else(missing)?;
        let name = std::ffi::CString::new(name).map_err(io::Error::other)?;
        let groups = nix::unistd::getgrouplist(&name, user.gid)?;
        Ok(Self { uid: user.uid, gid: user.gid, groups })
    }

    /// Whether this process already runs as this account.
    #[must_use]
    pub fn is_own(&self) -> bool {
        Uid::effective() == self.uid
    }

    /// Whether the account may read `file`, judging by the modes of the file and its parent
    /// directories. A path with an ACL is assumed to grant access.
    ///
    /// # Errors
    /// The path cannot be resolved.
    pub fn may_read(&self, file: &Path) -> io::Result<bool> {
        Ok(self.obstacles(file)?.is_empty())
    }

    /// The components of `file` whose modes keep the account from reading it, outermost first.
    ///
    /// # Errors
    /// The path cannot be resolved.
    pub fn obstacles(&self, file: &Path) -> io::Result<Vec<std::path::PathBuf>> {
        let mut obstacles = Vec::new();
        if self.uid.is_root() {
            return Ok(obstacles);
        }
        let file = file.canonicalize()?;
        for paths in file.ancestors() {
            let found = fs::metadata(paths)?;
            let shift = if found.uid() == self.uid.as_raw() {
                6
            } else if self.groups.iter().any(|group| group.as_raw() == found.gid()) {
                3
            } else {
                0
            };
            let desired = if paths == file { 0o4 } else { 0o1 };
            let has_list = getxattr(paths, "system.posix_acl_access", &mut [0_u8; 0]);
            if (found.mode() >> shift) & desired == 0 && has_list.is_err() {
                obstacles.insert(0, paths.to_owned());
            }
        }
        Ok(obstacles)
    }

    /// Makes the account the owner of `path`. Does not follow symlinks.
    pub fn chown(&self, path: &Path) -> io::Result<()> {
        lchown(path, Some(self.uid.as_raw()), Some(self.gid.as_raw()))
    }

    fn assume(&self) -> io::Result<()> {
        nix::unistd::setgroups(&self.groups)?;
        nix::unistd::setgid(self.gid)?;
        nix::unistd::setuid(self.uid)?;
        Ok(())
    }
}

/// Starts a node with exactly the environment in `launch`, and its stdout and stderr in `output`.
///
/// # Errors
/// The spawn failed; the message names the binary.
pub(crate) fn spawn_node(
    launch: &Launch,
    account: Option<Account>,
    output: &File,
) -> io::Result<Child> {
    let mut command = Command::new(&launch.binary);
    command
        .env_clear()
        .envs(&launch.environment)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?);
    in_own_session(&mut command, account.filter(|account| !account.is_own()));
    command.spawn().map_err(|error| {
        io::Error::new(error.kind(), format!("cannot start {}: {error}", launch.binary.display()))
    })
}

/// Starts `etcd-manager` detached from this terminal and session, with its output appended to
/// `log`.
pub fn spawn_manager<S: AsRef<OsStr>>(
    manager: &Path,
    arguments: &[S],
    log: &Path,
) -> io::Result<Child> {
    let log = OpenOptions::new().create(true).append(true).mode(0o640).open(log)?;
    let mut command = Command::new(manager);
    command
        .args(arguments)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log);
    in_own_session(&mut command, None);
    command.spawn().map_err(|error| {
        io::Error::new(error.kind(), format!("cannot start {}: {error}", manager.display()))
    })
}

/// Replaces this `etcd-manager` process with the binary at `manager`, keeping its arguments and
/// output. Returns only on failure.
pub fn become_again(manager: &Path) -> io::Error {
    let error = Command::new(manager).args(std::env::args_os().skip(1)).exec();
    io::Error::new(error.kind(), format!("cannot restart {}: {error}", manager.display()))
}

/// Starts an operator's hook with exactly this environment, in its own process group, writing to
/// the file `output`.
pub(crate) fn spawn_hook(
    program: &Path,
    environment: &BTreeMap<String, String>,
    output: &Path,
) -> io::Result<tokio::process::Child> {
    let output =
        OpenOptions::new().create(true).write(true).truncate(true).mode(0o640).open(output)?;
    let mut command = Command::new(program);
    command
        .env_clear()
        .envs(environment)
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output);
    in_own_session(&mut command, None);
    tokio::process::Command::from(command).spawn().map_err(|error| {
        io::Error::new(error.kind(), format!("cannot start {}: {error}", program.display()))
    })
}

/// Runs `etcd-node inspect --json` on a stopped member and returns its report
/// (docs/etcd-node/inspect-json.md). Changes no data.
///
/// # Errors
/// The command cannot be run, or exits without a report.
pub fn inspect(inspector: &Path, data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<Vec<u8>> {
    run_inspector(inspector, data_dir, wal_dir, &[])
}

/// Like [`inspect`], but does not look for damage among the keys.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_without_keys(inspector: &Path, paths: &spec::DataPaths) -> io::Result<Vec<u8>> {
    run_inspector(inspector, &paths.data_dir, paths.wal_dir.as_deref(), &["--skip-keys"])
}

/// Like [`inspect`], with the hash of the keys at a revision.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_with_hash(
    inspector: &Path,
    paths: &spec::DataPaths,
    revision: i64,
) -> io::Result<Vec<u8>> {
    let options = ["--hash-at", &revision.to_string()];
    run_inspector(inspector, &paths.data_dir, paths.wal_dir.as_deref(), &options)
}

fn run_inspector(
    inspector: &Path,
    data_dir: &Path,
    wal_dir: Option<&Path>,
    options: &[&str],
) -> io::Result<Vec<u8>> {
    /// Exit statuses that come with a complete report: intact and corrupt.
    const WITH_DOCUMENT: [Option<i32>; 2] = [Some(0), Some(4)];
    let mut command = Command::new(inspector);
    command.args(["inspect", "--json"]).args(options);
    if let Some(wal_dir) = wal_dir {
        command.arg("--wal-dir").arg(wal_dir);
    }
    command.arg(data_dir).env_clear().current_dir("/").stdin(Stdio::null());
    in_own_session(&mut command, None);
    let output = command.output()?;
    if WITH_DOCUMENT.contains(&output.status.code()) {
        return Ok(output.stdout);
    }
    Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
}

/// Runs a command such as `etcd-node image` or `restore` to completion and returns its stdout. The
/// child is killed if the calling thread exits, so it cannot overlap with a later attempt.
///
/// # Errors
/// The command cannot be run or fails. The message is its stderr; the kind is `Interrupted` if a
/// signal killed it.
pub fn tool(program: &Path, arguments: &[String]) -> io::Result<Vec<u8>> {
    tool_while(program, arguments, &|| Ok(()))
}

/// Collects a child's output, and kills the child as soon as `check` fails.
fn output_while(mut child: Child, check: &dyn Fn() -> io::Result<()>) -> io::Result<Output> {
    const CHECK_INTERVAL: Duration = Duration::from_millis(20);
    fn read(pipe: Option<impl io::Read>, _open: mpsc::SyncSender<()>) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        pipe.map(|mut pipe| pipe.read_to_end(&mut content)).transpose()?;
        Ok(content)
    }
    let (out, err, (open, closed)) =
        (child.stdout.take(), child.stderr.take(), mpsc::sync_channel(0));
    std::thread::scope(|scope| {
        let also_open = open.clone();
        let readers = [scope.spawn(|| read(out, open)), scope.spawn(|| read(err, also_open))];
        let mut checked = Ok(());
        while checked.is_ok()
            && closed.recv_timeout(CHECK_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout)
        {
            checked = check().or_else(|error| child.kill().and(Err(error)));
        }
        let status = child.wait()?;
        let [stdout, stderr] =
            readers.map(|it| it.join().unwrap_or_else(|it| std::panic::resume_unwind(it)));
        checked.and_then(|()| check())?;
        Ok(Output { status, stdout: stdout?, stderr: stderr? })
    })
}

/// Like [`tool`], but fails as soon as `check` does. It is called while the command runs, and after it.
pub fn tool_while(
    program: &Path,
    arguments: &[String],
    check: &dyn Fn() -> io::Result<()>,
) -> io::Result<Vec<u8>> {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().current_dir("/").stdin(Stdio::null());
    in_own_session(&mut command, None);
    end_with_parent(&mut command);
    let output =
        output_while(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?, check)?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let warning = String::from_utf8_lossy(&output.stderr);
    // A killed command is no evidence that its input is bad.
    let kind = output.status.signal().map_or(io::ErrorKind::Other, |_| io::ErrorKind::Interrupted);
    Err(io::Error::new(
        kind,
        match warning.trim() {
            "" => format!("{} {}: {}", program.display(), arguments.join(" "), output.status),
            warning => warning.to_owned(),
        },
    ))
}

/// Like [`tool`] for a long-running command: returns at once, and writes the child's output to the
/// file `output`.
pub fn spawn_tool(program: &Path, arguments: &[String], output: &Path) -> io::Result<Child> {
    spawn_tool_in(Path::new("/"), None, program, arguments, output)
}

/// Like [`spawn_tool`], in this working directory and as this account.
pub fn spawn_tool_in(
    directory: &Path,
    account: Option<Account>,
    program: &Path,
    arguments: &[String],
    output: &Path,
) -> io::Result<Child> {
    let output =
        OpenOptions::new().create(true).write(true).truncate(true).mode(0o640).open(output)?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .env(spec::UNSUPPORTED_ARCH, go_architecture())
        .current_dir(directory)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output);
    in_own_session(&mut command, account);
    end_with_parent(&mut command);
    command.spawn()
}

/// This machine's CPU as Go names it. On arm64, etcd before 3.5 prints not even its version unless
/// [`spec::UNSUPPORTED_ARCH`] has this value.
fn go_architecture() -> &'static str {
    match std::env::consts::ARCH {
        "aarch64" => "arm64",
        "loongarch64" => "loong64",
        "x86" => "386",
        "x86_64" => "amd64",
        same => same,
    }
}

/// `binary --version` with a piped stdout. `ETCD_DATA_DIR` is set to an unusable path in case the
/// binary ignores the flag and starts serving.
pub(crate) fn version_command(binary: &Path, account: Option<Account>) -> Command {
    let mut command = Command::new(binary);
    command
        .arg("--version")
        .env_clear()
        .env("ETCD_DATA_DIR", "/dev/null/none")
        .env(spec::UNSUPPORTED_ARCH, go_architecture())
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    in_own_session(&mut command, account.filter(|account| !account.is_own()));
    command
}

/// Returns the output of `binary --version`, then kills the process group.
///
/// # Errors
/// The binary cannot be started, or does not close its stdout within `limit`.
pub async fn version_text(
    binary: &Path,
    account: Option<Account>,
    limit: Duration,
) -> io::Result<String> {
    let mut command = tokio::process::Command::from(version_command(binary, account));
    let mut child = command.kill_on_drop(true).spawn()?;
    let group = child.id().and_then(|pid| i32::try_from(pid).ok());
    let mut text = String::new();
    let read = match child.stdout.take() {
        Some(out) => {
            let mut out = out.take(VERSION_BYTES_MAX);
            tokio::time::timeout(limit, out.read_to_string(&mut text)).await
        }
        None => Ok(Ok(0)),
    };
    if let Some(group) = group {
        // The child leads the group and has not been reaped, so the id cannot have been reused.
        killpg(Pid::from_raw(group), Signal::SIGKILL).unwrap_or_default();
    }
    drop(child.wait().await);
    match read {
        Ok(read) => read.map(|_| text),
        Err(_) => {
            Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response within {limit:?}")))
        }
    }
}

#[expect(
    unsafe_code,
    reason = "what ends a child with its parent can only be set between fork and exec"
)]
fn end_with_parent(command: &mut Command) {
    let parent = nix::unistd::getpid();
    let prepare = move || {
        nix::sys::prctl::set_pdeathsig(Signal::SIGKILL)?;
        // The parent may have exited before the signal was set up.
        if nix::unistd::getppid() == parent {
            Ok(())
        } else {
            Err(nix::errno::Errno::ECHILD.into())
        }
    };
    // SAFETY: between fork and exec the closure makes only system calls (prctl, getppid) and does not allocate.
    unsafe {
        command.pre_exec(prepare);
    }
}

#[expect(
    unsafe_code,
    reason = "session, signal mask and groups can only be set between fork and exec"
)]
fn in_own_session(command: &mut Command, account: Option<Account>) {
    let prepare = move || {
        nix::unistd::setsid()?;
        SigSet::empty().thread_set_mask()?;
        account.as_ref().map_or(Ok(()), Account::assume)
    };
    // SAFETY: between fork and exec the closure makes only system calls (setsid, sigprocmask,
    // setgroups, setgid, setuid) on values made before the fork; it does not allocate.
    unsafe {
        command.pre_exec(prepare);
    }
}
