//! Checks a plan against the safety rules before any step runs. There is one function per rule.
//! Each re-examines the facts instead of trusting the planner's conclusions.

mod conversions;
mod upgrades;
mod v2;
mod versions;
mod voters;

#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use base::MemberId;
use spec::{ClusterSpec, DataPaths, InitialState};

use crate::{
    action::{Action, Note, NoteKind, Plan, Rule},
    condition::{DirState, NodeCondition, own_member},
    observation::{Fact, History, MoveTarget, Observation, Process, Role},
};

/// All rules in numerical order, followed by the unnumbered rules about etcd versions.
const RULES: &[fn(&CheckInput<'_>) -> Vec<Note>] = &[
    r1_no_new_cluster_alongside_one_that_answers,
    r2_new_only_before_the_cluster_was_formed,
    r2_a_bootstrap_is_of_all_nodes_and_all_are_empty,
    r2_a_lineage_ends_when_all_of_it_is_put_away,
    r3_only_dirs_of_this_lineage_are_started,
    voters::r4_only_what_is_no_member_is_archived,
    voters::r4_what_leaves_can_be_put_away,
    r4_a_cluster_is_put_away_when_none_of_it_runs,
    r4_data_moves_from_where_it_is_onto_nothing,
    voters::r5_one_change_at_a_time_alongside_healthy_voters,
    voters::r5_no_healthy_member_is_restarted_alongside_an_unhealthy_one,
    voters::r6_a_removal_leaves_a_quorum,
    r10_stopping_does_nothing_else,
    voters::r11_a_leader_is_asked_to_hand_over_first,
    voters::r11_a_restart_keeps_the_quorum,
    conversions::r11_only_a_cluster_of_3_3_is_stopped_as_a_whole,
    r13_an_unreadable_record_starts_nothing,
    r14_what_is_unknown_is_not_stopped,
    r17_a_lost_disk_is_not_started,
    r17_a_node_starts_where_its_data_is,
    versions::a_new_program_is_known_before_it_is_started,
    versions::no_new_cluster_on_an_unsound_version,
    versions::one_minor_version_at_a_time,
    versions::no_program_older_than_the_cluster,
    versions::no_program_starts_on_the_other_format,
    conversions::etcd_node_never_runs_alongside_3_3,
    upgrades::needed_patches_come_first,
    upgrades::upgraded_members_list_the_same_members,
    upgrades::no_empty_passwords_on_the_way_to_3_5,
    upgrades::no_log_form_that_is_gone,
    v2::v2_data_is_not_left_behind,
];

/// A plan and the facts that it was made from.
#[derive(Debug, Clone, Copy)]
struct CheckInput<'a> {
    plan: &'a Plan,
    spec: &'a ClusterSpec,
    observation: &'a Observation,
    history: &'a History,
}

/// Returns one note per violation. Any violation refuses the whole plan.
#[must_use]
pub(crate) fn check(
    plan: &Plan,
    spec: &ClusterSpec,
    observation: &Observation,
    history: &History,
) -> Vec<Note> {
    let case = CheckInput { plan, spec, observation, history };
    RULES.iter().flat_map(|rule| rule(&case)).collect()
}

impl<'a> CheckInput<'a> {
    /// A violation of a numbered rule, which indicates a bug in the planner.
    fn refuse(rule: u8, node: Option<&str>, text: impl Into<String>) -> Note {
        Note {
            kind: NoteKind::Refused,
            rule: Some(Rule(rule)),
            node: node.map(ToOwned::to_owned),
            text: text.into(),
            remedy: "the plan violates a safety rule; report this as a bug, with this output"
                .to_owned(),
        }
    }

