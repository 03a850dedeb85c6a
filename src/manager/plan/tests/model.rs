//! A model of a cluster that applies each step of a plan to the facts for the next plan.

use std::collections::BTreeMap;

use base::{Index, MemberId, Revision, Term};
use spec::{InitialState, Joined, Lineage};

use crate::{
    action::Action,
    fixture::{MANAGER, PlanFixture},
    observation::{
        AgentState, DataDir, Fact, Health, Member, MemberStatus, MoveTarget, PastNode, Process,
        Role, RunningProcess,
    },
};

/// How a node behaves when started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Nature {
    /// It starts and follows the leader.
    Sound,
    /// It exits immediately, every time.
    Crashing,
    /// It runs and never answers.
    Mute,
}

/// The observable facts and the true state behind them.
#[derive(Debug, Clone)]
pub(crate) struct Model {
    pub(crate) fixture: PlanFixture,
    /// The nodes that are not `Sound`.
    pub(crate) natures: BTreeMap<String, Nature>,
    /// The true member list, even without a quorum.
    pub(crate) members: Vec<Member>,
    leader: Option<MemberId>,
    next_id: u64,
}

impl Model {
    pub(crate) fn new(fixture: PlanFixture, natures: BTreeMap<String, Nature>) -> Self {
        let members = fixture.observation.members.known().cloned().unwrap_or_default();
        let leads = |node: &&crate::observation::NodeObservation| {
            node.status.known().is_some_and(|status| status.role == Role::Leader)
        };
        let leader = fixture.observation.nodes.iter().find(leads);
        let leader = leader.and_then(|node| node.status.known()).map(|status| status.member);
        let mut model = Self { fixture, natures, members, leader, next_id: 0xabc0 };
        model.settle();
        model
    }

    /// The true failure tolerance.
    pub(crate) fn tolerance(&self) -> i64 {
        let voters = self.members.iter().filter(|member| !member.learner);
        let (mut all, mut healthy) = (0, 0);
        for member in voters {
            all += 1;
            let node = self.node_of(member.id);
            let observed = node.and_then(|node| self.fixture.observation.node(&node));
            healthy +=
                i64::from(observed.is_some_and(|it| it.health == Fact::Known(Health::Healthy)));
        }
        healthy - (all / 2 + 1)
    }

    /// Whether it runs, answers and is in the member list.
    pub(crate) fn is_healthy(&self, node: &str) -> bool {
        let observed = self.fixture.observation.node(node);
        observed.is_some_and(|it| it.health == Fact::Known(Health::Healthy))
    }

    /// Applies an action and lets the cluster settle. Fails if the action did not take effect.
    pub(crate) fn apply(&mut self, action: &Action) -> Result<(), String> {
        self.act(action)?;
        self.settle();
        let awaited = match action {
            Action::AwaitHealthy { nodes } => nodes.clone(),
            Action::RestartNode { node, .. } | Action::Promote { node } => vec![node.clone()],
            _ => Vec::new(),
        };
        match awaited.into_iter().find(|node| !self.is_healthy(node)) {
            Some(ill) => Err(format!("{ill} is not healthy")),
            None => Ok(()),
        }
    }

