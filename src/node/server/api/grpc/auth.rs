//! The Auth service: users, roles and logins. Changes go through the log and are authorised when
//! applied. Reads are served locally after a read-index barrier.

use std::sync::Arc;

use base::versions::NodeVersion;
use port::admission::Account;
use state::{ApiError, Response as Applied};
use tonic::{Request, Response, Status};
use wire::authpb::{Permission, permission};
use wire::etcdserverpb::{
    AuthDisableRequest, AuthDisableResponse, AuthEnableRequest, AuthEnableResponse,
    AuthRoleAddRequest, AuthRoleAddResponse, AuthRoleDeleteRequest, AuthRoleDeleteResponse,
    AuthRoleGetRequest, AuthRoleGetResponse, AuthRoleGrantPermissionRequest,
    AuthRoleGrantPermissionResponse, AuthRoleListRequest, AuthRoleListResponse,
    AuthRoleRevokePermissionRequest, AuthRoleRevokePermissionResponse, AuthStatusRequest,
    AuthStatusResponse, AuthUserAddRequest, AuthUserAddResponse, AuthUserChangePasswordRequest,
    AuthUserChangePasswordResponse, AuthUserDeleteRequest, AuthUserDeleteResponse,
    AuthUserGetRequest, AuthUserGetResponse, AuthUserGrantRoleRequest, AuthUserGrantRoleResponse,
    AuthUserListRequest, AuthUserListResponse, AuthUserRevokeRoleRequest,
    AuthUserRevokeRoleResponse, AuthenticateRequest, AuthenticateResponse, InternalRaftRequest,
    ResponseHeader, auth_server::Auth,
};

use super::{
    guard::{OnLearner, admit, credentials},
    status::{mismatch, refuse, refuse_as},
};
use crate::{auth::Credentials, server::Server};

#[derive(Debug)]
pub(super) struct AuthService {
    server: Arc<Server>,
}

impl AuthService {
    pub(super) fn new(server: Arc<Server>) -> Self {
        Self { server }
    }

    /// Proposes a change on behalf of the caller, and returns the response header.
    async fn change(
        &self,
        caller: &Credentials,
        request: InternalRaftRequest,
    ) -> Result<Option<ResponseHeader>, Status> {
        let outcome = async {
            let who = self.server.identify_somebody(caller).await;
            let op = state::v3_op(&request).unwrap_or_default();
            let who = who.inspect_err(|error| self.server.log_denial(op, None, error))?;
            state::validate::names(&request)?;
            self.server.propose_as(who.as_ref(), request).await
        };
        let applied = outcome.await.map_err(|error| refuse_as(self.server.version(), &error))?;
        let Applied::Auth { header, .. } = applied else {
            return Err(mismatch());
        };
        let mut header = Some(header);
        self.server.fill(&mut header);
        Ok(header)
    }

    /// Performs a linearizable read of the auth state. `answer` must also check the caller's
    /// permissions.
    async fn read<R, T>(
        &self,
        request: &Request<R>,
        answer: impl FnOnce(&state::Auth, Option<&state::Identity>) -> Result<T, ApiError>,
    ) -> Result<(Option<ResponseHeader>, T), Status> {
        admit(&self.server, request, OnLearner::Refuses)?;
        let caller = credentials(request);
        let outcome = async {
            self.server.linearizable_read().await?;
            let who = self.server.identify(&caller).await?;
            answer(self.server.auth(), who.as_ref())
        };
        let answer = outcome.await.map_err(|error| refuse(&error))?;
        Ok((Some(self.server.header()), answer))
    }
}

/// Implements the service. Each listed method only proposes its request as one field of a log
/// entry.
macro_rules! changes {
    ($($call:ident($request:ident) -> $response:ident, $field:ident;)*) => {
        #[tonic::async_trait]
        impl Auth for AuthService {
            $(async fn $call(&self, request: Request<$request>) -> Result<Response<$response>, Status> {
                admit(&self.server, &request, OnLearner::Refuses)?;
                let caller = credentials(&request);
                let $field = Some(request.into_inner().into());
                let change = InternalRaftRequest { $field, ..Default::default() };
                let header = self.change(&caller, change).await?;
                Ok(Response::new($response { header }))
            })*

            async fn user_add(
                &self,
                request: Request<AuthUserAddRequest>,
            ) -> Result<Response<AuthUserAddResponse>, Status> {
                self.add_user(request).await
            }

            async fn user_change_password(
                &self,
                request: Request<AuthUserChangePasswordRequest>,
            ) -> Result<Response<AuthUserChangePasswordResponse>, Status> {
                self.change_password(request).await
            }

            async fn authenticate(
                &self,
                request: Request<AuthenticateRequest>,
            ) -> Result<Response<AuthenticateResponse>, Status> {
                super::measure::name_login(&self.server, &request);
                admit(&self.server, &request, OnLearner::Refuses)?;
                let origin = request.extensions().get().and_then(Account::origin);
                let answer = self.server.authenticate(origin, request.into_inner()).await;
                answer.map(Response::new).map_err(|error| refuse(&error))
            }

            async fn auth_status(
                &self,
                request: Request<AuthStatusRequest>,
            ) -> Result<Response<AuthStatusResponse>, Status> {
                self.status(request).await
            }

            async fn user_get(
                &self,
                request: Request<AuthUserGetRequest>,
            ) -> Result<Response<AuthUserGetResponse>, Status> {
                self.get_user(request).await
            }

            async fn user_list(
                &self,
                request: Request<AuthUserListRequest>,
            ) -> Result<Response<AuthUserListResponse>, Status> {
                self.list_users(request).await
            }

            async fn role_get(
                &self,
                request: Request<AuthRoleGetRequest>,
            ) -> Result<Response<AuthRoleGetResponse>, Status> {
                self.get_role(request).await
            }

            async fn role_list(
                &self,
                request: Request<AuthRoleListRequest>,
            ) -> Result<Response<AuthRoleListResponse>, Status> {
                self.list_roles(request).await
            }
        }
    };
}

