//! Failure domains and the canary in the order of changes.

use ::spec::LeaderPreference;

use crate::{
    fixture::{PlanFixture, spec, steps},
    observation::Health,
};

/// Assigns zones to n1, n2 and so on. An empty name means no zone.
fn set_zones(fixture: &mut PlanFixture, zones: &[&str]) {
    for (node, zone) in fixture.spec.nodes.iter_mut().zip(zones) {
        node.zone = Some((*zone).to_owned()).filter(|zone| !zone.is_empty());
    }
}

fn grown(from: usize, to: usize, zones: &[&str]) -> Vec<String> {
    let mut fixture = PlanFixture::healthy(from);
    fixture.spec = spec(to, "");
    let fresh = PlanFixture::unformed(to).observation.nodes.into_iter().skip(from);
    fixture.observation.nodes.extend(fresh);
    set_zones(&mut fixture, zones);
    let plan = steps(&fixture.converge());
    plan.into_iter().filter(|step| step.starts_with("add")).collect()
}

#[test]
fn new_nodes_join_the_smallest_zone_first() {
    let plan = grown(1, 5, &["a", "a", "b", "c", "b"]);
    let nodes: Vec<&str> = plan.iter().filter_map(|step| step.split(' ').nth(1)).collect();
    assert_eq!(nodes, ["n3", "n4", "n2", "n5"], "b and c are empty; then file order");
    let plan = grown(1, 3, &[]);
    assert_eq!(plan, ["add n2 as a learner", "add n3 as a learner"]);
}

#[test]
fn a_rolling_restart_finishes_one_zone_at_a_time_with_the_leaders_zone_last() {
    let mut fixture = PlanFixture::healthy(5);
    set_zones(&mut fixture, &["a", "b", "c", "b", "a"]);
    fixture.edit("snapshot-count", "1");
    let restarts = |fixture: &PlanFixture| -> Vec<String> {
        let plan = steps(&fixture.converge());
        let restarts = plan.iter().filter_map(|step| step.strip_prefix("restart "));
        restarts.map(ToOwned::to_owned).collect()
    };
    assert_eq!(restarts(&fixture), ["n2", "n4", "n3", "n5", "n1"]);
    // Zones c and b are partly restarted, so they are finished first.
    let mut fixture = PlanFixture::healthy(5);
    set_zones(&mut fixture, &["a", "c", "b", "b", "c"]);
    fixture.edit("snapshot-count", "1");
    fixture.run("n4");
    assert_eq!(restarts(&fixture), ["n3", "n2", "n5", "n1"]);
    // An unhealthy node comes first, whatever its zone.
    fixture.make_unhealthy("n5", "deadline exceeded");
    assert!(matches!(fixture.observed_mut("n5").health.known(), Some(Health::Unhealthy(_))));
    assert_eq!(restarts(&fixture)[0], "n5");
}

#[test]
fn the_canary_is_first_and_watched_before_others_follow() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec.update.canary = Some("n3".to_owned());
    fixture.spec.update.soak = Some(std::time::Duration::from_secs(30));
    fixture.edit("snapshot-count", "1");
    assert_eq!(
        steps(&fixture.converge()),
        [
            "restart n3, and watch it for 30s",
            "restart n2",
            "move leadership from n1 to n2",
            "restart n1"
        ]
    );
    // The canary has been restarted successfully.
    fixture.run("n3");
    assert_eq!(steps(&fixture.converge())[0], "restart n2");
    // Without a canary, the first node is watched, unless another already runs the new settings.
    fixture.spec.update.canary = None;
    assert_eq!(steps(&fixture.converge())[0], "restart n2");
    fixture.edit("snapshot-count", "2");
    assert_eq!(steps(&fixture.converge())[0], "restart n2, and watch it for 30s");
}

#[test]
fn the_successor_is_chosen_by_disk_speed_and_then_by_preference() {
    let mut fixture = PlanFixture::healthy(3);
    fixture.spec.nodes[1].leader = LeaderPreference::Avoid;
    assert!(fixture.converge().is_converged(), "a preference restarts nothing");
    fixture.edit("snapshot-count", "1");
    assert_eq!(steps(&fixture.converge())[2], "move leadership from n1 to n3");
    fixture.observed_mut("n3").storage.get_or_insert_default().is_slow = true;
    assert_eq!(steps(&fixture.converge())[2], "move leadership from n1 to n2");
}
