//! Keeps a ballast file on each disk that this host's nodes and agent write to. When a disk fills
//! up, the file is deleted, so that the nodes can continue or restart while the operator frees
//! space.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::shown_bytes;
use control::Entry;
use disk::{Directory, Disk, Open};
use spec::ClusterSpec;
use supervise::Phase;
use tokio::time::{Duration, Instant};

use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
};

/// The interval between disk checks.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A disk with less free space counts as full, because the next WAL segment would not fit.
const FULL: u64 = 64 << 20;
/// The pause after a ballast file could not be created.
const RETRY: Duration = Duration::from_secs(60);
const NAME: &str = "ballast";
/// The file in the state directory that lists the ballast files.
const KNOWN: &str = "ballasts";

/// The action for one disk's ballast file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Keep,
    Make,
    /// The disk is full.
    GiveUp,
    /// The file has the wrong size.
    Remove,
    /// There is not enough space to create it.
    Wait,
}

/// `there` is the size of the existing file, or 0 if there is none.
fn next_step(free: u64, there: u64, desired: u64) -> Step {
    match there {
        0 if desired == 0 => Step::Keep,
        // With less space, the new file would soon be deleted again.
        0 if free < desired.saturating_mul(2).saturating_add(FULL) => Step::Wait,
        0 => Step::Make,
        _ if free < FULL => Step::GiveUp,
        _ if there != desired => Step::Remove,
        _ => Step::Keep,
    }
}

/// The result of checking all disks.
#[derive(Debug, Default)]
struct Found {
    /// One event text for each disk that was full.
    abandoned: Vec<String>,
    /// One warning for each disk without a ballast file, or with few inodes.
    missing: Vec<String>,
    /// Whether creating or removing a file failed.
    has_failed: bool,
}

/// Checks all disks.
#[derive(Debug, Default)]
pub(crate) struct Ballast {
    /// When a ballast file could last not be created.
    failed: Option<Instant>,
}

impl Periodic for Ballast {
    const NAME: &'static str = "ballast";
    const PERIOD: Duration = POLL_INTERVAL;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let Ok(spec) = cluster.spec() else { return Round::Skipped };
        let may_make = self.failed.is_none_or(|at| at.elapsed() > RETRY);
        let shared = cluster.clone();
        let check = move || check_disks(&shared, spec.as_deref(), may_make);
        let found = tokio::task::spawn_blocking(check).await;
        let found = match found {
            Ok(Ok(found)) => found,
            Ok(Err(error)) => Found { missing: vec![error.to_string()], ..Found::default() },
            Err(_ending) => return Round::Skipped,
        };
        if may_make {
            self.failed = found.has_failed.then(Instant::now);
        }
        for text in found.abandoned {
            tracing::warn!("{text}");
            start_again(cluster).await;
            let (node, restarts, ended_run) = (String::new(), 0, None);
            let committed =
                cluster.control.commit(Entry::Event { node, text, restarts, ended_run });
            if let Err(error) = committed.await {
                tracing::warn!("cannot record an event: {}", base::ErrorChain(&error));
            }
        }
        let warning = (!found.missing.is_empty()).then(|| found.missing.join("; "));
        // Keep the last attempt's warning until the next attempt.
        if may_make || warning.is_some() { warning.into() } else { Round::Skipped }
    }
}

/// Restarts nodes that are backing off, because they may have failed for lack of space.
async fn start_again(cluster: &AgentContext) {
    for (name, node) in cluster.host.nodes() {
        let is_waiting = matches!(node.state.borrow().phase, Phase::BackingOff { .. });
        if is_waiting && let Err(reason) = node.supervisor.retry_now().await {
            tracing::warn!(node = name, "cannot restart the node immediately: {reason}");
        }
    }
}

fn check_disks(
    cluster: &AgentContext,
    spec: Option<&ClusterSpec>,
    may_make: bool,
) -> io::Result<Found> {
    let settings = &cluster.host.settings;
    let disk = &*settings.disk;
    let size = spec.map_or(0, |spec| spec.space.ballast);
    let record = settings.state_dir.join(KNOWN);
    let content = disk::read_checked(disk, &record).map_err(io::Error::other)?;
    let known: Option<BTreeSet<PathBuf>> =
        content.map(|content| serde_json::from_slice(&content)).transpose()?;
    let known = known.unwrap_or_default();
    let mut found = Found::default();
    // Release ballast first: on a full disk, the list below cannot be written either.
    for file in &known {
        let size = size_of(disk, file);
        drop(size.and_then(|size| tend(disk, file, size, false, &mut found)));
    }
    let desired: BTreeMap<PathBuf, u64> = match spec {
        Some(spec) if size > 0 => paths(cluster, spec)?.map(|path| (path, size)).collect(),
        _ => BTreeMap::new(),
    };
    let all: BTreeSet<PathBuf> = known.iter().chain(desired.keys()).cloned().collect();
    if all != known {
        disk::replace_checked(disk, &record, &serde_json::to_vec(&all)?)?;
    }
    let mut kept = BTreeSet::new();
    for file in all {
        let size = desired.get(&file).copied().unwrap_or(0);
        // One failing disk must not affect the others.
        let tended = tend(disk, &file, size, may_make, &mut found);
        if let Err(error) = &tended {
            found.missing.push(format!("ballast file {}: {error}", file.display()));
            found.has_failed = true;
        }
        if size > 0 || tended.is_err() || disk.exists(&file)? {
            kept.insert(file);
        }
    }
    if kept != known {
        disk::replace_checked(disk, &record, &serde_json::to_vec(&kept)?)?;
    }
    Ok(found)
}