    fn actions(&self) -> impl Iterator<Item = &'a Action> {
        self.plan.steps.iter().map(|step| &step.action)
    }

    /// The nodes that the plan starts on their existing data directories.
    fn started(&self) -> BTreeSet<&'a str> {
        let mut nodes = BTreeSet::new();
        let mut emptied = BTreeSet::new();
        for action in self.actions() {
            match action {
                Action::Archive { node } => {
                    emptied.insert(node.as_str());
                }
                Action::StartNode { node } if emptied.contains(node.as_str()) => {}
                Action::StartNode { node }
                | Action::RestartNode { node, .. }
                | Action::Convert { node, .. }
                | Action::Relaunch { node, .. } => {
                    nodes.insert(node.as_str());
                }
                // During a move, neither directory shows the final state.
                Action::MoveData { node, .. } if !self.is_moving(node) => {
                    nodes.insert(node.as_str());
                }
                Action::Bootstrap { nodes: all } => nodes.extend(all.iter().map(String::as_str)),
                _ => {}
            }
        }
        nodes
    }

    /// Whether the node is stopped with an unfinished data move.
    fn is_moving(&self, node: &str) -> bool {
        let process = self.observation.node(node).and_then(|observed| observed.process.known());
        let started = self.history.nodes.get(node).is_some_and(|it| it.moving.is_some());
        started && process.is_some_and(|process| !process.is_alive())
    }

    fn dir(&self, node: &str) -> Option<DirState> {
        let node = self.spec.node(node)?;
        Some(NodeCondition::of(node, None, self.observation, self.history).dir)
    }

    /// Nodes that answer a linearizable read now.
    fn healthy(&self) -> BTreeSet<&'a str> {
        let nodes = self.observation.nodes.iter();
        nodes.filter(|node| node.is_healthy()).map(|node| node.name.as_str()).collect()
    }

    /// The node's member ID according to the records.
    fn member_of(&self, node: &str) -> Option<MemberId> {
        let lineage = self.history.lineage.known().and_then(Option::as_ref);
        own_member(node, lineage, self.history).map(|(_, id)| id)
    }

    fn node_of(&self, member: MemberId) -> Option<&'a str> {
        let mut nodes = self.observation.nodes.iter().map(|node| node.name.as_str());
        nodes.find(|node| self.member_of(node) == Some(member))
    }

    /// Whether the node reports itself as leader. For a healthy node without a status, uses the
    /// other members' reports.
    fn leads(&self, node: &str) -> bool {
        let Some(observed) = self.observation.node(node) else { return false };
        if let Some(status) = observed.status.known() {
            return status.role == Role::Leader;
        }
        let leader = self.observation.leader();
        observed.is_healthy() && leader.is_some() && leader == self.member_of(node)
    }
}

fn bootstraps<'a>(case: &CheckInput<'a>) -> impl Iterator<Item = &'a [String]> {
    case.actions().filter_map(|action| match action {
        Action::Bootstrap { nodes } => Some(nodes.as_slice()),
        _ => None,
    })
}

/// For a `destroy` plan: the nodes that it archives, and whether it ends the cluster generation.
fn archived_by_destroy<'a>(case: &CheckInput<'a>) -> Option<(BTreeSet<&'a str>, bool)> {
    let nodes: BTreeSet<&str> = case
        .actions()
        .filter_map(|action| match action {
            Action::Archived { node } => Some(node.as_str()),
            _ => None,
        })
        .collect();
    let ends = case.actions().any(|action| *action == Action::EndLineage);
    (ends || !nodes.is_empty()).then_some((nodes, ends))
}

/// The observed location of a node's data, if it differs from the spec.
fn elsewhere(case: &CheckInput<'_>, node: &str) -> Option<DataPaths> {
    let desired = DataPaths::of(case.spec.node(node)?);
    let observed = case.observation.node(node)?;
    let record = case.history.nodes.get(node);
    let paths = match observed.process.known()? {
        Process::Starting(running) | Process::Running(running) => running.paths()?,
        _ if case.is_moving(node) => return record?.moving.as_ref().map(|it| it.from.clone()),
        _ => {
            observed.target.as_ref()?;
            record?.paths()
        }
    };
    (paths != desired).then_some(paths)
}

/// R1: no cluster is created while one answers.
fn r1_no_new_cluster_alongside_one_that_answers(case: &CheckInput<'_>) -> Vec<Note> {
    let answers = case.observation.members.known().is_some() || !case.healthy().is_empty();
    bootstraps(case)
        .filter(|_| answers)
        .map(|_| {
            CheckInput::refuse(
                1,
                None,
                "a new cluster would be created while an existing one answers",
            )
        })
        .collect()
}

/// R2: no node starts as `new` once the cluster has been formed.
fn r2_new_only_before_the_cluster_was_formed(case: &CheckInput<'_>) -> Vec<Note> {
    let open = match case.history.lineage.known() {
        None => false,
        Some(None) => true,
        Some(Some(lineage)) => lineage.initial_state == InitialState::New,
    };
    bootstraps(case)
        .filter(|_| !open)
        .map(|_| {
            CheckInput::refuse(
                2,
                None,
                "a new cluster would be created although one may already exist",
            )
        })
        .collect()
}

