//! Chooses the one next step that `status` recommends. Pure.

use backup::BackupId;
use control::{ControlState, GoalOutcome};
use plan::{Action, DataDir, Fact, Health, Observation, Plan, Process};
use spec::{ClusterSpec, RecoveryMode};

use crate::{
    hosts::HostAnswer,
    quorum_loss::{self, Grounds},
    recovery::view::save_last_copy,
    status::{
        Advice, QuorumReport, StatusReport,
        reachability::{unless_lost, without_control_group},
        space::{can_reclaim, is_below_quota, is_quota_full},
    },
};

/// Facts that the status document does not contain.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(super) struct Situation {
    /// Set if restarts cannot bring a quorum back.
    quorum_loss: Option<QuorumLoss>,
    /// Whether the agents are handling the problem, or will.
    is_handled: bool,
    /// The nodes that the operator stopped.
    stopped: Vec<String>,
    /// Those of them that `start` cannot bring back, because they have no usable data.
    unstartable: Vec<String>,
    /// Whether `apply` would change something now.
    has_steps: bool,
    /// Whether changes wait for a maintenance window.
    has_windows: bool,
    has_pending_spec: bool,
    /// Members whose data directory is missing or empty while the others have a quorum.
    without_data: Vec<String>,
    /// The first member that still runs although its data directory is gone.
    running_without_data: Option<String>,
    /// Whether any node has data on disk, or may have.
    has_data_on_disk: bool,
    /// The first node that the spec still places on a host confirmed lost.
    on_lost_host: Option<String>,
    /// The nodes that `apply` would only start.
    to_start: Vec<String>,
    /// Whether a recovery, possibly of an earlier control group, keeps a node stopped.
    is_fenced: bool,
    /// The nodes whose data is not visible because of a mount, each with the cause.
    unmounted: Vec<(String, String)>,
    /// The first node whose host in the spec is unreachable and not confirmed lost, and that host.
    unreachable: Option<(String, String)>,
    /// The result of [`hung`].
    hung: Option<String>,
    /// A declared user that only `user add` can create.
    missing_user: Option<String>,
}

#[derive(Debug)]
struct QuorumLoss {
    grounds: Grounds,
    recovery: Recovery,
    /// The result of [`restored_revision`].
    restored: Option<i64>,
}

/// How the cluster can be recovered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Recovery {
    Automatic,
    ByCommand,
}

impl Recovery {
    fn of(state: &ControlState, spec: &ClusterSpec, now_ms: u64) -> Self {
        // No automatic recovery starts while an operator has stopped or drained a voter.
        let stopped = state.stopped();
        let is_automatic = spec.recovery.mode == RecoveryMode::Auto
            && spec.auto_recovery_obstacle().is_none()
            && quorum_loss::may_begin(&spec.recovery, &state.recoveries, now_ms).is_ok()
            && !quorum_loss::voters(state).iter().any(|voter| stopped.contains(voter));
        if is_automatic { Self::Automatic } else { Self::ByCommand }
    }
}

impl Situation {
    pub(super) fn with_missing_user(self, missing_user: Option<String>) -> Self {
        Self { missing_user, ..self }
    }

