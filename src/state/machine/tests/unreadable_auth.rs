//! Requests from a stock member with a user or role name that is not UTF-8.

use wire::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, RequestHeader,
};

use super::*;

const USER_ADD: u32 = 1100;
const USER_GET: u32 = 1102;
const ROLE_GET: u32 = 1202;
const ROLE_REVOKE_PERMISSION: u32 = 1204;

fn unreadable(index: u64, tag: u32, user: &str) -> Entry {
    let header = Some(RequestHeader { id: index, username: user.to_owned(), auth_revision: 1 });
    let mut payload = InternalRaftRequest { header, ..Default::default() }.encode_to_vec();
    prost::encoding::bytes::encode(tag, &vec![0x0a, 1, 0xff], &mut payload);
    normal(index, payload)
}

#[test]
fn an_unreadable_name_is_fatal_only_in_a_permitted_change() {
    let mut machine = open(&Arc::new(SimDisk::new()));
    feed(&mut machine, &unreadable(1, USER_GET, ""));
    machine.apply(&unreadable(2, USER_ADD, ""), &|_| false).unwrap_err();

    let (root, base) = (|| "root".to_owned(), InternalRaftRequest::default);
    let add = AuthUserAddRequest { name: root(), password: root(), ..Default::default() };
    let grant = AuthUserGrantRoleRequest { user: root(), role: root() };
    let requests = [
        InternalRaftRequest { auth_user_add: Some(add), ..base() },
        InternalRaftRequest { auth_user_grant_role: Some(grant), ..base() },
        InternalRaftRequest { auth_enable: Some(AuthEnableRequest {}), ..base() },
    ];
    for (index, request) in (2..).zip(&requests) {
        feed(&mut machine, &v3(index, request)).response.unwrap();
    }
    let revision = machine.auth.revision();
    feed(&mut machine, &unreadable(5, USER_ADD, "app"));
    feed(&mut machine, &unreadable(6, ROLE_REVOKE_PERMISSION, ""));
    feed(&mut machine, &unreadable(7, ROLE_GET, "root"));
    assert_eq!(machine.auth.revision(), revision);
    let error = machine.apply(&unreadable(8, USER_ADD, "root"), &|_| false).unwrap_err();
    assert!(error.to_string().contains("not UTF-8"), "{error}");
}
