//! Tests of permission checks.

use super::*;

#[test]
fn a_caller_needs_a_current_revision_and_an_existing_user() {
    let mut world = World::enabled();
    world.apply(&grant("r", READ, "k", "")).unwrap();
    let ann = world.ann();
    let old = Identity { revision: ann.revision - 1, ..ann.clone() };
    let unknown = Identity { user: "bob".into(), ..ann };
    let root = Identity { user: "root".into(), ..ann };
    let may = |who| world.auth.may_range(who, b"k", b"");
    assert_eq!(may(None), Err(ApiError::UserEmpty));
    assert_eq!(may(Some(&old)), Err(ApiError::AuthOldRevision));
    assert_eq!(may(Some(&unknown)), Err(ApiError::PermissionDenied));
    assert_eq!((may(Some(&ann)), may(Some(&root))), (Ok(()), Ok(())));
    assert_eq!(world.auth.may_range(Some(&root), b"\0", b"\0"), Ok(()));
    assert_eq!(world.auth.is_admin(None), Err(ApiError::UserEmpty));
    assert_eq!(world.auth.is_admin(Some(&unknown)), Err(ApiError::UserNotFound));
    assert_eq!(world.auth.is_admin(Some(&ann)), Err(ApiError::PermissionDenied));
    assert_eq!(world.auth.is_admin(Some(&root)), Ok(()));
    assert_eq!(world.auth.may_see_user(Some(&ann), "ann"), Ok(()));
    assert_eq!(world.auth.may_see_user(Some(&ann), "root"), Err(ApiError::PermissionDenied));
    assert_eq!(world.auth.may_see_role(Some(&ann), "r"), Ok(()));
    assert_eq!(world.auth.may_see_role(Some(&ann), "s"), Err(ApiError::PermissionDenied));
    assert_eq!(
        (world.auth.is_somebody(None), world.auth.is_somebody(Some(&ann))),
        (Err(ApiError::UserEmpty), Ok(()))
    );
    assert_eq!(world.auth.is_current(Some(&old)), Err(ApiError::AuthOldRevision));
    world.apply(&disable()).unwrap();
    assert_eq!(world.auth.may_range(None, b"k", b""), Ok(()));
    assert_eq!((world.auth.is_admin(None), world.auth.is_somebody(None)), (Ok(()), Ok(())));
}

fn put_of(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), ..Default::default() }
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}

fn txn(txn: TxnRequest) -> InternalRaftRequest {
    InternalRaftRequest { txn: Some(txn), ..base() }
}

/// `ann` reads and writes `rw`, reads `ro`, writes `wo`.
fn with_keys() -> World {
    let mut world = World::enabled();
    for (kind, key) in [(BOTH, "rw"), (READ, "ro"), (WRITE, "wo")] {
        world.apply(&grant("r", kind, key, "")).unwrap();
    }
    world
}

#[test]
fn every_kind_of_logged_request_is_checked() {
    let world = with_keys();
    let put = |key, prev_kv| InternalRaftRequest {
        put: Some(PutRequest { prev_kv, ..put_of(key) }),
        ..base()
    };
    let delete = |key: &str, prev_kv| {
        let key = key.to_owned().into();
        let delete = DeleteRangeRequest { key, prev_kv, ..Default::default() };
        InternalRaftRequest { delete_range: Some(delete), ..base() }
    };
    let range = |key: &str| {
        let range = RangeRequest { key: key.to_owned().into(), ..Default::default() };
        InternalRaftRequest { range: Some(range), ..base() }
    };
    for request in
        [put("rw", true), put("wo", false), delete("rw", true), delete("wo", false), range("ro")]
    {
        assert_eq!(world.permits(request.clone()), Ok(()), "{request:?}");
        let anonymous = InternalRaftRequest { header: None, ..request };
        assert_eq!(world.auth.permit(&anonymous, &world.lessor), Err(ApiError::UserEmpty));
    }
    for request in
        [put("ro", false), put("wo", true), delete("ro", false), delete("wo", true), range("wo")]
    {
        assert_eq!(world.permits(request.clone()), Err(ApiError::PermissionDenied), "{request:?}");
    }
    for request in [
        enable(),
        disable(),
        add_user("x", "x"),
        delete_user("x"),
        change_password("ann", "x"),
        grant_role("ann", "root"),
        revoke_role("ann", "r"),
        add_role("x"),
        delete_role("r"),
        grant("r", READ, "x", ""),
        revoke("r", "rw", ""),
    ] {
        assert_eq!(world.permits(request.clone()), Err(ApiError::PermissionDenied), "{request:?}");
    }
}

#[test]
fn every_operation_of_a_transaction_is_checked_at_any_depth() {
    let world = with_keys();
    let range = |key: &str| {
        op(Request::RequestRange(RangeRequest { key: key.to_owned().into(), ..Default::default() }))
    };
    let put = |key: &str| op(Request::RequestPut(put_of(key)));
    let compare = |key: &str| Compare { key: key.to_owned().into(), ..Default::default() };
    let nest = |inner: TxnRequest| TxnRequest {
        failure: vec![op(Request::RequestTxn(inner))],
        ..Default::default()
    };
    let good = TxnRequest {
        compare: vec![compare("ro")],
        success: vec![put("rw"), range("ro")],
        failure: vec![put("wo")],
    };
    assert_eq!(world.permits(txn(nest(nest(good.clone())))), Ok(()));
    for bad in [
        TxnRequest { compare: vec![compare("wo")], ..good.clone() },
        TxnRequest { success: vec![put("ro")], ..good.clone() },
        TxnRequest { failure: vec![range("wo")], ..good },
    ] {
        for request in [bad.clone(), nest(bad.clone()), nest(nest(bad))] {
            assert_eq!(world.permits(txn(request)), Err(ApiError::PermissionDenied));
        }
    }
}

#[test]
fn using_a_lease_requires_write_access_to_its_keys() {
    let world = with_keys();
    let mut batch = WriteBatch::new();
    world.lessor.grant(5, 60, &LeaseOptions::default(), &mut batch).unwrap();
    let put = PutRequest { lease: 5, ..put_of("rw") };
    let hang = InternalRaftRequest { put: Some(put.clone()), ..base() };
    let nested =
        txn(TxnRequest { success: vec![op(Request::RequestPut(put))], ..Default::default() });
    let end = InternalRaftRequest { lease_revoke: Some(LeaseRevokeRequest { id: 5 }), ..base() };
    world.lessor.bind(b"wo", 5);
    for request in [&hang, &nested, &end] {
        assert_eq!(world.permits(request.clone()), Ok(()));
    }
    world.lessor.bind(b"ro", 5);
    for request in [&hang, &nested, &end] {
        assert_eq!(world.permits(request.clone()), Err(ApiError::PermissionDenied));
    }
    let member = Identity::of_member(world.auth.revision());
    let header = RequestHeader { id: 1, username: member.user, auth_revision: member.revision };
    let expired = InternalRaftRequest { header: Some(header), ..end };
    assert_eq!(world.auth.permit(&expired, &world.lessor), Ok(()), "the member ends any lease");
}
