//! Models a restore that prepares its data while the old generation serves and changes (R23). The
//! main model covers fencing, which is one step here. The leader agent can crash in every phase.

use base::Epoch;
use lineage::{Blueprint, Identity, REVISION_MARGIN, revision_ceiling, revision_to_exceed};
use stateright::{Checker, Model, Property};

use crate::world::CLUSTER;

const HOSTS: usize = 3;
const ABOVE: &str = "every new member starts above the old generation's revision";
const CURRENT: &str = "every new member is built for the opened generation and its members";
const ALIKE: &str = "all new members start at one revision";

/// A rule that a scenario leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Without {
    Nothing,
    RevisionCheck,
    Comparison,
    CommittedCeiling,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Idle,
    /// With the ceiling, which only the leader agent knows.
    Preparing(i64, Blueprint),
    Committed(i64),
    Fenced(i64),
    Opened,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct State {
    phase: Phase,
    epoch: u64,
    members: usize,
    revision: i64,
    prepared: [Option<Blueprint>; HOSTS],
    staged: [Option<Blueprint>; HOSTS],
    has_built_while_stopped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Write,
    LoseMember,
    Recover,
    CrashLeader,
    Advance,
    Build(usize),
    RestartAgent(usize),
}

impl State {
    fn blueprint(&self, exceeds: i64) -> Blueprint {
        let (epoch, token) = (Epoch::new(self.epoch + 1), String::new());
        Blueprint {
            lineage: Identity { cluster: CLUSTER, epoch, token, cluster_id: None },
            sha256: String::new(),
            members: (0..self.members).map(|it| (it.to_string(), Vec::new())).collect(),
            revision_bump: exceeds.unsigned_abs() + 1,
            index_bump: None,
            etcd_version: None,
            clears_alarms: true,
        }
    }

    fn stage(&mut self, host: usize, ceiling: i64, without: Without) {
        let prepared = self.prepared[host].take();
        let needed = self.blueprint(match without {
            Without::RevisionCheck => ceiling,
            Without::CommittedCeiling if prepared.is_none() => self.revision,
            _ => revision_to_exceed(Some(ceiling), self.revision),
        });
        let prepared = prepared.filter(|it| *it == needed || without == Without::Comparison);
        self.has_built_while_stopped |= prepared.is_none();
        self.staged[host] = prepared.or(Some(needed));
    }

    fn opened(&self) -> impl Iterator<Item = &Blueprint> {
        self.staged.iter().flatten().filter(|_| self.phase == Phase::Opened)
    }
}

impl Model for Without {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State { epoch: 1, members: HOSTS, ..State::default() }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        use Action::{Advance, Build, CrashLeader, LoseMember, Recover, RestartAgent, Write};
        actions.extend([Write, LoseMember, Recover, CrashLeader, Advance]);
        actions.extend((0..state.members).flat_map(|host| [Build(host), RestartAgent(host)]));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let serves = !matches!(state.phase, Phase::Fenced(_) | Phase::Opened);
        let is_staged = state.staged[..state.members].iter().all(Option::is_some);
        match (action, &state.phase) {
            (Action::Write, _) if serves && state.revision < 3 * REVISION_MARGIN => {
                next.revision += REVISION_MARGIN * 3 / 2;
            }
            (Action::LoseMember, _) if serves => next.members = HOSTS - 1,
            (Action::Recover, Phase::Idle | Phase::Preparing(..)) => next.epoch = 2,
            (Action::CrashLeader, Phase::Preparing(..)) => next.phase = Phase::Idle,
            (Action::Advance, Phase::Idle) => {
                let ceiling = revision_ceiling(state.revision);
                next.phase = Phase::Preparing(ceiling, state.blueprint(ceiling));
            }
            (Action::Advance, Phase::Preparing(it, _)) => next.phase = Phase::Committed(*it),
            (Action::Advance, Phase::Committed(it)) => next.phase = Phase::Fenced(*it),
            (Action::Advance, Phase::Fenced(_)) if is_staged => next.phase = Phase::Opened,
            (Action::Build(host), Phase::Preparing(_, it)) => {
                next.prepared[host] = Some(it.clone());
            }
            (Action::Build(host), Phase::Fenced(it)) => next.stage(host, *it, *self),
            (Action::RestartAgent(host), _) => next.prepared[host] = None,
            _ => return None,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ABOVE, |_, state: &State| {
                state.opened().all(|it| it.revision_bump > state.revision.unsigned_abs())
            }),
            Property::always(CURRENT, |_, state: &State| {
                let Blueprint { lineage, members, .. } = state.blueprint(0);
                state.opened().all(|it| it.lineage == lineage && it.members == members)
            }),
            Property::always(ALIKE, |_, state: &State| {
                let bumps = || state.opened().map(|it| it.revision_bump);
                bumps().min() == bumps().max()
            }),
            Property::sometimes("only prepared data is used", |_, state: &State| {
                state.phase == Phase::Opened && !state.has_built_while_stopped
            }),
        ]
    }
}

#[test]
fn prepared_data_is_used_only_if_it_still_fits_r23() {
    Without::Nothing.checker().spawn_dfs().join().assert_properties();
    for (without, violated) in [
        (Without::RevisionCheck, ABOVE),
        (Without::Comparison, CURRENT),
        (Without::CommittedCeiling, ALIKE),
    ] {
        assert!(without.checker().spawn_dfs().join().discovery(violated).is_some(), "{without:?}");
    }
}
