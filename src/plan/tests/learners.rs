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
}