    fn act(&mut self, action: &Action) -> Result<(), String> {
        match action {
            Action::StartAgent => {
                self.fixture.observation.agent = Fact::Known(AgentState::Running);
            }
            Action::Bootstrap { nodes } => self.bootstrap(nodes),
            Action::SealBootstrap => self.edit_lineage(|lineage| *lineage = lineage.sealed()),
            Action::StartNode { node }
            | Action::RestartNode { node, .. }
            | Action::Relaunch { node, .. } => self.start(node),
            Action::MoveData { node, relocation, .. } => {
                let record = self.fixture.history.nodes.get(node).expect("a recorded node");
                assert_eq!(record.paths(), relocation.from, "R17: {node}");
                let observed = self.fixture.observed_mut(node);
                assert_eq!(
                    observed.target.take(),
                    Some(Fact::Known(MoveTarget::Free)),
                    "R4: {node}"
                );
                self.start(node);
            }
            Action::StopNode { node } => {
                self.fixture.down(node, "exit code 0");
                self.fixture.history.stopped.insert(node.clone());
            }
            Action::AwaitHealthy { .. } => {}
            Action::MoveLeader { to, .. } => self.leader = self.id_of(to),
            Action::AddLearner { node, peer_urls } => self.add_learner(node, peer_urls)?,
            Action::Promote { node } => self.promote(node)?,
            Action::RemoveMember { member, .. } => {
                let at = self.members.iter().position(|it| it.id.to_string() == *member);
                self.members.remove(at.ok_or_else(|| format!("{member} was no member"))?);
            }
            Action::UpdateMember { member, peer_urls, .. } => {
                let found = self.members.iter_mut().find(|it| it.id.to_string() == *member);
                let found = found.ok_or_else(|| format!("{member} is no member"))?;
                found.peer_urls.clone_from(peer_urls);
            }
            Action::EnableDowngrade { .. }
            | Action::CancelDowngrade
            | Action::Auth(_)
            | Action::Convert { .. }
            | Action::ConvertStopped { .. }
            | Action::TakeSnapshot { .. } => {
                return Err(format!("the model has one version only: {action}"));
            }
            Action::Archive { node } => self.archive(node),
            Action::Archived { node } => self.archived(node),
            Action::EndLineage => {
                assert!(self.fixture.history.nodes.is_empty(), "R2: something is left");
                self.fixture.history.lineage = Fact::Known(None);
                self.fixture.history.stopped.clear();
            }
        }
        Ok(())
    }

    fn bootstrap(&mut self, nodes: &[String]) {
        let known = self.fixture.history.lineage.known().cloned().flatten();
        let lineage = match known {
            None => Lineage::first(&self.fixture.spec, uuid::Uuid::nil()),
            Some(aborted) => aborted.after_abort(&self.fixture.spec),
        };
        assert_eq!(nodes.len(), self.fixture.spec.nodes.len(), "R2");
        self.members = self
            .fixture
            .spec
            .nodes
            .iter()
            .map(|node| Member {
                id: lineage.bootstrap_member(&node.name).expect("a member").1,
                name: node.name.clone(),
                peer_urls: node.advertise_peer_urls.clone(),
                client_urls: Vec::new(),
                learner: false,
            })
            .collect();
        self.fixture.history.lineage = Fact::Known(Some(lineage));
        for node in nodes {
            self.start(node);
        }
    }

    /// Starts a node. An empty directory gets the recorded member, and any other must already hold
    /// it.
    fn start(&mut self, name: &str) {
        let lineage = self.fixture.lineage();
        let node = self.fixture.spec.node(name).expect("a node of the spec").clone();
        let own = lineage.member(name).expect("a recorded member");
        let formed = DataDir::Formed { cluster: own.0, member: own.1 };
        let launch =
            spec::launch(&self.fixture.spec, &node, &lineage, std::path::Path::new(MANAGER));
        let record = PastNode {
            formed: Some(own),
            host: None,
            data_dir: node.data_dir,
            wal_dir: node.wal_dir,
            moving: None,
        };
        let before = self.fixture.history.nodes.insert(name.to_owned(), record);
        let nature = self.nature(name);
        let may_be_new = lineage.initial_state == InitialState::New
            || lineage.joined.contains_key(name) && before.is_none_or(|it| it.formed.is_none());
        let observed = self.fixture.observed_mut(name);
        match &observed.data_dir {
            Fact::Known(DataDir::Empty) => assert!(may_be_new, "R17: {name} starts empty"),
            found => assert_eq!(*found, Fact::Known(formed), "R3: {name}"),
        }
        observed.data_dir = Fact::Known(formed);
        observed.process = Fact::Known(match nature {
            Nature::Crashing => Process::CrashLoop { launch, ended: "exit code 1".to_owned() },
            Nature::Sound | Nature::Mute => Process::Running(RunningProcess {
                pid: 200,
                launch,
                is_binary_replaced: false,
                is_trust_replaced: false,
            }),
        });
    }

