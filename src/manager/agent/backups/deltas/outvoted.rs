//! Notices when a member is outvoted, because this host's deltas may have been recorded from it.

use backup::BackupId;
use tokio::time::{sleep, timeout};

use crate::{
    backups::POLL_INTERVAL,
    cluster::{AgentContext, backup_files::Request},
};

/// Returns once the node's member is outvoted.
pub(super) async fn until_outvoted(cluster: &AgentContext, node: &str) {
    let mut states = cluster.control.watch();
    while states.wait_for(|state| state.divergence(node).is_some()).await.is_err() {
        // The agent is shutting down.
        sleep(POLL_INTERVAL).await;
    }
}

/// Marks the recorded deltas as suspect for each newly outvoted member, for the agent's lifetime.
/// `flush` must store the recorder's buffer, which may hold events from that member too.
pub(super) async fn mark_suspect<F: Future<Output = ()>>(
    cluster: &AgentContext,
    flush: impl Fn() -> F,
) {
    let mut known = Vec::new();
    loop {
        let mut states = cluster.control.watch();
        let is_recording = cluster.backups.deltas.lock().activity.is_some();
        let state = cluster.control.state();
        let epoch = state.serving_lineage().map(|lineage| lineage.epoch.get());
        if let Some(epoch) = epoch.filter(|_| is_recording) {
            let found: Vec<_> =
                state.divergences().map(|(_, it)| (it.member, it.revision)).collect();
            let new = found.iter().filter(|it| !known.contains(*it));
            if let Some(revision) = new.map(|(_, revision)| *revision).max() {
                flush().await;
                let compared = BackupId { epoch, revision, at_s: 0 };
                let suspect = cluster
                    .backups
                    .deltas
                    .lock()
                    .recorded()
                    .map_or(compared, |it| it.max(compared));
                cluster.backups.files.request(Request::Suspect(suspect));
            }
            known = found;
        }
        let pause = cluster.cadence.pause(POLL_INTERVAL);
        if timeout(pause, states.changed()).await.is_ok_and(|changed| changed.is_err()) {
            sleep(POLL_INTERVAL).await;
        }
    }
}
