//! Copies the latest backup to this host's directories, from the host that took it or a nearer one.

use std::{io, sync::Arc, time::Duration};

use backup::{BackupId, Directory, Manifest, WatchedDisk};
use bytes::Bytes;
use control::{BackupRecord, TakenBackup};
use futures::{FutureExt as _, StreamExt as _, stream::BoxStream};
use host::BoxError;
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};
use wire::agentpb::{BackupChunk, BackupRequest};

use super::{
    POLL_INTERVAL, Schedule,
    dirs::BackupDirs,
    error::{BackupError, Failure, Refusal, Transient},
    pace::Pace,
    zones,
};
use crate::{
    background::Periodic as _,
    cluster::{AgentContext, lane::LaneWork},
    group::connection::Target,
    hosts,
};

/// The timeout for the first message of a transfer.
const FIRST_MAX: Duration = Duration::from_secs(30);
/// The longest waits for a relay to start its copy, and to finish it without a rate limit.
const RELAY_START_MAX: Duration = Duration::from_secs(10);
const RELAY_MAX: Duration = Duration::from_secs(30 * 60);

/// The result of fetching a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fetched {
    Nothing,
    Copied,
    /// The backup was taken before encryption was enabled.
    SkippedPlain,
    /// A rate-limited copy was stopped for a new backup on this host.
    Interrupted,
}

/// Returns once this host waits to take a backup, or has taken the latest one.
async fn until_own_backup(dirs: &BackupDirs) {
    let has_taken = || {
        let state = dirs.cluster.control.state();
        let last = state.backup.as_ref().and_then(|it| it.taken.as_ref());
        last.is_some_and(|(taken, _)| taken.host == dirs.host)
    };
    while !dirs.cluster.backups.lane.queue().contains(&LaneWork::Backup) && !has_taken() {
        sleep(POLL_INTERVAL).await;
    }
}

/// Fetches the last backup into each of this host's directories that lacks it.
pub(super) async fn fetch_last(
    dirs: &BackupDirs,
    record: &BackupRecord,
) -> Result<Fetched, BackupError> {
    let Some((taken, _)) = &record.taken else { return Ok(Fetched::Nothing) };
    if taken.host == dirs.cluster.host.name().unwrap_or_default() {
        return Ok(Fetched::Nothing);
    }
    let id: BackupId = taken.id.parse()?;
    let _turn = dirs.cluster.backups.lane.enter(LaneWork::Copy(id)).await;
    let (mut outcome, mut faults) = (Fetched::Nothing, Vec::new());
    for store in &dirs.stores {
        let fetched = match dirs.on(store, move |it| it.find(id)).await {
            Ok(Some(_)) => {
                // The host that took the backup shares this directory, or a refill was faster.
                dirs.remember(store).await;
                continue;
            }
            Ok(None) => tokio::select! {
                biased;
                () = until_own_backup(dirs), if dirs.spec.copy_rate.is_some() => {
                    // The next backup or copy removes the partial file.
                    tracing::info!("stopped copying backup {id} for a new backup");
                    return Ok(Fetched::Interrupted);
                }
                fetched = Box::pin(fetch(dirs, taken, id, store)) => fetched,
            },
            Err(why) => Err(why),
        };
        match fetched {
            Ok(fetched) => outcome = fetched,
            Err(why) => faults.push(format!("{}: {why}", store.dir().display())),
        }
    }
    if faults.is_empty() {
        return Ok(outcome);
    }
    Err(Failure::NotCopied { id, directories: faults }.into())
}

/// Copies from this zone's relay if that works, so that a backup enters each zone once.
async fn fetch(
    dirs: &BackupDirs,
    taken: &TakenBackup,
    id: BackupId,
    store: &Directory,
) -> Result<Fetched, BackupError> {
    let cluster = &dirs.cluster;
    let spec = cluster.spec().map_err(BackupError::invalid_spec)?.ok_or(Refusal::NoSpec)?;
    let paced = Duration::from_secs(dirs.spec.copy_rate.map_or(0, |rate| taken.bytes / rate));
    if !paced.is_zero() {
        // The relay's copy, this host's, and another if that fails.
        cluster.tasks.extend(Schedule::NAME, Schedule::LIMIT + 3 * paced);
    }
    if let Some(relay) = zones::relay(&spec, &dirs.host, &taken.host) {
        let copied = async {
            let chunks = open_relayed(cluster, relay, id, RELAY_MAX + paced).await?;
            receive(dirs, relay, chunks, id, store).await
        };
        match Box::pin(copied).await {
            Ok(fetched) => return Ok(fetched),
            Err(error) => tracing::info!("cannot copy backup {id} from {relay}: {error}"),
        }
    }
    let chunks = open(cluster, &taken.host, id, 0).await?;
    receive(dirs, &taken.host, chunks, id, store).await
}

