//! Tells the leader agent that the command of a restore is still running. Without that, a prepared
//! restore does not stop the nodes.

use std::{convert::Infallible, time::Duration};

use tonic::transport::Channel;
use wire::agentpb::{RecoverRequest, agent_client::AgentClient, progress::Outcome};

const INTERVAL: Duration = Duration::from_millis(400);
/// The pause after a refusal.
const RETRY_DELAY: Duration = Duration::from_secs(5);

pub(super) async fn report(agent: &mut AgentClient<Channel>, id: u64) -> Infallible {
    let timeout_ms = base::millis(RETRY_DELAY);
    let request = RecoverRequest { follow: id, restore_id: id, timeout_ms, ..Default::default() };
    loop {
        let answer = async { agent.recover(request.clone()).await?.get_mut().message().await };
        let is_heard =
            matches!(answer.await, Ok(Some(line)) if line.outcome() == Outcome::Converged);
        tokio::time::sleep(if is_heard { INTERVAL } else { RETRY_DELAY }).await;
    }
}
