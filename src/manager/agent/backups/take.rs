//! Takes a backup: receives a healthy member's snapshot into the scratch directory, checks it,
//! stores it in every backup directory and records it in the control log.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backup::{BackupId, Manifest, read_snapshot, require_free_space, set_v2_keys};
use base::{ErrorChain, shown_bytes, shown_transfer, v2::V2Keys};
use client::{Client, ClientOptions};
use control::{BackupEntry, ControlError, TakenBackup};
use futures::future::join_all;
use spec::Launch;
use tokio::time::Instant;

use super::{
    deltas::last_recorded,
    dirs::BackupDirs,
    error::{BackupError, Failure, Transient},
    metered, note,
    sources::sources,
    v2_keys,
};
use crate::{
    cluster::{AgentContext, backup_files::Request, lane::LaneWork},
    maintenance::comparison::confirm::voters,
    member_snapshot::{Reception, describe},
    progress::ProgressSender,
};

/// The timeout of a call to a member that does not read its database.
const ANSWER_MAX: Duration = Duration::from_secs(60);
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// The name of the received snapshot in the scratch directory.
const RECEIVED: &str = "snapshot.db";

/// A backup that is stored in at least one directory.
pub(super) struct Taken {
    pub(super) id: BackupId,
    /// The summary for the operator.
    pub(super) text: String,
    /// Why some directories or the control log lack the backup, or why it lacks the API v2 keys.
    faults: Vec<String>,
}

impl Taken {
    /// Returns the summary, or an error if there was any fault.
    pub(super) fn everywhere(self) -> Result<String, BackupError> {
        if self.faults.is_empty() {
            Ok(self.text)
        } else {
            Err(Failure::Incomplete(self.somewhere()).into())
        }
    }

    /// Returns the summary, followed by any faults.
    pub(super) fn somewhere(self) -> String {
        let Self { text, faults, .. } = self;
        if faults.is_empty() {
            text
        } else {
            format!("{text}, but with errors: {}", faults.join("; "))
        }
    }
}

/// Determines how long a backup is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BackupKind {
    Scheduled,
    Manual,
    Pinned,
}

impl BackupKind {
    pub(crate) const fn requested(pin: bool) -> Self {
        if pin { Self::Pinned } else { Self::Manual }
    }
}

/// Takes a backup now.
pub(super) async fn take(
    cluster: &Arc<AgentContext>,
    kind: BackupKind,
    progress: &ProgressSender,
) -> Result<Taken, BackupError> {
    if let Some(work) = cluster.backups.lane.current() {
        let work = match work {
            LaneWork::Backup => "another backup".to_owned(),
            LaneWork::Verification => "a verification".to_owned(),
            LaneWork::Upkeep | LaneWork::Maintenance => "maintenance".to_owned(),
        };
        progress.waiting(format!("waiting for {work} on the agent's host"));
    }
    let _turn = cluster.backups.lane.enter(LaneWork::Backup).await;
    let dirs = BackupDirs::of(cluster).await?;
    dirs.clear_temporary().await?;
    // Read the last state before the snapshot, because another agent may take a backup meanwhile.
    let record = cluster.control.state().backup.clone().and_then(|record| record.taken);
    let last = record.and_then(|(last, _)| last.id.parse().ok());
    let last = last.max(last_recorded(&dirs).await);
    let taken = async {
        let (received, v2) = tokio::join!(
            Box::pin(receive_from_any(&dirs, progress)),
            Box::pin(v2_keys::read(cluster, None))
        );
        let received = received?;
        let (v2, fault) = match v2 {
            Ok(keys) => (keys, None),
            Err(cause) => (V2Keys::default(), Box::pin(v2_keys::fault(&dirs, &cause)).await),
        };
        let received = with_v2_keys(&dirs, received, v2).await?;
        let (manifest, mut faults) = store(&dirs, received, last, kind, progress).await?;
        faults.extend(fault);
        Ok::<_, BackupError>((manifest, faults))
    };
    let taken = taken.await;
    dirs.clear_temporary().await?;
    let (manifest, faults) = taken.map_err(|error| match cluster.host.name() {
        Some(host) => error.context(format!("on host {host}")),
        None => error,
    })?;
    let (id, bytes, revision) = (manifest.id, manifest.stored.bytes, manifest.facts.revision);
    let v2 = manifest.facts.v2.map_or_default(|content| format!(", with {content}"));
    let text = format!("backup {id} created: revision {revision}, {}{v2}", shown_bytes(bytes));
    Ok(Taken { id, text, faults })
}

