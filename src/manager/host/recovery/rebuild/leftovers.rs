//! Removes the images and staged directories that a recovery did not install. Each attempt has its
//! own epoch and file names, so repeated failures would otherwise fill the data disk.

use std::{collections::BTreeSet, io, path::Path, sync::Arc, time::Duration};

use base::Epoch;
use control::{
    ControlState,
    recovery::{Phase, Recovery},
};
use disk::{Disk, RealDisk};
use lineage::{Choice, Fence, Hold};
use records::{Record, record_dir};
use spec::DataPaths;

use crate::{
    error::PathError,
    host::Host,
    recovery::{
        error::RecoveryError,
        rebuild::{PREPARED, RebuildPaths, import_cache},
    },
    storage::{
        scratch::{clear, clear_member},
        stock_member::log_position,
    },
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The suffixes of an image and of its drafts (docs/on-disk.md).
const IMAGE_SUFFIXES: [&str; 10] = [
    "",
    ".part",
    ".part.store",
    ".part.unfinished",
    ".part.v2",
    ".part.base",
    ".part.ttl",
    ".next",
    ".backup",
    import_cache::SUFFIX,
];

/// Cleans up once after each attempt that was aborted or left a node out, including those from before
/// the agent started. Never returns.
pub(crate) async fn remove_leftovers(host: &Arc<Host>) {
    let mut handled = BTreeSet::new();
    let mut states = host.control.watch();
    drop(states.wait_for(|it| it.recovery.is_some() || !it.recoveries.is_empty()).await);
    loop {
        tokio::time::sleep(INTERVAL).await;
        let state = host.control.state();
        // A task of an aborted attempt may still be writing.
        if !host.running_tasks.busy().is_empty() {
            continue;
        }
        for node in host.nodes().into_keys() {
            let missed = rejoined_after(&state, &node);
            for choice in abandoned(&state).chain(missed) {
                let key = (node.clone(), choice.lineage.epoch);
                let is_unused = || missed == Some(choice) || is_released(host, &node, choice);
                if handled.contains(&key) || !is_unused() {
                    continue;
                }
                if let Err(error) = remove_of_node(host, &node, choice.lineage.epoch).await {
                    tracing::warn!(node, "cannot remove the unused files of a recovery: {error}");
                }
                handled.insert(key);
            }
        }
    }
}

/// The choices that their own attempt aborted, and that no other attempt has adopted.
fn abandoned(state: &ControlState) -> impl Iterator<Item = &Choice> {
    let attempts = || state.recoveries.iter().chain(&state.recovery);
    let is_dropped = |it: &&Recovery| {
        it.phase == Phase::Aborted && it.chosen.as_ref().is_some_and(|chosen| !chosen.is_adopted)
    };
    let dropped = attempts().filter(is_dropped).filter_map(Recovery::choice);
    dropped.filter(move |choice| attempts().filter(|it| it.choice() == Some(*choice)).count() == 1)
}

/// The choice of the current generation, if its recovery left the node out and the node has since
/// become a voter. Until then, the image may be this host's only copy of the recovered data.
fn rejoined_after<'a>(state: &'a ControlState, node: &str) -> Option<&'a Choice> {
    let lineage = state.formed_lineage().filter(|_| state.recovery.is_none())?;
    let is_founder = lineage.initial_cluster.iter().any(|(name, _)| name == node);
    if is_founder || !lineage.joined.get(node)?.votes {
        return None;
    }
    let closed = state.recoveries.iter().filter(|it| it.phase == Phase::Closed);
    closed.filter_map(Recovery::choice).find(|choice| choice.lineage.epoch == lineage.epoch)
}

/// Whether the node's fence neither holds nor has opened this choice. The control state alone may
/// be out of date.
fn is_released(host: &Host, node: &str, choice: &Choice) -> bool {
    let Ok(dir) = record_dir(&host.settings.records, choice.lineage.cluster, node) else {
        return false;
    };
    let is_in_use = |fence: Fence| {
        fence.lineage == choice.lineage.epoch
            || matches!(fence.hold, Hold::Accepted(accepted) if accepted.choice == *choice)
    };
    let fence = Record::open_read_only(host.settings.disk.clone(), &dir).read::<Fence>();
    fence.is_ok_and(|fence| !fence.is_some_and(is_in_use))
}

