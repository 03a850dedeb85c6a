//! Keeps plans within what each node's version of etcd supports: its flags, and learners.

use base::versions::{Capability, Program, Release};
use spec::{ClusterSpec, Goal};

use crate::{
    action::{Note, NoteKind, Plan, Rule},
    assessment::Assessment,
    etcd_version, mixed,
    observation::{History, NodeObservation, Observation},
};

/// Adds a note for everything in the spec that the nodes' versions do not support. Only `apply` is
/// refused because of these, so that nodes can still be started and stopped.
pub(crate) fn add_notes(
    plan: &mut Plan,
    goal: &Goal,
    spec: &ClusterSpec,
    observation: &Observation,
    history: &History,
) {
    if !matches!(goal, Goal::Converge(_)) {
        return;
    }
    plan.notes.extend(ignored_settings(spec, observation));
    plan.notes.extend(unrestorable(spec, observation));
    plan.notes.extend(mixed::warning(observation));
    // A plan that is waiting for something else has not reached its membership changes yet. The
    // spec must be refused now, before it is committed.
    let assessment = Assessment::new(spec, observation, history);
    let refusals = etcd_version::refusals(&assessment);
    plan.notes.splice(0..0, refusals);
    let Some(lineage) = assessment.lineage() else { return };
    let joins = |name: &str| assessment.is_renewed(name) || lineage.members().all(|it| it != name);
    for node in spec.nodes.iter().filter(|node| joins(&node.name)) {
        let note = lacks_learners(&assessment, &node.name);
        let note = note.filter(|note| !plan.notes.contains(note));
        plan.notes.extend(note);
    }
}

/// A note if the spec names a stock etcd whose data format this build cannot write.
fn unrestorable(spec: &ClusterSpec, observation: &Observation) -> Option<Note> {
    let [.., newest] = Release::KNOWN;
    let mut programs = spec
        .nodes
        .iter()
        .filter_map(|node| observation.node(&node.name)?.spec_program(node, &observation.manager));
    let program = programs.find(|program| !program.is_ours && program.release() > newest)?;
    Some(Note {
        kind: NoteKind::Drift,
        rule: Some(Rule(19)),
        node: None,
        text: format!(
            "`backup verify`, `restore` and `recover` do not work with {program}: this build writes data directories only up to {newest}"
        ),
        remedy: "upgrade etcd-manager".to_owned(),
    })
}

/// A note for each setting that a node's binary would ignore.
fn ignored_settings(spec: &ClusterSpec, observation: &Observation) -> Vec<Note> {
    let mut notes = Vec::new();
    for node in &spec.nodes {
        let observed = observation.node(&node.name);
        let Some(program) =
            observed.and_then(|observed| observed.spec_program(node, &observation.manager))
        else {
            continue;
        };
        // Starting a binary with a logger that it lacks has its own refusal.
        let mut node = node.clone();
        if observed
            .and_then(NodeObservation::next_program)
            .is_some_and(|it| it.release() >= Release::V3_5)
        {
            node.flags.retain(|name, value| name != "logger" || value != "capnslog");
        }
        notes.extend(node.ignored_settings(program).into_iter().map(|ignored| Note {
            kind: if ignored.is_error { NoteKind::Refused } else { NoteKind::Drift },
            rule: None,
            node: Some(node.name.clone()),
            text: ignored.text,
            remedy: ignored.remedy,
        }));
    }
    notes
}

