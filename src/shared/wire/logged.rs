//! Converts the requests that change users and roles to their form in the log.

use crate::etcdserverpb::{
    AuthRoleAddRequest, AuthRoleDeleteRequest, AuthRoleGrantPermissionRequest,
    AuthRoleRevokePermissionRequest, AuthUserAddRequest, AuthUserChangePasswordRequest,
    AuthUserDeleteRequest, AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, LoggedGrant,
    LoggedName, LoggedPassword, LoggedRevocation, LoggedUser, LoggedUserRole,
};

impl From<AuthUserAddRequest> for LoggedUser {
    fn from(request: AuthUserAddRequest) -> Self {
        Self {
            name: request.name.into(),
            password: request.password.into(),
            options: request.options,
            hashed_password: request.hashed_password.into(),
        }
    }
}

impl From<AuthUserDeleteRequest> for LoggedName {
    fn from(request: AuthUserDeleteRequest) -> Self {
        Self { name: request.name.into() }
    }
}

impl From<AuthUserChangePasswordRequest> for LoggedPassword {
    fn from(request: AuthUserChangePasswordRequest) -> Self {
        Self {
            name: request.name.into(),
            password: request.password.into(),
            hashed_password: request.hashed_password.into(),
        }
    }
}

impl From<AuthUserGrantRoleRequest> for LoggedUserRole {
    fn from(request: AuthUserGrantRoleRequest) -> Self {
        Self { user: request.user.into(), role: request.role.into() }
    }
}

impl From<AuthUserRevokeRoleRequest> for LoggedUserRole {
    fn from(request: AuthUserRevokeRoleRequest) -> Self {
        Self { user: request.name.into(), role: request.role.into() }
    }
}

impl From<AuthRoleAddRequest> for LoggedName {
    fn from(request: AuthRoleAddRequest) -> Self {
        Self { name: request.name.into() }
    }
}

impl From<AuthRoleDeleteRequest> for LoggedName {
    fn from(request: AuthRoleDeleteRequest) -> Self {
        Self { name: request.role.into() }
    }
}

impl From<AuthRoleGrantPermissionRequest> for LoggedGrant {
    fn from(request: AuthRoleGrantPermissionRequest) -> Self {
        Self { name: request.name.into(), perm: request.perm }
    }
}

impl From<AuthRoleRevokePermissionRequest> for LoggedRevocation {
    fn from(request: AuthRoleRevokePermissionRequest) -> Self {
        Self { role: request.role.into(), key: request.key, range_end: request.range_end }
    }
}
