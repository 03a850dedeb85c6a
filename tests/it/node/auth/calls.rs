//! Random auth and key calls, and the normalization of their responses.
//!
//! Cases that only later 3.5 releases check are omitted: nested transactions, leases in
//! transactions, compactions and permissions without a key. Inverted ranges are omitted too,
//! because etcd's response depends on the shape of its tree.

use proptest::{prelude::*, sample::select};
use tonic::{Response, Status};
use wire::{
    authpb::{Permission, UserAddOptions},
    etcdserverpb::{
        AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest, AuthRoleDeleteRequest,
        AuthRoleGetRequest, AuthRoleGrantPermissionRequest, AuthRoleListRequest,
        AuthRoleRevokePermissionRequest, AuthStatusRequest, AuthUserAddRequest,
        AuthUserChangePasswordRequest, AuthUserDeleteRequest, AuthUserGetRequest,
        AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserRevokeRoleRequest, Compare,
        DeleteRangeRequest, HashKvRequest, MemberRemoveRequest, PutRequest, RangeRequest,
        RequestOp, ResponseHeader, TxnRequest, request_op::Request,
    },
};

use super::session::Session;
use crate::harness::oracle::Kind;

type Name = &'static str;

/// A call made as user `who`. An empty name means no user.
#[derive(Debug, Clone)]
pub(super) struct Step {
    pub(super) who: Name,
    pub(super) call: Call,
}

#[derive(Debug, Clone)]
pub(super) enum Call {
    Enable,
    Disable,
    Status,
    Login(Name, Name),
    AddUser(Name, Name),
    AddUserWithoutPassword(Name),
    DeleteUser(Name),
    ChangePassword(Name, Name),
    GetUser(Name),
    ListUsers,
    GrantRole(Name, Name),
    RevokeRole(Name, Name),
    AddRole(Name),
    DeleteRole(Name),
    GetRole(Name),
    ListRoles,
    Grant(Name, i32, Name, Name),
    GrantNothing(Name),
    Revoke(Name, Name, Name),
    Range {
        key: Name,
        end: Name,
        serializable: bool,
    },
    Put {
        key: Name,
        prev_kv: bool,
    },
    Delete {
        key: Name,
        end: Name,
        prev_kv: bool,
    },
    /// Compare a key, then put one, or else read a range.
    Txn {
        compare: (Name, Name),
        put: Name,
        range: (Name, Name),
    },
    /// Two reads.
    ReadTxn {
        compare: Name,
        range: (Name, Name),
    },
    HashKv,
    RemoveMember,
}

fn user() -> impl Strategy<Value = Name> {
    prop_oneof![8 => select(vec!["root", "ann", "bob"]), 1 => Just("")]
}

fn role() -> impl Strategy<Value = Name> {
    prop_oneof![8 => select(vec!["root", "r", "s"]), 1 => Just("")]
}

fn key() -> impl Strategy<Value = Name> {
    select(vec!["a", "b", "bb", "c", "d", "e"])
}

fn end() -> impl Strategy<Value = Name> {
    prop_oneof![3 => Just(""), 1 => Just("\0"), 4 => key()]
}

/// A non-empty range.
fn granted() -> impl Strategy<Value = (Name, Name)> {
    (key(), end()).prop_filter("some key", |(key, end)| matches!(*end, "" | "\0") || key < end)
}

fn about_users() -> impl Strategy<Value = Call> {
    prop_oneof![
        1 => Just(Call::Enable),
        1 => Just(Call::Disable),
        1 => Just(Call::Status),
        3 => select(vec!["ann", "bob"]).prop_map(|name| Call::Login(name, name)),
        1 => Just(Call::Login("root", "root")),
        1 => user().prop_map(|name| Call::Login(name, "wrong")),
        2 => select(vec!["ann", "bob"]).prop_map(|name| Call::AddUser(name, name)),
        1 => Just(Call::AddUser("root", "root")),
        1 => Just(Call::AddUser("", "x")),
        1 => Just(Call::AddUserWithoutPassword("bob")),
        1 => user().prop_map(Call::DeleteUser),
        1 => select(vec!["ann", "bob", "nobody"]).prop_map(|name| Call::ChangePassword(name, name)),
        2 => user().prop_map(Call::GetUser),
        1 => Just(Call::ListUsers),
    ]
}