/// R2: a bootstrap includes all nodes of the spec, each known to be empty and stopped.
fn r2_a_bootstrap_is_of_all_nodes_and_all_are_empty(case: &CheckInput<'_>) -> Vec<Note> {
    let mut notes = Vec::new();
    for nodes in bootstraps(case) {
        if case.spec.nodes.iter().any(|node| !nodes.contains(&node.name))
            || nodes.len() != case.spec.nodes.len()
        {
            notes.push(CheckInput::refuse(
                2,
                None,
                "the initial members differ from the nodes of the spec",
            ));
        }
        for node in nodes {
            let empty = case.dir(node) == Some(DirState::Empty);
            let runs = case
                .observation
                .node(node)
                .is_none_or(|observed| observed.process.known().is_none_or(Process::is_alive));
            if !empty || runs {
                let text = "it would start as new without being known to be empty and stopped";
                notes.push(CheckInput::refuse(2, Some(node), text));
            }
        }
    }
    notes
}

/// R2: ending a generation is the last step, and follows the archiving of every node. Any remaining
/// data could be started alongside a new cluster.
fn r2_a_lineage_ends_when_all_of_it_is_put_away(case: &CheckInput<'_>) -> Vec<Note> {
    let Some((nodes, ends)) = archived_by_destroy(case) else { return Vec::new() };
    let is_end = |action: &Action| {
        matches!(action, Action::Archived { .. } | Action::EndLineage | Action::StartAgent)
    };
    let others = case.actions().filter(|action| !is_end(action));
    let mut notes: Vec<Note> = others
        .map(|action| {
            CheckInput::refuse(2, None, format!("destroying the cluster would also: {action}"))
        })
        .collect();
    if !ends {
        return notes;
    }
    if case.actions().last() != Some(&Action::EndLineage) {
        notes.push(CheckInput::refuse(
            2,
            None,
            "the cluster would be recorded as destroyed before the last step",
        ));
    }
    let left = case.history.nodes.keys().filter(|node| !nodes.contains(node.as_str()));
    notes.extend(left.map(|node| {
        CheckInput::refuse(
            2,
            Some(node),
            "the cluster would be recorded as destroyed before this node is archived",
        )
    }));
    notes
}

/// R3: a data directory that is damaged or belongs to another cluster, generation or member is never
/// started.
fn r3_only_dirs_of_this_lineage_are_started(case: &CheckInput<'_>) -> Vec<Note> {
    let alien = |node: &&str| {
        matches!(
            case.dir(node),
            None | Some(
                DirState::Other
                    | DirState::Foreign
                    | DirState::Damaged
                    | DirState::Unknown
                    | DirState::Fenced
            )
        )
    };
    let nodes = case.started().into_iter().filter(alien);
    nodes
        .map(|node| {
            CheckInput::refuse(
                3,
                Some(node),
                "it would start on a data directory that is not known to be its own",
            )
        })
        .collect()
}

/// R4, R12: `destroy` archives nothing while any node runs or answers, and never archives foreign
/// data.
fn r4_a_cluster_is_put_away_when_none_of_it_runs(case: &CheckInput<'_>) -> Vec<Note> {
    let Some((nodes, _)) = archived_by_destroy(case) else { return Vec::new() };
    let mut notes = Vec::new();
    for node in &case.observation.nodes {
        if !matches!(node.process, Fact::Known(Process::Stopped { .. } | Process::Removed)) {
            let text = "the cluster would be archived while this node may be running";
            notes.push(CheckInput::refuse(4, Some(&node.name), text));
        }
        let is_own = case.dir(&node.name).is_none_or(|dir| {
            !matches!(
                dir,
                DirState::Foreign | DirState::Other | DirState::Unknown | DirState::Fenced
            )
        });
        if nodes.contains(node.name.as_str()) && !is_own {
            let text = "the directory to archive is not known to be its own";
            notes.push(CheckInput::refuse(4, Some(&node.name), text));
        }
    }
    if case.observation.members.known().is_some() || !case.healthy().is_empty() {
        notes.push(CheckInput::refuse(
            4,
            None,
            "the cluster would be archived while it still answers",
        ));
    }
    notes
}

