//! Reads and changes users and roles. The calls need the `root` role while authentication is enabled.

use wire::{
    authpb::Permission,
    etcdserverpb::{
        self as pb, AuthRoleGetRequest, AuthRoleListRequest, AuthUserGetRequest,
        AuthUserListRequest, AuthenticateRequest,
    },
};

use crate::{
    auth::REFUSES,
    connection::{Client, Connection},
    error::ClientError,
};

impl Client {
    /// The names of all users.
    pub async fn user_names(&self) -> Result<Vec<String>, ClientError> {
        let call =
            |to: Connection| async move { to.roles().user_list(AuthUserListRequest {}).await };
        Ok(self.call("user list", call).await?.0.users)
    }

    /// The roles of a user.
    pub async fn roles_of(&self, user: &str) -> Result<Vec<String>, ClientError> {
        let answer = self.call("user get", |to| {
            let request = AuthUserGetRequest { name: user.to_owned() };
            async move { to.roles().user_get(request).await }
        });
        Ok(answer.await?.0.roles)
    }

    /// Whether the cluster accepts this password. The client keeps its own user.
    pub async fn accepts_login(&self, user: &str, password: &str) -> Result<bool, ClientError> {
        let answer = self.call("authenticate", |to| {
            let request =
                AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
            async move { to.users().authenticate(request).await }
        });
        match answer.await {
            Ok(_) => Ok(true),
            Err(ClientError::Refused { message, .. })
                if REFUSES.iter().any(|refusal| message.contains(refusal)) =>
            {
                Ok(false)
            }
            Err(error) => Err(error),
        }
    }

    /// The names of all roles.
    pub async fn role_names(&self) -> Result<Vec<String>, ClientError> {
        let call =
            |to: Connection| async move { to.roles().role_list(AuthRoleListRequest {}).await };
        Ok(self.call("role list", call).await?.0.roles)
    }

    /// The permissions of a role.
    pub async fn permissions_of(&self, role: &str) -> Result<Vec<Permission>, ClientError> {
        let answer = self.call("role get", |to| {
            let request = AuthRoleGetRequest { role: role.to_owned() };
            async move { to.roles().role_get(request).await }
        });
        Ok(answer.await?.0.perm)
    }
}

/// Each of these changes succeeds if it has been made already.
impl Client {
    pub async fn add_user(&self, name: &str, password: &str) -> Result<(), ClientError> {
        let answer = self.call("user add", |to| {
            let request = pb::AuthUserAddRequest {
                name: name.into(),
                password: password.into(),
                options: Some(wire::authpb::UserAddOptions::default()),
                ..Default::default()
            };
            async move { to.roles().user_add(request).await }
        });
        or_done(answer.await, "already exists")
    }

    pub async fn set_password(&self, name: &str, password: &str) -> Result<(), ClientError> {
        let answer = self.call("user passwd", |to| {
            let request = pb::AuthUserChangePasswordRequest {
                name: name.into(),
                password: password.into(),
                ..Default::default()
            };
            async move { to.roles().user_change_password(request).await }
        });
        answer.await.map(drop)
    }

    pub async fn delete_user(&self, name: &str) -> Result<(), ClientError> {
        let answer = self.call("user delete", |to| {
            let request = pb::AuthUserDeleteRequest { name: name.into() };
            async move { to.roles().user_delete(request).await }
        });
        or_done(answer.await, "name not found")
    }

    pub async fn grant_role(&self, user: &str, role: &str) -> Result<(), ClientError> {
        let answer = self.call("user grant-role", |to| {
            let request = pb::AuthUserGrantRoleRequest { user: user.into(), role: role.into() };
            async move { to.roles().user_grant_role(request).await }
        });
        answer.await.map(drop)
    }

    pub async fn revoke_role(&self, user: &str, role: &str) -> Result<(), ClientError> {
        let answer = self.call("user revoke-role", |to| {
            let request = pb::AuthUserRevokeRoleRequest { name: user.into(), role: role.into() };
            async move { to.roles().user_revoke_role(request).await }
        });
        or_done(answer.await, "not granted")
    }

    pub async fn add_role(&self, name: &str) -> Result<(), ClientError> {
        let answer = self.call("role add", |to| {
            let request = pb::AuthRoleAddRequest { name: name.into() };
            async move { to.roles().role_add(request).await }
        });
        or_done(answer.await, "already exists")
    }

    pub async fn delete_role(&self, name: &str) -> Result<(), ClientError> {
        let answer = self.call("role delete", |to| {
            let request = pb::AuthRoleDeleteRequest { role: name.into() };
            async move { to.roles().role_delete(request).await }
        });
        or_done(answer.await, "role name not found")
    }

    pub async fn grant_permission(
        &self,
        role: &str,
        permission: &Permission,
    ) -> Result<(), ClientError> {
        let answer = self.call("role grant-permission", |to| {
            let request = pb::AuthRoleGrantPermissionRequest {
                name: role.into(),
                perm: Some(permission.clone()),
            };
            async move { to.roles().role_grant_permission(request).await }
        });
        answer.await.map(drop)
    }

    pub async fn revoke_permission(
        &self,
        role: &str,
        permission: &Permission,
    ) -> Result<(), ClientError> {
        let answer = self.call("role revoke-permission", |to| {
            let request = pb::AuthRoleRevokePermissionRequest {
                role: role.into(),
                key: permission.key.clone(),
                range_end: permission.range_end.clone(),
            };
            async move { to.roles().role_revoke_permission(request).await }
        });
        or_done(answer.await, "not granted")
    }

    pub async fn enable_auth(&self) -> Result<(), ClientError> {
        let answer = self.call("auth enable", |to| async move {
            to.roles().auth_enable(pb::AuthEnableRequest {}).await
        });
        answer.await.map(drop)
    }

    pub async fn disable_auth(&self) -> Result<(), ClientError> {
        let answer = self.call("auth disable", |to| async move {
            to.roles().auth_disable(pb::AuthDisableRequest {}).await
        });
        answer.await.map(drop)
    }
}

/// Treats a refusal that contains `done` as success.
fn or_done<T>(result: Result<T, ClientError>, done: &str) -> Result<(), ClientError> {
    match result {
        Err(ClientError::Refused { message, .. }) if message.contains(done) => Ok(()),
        other => other.map(drop),
    }
}
