//! Verifies backups other than the latest: one that a newer backup overtook before its verification,
//! and those that an earlier build marked as damaged without evidence.

use std::collections::BTreeSet;

use backup::BackupId;
use control::BackupRecord;

use super::{dirs::BackupDirs, verify::verify_and_log};

/// Such backups in this host's directories. Each is tried once per start of the agent.
#[derive(Debug, Default)]
pub(super) struct Queue {
    /// The last backup that this agent's schedule took.
    pub(super) last_taken: Option<BackupId>,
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
        if let Some(id) = self.last_taken.take()
            && Some(&id.to_string()) != latest
            && is_untested(dirs, id).await
        {
            return verify_and_log(&dirs.cluster, id).await;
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

/// Whether this host has a copy without a verification result.
async fn is_untested(dirs: &BackupDirs, id: BackupId) -> bool {
    for store in &dirs.stores {
        if let Ok(Some(copy)) = dirs.on(store, move |it| it.find(id)).await
            && copy.verified.is_none()
            && copy.whole().is_some()
        {
            return true;
        }
    }
    false
}

/// None if a directory cannot be read now.
async fn inconclusive(dirs: &BackupDirs) -> Option<BTreeSet<BackupId>> {
    let mut all = BTreeSet::new();
    for store in &dirs.stores {
        all.extend(dirs.on(store, |it| it.inconclusive()).await.ok()?);
    }
    Some(all)
}
