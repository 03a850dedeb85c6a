//! Finds the reasons for a backup outside the schedule. A reason holds until a backup shows that it
//! is met.

use client::AuthState;
use control::{BackupRecord, Entry};

use super::{
    audit::Audit,
    auth::is_captured,
    directories::{Coverage, coverage},
};
use crate::{
    backups::{agenda::Reason, dirs::BackupDirs},
    cluster::{
        AgentContext,
        delta_state::{Closed, DeltaState},
    },
};

#[derive(Debug, Default)]
pub(in crate::backups) struct Triggers {
    audit: Audit,
    /// The access control that was last found in the latest backup, with the record of that time. Saves listing the directories.
    captured: Option<(AuthState, BackupRecord)>,
}

impl Triggers {
    /// Compares the recorder's needs with the latest backup, and adds a new gap to the events.
    pub(in crate::backups) async fn review(
        &mut self,
        dirs: &BackupDirs,
        record: &BackupRecord,
    ) -> Vec<Reason> {
        let cluster = &dirs.cluster;
        self.audit.step(dirs).await;
        let files = cluster.backups.files.view();
        announce_gap(cluster).await;
        let (has_gap, auth) = {
            let state = cluster.backups.deltas.lock();
            (state.has_open_gap(), state.auth)
        };
        let auth = auth.map(|auth| (auth, record.clone()));
        if (has_gap || auth.is_some() && auth != self.captured)
            && let Some(found) = coverage(dirs).await
            && found.backup.id.epoch >= dirs.epoch
        {
            let mut state = cluster.backups.deltas.lock();
            if close_gap(&mut state, &found, cluster.now_ms()) {
                cluster.backups.next_delta.notify_one();
            }
            let lacks = auth.as_ref().is_some_and(|(it, _)| !is_captured(*it, &found.backup.facts));
            let since_ms = state.auth_uncaptured_ms.unwrap_or_else(|| cluster.now_ms());
            // The backup that is being copied may have the changes.
            let is_copying = files.copied.is_some();
            state.auth_uncaptured_ms = (lacks && !is_copying).then_some(since_ms);
            self.captured = auth.filter(|_| !lacks);
        }
        let state = cluster.backups.deltas.lock();
        let latest = record.taken.as_ref().and_then(|(taken, _)| taken.id.parse().ok());
        let needs = [
            (Reason::Gap, state.has_open_gap()),
            (Reason::Space, latest.is_some() && files.outgrown == latest),
            (Reason::Auth, state.auth_uncaptured_ms.is_some()),
            (Reason::Suspect, files.awaited > latest),
            (Reason::First, state.lacks_backup),
        ];
        needs.into_iter().filter_map(|(reason, holds)| holds.then_some(reason)).collect()
    }
}

/// Closes the open gap if the files lead past it. Returns whether it did.
fn close_gap(state: &mut DeltaState, found: &Coverage, now_ms: u64) -> bool {
    let open =
        state.gap.as_mut().filter(|gap| gap.closed.is_none() && found.restorable_to >= gap.needs);
    let Some(gap) = open else { return false };
    let by = found.backup.id;
    gap.closed = Some(Closed { by, at_ms: now_ms });
    if by.epoch == gap.needs.epoch && by.revision < gap.after {
        // Another host has written the missing deltas to a shared directory.
        state.gap = None;
    }
    true
}

/// Adds the latest gap to the events, once. A failure is retried in the next round.
async fn announce_gap(cluster: &AgentContext) {
    let gap = cluster.backups.deltas.lock().gap.clone();
    let Some(gap) = gap.filter(|gap| !gap.is_announced) else { return };
    let host = cluster.host.name().map_or_default(|host| format!(" of host {host}"));
    let text = format!("the deltas{host} {}", gap.describe());
    tracing::warn!("{text}");
    let entry = Entry::Event { node: String::new(), text, restarts: 0, ended_run: None };
    if cluster.control.commit(entry).await.is_ok()
        && let Some(current) = cluster.backups.deltas.lock().gap.as_mut()
    {
        current.is_announced |= current.after == gap.after;
    }
}
