//! Verifies again the backups that an earlier build marked as damaged without evidence.

use std::collections::BTreeSet;

use backup::BackupId;
use control::BackupRecord;

use super::{dirs::BackupDirs, verify::verify_and_log};

/// Such backups in this host's directories. Each is tried once per start of the agent.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// None until the directories have been read.
    pending: Option<BTreeSet<BackupId>>,
}

impl Queue {
    /// Verifies the newest of them. The cluster's latest backup always goes first.
    pub(super) async fn step(&mut self, dirs: &BackupDirs, record: &BackupRecord) {
        let latest = record.taken.as_ref().map(|(taken, _)| &taken.id);
        let verified = record.verified.as_ref().map(|(id, _)| id);
        if !dirs.spec.verify || latest.is_none() || latest != verified {
            return;
        }
        if self.pending.is_none() {
            self.pending = inconclusive(dirs).await;
        }
        let Some(id) = self.pending.as_mut().and_then(BTreeSet::pop_last) else { return };
        // It may have been pruned since.
        if inconclusive(dirs).await.is_some_and(|now| !now.contains(&id)) {
            return;
        }
        verify_and_log(&dirs.cluster, id).await;
    }
}

/// None if a directory cannot be read now.
async fn inconclusive(dirs: &BackupDirs) -> Option<BTreeSet<BackupId>> {
    let mut all = BTreeSet::new();
    for store in &dirs.stores {
        let read = store.clone();
        all.extend(dirs.work(store.dir(), move || read.inconclusive()).await.ok()?);
    }
    Some(all)
}
