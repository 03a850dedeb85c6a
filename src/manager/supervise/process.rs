//! Queries about processes, mostly from `/proc`: identity, exit, owners of locks and ports, the OOM
//! counter, and whether a process's binary or CA bundles have been replaced since it started.

#[cfg(test)]
mod tests;

use std::{
    fs, io,
    net::IpAddr,
    os::{fd::OwnedFd, unix::fs::MetadataExt},
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    sys::{
        signal::{Signal, kill, killpg},
        socket::SockaddrStorage,
    },
    unistd::Pid,
};
use procfs::{
    Current as _, FromBufRead as _, FromRead as _, ProcessCGroups, Uptime, net::TcpState,
    process::Stat,
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use spec::Launch;
use tokio::io::{Interest, unix::AsyncFd};

/// Identifies a process even if its pid is reused later.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProcessId {
    pub pid: i32,
    /// Start time in clock ticks since boot.
    pub start_ticks: u64,
    /// The kernel's boot id, because ticks restart at each boot.
    pub boot: String,
}

impl ProcessId {
    /// Identifies the process that has this pid now.
    ///
    /// # Errors
    /// `NotFound` if there is none.
    pub fn of(pid: i32) -> io::Result<Self> {
        let stat = read_stat(pid)?;
        Ok(Self { pid, start_ticks: stat.starttime, boot: read_boot_id(Path::new("/"))? })
    }

    /// Whether the process is still running. A zombie counts as running until its last thread has
    /// exited.
    ///
    /// # Errors
    /// The state cannot be determined. Callers must not treat this as "no".
    pub fn is_alive(&self) -> io::Result<bool> {
        match read_stat(self.pid) {
            Ok(stat) if has_ended(&stat) => Ok(false),
            Ok(stat) if stat.starttime != self.start_ticks => Ok(false),
            Ok(_) => Ok(read_boot_id(Path::new("/"))? == self.boot || self.sees_this_boot()?),
            Err(error) if is_gone(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Compares the boot id as the process itself sees it. Under systemd-nspawn, services with a
    /// private `/proc` see a different id from the rest of the container, and either may have been
    /// recorded.
    fn sees_this_boot(&self) -> io::Result<bool> {
        match read_boot_id(Path::new(&format!("/proc/{}/root", self.pid))) {
            Ok(boot) => Ok(boot == self.boot),
            Err(error) if is_gone(&error) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Time since the process started, by the kernel's clock.
    #[must_use]
    pub fn uptime(&self) -> Option<Duration> {
        let start_ms =
            self.start_ticks.checked_mul(1000)?.checked_div(procfs::ticks_per_second())?;
        Uptime::current().ok()?.uptime_duration().checked_sub(Duration::from_millis(start_ms))
    }

    /// Sends a signal, unless the pid now belongs to another process.
    ///
    /// # Errors
    /// `NotFound` if the process has exited.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        if !self.is_alive()? {
            return Err(io::ErrorKind::NotFound.into());
        }
        kill(Pid::from_raw(self.pid), signal).map_err(io::Error::from)
    }

    /// Sends a signal to the process group that this process leads.
    pub(crate) fn signal_group(&self, signal: Signal) -> io::Result<()> {
        killpg(Pid::from_raw(self.pid), signal).map_err(io::Error::from)
    }
}

fn is_gone(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::NotFound
        || error.raw_os_error() == Some(nix::errno::Errno::ESRCH as i32)
}

fn read_boot_id(root: &Path) -> io::Result<String> {
    let text = fs::read_to_string(root.join("proc/sys/kernel/random/boot_id"))?;
    Ok(text.trim().to_owned())
}

/// The state is that of the main thread. Other threads that are still exiting keep the process's
/// locks and ports.
const fn has_ended(stat: &Stat) -> bool {
    matches!(stat.state, 'Z' | 'X') && stat.num_threads <= 1
}

/// Reads the file itself, so that [`is_gone`] sees the system's error.
fn read_stat(pid: i32) -> io::Result<Stat> {
    Stat::from_read(&*fs::read(format!("/proc/{pid}/stat"))?).map_err(io::Error::other)
}

/// A process that holds a lock or a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub pid: i32,
    pub command: String,
}

impl std::fmt::Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (pid {})", self.command, self.pid)
    }
}

