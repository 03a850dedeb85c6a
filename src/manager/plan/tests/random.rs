//! Property tests with arbitrary facts: plans are deterministic and pass the safety checks.

use std::{collections::BTreeSet, sync::LazyLock};

use base::{ClusterId, Index, MemberId};
use proptest::prelude::*;
use spec::{ApplyOptions, DataPaths, Goal, InitialState, Relocation};

use crate::{
    action::{Action, NoteKind},
    check::check,
    fixture::PlanFixture,
    observation::{
        DataDir, Fact, Health, MoveTarget, NodeObservation, Process, Role, RunningProcess, Storage,
    },
    planner,
};

/// Healthy clusters of one to five nodes.
static SCENES: LazyLock<Vec<PlanFixture>> =
    LazyLock::new(|| (1..=5).map(PlanFixture::healthy).collect());

/// The state of one node, encoded as small numbers.
#[derive(Debug, Clone)]
struct Fate {
    process: u8,
    dir: u8,
    health: u8,
    status: u8,
    recorded: bool,
    /// Bit flags for differences from the spec: 1 a flag, 2 the binary, 4 the CA bundle.
    changed: u8,
    /// A data move: 0 none, 1 free destination, 2 occupied, 3 unknown, 4 already started.
    moved: u8,
    /// A disk problem: 0 none, 1 cannot archive, 2 no space, 3 inner mount point, 4 cannot create a
    /// member.
    disk: u8,
}

fn fate() -> impl Strategy<Value = Fate> {
    // Healthy nodes are the most likely, so that long plans occur too.
    let often = |rare: u8| prop_oneof![3 => Just(0_u8), 2 => 0..rare];
    let moved = prop_oneof![3 => Just(0_u8), 1 => 1..5_u8];
    let disk = prop_oneof![5 => Just(0_u8), 1 => 1..5_u8];
    let further = (0..8_u8, moved, disk);
    (often(9), often(9), often(3), 0..4_u8, prop::bool::weighted(0.8), further).prop_map(
        |(process, dir, health, status, recorded, (changed, moved, disk))| Fate {
            process,
            dir,
            health,
            status,
            recorded,
            changed,
            moved,
            disk,
        },
    )
}

fn scenes() -> impl Strategy<Value = (PlanFixture, Goal)> {
    let desired = prop::option::weighted(0.4, 1..=5_usize);
    (prop::collection::vec(fate(), 1..6), 0..4_u8, 0..4_u8, 0..6_u8, (any::<u8>(), desired))
        .prop_map(|(fates, lineage, members, goal, (pick, desired))| {
            let mut fixture = SCENES[fates.len() - 1].clone();
            let names = fixture.names();
            for (name, fate) in names.iter().zip(&fates) {
                befall(&mut fixture, name, fate);
            }
            let mut record = fixture.lineage();
            if lineage == 1 {
                record.initial_state = InitialState::New;
            }
            fixture.history.lineage = match lineage {
                2 => Fact::Unknown("checksum".to_owned()),
                3 => Fact::Known(None),
                _ => Fact::Known(Some(record)),
            };
            match members {
                0 => {}
                1 => fixture.observation.members = Fact::Unknown("nobody answers".to_owned()),
                picked => {
                    if let Fact::Known(members) = &mut fixture.observation.members {
                        let at = usize::from(pick) % members.len();
                        members[at].client_urls.clear();
                        members[at].learner = picked == 3 && members.len() > 1;
                    }
                }
            }
            resize(&mut fixture, desired);
            let one = names[usize::from(pick) % names.len()].clone();
            let goal = match goal {
                0 => Goal::Stop { nodes: names.into_iter().collect() },
                1 => Goal::Stop { nodes: BTreeSet::from([one]) },
                2 => Goal::Start { nodes: names.into_iter().collect() },
                3 => Goal::Restart { node: one, pid: Some(100 + u32::from(pick) % 5) },
                _ => Goal::Converge(ApplyOptions::default()),
            };
            (fixture, goal)
        })
}

/// Changes the spec to `desired` nodes.
fn resize(fixture: &mut PlanFixture, desired: Option<usize>) {
    let Some(desired) = desired else { return };
    fixture.spec = SCENES[desired - 1].spec.clone();
    for node in &fixture.spec.nodes {
        if fixture.observation.node(&node.name).is_none() {
            fixture.observation.nodes.push(NodeObservation {
                name: node.name.clone(),
                process: Fact::Known(Process::Stopped { ended: None }),
                data_dir: Fact::Known(DataDir::Empty),
                target: None,
                storage: None,
                cannot_listen: None,
                bad_certificates: None,
                missing_rights: None,
                bad_password: None,
                has_auth: false,
                health: Fact::Known(Health::Unhealthy("it does not run".to_owned())),
                status: Fact::Unknown("it does not run".to_owned()),
                last_version: None,
                program: Fact::Known("3.5.21".to_owned()),
                is_program_ours: false,
                reads_later_flags: None,
                has_version_setting: false,
                compatibility: Some(crate::Compatibility::default()),
            });
        }
    }
}

