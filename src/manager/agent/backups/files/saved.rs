//! Keeps the reconciler's [`Saved`] state in the state directory, one file for each part.

use std::{collections::BTreeMap, path::PathBuf};

use backup::{
    BackupId,
    reconcile::{LostHistory, Saved},
};

use crate::{backups::deltas::saved::Saved as File, cluster::AgentContext};

const EVENTS: File<Vec<String>> = File::named("backups-events");
const LOST: File<Vec<LostHistory>> = File::named("history-lost");
const TRIMMED: File<BTreeMap<PathBuf, BackupId>> = File::named("recorder-trimmed");
const STAGED: File<BTreeMap<PathBuf, BackupId>> = File::named("backups-staged");
const SUSPECT: File<BackupId> = File::named("recorder-suspect");

/// What the files hold, and the epoch for which they were last written.
#[derive(Debug)]
pub(super) struct SavedFiles(Saved, Option<u64>);

impl SavedFiles {
    pub(super) fn load(cluster: &AgentContext) -> Self {
        let saved = Saved {
            events: EVENTS.load(cluster).unwrap_or_default(),
            lost: LOST.load(cluster).unwrap_or_default(),
            trimmed: TRIMMED.load(cluster).unwrap_or_default(),
            staged: STAGED.load(cluster).unwrap_or_default(),
            suspect: SUSPECT.load(cluster),
        };
        Self(saved, None)
    }

    pub(super) fn content(&self) -> Saved {
        self.0.clone()
    }

    pub(super) async fn store(&mut self, cluster: &AgentContext, saved: Saved, epoch: u64) {
        if (&self.0, self.1) == (&saved, Some(epoch)) {
            return;
        }
        *self = Self(saved.clone(), Some(epoch));
        let Saved { events, lost, trimmed, staged, suspect } = saved;
        EVENTS.store(cluster, Some(events).filter(|it| !it.is_empty())).await;
        LOST.store(cluster, Some(lost).filter(|it| !it.is_empty())).await;
        TRIMMED.store(cluster, Some(trimmed).filter(|it| !it.is_empty())).await;
        STAGED.store(cluster, Some(staged).filter(|it| !it.is_empty())).await;
        SUSPECT.store(cluster, suspect).await;
    }
}
