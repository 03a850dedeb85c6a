//! Tests of auth changes: their errors, revisions and stored rows.

use proptest::{prelude::*, sample::select};

use super::*;

#[test]
fn rejected_changes_return_etcds_errors_and_keep_the_revision() {
    let mut world = World::with_users();
    let revision = world.auth.revision();
    for (request, expected) in [
        (add_user("", "x"), ApiError::UserEmpty),
        (add_user("ann", "x"), ApiError::UserExists),
        (delete_user("bob"), ApiError::UserNotFound),
        (change_password("bob", "x"), ApiError::UserNotFound),
        (grant_role("bob", "r"), ApiError::UserNotFound),
        (grant_role("ann", "s"), ApiError::RoleNotFound),
        (revoke_role("bob", "r"), ApiError::UserNotFound),
        (revoke_role("ann", "s"), ApiError::RoleNotGranted),
        (add_role(""), ApiError::RoleEmpty),
        (add_role("r"), ApiError::RoleExists),
        (delete_role("s"), ApiError::RoleNotFound),
        (grant("s", READ, "a", ""), ApiError::RoleNotFound),
        (grant("r", READ, "", ""), ApiError::InvalidAuthManagement),
        (grant("r", READ, "b", "a"), ApiError::InvalidAuthManagement),
        (revoke("s", "a", ""), ApiError::RoleNotFound),
        (revoke("r", "a", ""), ApiError::PermissionNotGranted),
    ] {
        assert_eq!(world.apply(&request), Err(expected), "{request:?}");
    }
    let nothing = AuthRoleGrantPermissionRequest { name: "r".to_owned(), perm: None };
    let nothing =
        InternalRaftRequest { auth_role_grant_permission: Some(nothing.into()), ..base() };
    assert_eq!(world.apply(&nothing), Err(ApiError::PermissionNotGiven));
    assert_eq!(world.apply(&grant_role("ann", "r")), Ok(None), "granted already");
    assert_eq!(world.auth.revision(), revision);
}

#[test]
fn changes_and_disabling_increment_the_revision_but_enabling_does_not() {
    let mut world = World::new();
    assert_eq!(world.auth.revision(), 1);
    assert_eq!(world.apply(&enable()), Err(ApiError::RootUserNotExist));
    world.apply(&add_user("root", "x")).unwrap();
    assert_eq!(world.apply(&enable()), Err(ApiError::RootRoleNotExist));
    world.apply(&grant_role("root", "root")).unwrap();
    assert_eq!(world.auth.revision(), 3);
    assert_eq!(world.apply(&disable()), Ok(None));
    assert_eq!(world.apply(&enable()), Ok(Some(AuthEvent::Enabled)));
    assert_eq!(world.apply(&enable()), Ok(None));
    assert_eq!((world.auth.revision(), world.auth.is_enabled()), (3, true));
    assert_eq!(world.apply(&disable()), Ok(Some(AuthEvent::Disabled)));
    assert_eq!((world.auth.revision(), world.auth.is_enabled()), (4, false));
}

#[test]
fn root_is_protected_while_auth_is_on() {
    let mut world = World::enabled();
    world.apply(&add_role("root")).unwrap();
    for request in [delete_user("root"), revoke_role("root", "root"), delete_role("root")] {
        assert_eq!(world.apply(&request), Err(ApiError::InvalidAuthManagement));
    }
    world.apply(&disable()).unwrap();
    for request in [delete_role("root"), delete_user("root")] {
        world.apply(&request).unwrap();
    }
    assert_eq!(world.apply(&enable()), Err(ApiError::RootUserNotExist));
}

