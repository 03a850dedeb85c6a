//! Chooses the one next step that `status` recommends. Pure.

use control::EventOutcome;
use host::{
    LastExit,
    problem::{
        AdvisedCommand, Area, Precondition, Problem, ProblemCode, Remedy, Severity, Subject,
    },
};
use spec::GoalKind;

use crate::{
    group::readdressing,
    quorum_loss::Grounds,
    recovery::view::save_last_copy,
    status::{
        StatusReport, drain, legacy,
        reachability::{expired_certificate, unless_lost, upgrade_first, without_control_group},
        situation::{QuorumLoss, Recovery, Situation},
        space::{can_reclaim, is_below_quota, is_quota_full},
    },
};
use supervise::Cause;

type Rule = fn(&StatusReport, &Situation) -> Option<Remedy>;

/// When a rule applies. Each condition includes the earlier ones.
#[derive(Clone, Copy)]
enum When {
    Always,
    /// The agent's state is up to date.
    Current,
    /// The cluster does not match its spec.
    Unconverged,
    /// The agents are not working on it.
    Idle,
}

/// The first rule that has a remedy wins.
const RULES: &[(When, Rule)] = &[
    (When::Always, |_, it| it.unmanaged.clone()),
    (When::Always, |it, _| it.readdressing.then(|| Remedy::manual(readdressing::UNFINISHED))),
    (When::Always, |it, _| it.removed.then(|| after_removal(it))),
    (When::Always, |it, _| remedy_of(it, &ProblemCode::ClusterReplaced)),
    (When::Always, |it, _| expired_certificate(it)),
    (When::Always, |it, _| {
        it.control_quorum_lost.then(|| upgrade_first(it, without_control_group(it)))
    }),
    (When::Always, undrain_for_quorum),
    (When::Current, |_, it| it.manual_restore.clone()),
    (When::Idle, last_copy),
    (When::Idle, resume),
    (When::Idle, correct_mounts),
    (When::Idle, |report, it| {
        Some(upgrade_first(report, after_quorum_loss(it.quorum_loss.as_ref()?, report)))
    }),
    (When::Idle, finish_recovery),
    (When::Idle, replace_damaged),
    (When::Idle, add_user),
    (When::Idle, apply_steps),
    (When::Idle, after_rollback),
    (When::Idle, start_stopped),
    (When::Idle, apply_for_stopped),
    (When::Idle, replace_without_data),
    (When::Idle, |report, it| match &it.drain {
        _ if !is_quota_full(report) => None,
        Some(held) => drain::end_for_quota(report, held),
        None => Some(for_full_quota(report)),
    }),
    (When::Idle, move_from_lost_host),
    // An operation in progress may be waiting for the host.
    (When::Unconverged, |report, it| Some(upgrade_first(report, without_host(report, it)?))),
    (When::Idle, list_leaving_voter),
    (When::Idle, for_crash),
    (When::Idle, |it, _| remedy_of(it, &ProblemCode::MemberHung)),
    (When::Always, |report, it| drain::end_later(report, it.drain.as_ref()?)),
];

pub(super) fn next_step(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let applies = |when: When| match when {
        When::Always => true,
        When::Current => situation.is_current,
        When::Unconverged => situation.is_current && !report.converged,
        When::Idle => situation.is_current && !report.converged && !situation.is_handled,
    };
    RULES.iter().filter(|(when, _)| applies(*when)).find_map(|(_, rule)| rule(report, situation))
}