fn about_roles() -> impl Strategy<Value = Call> {
    prop_oneof![
        3 => (user(), role()).prop_map(|(user, role)| Call::GrantRole(user, role)),
        2 => (user(), role()).prop_map(|(user, role)| Call::RevokeRole(user, role)),
        2 => role().prop_map(Call::AddRole),
        1 => role().prop_map(Call::DeleteRole),
        2 => role().prop_map(Call::GetRole),
        1 => Just(Call::ListRoles),
        5 => (role(), 0..3, granted()).prop_map(|(role, kind, (key, end))| Call::Grant(role, kind, key, end)),
        1 => role().prop_map(Call::GrantNothing),
        3 => (role(), granted()).prop_map(|(role, (key, end))| Call::Revoke(role, key, end)),
    ]
}

fn about_keys() -> impl Strategy<Value = Call> {
    prop_oneof![
        4 => (granted(), any::<bool>())
            .prop_map(|((key, end), serializable)| Call::Range { key, end, serializable }),
        4 => (key(), any::<bool>()).prop_map(|(key, prev_kv)| Call::Put { key, prev_kv }),
        3 => (granted(), any::<bool>())
            .prop_map(|((key, end), prev_kv)| Call::Delete { key, end, prev_kv }),
        3 => (granted(), key(), granted())
            .prop_map(|(compare, put, range)| Call::Txn { compare, put, range }),
        2 => (key(), granted()).prop_map(|(compare, range)| Call::ReadTxn { compare, range }),
        1 => Just(Call::HashKv),
        1 => Just(Call::RemoveMember),
    ]
}

/// Any call by any user. For 3.4 it omits AuthStatus, which 3.4 lacks, and an empty permission,
/// which it mishandles.
pub(super) fn step(real: Kind) -> impl Strategy<Value = Step> {
    let who = select(vec!["", "root", "root", "root", "ann", "ann", "bob"]);
    let call = prop_oneof![2 => about_users(), 3 => about_roles(), 5 => about_keys()];
    (who, call).prop_map(move |(who, call)| {
        let call = match call {
            Call::Status | Call::GrantNothing(_) if real == Kind::Real34 => Call::ListUsers,
            call => call,
        };
        Step { who, call }
    })
}

/// Runs a step, and returns the response without the fields that may differ.
pub(super) async fn run(session: &mut Session, step: &Step) -> String {
    match &step.call {
        Call::Login(..)
        | Call::Enable
        | Call::Disable
        | Call::Status
        | Call::AddUser(..)
        | Call::AddUserWithoutPassword(_)
        | Call::DeleteUser(_)
        | Call::ChangePassword(..)
        | Call::GetUser(_)
        | Call::ListUsers => run_about_users(session, step).await,
        Call::Range { .. }
        | Call::Put { .. }
        | Call::Delete { .. }
        | Call::Txn { .. }
        | Call::ReadTxn { .. }
        | Call::HashKv
        | Call::RemoveMember => run_about_keys(session, step).await,
        _ => run_about_roles(session, step).await,
    }
}

macro_rules! ask {
    ($session:ident, $who:expr, $stub:ident.$call:ident($request:expr)) => {{
        let request = $session.call($who, $request);
        shown($session.api.$stub.$call(request).await, |body| &mut body.header)
    }};
}

async fn run_about_users(session: &mut Session, step: &Step) -> String {
    let who = step.who;
    let text = |text: &str| text.to_owned();
    match step.call.clone() {
        Call::Enable => {
            let answer = ask!(session, who, auth.auth_enable(AuthEnableRequest {}));
            session.enabled |= answer.starts_with("ok");
            answer
        }
        Call::Disable => {
            let answer = ask!(session, who, auth.auth_disable(AuthDisableRequest {}));
            session.enabled &= !answer.starts_with("ok");
            answer
        }
        Call::Status => ask!(session, who, auth.auth_status(AuthStatusRequest {})),
        Call::Login(name, password) => match session.login(name, password).await {
            Ok(_) => "logged in".to_owned(),
            Err(status) => refused(&status),
        },
        Call::AddUser(name, password) => {
            let (name, password) = (text(name), text(password));
            let add = AuthUserAddRequest { name, password, ..Default::default() };
            ask!(session, who, auth.user_add(add))
        }
        Call::AddUserWithoutPassword(name) => {
            let options = Some(UserAddOptions { no_password: true });
            let add = AuthUserAddRequest { name: text(name), options, ..Default::default() };
            ask!(session, who, auth.user_add(add))
        }
        Call::DeleteUser(name) => {
            ask!(session, who, auth.user_delete(AuthUserDeleteRequest { name: text(name) }))
        }
        Call::ChangePassword(name, password) => {
            let (name, password) = (text(name), text(password));
            let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
            ask!(session, who, auth.user_change_password(change))
        }
        Call::GetUser(name) => {
            ask!(session, who, auth.user_get(AuthUserGetRequest { name: text(name) }))
        }
        _ => ask!(session, who, auth.user_list(AuthUserListRequest {})),
    }
}