/// The process that listens on a TCP port, if there is one and it is visible to this user.
#[must_use]
pub(crate) fn port_owner(port: u16) -> Option<Owner> {
    let all = [procfs::net::tcp(), procfs::net::tcp6()].into_iter().flatten().flatten();
    let listeners =
        all.filter(|it| it.state == TcpState::Listen && it.local_address.port() == port);
    let desired =
        Vec::from_iter(listeners.map(|it| PathBuf::from(format!("socket:[{}]", it.inode))));
    if desired.is_empty() {
        return None;
    }
    pids()
        .into_iter()
        .find(|pid| has_open(*pid, &|target, _| desired.iter().any(|w| w == target)))
        .map(|pid| Owner { pid, command: command_of(pid) })
}

/// The process that holds a lock on the data directory's lock file, WAL or database, if any.
#[must_use]
pub fn data_dir_owner(data_dir: &Path) -> Option<Owner> {
    let member = data_dir.join("member");
    let mut candidates = vec![member.join("lock"), member.join("snap/db")];
    if let Ok(items) = fs::read_dir(member.join("wal")) {
        candidates.extend(items.flatten().map(|item| item.path()));
    }
    // Compare inodes, not paths: a path may contain symlinks, or differ in the other process's
    // mount namespace.
    let identity = |meta: fs::Metadata| (meta.dev(), meta.ino());
    let files: Vec<(u64, u64)> =
        candidates.iter().filter_map(|path| fs::metadata(path).ok().map(identity)).collect();
    let table = fs::read_to_string("/proc/locks").ok()?;
    let locked = locked_inodes(&table);
    if !files.iter().any(|(_, inode)| locked.contains(inode)) {
        return None;
    }
    // /proc/locks has no pid for open file description locks, so look for a process that has the
    // file open.
    let is_candidate = |target: &Path, descriptor: &Path| {
        candidates.iter().any(|path| path.file_name() == target.file_name())
            && fs::metadata(descriptor).is_ok_and(|meta| files.contains(&identity(meta)))
    };
    pids()
        .into_iter()
        .find(|pid| has_open(*pid, &is_candidate))
        .map(|pid| Owner { pid, command: command_of(pid) })
}

/// Inodes with a write lock, from a table like /proc/locks. `procfs` rejects the whole table for one
/// odd line, which would hide the owner of a data directory.
fn locked_inodes(table: &str) -> Vec<u64> {
    let rows = table.lines().filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let at = fields.iter().position(|field| *field == "WRITE")?;
        fields.get(at + 2)?.rsplit_once(':')?.1.parse().ok()
    });
    rows.collect()
}

pub(crate) fn pids() -> Vec<i32> {
    let Ok(items) = fs::read_dir("/proc") else { return Vec::new() };
    items.flatten().filter_map(|item| item.file_name().to_str()?.parse().ok()).collect()
}

/// Whether a process has an open file for which `is_wanted(link target, descriptor path)` holds.
pub(crate) fn has_open(pid: i32, is_desired: &dyn Fn(&Path, &Path) -> bool) -> bool {
    let Ok(items) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    items.flatten().map(|item| item.path()).any(|descriptor| {
        fs::read_link(&descriptor).is_ok_and(|target| is_desired(&target, &descriptor))
    })
}

fn command_of(pid: i32) -> String {
    let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
    name.trim().to_owned()
}

/// The number of OOM kills in this process's cgroup or, failing that, on the machine.
#[must_use]
pub(crate) fn oom_kills() -> Option<u64> {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    oom_count_files(&cgroups)
        .iter()
        .filter_map(|path| fs::read_to_string(path).ok())
        .find_map(|text| oom_count(&text))
}

/// Files that may hold the counter, most specific first.
fn oom_count_files(cgroups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for group in ProcessCGroups::from_buf_read(cgroups.as_bytes()).into_iter().flatten() {
        let path = group.pathname.trim_start_matches('/');
        if group.controllers.is_empty() {
            files.push(Path::new("/sys/fs/cgroup").join(path).join("memory.events"));
        } else if group.controllers.iter().any(|name| name == "memory") {
            files.push(Path::new("/sys/fs/cgroup/memory").join(path).join("memory.oom_control"));
            files.push(PathBuf::from("/sys/fs/cgroup/memory/memory.oom_control"));
        }
    }
    files.push(PathBuf::from("/proc/vmstat"));
    files
}

