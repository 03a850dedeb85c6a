//! Reads the resource use of processes, and of the block device that they write to, from the kernel.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::ErrorKind,
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result};
use nix::{
    errno::Errno,
    sys::stat::{major, minor},
    unistd::syncfs,
};

/// The unit of a block device's statistics, whatever its real sector size.
const SECTOR_BYTES: u64 = 512;
/// Longer than etcd's backend batch interval, so that a pending commit is written.
const SETTLE_PAUSE: Duration = Duration::from_millis(200);
/// Processes that write less than this during one pause are idle.
const IDLE_BYTES_MAX: u64 = 64 << 10;
const SETTLE_PAUSES_MAX: usize = 25;

/// The resources that the servers used for one load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Usage {
    /// User and system time.
    pub(crate) cpu: Duration,
    /// The same for the agents, if there are any.
    pub(crate) agent_cpu: Option<Duration>,
    /// Voluntary and involuntary context switches, except those of threads that exited.
    pub(crate) context_switches: u64,
    /// The processes' own `write_bytes`, which counts page cache as it becomes dirty.
    pub(crate) write_bytes: u64,
    /// Bytes that any process wrote to the device. `None` on a file system without one.
    pub(crate) device_bytes: Option<u64>,
}

/// Runs `work`, and returns what the processes used meanwhile. Their data is in `directory`.
///
/// The written bytes exclude earlier writes, such as the preallocation of the WAL, and include
/// those that `work` left pending.
pub(crate) async fn during<T>(
    pids: &[u32],
    agents: &[u32],
    directory: &Path,
    work: impl Future<Output = Result<T>>,
) -> Result<(T, Usage)> {
    let cpu = |pids: &[u32]| pids.iter().copied().map(cpu_time).sum::<Result<Duration>>();
    let written_before = settle(pids, directory).await?;
    let device_before = device_bytes(directory)?;
    let (switches_before, cpu_before, agents_before) =
        (context_switches(pids)?, cpu(pids)?, cpu(agents)?);
    let result = work.await?;
    let (cpu_after, agents_after, switches_after) =
        (cpu(pids)?, cpu(agents)?, context_switches(pids)?);
    let written_after = settle(pids, directory).await?;
    let device_after = device_bytes(directory)?;
    let added = |(thread, count): (&u32, &u64)| count - switches_before.get(thread).unwrap_or(&0);
    let usage = Usage {
        cpu: cpu_after - cpu_before,
        agent_cpu: (!agents.is_empty()).then(|| agents_after - agents_before),
        context_switches: switches_after.iter().map(added).sum(),
        write_bytes: written_after - written_before,
        device_bytes: device_after.zip(device_before).map(|(after, before)| after - before),
    };
    Ok((result, usage))
}

/// Waits until the processes stop writing, and syncs the file system. Returns their `write_bytes`.
async fn settle(pids: &[u32], directory: &Path) -> Result<u64> {
    let total = || {
        let each = pids.iter().map(|pid| field(&format!("/proc/{pid}/io"), "write_bytes"));
        each.sum::<Result<u64>>()
    };
    let mut written = total()?;
    for _ in 0..SETTLE_PAUSES_MAX {
        tokio::time::sleep(SETTLE_PAUSE).await;
        syncfs(File::open(directory)?)?;
        let before = std::mem::replace(&mut written, total()?);
        if written - before < IDLE_BYTES_MAX {
            break;
        }
    }
    Ok(written)
}

/// The bytes written since boot to the device that holds `directory`.
fn device_bytes(directory: &Path) -> Result<Option<u64>> {
    let device = fs::metadata(directory)?.dev();
    let path = format!("/sys/dev/block/{}:{}/stat", major(device), minor(device));
    let statistics = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => read.context(path)?,
    };
    let sectors: u64 = statistics.split_whitespace().nth(6).context("sectors written")?.parse()?;
    Ok(Some(sectors * SECTOR_BYTES))
}

/// The context switches of each running thread, by its ID.
fn context_switches(pids: &[u32]) -> Result<BTreeMap<u32, u64>> {
    let mut threads = BTreeMap::new();
    for pid in pids {
        for entry in fs::read_dir(format!("/proc/{pid}/task"))? {
            let thread: u32 = entry?.file_name().to_string_lossy().parse()?;
            let status = format!("/proc/{pid}/task/{thread}/status");
            let kinds = ["voluntary_ctxt_switches", "nonvoluntary_ctxt_switches"];
            // The thread may have exited since it was listed.
            if let Ok(count) = kinds.iter().map(|kind| field(&status, kind)).sum::<Result<u64>>() {
                threads.insert(thread, count);
            }
        }
    }
    Ok(threads)
}

/// User and system time of a process. `/proc/PID/stat` would round it to 10 ms.
#[expect(unsafe_code, reason = "the enabled features of nix do not wrap the CPU clocks")]
pub(crate) fn cpu_time(pid: u32) -> Result<Duration> {
    let (pid, mut clock) = (i32::try_from(pid)?, 0);
    // SAFETY: the pointer refers to a local variable.
    let error = unsafe { libc::clock_getcpuclockid(pid, &raw mut clock) };
    anyhow::ensure!(error == 0, "the CPU clock of process {pid}: {}", Errno::from_raw(error));
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer refers to a local variable.
    Errno::result(unsafe { libc::clock_gettime(clock, &raw mut time) })?;
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}

/// Resident set of a process, in bytes. It includes mapped files, such as etcd's backend.
pub(crate) fn rss_bytes(pid: u32) -> Result<u64> {
    memory(pid, "VmRSS")
}

/// The part of the resident set that no file backs, in bytes.
pub(crate) fn anonymous_bytes(pid: u32) -> Result<u64> {
    memory(pid, "RssAnon")
}

/// Peak resident set of a process since its start or [`reset_peak`], in bytes.
pub(crate) fn peak_bytes(pid: u32) -> Result<u64> {
    memory(pid, "VmHWM")
}

/// Lowers the peak resident set of a process to the current one.
#[expect(clippy::disallowed_methods, reason = "a command to the kernel needs no sync")]
pub(crate) fn reset_peak(pid: u32) -> Result<()> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5").context("reset the peak RSS")
}

/// User and system time of the descendants that a process has reaped.
pub(crate) fn children_cpu_time(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit_once(')').context("a process name")?.1.split_whitespace();
    // These are `cutime` and `cstime`, in hundredths of a second.
    let ticks: u64 = fields.skip(13).take(2).map(str::parse::<u64>).sum::<Result<_, _>>()?;
    Ok(Duration::from_millis(ticks * 10))
}

fn memory(pid: u32, name: &str) -> Result<u64> {
    Ok(field(&format!("/proc/{pid}/status"), name)? * 1024)
}

/// The number in the line `name: number` of a file.
fn field(path: &str, name: &str) -> Result<u64> {
    let text = fs::read_to_string(path).with_context(|| format!("read {path}"))?;
    let rest = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = rest.and_then(|rest| rest.split_whitespace().next());
    Ok(number.with_context(|| format!("{path} has no {name}"))?.parse()?)
}
