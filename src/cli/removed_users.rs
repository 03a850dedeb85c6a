//! Finishes the withdrawal of access by an edit of the spec, as `user remove` does for its argument.

use base::certificates::HolderRole;
use ops::{
    certificates,
    outcome::Failure,
    reporter::{Output, Reporter},
};
use spec::ClusterSpec;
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
    let changes = plan::account_changes(&before.spec.accounts, &spec.accounts);
    let names = |kind| changes.iter().filter(move |it| it.0 == kind).map(|it| it.1.to_owned());
    let mut removed = Vec::from_iter(names("delete-user"));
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
    let reduced = names("revoke-role").chain(names("revoke").map(|role| format!("role {role}")));
    removed.extend(reduced.filter(|_| spec.accounts.enabled != Some(false)));
    if removed.is_empty() {
        return Ok(());
    }
    Box::pin(close_connections(agent, spec, &removed.join(", "), output, ui)).await
}