    pub(super) fn of(
        state: &ControlState,
        spec: &ClusterSpec,
        answers: &[HostAnswer],
        observation: &Observation,
        plan: &Plan,
        now_ms: u64,
    ) -> Self {
        let members = state.formed_lineage().into_iter().flat_map(spec::Lineage::members);
        let members: Vec<String> = members.map(str::to_owned).collect();
        let recovery = Recovery::of(state, spec, now_ms);
        let voters = quorum_loss::voters(state);
        let grounds = total_loss(state, &voters, answers, observation)
            .or_else(|| quorum_loss::grounds(&voters, observation));
        let is_change = |action: &Action| !matches!(action, Action::AwaitHealthy { .. });
        let was_rolled_back = state.settled.as_ref().is_some_and(|last| last.rolled_back.is_some());
        let stopped = &state.stopped() - &state.drained();
        let lacks_data = |name: &String| {
            let dir = observation.node(name).and_then(|node| node.data_dir.known());
            members.contains(name)
                && !state.is_drained(name)
                && matches!(dir, Some(DataDir::Empty | DataDir::Emptied))
        };
        let stopped = spec.nodes.iter().map(|node| &node.name).filter(|it| stopped.contains(*it));
        let stopped: Vec<String> = stopped.cloned().collect();
        let cannot_start = |name: &&String| {
            let dir = observation.node(name).and_then(|node| node.data_dir.known());
            members.is_empty() || dir.is_some_and(|dir| !matches!(dir, DataDir::Formed { .. }))
        };
        Self {
            quorum_loss: grounds.map(|grounds| QuorumLoss {
                grounds,
                recovery,
                restored: restored_revision(state),
            }),
            is_handled: state.goal.is_some() || state.recovery.is_some() || state.awaits_restore,
            unstartable: stopped.iter().filter(cannot_start).cloned().collect(),
            stopped,
            without_data: quorum_loss::lost_alongside_a_quorum(observation)
                .into_iter()
                .filter(lacks_data)
                .collect(),
            running_without_data: observation
                .nodes
                .iter()
                .find(|node| node.runs_without_data())
                .map(|node| node.name.clone()),
            has_data_on_disk: observation.nodes.iter().any(|node| {
                matches!(node.data_dir, Fact::Unknown(_) | Fact::Known(DataDir::Formed { .. }))
            }),
            on_lost_host: spec
                .nodes
                .iter()
                .find(|node| state.lost.get(&node.name) == Some(&node.host))
                .map(|node| node.name.clone()),
            to_start: nodes_to_start(plan),
            is_fenced: observation
                .nodes
                .iter()
                .any(|it| it.data_dir == Fact::Known(DataDir::Fenced)),
            unmounted: host::mount_problems(observation),
            unreachable: unreachable(state, spec, answers),
            hung: hung(observation),
            missing_user: None,
            has_pending_spec: state.has_pending_spec(),
            has_windows: !spec.running.windows.is_empty(),
            has_steps: !plan.is_refused()
                && !was_rolled_back
                && state.deferred.is_none()
                && plan.steps.iter().any(|step| is_change(&step.action)),
        }
    }
}

/// The revision that a restore installed, if no later backup is verified. The latest backup then holds
/// the state that the operator discarded.
fn restored_revision(state: &ControlState) -> Option<i64> {
    let last = state.recoveries.iter().rfind(|it| it.phase.has_opened())?;
    let verified =
        state.backup.as_ref().and_then(|it| it.verified.as_ref()?.0.parse::<BackupId>().ok());
    let is_backed_up = verified.is_some_and(|id| id.epoch >= last.attempt.epoch.get());
    last.image.as_ref().filter(|_| last.request.restores() && !is_backed_up).map(|it| it.revision)
}

fn unreachable(
    state: &ControlState,
    spec: &ClusterSpec,
    answers: &[HostAnswer],
) -> Option<(String, String)> {
    let mut nodes = spec.nodes.iter().filter(|node| state.lost.get(&node.name) != Some(&node.host));
    let node =
        nodes.find(|node| answers.iter().any(|it| it.host == node.host && it.facts.is_err()))?;
    Some((node.name.clone(), node.host.clone()))
}

/// The first running node that does not answer its own agent. A status call needs no quorum, so a
/// partition is not the cause. A restart would not repair a certificate.
fn hung(observation: &Observation) -> Option<String> {
    let node = observation.nodes.iter().find(|node| {
        matches!(node.process, Fact::Known(Process::Running(_)))
            && matches!(node.health, Fact::Known(Health::Unhealthy(_)))
            && node.status.known().is_none()
            && node.bad_certificates.is_none()
            && !node.runs_without_data()
    });
    node.map(|node| node.name.clone())
}

