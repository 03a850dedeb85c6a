//! The only place that starts processes: a node under its shim, a shim under the agent, an agent
//! under the command line, an inspection of a stopped dir. Each gets a session of its own and a clean signal mask.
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
    process::{Child, Command, Stdio},
    time::Duration,
};

use nix::{
    sys::signal::{SigSet, Signal, killpg},
    unistd::{Gid, Pid, Uid, User},
};
use rustix::fs::getxattr;
use spec::Launch;
use tokio::io::AsyncReadExt;

/// Most that is read of what a program says of its version.
const VERSION_BYTES_MAX: u64 = 4096;

/// The account a node runs under.
#[derive(Debug, Clone)]
pub struct Account {
    /// User id.
    pub uid: Uid,
    /// Main group.
    pub gid: Gid,
    groups: Vec<Gid>,
}

impl Account {
    /// Looks a user up.
    ///
    /// # Errors
    /// If there is none of this name.
    pub fn find(name: &str) -> io::Result<Self> {
        let missing =
            || io::Error::new(io::ErrorKind::NotFound, format!("there is no user {name:?}"));
        let user = User::from_name(name)?.ok_or_else(missing)?;
        let name = std::ffi::CString::new(name).map_err(io::Error::other)?;
        let groups = nix::unistd::getgrouplist(&name, user.gid)?;
        Ok(Self { uid: user.uid, gid: user.gid, groups })
    }

    /// Whether this process already runs under it.
    #[must_use]
    pub fn is_own(&self) -> bool {
        Uid::effective() == self.uid
    }

    /// Whether it may read a file, by the modes of the file and of the folders on the way. Where a list of rights (ACL) says more, it
    /// may.
    ///
    /// # Errors
    /// The system's.
    pub fn may_read(&self, file: &Path) -> io::Result<bool> {
        if self.uid.is_root() {
            return Ok(true);
        }
        let file = file.canonicalize()?;
        for place in file.ancestors() {
            let found = fs::metadata(place)?;
            let shift = if found.uid() == self.uid.as_raw() {
                6
            } else if self.groups.iter().any(|group| group.as_raw() == found.gid()) {
                3
            } else {
                0
            };
            let wanted = if place == file { 0o4 } else { 0o1 };
            let has_list = getxattr(place, "system.posix_acl_access", &mut [0_u8; 0]);
            if (found.mode() >> shift) & wanted == 0 && has_list.is_err() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Gives it a file or folder; a link itself, never what it leads to.
    ///
    /// # Errors
    /// The system's.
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

/// Starts a node with exactly the environment of its launch; `output` gets what it says.
///
/// # Errors
/// If it cannot be started; the message names the program or the user.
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
        io::Error::new(error.kind(), format!("start {}: {error}", launch.binary.display()))
    })
}

/// Starts `etcd-manager` detached from this terminal and session, its output in `log`.
///
/// # Errors
/// If it cannot be started.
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
        io::Error::new(error.kind(), format!("start {}: {error}", manager.display()))
    })
}

/// Puts `etcd-manager` in the place of this process, which is one too, with the same arguments and output. Returns only why that
/// failed.
pub fn become_again(manager: &Path) -> io::Error {
    let error = Command::new(manager).args(std::env::args_os().skip(1)).exec();
    io::Error::new(error.kind(), format!("start {} again: {error}", manager.display()))
}

/// Starts an operator's hook with exactly this environment; `output` gets what it says. Its pid is its process group.
///
/// # Errors
/// If it cannot be started; the message names the program.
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
        io::Error::new(error.kind(), format!("start {}: {error}", program.display()))
    })
}

/// What `etcd-node inspect --json` says of a stopped dir. It changes nothing there (docs/inspect-json.md).
///
/// # Errors
/// If it cannot be run, or ends without a document.
pub fn inspect(inspector: &Path, data_dir: &Path, wal_dir: Option<&Path>) -> io::Result<Vec<u8>> {
    run_inspector(inspector, data_dir, wal_dir, &[])
}

