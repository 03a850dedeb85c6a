//! Derives connection limits from the machine: all file descriptors except 150, as in etcd, and
//! half of the memory.

use std::{
    fs,
    path::{Path, PathBuf},
};

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::Limits;

/// Descriptors withheld from clients, as many as in etcd. They serve files, outgoing peer
/// connections, [`PEERS`] and [`METRICS`].
const RESERVED: u64 = 150;
/// Slots for peer connections that clients cannot evict. Further peer connections share the
/// clients' pool.
pub const PEERS: Limits = Limits { connections: 32, bytes: usize::MAX };
/// For `--listen-metrics-urls`.
pub const METRICS: Limits = Limits { connections: 16, bytes: 64 * 1024 * 1024 };

/// The minimum memory for clients, also used if the machine's memory is unknown.
const BYTES_MIN: usize = 256 * 1024 * 1024;
/// Client memory required per admitted connection, because connection buffers are not charged.
const CONNECTION_BYTES: usize = 128 * 1024;
/// Minimum number of connections to the leader for each of the two kinds of forwarded lease
/// request. This many are covered by [`RESERVED`].
pub const LEASE_REQUESTS_MIN: usize = 16;
const LEASE_REQUESTS_MAX: usize = 512;

/// How descriptors and memory are divided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Shares {
    pub clients: Limits,
    /// Connections to the leader for each kind of forwarded lease request.
    pub lease_requests: usize,
}

/// The open file limit leaves no descriptors for clients.
#[derive(Debug, thiserror::Error)]
#[error(
    "file descriptor limit[{0}] of etcd process is too low, and should be set higher than [{RESERVED}] to ensure internal usage"
)]
pub struct TooFewDescriptors(u64);

/// Computes the shares. `given` overrides the memory for clients, in bytes. Raises the soft open
/// file limit to the hard limit, as Go's runtime does.
///
/// # Errors
/// If no descriptor is left for clients.
pub fn shares_of_machine(given: Option<usize>) -> Result<Shares, TooFewDescriptors> {
    let half = || memory_bytes(|path| fs::read_to_string(path).ok()).unwrap_or(0) / 2;
    shares(raise_open_files(), given.unwrap_or_else(|| half().max(BYTES_MIN)))
}

fn shares(open_files: u64, bytes: usize) -> Result<Shares, TooFewDescriptors> {
    let left = open_files.checked_sub(RESERVED).filter(|left| *left > 0);
    let left = usize::try_from(left.ok_or(TooFewDescriptors(open_files))?).unwrap_or(usize::MAX);
    let lease_requests = (left / 64).clamp(LEASE_REQUESTS_MIN, LEASE_REQUESTS_MAX);
    let left = left - 2 * (lease_requests - LEASE_REQUESTS_MIN);
    let clients = Limits { connections: left.min(bytes / CONNECTION_BYTES), bytes };
    Ok(Shares { clients, lease_requests })
}

/// Raises the soft open file limit if possible, and returns the resulting limit.
fn raise_open_files() -> u64 {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return u64::MAX };
    let is_raised = soft < hard && setrlimit(Resource::RLIMIT_NOFILE, hard, hard).is_ok();
    if is_raised { hard } else { soft }
}

/// Returns the machine's memory or the lowest memory limit of this process's cgroups, whichever is
/// smaller. `procfs` would fail on a `meminfo` without some other fields, as sandboxes emulate it.
fn memory_bytes(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let total_kib = total.and_then(|rest| rest.split_whitespace().next()?.parse::<usize>().ok());
    let cgroups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
    // Without a limit, the file contains `max` or a huge number.
    let limits = limit_files(&cgroups).into_iter().filter_map(|it| read(&it)?.trim().parse().ok());
    limits.chain(total_kib.map(|kib| kib.saturating_mul(1024))).min()
}

/// Lists the memory limit files of the given cgroups and their ancestors, for cgroup v1 and v2.
fn limit_files(cgroups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in cgroups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (root, file) = if controllers.is_empty() {
            ("/sys/fs/cgroup", "memory.max")
        } else if controllers.split(',').any(|name| name == "memory") {
            ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
        } else {
            continue;
        };
        let groups = Path::new(group.trim_start_matches('/')).ancestors();
        files.extend(groups.map(|group| Path::new(root).join(group).join(file)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: usize = 1 << 30;

    #[test]
    fn clients_get_the_descriptors_that_are_left_and_that_memory_suffices_for() {
        let of = |open_files, bytes| {
            let shares = shares(open_files, bytes).unwrap();
            (shares.clients.connections, shares.lease_requests)
        };
        assert_eq!(of(151, GIB), (1, 16));
        assert_eq!(of(1024, GIB), (874, 16));
        assert_eq!(of(65_536, 16 * GIB), (64_394, 512));
        assert_eq!(of(u64::MAX, GIB), (8192, 512));
        assert!(shares(150, GIB).unwrap_err().to_string().contains("limit[150]"));
    }

    #[test]
    fn the_lowest_limit_of_memory_counts() {
        let memory = |files: &[(&str, &str)]| {
            let meminfo = [("/proc/meminfo", "MemTotal:        8388608 kB\nMemFree: 1 kB\n")];
            memory_bytes(|path| {
                let found = files.iter().chain(&meminfo).find(|(name, _)| Path::new(name) == path);
                found.map(|(_, text)| (*text).to_owned())
            })
        };
        assert_eq!(memory(&[]), Some(8 * GIB));
        let version_2 = [
            ("/proc/self/cgroup", "0::/system.slice/etcd.service\n"),
            ("/sys/fs/cgroup/system.slice/etcd.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/system.slice/memory.max", "2147483648\n"),
        ];
        assert_eq!(memory(&version_2), Some(2 * GIB));
        let container = [
            ("/proc/self/cgroup", "5:cpu:/a\n4:memory:/docker/1\n"),
            ("/sys/fs/cgroup/memory/memory.limit_in_bytes", "1073741824\n"),
        ];
        assert_eq!(memory(&container), Some(GIB));
        assert_eq!(memory_bytes(|_| None), None);
    }
}