/// Adds the API v2 keys to a snapshot whose checksum has been verified.
async fn with_v2_keys(
    dirs: &BackupDirs,
    received: Manifest,
    keys: V2Keys,
) -> Result<Manifest, BackupError> {
    if keys.is_empty() && received.facts.v2.is_none() {
        return Ok(received);
    }
    let (disk, file, scratch) = (dirs.disk(), dirs.temporary(RECEIVED), dirs.scratch.clone());
    let bytes = received.snapshot.bytes;
    let added = dirs.work_on(&dirs.scratch, 2 * bytes, move || {
        require_free_space(&*disk, &scratch, bytes)?;
        set_v2_keys(&*disk, &file, &keys)?;
        read_snapshot(&*disk, &file)
    });
    let (facts, snapshot) = added.await.map_err(|it| it.context("cannot add the API v2 keys"))?;
    Ok(Manifest { facts, snapshot, ..received })
}

/// Tries each healthy node until one sends a usable snapshot.
async fn receive_from_any(
    dirs: &BackupDirs,
    progress: &ProgressSender,
) -> Result<Manifest, BackupError> {
    let mut last = BackupError::from(Transient::NoHealthyNode);
    let mut nodes = sources(&dirs.cluster).await?;
    // etcd cannot compress a snapshot, so even the leader is preferred to a node on another host.
    nodes.sort_by_key(|(node, _)| !dirs.cluster.host.keeps(node));
    for (node, launch) in nodes {
        progress.step(format!("receiving a snapshot from {node}")).await;
        match receive(dirs, &node, &launch, progress).await {
            Ok(received) => return Ok(received),
            Err(error) => {
                last = error.context(format!("snapshot from {node}"));
                progress.note(last.to_string()).await;
            }
        }
    }
    Err(last)
}

async fn receive(
    dirs: &BackupDirs,
    node: &str,
    launch: &Launch,
    progress: &ProgressSender,
) -> Result<Manifest, BackupError> {
    let cluster = &dirs.cluster;
    let client = client(cluster, launch)?;
    let sender = Box::pin(client.status()).await.map_err(BackupError::member)?.member;
    dirs.create_scratch().await?;
    let at_s = cluster.now_ms() / 1000;
    let (started, mut reported) = (Instant::now(), Duration::ZERO);
    let report = |bytes, total| {
        if started.elapsed() >= reported + REPORT_INTERVAL {
            reported = started.elapsed();
            let shown = shown_transfer(bytes, total, reported);
            progress.waiting(format!("receiving a snapshot from {node}: {shown}"));
        }
    };
    let (disk, file, rate) = (dirs.disk(), dirs.temporary(RECEIVED), dirs.spec.rate);
    let reception =
        Reception { disk: dirs.disk(), file: file.clone(), rate, stall: host::STALL_MAX };
    let bytes = reception.run(&client, report).await?;
    // A member of the next generation has the same address.
    if cluster.control.state().serving_lineage().is_none_or(|it| it.epoch.get() != dirs.epoch) {
        return Err(Transient::NewEpoch.into());
    }
    progress.waiting(format!("checking the snapshot from {node}"));
    let read = dirs.work_on(&dirs.scratch, bytes, move || read_snapshot(&*disk, &file)).await;
    let read = read.map_err(|error| error.context("cannot read the received snapshot"))?;
    let (draft, confirmation) =
        describe((node, sender, &client), at_s, read, || voters(cluster)).await;
    if confirmation.comparison.verdict.has_disagreement() {
        cluster.comparison.is_requested.store(true, Ordering::Relaxed);
    }
    let mut draft = draft.map_err(BackupError::member)?;
    if draft.keys.is_none() {
        draft.keys = Box::pin(count_elsewhere(cluster, draft.id.revision)).await;
    }
    Ok(draft)
}

/// Asks any healthy node for the number of keys, in case the sender has left the cluster.
async fn count_elsewhere(cluster: &AgentContext, revision: i64) -> Option<u64> {
    for (_, launch) in sources(cluster).await.ok()? {
        let Ok(client) = client(cluster, &launch) else { continue };
        if let Ok(keys) = client.for_whole_database().await.count_keys(revision.into()).await {
            return Some(keys);
        }
    }
    None
}

