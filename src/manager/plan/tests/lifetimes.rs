//! Property tests with random specs and faults. Each plans, applies the first step to the model,
//! and repeats until the plan converges or reports an obstacle.

use std::{collections::BTreeMap, sync::LazyLock};

use proptest::prelude::*;
use spec::{ApplyOptions, Goal};

use crate::{
    action::{self, NoteKind, Plan},
    check::check,
    fixture::PlanFixture,
    observation::{DataDir, Fact, Health, Process},
    planner, render,
    tests::model::{Model, Nature},
};

/// An upper bound: six additions of five steps, six removals of three, plus moves and restarts.
const STEPS_MAX: usize = 100;
/// The number of nodes that a spec may choose from.
const NODES: usize = 6;

/// Healthy clusters of one to five nodes.
static SCENES: LazyLock<Vec<PlanFixture>> =
    LazyLock::new(|| (1..=5).map(PlanFixture::healthy).collect());
static VIRGIN: LazyLock<PlanFixture> = LazyLock::new(|| PlanFixture::unformed(NODES));

/// A fault of a node before the spec is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mishap {
    None,
    Stopped,
    Looping,
    Emptied,
    Damaged,
    Foreign,
    Crashing,
    Mute,
}

/// An edit of a node in the spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Edit {
    Dropped,
    Kept,
    /// Its peer URLs change.
    Moved,
    /// One of its flags changes.
    Flagged,
    MovedAndFlagged,
    /// Its member is replaced.
    Renewed,
}

#[derive(Debug, Clone)]
struct Lifetime {
    /// The initial number of members.
    members: usize,
    leader: usize,
    mishaps: Vec<Mishap>,
    edits: Vec<Edit>,
    /// Whether the first new node takes the peer URLs of the first dropped one: a rename.
    renames: bool,
}

fn mishap() -> impl Strategy<Value = Mishap> {
    prop_oneof![
        16 => Just(Mishap::None),
        1 => Just(Mishap::Stopped),
        1 => Just(Mishap::Looping),
        1 => Just(Mishap::Emptied),
        1 => Just(Mishap::Damaged),
        1 => Just(Mishap::Foreign),
        1 => Just(Mishap::Crashing),
        1 => Just(Mishap::Mute),
    ]
}

fn edit() -> impl Strategy<Value = Edit> {
    prop_oneof![
        7 => Just(Edit::Dropped),
        9 => Just(Edit::Kept),
        1 => Just(Edit::Moved),
        3 => Just(Edit::Flagged),
        1 => Just(Edit::MovedAndFlagged),
        2 => Just(Edit::Renewed),
    ]
}

fn lives() -> impl Strategy<Value = Lifetime> {
    let mishaps = prop::collection::vec(mishap(), NODES);
    let edits = prop::collection::vec(edit(), NODES);
    (1..=5_usize, 0..5_usize, mishaps, edits, any::<bool>()).prop_map(
        |(members, leader, mishaps, mut edits, renames)| {
            if edits.iter().all(|edit| *edit == Edit::Dropped) {
                edits[0] = Edit::Kept;
            }
            Lifetime { members, leader: leader % members, mishaps, edits, renames }
        },
    )
}

/// Cases with spec changes but no faults.
fn calm_lives() -> impl Strategy<Value = Lifetime> {
    lives().prop_map(|lifetime| Lifetime { mishaps: vec![Mishap::None; NODES], ..lifetime })
}