/// The next step if no rule applies.
fn fallback(report: &StatusReport) -> Option<Remedy> {
    if report.cluster.is_empty() {
        let text = "to take over a running cluster, use `etcd-manager adopt`. To get a lost one back, use `etcd-manager restore`. To create an empty one";
        return report
            .destroyed
            .is_none()
            .then(|| Remedy::run(text, AdvisedCommand::Apply { file: None }));
    }
    let problems = report.shown_problems();
    let has_all_agents = problems.iter().all(|it| it.code.area() != Area::Agents);
    if report.goal.is_some() || (report.rebuilding.is_some() && has_all_agents) {
        return Some(Remedy::run("follow the change in progress", AdvisedCommand::FollowEvents));
    }
    if report.paused.is_some() {
        return Some(Remedy::run("to allow changes again", AdvisedCommand::Resume));
    }
    if report.awaits_restore && has_all_agents {
        let text = "let the `migrate` or `restore` that created the cluster finish. If it has exited, run it again";
        return Some(Remedy::manual(text));
    }
    let lacks_cause = |it: &Problem| {
        it.remedy.is_none()
            || it.severity == Severity::Note
            || it.code == ProblemCode::MemberUnhealthy
    };
    if let Some(diagnosed) = problems.iter().find(|it| it.is_failure() && !lacks_cause(it)) {
        return diagnosed.remedy.clone();
    }
    let holds_up_changes =
        |it: &&Problem| it.code == ProblemCode::ChangeWaiting && it.subject == Subject::Cluster;
    if let Some(remedy) = problems.iter().filter(holds_up_changes).find_map(|it| it.remedy.clone())
    {
        return Some(remedy);
    }
    problems
        .iter()
        .any(lacks_cause)
        .then(|| Remedy::run("check the hosts for the cause", AdvisedCommand::Doctor))
}

/// Completes the result of the rules.
pub(super) fn conclude(report: &StatusReport, repair: Option<Remedy>) -> Option<Remedy> {
    finish_upgrade(report, repair.as_ref()).or(repair).or_else(|| fallback(report))
}

/// The next step for a healthy, idle cluster with mixed builds. It replaces a plain `apply`, which
/// upgrades no agent.
fn finish_upgrade(report: &StatusReport, repair: Option<&Remedy>) -> Option<Remedy> {
    report.builds.as_ref()?;
    let is_next = match repair {
        Some(repair) => repair.command == Some(apply(report)) && legacy::is_unconditional(repair),
        None => report.converged && !report.problems().iter().any(Problem::is_failure),
    };
    let is_healthy = report.hosts.iter().all(|it| it.answers)
        && report.members.iter().all(host::MemberReport::is_healthy);
    let is_held = report.paused.is_some() || report.drain.is_some();
    let text = "bring all agents to one build. For packages or a downgrade, see docs/handbook/upgrades.md. To finish an interrupted upgrade, use the workstation and run";
    let mut arguments = Vec::<String>::from(apply(report));
    arguments.extend(["--ssh", "root"].map(str::to_owned));
    (is_next && is_healthy && !is_held).then(|| {
        Remedy::run(text, AdvisedCommand::from(arguments)).only_if(Precondition::ProblemLasts)
    })
}

impl StatusReport {
    /// The step with which `status` ends.
    #[must_use]
    pub fn next_step(&self) -> Option<Remedy> {
        self.next.clone().or_else(|| conclude(self, None))
    }
}

fn remedy_of(report: &StatusReport, code: &ProblemCode) -> Option<Remedy> {
    report.problems.iter().flatten().find(|it| it.code == *code)?.remedy.clone()
}

fn apply(report: &StatusReport) -> AdvisedCommand {
    let file = report.spec_source.as_deref().unwrap_or("cluster.toml");
    AdvisedCommand::Apply { file: Some(file.to_owned()) }
}

fn replace(node: &str, situation: &Situation) -> AdvisedCommand {
    AdvisedCommand::ReplaceMember { node: node.to_owned(), now: situation.has_windows }
}

const RECOVER: AdvisedCommand = AdvisedCommand::Recover { lost: Vec::new() };

/// Starting the drained nodes cannot help if too much data is lost.
fn undrain_for_quorum(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let may_help =
        situation.quorum_loss.as_ref().is_none_or(|it| it.grounds.depends_on_unreachable);
    drain::end_now(report, situation.drain.as_ref()?).filter(|_| may_help)
}

fn last_copy(_: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let node = situation.running_without_data.as_ref().filter(|_| !situation.has_data_on_disk)?;
    Some(Remedy::manual(save_last_copy(node)))
}

fn resume(report: &StatusReport, _: &Situation) -> Option<Remedy> {
    let text = "changes are paused. To allow them again";
    report.paused.is_some().then(|| Remedy::run(text, AdvisedCommand::Resume))
}