pub(super) async fn remove_prepared(host: &Arc<Host>, node: &str) -> Result<(), RecoveryError> {
    match remove_of_node(host, node, PREPARED).await {
        // Nothing is prepared in such a directory.
        Err(RecoveryError::NotAllowed(_)) => Ok(()),
        result => result,
    }
}

async fn remove_of_node(host: &Arc<Host>, node: &str, epoch: Epoch) -> Result<(), RecoveryError> {
    let (host, node) = (host.clone(), node.to_owned());
    let removed = tokio::task::spawn_blocking(move || -> Result<(), RecoveryError> {
        if host.paths_of(&node).is_none() {
            return Ok(());
        }
        let rebuild = RebuildPaths::in_epoch(&host, &node, epoch)?;
        rebuild.is_allowed(&host)?;
        let in_use: Vec<DataPaths> =
            host.nodes().keys().filter_map(|name| host.paths_of(name)).collect();
        Ok(remove(&rebuild, &in_use).map_err(PathError::at(&rebuild.staged.data_dir))?)
    });
    removed.await?
}

/// Deletes one node's files. Keeps directories that a node uses or that may have served (R4).
fn remove(rebuild: &RebuildPaths, in_use: &[DataPaths]) -> io::Result<()> {
    for suffix in IMAGE_SUFFIXES {
        let mut file = rebuild.image.clone().into_os_string();
        file.push(suffix);
        if Path::new(&file).is_file() {
            RealDisk.remove_file(file.as_ref())?;
        }
    }
    let RebuildPaths { staged, verified, .. } = rebuild;
    let own = || [&staged.data_dir, verified].into_iter().chain(&staged.wal_dir);
    let mut used = in_use.iter().flat_map(|it| std::iter::once(&it.data_dir).chain(&it.wal_dir));
    if used.any(|used| own().any(|own| used.starts_with(own))) {
        return Err(io::Error::other("a node's directory has one of their names"));
    }
    let verified = clear_member(verified);
    if may_have_served(staged)? {
        return Err(io::Error::other("a server may have run on it; delete it if it is not needed"));
    }
    clear(staged).and(verified)
}

/// A restore writes term 1, and a member serves only after an election has raised it.
pub(super) fn may_have_served(staged: &DataPaths) -> io::Result<bool> {
    if !wal::exists(&RealDisk, &staged.log())? {
        return RealDisk.exists(&staged.data_dir.join("member"));
    }
    Ok(log_position(&RealDisk, staged).is_none_or(|log| log.term.get() > 1))
}

#[cfg(test)]
mod tests {
    use disk::Directory;
    use wal::{Wal, WalConfig};
    use wire::{raftpb::HardState, walpb};

    use super::*;

    /// The files of an attempt for epoch 2, whose staged WAL has reached `term`.
    fn staged(root: &Path, term: u64) -> RebuildPaths {
        let paths = DataPaths { data_dir: root.join("n1"), wal_dir: None };
        let rebuild = RebuildPaths::new(
            &paths,
            Directory::find(&paths.data_dir).unwrap(),
            None,
            Epoch::new(2),
        );
        let metadata = walpb::Metadata { node_id: 1, cluster_id: 2 };
        let config = WalConfig { background: false, ..WalConfig::default() };
        let mut log =
            Wal::create(Arc::new(RealDisk), &rebuild.staged.log(), metadata, config).unwrap();
        log.append(&[], Some(&HardState { term, vote: 0, commit: 0 }), true).unwrap();
        RealDisk.create_dir_all(&rebuild.verified.join("member")).unwrap();
        disk::replace(&RealDisk, &rebuild.image, b"image").unwrap();
        rebuild
    }

    fn names(root: &Path) -> Vec<String> {
        RealDisk.list(root).unwrap().into_iter().map(|item| item.name).collect()
    }

    #[test]
    fn leftovers_are_removed_unless_a_server_may_have_run_on_them_r4() {
        let root = tempfile::tempdir().unwrap();
        let rebuild = staged(root.path(), 1);
        remove(&rebuild, std::slice::from_ref(&rebuild.staged)).unwrap_err();
        assert!(rebuild.staged.log().exists(), "another node's directory");
        remove(&rebuild, std::slice::from_ref(&rebuild.paths)).unwrap();
        assert_eq!(names(root.path()), [""; 0]);
        remove(&staged(root.path(), 2), &[]).unwrap_err();
        assert_eq!(names(root.path()), ["n1.e2"]);
    }
}