#[test]
fn a_login_needs_auth_on_a_user_and_a_password() {
    let mut world = World::with_users();
    let login = |name: &str| {
        let (name, simple_token) = (name.to_owned().into(), "abc".to_owned());
        let login = InternalAuthenticateRequest { name, simple_token, ..Default::default() };
        InternalRaftRequest { authenticate: Some(login), ..base() }
    };
    let mut silent = add_user("certified", "");
    let options = Some(authpb::UserAddOptions { no_password: true });
    silent.auth_user_add.as_mut().unwrap().options = options;
    world.apply(&silent).unwrap();
    assert_eq!(world.apply(&login("ann")), Err(ApiError::AuthNotEnabled));
    assert_eq!(world.auth.password_of("ann").unwrap_err(), ApiError::AuthNotEnabled);
    world.apply(&enable()).unwrap();
    assert_eq!(world.apply(&login("bob")), Err(ApiError::AuthFailed));
    assert_eq!(world.apply(&login("certified")), Err(ApiError::AuthFailed));
    assert_eq!(world.auth.password_of("certified").unwrap_err(), no_password_user());
    let (password, revision) = world.auth.password_of("ann").unwrap();
    assert!(password.is("apw") && !password.is("rpw") && revision == world.auth.revision());
    let event = world.apply(&login("ann")).unwrap().unwrap();
    let (user, prefix) = ("ann".to_owned(), "abc".to_owned());
    assert_eq!(event, AuthEvent::Authenticated { user, prefix, index: world.index, revision });
    let changed = world.apply(&change_password("ann", "new")).unwrap();
    assert_eq!(changed, Some(AuthEvent::UserChanged("ann".to_owned())));
    assert!(world.auth.password_of("ann").unwrap().0.is("new"));
    world.apply(&change_password("certified", "new")).unwrap();
    assert_eq!(world.auth.password_of("certified").unwrap_err(), no_password_user());
}

#[test]
fn permissions_are_kept_by_key_and_the_first_of_a_key_is_replaced() {
    let mut world = World::with_users();
    for (kind, key, end) in
        [(READ, "b", ""), (WRITE, "a", "c"), (READ, "a", "b"), (BOTH, "a", "c"), (BOTH, "a", "b")]
    {
        world.apply(&grant("r", kind, key, end)).unwrap();
    }
    let rows = world.auth.permissions_of("r").unwrap();
    let shown: Vec<_> =
        rows.iter().map(|row| (row.perm_type, row.key.as_ref(), row.range_end.as_ref())).collect();
    let expected =
        [(BOTH, &b"a"[..], &b"c"[..]), (READ, b"a", b"b"), (BOTH, b"a", b"b"), (READ, b"b", b"")];
    assert_eq!(shown, expected);
    world.apply(&revoke("r", "a", "b")).unwrap();
    assert_eq!(world.auth.permissions_of("r").unwrap().len(), 2, "both of that range are gone");
}

fn any_request() -> impl Strategy<Value = InternalRaftRequest> {
    let user = || select(vec!["root", "ann", "bob", ""]);
    let role = || select(vec!["root", "r", "s", ""]);
    let key = || select(vec!["a", "b", "c", "d", "\0", ""]);
    prop_oneof![
        3 => (user(), user()).prop_map(|(name, password)| add_user(name, password)),
        1 => user().prop_map(delete_user),
        1 => user().prop_map(|name| change_password(name, "pw")),
        3 => (user(), role()).prop_map(|(name, role)| grant_role(name, role)),
        1 => (user(), role()).prop_map(|(name, role)| revoke_role(name, role)),
        3 => role().prop_map(add_role),
        1 => role().prop_map(delete_role),
        5 => (role(), 0..3, key(), key()).prop_map(|(role, kind, key, end)| grant(role, kind, key, end)),
        1 => (role(), key(), key()).prop_map(|(role, key, end)| revoke(role, key, end)),
        1 => Just(enable()),
        1 => Just(disable()),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]
    #[test]
    fn stored_state_matches_the_state_in_memory(requests in prop::collection::vec(any_request(), 1..40)) {
        let mut world = World::new();
        for request in &requests {
            // Some requests are expected to be rejected.
            drop(world.apply(request));
        }
        let again = Auth::default();
        again.load(&world.backend).unwrap();
        let (one, other) = (world.auth.store.read(), again.store.read());
        prop_assert_eq!(&one.users, &other.users);
        prop_assert_eq!(&one.roles, &other.roles);
        prop_assert_eq!((one.enabled, one.revision), (other.enabled, other.revision));
        for (name, permitted) in &one.permitted {
            let stored = &other.permitted[name];
            prop_assert_eq!(permitted.everything, stored.everything);
            prop_assert_eq!(&permitted.read, &stored.read);
            prop_assert_eq!(&permitted.write, &stored.write);
        }
        prop_assert_eq!(one.permitted.len(), other.permitted.len());
    }
}
