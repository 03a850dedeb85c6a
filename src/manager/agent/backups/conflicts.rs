//! Compares the deltas of all hosts when a backup is requested, so that its command can report a disagreement.

use std::sync::atomic::Ordering;

use backup::{BackupId, Conflict, Meter};
use wire::agentpb::StoreListing;

use super::{catalog, metered, remote};
use crate::{cluster::AgentContext, progress::ProgressSender};

/// The first conflict among the deltas of all hosts between a backup and the one before it.
pub(super) async fn before_backup(
    cluster: &AgentContext,
    id: BackupId,
    progress: &ProgressSender,
) -> Option<Conflict> {
    cluster.backups.deltas.lock().recorded()?;
    let meter = Meter::default();
    let conflict = async {
        let catalog =
            catalog::gather(cluster, StoreListing::Cached).await.catalog.with_meter(&meter);
        let backups = catalog.listed_backups().map(|backup| backup.id);
        let before =
            backups.filter(|it| it.epoch == id.epoch && it.revision < id.revision).max()?;
        remote::blocking(move || Ok(catalog.first_conflict(id.epoch, before.revision, id.revision)))
            .await
            .ok()?
    };
    let conflict =
        metered::step(progress, "checking the copies of the deltas".to_owned(), &meter, conflict);
    // A conflict suggests a corrupt member, and the next regular comparison may be hours away.
    conflict.await.inspect(|_| cluster.comparison.is_requested.store(true, Ordering::Relaxed))
}