/// Waits for the relay's own copy, as long as the relay answers and works on a backup.
async fn open_relayed(
    cluster: &AgentContext,
    relay: &str,
    id: BackupId,
    limit: Duration,
) -> Result<Streaming<BackupChunk>, BackupError> {
    let started = Instant::now();
    loop {
        let is_busy = is_busy(cluster, relay).await;
        let is_busy = is_busy.ok_or_else(|| Transient::PeerTimeout(relay.to_owned()))?;
        let opened = open(cluster, relay, id, 0).await;
        if opened.is_ok() || started.elapsed() > if is_busy { limit } else { RELAY_START_MAX } {
            return opened;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Whether a host is taking, verifying or copying a backup; `None` if it does not answer.
pub(super) async fn is_busy(cluster: &AgentContext, host: &str) -> Option<bool> {
    let spec = cluster.spec().ok()??;
    let answers = Box::pin(hosts::ask_all_hosts(cluster, &spec, None)).await;
    Some(answers.iter().find(|it| it.host == host)?.facts.as_ref().ok()?.takes_backup)
}

async fn open(
    cluster: &AgentContext,
    host: &str,
    id: BackupId,
    offset: u64,
) -> Result<Streaming<BackupChunk>, BackupError> {
    let group = cluster.group.as_ref().ok_or(Refusal::NoGroup)?;
    let spec = cluster.spec().map_err(BackupError::invalid_spec)?;
    let address = cluster.host.address_of(host, spec.as_deref());
    let address = address.ok_or_else(|| Transient::UnknownAddress(host.to_owned()))?;
    let number = cluster.control.membership().map_or(0, |(_, group)| group);
    let request = BackupRequest { group: number, id: id.to_string(), offset };
    group.peers.backup(Target { host, address: &address }, request).await.map_err(BackupError::peer)
}

type Contents = BoxStream<'static, Result<Bytes, BoxError>>;

fn contents(chunks: Streaming<BackupChunk>) -> Contents {
    chunks.map(|chunk| chunk.map(|it| it.content).map_err(|it| it.message().into())).boxed()
}

/// Continues an interrupted copy. If the sender cannot do that, the copy ends and is found too short.
async fn resume(
    cluster: &AgentContext,
    from: &str,
    manifest: &Manifest,
    offset: u64,
) -> Result<Contents, BoxError> {
    let mut chunks = open(cluster, from, manifest.id, offset).await?;
    let resumes = chunks.message().await?.is_some_and(|first| first.offset == offset);
    if resumes {
        tracing::info!("resuming the copy of backup {} at byte {offset}", manifest.id);
    }
    Ok(if resumes { contents(chunks) } else { futures::stream::empty().boxed() })
}

async fn receive(
    dirs: &BackupDirs,
    from: &str,
    mut chunks: Streaming<BackupChunk>,
    id: BackupId,
    store: &Directory,
) -> Result<Fetched, BackupError> {
    let cluster = &dirs.cluster;
    let first = timeout(FIRST_MAX, chunks.message()).await;
    let first = first.map_err(|_elapsed| Transient::PeerTimeout(from.to_owned()))?;
    let first = first.map_err(|status| BackupError::peer(status.message()))?;
    let manifest: Manifest = serde_json::from_str(&first.unwrap_or_default().manifest)
        .map_err(Failure::InvalidManifest)?;
    if manifest.id != id {
        return Err(Failure::WrongBackup { host: from.to_owned(), id: manifest.id }.into());
    }
    if !store.accepts_copy(&manifest) {
        return Ok(Fetched::SkippedPlain);
    }
    let dir = store.dir();
    let (started, disk, host) = (store.clone(), dirs.disk(), dirs.host.clone());
    let bytes = manifest.stored.bytes;
    let disk = WatchedDisk::new(disk, cluster.backups.space.lock().budget(dir).for_member());
    let begin = dirs.work(dir, move || {
        // This also removes the files of an earlier attempt, before the space check.
        let part = started.begin(id, &host)?;
        disk.left_after(started.dir(), bytes).map(|_| part)
    });
    let part = begin.await?;
    let reopen = |offset| resume(cluster, from, &manifest, offset).boxed();
    let parts = host::resuming(Some(contents(chunks)), reopen, Ok).boxed();
    let expected = Some((manifest.stored.sha256.clone(), manifest.stored.bytes));
    let written = host::write_chunks(dirs.disk(), part.clone(), parts, expected, host::STALL_MAX);
    let written = written.boxed().await;
    let (finished, disk) = (store.clone(), dirs.disk());
    let finish = dirs.work(dir, move || match written {
        Ok(()) => finished.finish(&part, &manifest),
        Err(why) => {
            disk.remove_file(&part)?;
            Err(io::Error::other(why))
        }
    });
    finish.await?;
    dirs.remember(store).await;
    tracing::info!("copied backup {id} from {from}");
    Ok(Fetched::Copied)
}

/// Streams a local backup to another host: first the manifest, then the stored snapshot.
///
/// # Errors
/// `NotFound` if this host has no copy, `FailedPrecondition` if it has no usable directory.
pub(crate) async fn chunks(
    cluster: &Arc<AgentContext>,
    id: &str,
    offset: u64,
) -> Result<BoxStream<'static, Result<BackupChunk, Status>>, Status> {
    let dirs = BackupDirs::of(cluster).await?;
    let id = id.parse::<BackupId>().map_err(|error| Status::invalid_argument(error.to_string()))?;
    for store in &dirs.stores {
        let open = dirs.on(store, move |owned| {
            let found = owned.find(id)?.and_then(|backup| backup.manifest.ok());
            found.map(|it| Ok((serde_json::to_string(&it)?, owned.open(&it)?))).transpose()
        });
        let Ok(Some((manifest, file))) = open.await else { continue };
        let first = BackupChunk { manifest, offset, ..BackupChunk::default() };
        let pace = Arc::new(Pace::new(dirs.spec.copy_rate));
        let chunks = ReceiverStream::new(host::read_chunks(file, offset)).then(move |chunk| {
            let pace = pace.clone();
            async move {
                let content = chunk.map_err(|error| Status::internal(error.to_string()))?;
                pace.admit(content.len()).await;
                Ok(BackupChunk { content, ..BackupChunk::default() })
            }
        });
        return Ok(futures::stream::once(async { Ok(first) }).chain(chunks).boxed());
    }
    Err(Status::not_found(format!("this host has no backup {id}")))
}