    fn add_learner(&mut self, node: &str, peer_urls: &[String]) -> Result<(), String> {
        if self.fixture.observation.members.known().is_none() {
            return Err("no quorum".to_owned());
        }
        let taken = |member: &Member| member.peer_urls.iter().any(|url| peer_urls.contains(url));
        assert!(!self.members.iter().any(taken), "etcd refuses a peer URL twice: {node}");
        assert!(!self.members.iter().any(|member| member.learner), "etcd takes one learner");
        self.next_id += 1;
        let id = MemberId::new(self.next_id);
        self.members.push(Member {
            id,
            name: String::new(),
            peer_urls: peer_urls.to_vec(),
            client_urls: Vec::new(),
            learner: true,
        });
        let incarnation = self.fixture.spec.node(node).expect("a node of the spec").incarnation;
        let joined =
            Joined { member: self.next_id, votes: false, incarnation, initial_cluster: Vec::new() };
        self.edit_lineage(|lineage| {
            lineage.joined.insert(node.to_owned(), joined);
        });
        if let Some(record) = self.fixture.history.nodes.get_mut(node) {
            record.formed = None;
        }
        Ok(())
    }

    fn promote(&mut self, node: &str) -> Result<(), String> {
        if !self.is_healthy(node) {
            return Err(format!("{node} has not caught up"));
        }
        let id = self.id_of(node);
        let found = self.members.iter_mut().find(|member| Some(member.id) == id);
        found.ok_or_else(|| format!("{node} is no member"))?.learner = false;
        self.edit_lineage(|lineage| {
            if let Some(joined) = lineage.joined.get_mut(node) {
                joined.votes = true;
            }
        });
        Ok(())
    }

    fn archive(&mut self, node: &str) {
        let id = self.id_of(node);
        assert!(!self.members.iter().any(|member| Some(member.id) == id), "R4: {node}");
        self.edit_lineage(|lineage| {
            lineage.joined.remove(node);
            lineage.left.insert(node.to_owned());
        });
        self.fixture.history.nodes.remove(node);
        self.fixture.down(node, "exit code 0");
        self.fixture.observed_mut(node).data_dir = Fact::Known(DataDir::Empty);
    }

    fn archived(&mut self, node: &str) {
        let down = Fact::Known(Process::Stopped { ended: Some("exit code 0".to_owned()) });
        let stands = |observed: &crate::observation::NodeObservation| observed.process == down;
        assert!(self.fixture.observation.nodes.iter().all(stands), "R4: something runs");
        let id = self.id_of(node);
        self.members.retain(|member| Some(member.id) != id);
        self.fixture.history.nodes.remove(node);
        self.fixture.observed_mut(node).data_dir = Fact::Known(DataDir::Empty);
    }

    fn edit_lineage(&mut self, edit: impl FnOnce(&mut Lineage)) {
        let mut lineage = self.fixture.lineage();
        edit(&mut lineage);
        self.fixture.history.lineage = Fact::Known(Some(lineage));
    }

    fn nature(&self, node: &str) -> Nature {
        self.natures.get(node).copied().unwrap_or(Nature::Sound)
    }

    /// The node's member ID according to the record.
    fn id_of(&self, node: &str) -> Option<MemberId> {
        let lineage = self.fixture.history.lineage.known()?.as_ref()?;
        lineage.member(node).map(|(_, id)| id)
    }

    fn node_of(&self, id: MemberId) -> Option<String> {
        let mut nodes = self.fixture.observation.nodes.iter().map(|node| &node.name);
        nodes.find(|name| self.id_of(name) == Some(id)).cloned()
    }