fn correct_mounts(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let (node, _) = situation.unmounted.first()?;
    let causes = situation.unmounted.iter().map(|(node, cause)| format!("{node}: {cause}"));
    let causes = Vec::from_iter(causes).join("; ");
    let command = if report.quorum.tolerance < 0 { RECOVER } else { replace(node, situation) };
    let text = format!(
        "correct the mounts ({causes}). Only to give that data up, make /etc/fstab match the present mounts and run"
    );
    Some(Remedy::run(text, command).only_if(Precondition::DataIsGivenUp))
}

fn list_leaving_voter(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let node = situation.leaving.as_ref().filter(|_| report.quorum.tolerance < 0)?;
    let text = format!(
        "{node} may still vote, and starts only while the spec lists it. Add it to the spec again, then run"
    );
    Some(Remedy::run(text, apply(report)).only_if(Precondition::SpecIsCorrected))
}

fn finish_recovery(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let text = "an earlier recovery keeps nodes stopped. If that lasts, complete it";
    (situation.is_fenced && report.quorum.tolerance < 0)
        .then(|| Remedy::run(text, RECOVER).only_if(Precondition::ProblemLasts))
}

fn replace_damaged(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    if let Some(node) = report.divergent.first() {
        let text = "replace the member whose data differs from the majority's";
        return Some(Remedy::run(text, replace(node, situation)));
    }
    // After a rollback of its whole host, a member's files look intact. Only its leader knows better.
    let member = report.members.iter().find(|member| {
        let is_damage =
            |exit: &LastExit| exit.is(Cause::DataLost) || exit.is(Cause::DataDirDamaged);
        situation.to_start.contains(&member.name)
            && member.last_exit.as_ref().is_some_and(is_damage)
    })?;
    let text =
        "the node cannot run on its data. Unless the wrong disk is mounted, replace the member";
    (report.quorum.tolerance >= 0).then(|| {
        Remedy::run(text, replace(&member.name, situation)).only_if(Precondition::DiskIsMounted)
    })
}

fn add_user(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let user = situation.missing_user.clone()?;
    let text = "create the missing user from the workstation; the hosts lack its password";
    let is_healthy = report.members.iter().all(host::MemberReport::is_healthy);
    is_healthy.then(|| Remedy::run(text, AdvisedCommand::AddUser { user }))
}

fn apply_steps(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    situation.has_steps.then(|| apply_despite(&situation.without_data, report))
}

fn apply_despite(without_data: &[String], report: &StatusReport) -> Remedy {
    let only_if = (!without_data.is_empty()).then_some(Precondition::DiskIsMounted);
    Remedy { only_if, ..Remedy::run(apply_text(without_data, report), apply(report)) }
}

fn after_rollback(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    report.last.as_ref()?.rolled_back.as_ref()?;
    let text = if !situation.without_data.is_empty() {
        let text = apply_text(&situation.without_data, report);
        format!("{text}. Correct the setting that was rolled back, then run")
    } else if report.quorum.healthy == report.quorum.voters {
        "correct or revert the change that was rolled back, then run".to_owned()
    } else {
        return None;
    };
    Some(Remedy::run(text, apply(report)).only_if(Precondition::SpecIsCorrected))
}

fn start_stopped(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let Situation { stopped, unstartable, .. } = situation;
    let mut nodes = Vec::from_iter(stopped.iter().filter(|it| !unstartable.contains(it)).cloned());
    nodes.retain(|node| !report.is_on_unreachable_host(node));
    nodes.first()?;
    // Without names, the command waits for every node.
    let is_rest_healthy =
        report.members.iter().all(|it| it.is_healthy() || nodes.contains(&it.name));
    if unstartable.is_empty() && is_rest_healthy {
        nodes.clear();
    }
    Some(Remedy::run(start_text(report), AdvisedCommand::Start { nodes }))
}

fn start_text(report: &StatusReport) -> &'static str {
    if report
        .last
        .as_ref()
        .is_some_and(|it| it.goal == GoalKind::Stop && it.outcome == EventOutcome::Held)
    {
        "the last `stop` was interrupted. Repeat it with the same arguments to finish, or start the stopped nodes"
    } else {
        "start the nodes that were stopped"
    }
}

