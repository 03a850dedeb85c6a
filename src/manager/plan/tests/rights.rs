//! Plans for clusters with authentication enabled, where the manager lacks permissions.

use spec::{AuthSpec, ClusterSpec, Goal};

use crate::{
    action::{NoteKind, Plan},
    fixture::{PlanFixture, spec, steps},
    observation::Fact,
    tests::changes::resize,
};

const NOBODY: &str = "there is no user for the manager";

fn lacking(fixture: &mut PlanFixture, fact: &Fact<String>) {
    fixture.observation.missing_rights = Some(fact.clone());
    for name in fixture.names() {
        fixture.observed_mut(&name).missing_rights = Some(fact.clone());
    }
}

fn says(plan: &Plan, kind: NoteKind, words: &str) -> bool {
    plan.notes.iter().any(|note| note.kind == kind && note.text.contains(words))
}

#[test]
fn without_rights_nodes_are_restarted_and_no_member_is_changed() {
    let mut fixture = PlanFixture::healthy(3);
    lacking(&mut fixture, &Fact::Known(NOBODY.to_owned()));
    let plan = fixture.converge();
    assert!(plan.is_converged() && says(&plan, NoteKind::Drift, NOBODY), "{plan:?}");
    fixture.spec = spec(3, "[defaults.flags]\nsnapshot-count = 5000\n");
    assert_eq!(steps(&fixture.converge()).len(), 4, "three restarts, and the leader hands over");
    resize(&mut fixture, 4);
    let plan = fixture.converge();
    assert!(plan.steps.is_empty(), "{plan:?}");
    assert!(says(&plan, NoteKind::Blocked, "its membership cannot be changed"), "{plan:?}");
    fixture.spec.nodes[1].incarnation = 2;
    let noted = |name: &str, plan: &Plan| {
        let mut notes = plan.notes.iter().filter(|note| note.kind == NoteKind::Blocked);
        notes.any(|note| note.node.as_deref() == Some(name))
    };
    let plan = fixture.converge();
    assert!(noted("n2", &plan) && noted("n4", &plan), "each that it holds up: {plan:?}");
    // Newer etcd versions report the members and the leader only to authenticated users.
    let mut fixture = PlanFixture::healthy(3);
    lacking(&mut fixture, &Fact::Known(NOBODY.to_owned()));
    fixture.spec = spec(3, "[defaults.flags]\nsnapshot-count = 5000\n");
    fixture.observation.members = Fact::Unknown(NOBODY.to_owned());
    for name in fixture.names() {
        fixture.observed_mut(&name).status = Fact::Unknown(NOBODY.to_owned());
    }
    let plan = fixture.converge();
    assert!(plan.steps.is_empty(), "{plan:?}");
    assert!(says(&plan, NoteKind::Blocked, "the leader is unknown: there is no user"), "{plan:?}");
    resize(&mut fixture, 4);
    let plan = fixture.plan(&Goal::Restart { node: "n2".to_owned(), pid: Some(101) });
    assert!(!plan.has(NoteKind::Wait) && plan.has(NoteKind::Blocked), "not for ever: {plan:?}");
}

#[test]
fn a_named_user_blocks_without_permissions_and_waits_until_tried() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec.auth = Some(AuthSpec { user: "ann".to_owned(), password_file: "/p".into() });
    lacking(&mut fixture, &Fact::Known("ann has no role `root`".to_owned()));
    assert!(says(&fixture.converge(), NoteKind::Blocked, "no role `root`"));
    lacking(&mut fixture, &Fact::Unknown("not asked yet".to_owned()));
    let plan = fixture.converge();
    assert!(says(&plan, NoteKind::Wait, "not asked") && !plan.has(NoteKind::Blocked), "{plan:?}");
}

/// R11. If the leader does not answer its own agent, the other members identify it.
#[test]
fn a_password_that_is_missing_on_one_host_holds_up_no_change_elsewhere() {
    let mut fixture = PlanFixture::healthy(3);
    let missing = "/p: No such file";
    let named = |count| {
        let auth = AuthSpec { user: "root".to_owned(), password_file: "/p".into() };
        let extra = format!("[defaults.flags]\nsnapshot-count = {count}\n");
        ClusterSpec { auth: Some(auth), ..spec(3, &extra) }
    };
    fixture.spec = named(10000);
    fixture.observed_mut("n2").bad_password = Some(missing.to_owned());
    assert!(fixture.converge().is_converged(), "the password is not needed yet");
    fixture.observed_mut("n1").missing_rights = Some(Fact::Known(missing.to_owned()));
    fixture.observed_mut("n1").status = Fact::Unknown(missing.to_owned());
    assert!(says(&fixture.converge(), NoteKind::Blocked, missing), "{:?}", fixture.converge());
    fixture.spec = named(5000);
    let plan = fixture.converge();
    assert_eq!(steps(&plan), ["restart n2", "restart n3"], "its own agent would have to ask it");
    assert!(says(&plan, NoteKind::Blocked, "leadership cannot be transferred"), "{plan:?}");
    fixture.spec.nodes.remove(0);
    let moved = "move leadership from n1 to n2";
    assert!(steps(&fixture.converge()).iter().any(|it| it == moved), "{:?}", fixture.converge());
    resize(&mut fixture, 4);
    assert_eq!(steps(&fixture.converge())[0], "add n4 as a learner");
}

#[test]
fn no_host_joins_without_the_password_once_authentication_is_on() {
    let mut fixture = PlanFixture::healthy(3);
    resize(&mut fixture, 4);
    fixture.observed_mut("n4").bad_password = Some("/p: No such file".to_owned());
    assert_eq!(steps(&fixture.converge())[0], "add n4 as a learner", "authentication is off");
    fixture.observed_mut("n1").has_auth = true;
    let plan = fixture.converge();
    assert!(
        plan.steps.is_empty() && says(&plan, NoteKind::Blocked, "/p: No such file"),
        "{plan:?}"
    );
}

#[test]
fn a_leader_is_not_restarted_by_a_user_that_may_not_ask_it_to_hand_over() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec = spec(3, "[defaults.flags]\nsnapshot-count = 5000\n");
    fixture.spec.auth = Some(AuthSpec { user: "ann".to_owned(), password_file: "/p".into() });
    lacking(&mut fixture, &Fact::Known("ann has no role `root`".to_owned()));
    let plan = fixture.converge();
    assert_eq!(steps(&plan), ["restart n2", "restart n3"]);
    assert!(says(&plan, NoteKind::Blocked, "leadership cannot be transferred"), "{plan:?}");
}
