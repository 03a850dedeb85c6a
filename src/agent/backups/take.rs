//! Takes a backup: receives a healthy member's snapshot into the scratch directory, checks it,
//! stores it in every backup directory and records it in the control log.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use backup::{
    BackupId, Content, Manifest, SnapshotFacts, free_space, read_snapshot, require_free_space,
    set_v2_keys,
};
use base::{ErrorChain, Revision, limits::scan_time, shown_bytes, shown_transfer, v2::V2Keys};
use bytes::Bytes;
use client::{Client, ClientOptions};
use control::{BackupEntry, ControlError, TakenBackup};
use futures::{Stream, StreamExt as _, future::join_all, stream};
use spec::Launch;
use tokio::time::Instant;
use tonic::Status;
use verdict::KeysHash;
use wire::etcdserverpb::SnapshotResponse;

use super::{
    deltas::last_recorded,
    dirs::BackupDirs,
    error::{BackupError, Failure, Transient},
    metered, note,
    sources::sources,
    v2_keys,
};
use crate::{
    cluster::AgentContext, maintenance::comparison::confirm::confirm_source,
    progress::ProgressSender,
};

/// The timeout of a call to a member, in addition to the time that it needs to read its database.
const ANSWER_MAX: Duration = Duration::from_secs(60);
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// A snapshot in the scratch directory.
struct Received {
    /// When the snapshot was requested. It contains all earlier writes.
    at_s: u64,
    file: PathBuf,
    node: String,
    facts: SnapshotFacts,
    content: Content,
    keys: Option<u64>,
    hash: Option<KeysHash>,
    confirmed_by: Vec<String>,
    /// The cluster's revision, read after the last recorded state was determined.
    now: Option<i64>,
}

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
    let _guard = super::copy::lock_for_backup(cluster, progress).await;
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
    let v2 = manifest.facts.v2.map(|content| format!(", with {content}")).unwrap_or_default();
    let text = format!("backup {id} created: revision {revision}, {}{v2}", shown_bytes(bytes));
    Ok(Taken { id, text, faults })
}

/// Adds the API v2 keys to a snapshot whose checksum has been verified.
async fn with_v2_keys(
    dirs: &BackupDirs,
    received: Received,
    keys: V2Keys,
) -> Result<Received, BackupError> {
    if keys.is_empty() && received.facts.v2.is_none() {
        return Ok(received);
    }
    let (disk, file, scratch) = (dirs.disk(), received.file.clone(), dirs.scratch.clone());
    let bytes = received.content.bytes;
    let added = dirs.work_on(&dirs.scratch, 2 * bytes, move || {
        require_free_space(&*disk, &scratch, bytes)?;
        set_v2_keys(&*disk, &file, &keys)?;
        read_snapshot(&*disk, &file)
    });
    let (facts, content) = added.await.map_err(|it| it.context("cannot add the API v2 keys"))?;
    Ok(Received { facts, content, ..received })
}