fn apply_for_stopped(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    situation.unstartable.first()?;
    Some(if report.bootstrap == Some(host::serde_name(&control::BootstrapPhase::Formed)) {
        apply_despite(&situation.unstartable, report)
    } else {
        Remedy::run("create the cluster", apply(report))
    })
}

fn replace_without_data(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let node = situation.running_without_data.as_ref().filter(|_| report.quorum.tolerance >= 0)?;
    let text = "do not stop any node. Unless its disk is only unmounted or hidden by another mount, replace each member that runs without data now, one at a time";
    Some(Remedy::run(text, replace(node, situation)).only_if(Precondition::DiskIsMounted))
}

fn move_from_lost_host(_: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let node = situation.on_lost_host.clone()?;
    let text = format!(
        "move {node} from its lost host to a new one. Omit `--ssh` if the new host already runs an agent. Run"
    );
    Some(Remedy::run(text, AdvisedCommand::MoveMember { node }).only_if(Precondition::HostIsLost))
}

fn without_host(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let (node, host) = situation.unreachable.clone()?;
    let text = format!(
        "bring back {host} and its agent. If it was reinstalled, join it again and run `etcd-manager apply`"
    );
    if report.quorum.tolerance < 0 || report.rebuilding.is_some() {
        return Some(Remedy::manual(text));
    }
    let text = format!("{text}. Only if the host is permanently lost, run");
    Some(Remedy::run(text, AdvisedCommand::MoveMember { node }).only_if(Precondition::HostIsLost))
}

/// The advice if a node keeps exiting while a change is unfinished, which is then the likely cause.
fn for_crash(report: &StatusReport, situation: &Situation) -> Option<Remedy> {
    let drain = situation.drain.as_ref().filter(|it| it.keeps_nodes_down());
    // The replacement of a member without data waits for the end of a drain.
    let is_held = |name| {
        drain.is_some_and(|it| it.nodes.contains(name) || situation.without_data.contains(name))
    };
    let mut members = report.members.iter().filter(|it| !is_held(&it.name));
    let node = &members.find(|it| it.restarts > 0 && !it.is_healthy())?.name;
    let text = format!(
        "see why {node} exits with `etcd-manager logs {node}`. If the last change of the spec is the cause, correct it and run"
    );
    situation
        .has_pending_spec
        .then(|| Remedy::run(text, apply(report)).only_if(Precondition::SpecIsCorrected))
}