/// R6: etcd 3.3 ignores the request for a learner and adds a voter, so no member can join while any
/// other runs that version. A spec that asks for the new member is refused. A member that lost its
/// data is only blocked, so that the other nodes are still looked after.
pub(crate) fn lacks_learners(assessment: &Assessment<'_>, node: &str) -> Option<Note> {
    let others = assessment.observation.nodes.iter().filter(|observed| observed.name != node);
    let mut programs = others.filter_map(|observed| {
        Some((&observed.name, Program::parse(&observed.status.known()?.version, false)?))
    });
    let (other, program) = programs.find(|(_, program)| !program.can(Capability::Learners))?;
    let is_recorded = assessment.lineage().is_some_and(|it| it.members().any(|name| name == node));
    let is_renewed = assessment.is_renewed(node);
    let upgrade = "set `binary` to etcd 3.4 and apply that";
    let remedy = if is_recorded {
        format!(
            "{}run `etcd-manager member remove {node}`, {upgrade}, then add the node again with `etcd-manager member add`",
            if is_renewed {
                format!("with the members unchanged, {upgrade} first. If {node} is down, ")
            } else {
                String::new()
            }
        )
    } else {
        format!("leave {node} out of the spec, {upgrade}; then add the node")
    };
    Some(Note {
        kind: if is_recorded && !is_renewed { NoteKind::Blocked } else { NoteKind::Refused },
        rule: Some(Rule(6)),
        node: Some(node.to_owned()),
        text: format!(
            "cannot add a member while {other} runs {program}: that version has no learners, and adding a voter directly can cost the quorum"
        ),
        remedy,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        action::Action,
        fixture::{PlanFixture, spec},
        observation::{DataDir, Fact},
    };

    fn running(version: &str) -> PlanFixture {
        let mut fixture = PlanFixture::healthy(3);
        for name in fixture.names() {
            fixture.status(&name).version = version.to_owned();
            fixture.observed_mut(&name).program = Fact::Known(version.to_owned());
        }
        fixture
    }

    fn changes_members(plan: &Plan) -> bool {
        let mut actions = plan.steps.iter().map(|step| &step.action);
        actions.any(|it| matches!(it, Action::AddLearner { .. } | Action::RemoveMember { .. }))
    }

    #[test]
    fn a_release_that_cannot_be_restored_is_reported() {
        for (version, is_reported) in [("3.7.5", false), ("3.8.0", true)] {
            let mut fixture = running(version);
            fixture.spec = spec(3, "[defaults]\nbinary = \"/opt/etcd\"\n");
            let notes = fixture.converge().notes;
            assert_eq!(notes.iter().any(|it| it.rule == Some(Rule(19))), is_reported, "{notes:?}");
        }
    }

    #[test]
    fn a_downgrade_from_an_unknown_release_needs_the_override() {
        for verify in [true, false] {
            let mut fixture = running("3.8.0");
            for name in fixture.names() {
                fixture.observed_mut(&name).program = Fact::Known("3.7.5".to_owned());
            }
            let backup = format!("[backup]\nto = '/b'\nverify = {verify}\n");
            fixture.spec = spec(3, &format!("[defaults]\nbinary = '/opt/etcd'\n{backup}"));
            let refusal = fixture.converge().notes_of(NoteKind::Refused);
            assert_eq!(refusal.contains("verify = false"), verify, "{refusal}");
        }
    }

    #[test]
    fn r6_no_member_is_replaced_without_learners() {
        for (version, has_learners) in [("3.3.15", false), ("3.4.23", true)] {
            let mut renewed = running(version);
            renewed.spec.nodes[2].incarnation += 1;
            let plan = renewed.converge();
            assert_eq!((changes_members(&plan), plan.is_refused()), (has_learners, !has_learners));

            let mut lost = running(version);
            lost.down("n3", "killed");
            lost.observed_mut("n3").data_dir = Fact::Known(DataDir::Empty);
            let plan = lost.converge();
            assert_eq!((changes_members(&plan), plan.is_refused()), (has_learners, false));
            let is_noted = plan.notes.iter().any(|note| note.text.contains("no learners"));
            assert_eq!(is_noted, !has_learners);
        }
    }

    #[test]
    fn r6_a_new_node_is_refused_even_while_the_plan_waits() {
        for is_waiting in [false, true] {
            let mut fixture = running("3.3.15");
            fixture.spec = spec(4, "");
            fixture.observation.nodes.push(PlanFixture::unformed(4).observation.nodes[3].clone());
            if is_waiting {
                fixture.make_unhealthy("n2", "it hangs");
            }
            let notes = fixture.converge().notes;
            let refusals = notes.iter().filter(|note| note.text.contains("no learners"));
            let refusals: Vec<NoteKind> = refusals.map(|note| note.kind).collect();
            assert_eq!(refusals, [NoteKind::Refused], "{notes:?}");
        }
    }

    #[test]
    fn an_ignored_setting_refuses_the_plan_or_is_reported_as_drift() {
        for (version, flag, expected) in [
            ("3.5.37", "max-learners = 2", Some(NoteKind::Refused)),
            ("3.6.18", "max-learners = 2", None),
            ("3.4.23", "socket-reuse-port = true", Some(NoteKind::Drift)),
        ] {
            let mut fixture = running(version);
            fixture.spec = spec(3, &format!("[defaults]\nbinary = '/etcd'\nflags.{flag}"));
            let kinds: Vec<NoteKind> = fixture.converge().notes.iter().map(|it| it.kind).collect();
            assert_eq!(kinds, expected.map_or_else(Vec::new, |kind| vec![kind; 3]), "{version}");
        }
    }
}