changes! {
    auth_enable(AuthEnableRequest) -> AuthEnableResponse, auth_enable;
    auth_disable(AuthDisableRequest) -> AuthDisableResponse, auth_disable;
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse, auth_user_delete;
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse, auth_user_grant_role;
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse, auth_user_revoke_role;
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse, auth_role_add;
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse, auth_role_delete;
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse, auth_role_grant_permission;
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse, auth_role_revoke_permission;
}

impl AuthService {
    /// Hashing the password is expensive, so the caller is checked first.
    async fn add_user(
        &self,
        request: Request<AuthUserAddRequest>,
    ) -> Result<Response<AuthUserAddResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let mut add = request.into_inner();
        let hidden = async {
            self.server.may_set_password("AuthUserAdd", &caller).await?;
            self.server.hide_password(&mut add).await
        };
        hidden.await.map_err(|error| refuse(&error))?;
        let change = InternalRaftRequest { auth_user_add: Some(add.into()), ..Default::default() };
        let header = self.change(&caller, change).await?;
        Ok(Response::new(AuthUserAddResponse { header }))
    }

    async fn change_password(
        &self,
        request: Request<AuthUserChangePasswordRequest>,
    ) -> Result<Response<AuthUserChangePasswordResponse>, Status> {
        admit(&self.server, &request, OnLearner::Refuses)?;
        let caller = credentials(&request);
        let mut new = request.into_inner();
        let hidden = async {
            self.server.may_set_password("AuthUserChangePassword", &caller).await?;
            self.server.hide_changed_password(&mut new).await
        };
        hidden.await.map_err(|error| refuse(&error))?;
        let auth_user_change_password = Some(new.into());
        let change = InternalRaftRequest { auth_user_change_password, ..Default::default() };
        let header = self.change(&caller, change).await?;
        Ok(Response::new(AuthUserChangePasswordResponse { header }))
    }

    /// Unlike in etcd, this is not logged, because a 3.4 member would crash on the entry.
    async fn status(
        &self,
        request: Request<AuthStatusRequest>,
    ) -> Result<Response<AuthStatusResponse>, Status> {
        let answer = self.read(&request, |auth, who| {
            if self.server.version() < NodeVersion::V3_7 {
                auth.is_admin(who)?;
            }
            Ok((auth.is_enabled(), auth.revision()))
        });
        let (header, (enabled, auth_revision)) = answer.await?;
        Ok(Response::new(AuthStatusResponse { header, enabled, auth_revision }))
    }

    async fn get_user(
        &self,
        request: Request<AuthUserGetRequest>,
    ) -> Result<Response<AuthUserGetResponse>, Status> {
        let name = &request.get_ref().name;
        let answer = self.read(&request, |auth, who| {
            auth.may_see_user(who, name)?;
            auth.roles_of(name)
        });
        let (header, roles) = answer.await?;
        Ok(Response::new(AuthUserGetResponse { header, roles }))
    }

    async fn list_users(
        &self,
        request: Request<AuthUserListRequest>,
    ) -> Result<Response<AuthUserListResponse>, Status> {
        let answer = self.read(&request, |auth, who| {
            auth.is_admin(who)?;
            Ok(auth.users())
        });
        let (header, users) = answer.await?;
        Ok(Response::new(AuthUserListResponse { header, users }))
    }

    async fn get_role(
        &self,
        request: Request<AuthRoleGetRequest>,
    ) -> Result<Response<AuthRoleGetResponse>, Status> {
        let role = &request.get_ref().role;
        let answer = self.read(&request, |auth, who| {
            auth.may_see_role(who, role)?;
            let stored = auth.permissions_of(role)?;
            if role != "root" || self.server.version() < NodeVersion::V3_6 {
                return Ok(stored);
            }
            // Later versions report the role's effective permission: everything.
            let perm_type = permission::Type::Readwrite.into();
            Ok(vec![Permission { perm_type, key: "".into(), range_end: "\0".into() }])
        });
        let (header, perm) = answer.await?;
        Ok(Response::new(AuthRoleGetResponse { header, perm }))
    }

    async fn list_roles(
        &self,
        request: Request<AuthRoleListRequest>,
    ) -> Result<Response<AuthRoleListResponse>, Status> {
        let answer = self.read(&request, |auth, who| {
            auth.is_admin(who)?;
            Ok(auth.roles())
        });
        let (header, roles) = answer.await?;
        Ok(Response::new(AuthRoleListResponse { header, roles }))
    }
}
