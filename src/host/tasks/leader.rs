//! Transfers etcd leadership to another voter and waits until it has taken effect.

use std::time::Duration;

use base::MemberId;
use client::{Client, ClientError};
use tokio::time::Instant;

/// Longest wait for a leadership transfer.
pub const MOVE_LEADER_MAX: Duration = Duration::from_secs(5);
/// Interval between polls of the current leader.
pub const MOVE_LEADER_PAUSE: Duration = Duration::from_millis(20);

/// Why leadership did not move.
#[derive(Debug, thiserror::Error)]
pub enum LeaderTransferError {
    #[error("{0}")]
    Request(Box<ClientError>),
    #[error("member {target} did not become the leader within {MOVE_LEADER_MAX:?}")]
    TimedOut { target: MemberId },
}

/// Asks the leader that `client` is connected to to transfer leadership to `target`. Returns a line for the event log.
///
/// # Errors
/// The request fails, or `target` is not the leader after [`MOVE_LEADER_MAX`].
pub async fn hand_over(client: &Client, target: MemberId) -> Result<String, LeaderTransferError> {
    client.move_leader(target).await.map_err(|error| LeaderTransferError::Request(error.into()))?;
    let deadline = Instant::now() + MOVE_LEADER_MAX;
    loop {
        if let Ok(status) = client.status().await
            && status.leader == Some(target)
        {
            return Ok(format!("{target} is the leader"));
        }
        if Instant::now() >= deadline {
            return Err(LeaderTransferError::TimedOut { target });
        }
        tokio::time::sleep(MOVE_LEADER_PAUSE).await;
    }
}
