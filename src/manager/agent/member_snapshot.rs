//! Receives a member's snapshot, and describes it for a backup. Agents, jobs by endpoints and
//! `migrate` all use this code.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use backup::{BackupId, Content, Manifest, SnapshotFacts, require_free_space};
use base::MemberId;
use client::{Client, ClientError, Confirmation, HashPoll};
use disk::{Disk, Open};
use futures::{Stream, StreamExt as _, stream};
use host::TransferError;
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;
use verdict::Source;
use wire::etcdserverpb::SnapshotResponse;

/// Why a snapshot was not received.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{0}")]
    Stream(String),
    #[error(transparent)]
    Disk(#[from] io::Error),
}

/// The destination and the limits of a transfer.
#[derive(Debug)]
pub struct Reception {
    pub disk: Arc<dyn Disk>,
    /// It is replaced.
    pub file: PathBuf,
    /// In bytes per second.
    pub rate: Option<u64>,
    /// The longest wait between two parts.
    pub stall: Duration,
}

impl Reception {
    /// Receives a snapshot that has every write acknowledged before this call, and returns its size.
    /// `progress` gets the bytes received and their total.
    pub async fn run(
        self,
        member: &Client,
        progress: impl FnMut(u64, u64),
    ) -> Result<u64, SnapshotError> {
        Box::pin(member.catch_up()).await?;
        let member = Box::pin(member.for_whole_database()).await;
        let messages = Box::pin(member.snapshot()).await?;
        Box::pin(self.write(messages, member.options().request_timeout, progress)).await
    }

    /// `etcd-node` reads its whole database before the first message, so that has its own limit.
    async fn write(
        self,
        mut messages: impl Stream<Item = Result<SnapshotResponse, Status>> + Unpin,
        first_max: Duration,
        mut progress: impl FnMut(u64, u64),
    ) -> Result<u64, SnapshotError> {
        let late = Status::unavailable(format!("the snapshot did not start within {first_max:?}"));
        let first = timeout(first_max, messages.next()).await.ok().flatten().unwrap_or(Err(late));
        let first = first.map_err(|status| SnapshotError::Stream(status.message().to_owned()))?;
        let total = first.remaining_bytes.saturating_add(first.blob.len() as u64);
        let (disk, file) = (self.disk.clone(), self.file.clone());
        let checked = host::blocking(move || {
            disk.open(&file, Open::Create)?.set_len(0)?;
            require_free_space(&*disk, file.parent().unwrap_or(&file), total)
        });
        checked.await??;
        let (started, mut bytes) = (Instant::now(), 0);
        let chunks = stream::iter([Ok(first)]).chain(messages).then(|message| {
            bytes += message.as_ref().map_or(0, |it| it.blob.len() as u64);
            progress(bytes.min(total), total);
            let due = self.rate.map(|rate| started + Duration::from_secs(bytes / rate));
            async move {
                // Even a sleep that is over waits for the timer's next millisecond.
                if let Some(due) = due.filter(|due| *due > Instant::now()) {
                    sleep_until(due).await;
                }
                message.map(|it| it.blob).map_err(|status| status.message().to_owned())
            }
        });
        match host::write_chunks(self.disk, self.file, Box::pin(chunks), None, self.stall).await {
            Ok(()) => Ok(bytes),
            Err(TransferError::Write(error)) => Err(error.into()),
            Err(error) => Err(SnapshotError::Stream(error.to_string())),
        }
    }
}

/// The snapshot must be discarded, and another member asked.
#[derive(Debug, thiserror::Error)]
#[error("its hash at revision {revision} differs from the majority's ({answers})")]
pub struct Outvoted {
    revision: i64,
    answers: String,
}

/// Compares the member that has sent a snapshot with the other voters, and drafts the manifest. That
/// lacks the epoch and the cluster's identity. `at_s` is the time before the snapshot was requested.
pub async fn describe<F: Future<Output = HashPoll>>(
    (node, sender, member): (&str, MemberId, &Client),
    at_s: u64,
    (facts, snapshot): (SnapshotFacts, Content),
    voters: impl Fn() -> F,
) -> (Result<Manifest, Outvoted>, Confirmation) {
    let revision = facts.revision;
    let count = async { member.for_whole_database().await.count_keys(revision.into()).await };
    let (keys, confirmation) = tokio::join!(
        Box::pin(count),
        Box::pin(HashPoll::confirm(voters, (node, sender), revision))
    );
    let Confirmation { source, hash, comparison } = &confirmation;
    if *source == Source::Outvoted {
        let (revision, answers) = (comparison.revision, comparison.lines().join("; "));
        return (Err(Outvoted { revision, answers }), confirmation);
    }
    let draft = Manifest {
        schema: 1,
        id: BackupId { epoch: 1, revision, at_s },
        cluster: String::new(),
        uuid: String::new(),
        node: node.to_owned(),
        facts,
        // Either may be unavailable, for example after a compaction.
        keys: keys.ok(),
        hash: if hash.is_some() { *hash } else { Box::pin(member.hash_at(revision)).await.ok() },
        confirmed_by: Some(source.confirmed_by()),
        snapshot,
        stored: Content::default(),
        build: control::build_name().to_owned(),
        manual: false,
        pinned: false,
        unmanaged: None,
        recipients: Vec::new(),
    };
    (Ok(draft), confirmation)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STALL: Duration = Duration::from_secs(30);
    const FIRST_MAX: Duration = Duration::from_secs(120);

    /// Sends three parts of 5000 bytes after a pause, and announces `more` bytes than those.
    async fn receive(pause: Duration, rate: Option<u64>, more: u64) -> Result<u64, SnapshotError> {
        let parts = stream::iter([10_000, 5000, 0]).then(async |rest| {
            tokio::time::sleep(if rest == 10_000 { pause } else { Duration::ZERO }).await;
            let (blob, remaining_bytes) = (vec![7; 5000].into(), rest + more);
            Ok(SnapshotResponse { remaining_bytes, blob, ..SnapshotResponse::default() })
        });
        let dir = tempfile::tempdir().unwrap();
        let (disk, file) = (Arc::new(disk::RealDisk), dir.path().join("snapshot.db"));
        Reception { disk, file, rate, stall: STALL }
            .write(Box::pin(parts), FIRST_MAX, |_, _| ())
            .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_has_more_time_to_start_than_to_continue() {
        assert_eq!(receive(2 * STALL, None, 0).await.unwrap(), 15_000);
        assert!(matches!(receive(2 * FIRST_MAX, None, 0).await, Err(SnapshotError::Stream(_))));
    }

    #[tokio::test(start_paused = true)]
    async fn reception_respects_the_rate_limit_and_the_free_space() {
        let started = Instant::now();
        receive(Duration::ZERO, Some(1000), 0).await.unwrap();
        assert_eq!(started.elapsed().as_secs(), 15);
        let refused = receive(Duration::ZERO, None, 1 << 60).await.unwrap_err();
        assert!(
            matches!(&refused, SnapshotError::Disk(it) if it.kind() == io::ErrorKind::StorageFull),
            "{refused}"
        );
    }
}