/// R4: data is moved only from its actual location, and never onto existing files.
fn r4_data_moves_from_where_it_is_onto_nothing(case: &CheckInput<'_>) -> Vec<Note> {
    let evaluate = |action: &Action| {
        let Action::MoveData { node, relocation, .. } = action else { return None };
        let refuse = |text: &str| Some(CheckInput::refuse(4, Some(node), text));
        if case.is_moving(node) {
            let started = case.history.nodes.get(node).and_then(|it| it.moving.as_ref());
            return if started == Some(relocation) {
                None
            } else {
                refuse("an earlier move of its data is unfinished")
            };
        }
        let desired = case.spec.node(node).map(DataPaths::of);
        if desired.as_ref() != Some(&relocation.to) {
            return refuse("its data would be moved to a path that is not in the spec");
        }
        if elsewhere(case, node).as_ref() != Some(&relocation.from) {
            return refuse("its data is not at the source path of the move");
        }
        let target = case.observation.node(node).and_then(|observed| observed.target.as_ref());
        if target != Some(&Fact::Known(MoveTarget::Free)) {
            return refuse("the destination of its data is not known to be empty");
        }
        None
    };
    case.actions().filter_map(evaluate).collect()
}

/// R10: a plan that stops nodes changes nothing else.
fn r10_stopping_does_nothing_else(case: &CheckInput<'_>) -> Vec<Note> {
    if !case.actions().any(|action| matches!(action, Action::StopNode { .. })) {
        return Vec::new();
    }
    let other = |action: &&Action| {
        !matches!(action, Action::StopNode { .. } | Action::MoveLeader { .. } | Action::StartAgent)
    };
    let others = case.actions().filter(other);
    others
        .map(|action| CheckInput::refuse(10, None, format!("a stop would also: {action}")))
        .collect()
}

/// R13: an unreadable record is not treated as an absent one.
fn r13_an_unreadable_record_starts_nothing(case: &CheckInput<'_>) -> Vec<Note> {
    if case.history.lineage.known().is_some() {
        return Vec::new();
    }
    let nodes = case.started().into_iter();
    nodes
        .map(|node| {
            CheckInput::refuse(
                13,
                Some(node),
                "it would start though the cluster's record is unreadable",
            )
        })
        .collect()
}

/// R14: a process in an unknown state is not stopped.
fn r14_what_is_unknown_is_not_stopped(case: &CheckInput<'_>) -> Vec<Note> {
    let unknown = |node: &str| {
        let observed = case.observation.node(node);
        observed.is_none_or(|observed| matches!(observed.process, Fact::Unknown(_)))
    };
    let stopped = case.actions().flat_map(|action| match action {
        Action::StopNode { node }
        | Action::RestartNode { node, .. }
        | Action::Relaunch { node, .. }
        | Action::MoveData { node, .. } => std::slice::from_ref(node),
        other => other.converted(),
    });
    let text = "it would be stopped although the state of its process is unknown";
    stopped
        .filter(|node| unknown(node))
        .map(|node| CheckInput::refuse(14, Some(node), text))
        .collect()
}

/// R17: a member whose disk is empty or lacks acknowledged entries must not vote again under its
/// old ID.
fn r17_a_lost_disk_is_not_started(case: &CheckInput<'_>) -> Vec<Note> {
    let lost = |node: &&str| matches!(case.dir(node), Some(DirState::Lost | DirState::Stale));
    let lost = case.started().into_iter().filter(lost);
    lost.map(|node| {
        let text = "it would start without log entries that it has acknowledged";
        CheckInput::refuse(17, Some(node), text)
    })
    .collect()
}

/// R17: a node is never started on an empty directory while its data is elsewhere.
fn r17_a_node_starts_where_its_data_is(case: &CheckInput<'_>) -> Vec<Note> {
    let mut archived = BTreeSet::new();
    let mut notes = Vec::new();
    for action in case.actions() {
        match action {
            Action::Archive { node } => {
                archived.insert(node.as_str());
            }
            Action::StartNode { node }
            | Action::RestartNode { node, .. }
            | Action::Convert { node, .. }
            | Action::Relaunch { node, .. }
                if !archived.contains(node.as_str()) && elsewhere(case, node).is_some() =>
            {
                let text = "it would start in one directory while its data is in another";
                notes.push(CheckInput::refuse(17, Some(node), text));
            }
            _ => {}
        }
    }
    notes
}