fn nodes_to_start(plan: &Plan) -> Vec<String> {
    let nodes = plan.steps.iter().filter_map(|step| match &step.action {
        Action::StartNode { node } => Some(node.clone()),
        _ => None,
    });
    nodes.collect()
}

/// A member that only `member replace` repairs, and the reason.
fn to_replace<'a>(
    report: &'a StatusReport,
    situation: &Situation,
) -> Option<(&'a str, &'static str)> {
    if let Some(node) = report.divergent.first() {
        return Some((node, "replace the member whose data differs from the majority's"));
    }
    // After a rollback of its whole host, a member's files look intact. Only its leader knows better.
    let member = report.members.iter().find(|member| {
        let cause = member.last_exit.as_ref().map(|exit| exit.cause.as_str());
        situation.to_start.contains(&member.name)
            && matches!(cause, Some("data-lost" | "data-dir-damaged"))
    })?;
    let text =
        "the node cannot run on its data. Unless the wrong disk is mounted, replace the member";
    (report.quorum.tolerance >= 0).then_some((&member.name, text))
}

/// The advice if a host of the spec is unreachable. An operation in progress may be waiting for it.
fn without_host(report: &StatusReport, situation: &Situation) -> Option<Advice> {
    let (node, host) = situation.unreachable.as_ref()?;
    let text = format!(
        "bring back {host} and its agent, and check that the other hosts can reach it. If it was reinstalled, join it again and run `etcd-manager apply`"
    );
    Some(Advice::manual(if report.quorum.tolerance < 0 || report.rebuilding.is_some() {
        text
    } else {
        format!(
            "{text}. Only if the host is permanently lost, run `etcd-manager member move {node} --host NEW-HOST --ssh root`"
        )
    }))
}

/// The grounds if no reachable voter has intact data. A node that is outvoted or has no key space counts only here, because intact
/// members would repair it.
fn total_loss(
    state: &ControlState,
    voters: &[String],
    answers: &[HostAnswer],
    observation: &Observation,
) -> Option<Grounds> {
    let mut observation = observation.clone();
    for node in &mut observation.nodes {
        let is_outvoted = state.divergence(&node.name).is_some() && node.process.known().is_some();
        if is_outvoted || answers.iter().any(|answer| answer.lacks_key_space(&node.name)) {
            node.process = Fact::Known(Process::Stopped { ended: None });
            node.data_dir = Fact::Known(DataDir::Damaged);
        }
    }
    quorum_loss::grounds(voters, &observation)
        .filter(|it| it.lost.len() + it.unreachable.len() == it.voters)
}

/// Adds the next step to the report, and removes the statements that contradict it. `is_current`:
/// whether this agent's state is up to date.
pub(super) fn add(report: &mut StatusReport, situation: &Situation, is_current: bool) {
    for node in &situation.unstartable {
        let start = format!("; next step: run `etcd-manager start {node}`");
        for note in &mut report.notes {
            *note = note.replace(&start, ", and has no usable data");
        }
        let members = report.members.iter_mut().filter(|member| member.name == *node);
        for exit in members.flat_map(|it| &mut it.last_exit).filter(|it| it.cause == "stopped") {
            "it has no usable data, so it cannot be started".clone_into(&mut exit.remedy);
        }
    }
    // The other agents may refuse a removed one, which says nothing about the cluster.
    if report.removed && report.quorum.tolerance < 0 {
        report.quorum = QuorumReport { voters: 0, healthy: 0, tolerance: 0 };
        report.warnings.clear();
    }
    report.advice = next_step(report, situation, is_current);
}

