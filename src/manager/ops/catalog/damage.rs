//! Passes the damage that a command has found to the agents, so that later listings leave it out.

use std::time::Duration;

use backup::Catalog;
use tokio::time::timeout;
use tonic::transport::Channel;
use wire::agentpb::{CheckBackupsRequest, agent_client::AgentClient};

use crate::session::Session;

const ANSWER_MAX: Duration = Duration::from_secs(5 * 60);

/// The agents read the files again before they mark them. A failure is only a warning.
pub async fn report_damage(
    catalog: &Catalog,
    agent: &mut AgentClient<Channel>,
    session: &mut Session,
) {
    let Some(suspects) = agent::suspects(catalog) else { return };
    let request = CheckBackupsRequest { id: String::new(), suspects: Some(suspects) };
    let cause = match timeout(ANSWER_MAX, agent.check_backups(request)).await {
        Ok(Ok(answer)) => answer.into_inner().errors.join("; "),
        Ok(Err(status)) => status.message().to_owned(),
        Err(_elapsed) => format!("no answer within {ANSWER_MAX:?}"),
    };
    if !cause.is_empty() {
        session.warning(&format!(
            "the damage was not recorded, so `backup list` may still offer those states: {cause}"
        ));
    }
}
