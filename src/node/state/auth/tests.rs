//! Fixtures that drive the auth store with requests.

mod changes;
mod permits;

use std::{path::Path, sync::Arc, time::Duration};

use backend::Options;
use disk::{Disk, sim::SimDisk};
use wire::etcdserverpb::{
    AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
    AuthRoleGrantPermissionRequest, AuthRoleRevokePermissionRequest, AuthUserAddRequest,
    AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGrantRoleRequest,
    AuthUserRevokeRoleRequest, Compare, DeleteRangeRequest, InternalAuthenticateRequest,
    InternalRaftRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RequestHeader, RequestOp,
    TxnRequest, request_op::Request,
};

use super::*;
use crate::lease::{LeaseOptions, Lessor};

/// An auth store over a backend of its own.
struct World {
    auth: Auth,
    backend: Backend,
    lessor: Lessor,
    index: u64,
}

type Outcome = Result<Option<AuthEvent>, ApiError>;

impl World {
    fn new() -> Self {
        let options = Options { flush_interval: Duration::from_secs(3600), ..Options::default() };
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let backend = Backend::open(disk, Path::new("state.redb"), options).unwrap();
        let auth = Auth::default();
        auth.load(&backend).unwrap();
        Self { auth, backend, lessor: Lessor::default(), index: 0 }
    }

    fn apply(&mut self, request: &InternalRaftRequest) -> Outcome {
        self.index += 1;
        let plain = PlainText { cost: 4, cluster: 1, index: self.index };
        let mut batch = WriteBatch::new();
        let outcome = self.auth.apply(request, plain, &mut batch).unwrap();
        assert!(outcome.is_ok() || batch.is_empty(), "a refused request writes nothing");
        assert!(self.backend.write(batch).is_ok());
        outcome
    }

    /// Root with its role, and `ann` with role `r`.
    fn with_users() -> Self {
        let mut world = Self::new();
        for request in [
            add_user("root", "rpw"),
            grant_role("root", "root"),
            add_user("ann", "apw"),
            add_role("r"),
            grant_role("ann", "r"),
        ] {
            world.apply(&request).unwrap();
        }
        world
    }

    fn enabled() -> Self {
        let mut world = Self::with_users();
        assert_eq!(world.apply(&enable()), Ok(Some(AuthEvent::Enabled)));
        world
    }

    fn ann(&self) -> Identity {
        Identity { user: "ann".into(), revision: self.auth.revision() }
    }

    /// Returns the applier's permission check for a request from `ann`.
    fn permits(&self, request: InternalRaftRequest) -> Result<(), ApiError> {
        let Identity { user: username, revision: auth_revision } = self.ann();
        let header = Some(RequestHeader { id: 1, username, auth_revision });
        self.auth.permit(&InternalRaftRequest { header, ..request }, &self.lessor)
    }
}

fn base() -> InternalRaftRequest {
    InternalRaftRequest::default()
}

fn enable() -> InternalRaftRequest {
    InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..base() }
}

fn disable() -> InternalRaftRequest {
    InternalRaftRequest { auth_disable: Some(AuthDisableRequest {}), ..base() }
}

fn add_user(name: &str, password: &str) -> InternalRaftRequest {
    let (name, password) = (name.to_owned(), password.to_owned());
    let add = AuthUserAddRequest { name, password, ..Default::default() };
    InternalRaftRequest { auth_user_add: Some(add.into()), ..base() }
}

fn delete_user(name: &str) -> InternalRaftRequest {
    let delete = AuthUserDeleteRequest { name: name.to_owned() };
    InternalRaftRequest { auth_user_delete: Some(delete.into()), ..base() }
}

fn change_password(name: &str, password: &str) -> InternalRaftRequest {
    let (name, password) = (name.to_owned(), password.to_owned());
    let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
    InternalRaftRequest { auth_user_change_password: Some(change.into()), ..base() }
}

fn add_role(name: &str) -> InternalRaftRequest {
    let add = AuthRoleAddRequest { name: name.to_owned() };
    InternalRaftRequest { auth_role_add: Some(add.into()), ..base() }
}

fn delete_role(role: &str) -> InternalRaftRequest {
    let delete = AuthRoleDeleteRequest { role: role.to_owned() };
    InternalRaftRequest { auth_role_delete: Some(delete.into()), ..base() }
}

fn grant_role(user: &str, role: &str) -> InternalRaftRequest {
    let grant = AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    InternalRaftRequest { auth_user_grant_role: Some(grant.into()), ..base() }
}

fn revoke_role(name: &str, role: &str) -> InternalRaftRequest {
    let revoke = AuthUserRevokeRoleRequest { name: name.to_owned(), role: role.to_owned() };
    InternalRaftRequest { auth_user_revoke_role: Some(revoke.into()), ..base() }
}

fn grant(role: &str, kind: i32, key: &str, end: &str) -> InternalRaftRequest {
    let perm = authpb::Permission {
        perm_type: kind,
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
    };
    let grant = AuthRoleGrantPermissionRequest { name: role.to_owned(), perm: Some(perm) };
    InternalRaftRequest { auth_role_grant_permission: Some(grant.into()), ..base() }
}

fn revoke(role: &str, key: &str, end: &str) -> InternalRaftRequest {
    let revoke = AuthRoleRevokePermissionRequest {
        role: role.to_owned(),
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
    };
    InternalRaftRequest { auth_role_revoke_permission: Some(revoke.into()), ..base() }
}

const READ: i32 = 0;
const WRITE: i32 = 1;
const BOTH: i32 = 2;