fn for_full_quota(report: &StatusReport) -> Remedy {
    if is_below_quota(&report.members) {
        return Remedy::run(
            "clear the NOSPACE alarm, now that the quota has room",
            AdvisedCommand::Defragment { compact: false },
        );
    }
    if can_reclaim(&report.members) {
        return Remedy::run(
            "reclaim the unused space in the databases",
            AdvisedCommand::Defragment { compact: false },
        );
    }
    let text = "free space by dropping old revisions. If live keys fill the quota, first delete keys or raise `quota-backend-bytes`";
    Remedy::run(text, AdvisedCommand::Defragment { compact: true })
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

fn after_removal(report: &StatusReport) -> Remedy {
    let text = format!(
        "this host was removed from cluster {}, so its agent does not know the cluster's state",
        report.cluster
    );
    let others = report.hosts.iter();
    let others = others.filter(|host| host.host != report.agent.host && !host.address.is_empty());
    match others.min_by_key(|host| !host.answers) {
        Some(host) => Remedy::run(
            // The remaining agents refuse this host's certificate.
            format!("{text}. Run this on a workstation or a remaining host"),
            AdvisedCommand::Status { agent: host.address.clone() },
        ),
        None => Remedy::manual(format!("{text}. Run the command on a remaining host")),
    }
}

fn after_quorum_loss(loss: &QuorumLoss, report: &StatusReport) -> Remedy {
    let Grounds { lost, unreachable, voters, depends_on_unreachable } = &loss.grounds;
    let has_no_data = lost.len() + unreachable.len() == *voters;
    if !unreachable.is_empty() && (*depends_on_unreachable || has_no_data) {
        return unless_lost(report, unreachable.clone());
    }
    if let Some(revision) = loss.restored.filter(|_| has_no_data) {
        let text = format!(
            "no voter has intact data, and no backup has been verified since revision {revision} was restored. If that state came from a snapshot file or another cluster, repeat that command with `--again`. Otherwise, unless a disk is only unmounted or `etcd-manager backup list` shows a backup of the current epoch, run"
        );
        return Remedy::run(text, AdvisedCommand::RestoreAgain { revision })
            .only_if(Precondition::DiskIsMounted);
    }
    let backup = report.backup.as_ref();
    // A plain `restore` refuses a state of an earlier epoch.
    if let Some(range) = backup.and_then(|it| it.restorable)
        && has_no_data
        && report.epoch > Some(range.epoch)
    {
        let text = "no voter has intact data, and no backup since the last recovery is available. Unless a disk is only unmounted, restore the last state that was recorded before it";
        return Remedy::run(text, AdvisedCommand::RestoreAgain { revision: range.last_revision })
            .only_if(Precondition::DiskIsMounted);
    }
    match (has_no_data, loss.recovery) {
        (true, _) if backup.is_none_or(|backup| backup.id.is_none()) => Remedy::manual(
            "the data is gone or damaged, unless a disk is only unmounted: no voter has intact data, and no backup is recorded. If you have a \
             snapshot, run `etcd-manager restore --from-snapshot FILE`. If damaged files remain, `etcd-manager rescue DATA-DIR...` makes a snapshot from them (docs/handbook/rescue.md). To start empty, run `etcd-manager destroy`, then `apply`",
        ),
        (true, _) if backup.is_some_and(|backup| backup.verified.is_none()) => Remedy::run(
            "no voter has intact data, and no backup is verified. Without a usable backup, `etcd-manager rescue DATA-DIR...` saves damaged data. Otherwise, choose a backup for `etcd-manager restore --id ID`",
            AdvisedCommand::ListBackups,
        ),
        (true, _) => Remedy::run(
            "no voter has intact data. Unless a disk is only unmounted, restore the latest backup, on a voter's host",
            AdvisedCommand::Restore { snapshot: None },
        ).only_if(Precondition::DiskIsMounted),
        (false, Recovery::Automatic) => Remedy::run(
            "wait for the automatic recovery. If `etcd-manager events` reports that it cannot proceed, run",
            RECOVER,
        ).only_if(Precondition::ProblemLasts),
        (false, Recovery::ByCommand) => Remedy::run(
            "the quorum is lost. Unless a disk is only unmounted, recover from the remaining data",
            RECOVER,
        ).only_if(Precondition::DiskIsMounted),
    }
}

#[cfg(test)]
mod tests {
    use host::MemberHealth;

    use super::*;
    use crate::status::{
        Advice, LastRequest,
        fixtures::{healthy, report},
    };

    fn idle() -> Situation {
        Situation { is_current: true, has_data_on_disk: true, ..Situation::default() }
    }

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
                stopped: vec!["n1".to_owned(), "n2".to_owned()],
                unstartable: unstartable.iter().map(|&node| node.to_owned()).collect(),
                ..idle()
            };
            let report = StatusReport { paused: None, ..report() };
            Advice::from(&next_step(&report, &situation).unwrap()).command.unwrap()
        };
        assert_eq!(advise(&[]), "etcd-manager start");
        assert_eq!(advise(&["n1"]), "etcd-manager start n2");
        assert_eq!(advise(&["n1", "n2"]), "etcd-manager apply cluster.toml");
    }

    #[test]
    fn start_is_not_advised_for_a_node_on_an_unreachable_host() {
        let mut report = StatusReport { converged: false, ..healthy() };
        report.hosts[2].answers = false;
        report.members[2].health = MemberHealth::Unknown;
        let unreachable = Some(("n3".to_owned(), report.hosts[2].host.clone()));
        let mut situation = Situation { stopped: vec!["n3".to_owned()], unreachable, ..idle() };
        assert_eq!(next_step(&report, &situation).unwrap().only_if, Some(Precondition::HostIsLost));
        let note = Problem::of_node(ProblemCode::ChangeBlocked, "n3", "it was stopped");
        let mut notes = [note.advising("run `etcd-manager start n3`")];
        situation.correct_remedies(&mut report, &mut notes);
        assert_eq!(notes[0].remedy, None);
        situation.stopped.push("n2".to_owned());
        let command = next_step(&report, &situation).unwrap().command.unwrap();
        assert_eq!(command.to_string(), "etcd-manager start n2");
    }

    #[test]
    fn an_interrupted_upgrade_is_finished_over_ssh() {
        let command =
            |report: &StatusReport| report.next_step().unwrap().command.unwrap().to_string();
        let mut report = StatusReport { builds: report().builds, ..healthy() };
        assert_eq!(command(&report), "etcd-manager apply cluster.toml --ssh root");
        report.converged = false;
        let repaired = |report: &StatusReport| {
            conclude(report, Some(apply_despite(&[], report))).unwrap().command.unwrap().to_string()
        };
        assert_eq!(repaired(&report), "etcd-manager apply cluster.toml --ssh root");
        report.members[0].health = MemberHealth::Unhealthy;
        assert_eq!(repaired(&report), "etcd-manager apply cluster.toml");
    }

    #[test]
    fn a_removed_host_does_not_report_the_agents_that_refuse_it() {
        let mut report = healthy();
        report.hosts[1].answers = false;
        assert!(report.has(&ProblemCode::AgentUnreachable));
        report.removed = true;
        assert!(!report.has(&ProblemCode::AgentUnreachable));
    }

    #[test]
    fn the_advice_to_start_mentions_an_interrupted_stop() {
        let mentions = |goal: &str, outcome: &str| {
            let (goal, outcome) = (goal.into(), outcome.into());
            let last =
                Some(LastRequest { goal, outcome, reason: String::new(), rolled_back: None });
            start_text(&StatusReport { last, ..report() }).contains("interrupted")
        };
        assert!(mentions("stop", "held"));
        assert!(!mentions("stop", "reached") && !mentions("restart", "held"));
    }

    #[test]
    fn a_node_on_a_lost_host_is_moved_to_a_host_that_the_operator_names() {
        let situation = Situation { on_lost_host: Some("n2".to_owned()), ..idle() };
        let report = StatusReport { paused: None, ..report() };
        let advice = Advice::from(&next_step(&report, &situation).unwrap());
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
            Advice::from(&after_quorum_loss(
                &QuorumLoss { grounds, recovery, restored: None },
                &StatusReport { backup: None, ..report() },
            ))
        };
        let grounds = Grounds {
            lost: vec!["n".to_owned()],
            unreachable: Vec::new(),
            voters: 1,
            depends_on_unreachable: false,
        };
        let restored = QuorumLoss { grounds, recovery: Recovery::ByCommand, restored: Some(7) };
        let advice = after_quorum_loss(&restored, &report());
        assert_eq!(advice.command, Some(AdvisedCommand::RestoreAgain { revision: 7 }));
        let recovered = QuorumLoss { restored: None, ..restored };
        let in_epoch = |epoch| {
            after_quorum_loss(&recovered, &StatusReport { epoch: Some(epoch), ..report() }).command
        };
        assert_eq!(in_epoch(1), Some(AdvisedCommand::Restore { snapshot: None }));
        assert_eq!(in_epoch(2), Some(AdvisedCommand::RestoreAgain { revision: 12 }));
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
    fn a_replaced_cluster_is_never_advised_to_recover() {
        let replaced = Problem::of_cluster(ProblemCode::ClusterReplaced, "").advising("stop it");
        let problems = Some(vec![replaced.clone()]);
        let report = StatusReport { problems, control_quorum_lost: true, ..report() };
        assert_eq!(next_step(&report, &idle()), replaced.remedy);
    }

    #[test]
    fn hosts_are_not_taken_for_lost_after_a_certificate_has_expired() {
        let mut report = StatusReport { control_quorum_lost: true, ..report() };
        assert_eq!(next_step(&report, &idle()).unwrap().only_if, Some(Precondition::HostIsLost));
        report.hosts[0].certificate.as_mut().unwrap().days_left = Some(-1);
        let next = next_step(&report, &idle()).unwrap();
        assert!(next.command.is_none() && next.text.contains("/pki/peer.pem"), "{next:?}");
    }
}
