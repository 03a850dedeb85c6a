//! A client of one member that can call as several users.

use std::collections::BTreeMap;

use anyhow::Result;
use tonic::{Request, Status};
use wire::etcdserverpb::{
    AuthDisableRequest, AuthRoleDeleteRequest, AuthRoleListRequest, AuthUserDeleteRequest,
    AuthUserListRequest, AuthenticateRequest,
};

use crate::harness::{api::Api, cluster::Node};

/// The gRPC stubs, and each user's latest token.
pub(crate) struct Session {
    pub(crate) api: Api,
    tokens: BTreeMap<String, String>,
    /// Whether this client has seen auth enabled. Otherwise it sends no token, because 3.4 rejects
    /// tokens while auth is disabled (docs/etcd-node/compatibility.md).
    pub(crate) enabled: bool,
}

impl Session {
    pub(crate) fn open(node: &Node) -> Result<Self> {
        Ok(Self { api: node.api()?, tokens: BTreeMap::new(), enabled: false })
    }

    /// Opens a session on a cluster with auth enabled, and logs a user in.
    pub(crate) async fn of(node: &Node, user: &str, password: &str) -> Result<Self> {
        let mut session = Self::open(node)?;
        session.login(user, password).await?;
        session.enabled = true;
        Ok(session)
    }

    pub(crate) async fn login(&mut self, user: &str, password: &str) -> Result<String, Status> {
        let login = AuthenticateRequest { name: user.to_owned(), password: password.to_owned() };
        let token = self.api.auth.authenticate(login).await?.into_inner().token;
        self.tokens.insert(user.to_owned(), token.clone());
        Ok(token)
    }

    /// Uses a token from another session.
    pub(crate) fn set_token(&mut self, user: &str, token: &str) {
        self.tokens.insert(user.to_owned(), token.to_owned());
    }

    /// Wraps a message in a request with the token of `who`, if there is one.
    pub(crate) fn call<T>(&self, who: &str, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(token) = self.tokens.get(who).filter(|_| self.enabled) {
            let token = token.parse().expect("tokens are ASCII");
            request.metadata_mut().insert("token", token);
        }
        request
    }

    /// Turns auth off and removes all users and roles.
    pub(crate) async fn wipe(&mut self) -> Result<(), String> {
        let failed = |status: Status| format!("wiping: {status}");
        let login = self.login("root", "root").await;
        self.enabled =
            !login.as_ref().is_err_and(|refused| refused.message().contains("not enabled"));
        if self.enabled {
            login.map_err(failed)?;
            let disable = self.call("root", AuthDisableRequest {});
            self.api.auth.auth_disable(disable).await.map_err(failed)?;
            self.enabled = false;
        }
        let users = self.api.auth.user_list(AuthUserListRequest {}).await.map_err(failed)?;
        for name in users.into_inner().users {
            self.api.auth.user_delete(AuthUserDeleteRequest { name }).await.map_err(failed)?;
        }
        let roles = self.api.auth.role_list(AuthRoleListRequest {}).await.map_err(failed)?;
        for role in roles.into_inner().roles {
            self.api.auth.role_delete(AuthRoleDeleteRequest { role }).await.map_err(failed)?;
        }
        Ok(())
    }
}
