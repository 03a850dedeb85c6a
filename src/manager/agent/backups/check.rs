//! Checks that this host can use a spec's `[backup]` settings, before the spec is accepted.

use std::sync::Arc;

use futures::future::try_join_all;
use spec::{BackupSpec, ClusterSpec};

use super::{
    dirs::{BackupDirs, is_on_file_server, is_usable, keyring},
    error::{BackupError, Refusal},
    notes, remote, take,
};
use crate::cluster::AgentContext;

/// Describes the backups that the first `apply` of this spec would ignore; empty once a cluster is formed.
pub(crate) async fn earlier_backups(cluster: &AgentContext, spec: &ClusterSpec) -> String {
    let is_first = cluster.control.state().formed_lineage().is_none();
    let Some(desired) = spec.backup.as_ref().filter(|_| is_first) else { return String::new() };
    // The members have outlived the agent's state. They need `adopt`, not a restore.
    if !host::find_orphans(&cluster.host).await.names.is_empty() {
        return String::new();
    }
    let mut buckets = Vec::new();
    for url in &desired.stores {
        buckets.extend(remote::open(cluster, desired, url).await.map(|(bucket, _)| bucket));
    }
    let (disk, spec) = (cluster.host.settings.disk.clone(), spec.clone());
    let listed = remote::blocking(move || Ok(notes::earlier_backups(&disk, &spec, &buckets)));
    listed.await.unwrap_or_default()
}

/// Checks `[backup]` if it has changed. Unchanged settings are skipped, so that a failing directory
/// or store cannot block repairs to the cluster.
///
/// Unless `is_operator` is set, no secret is read and no store is probed. Returns notes for the
/// plan, one per line.
pub(crate) async fn check(
    cluster: &Arc<AgentContext>,
    spec: &ClusterSpec,
    is_operator: bool,
) -> Result<String, BackupError> {
    let now = cluster.spec().ok().flatten().and_then(|now| now.backup.clone());
    let Some(desired) = spec.backup.as_ref().filter(|desired| Some(*desired) != now.as_ref())
    else {
        return Ok(String::new());
    };
    let checked = async {
        let dirs = desired.to.iter().chain(&desired.scratch);
        try_join_all(dirs.map(|dir| is_usable(cluster, dir))).await?;
        if !is_operator {
            return Ok(String::new());
        }
        check_secrets(cluster, desired, now.as_ref()).await?;
        check_keys(cluster, desired).await?;
        check_stores(cluster, desired, now.as_ref()).await
    };
    checked.await.map_err(|error: BackupError| error.context("[backup]"))
}

/// A new directory gets no unencrypted backups of Kubernetes' data. One on a file server gets none at
/// all, because Kubernetes may arrive later. The default directory is next to the member's own files,
/// which are not encrypted either.
async fn check_secrets(
    cluster: &AgentContext,
    desired: &BackupSpec,
    now: Option<&BackupSpec>,
) -> Result<(), BackupError> {
    if desired.key_file.is_some() || desired.declines_encryption || desired.is_implied {
        return Ok(());
    }
    let is_formed = cluster.control.state().formed_lineage().is_some();
    for dir in desired.to.iter().filter(|dir| now.is_none_or(|it| !it.to.contains(dir))) {
        if is_on_file_server(cluster, dir).await? {
            return Err(Refusal::UnencryptedOffHost(dir.clone()).into());
        }
        if is_formed && Box::pin(take::holds_kubernetes(cluster)).await {
            return Err(Refusal::UnencryptedSecrets(dir.clone()).into());
        }
    }
    Ok(())
}

async fn check_stores(
    cluster: &AgentContext,
    desired: &BackupSpec,
    now: Option<&BackupSpec>,
) -> Result<String, BackupError> {
    let probes = desired.new_stores(now).into_iter().map(|url| async move {
        let probed = async { remote::probe(remote::open(cluster, desired, url).await?.0).await };
        let caveats = probed.await.map_err(|error| error.context(url))?;
        Ok::<_, BackupError>(caveats.iter().map(|caveat| caveat.note(url)).collect::<String>())
    });
    Ok(try_join_all(probes).await?.concat())
}

/// A new key file must decrypt every backup that the current one does, because the old file is
/// likely to be deleted.
async fn check_keys(cluster: &Arc<AgentContext>, desired: &BackupSpec) -> Result<(), BackupError> {
    if desired.key_file.is_none() {
        return Ok(());
    }
    let keyring = keyring(cluster, desired).await?;
    keyring.check().map_err(Refusal::Recipients)?;
    let Ok(now) = BackupDirs::of(cluster).await else { return Ok(()) };
    let mut kept = now.manifests().await;
    if now.spec.key_file.is_some() && now.keyring != keyring {
        kept.extend(remote::manifests(&now).await);
    }
    kept.retain(|it| now.keyring.opens(&it.recipients).is_ok());
    keyring.missing_key(&kept).map_or(Ok(()), |warning| Err(Refusal::KeyDropped(warning).into()))
}
