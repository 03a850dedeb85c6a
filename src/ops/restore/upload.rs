//! Sends the snapshot of a restore to the agent's host, if that is another machine.

use std::path::Path;

use disk::{Disk, Open};
use tonic::{Code, Status, transport::Channel};
use wire::agentpb::{StageSnapshotRequest, agent_client::AgentClient};

use crate::outcome::{Failure, REFUSED};

const CHUNK_BYTES: usize = 2 << 20;

/// Returns the path of the copy. The recovery verifies its checksum.
pub(super) async fn upload(
    agent: &mut AgentClient<Channel>,
    disk: &dyn Disk,
    file: &Path,
    upload: u64,
) -> Result<String, Failure> {
    let file = disk.open(file, Open::Read)?;
    let (total_bytes, mut offset) = (file.len()?, 0);
    loop {
        let mut content = vec![0; CHUNK_BYTES];
        let count = file.read_at(&mut content, offset)?;
        content.truncate(count);
        let request = StageSnapshotRequest { upload, total_bytes, offset, content: content.into() };
        let path = agent.stage_snapshot(request).await.map_err(refused)?.into_inner().path;
        offset += count as u64;
        if count == 0 || offset >= total_bytes {
            return Ok(path);
        }
    }
}

/// Removes earlier uploads, which also shows that the agent accepts new ones.
pub(super) async fn clear(agent: &mut AgentClient<Channel>) -> Result<(), Failure> {
    agent.stage_snapshot(StageSnapshotRequest::default()).await.map(drop).map_err(refused)
}

/// Checks that the agent accepts an upload of this size.
pub(super) async fn check(agent: &mut AgentClient<Channel>, bytes: u64) -> Result<(), Failure> {
    clear(agent).await?;
    let empty = StageSnapshotRequest { total_bytes: bytes, ..StageSnapshotRequest::default() };
    agent.stage_snapshot(empty).await.map_err(refused)?;
    clear(agent).await
}

fn refused(status: Status) -> Failure {
    if status.code() == Code::Unimplemented {
        let text = "nothing was changed: the agent is too old to accept an uploaded snapshot. Run this command on its host";
        return Failure::new(REFUSED, text);
    }
    let Failure { code, text } = status.into();
    Failure::new(code, format!("cannot send the snapshot to the agent: {text}"))
}
