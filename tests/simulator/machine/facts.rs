//! Reports the state of a fake node as a real host would.

use base::Revision;
use host::{HostFacts, LastExit, MemberReport};
use plan::{
    Compatibility, Fact, Health, Member, MemberStatus, NodeObservation, Process, Role,
    RunningProcess,
};

use super::FakeMachine;
use crate::{
    node::{BAD_SETTING, Node, ProcessState, RESTART_LIMIT, setting},
    world::World,
};

const VERSION: &str = "3.5.21";
const NO_ANSWER: &str = "it does not answer";

impl FakeMachine {
    pub(super) fn facts(&self) -> HostFacts {
        let (world, host, state) = (self.world.lock(), self.host(), self.control.state());
        let (node, serving) = (&world.nodes[self.index], world.serving(self.index));
        let (process, process_name) = process(node);
        let status = status(&world, self.index);
        let is_voter = status.as_ref().is_some_and(|it| it.role != Role::Learner);
        let members =
            serving.filter(|_| is_voter).map(|it| it.members.iter().map(listed).collect());
        let observation = NodeObservation {
            name: node.name.clone(),
            process: host::machine::process_fact(&host, &node.name, process),
            data_dir: Fact::Known(node.data_dir(state.lineage().map_or_default(|it| it.epoch))),
            health: Fact::Known(
                serving
                    .map_or_else(|| Health::Unhealthy(NO_ANSWER.to_owned()), |_| Health::Healthy),
            ),
            status: fact(status),
            program: Fact::Known(VERSION.to_owned()),
            is_program_ours: true,
            compatibility: Some(Compatibility::default()),
            target: None,
            storage: None,
            cannot_listen: None,
            bad_certificates: None,
            missing_rights: None,
            bad_password: None,
            has_auth: false,
            last_version: None,
            reads_later_flags: None,
            has_version_setting: false,
        };
        let (health, reason) = host::describe_health(&observation);
        let report = MemberReport {
            state: process_name.into(),
            health,
            reason,
            restarts: node.exits.into(),
            pid: i32::try_from(node.pid).ok().filter(|_| node.is_alive()),
            role: observation
                .status
                .known()
                .map(|it| format!("{:?}", it.role).to_lowercase().into()),
            last_exit: last_exit(node),
            ..host::unknown_member(&node.name)
        };
        HostFacts {
            manager: host.settings.manager.clone(),
            nodes: vec![observation],
            members: fact(members),
            reports: vec![report],
            lacks_cluster: state.lineage().is_none(),
            takes_backup: false,
            copied_backup: None,
            uploads: Vec::new(),
            kits: [].into(),
            vitals: [].into(),
            recorded: None,
            recorded_ms: None,
            recorder_warnings: Vec::new(),
            backup_key_error: None,
            without_key_space: Vec::new(),
            identities: [].into(),
            warnings: Vec::new(),
            problems: Vec::new(),
            stalled_tasks: Vec::new(),
            certificate: None,
            issuer_warning: None,
            credentials: plan::HostCredentials::default(),
            comparison: None,
        }
    }
}

fn fact<T>(answer: Option<T>) -> Fact<T> {
    answer.map_or_else(|| Fact::Unknown(NO_ANSWER.to_owned()), Fact::Known)
}

/// The process, and the name of its state in a [`MemberReport`].
fn process(node: &Node) -> (Process, &'static str) {
    let Some(launch) = node.launch.clone() else {
        return (Process::Stopped { ended: None }, "stopped");
    };
    let running = |launch| RunningProcess {
        pid: node.pid,
        launch,
        is_binary_replaced: false,
        is_trust_replaced: false,
    };
    let ended = "it exited".to_owned();
    match node.process {
        ProcessState::Stopped => (Process::Stopped { ended: Some(ended) }, "stopped"),
        ProcessState::Removed => (Process::Removed, "removed"),
        ProcessState::Running if !node.is_starting() => {
            (Process::Running(running(launch)), "running")
        }
        ProcessState::Running | ProcessState::Starting { .. } => {
            (Process::Starting(running(launch)), "starting")
        }
        ProcessState::BackingOff { .. } if node.exits < RESTART_LIMIT => {
            (Process::BackingOff { launch, ended }, "backing-off")
        }
        ProcessState::BackingOff { .. } => (Process::CrashLoop { launch, ended }, "crash-loop"),
    }
}

fn last_exit(node: &Node) -> Option<LastExit> {
    let has_bad_setting = setting(node.launch.as_ref()?) == BAD_SETTING;
    let cause = match node.process {
        ProcessState::Removed => "removed",
        ProcessState::Stopped if node.exits == 0 => "stopped",
        _ if node.exits == 0 => return None,
        _ if has_bad_setting => "bad-configuration",
        _ => "killed",
    };
    let (cause, text) = (cause.to_owned(), format!("it exited ({cause})"));
    Some(LastExit { cause, text, remedy: String::new(), at_ms: 0 })
}

fn status(world: &World, index: usize) -> Option<MemberStatus> {
    let node = &world.nodes[index];
    let stored =
        node.disk.member.filter(|_| node.process == ProcessState::Running && node.was_ready)?;
    let leader = world.serving(index).and_then(|it| it.leader);
    let role = match world.generations[&stored.epoch].member(stored.member) {
        Some(member) if member.is_learner => Role::Learner,
        _ if leader == Some(stored.member) => Role::Leader,
        _ => Role::Follower,
    };
    Some(MemberStatus {
        member: stored.member,
        cluster: stored.cluster,
        role,
        leader,
        term: stored.last.term,
        index: stored.last.index,
        applied: stored.last.index,
        revision: Revision::new(1),
        db_bytes: 20_480,
        db_in_use_bytes: None,
        version: VERSION.to_owned(),
    })
}

fn listed(member: &client::Member) -> Member {
    let client::Member { id, name, peer_urls, client_urls, is_learner } = member.clone();
    Member { id, name, peer_urls, client_urls, learner: is_learner }
}
