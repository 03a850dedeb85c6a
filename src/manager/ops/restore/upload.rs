//! Sends the snapshot of a restore to the agent's host, if that is another machine.

use std::path::Path;

use base::shown_transfer;
use disk::{Disk, Open};
use futures::{StreamExt as _, stream};
use tokio::time::{Duration, Instant, sleep, timeout};
use tonic::{Status, transport::Channel};
use wire::agentpb::{
    HelloRequest, StageSnapshotRequest, StageSnapshotResponse, agent_client::AgentClient,
};

use super::snapshot::{Owner, Snapshot};
use crate::outcome::Failure;

const CHUNK_BYTES: usize = 256 << 10;
/// Concurrent calls keep a link with a long round trip busy.
const CHUNKS_AHEAD: usize = 8;
/// The upload fails if no chunk arrives for this long.
const STALL_MAX: Duration = Duration::from_secs(90);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The agent that restores.
pub(crate) struct Link {
    pub(crate) agent: AgentClient<Channel>,
    /// Its host, unless it reads this machine's files in place.
    pub(super) remote_host: Option<String>,
}

impl Link {
    pub(crate) async fn new(
        mut agent: AgentClient<Channel>,
        is_remote: fn(&str) -> bool,
    ) -> Result<Self, Failure> {
        let host = agent.hello(HelloRequest {}).await?.into_inner().host;
        Ok(Self { agent, remote_host: is_remote(&host).then_some(host) })
    }

    /// Checks that the agent would accept the snapshot. A dry run removes one that the agent has built.
    pub(super) async fn check_upload(
        &mut self,
        snapshot: &Snapshot,
        is_dry_run: bool,
    ) -> Result<(), Failure> {
        let own = agent::staged_number(&snapshot.path.to_string_lossy());
        match (&snapshot.owner, &self.remote_host, is_dry_run) {
            (Owner::Agent { .. }, _, true) => clear(&mut self.agent, own).await,
            (Owner::Agent { .. }, _, false) | (_, None, _) => Ok(()),
            (_, _, true) => check(&mut self.agent, snapshot.bytes).await,
            (_, _, false) => clear(&mut self.agent, None).await,
        }
    }
}

/// Returns the path of the copy. The recovery verifies its checksum.
pub(super) async fn upload(
    agent: &AgentClient<Channel>,
    disk: &dyn Disk,
    file: &Path,
    upload: u64,
    mut report: impl FnMut(&dyn Fn() -> String),
) -> Result<String, Failure> {
    let (file, started) = (disk.open(file, Open::Read)?, Instant::now());
    let (file, total_bytes) = (&*file, file.len()?);
    let send_chunk = |offset, is_compressed| async move {
        let mut plain = vec![0; CHUNK_BYTES];
        let count = file.read_at(&mut plain, offset)?;
        plain.truncate(count);
        let content = if is_compressed { host::compress_chunk(&plain)? } else { plain.into() };
        let request = StageSnapshotRequest { upload, total_bytes, offset, content, is_compressed };
        send(agent.clone(), request).await
    };
    let stalled = |_elapsed| {
        Failure::failed(format!(
            "nothing was changed: cannot send the snapshot to the agent: no progress for {} s. Check the connection, or copy the file to a host and run the command there",
            STALL_MAX.as_secs()
        ))
    };
    // The first chunk creates the file, and its answer shows whether the agent can decompress.
    let first = timeout(STALL_MAX, send_chunk(0, false)).await.map_err(stalled)??;
    let offsets = stream::iter((0..total_bytes).step_by(CHUNK_BYTES).skip(1));
    let mut rest = offsets
        .map(|offset| send_chunk(offset, first.accepts_compressed))
        .buffer_unordered(CHUNKS_AHEAD);
    let mut sent = CHUNK_BYTES as u64;
    while timeout(STALL_MAX, rest.next()).await.map_err(stalled)?.transpose()?.is_some() {
        sent = total_bytes.min(sent + CHUNK_BYTES as u64);
        report(&|| shown_transfer(sent, total_bytes, started.elapsed()));
    }
    Ok(first.path.clone())
}

/// Repeats the call until the agent answers.
async fn send(
    mut agent: AgentClient<Channel>,
    request: StageSnapshotRequest,
) -> Result<StageSnapshotResponse, Failure> {
    loop {
        match agent.stage_snapshot(request.clone()).await {
            // Only an error of the connection has a source.
            Err(status) if std::error::Error::source(&status).is_some() => sleep(RETRY_DELAY).await,
            answer => return answer.map(tonic::Response::into_inner).map_err(refused),
        }
    }
}

/// Removes this command's snapshot, given by its number, and abandoned ones. That also shows that the
/// agent accepts uploads.
pub(super) async fn clear(
    agent: &mut AgentClient<Channel>,
    own: Option<u64>,
) -> Result<(), Failure> {
    let request = StageSnapshotRequest { upload: own.unwrap_or_default(), ..Default::default() };
    agent.stage_snapshot(request).await.map(drop).map_err(refused)
}

/// Checks that the agent accepts an upload of this size.
pub(crate) async fn check(agent: &mut AgentClient<Channel>, bytes: u64) -> Result<(), Failure> {
    let empty = StageSnapshotRequest { total_bytes: bytes, ..StageSnapshotRequest::default() };
    agent.stage_snapshot(empty).await.map(drop).map_err(refused)
}

fn refused(status: Status) -> Failure {
    let Failure { code, text, .. } = status.into();
    Failure::new(code, format!("cannot send the snapshot to the agent: {text}"))
}
