//! Plans for users and roles.

use spec::accounts::{Access, Declared};

use super::{AccountState, Input};
use crate::{
    Fact, HostCredentials, KeyRange, NoteKind, Plan,
    fixture::{PlanFixture, spec},
};

const MANAGER: &str = "[auth]\nenabled = true\nuser = 'root'\npassword-file = '/p'\n";
const APP: &str =
    "[[role]]\nname = 'r'\nread = '/a'\nwrite = '/b'\n[[user]]\nname = 'u'\nroles = 'r'\n";

fn cluster(tables: &str) -> PlanFixture {
    PlanFixture { spec: spec(3, tables), ..PlanFixture::healthy(3) }
}

/// Users with one role each.
fn state(enabled: bool, users: &[(&str, &str)]) -> AccountState {
    let roles = users.iter().map(|&(_, role)| (role.to_owned(), [].into())).collect();
    let users = users.iter().map(|&(user, role)| (user.to_owned(), [role.to_owned()].into()));
    AccountState { enabled, users: users.collect(), roles, ..AccountState::default() }
}

fn plan(fixture: &PlanFixture, state: AccountState, declared: &Declared) -> Plan {
    let (mut plan, PlanFixture { spec, observation, history, .. }) = (fixture.converge(), fixture);
    Input { spec, observation, history, declared, state: &Fact::Known(state) }.extend(&mut plan);
    plan
}

fn steps(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| step.action.to_string()).collect()
}

#[test]
fn grants_precede_revocations_and_authentication_comes_last_r20() {
    let mut state = state(false, &[("u", "old"), ("stranger", "old")]);
    let granted = ["/a", "/c"].map(|it| (KeyRange::prefix(it), Access::ReadWrite));
    state.roles.insert("r".to_owned(), granted.into());
    let expected = [
        "add role root",
        "grant write on prefix \"/b\" to role r",
        "add user root",
        "grant role root to user root",
        "grant role r to user u",
        "restrict role r to read on prefix \"/a\"",
        "revoke read-write on prefix \"/c\" from role r",
        "revoke role old from user u",
        "enable authentication",
    ];
    assert_eq!(
        steps(&plan(&cluster(&[MANAGER, APP].concat()), state, &Declared::default())),
        expected
    );
}

#[test]
fn only_names_that_were_declared_are_deleted() {
    let fixture = cluster(MANAGER);
    let epoch = fixture.history.lineage.known().unwrap().as_ref().unwrap().epoch.get();
    let users =
        [("root", None), ("gone", None), ("back", Some(epoch - 1)), ("reused", Some(epoch))];
    let declared = Declared {
        users: users.map(|(name, deleted)| (name.to_owned(), deleted)).into(),
        roles: [("own".to_owned(), None), ("shared".to_owned(), None)].into(),
    };
    let existing = [
        ("root", "root"),
        ("gone", "own"),
        ("back", "own"),
        ("reused", "shared"),
        ("other", "other"),
    ];
    let plan = plan(&fixture, state(true, &existing), &declared);
    assert_eq!(steps(&plan), ["delete user back", "delete user gone", "delete role own"]);
    assert!(plan.notes_of(NoteKind::Drift).contains("role shared"), "{plan:?}");
}

#[test]
fn a_spec_that_would_lock_the_manager_out_is_refused_r20() {
    let enabled = state(true, &[("root", "root")]);
    let rejected = AccountState { rejected: ["root".to_owned()].into(), ..enabled.clone() };
    for (tables, state) in [
        ("[auth]\nenabled = true\n", AccountState::default()),
        ("[auth]\nenabled = false\n", enabled.clone()),
        (&MANAGER.replace("root", "new"), enabled),
        (MANAGER, rejected),
    ] {
        let plan = plan(&cluster(tables), state, &Declared::default());
        assert!(plan.is_refused() && plan.steps.is_empty(), "{tables}: {plan:?}");
    }
}

#[test]
fn authentication_needs_the_same_password_on_every_host_r20() {
    let host = |checksum| {
        Some(HostCredentials {
            passwords: [("root".to_owned(), checksum)].into(),
            ..Default::default()
        })
    };
    for (second, expected) in [
        (host(Ok(1)), None),
        (host(Ok(2)), Some(NoteKind::Refused)),
        (host(Err("missing".to_owned())), Some(NoteKind::Refused)),
        (None, Some(NoteKind::Wait)),
    ] {
        let mut fixture = cluster(MANAGER);
        fixture.observation.credentials =
            [("a".to_owned(), host(Ok(1))), ("b".to_owned(), second)].into();
        let plan = plan(&fixture, state(false, &[("root", "root")]), &Declared::default());
        assert_eq!(plan.notes.first().map(|note| note.kind), expected);
        assert_eq!(plan.steps.is_empty(), expected.is_some(), "{plan:?}");
    }
}

#[test]
fn no_user_changes_while_3_4_and_3_5_are_mixed() {
    let mut fixture = cluster(APP);
    fixture.status("n1").version = "3.4.23".to_owned();
    let plan = plan(&fixture, AccountState::default(), &Declared::default());
    assert!(plan.notes_of(NoteKind::Blocked).contains("empty passwords"), "{plan:?}");
    assert!(!steps(&plan).contains(&"add user u".to_owned()));
}