fn model_of(lifetime: &Lifetime) -> Model {
    let mut fixture = SCENES[lifetime.members - 1].clone();
    fixture.lead(&format!("n{}", lifetime.leader + 1));
    let mut natures = BTreeMap::new();
    for fresh in VIRGIN.observation.nodes.clone() {
        if fixture.observation.node(&fresh.name).is_none() {
            fixture.observation.nodes.push(fresh);
        }
    }
    for (at, mishap) in lifetime.mishaps.iter().enumerate() {
        let name = format!("n{}", at + 1);
        befall(&mut fixture, &mut natures, &name, *mishap, at < lifetime.members);
    }
    fixture.spec = desired(lifetime);
    // Nodes that are neither in the spec nor recorded are not observed.
    let named = |name: &str| fixture.spec.node(name).is_some();
    let recorded = fixture.history.nodes.clone();
    fixture.observation.nodes.retain(|it| named(&it.name) || recorded.contains_key(&it.name));
    Model::new(fixture, natures)
}

fn desired(lifetime: &Lifetime) -> spec::ClusterSpec {
    let mut desired = VIRGIN.spec.clone();
    let dropped = (0..lifetime.members).find(|at| lifetime.edits[*at] == Edit::Dropped);
    let fresh = (lifetime.members..NODES).find(|at| lifetime.edits[*at] != Edit::Dropped);
    if let (true, Some(dropped), Some(fresh)) = (lifetime.renames, dropped, fresh) {
        let old = desired.nodes[dropped].clone();
        desired.nodes[fresh].advertise_peer_urls = old.advertise_peer_urls;
        desired.nodes[fresh].listen_peer_urls = old.listen_peer_urls;
    }
    for (node, edit) in desired.nodes.iter_mut().zip(&lifetime.edits) {
        if matches!(edit, Edit::Moved | Edit::MovedAndFlagged) {
            let moved = format!("http://127.0.0.9:{}", node.name.trim_start_matches('n'));
            node.advertise_peer_urls = vec![moved.clone()];
            node.listen_peer_urls = vec![moved];
        }
        if matches!(edit, Edit::Flagged | Edit::MovedAndFlagged) {
            node.flags.insert("heartbeat-interval".to_owned(), "200".to_owned());
        }
        if *edit == Edit::Renewed {
            node.incarnation += 1;
        }
    }
    let mut edits = lifetime.edits.iter();
    desired.nodes.retain(|_| edits.next().is_some_and(|edit| *edit != Edit::Dropped));
    desired
}

fn befall(
    fixture: &mut PlanFixture,
    natures: &mut BTreeMap<String, Nature>,
    name: &str,
    mishap: Mishap,
    is_member: bool,
) {
    match mishap {
        Mishap::None => return,
        Mishap::Crashing => {
            natures.insert(name.to_owned(), Nature::Crashing);
        }
        Mishap::Mute => {
            natures.insert(name.to_owned(), Nature::Mute);
            return;
        }
        _ => {}
    }
    if !is_member {
        if mishap == Mishap::Foreign {
            fixture.observed_mut(name).data_dir = Fact::Known(DataDir::Foreign);
        }
        return;
    }
    let launch = fixture.launch(name);
    fixture.down(name, "exit code 1");
    let observed = fixture.observed_mut(name);
    match mishap {
        Mishap::Looping => {
            let ended = "exit code 1".to_owned();
            observed.process = Fact::Known(Process::CrashLoop { launch, ended });
        }
        Mishap::Emptied => observed.data_dir = Fact::Known(DataDir::Empty),
        Mishap::Damaged => observed.data_dir = Fact::Known(DataDir::Damaged),
        Mishap::Foreign => observed.data_dir = Fact::Known(DataDir::Foreign),
        _ => {}
    }
}

/// How a run ends.
#[derive(Debug)]
enum End {
    Converged,
    /// The plan reports an obstacle.
    Reported(Plan),
    /// A step had no effect.
    Failed(String),
}