/// Whether a healthy node has the namespace that every API server creates, under the default prefix.
pub(super) async fn holds_kubernetes(cluster: &AgentContext) -> bool {
    for (_, launch) in sources(cluster).await.unwrap_or_default() {
        let Ok(client) = client(cluster, &launch) else { continue };
        if let Ok(found) = client.get("/registry/namespaces/kube-system").await {
            return found.count > 0;
        }
    }
    false
}

fn client(cluster: &AgentContext, launch: &Launch) -> Result<Client, BackupError> {
    let options = ClientOptions { request_timeout: ANSWER_MAX, ..ClientOptions::default() };
    host::client_of(&cluster.host, std::slice::from_ref(launch), options)
        .map_err(BackupError::member)
}

/// Stores the snapshot in every directory. Returns its manifest and any faults.
async fn store(
    dirs: &BackupDirs,
    received: Manifest,
    last: Option<BackupId>,
    kind: BackupKind,
    progress: &ProgressSender,
) -> Result<(Manifest, Vec<String>), BackupError> {
    let mut id = BackupId { epoch: epoch(last, dirs.epoch, received.id.revision), ..received.id };
    // Two backups of the same revision within one second need different IDs.
    while is_taken(dirs, id).await {
        id.at_s += 1;
    }
    let draft = Manifest {
        id,
        cluster: dirs.name.clone(),
        uuid: dirs.uuid.clone(),
        manual: kind != BackupKind::Scheduled,
        pinned: kind == BackupKind::Pinned,
        ..received
    };
    let (mut stored, mut faults) = (None, dirs.faults.clone());
    for store in &dirs.stores {
        let dir = store.dir();
        let text = format!("writing the backup to {}", dir.display());
        let (file, draft, to, host) =
            (dirs.temporary(RECEIVED), draft.clone(), store.watched(), dirs.host.clone());
        let put = dirs.work_on(dir, draft.snapshot.bytes, move || to.put(&file, draft, &host));
        match metered::step(progress, text, &dirs.meter, put).await {
            Ok(manifest) => {
                if stored.is_none() {
                    let error = record(dirs, &manifest).await.err();
                    faults.extend(error.map(|it| {
                        format!("cannot record the backup in the control log: {}", ErrorChain(&it))
                    }));
                }
                stored = Some(manifest);
                dirs.remember(store).await;
                dirs.cluster.backups.files.request(Request::Poll);
            }
            Err(error) => faults.push(format!("{}: {error}", dir.display())),
        }
    }
    match stored {
        Some(manifest) => Ok((manifest, faults)),
        None => Err(Failure::Directories(faults).into()),
    }
}

/// Commits the backup as soon as one directory has it. The entry makes other hosts fetch their
/// copies, and schedules the next backup.
async fn record(dirs: &BackupDirs, manifest: &Manifest) -> Result<(), ControlError> {
    let Manifest { id, facts, stored, .. } = manifest;
    let host = dirs.cluster.host.name().unwrap_or_default().to_owned();
    let (revision, bytes) = (facts.revision, stored.bytes);
    let backup = TakenBackup { id: id.to_string(), host, revision, bytes };
    note(&dirs.cluster, BackupEntry::Taken(backup)).await
}

/// The epoch for a backup's ID. If the revision went back within one cluster generation, the
/// members were restored manually. That also starts a new epoch, so that the greater ID is always
/// the later state.
fn epoch(last: Option<BackupId>, lineage: u64, revision: i64) -> u64 {
    let Some(last) = last else { return lineage };
    let went_back = last.epoch >= lineage && revision < last.revision;
    lineage.max(last.epoch + u64::from(went_back))
}

async fn is_taken(dirs: &BackupDirs, id: BackupId) -> bool {
    let results = dirs.stores.iter().map(|store| dirs.on(store, move |it| it.find(id)));
    join_all(results).await.iter().any(|found| matches!(found, Ok(Some(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_restore_starts_a_new_epoch() {
        let last = |epoch| Some(BackupId { epoch, revision: 50, at_s: 1 });
        assert_eq!(epoch(None, 1, 9), 1);
        assert_eq!(epoch(last(1), 1, 50), 1);
        assert_eq!(epoch(last(1), 1, 49), 2);
        assert_eq!(epoch(last(2), 1, 60), 2, "the new epoch is kept");
        assert_eq!(epoch(last(2), 3, 9), 3);
    }
}