fn next_step(report: &StatusReport, situation: &Situation, is_current: bool) -> Option<Advice> {
    if report.removed {
        return Some(after_removal(report));
    }
    if report.agents_lack_quorum() {
        return Some(without_control_group(report));
    }
    if !is_current || report.converged {
        return None;
    }
    if situation.is_handled {
        return without_host(report, situation);
    }
    if let Some(node) =
        situation.running_without_data.as_ref().filter(|_| !situation.has_data_on_disk)
    {
        return Some(Advice::manual(save_last_copy(node)));
    }
    if report.paused.is_some() {
        return Some(Advice::run("changes are paused. To allow them again", "resume"));
    }
    if let [(node, _), ..] = situation.unmounted.as_slice() {
        let causes = situation.unmounted.iter().map(|(node, cause)| format!("{node}: {cause}"));
        let causes = Vec::from_iter(causes).join("; ");
        let command =
            if report.quorum.tolerance < 0 { "recover" } else { &format!("member replace {node}") };
        return Some(Advice::manual(format!(
            "correct the mounts ({causes}). Only to give that data up, make /etc/fstab match the present mounts and run `etcd-manager {command}`"
        )));
    }
    if let Some(loss) = &situation.quorum_loss {
        return Some(after_quorum_loss(loss, report));
    }
    if situation.is_fenced && report.quorum.tolerance < 0 {
        return Some(Advice::manual(
            "an earlier recovery keeps nodes stopped. If that lasts, run `etcd-manager recover` to complete it",
        ));
    }
    with_quorum(report, situation)
}

fn start_text(report: &StatusReport) -> &'static str {
    let interrupted = host::serde_name(&GoalOutcome::Interrupted);
    if report.last.as_ref().is_some_and(|it| it.goal == "stop" && it.outcome == interrupted) {
        "the last `stop` was interrupted. Repeat it with the same arguments to finish, or start the stopped nodes"
    } else {
        "start the nodes that were stopped"
    }
}

/// The next step if no recovery is needed.
fn with_quorum(report: &StatusReport, situation: &Situation) -> Option<Advice> {
    let now = if situation.has_windows { " --now" } else { "" };
    if let Some((node, text)) = to_replace(report, situation) {
        return Some(Advice::run(text, &format!("member replace {node}{now}")));
    }
    if let Some(user) = &situation.missing_user
        && report.members.iter().all(|it| it.health == "healthy")
    {
        let text = "create the missing user from the workstation; the hosts lack its password";
        return Some(Advice::run(text, &format!("user add {}", base::shell::word(user))));
    }
    let apply = format!(
        "apply {}",
        base::shell::word(report.spec_source.as_deref().unwrap_or("cluster.toml"))
    );
    if situation.has_steps {
        return Some(Advice::run(apply_text(&situation.without_data, report), &apply));
    }
    if !situation.without_data.is_empty()
        && report.last.as_ref().is_some_and(|it| it.rolled_back.is_some())
    {
        let text = apply_text(&situation.without_data, report);
        return Some(Advice::manual(format!(
            "{text}. Correct the setting that was rolled back, then run `etcd-manager {apply}`"
        )));
    }
    if report.last.as_ref().is_some_and(|it| it.rolled_back.is_some())
        && report.quorum.healthy == report.quorum.voters
    {
        return Some(Advice::manual(format!(
            "correct or revert the change that was rolled back, then run `etcd-manager {apply}`"
        )));
    }
    let Situation { stopped, unstartable, .. } = situation;
    let startable = stopped.iter().filter(|node| !unstartable.contains(node));
    let startable: String = startable.map(|node| format!(" {node}")).collect();
    if !startable.is_empty() {
        // Without names, the command waits for every node.
        let is_rest_healthy =
            report.members.iter().all(|it| it.health == "healthy" || stopped.contains(&it.name));
        let nodes = if unstartable.is_empty() && is_rest_healthy { "" } else { &startable };
        return Some(Advice::run(start_text(report), &format!("start{nodes}")));
    }
    if !unstartable.is_empty() {
        let is_formed = report.bootstrap.as_deref() == Some("formed");
        let text = if is_formed {
            apply_text(unstartable, report)
        } else {
            "create the cluster".to_owned()
        };
        return Some(Advice::run(text, &apply));
    }
    if let Some(node) =
        situation.running_without_data.as_ref().filter(|_| report.quorum.tolerance >= 0)
    {
        let text = "do not stop any node. Unless its disk is only unmounted or hidden by another mount, replace each member that runs without data now, one at a time";
        return Some(Advice::run(text, &format!("member replace {node}{now}")));
    }
    if let Some(node) = situation.on_lost_host.as_ref().filter(|_| !is_quota_full(report)) {
        return Some(Advice::manual(format!(
            "move {node} from its lost host to a new one. Omit `--ssh` if the new host already runs an agent. With managed TLS, use the machine that has the CA. Run `etcd-manager member move {node} --host NEW-HOST --ssh root`"
        )));
    }
    let advice = is_quota_full(report).then(|| for_full_quota(report));
    advice
        .or_else(|| without_host(report, situation))
        .or_else(|| for_crash(report, situation, &apply))
        .or_else(|| situation.hung.as_deref().map(for_hung))
}

