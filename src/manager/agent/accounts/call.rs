//! Answers the calls of `user list` and `user add`.

use std::collections::BTreeSet;

use base::ErrorChain;
use serde::{Deserialize, Serialize};
use spec::{
    ClusterSpec,
    accounts::{Login, ROOT},
};
use tonic::Status;
use wire::agentpb::{SetPasswordRequest, SetPasswordResponse, UsersResponse};

use super::{
    change,
    read::{self, AccountError, Purpose},
};
use crate::{cluster::AgentContext, hosts};

/// The output of `user list`.
#[derive(Debug, Serialize, Deserialize)]
pub struct UserList {
    /// Whether authentication is enabled.
    pub enabled: bool,
    pub users: Vec<UserRow>,
    /// The names of all roles in etcd.
    pub roles: BTreeSet<String>,
}

/// A user of etcd or of the applied spec. Its roles and access are those in etcd.
#[derive(Debug, Serialize, Deserialize)]
pub struct UserRow {
    pub name: String,
    pub exists: bool,
    /// `certificate` or `password`. `None` if the spec does not declare the user.
    pub login: Option<String>,
    pub roles: BTreeSet<String>,
    pub access: BTreeSet<String>,
}

impl From<AccountError> for Status {
    fn from(error: AccountError) -> Self {
        Self::failed_precondition(format!("cannot manage etcd's users: {}", ErrorChain(&error)))
    }
}

pub(crate) async fn list(
    cluster: &AgentContext,
    spec: &ClusterSpec,
) -> Result<UsersResponse, Status> {
    let observation = hosts::observe(cluster, spec).await;
    let state = Box::pin(read::read(cluster, spec, &observation, Purpose::Change)).await?;
    let names: BTreeSet<&String> = state.users.keys().chain(spec.accounts.users.keys()).collect();
    let users = names.into_iter().map(|name| {
        let roles = state.users.get(name).cloned().unwrap_or_default();
        let granted = roles.iter().filter_map(|role| state.roles.get(role)).flatten();
        let access = if roles.contains(ROOT) {
            ["everything".to_owned()].into()
        } else {
            granted.map(|(keys, access)| format!("{access} on {keys}")).collect()
        };
        let login = spec.accounts.users.get(name).map(|user| {
            if user.login == Login::Certificate { "certificate" } else { "password" }.to_owned()
        });
        UserRow { name: name.clone(), exists: state.users.contains_key(name), login, roles, access }
    });
    let roles = state.roles.keys().cloned().collect();
    let json =
        serde_json::to_string(&UserList { enabled: state.enabled, users: users.collect(), roles });
    Ok(UsersResponse { json: json.map_err(|error| Status::internal(error.to_string()))? })
}

pub(crate) async fn set_password(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    request: &SetPasswordRequest,
) -> Result<SetPasswordResponse, Status> {
    let SetPasswordRequest { user, password, replace } = request;
    let refuse = |why: &str| {
        Err(Status::failed_precondition(format!("cannot set the password of {user}: {why}")))
    };
    let observation = hosts::observe(cluster, spec).await;
    // R20: this includes the manager's user.
    if spec.password_files().contains_key(user.as_str()) {
        return refuse("it comes from a `password-file` of the spec");
    } else if password.is_empty() {
        return refuse("it is empty");
    } else if let Some(pause) = &cluster.control.state().paused {
        return refuse(&format!("{pause}; try again after `etcd-manager resume`"));
    } else if observation.stores_empty_passwords() {
        return refuse("etcd 3.4 and 3.5 are mixed; finish the upgrade first");
    }
    let state = Box::pin(read::read(cluster, spec, &observation, Purpose::Change)).await?;
    let client = read::connect(cluster, spec, &observation)?;
    if !state.users.contains_key(user) {
        client.add_user(user, password).await.map_err(AccountError::from)?;
    }
    let is_accepted =
        state.enabled && client.accepts_login(user, password).await.map_err(AccountError::from)?;
    if !is_accepted && *replace {
        change::set_password(&client, user, password).await?;
    } else if !is_accepted && state.enabled {
        return refuse("etcd has another one. To replace it, pass --reset-password");
    }
    Ok(SetPasswordResponse {})
}
