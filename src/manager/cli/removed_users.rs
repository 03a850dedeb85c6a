//! Finishes the withdrawal of access by an edit of the spec, as `user remove` does for its argument.

use base::certificates::HolderRole;
use host::problem::ProblemCode;
use ops::{
    certificates, connect,
    outcome::Failure,
    reporter::{Output, Reporter},
};
use spec::{Binary, ClusterSpec};
use tonic::transport::Channel;
use wire::agentpb::{CertificatesRequest, SpecResponse, UsersRequest, agent_client::AgentClient};

use crate::{certificates::revoke, restarts::close_connections, ui::Ui};

/// Revokes the client certificates of the users that `spec` has dropped, so that a later user of the
/// same name does not inherit them, and closes the connections of all who have lost access. Call it once
/// `spec` is applied.
pub(crate) async fn withdraw_access(
    agent: &mut AgentClient<Channel>,
    before: &SpecResponse,
    spec: &ClusterSpec,
    output: Output,
    ui: &mut Ui,
) -> Result<(), Failure> {
    let Ok(before) = spec::parse(before.source.as_ref(), &before.text) else { return Ok(()) };
    let mut removed = Vec::from_iter(before.spec.accounts.users.into_keys());
    removed.retain(|name| !spec.accounts.users.contains_key(name));
    if !removed.is_empty() {
        // The agents keep a user that the manager needs.
        let answer = agent.users(UsersRequest {}).await?.into_inner();
        let list: agent::UserList =
            serde_json::from_str(&answer.json).map_err(std::io::Error::from)?;
        removed.retain(|name| !list.users.iter().any(|it| it.name == *name && it.exists));
    }
    if spec.renewal.is_some() && !removed.is_empty() {
        let (issued, revoked) = certificates::recorded(agent).await.map_err(|error| {
            let names = removed.join(", ");
            Failure::failed(format!("cannot revoke the certificates of {names}: {error}. Run `etcd-manager pki revoke` for each"))
        })?;
        for name in &removed {
            let valid = issued.iter().filter(|it| !revoked.contains(&it.serial));
            let own = valid.filter(|it| it.holder == *name && it.role == HolderRole::Client);
            let serials = Vec::from_iter(own.map(|it| it.serial.clone()));
            if serials.is_empty() {
                continue;
            }
            let (revoke, holder) = (serials.clone(), name.clone());
            agent
                .certificates(CertificatesRequest { revoke, holder, ..Default::default() })
                .await?;
            serials.iter().for_each(|serial| ui.error(&revoke::line(name, serial)));
        }
    }
    // The agents also remember a reduction by an earlier apply that was interrupted.
    let holders = if !removed.is_empty() {
        removed.join(", ")
    } else if spec.nodes.iter().any(|node| node.binary != Binary::InTree)
        && connect::status(agent).await.is_ok_and(|it| it.has(&ProblemCode::OpenWatches))
    {
        "the users who have lost permissions".to_owned()
    } else {
        return Ok(());
    };
    Box::pin(close_connections(agent, spec, &holders, output, ui)).await
}
