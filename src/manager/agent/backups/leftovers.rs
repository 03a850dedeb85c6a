//! Removes the temporary files of an interrupted backup or verification. They are not encrypted.

use std::{collections::BTreeSet, path::PathBuf};

use spec::BackupSpec;

use super::dirs::{BackupDirs, is_usable, scratch_among};
use crate::cluster::lane::LaneWork;

/// The scratch directories at the time of the last removal.
#[derive(Debug, Default)]
pub(super) struct Leftovers(BTreeSet<PathBuf>);

impl Leftovers {
    /// Acts in the first round, and whenever the directories have changed.
    pub(super) async fn remove(&mut self, dirs: &BackupDirs) {
        // The spec may have replaced a default directory while this agent was stopped.
        let defaults =
            scratch_among(&BackupSpec { scratch: None, ..dirs.spec.clone() }, &dirs.stores);
        let current: BTreeSet<_> = defaults.into_iter().chain([dirs.scratch.clone()]).collect();
        // A directory that has dropped out because of a fault may hang.
        if current == self.0 || !dirs.faults.is_empty() && current.is_subset(&self.0) {
            return;
        }
        let Some(_turn) = dirs.cluster.backups.lane.try_enter(LaneWork::Upkeep) else { return };
        for scratch in current.union(&self.0) {
            let there = BackupDirs { scratch: scratch.clone(), ..dirs.clone() };
            if is_usable(&dirs.cluster, scratch).await.is_ok()
                && let Err(error) = there.clear_temporary().await
            {
                tracing::warn!("cannot remove temporary files in {}: {error}", scratch.display());
            }
        }
        self.0 = current;
    }
}
