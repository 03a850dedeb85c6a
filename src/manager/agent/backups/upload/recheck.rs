//! Checks that an object store still has the uploaded files that `status` relies on.

use std::time::Duration;

use backup::Backup;
use spec::StoreUrl;

use crate::{
    backups::{error::BackupError, remote},
    cluster::AgentContext,
};

const INTERVAL: Duration = Duration::from_secs(60);

/// Why the latest state cannot be restored from a store.
#[derive(Debug, thiserror::Error)]
pub(in crate::backups) enum Loss {
    #[error("its latest backup is missing or damaged")]
    Backup,
    #[error("it lacks deltas after revision {0}")]
    Deltas(i64),
}

/// Never returns.
pub(super) async fn monitor(cluster: &AgentContext, url: &StoreUrl) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        match find_loss(cluster, url).await {
            Ok(None) => {}
            Ok(Some(loss)) => tracing::warn!("backups: {url}: {loss}"),
            // The uploader's own listing reports the failure, if it lasts.
            Err(_) => *cluster.backups.store_checks.lock() += 1,
        }
    }
}

/// Compares a store with this agent's cached listing, if it has one. A lost file makes the uploader
/// list the store again, and refill it. Older history that stays lost is reported from that listing.
pub(in crate::backups) async fn find_loss(
    cluster: &AgentContext,
    url: &StoreUrl,
) -> Result<Option<Loss>, BackupError> {
    let listing = cluster.backups.store_listings.lock().get(url).cloned();
    let Some(listing) = listing else { return Ok(None) };
    let (has_changed, loss) = remote::blocking(move || {
        let known = &listing.inventory;
        if let Some(latest) = known.backups.iter().find_map(Backup::whole)
            && listing.store.find(latest.id)?.is_none_or(|it| it.whole().is_none())
        {
            return Ok((true, Some(Loss::Backup)));
        }
        let (lost, lacks_backup) = listing.lost_files()?;
        let after = lost.iter().find(|it| known.needs(it)).map(|it| it.after);
        Ok((
            lacks_backup || !lost.is_empty(),
            after.or_else(|| known.gap_after()).map(Loss::Deltas),
        ))
    })
    .await?;
    *cluster.backups.store_checks.lock() += u64::from(has_changed);
    Ok(loss)
}