    /// The nodes that can answer if there is a quorum: members that run on their own data.
    fn able(&self) -> Vec<(String, MemberId)> {
        let nodes = self.fixture.observation.nodes.iter();
        let able = nodes.filter_map(|observed| {
            let id = self.id_of(&observed.name)?;
            let runs = matches!(
                observed.process.known()?,
                Process::Running(_) | Process::Starting(_)
            );
            let own = matches!(observed.data_dir, Fact::Known(DataDir::Formed { member, .. }) if member == id);
            let is_in = self.members.iter().any(|member| member.id == id);
            let sound = self.nature(&observed.name) == Nature::Sound;
            (runs && own && is_in && sound).then(|| (observed.name.clone(), id))
        });
        able.collect()
    }

    fn settle(&mut self) {
        let able = self.able();
        let votes =
            |id: MemberId| self.members.iter().any(|member| member.id == id && !member.learner);
        let voters: Vec<MemberId> =
            able.iter().map(|(_, id)| *id).filter(|id| votes(*id)).collect();
        let all = self.members.iter().filter(|member| !member.learner).count();
        let quorum = all > 0 && voters.len() > all / 2;
        self.leader =
            self.leader.filter(|id| voters.contains(id)).or_else(|| voters.first().copied());
        for member in &mut self.members {
            if let Some((name, _)) = able.iter().find(|(_, id)| quorum && *id == member.id) {
                member.name.clone_from(name);
                member.client_urls = vec![format!("http://{name}")];
            }
        }
        self.fixture.observation.members = if quorum {
            Fact::Known(self.members.clone())
        } else {
            Fact::Unknown("no member answers".to_owned())
        };
        for name in
            self.fixture.observation.nodes.iter().map(|it| it.name.clone()).collect::<Vec<_>>()
        {
            let is_able = able.iter().any(|(node, _)| *node == name);
            self.settle_node(&name, is_able);
        }
    }

    fn settle_node(&mut self, name: &str, able: bool) {
        let quorum = self.fixture.observation.members.known().is_some();
        let answers = able && quorum;
        let id = self.id_of(name);
        let is_in = self.members.iter().any(|member| Some(member.id) == id);
        let learner = self.members.iter().any(|it| Some(it.id) == id && it.learner);
        let leader = self.leader;
        let observed = self.fixture.observed_mut(name);
        if let Fact::Known(Process::Starting(running)) = &observed.process {
            observed.process = Fact::Known(Process::Running(running.clone()));
        }
        let runs = matches!(observed.process, Fact::Known(Process::Running(_)));
        if runs
            && quorum
            && !is_in
            && matches!(observed.data_dir, Fact::Known(DataDir::Formed { .. }))
        {
            observed.process = Fact::Known(Process::Removed);
        }
        let Fact::Known(DataDir::Formed { cluster, member }) = observed.data_dir else {
            observed.health = Fact::Known(Health::Unhealthy("it has no data".to_owned()));
            observed.status = Fact::Unknown("it does not answer".to_owned());
            return;
        };
        if !answers {
            observed.health = Fact::Known(Health::Unhealthy("it does not answer".to_owned()));
            observed.status = Fact::Unknown("it does not answer".to_owned());
            return;
        }
        let role = match (Some(member) == leader, learner) {
            (true, _) => Role::Leader,
            (false, true) => Role::Learner,
            (false, false) => Role::Follower,
        };
        observed.health = Fact::Known(Health::Healthy);
        observed.status = Fact::Known(MemberStatus {
            member,
            cluster,
            role,
            leader,
            term: Term::new(3),
            index: Index::new(1000),
            applied: Index::new(1000),
            revision: Revision::new(10),
            db_bytes: 20_480,
            db_in_use_bytes: None,
            version: "3.5.21".to_owned(),
        });
    }
}
