//! Makes one change to etcd's users and roles. Every change can be repeated.

use client::Client;
use plan::{AccountChange as Change, KeyRange};
use spec::{ClusterSpec, accounts::Access};
use wire::authpb::{Permission, permission::Type};

use super::read::AccountError;
use crate::cluster::AgentContext;

/// A password of 192 random bits.
#[must_use]
pub fn random_password() -> String {
    base::hex(&rand::random::<[u8; 24]>())
}

pub(crate) async fn apply(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    client: &Client,
    change: &Change,
) -> Result<(), AccountError> {
    let files = spec.password_files();
    // etcd could never give a password to a user that was created without one.
    let password = |user: &str| match files.get(user) {
        Some(file) => host::read_password(file, cluster.host.desired.rules())
            .map_err(AccountError::PasswordFile),
        None => Ok(random_password()),
    };
    match change {
        Change::AddRole { role } => client.add_role(role).await?,
        Change::Grant { role, access, keys } | Change::Restrict { role, access, keys } => {
            client.grant_permission(role, &permission(*access, keys)).await?;
        }
        Change::Revoke { role, access, keys } => {
            client.revoke_permission(role, &permission(*access, keys)).await?;
        }
        Change::AddUser { user } => client.add_user(user, &password(user)?).await?,
        Change::SetPassword { user } => set_password(client, user, &password(user)?).await?,
        Change::GrantRole { user, role } => client.grant_role(user, role).await?,
        Change::RevokeRole { user, role } => client.revoke_role(user, role).await?,
        Change::DeleteUser { user } => client.delete_user(user).await?,
        Change::DeleteRole { role } => client.delete_role(role).await?,
        Change::Enable if client.is_auth_enabled().await? => {}
        Change::Enable => {
            for user in files.keys() {
                client.set_password(user, &password(user)?).await?;
            }
            if let Some(auth) = &spec.auth {
                recreate(client, &auth.user, &password(&auth.user)?).await?;
            }
            client.enable_auth().await?;
        }
        Change::Disable => client.disable_auth().await?,
    }
    Ok(())
}

/// R20: etcd ignores the password of a user that was created without one, and does not reveal that
/// before authentication is enabled. The manager's user is therefore created again, with the same roles.
async fn recreate(client: &Client, user: &str, password: &str) -> Result<(), AccountError> {
    let roles = client.roles_of(user).await?;
    client.delete_user(user).await?;
    client.add_user(user, password).await?;
    for role in roles.iter().map(String::as_str).chain([spec::accounts::ROOT]) {
        client.grant_role(user, role).await?;
    }
    Ok(())
}

/// Sets a password and, if authentication is enabled, tests it.
pub(super) async fn set_password(
    client: &Client,
    user: &str,
    password: &str,
) -> Result<(), AccountError> {
    client.set_password(user, password).await?;
    if client.is_auth_enabled().await? && !client.accepts_login(user, password).await? {
        return Err(AccountError::NoPassword(user.to_owned()));
    }
    Ok(())
}

fn permission(access: Access, keys: &KeyRange) -> Permission {
    let kind = match access {
        Access::Read => Type::Read,
        Access::Write => Type::Write,
        Access::ReadWrite => Type::Readwrite,
    };
    Permission {
        perm_type: kind.into(),
        key: keys.key.clone().into(),
        range_end: keys.end.clone().into(),
    }
}
