//! Lists users and roles. The calls need the `root` role while authentication is enabled.

use wire::{
    authpb::Permission,
    etcdserverpb::{
        AuthRoleGetRequest, AuthRoleListRequest, AuthUserGetRequest, AuthUserListRequest,
        AuthenticateRequest,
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