/// The node may only be busy, so the command is only part of the text.
fn for_hung(node: &str) -> Advice {
    Advice::manual(format!(
        "{node} is running, but does not answer its own agent. If that lasts, run `etcd-manager restart {node}`"
    ))
}

/// The advice if a node keeps exiting while a change is unfinished, which is then the likely cause.
fn for_crash(report: &StatusReport, situation: &Situation, apply: &str) -> Option<Advice> {
    let node = &report.members.iter().find(|it| it.restarts > 0 && it.health != "healthy")?.name;
    situation.has_pending_spec.then(|| Advice::manual(format!("see why {node} exits with `etcd-manager logs {node}`. If the last change of the spec is the cause, correct it and run `etcd-manager {apply}`")))
}

fn for_full_quota(report: &StatusReport) -> Advice {
    if is_below_quota(&report.members) {
        return Advice::run("clear the NOSPACE alarm, now that the quota has room", "defrag");
    }
    if can_reclaim(&report.members) {
        return Advice::run("reclaim the unused space in the databases", "defrag");
    }
    let text = "free space by dropping old revisions. If live keys fill the quota, first delete keys or raise `quota-backend-bytes`";
    Advice::run(text, "defrag --compact")
}

/// `apply` replaces a member without data, so an unmounted disk must be ruled out first.
fn apply_text(without_data: &[String], report: &StatusReport) -> String {
    let members = report.members.iter().filter(|member| without_data.contains(&member.name));
    let paths: Vec<String> = members
        .map(|member| {
            format!(
                "{} ({})",
                member.data_dir.as_deref().unwrap_or("the data directory"),
                member.name
            )
        })
        .collect();
    if paths.is_empty() {
        return "apply the steps above".to_owned();
    }
    format!(
        "no data found in {}. If a disk is only unmounted, mount it first; otherwise `apply` replaces the member",
        paths.join(", ")
    )
}

fn after_removal(report: &StatusReport) -> Advice {
    let text = format!(
        "this host was removed from cluster {}, so its agent does not know the cluster's state",
        report.cluster
    );
    let others = report.hosts.iter();
    let others = others.filter(|host| host.host != report.agent.host && !host.address.is_empty());
    match others.min_by_key(|host| !host.answers) {
        Some(host) => Advice::run(
            // The remaining agents refuse this host's certificate.
            format!("{text}. Run this on a workstation or a remaining host"),
            &format!("status --agent {}", base::shell::word(&host.address)),
        ),
        None => Advice::manual(format!("{text}. Run the command on a remaining host")),
    }
}