/// Plans, and asserts that the plan passes the safety checks and does not depend on the order of
/// the facts.
fn planned(model: &Model) -> Result<Plan, TestCaseError> {
    let PlanFixture { spec, observation, history } = &model.fixture;
    let plan = planner::draft(&Goal::Converge(ApplyOptions::default()), spec, observation, history);
    let verdicts = check(&plan, spec, observation, history);
    prop_assert!(verdicts.is_empty(), "{verdicts:#?}\n{}", render::text(&plan));
    let mut shuffled = observation.clone();
    shuffled.nodes.reverse();
    if let Fact::Known(members) = &mut shuffled.members {
        members.reverse();
    }
    let again = planner::draft(&Goal::Converge(ApplyOptions::default()), spec, &shuffled, history);
    prop_assert_eq!(&plan, &again);
    Ok(plan)
}

fn live(model: &mut Model) -> Result<(End, Vec<String>), TestCaseError> {
    let mut done = Vec::new();
    for _ in 0..STEPS_MAX {
        let plan = planned(model)?;
        if plan.is_converged() {
            return Ok((End::Converged, done));
        }
        let Some(step) = plan.steps.first().filter(|_| !plan.is_refused()) else {
            return Ok((End::Reported(plan), done));
        };
        let before = model.tolerance();
        prop_assert_eq!(step.tolerance.before, before, "{}", &step.action);
        done.push(step.action.to_string());
        model.fixture.history.is_started = true;
        let decision = model.apply(&step.action);
        let after = model.tolerance();
        // The tolerance after a successful step is at least the predicted one.
        if decision.is_ok() {
            prop_assert!(
                after >= step.tolerance.after,
                "{}: {} -> {after}\n{}",
                step.action,
                before,
                render::text(&plan)
            );
        }
        prop_assert!(after >= step.tolerance.during, "{}: {after} {step:?}", step.action);
        if let Err(reason) = decision {
            return Ok((End::Failed(reason), done));
        }
    }
    Err(TestCaseError::fail(format!("no end of it: {done:#?}")))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    /// R4, R5, R6 and R17 hold at every step.
    #[test]
    fn every_run_converges_or_reports_an_obstacle(lifetime in lives()) {
        let mut model = model_of(&lifetime);
        let (end, done) = live(&mut model)?;
        match end {
            End::Converged => {
                let spec = &model.fixture.spec;
                prop_assert_eq!(model.members.len(), spec.nodes.len(), "{:#?}", done);
                prop_assert!(model.members.iter().all(|member| !member.learner), "{done:#?}");
                prop_assert!(spec.nodes.iter().all(|node| model.is_healthy(&node.name)));
            }
            End::Reported(plan) => {
                let said = |note: &&action::Note| note.kind != NoteKind::Drift;
                let notes: Vec<_> = plan.notes.iter().filter(said).collect();
                prop_assert!(!notes.is_empty(), "{done:#?}");
                for note in notes {
                    prop_assert!(!note.text.is_empty(), "{note:?}");
                    let waits = note.kind == NoteKind::Wait;
                    prop_assert!(waits || !note.remedy.is_empty(), "{note:?}");
                }
                // A plan stalls only if it is refused or some node is unhealthy.
                let nodes = &model.fixture.observation.nodes;
                let ill = nodes.iter().any(|it| it.health != Fact::Known(Health::Healthy));
                prop_assert!(ill || plan.is_refused(), "{done:#?}\n{}", render::text(&plan));
            }
            End::Failed(reason) => {
                let at_fault = model.natures.keys().any(|node| reason.contains(node.as_str()));
                // No node becomes healthy without a quorum.
                let quorum = model.fixture.observation.members.known().is_some();
                prop_assert!(at_fault || !quorum, "{reason}: {done:#?}");
            }
        }
    }

    /// Without faults, the spec is either reached or refused before the first step.
    #[test]
    fn a_healthy_cluster_converges(lifetime in calm_lives()) {
        let mut model = model_of(&lifetime);
        let (end, done) = live(&mut model)?;
        match end {
            End::Converged => {}
            End::Reported(plan) if plan.is_refused() => prop_assert!(done.is_empty(), "{done:#?}"),
            end => return Err(TestCaseError::fail(format!("{end:#?} after {done:#?}"))),
        }
    }
}