fn oom_count(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

/// Whether `address` is a loopback, wildcard or interface address of this machine. A test bind
/// would prove nothing under `net.ipv4.ip_nonlocal_bind`, which is common with keepalived.
#[must_use]
pub fn is_local_address(address: IpAddr) -> bool {
    address.is_loopback()
        || address.is_unspecified()
        || nix::ifaddrs::getifaddrs().is_ok_and(|mut found| {
            found.any(|interface| interface.address.and_then(ip_of) == Some(address))
        })
}

fn ip_of(address: SockaddrStorage) -> Option<IpAddr> {
    let of_v4 = address.as_sockaddr_in().map(|it| IpAddr::V4(it.ip()));
    of_v4.or_else(|| address.as_sockaddr_in6().map(|it| IpAddr::V6(it.ip())))
}

/// Distinguishes a file from a replacement at the same path. The shim stamps the binary just before
/// it starts a node. `/proc/PID/exe` would not do, because for a script it names the interpreter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileStamp {
    device: u64,
    inode: u64,
    bytes: u64,
    /// Modification time in nanoseconds since 1970.
    modified_ns: i128,
}

impl FileStamp {
    /// Stamps the file at `path`, following symlinks. `None` if it is missing or inaccessible.
    #[must_use]
    pub fn of(path: &Path) -> Option<Self> {
        let meta = fs::metadata(path).ok()?;
        let modified_ns = i128::from(meta.mtime()) * 1_000_000_000 + i128::from(meta.mtime_nsec());
        Some(Self { device: meta.dev(), inode: meta.ino(), bytes: meta.len(), modified_ns })
    }

    /// Whether a different file is at `path` now. A missing file does not count, because nothing
    /// could be started from it.
    #[must_use]
    pub fn was_replaced(&self, path: &Path) -> bool {
        Self::of(path).is_some_and(|now| now != *self)
    }
}

/// The variables that name a node's CA bundles.
const BUNDLES: [&str; 2] = ["ETCD_PEER_TRUSTED_CA_FILE", "ETCD_TRUSTED_CA_FILE"];

/// Hexadecimal SHA-256 of the current content of a launch's CA bundles, which upstream etcd reads
/// only at startup. `None` without TLS, or if one is unreadable.
#[must_use]
pub fn bundles_digest(launch: &Launch) -> Option<String> {
    let mut hash = Sha256::new();
    let mut any = false;
    let files = BUNDLES.iter().filter_map(|name| launch.environment.get(*name));
    for file in files.filter(|file| !file.is_empty()) {
        let content = fs::read(file).ok()?;
        hash.update(u64::try_from(content.len()).unwrap_or(u64::MAX).to_be_bytes());
        hash.update(content);
        any = true;
    }
    any.then(|| base::hex(&hash.finalize()))
}

/// Poll interval on kernels without pidfd.
const POLL_WITHOUT_PIDFD: Duration = Duration::from_millis(100);

/// Waits for the exit of a process that need not be a child.
#[derive(Debug)]
pub(crate) struct ProcessWatch {
    process: ProcessId,
    pidfd: Option<AsyncFd<OwnedFd>>,
}

impl ProcessWatch {
    /// The process may already have exited.
    pub(crate) fn new(process: ProcessId) -> Self {
        let pidfd = open_pidfd(process.pid).ok();
        Self { process, pidfd }
    }

    /// Returns when the process has exited. Cancel-safe.
    pub(crate) async fn ended(&self) {
        // Checked after opening the pidfd, because the pid may have been reused before that.
        while self.process.is_alive().unwrap_or(true) {
            match &self.pidfd {
                Some(pidfd) => {
                    if pidfd.readable().await.is_ok() {
                        return;
                    }
                }
                None => tokio::time::sleep(POLL_WITHOUT_PIDFD).await,
            }
        }
    }
}

#[expect(unsafe_code, reason = "tokio's safe constructor is deprecated")]
fn open_pidfd(pid: i32) -> io::Result<AsyncFd<OwnedFd>> {
    let pid = rustix::process::Pid::from_raw(pid).ok_or(io::ErrorKind::InvalidInput)?;
    let pidfd = rustix::process::pidfd_open(pid, rustix::process::PidfdFlags::empty())?;
    // SAFETY: an OwnedFd is valid and open until it is dropped, and always names the same file.
    let watched = unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) };
    watched.map_err(Into::into)
}