/// Tries each healthy node until one sends a usable snapshot.
async fn receive_from_any(
    dirs: &BackupDirs,
    progress: &ProgressSender,
) -> Result<Received, BackupError> {
    let mut last = BackupError::from(Transient::NoHealthyNode);
    for (node, launch) in sources(&dirs.cluster).await? {
        progress.step(format!("receiving a snapshot from {node}")).await;
        match receive(dirs, &node, &launch, progress).await {
            Ok(received) => return Ok(received),
            Err(error) => {
                last = error.context(&node);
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
) -> Result<Received, BackupError> {
    let cluster = &dirs.cluster;
    let client = client(cluster, launch)?;
    dirs.create_scratch().await?;
    let (disk, scratch) = (dirs.disk(), dirs.scratch.clone());
    let free_space = dirs.work(&dirs.scratch, move || free_space(&*disk, &scratch)).await?;
    let limit = scan_timeout(&client).await;
    let at_s = base::unix_ms(cluster.host.settings.clock.wall()) / 1000;
    let messages = client.snapshot().await.map_err(BackupError::member)?;
    let messages = started(messages, limit).await?;
    // A member of the next generation has the same address.
    if cluster.control.state().serving_lineage().is_none_or(|it| it.epoch.get() != dirs.epoch) {
        return Err(Transient::NewEpoch.into());
    }
    let mut reception = Reception::new(&dirs.scratch, free_space, dirs.spec.rate);
    let chunks = messages.then(|message| {
        let counted = reception.count(message);
        if let Ok((_, _, Some(report))) = &counted {
            progress.waiting(format!("receiving a snapshot from {node}: {report}"));
        }
        async move {
            let (chunk, pause, _) = counted?;
            // Even a sleep of zero waits for the timer's next millisecond.
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            Ok::<_, BackupError>(chunk)
        }
    });
    let (disk, file) = (dirs.disk(), dirs.temporary("snapshot.db"));
    host::write_chunks(disk.clone(), file.clone(), Box::pin(chunks), None)
        .await
        .map_err(Failure::Transfer)?;
    let path = file.clone();
    progress.waiting(format!("checking the snapshot from {node}"));
    let read =
        dirs.work_on(&dirs.scratch, reception.bytes, move || read_snapshot(&*disk, &path)).await;
    let (facts, content) =
        read.map_err(|error| error.context("cannot read the received snapshot"))?;
    let slow = client.with_request_timeout(limit);
    let (keys, confirmation) = tokio::join!(
        slow.count_keys(Revision::from(facts.revision)),
        Box::pin(confirm_source(cluster, node, facts.revision))
    );
    let confirmation = confirmation.map_err(BackupError::member)?;
    // Either may be unavailable, for example after a compaction.
    let (mut keys, mut hash) = (keys.ok(), confirmation.hash);
    if keys.is_none() {
        keys = Box::pin(count_elsewhere(cluster, facts.revision, limit)).await;
    }
    if hash.is_none() {
        hash = Box::pin(client.hash_at(facts.revision)).await.ok();
    }
    let confirmed_by = confirmation.source.confirmed_by();
    // A member that answers a linearizable read has applied all earlier writes.
    let now = match client.health().await {
        Ok(_) => client.status().await.ok().map(|status| status.revision.get()),
        Err(_) => None,
    };
    let node = node.to_owned();
    Ok(Received { at_s, file, node, facts, content, keys, hash, confirmed_by, now })
}

/// The timeout of a call for which the member reads its whole database.
async fn scan_timeout(client: &Client) -> Duration {
    ANSWER_MAX + scan_time(client.status().await.map_or(0, |status| status.db_bytes))
}

/// Waits for a snapshot's first message. `etcd-node` reads its whole database before it sends one,
/// which must not count as a stalled transfer.
async fn started<T>(
    mut messages: impl Stream<Item = T> + Unpin,
    limit: Duration,
) -> Result<impl Stream<Item = T>, BackupError> {
    let first = tokio::time::timeout(limit, messages.next()).await.map_err(|_elapsed| {
        BackupError::member(format!("the snapshot did not start within {limit:?}"))
    })?;
    Ok(stream::iter(first).chain(messages))
}

/// Asks any healthy node for the number of keys, in case the sender has left the cluster.
async fn count_elsewhere(cluster: &AgentContext, revision: i64, limit: Duration) -> Option<u64> {
    for (_, launch) in sources(cluster).await.ok()? {
        let Ok(client) = client(cluster, &launch) else { continue };
        if let Ok(keys) = client.with_request_timeout(limit).count_keys(revision.into()).await {
            return Some(keys);
        }
    }
    None
}

fn client(cluster: &AgentContext, launch: &Launch) -> Result<Client, BackupError> {
    let options = ClientOptions { request_timeout: ANSWER_MAX, ..ClientOptions::default() };
    host::client_of(&cluster.host, std::slice::from_ref(launch), options)
        .map_err(BackupError::member)
}

/// Tracks the progress, disk space and rate of a snapshot transfer.
struct Reception<'a> {
    started: Instant,
    bytes: u64,
    /// The bytes that may be written to `dir`.
    free_space: u64,
    dir: &'a Path,
    rate: Option<u64>,
    reported: Duration,
}

impl<'a> Reception<'a> {
    fn new(dir: &'a Path, free_space: u64, rate: Option<u64>) -> Self {
        Self { started: Instant::now(), bytes: 0, free_space, dir, rate, reported: Duration::ZERO }
    }

    /// Counts a message. Returns its data, the pause that keeps to the rate limit, and a progress
    /// line if one is due.
    fn count(
        &mut self,
        message: Result<SnapshotResponse, Status>,
    ) -> Result<(Bytes, Duration, Option<String>), BackupError> {
        let message = message.map_err(|status| BackupError::member(status.message()))?;
        self.bytes += u64::try_from(message.blob.len()).unwrap_or(u64::MAX);
        let total = self.bytes.saturating_add(message.remaining_bytes);
        if total > self.free_space {
            return Err(Failure::NoSpace { path: self.dir.to_owned(), bytes: total }.into());
        }
        let is_due = self.started.elapsed() >= self.reported + REPORT_INTERVAL;
        let report = is_due.then(|| {
            self.reported = self.started.elapsed();
            shown_transfer(self.bytes, total, self.reported)
        });
        let due = self.rate.map(|rate| Duration::from_secs(self.bytes / rate));
        let pause = due.map_or(Duration::ZERO, |due| due.saturating_sub(self.started.elapsed()));
        Ok((message.blob, pause, report))
    }
}

/// Stores the snapshot in every directory. Returns its manifest and any faults.
async fn store(
    dirs: &BackupDirs,
    received: Received,
    last: Option<BackupId>,
    kind: BackupKind,
    progress: &ProgressSender,
) -> Result<(Manifest, Vec<String>), BackupError> {
    let Received { at_s, file, node, facts, content, keys, hash, confirmed_by, now } = received;
    let epoch = epoch(last, dirs.epoch, now);
    let mut id = BackupId { epoch, revision: facts.revision, at_s };
    // Two backups of the same revision within one second need different IDs.
    while is_taken(dirs, id).await {
        id.at_s += 1;
    }
    let draft = Manifest {
        schema: 1,
        id,
        cluster: dirs.name.clone(),
        uuid: dirs.uuid.clone(),
        node,
        facts,
        keys,
        hash,
        confirmed_by: Some(confirmed_by),
        snapshot: content,
        stored: Content::default(),
        build: control::build_name().to_owned(),
        manual: kind != BackupKind::Scheduled,
        pinned: kind == BackupKind::Pinned,
        unmanaged: None,
        recipients: Vec::new(),
    };
    let (mut stored, mut faults) = (None, dirs.faults.clone());
    for store in &dirs.stores {
        let dir = store.dir();
        let text = format!("writing the backup to {}", dir.display());
        let (file, draft, to, host) =
            (file.clone(), draft.clone(), store.watched(), dirs.host.clone());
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
fn epoch(last: Option<BackupId>, lineage: u64, now: Option<i64>) -> u64 {
    let Some(last) = last else { return lineage };
    let went_back = last.epoch >= lineage && now.is_some_and(|now| now < last.revision);
    lineage.max(last.epoch + u64::from(went_back))
}

async fn is_taken(dirs: &BackupDirs, id: BackupId) -> bool {
    let results = dirs.stores.iter().map(|store| dirs.on(store, move |it| it.find(id)));
    join_all(results).await.iter().any(|found| matches!(found, Ok(Some(_))))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chunk(bytes: usize, remaining_bytes: u64) -> Result<SnapshotResponse, Status> {
        let blob = vec![7; bytes].into();
        Ok(SnapshotResponse { remaining_bytes, blob, ..SnapshotResponse::default() })
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_database_has_more_time_to_start_its_snapshot() {
        let late = || {
            let first = stream::once(async {
                tokio::time::sleep(2 * ANSWER_MAX).await;
                1
            });
            Box::pin(first.chain(stream::iter([2, 3])))
        };
        assert!(started(late(), ANSWER_MAX + scan_time(1 << 20)).await.is_err());
        let messages = started(late(), ANSWER_MAX + scan_time(8 << 30)).await.unwrap();
        assert_eq!(messages.collect::<Vec<_>>().await, [1, 2, 3]);
    }

    #[test]
    fn a_manual_restore_starts_a_new_epoch() {
        let last = |epoch| Some(BackupId { epoch, revision: 50, at_s: 1 });
        assert_eq!(epoch(None, 1, Some(9)), 1);
        assert_eq!(epoch(last(1), 1, Some(50)), 1);
        assert_eq!(epoch(last(1), 1, None), 1, "the revision is unknown");
        assert_eq!(epoch(last(1), 1, Some(49)), 2);
        assert_eq!(epoch(last(2), 1, Some(60)), 2, "the new epoch is kept");
        assert_eq!(epoch(last(2), 3, Some(9)), 3);
    }

    #[tokio::test]
    async fn reception_respects_the_free_space_and_the_rate_limit() {
        let mut reception = Reception::new(Path::new("/s"), 20_000, Some(1000));
        let (_, first, _) = reception.count(chunk(5000, 15_000)).unwrap();
        let (_, second, _) = reception.count(chunk(5000, 10_000)).unwrap();
        assert!(first > Duration::from_secs(4) && second > Duration::from_secs(9), "{second:?}");
        let mut refused = Reception::new(Path::new("/s"), 20_000, None);
        let refused = refused.count(chunk(5000, 15_001)).unwrap_err();
        assert!(
            matches!(refused, BackupError::Failed(Failure::NoSpace { bytes: 20_001, .. })),
            "{refused}"
        );
    }
}