/// The ballast paths: one on each disk that is written to.
fn paths(cluster: &AgentContext, spec: &ClusterSpec) -> io::Result<impl Iterator<Item = PathBuf>> {
    let settings = &cluster.host.settings;
    let mut disks =
        BTreeMap::from([(fs::metadata(&settings.state_dir)?.dev(), settings.state_dir.join(NAME))]);
    let nodes = spec.nodes.iter().filter(|node| cluster.host.keeps(&node.name));
    let dirs = nodes.flat_map(|node| [Some(&node.data_dir), node.wal_dir.as_ref()]);
    for dir in dirs.flatten().chain([&settings.records]) {
        // A directory that does not exist yet is picked up later.
        let Ok(found) = fs::metadata(dir) else { continue };
        if let std::collections::btree_map::Entry::Vacant(disk) = disks.entry(found.dev()) {
            // Skip a directory that cannot be inspected, so that the others still get a ballast
            // file.
            let Ok(dir) = Directory::find(dir) else { continue };
            disk.insert(dir.alongside(NAME));
        }
    }
    Ok(disks.into_values())
}

/// The file's size, or 0 if it does not exist.
fn size_of(disk: &dyn Disk, file: &Path) -> io::Result<u64> {
    match disk.open(file, Open::Read) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        // A newly created file may still be empty.
        there => Ok(there?.len()?.max(1)),
    }
}

fn tend(
    disk: &dyn Disk,
    file: &Path,
    size: u64,
    may_make: bool,
    found: &mut Found,
) -> io::Result<()> {
    let dir = file.parent().unwrap_or(file);
    let free = match disk.free_bytes(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        free => free?,
    };
    let there = size_of(disk, file)?;
    let path = dir.display();
    let mut step = next_step(free, there, size);
    if let Some(inodes) = disk.scarce_inodes(dir) {
        let warning = format!(
            "the disk of {path} is running out of inodes. Delete files that you do not need (docs/changes/disks.md)"
        );
        found.missing.retain(|earlier| *earlier != warning);
        found.missing.push(warning);
        // One free inode is enough to replace files one after another.
        step = if inodes == 0 && there > 0 {
            Step::GiveUp
        } else if step == Step::Make {
            Step::Keep
        } else {
            step
        };
    }
    match step {
        Step::Keep => {}
        Step::Wait => found.missing.push(format!(
            "the disk of {path} has only {} free, too little for a ballast file of {}. Free disk space (docs/changes/disks.md)",
            shown_bytes(free),
            shown_bytes(size)
        )),
        Step::Make if !may_make => {}
        Step::Make => {
            let made = disk.open(file, Open::CreateNew)?.reserve(size);
            if let Err(error) = made {
                disk.remove_file(file)?;
                return Err(error);
            }
        }
        Step::Remove => disk.remove_file(file)?,
        Step::GiveUp => {
            disk.remove_file(file)?;
            let there = shown_bytes(there);
            found.abandoned.push(format!(
                "the disk of {path} is full: deleted its ballast file of {there}. Free disk space before it fills up again"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn the_ballast_is_deleted_on_a_full_disk_and_recreated_when_space_is_free() {
        let desired = 256 * MIB;
        for (free, there, step) in [
            (1000, 0, Step::Make),
            (1000, 256, Step::Keep),
            (63, 256, Step::GiveUp),
            (319, 0, Step::Wait),
            (575, 0, Step::Wait),
            (576, 0, Step::Make),
            (1000, 100, Step::Remove),
        ] {
            let evaluated = next_step(free * MIB, there * MIB, desired);
            assert_eq!(evaluated, step, "{free} MiB free, {there} MiB there");
        }
        assert_eq!(next_step(MIB, 0, 0), Step::Keep, "no ballast is configured");
        assert_eq!(next_step(1000 * MIB, 5 * MIB, 0), Step::Remove);
    }

    #[test]
    fn the_ballast_allocates_and_releases_disk_space() {
        let dir = tempfile::tempdir().unwrap();
        let (file, mut found) = (dir.path().join(NAME), Found::default());
        tend(&disk::RealDisk, &file, MIB, true, &mut found).unwrap();
        let taken = disk::RealDisk.open(&file, Open::Read).unwrap();
        assert_eq!((taken.len().unwrap(), taken.allocated_bytes().unwrap()), (MIB, MIB));
        tend(&disk::RealDisk, &file, 0, true, &mut found).unwrap();
        assert!(!file.exists());
        assert!(found.abandoned.is_empty() && found.missing.is_empty(), "{found:?}");
    }
}