fn befall(fixture: &mut PlanFixture, name: &str, fate: &Fate) {
    let mut launch = fixture.launch(name);
    if fate.changed & 1 != 0 {
        launch.environment.insert("ETCD_SNAPSHOT_COUNT".to_owned(), "1".to_owned());
    }
    let (cluster, member) = fixture.identity(name);
    if !fate.recorded {
        fixture.history.nodes.remove(name);
    }
    let pid = 100;
    let is_binary_replaced = fate.changed & 2 != 0;
    let is_trust_replaced = fate.changed & 4 != 0;
    let observed = fixture.observed_mut(name);
    let ended = "exit code 1".to_owned();
    observed.process = match fate.process {
        0 => Fact::Known(Process::Running(RunningProcess {
            pid,
            launch,
            is_binary_replaced,
            is_trust_replaced,
        })),
        1 => Fact::Known(Process::Starting(RunningProcess {
            pid,
            launch,
            is_binary_replaced,
            is_trust_replaced,
        })),
        2 => Fact::Known(Process::Stopped { ended: None }),
        3 => Fact::Known(Process::Stopped { ended: Some(ended) }),
        4 => Fact::Known(Process::BackingOff { launch, ended }),
        5 => Fact::Known(Process::CrashLoop { launch, ended }),
        6 => Fact::Known(Process::Removed),
        7 => Fact::Known(Process::Foreign { owner: "pid 1".to_owned() }),
        _ => Fact::Unknown("its shim does not answer".to_owned()),
    };
    observed.data_dir = match fate.dir {
        0 => Fact::Known(DataDir::Formed { cluster, member }),
        1 => Fact::Known(DataDir::Empty),
        2 => Fact::Known(DataDir::Formed { cluster: ClusterId::new(1), member: MemberId::new(2) }),
        3 => Fact::Known(DataDir::Foreign),
        4 => Fact::Known(DataDir::Damaged),
        5 => Fact::Known(DataDir::Emptied),
        6 => Fact::Known(DataDir::Stale),
        7 => Fact::Known(DataDir::Fenced),
        _ => Fact::Unknown("Permission denied".to_owned()),
    };
    let runs = fate.process < 2;
    observed.health = match fate.health {
        0 if runs => Fact::Known(Health::Healthy),
        2 if runs => Fact::Unknown("not asked".to_owned()),
        _ => Fact::Known(Health::Unhealthy("it does not answer".to_owned())),
    };
    if let Fact::Known(status) = &mut observed.status {
        status.applied = Index::new(u64::from(fate.status) * 100);
        if fate.status == 1 {
            status.role = Role::Follower;
        }
    }
    if fate.status == 2 || !runs {
        observed.status = Fact::Unknown("it does not answer".to_owned());
    }
    observed.storage = (fate.disk != 0).then(|| Storage {
        blocker: (fate.disk == 1).then(|| "Read-only file system".to_owned()),
        mounted_inside: (fate.disk == 3).then(|| "/srv/n/member/wal".into()),
        unfit: (fate.disk == 4).then(|| "its WAL dir is a mount point".to_owned()),
        free_bytes: (fate.disk == 2).then_some(0),
        is_slow: false,
    });
    relocate(fixture, name, fate.moved);
}

fn relocate(fixture: &mut PlanFixture, name: &str, moved: u8) {
    if moved == 0 {
        return;
    }
    fixture.observed_mut(name).target = match moved {
        1 => Some(Fact::Known(MoveTarget::Free)),
        2 => Some(Fact::Known(MoveTarget::Taken("it is there".to_owned()))),
        3 => Some(Fact::Unknown("EIO".to_owned())),
        _ => None,
    };
    let paths = |root| DataPaths { data_dir: format!("{root}/{name}").into(), wal_dir: None };
    let relocation = Relocation { from: paths("/srv"), to: paths("/new") };
    let node = fixture.spec.nodes.iter_mut().find(|node| node.name == name);
    node.expect("a node").data_dir.clone_from(&relocation.to.data_dir);
    if let Some(record) = fixture.history.nodes.get_mut(name).filter(|_| moved == 4) {
        record.moving = Some(relocation);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1500, ..ProptestConfig::default() })]

    /// R1, R2, R3, R5, R10, R11, R13, R14, R17: the independent checks find no violation.
    #[test]
    fn no_plan_breaks_a_rule_and_the_same_facts_give_the_same_plan((fixture, goal) in scenes()) {
        let plan = planner::draft(&goal, &fixture.spec, &fixture.observation, &fixture.history);
        let verdicts = check(&plan, &fixture.spec, &fixture.observation, &fixture.history);
        prop_assert!(verdicts.is_empty(), "{verdicts:#?}\n{plan:#?}");
        let mut shuffled = fixture.observation.clone();
        shuffled.nodes.reverse();
        let again = planner::draft(&goal, &fixture.spec, &shuffled, &fixture.history);
        prop_assert_eq!(plan, again);
    }

    #[test]
    fn a_plan_without_steps_gives_a_reason_or_is_converged((fixture, goal) in scenes()) {
        let plan = planner::draft(&goal, &fixture.spec, &fixture.observation, &fixture.history);
        let is_well = |name: &str| {
            fixture.observation.node(name).is_some_and(|it| it.health == Fact::Known(Health::Healthy))
        };
        let all_well = fixture.spec.nodes.iter().all(|node| is_well(&node.name));
        if goal == Goal::Converge(ApplyOptions::default()) && plan.is_converged() {
            prop_assert!(all_well, "converged without health: {fixture:#?}");
        }
        if plan.steps.is_empty() && !plan.is_converged() {
            prop_assert!(plan.notes.iter().any(|note| note.kind != NoteKind::Drift));
        }
    }

    /// R11: each step's tolerance continues from that of the previous step.
    #[test]
    fn tolerance_is_continuous_across_steps((fixture, goal) in scenes()) {
        let plan = planner::draft(&goal, &fixture.spec, &fixture.observation, &fixture.history);
        for pair in plan.steps.windows(2) {
            let agent = pair[0].action == Action::StartAgent;
            prop_assert!(agent || pair[0].tolerance.after == pair[1].tolerance.before);
        }
        for step in &plan.steps {
            let tolerance = step.tolerance;
            let chain = tolerance.during <= tolerance.before && tolerance.after <= tolerance.full;
            prop_assert!(chain, "{:?}", plan.steps);
        }
    }
}