fn after_quorum_loss(loss: &QuorumLoss, report: &StatusReport) -> Advice {
    let Grounds { lost, unreachable, voters, depends_on_unreachable } = &loss.grounds;
    let has_no_data = lost.len() + unreachable.len() == *voters;
    if !unreachable.is_empty() && (*depends_on_unreachable || has_no_data) {
        return unless_lost(report, &format!("recover --lost {}", unreachable.join(",")));
    }
    if let Some(revision) = loss.restored.filter(|_| has_no_data) {
        return Advice::manual(format!(
            "no voter has intact data, and no backup has been verified since revision {revision} was restored. Unless a disk is only unmounted, or `etcd-manager backup list` shows a backup of the current epoch, repeat that `restore` command with `--again`"
        ));
    }
    let backup = report.backup.as_ref();
    match (has_no_data, loss.recovery) {
        (true, _) if backup.is_none_or(|backup| backup.id.is_none()) => Advice::manual(
            "the data is gone, unless a disk is only unmounted: no voter has intact data, and no backup is recorded. If you have a \
             snapshot, run `etcd-manager restore --from-snapshot FILE`. To start empty, run `etcd-manager destroy`, then `apply`",
        ),
        (true, _) if backup.is_some_and(|backup| backup.verified.is_none()) => Advice::run(
            "no voter has intact data, and no backup is verified. Choose one for `etcd-manager restore --id ID`",
            "backup list",
        ),
        (true, _) => Advice::run(
            "no voter has intact data. Unless a disk is only unmounted, restore the latest backup, on a voter's host",
            "restore",
        ),
        (false, Recovery::Automatic) => Advice::manual(
            "wait for the automatic recovery. If `etcd-manager events` reports that it cannot proceed, run `etcd-manager recover`",
        ),
        (false, Recovery::ByCommand) => Advice::run(
            "the quorum is lost. Unless a disk is only unmounted, recover from the remaining data",
            "recover",
        ),
    }
}

#[cfg(test)]
mod tests {
    use control::{BootstrapPhase, LineageRecord};
    use plan::fixture::PlanFixture;

    use super::*;
    use crate::status::{LastRequest, tests::report};

    #[test]
    fn a_missing_data_directory_is_named_before_apply_replaces_its_member() {
        assert_eq!(apply_text(&[], &report()), "apply the steps above");
        let text = apply_text(&["n1".to_owned()], &report());
        assert!(
            text.starts_with("no data found in /d/n1 (n1).") && text.contains("mount it first")
        );
    }

    #[test]
    fn start_is_advised_only_for_nodes_that_have_data() {
        let advise = |unstartable: &[&str]| {
            let situation = Situation {
                quorum_loss: None,
                is_handled: false,
                stopped: vec!["n1".to_owned(), "n2".to_owned()],
                unstartable: unstartable.iter().map(|&node| node.to_owned()).collect(),

                has_steps: false,
                to_start: Vec::new(),
                is_fenced: false,
                unmounted: Vec::new(),
                unreachable: None,
                hung: None,
                missing_user: None,
                has_windows: false,
                has_pending_spec: false,
                without_data: Vec::new(),
                running_without_data: None,
                has_data_on_disk: true,
                on_lost_host: None,
            };
            let report = StatusReport { paused: None, ..report() };
            next_step(&report, &situation, true).unwrap().command.unwrap()
        };
        assert_eq!(advise(&[]), "etcd-manager start");
        assert_eq!(advise(&["n1"]), "etcd-manager start n2");
        assert_eq!(advise(&["n1", "n2"]), "etcd-manager apply cluster.toml");
    }

    #[test]
    fn the_advice_to_start_mentions_an_interrupted_stop() {
        let mentions = |goal: &str, outcome: &str| {
            let (goal, outcome) = (goal.to_owned(), outcome.to_owned());
            let last =
                Some(LastRequest { goal, outcome, reason: String::new(), rolled_back: None });
            start_text(&StatusReport { last, ..report() }).contains("interrupted")
        };
        assert!(mentions("stop", "held"));
        assert!(!mentions("stop", "reached") && !mentions("restart", "held"));
    }