/// Like [`inspect`], with the hash of the keys at a revision.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_with_hash(
    inspector: &Path,
    place: &spec::DataPlace,
    revision: i64,
) -> io::Result<Vec<u8>> {
    let options = ["--hash-at", &revision.to_string()];
    run_inspector(inspector, &place.data_dir, place.wal_dir.as_deref(), &options)
}

fn run_inspector(
    inspector: &Path,
    data_dir: &Path,
    wal_dir: Option<&Path>,
    options: &[&str],
) -> io::Result<Vec<u8>> {
    /// Exit statuses that come with a whole document: sound, damaged.
    const WITH_DOCUMENT: [Option<i32>; 2] = [Some(0), Some(4)];
    let mut command = Command::new(inspector);
    command.args(["inspect", "--json"]).args(options);
    if let Some(wal_dir) = wal_dir {
        command.arg("--wal-dir").arg(wal_dir);
    }
    command.arg(data_dir).env_clear().current_dir("/").stdin(Stdio::null());
    in_own_session(&mut command, None);
    let said = command.output()?;
    if WITH_DOCUMENT.contains(&said.status.code()) {
        return Ok(said.stdout);
    }
    Err(io::Error::other(String::from_utf8_lossy(&said.stderr).into_owned()))
}

/// Has the in-tree node do something to a stopped dir (`image`, `restore`), and returns what it says. It ends with the
/// thread that waits for it: nobody works beside the next try.
///
/// # Errors
/// If it cannot be run, or does not end well: with what it complains of.
pub fn tool(program: &Path, arguments: &[String]) -> io::Result<Vec<u8>> {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().current_dir("/").stdin(Stdio::null());
    in_own_session(&mut command, None);
    end_with_parent(&mut command);
    let said = command.output()?;
    if said.status.success() {
        return Ok(said.stdout);
    }
    let complaint = String::from_utf8_lossy(&said.stderr);
    // One that was killed has found nothing wrong.
    let kind = said.status.signal().map_or(io::ErrorKind::Other, |_| io::ErrorKind::Interrupted);
    Err(io::Error::new(
        kind,
        match complaint.trim() {
            "" => format!("{} {}: {}", program.display(), arguments.join(" "), said.status),
            complaint => complaint.to_owned(),
        },
    ))
}

/// The same for one that goes on: it ends with the thread that started it at the latest. `output` gets what it says.
///
/// # Errors
/// If it cannot be started.
pub fn spawn_tool(program: &Path, arguments: &[String], output: &Path) -> io::Result<Child> {
    let output =
        OpenOptions::new().create(true).write(true).truncate(true).mode(0o640).open(output)?;
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env_clear()
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output);
    in_own_session(&mut command, None);
    end_with_parent(&mut command);
    command.spawn()
}

/// What a program prints for `--version`, within `limit`; it and what it started are ended then. One that takes no
/// flags finds no data dir that it could use.
///
/// # Errors
/// If it cannot be started, or does not end in time.
pub async fn version_text(
    binary: &Path,
    account: Option<Account>,
    limit: Duration,
) -> io::Result<String> {
    let mut command = Command::new(binary);
    command
        .arg("--version")
        .env_clear()
        .env("ETCD_DATA_DIR", "/dev/null/none")
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null());
    in_own_session(&mut command, account.filter(|account| !account.is_own()));
    let mut command = tokio::process::Command::from(command);
    let mut child = command.kill_on_drop(true).spawn()?;
    let group = child.id().and_then(|pid| i32::try_from(pid).ok());
    let mut text = String::new();
    let said = match child.stdout.take() {
        Some(out) => {
            let mut out = out.take(VERSION_BYTES_MAX);
            tokio::time::timeout(limit, out.read_to_string(&mut text)).await
        }
        None => Ok(Ok(0)),
    };
    if let Some(group) = group {
        // It is its session's first process, and not waited for yet: the number is its own.
        killpg(Pid::from_raw(group), Signal::SIGKILL).unwrap_or_default();
    }
    drop(child.wait().await);
    match said {
        Ok(read) => read.map(|_| text),
        Err(_) => Err(io::Error::new(io::ErrorKind::TimedOut, format!("no answer in {limit:?}"))),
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
        // It may have ended before that was set.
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