async fn run_about_roles(session: &mut Session, step: &Step) -> String {
    let who = step.who;
    let text = |text: &str| text.to_owned();
    match step.call.clone() {
        Call::GrantRole(user, role) => {
            let grant = AuthUserGrantRoleRequest { user: text(user), role: text(role) };
            ask!(session, who, auth.user_grant_role(grant))
        }
        Call::RevokeRole(name, role) => {
            let revoke = AuthUserRevokeRoleRequest { name: text(name), role: text(role) };
            ask!(session, who, auth.user_revoke_role(revoke))
        }
        Call::AddRole(name) => {
            ask!(session, who, auth.role_add(AuthRoleAddRequest { name: text(name) }))
        }
        Call::DeleteRole(role) => {
            ask!(session, who, auth.role_delete(AuthRoleDeleteRequest { role: text(role) }))
        }
        Call::GetRole(role) => {
            ask!(session, who, auth.role_get(AuthRoleGetRequest { role: text(role) }))
        }
        Call::Grant(name, perm_type, key, range_end) => {
            let perm = Some(Permission { perm_type, key: key.into(), range_end: range_end.into() });
            let grant = AuthRoleGrantPermissionRequest { name: text(name), perm };
            ask!(session, who, auth.role_grant_permission(grant))
        }
        Call::GrantNothing(name) => {
            let grant = AuthRoleGrantPermissionRequest { name: text(name), perm: None };
            ask!(session, who, auth.role_grant_permission(grant))
        }
        Call::Revoke(role, key, range_end) => {
            let (key, range_end) = (key.into(), range_end.into());
            let revoke = AuthRoleRevokePermissionRequest { role: text(role), key, range_end };
            ask!(session, who, auth.role_revoke_permission(revoke))
        }
        _ => ask!(session, who, auth.role_list(AuthRoleListRequest {})),
    }
}

fn range(key: Name, end: Name) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: end.into(), ..Default::default() }
}

fn reads(ranges: &[(Name, Name)]) -> Vec<RequestOp> {
    let op = |(key, end): &(Name, Name)| RequestOp {
        request: Some(Request::RequestRange(range(key, end))),
    };
    ranges.iter().map(op).collect()
}

async fn run_about_keys(session: &mut Session, step: &Step) -> String {
    let who = step.who;
    match step.call.clone() {
        Call::Range { key, end, serializable } => {
            ask!(session, who, kv.range(RangeRequest { serializable, ..range(key, end) }))
        }
        Call::Put { key, prev_kv } => {
            let value = who.into();
            let put = PutRequest { key: key.into(), value, prev_kv, ..Default::default() };
            ask!(session, who, kv.put(put))
        }
        Call::Delete { key, end, prev_kv } => {
            let delete = DeleteRangeRequest { key: key.into(), range_end: end.into(), prev_kv };
            ask!(session, who, kv.delete_range(delete))
        }
        Call::Txn { compare: (key, end), put, range } => {
            let put = PutRequest { key: put.into(), value: "txn".into(), ..Default::default() };
            let txn = TxnRequest {
                compare: vec![Compare {
                    key: key.into(),
                    range_end: end.into(),
                    ..Default::default()
                }],
                success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
                failure: reads(&[range]),
            };
            ask!(session, who, kv.txn(txn))
        }
        Call::ReadTxn { compare, range } => {
            let compare = vec![Compare { key: compare.into(), ..Default::default() }];
            let (success, failure) = (reads(&[range]), reads(&[range, ("a", "")]));
            ask!(session, who, kv.txn(TxnRequest { compare, success, failure }))
        }
        Call::HashKv => {
            let request = session.call(who, HashKvRequest { revision: 0 });
            match session.api.maintenance.hash_kv(request).await {
                Ok(answer) => format!("hash {}", answer.into_inner().hash),
                Err(status) => refused(&status),
            }
        }
        // The member does not exist. Only the permission check matters.
        _ => ask!(session, who, cluster.member_remove(MemberRemoveRequest { id: 77 })),
    }
}

fn refused(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

fn shown<M: std::fmt::Debug>(
    result: Result<Response<M>, Status>,
    header: impl Fn(&mut M) -> &mut Option<ResponseHeader>,
) -> String {
    match result {
        Err(status) => refused(&status),
        Ok(response) => {
            let mut body = response.into_inner();
            if let Some(header) = header(&mut body) {
                header.cluster_id = u64::from(header.cluster_id != 0);
                header.member_id = u64::from(header.member_id != 0);
                header.raft_term = u64::from(header.raft_term != 0);
            }
            format!("ok {body:?}")
        }
    }
}
