//! Checks the mounts, free space and inodes of each file system that the cluster uses, and the sync
//! latency of those that hold a WAL.

use std::{
    collections::BTreeSet,
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::Path,
    time::Duration,
};

use base::{Clock, shown_bytes};
use nix::{
    fcntl::OFlag,
    sys::statfs::{TMPFS_MAGIC, statfs},
};

use super::{Check, Finding, Subject};

/// Below this, a WAL cannot allocate its next 64 MiB segments.
const FREE_MIN: u64 = 128 << 20;
const FREE_LOW: u64 = 512 << 20;
const INODES_MIN: u64 = 100;
/// etcd's documentation recommends that WAL syncs take less than this.
const SYNC_SLOW: Duration = Duration::from_millis(10);
const SAMPLES_MAX: usize = 15;
/// No further sample is taken after this time.
const SAMPLING_MAX: Duration = Duration::from_secs(2);

pub(super) fn check(subject: &Subject) -> Vec<Finding> {
    let logs = subject.nodes().map(|node| node.wal_dir.as_ref().unwrap_or(&node.data_dir));
    let others = subject.nodes().map(|node| &node.data_dir).chain(&subject.state_dir);
    let others = others.chain(subject.backup_dirs());
    let others = others.chain(subject.spec.iter().map(|spec| &spec.log.dir));
    let (mut findings, mut devices) = (read_only(subject), BTreeSet::new());
    for (dir, has_wal) in logs.map(|dir| (dir, true)).chain(others.map(|dir| (dir, false))) {
        let measured = existing(dir).and_then(|(found, device)| {
            Ok((found, devices.insert(device), subject.disk.free_bytes(found)?))
        });
        match measured {
            Ok((_, false, _)) => {}
            Ok((found, true, free)) => {
                findings.push(space(dir, free));
                let scarce = subject.disk.scarce_inodes(found);
                findings.extend(scarce.map(|free| inodes(dir, free)));
                let can_measure = has_wal && scarce != Some(0) && !is_read_only(found);
                findings.extend(can_measure.then(|| durability(dir, found, &*subject.clock)));
            }
            Err(error) => findings.push(not_measured("free space", dir, &error)),
        }
    }
    findings.extend(subject.nodes().filter_map(|node| changed_mount(subject, node)));
    findings
}

/// Tests each directory, because one file system can be mounted both ways.
fn read_only(subject: &Subject) -> Vec<Finding> {
    let of_nodes = subject.nodes().flat_map(|node| node.wal_dir.iter().chain([&node.data_dir]));
    let dirs = of_nodes.chain(&subject.state_dir).filter(|dir| is_read_only(dir));
    let dirs = Vec::from_iter(dirs.map(|dir| dir.display().to_string()));
    if dirs.is_empty() {
        return Vec::new();
    }
    let text = format!("cannot write to {}: the file system is read-only", dirs.join(", "));
    let remedy = "look for disk errors with `dmesg`. Repair the file system, mount it read-write, then run `service etcd start`";
    vec![Finding::problem(Check::Disks, text, remedy)]
}

/// Tries to write, because ext4 can refuse writes after an error without changing its mount flags.
fn is_read_only(dir: &Path) -> bool {
    let created = existing(dir).and_then(|(found, _)| unnamed_file(found));
    created.is_err_and(|error| error.kind() == io::ErrorKind::ReadOnlyFilesystem)
}

fn changed_mount(subject: &Subject, node: &spec::NodeSpec) -> Option<Finding> {
    let change = host::changed_mount(&*subject.disk, subject.state_dir.as_ref()?, node)?;
    let text = format!("the mounts have changed since {} last ran: {change}", node.name);
    let remedy = "restore the mounts. If the disk was replaced, follow `etcd-manager status`";
    Some(Finding::warning(Check::Disks, text, remedy))
}

/// The directory, or its closest ancestor that exists, and the ID of its file system.
fn existing(dir: &Path) -> io::Result<(&Path, u64)> {
    for path in dir.ancestors() {
        match fs::metadata(path) {
            Ok(found) => return Ok((path, found.dev())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

fn not_measured(quantity: &str, dir: &Path, error: &io::Error) -> Finding {
    let text = format!("cannot measure the {quantity} of {}: {error}", dir.display());
    let remedy = match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "run `doctor` as a user who may write there, such as root"
        }
        _ => "check the file system with another tool, such as df or fio",
    };
    Finding::not_checked(Check::Disks, text, remedy)
}

fn space(dir: &Path, free: u64) -> Finding {
    let text = format!("the file system of {} has {} free", dir.display(), shown_bytes(free));
    let remedy =
        "free space or enlarge the file system; `etcd-manager archives list` shows old data";
    match free {
        ..FREE_MIN => Finding::problem(Check::Disks, text, remedy),
        FREE_MIN..FREE_LOW => Finding::warning(Check::Disks, text, remedy),
        _ => Finding::passed(Check::Disks, text),
    }
}

fn inodes(dir: &Path, free: u64) -> Finding {
    let text =
        format!("the file system of {} is running out of inodes: {free} free", dir.display());
    let remedy = "delete files that you do not need; `du --inodes -x` shows where they are";
    if free < INODES_MIN {
        Finding::problem(Check::Disks, text, remedy)
    } else {
        Finding::warning(Check::Disks, text, remedy)
    }
}

fn durability(dir: &Path, found: &Path, clock: &dyn Clock) -> Finding {
    if statfs(found).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC) {
        let text = format!("{} is on tmpfs, so a reboot loses its data", dir.display());
        return Finding::warning(Check::Disks, text, "move `data-dir` and `wal-dir` to a disk");
    }
    match unnamed_file(found).and_then(|file| median_sync(file, clock)) {
        Ok(median) => latency(dir, median),
        Err(error) => not_measured("sync latency", dir, &error),
    }
}

fn latency(dir: &Path, median: Duration) -> Finding {
    let ms = median.as_secs_f64() * 1000.0;
    let text = format!("a sync on the file system of {} takes {ms:.1} ms (median)", dir.display());
    if median <= SYNC_SLOW {
        return Finding::passed(Check::Disks, text);
    }
    let remedy =
        format!("put `wal-dir` on a faster or dedicated disk that syncs within {SYNC_SLOW:?}");
    Finding::warning(Check::Disks, text, remedy)
}

/// Creates a file without a directory entry, because an entry would make an empty data directory
/// look used.
fn unnamed_file(dir: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).mode(0o600).custom_flags(OFlag::O_TMPFILE.bits()).open(dir)
}

fn median_sync(mut file: File, clock: &dyn Clock) -> io::Result<Duration> {
    let mut samples: Vec<Duration> = Vec::new();
    while samples.len() < SAMPLES_MAX && samples.iter().sum::<Duration>() < SAMPLING_MAX {
        file.write_all(&[1; 4096])?;
        let started = clock.now();
        file.sync_data()?;
        samples.push(clock.now().saturating_duration_since(started));
    }
    samples.sort_unstable();
    Ok(samples[samples.len() / 2])
}

#[cfg(test)]
mod tests {
    use super::{super::CheckStatus, *};

    #[test]
    fn low_space_and_slow_syncs_are_reported() {
        let dir = Path::new("/d");
        let results = [1 << 20, 200 << 20, 1 << 30].map(|free| space(dir, free).result);
        assert_eq!(results, [CheckStatus::Problem, CheckStatus::Warning, CheckStatus::Passed]);
        let results = [2, 40].map(|ms| latency(dir, Duration::from_millis(ms)).result);
        assert_eq!(results, [CheckStatus::Passed, CheckStatus::Warning]);
    }
}
