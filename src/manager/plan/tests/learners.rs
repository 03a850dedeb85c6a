//! Failures while a learner waits for its promotion.

use crate::{
    fixture::{PlanFixture, steps},
    observation::{DataDir, Fact, Role},
};

#[test]
fn a_voter_that_loses_its_disk_does_not_block_a_learner_forever() {
    let mut fixture = PlanFixture::healthy(4);
    let mut members = fixture.member_list();
    members[3].learner = true;
    fixture.observation.members = Fact::Known(members.clone());
    fixture.status("n4").role = Role::Learner;
    fixture.down("n2", "exit code 1");
    fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Empty);
    assert_eq!(steps(&fixture.converge()), ["remove member n2"]);
    members.remove(1);
    fixture.observation.members = Fact::Known(members);
    let steps = steps(&fixture.converge());
    assert_eq!(steps.first().unwrap(), "promote n4 to a voter");
    assert_eq!(steps.last().unwrap(), "promote n2 to a voter");

    fixture.down("n4", "exit code 1");
    fixture.observed_mut("n4").process = Fact::Unknown("no route to host".to_owned());
    let plan = fixture.converge();
    assert!(plan.notes.iter().any(|note| note.text.contains("n2 cannot join")), "{plan:?}");
}

/// A cluster of four in which n4 has no data, no process and no record.
fn before_n4_starts() -> PlanFixture {
    let mut fixture = PlanFixture::healthy(4);
    fixture.down("n4", "never started");
    fixture.observed_mut("n4").data_dir = Fact::Known(DataDir::Empty);
    fixture.history.nodes.remove("n4");
    fixture
}

#[test]
fn an_unrecorded_learner_is_completed_before_another_is_added_r5() {
    let mut fixture = before_n4_starts();
    let (mut members, mut lineage) = (fixture.member_list(), fixture.lineage());
    members[3].learner = true;
    members[3].client_urls.clear();
    members.remove(1);
    fixture.observation.members = Fact::Known(members);
    fixture.down("n2", "removed");
    fixture.observed_mut("n2").data_dir = Fact::Known(DataDir::Empty);
    fixture.history.nodes.remove("n2");
    lineage.left.extend(["n2".to_owned(), "n4".to_owned()]);
    fixture.history.lineage = Fact::Known(Some(lineage));
    assert_eq!(steps(&fixture.converge()).first().unwrap(), "add n4 as a learner");
}

#[test]
fn a_removed_member_that_never_started_is_not_waited_for() {
    let mut fixture = before_n4_starts();
    fixture.spec.nodes.pop();
    fixture.observation.nodes.pop();
    fixture.observation.members = Fact::Known(fixture.member_list());
    assert_eq!(steps(&fixture.converge()), ["archive the data of n4"]);
}
