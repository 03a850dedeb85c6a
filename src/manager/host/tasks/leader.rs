//! Transfers etcd leadership to another voter and waits until it has taken effect.

use std::time::Duration;

use base::MemberId;
use client::{Client, ClientError, ClientOptions};
use spec::Launch;
use tokio::time::Instant;

use crate::{error::BoxError, host::Host, member_client::cluster::client_of};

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

/// Connects to the member that was started with `leader`, on any host, and calls [`hand_over`].
pub async fn transfer_leadership(
    host: &Host,
    leader: &Launch,
    target: MemberId,
) -> Result<(), BoxError> {
    if let Some(machine) = host.machine.get() {
        return machine.transfer_leadership(leader, target);
    }
    let options = ClientOptions { request_timeout: MOVE_LEADER_MAX, ..ClientOptions::default() };
    hand_over(&client_of(host, std::slice::from_ref(leader), options)?, target).await?;
    Ok(())
}
