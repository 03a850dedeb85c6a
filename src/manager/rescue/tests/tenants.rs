//! A workload like that of Kubernetes, with a tenant that tries to write outside its range.

use bytes::Bytes;
use rand::{RngExt, rngs::SmallRng};
use state::Machine;
use wire::{
    authpb,
    etcdserverpb::{
        self as pb, InternalRaftRequest,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
    },
};

use super::workload::State;

/// Begins the value of each write that lacks permission.
pub(super) const FORBIDDEN: &[u8] = b"forbidden";
/// Begins the value of each write whose comparison fails.
pub(super) const STALE: &[u8] = b"stale";

pub(super) fn request(
    index: usize,
    random: &mut SmallRng,
    machine: &Machine,
    state: &State,
) -> InternalRaftRequest {
    let (kind, number) = (random.random_range(0..100), random.random_range(0..90));
    let is_forbidden = index > 8 && kind < 12;
    let is_tenant = is_forbidden || (index > 8 && kind > 24 && number < 30);
    let range = if is_tenant && !is_forbidden { "app" } else { "admin" };
    let key = Bytes::from(format!("/{range}/{}", number % 45));
    let (username, auth_revision) = match kind {
        0..2 if is_forbidden => ("", 0),
        2 if is_forbidden => ("root", machine.auth.revision() - 1),
        _ => (if is_tenant { "app" } else { "root" }, machine.auth.revision()),
    };
    let header = pb::RequestHeader { id: 1, username: username.into(), auth_revision };
    let mut it = InternalRaftRequest { header: Some(header), ..Default::default() };
    let leases = machine.lessor.list();
    let lease = leases.get(number % leases.len().max(1)).map_or(0, |it| it.0);
    let mut put = |start: &[u8]| {
        let mut value = vec![0; [60, 300, 900][random.random_range(0..3)]];
        random.fill(&mut value[..]);
        let lease = if number % 9 == 0 && !is_tenant { lease } else { 0 };
        let value = [start, &value].concat().into();
        pb::PutRequest { key: key.clone(), value, lease, ..Default::default() }
    };
    let delete = pb::DeleteRangeRequest { key: key.clone(), ..Default::default() };
    let modified = state.keys.get(&key).map_or(0, |it| it.mod_revision);
    let created = state.keys.get(&key).map_or(0, |it| it.create_revision);
    match (index, kind) {
        (..=8, _) => enable_auth(index, &mut it),
        (_, 0..9) => it.put = Some(put(FORBIDDEN)),
        (_, 9..11) => it.txn = Some(guarded(&key, modified, Request::RequestPut(put(FORBIDDEN)))),
        (_, 11) => it.delete_range = Some(delete),
        (_, 12) => it.auth_user_add = Some(user(&format!("user-{number}"))),
        (_, 13) => {
            let revision = machine.kv.revision() - 30;
            it.compaction = Some(pb::CompactionRequest { revision, physical: false });
        }
        (_, 14..17) => {
            it.lease_grant =
                Some(pb::LeaseGrantRequest { id: i64::try_from(index).unwrap(), ttl: 60 });
        }
        (_, 17) => it.lease_revoke = Some(pb::LeaseRevokeRequest { id: lease }),
        (_, 18..22) => it.txn = Some(guarded(&key, modified, Request::RequestDeleteRange(delete))),
        (_, 22..35) => it.put = Some(put(b"")),
        (_, 35..47) if modified > 0 => {
            // The client has read an earlier version of the key, or none.
            let read = if created < modified { created } else { 0 };
            it.txn = Some(guarded(&key, read, Request::RequestPut(put(STALE))));
        }
        _ => it.txn = Some(guarded(&key, modified, Request::RequestPut(put(b"")))),
    }
    it
}

fn guarded(key: &Bytes, revision: i64, request: Request) -> pb::TxnRequest {
    let compare = pb::Compare {
        key: key.clone(),
        target: CompareTarget::Mod.into(),
        target_union: Some(TargetUnion::ModRevision(revision)),
        ..Default::default()
    };
    let success = vec![pb::RequestOp { request: Some(request) }];
    pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() }
}

fn user(name: &str) -> pb::LoggedUser {
    let name = name.to_owned().into();
    pb::LoggedUser { name, hashed_password: "JDJh".into(), ..Default::default() }
}

/// The first request changes nothing, because a restored log lacks it.
fn enable_auth(step: usize, it: &mut InternalRaftRequest) {
    let grant =
        |name: &'static str| Some(pb::LoggedUserRole { user: name.into(), role: name.into() });
    match step {
        1 => it.lease_revoke = Some(pb::LeaseRevokeRequest { id: -1 }),
        2 => it.auth_user_add = Some(user("root")),
        3 => it.auth_user_grant_role = grant("root"),
        4 => it.auth_user_add = Some(user("app")),
        5 => it.auth_role_add = Some(pb::LoggedName { name: "app".into() }),
        6 => {
            let perm_type = authpb::permission::Type::Readwrite.into();
            let perm =
                authpb::Permission { perm_type, key: "/app/".into(), range_end: "/app0".into() };
            it.auth_role_grant_permission =
                Some(pb::LoggedGrant { name: "app".into(), perm: Some(perm) });
        }
        7 => it.auth_user_grant_role = grant("app"),
        _ => it.auth_enable = Some(pb::AuthEnableRequest::default()),
    }
}