    #[test]
    fn a_node_on_a_lost_host_is_moved_to_a_host_that_the_operator_names() {
        let situation = Situation {
            quorum_loss: None,
            is_handled: false,
            stopped: Vec::new(),
            unstartable: Vec::new(),

            has_steps: false,
            to_start: Vec::new(),
            is_fenced: false,
            unmounted: Vec::new(),
            unreachable: None,
            hung: None,
            missing_user: None,
            has_windows: false,
            has_pending_spec: false,
            without_data: Vec::new(),
            running_without_data: None,
            has_data_on_disk: true,
            on_lost_host: Some("n2".to_owned()),
        };
        let report = StatusReport { paused: None, ..report() };
        let advice = next_step(&report, &situation, true).unwrap();
        assert!(advice.text.contains("member move n2") && advice.command.is_none(), "{advice:?}");
    }

    #[test]
    fn quorum_loss_has_one_remedy_per_situation() {
        let advise = |lost: usize, unreachable: usize, recovery| {
            let names = |count| vec!["n".to_owned(); count];
            let grounds = Grounds {
                lost: names(lost),
                unreachable: names(unreachable),
                voters: 3,
                depends_on_unreachable: lost < 2,
            };
            after_quorum_loss(
                &QuorumLoss { grounds, recovery, restored: None },
                &StatusReport { backup: None, ..report() },
            )
        };
        let grounds = Grounds {
            lost: vec!["n".to_owned()],
            unreachable: Vec::new(),
            voters: 1,
            depends_on_unreachable: false,
        };
        let restored = QuorumLoss { grounds, recovery: Recovery::ByCommand, restored: Some(7) };
        let advice = after_quorum_loss(&restored, &report());
        assert!(advice.command.is_none() && advice.text.contains("revision 7"), "{advice:?}");
        let command = advise(2, 0, Recovery::ByCommand).command;
        assert_eq!(command.as_deref(), Some("etcd-manager recover"));
        for (lost, unreachable, recovery, text) in [
            (2, 0, Recovery::Automatic, "wait for the automatic recovery"),
            (3, 0, Recovery::Automatic, "the data is gone"),
            (2, 1, Recovery::ByCommand, "recover --lost n`"),
            (1, 1, Recovery::Automatic, "recover --lost n`"),
        ] {
            let advice = advise(lost, unreachable, recovery);
            assert!(advice.text.contains(text) && advice.command.is_none(), "{advice:?}");
        }
    }

    #[test]
    fn no_automatic_recovery_is_announced_while_a_voter_is_stopped() {
        let mut fixture = PlanFixture::healthy(3);
        fixture.spec.recovery.mode = RecoveryMode::Auto;
        fixture.spec.recovery.loss_max = u64::MAX;
        let lineage = LineageRecord { lineage: fixture.lineage(), phase: BootstrapPhase::Formed };
        let mut state = ControlState { lineage: Some(lineage), ..Default::default() };
        assert_eq!(Recovery::of(&state, &fixture.spec, 0), Recovery::Automatic);
        state.nodes.entry("n1".to_owned()).or_default().desired = Some(false);
        assert_eq!(Recovery::of(&state, &fixture.spec, 0), Recovery::ByCommand);
    }

    #[test]
    fn a_restart_is_advised_only_for_a_member_that_does_not_answer_its_agent() {
        let mut fixture = PlanFixture::healthy(3);
        fixture.make_unhealthy("n2", "timed out");
        assert_eq!(hung(&fixture.observation), None);
        fixture.observed_mut("n2").status = Fact::Unknown("timed out".to_owned());
        let advice = for_hung(&hung(&fixture.observation).unwrap());
        assert!(advice.text.ends_with("`etcd-manager restart n2`"), "{advice:?}");
        fixture.observed_mut("n2").bad_certificates = Some("expired".to_owned());
        assert_eq!(hung(&fixture.observation), None);
    }
}
