//! Test fixture: a cluster of loopback nodes, healthy unless a test changes it.

use std::path::{Path, PathBuf};

use base::{ClusterId, Index, MemberId, Revision, Term};
use spec::{ApplyOptions, ClusterSpec, Goal, Launch, Lineage};
use uuid::Uuid;

use crate::{
    AgentState, DataDir, Fact, Health, History, Member, MemberStatus, NodeObservation, Observation,
    PastNode, Plan, Process, Role, RunningProcess,
};

pub const MANAGER: &str = "/opt/etcd-manager";

/// The inputs of one plan.
#[derive(Debug, Clone)]
pub struct PlanFixture {
    pub spec: ClusterSpec,
    pub observation: Observation,
    pub history: History,
}

/// A spec with nodes n1 to n`count`. `extra` is inserted before the nodes.
pub fn spec(count: usize, extra: &str) -> ClusterSpec {
    let mut text = format!("[cluster]\nname = \"c\"\ndir = \"/srv\"\n{extra}\n");
    for at in 1..=count {
        text += &format!(
            "[[node]]\nname = \"n{at}\"\nhost = \"127.0.0.1\"\nclient-port = {at}2379\npeer-port = {at}2380\n"
        );
    }
    spec::parse(Path::new("/etc/cluster.toml"), &text).expect("a good spec").spec
}

impl PlanFixture {
    /// A cluster that has never been started.
    pub fn unformed(count: usize) -> Self {
        let spec = spec(count, "");
        let nodes = spec.nodes.iter().map(|node| NodeObservation {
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
            health: Fact::Known(Health::Unhealthy("its process does not run".to_owned())),
            status: Fact::Unknown("it does not answer".to_owned()),
            last_version: None,
            program: Fact::Known("3.5.21".to_owned()),
            is_program_ours: false,
            reads_later_flags: None,
            has_version_setting: false,
            compatibility: Some(crate::Compatibility::default()),
        });
        let observation = Observation {
            agent: Fact::Known(AgentState::Running),
            manager: PathBuf::from(MANAGER),
            nodes: nodes.collect(),
            members: Fact::Unknown("no member answers".to_owned()),
            missing_rights: None,
            credentials: [].into(),
            instabilities: Vec::new(),
        };
        let history = History {
            lineage: Fact::Known(None),
            nodes: [].into(),
            stopped: [].into(),
            drained: [].into(),
            lost: [].into(),
            divergent: [].into(),
            is_started: false,
        };
        Self { spec, observation, history }
    }

    /// A formed, healthy cluster led by n1.
    pub fn healthy(count: usize) -> Self {
        let mut fixture = Self::unformed(count);
        let lineage = Lineage::first(&fixture.spec, Uuid::nil()).sealed();
        fixture.history.lineage = Fact::Known(Some(lineage));
        fixture.observation.members = Fact::Known(fixture.member_list());
        for name in fixture.names() {
            fixture.run(&name);
        }
        fixture
    }

    /// A prepared bootstrap in which no node has data or answers yet.
    pub fn prepared(count: usize) -> Self {
        let mut fixture = Self::unformed(count);
        let lineage = Lineage::first(&fixture.spec, Uuid::nil());
        fixture.history.lineage = Fact::Known(Some(lineage));
        fixture
    }

    pub fn names(&self) -> Vec<String> {
        self.spec.nodes.iter().map(|node| node.name.clone()).collect()
    }

    pub fn lineage(&self) -> Lineage {
        self.history.lineage.known().cloned().flatten().expect("a lineage")
    }

    pub fn identity(&self, name: &str) -> (ClusterId, MemberId) {
        self.lineage().bootstrap_member(name).expect("a recorded node")
    }

    /// The node's launch settings under this fixture's spec.
    pub fn launch(&self, name: &str) -> Launch {
        let node = self.spec.node(name).expect("a node");
        spec::launch(&self.spec, node, &self.lineage(), Path::new(MANAGER))
    }

    /// Makes a node a healthy, recorded member that runs with the spec's settings.
    pub fn run(&mut self, name: &str) {
        let (cluster, member) = self.identity(name);
        let position = self.spec.nodes.iter().position(|node| node.name == name).expect("a node");
        let leader = self.identity("n1").1;
        let launch = self.launch(name);
        let pid = 100 + u32::try_from(position).expect("few nodes");
        let node = self.spec.nodes[position].clone();
        let record = PastNode {
            formed: Some((cluster, member)),
            host: None,
            data_dir: node.data_dir,
            wal_dir: node.wal_dir,
            moving: None,
        };
        self.history.nodes.insert(name.to_owned(), record);
        let observed = self.observed_mut(name);
        observed.process = Fact::Known(Process::Running(RunningProcess {
            pid,
            launch,
            is_binary_replaced: false,
            is_trust_replaced: false,
        }));
        observed.data_dir = Fact::Known(DataDir::Formed { cluster, member });
        observed.health = Fact::Known(Health::Healthy);
        observed.status = Fact::Known(MemberStatus {
            member,
            cluster,
            role: if position == 0 { Role::Leader } else { Role::Follower },
            leader: Some(leader),
            term: Term::new(2),
            index: Index::new(1000),
            applied: Index::new(1000),
            revision: Revision::new(10),
            db_bytes: 20_480,
            db_in_use_bytes: None,
            version: "3.5.21".to_owned(),
        });
    }

    pub fn observed_mut(&mut self, name: &str) -> &mut NodeObservation {
        let observed = self.observation.nodes.iter_mut().find(|node| node.name == name);
        observed.expect("an observed node")
    }

    /// Stops a node and keeps its data.
    pub fn down(&mut self, name: &str, ended: &str) {
        let observed = self.observed_mut(name);
        observed.process = Fact::Known(Process::Stopped { ended: Some(ended.to_owned()) });
        observed.health = Fact::Known(Health::Unhealthy("its process does not run".to_owned()));
        observed.status = Fact::Unknown("it does not answer".to_owned());
    }

    pub fn make_unhealthy(&mut self, name: &str, why: &str) {
        self.observed_mut(name).health = Fact::Known(Health::Unhealthy(why.to_owned()));
    }

    #[expect(clippy::panic, reason = "only tests use it")]
    pub fn status(&mut self, name: &str) -> &mut MemberStatus {
        match &mut self.observed_mut(name).status {
            Fact::Known(status) => status,
            Fact::Unknown(reason) => panic!("{name} has no status: {reason}"),
        }
    }

    /// Makes this node the leader.
    pub fn lead(&mut self, leader: &str) {
        let id = self.identity(leader).1;
        for name in self.names() {
            let status = self.status(&name);
            status.role = if name == leader { Role::Leader } else { Role::Follower };
            status.leader = Some(id);
        }
    }

    /// Sets a flag for all nodes in the spec.
    pub fn edit(&mut self, flag: &str, value: &str) {
        for node in &mut self.spec.nodes {
            node.flags.insert(flag.to_owned(), value.to_owned());
        }
    }

    pub fn member_list(&self) -> Vec<Member> {
        let member = |node: &spec::NodeSpec| Member {
            id: self.identity(&node.name).1,
            name: node.name.clone(),
            peer_urls: node.advertise_peer_urls.clone(),
            client_urls: node.advertise_client_urls.clone(),
            learner: false,
        };
        self.spec.nodes.iter().map(member).collect()
    }

    /// Plans a goal, including the safety checks.
    pub fn plan(&self, goal: &Goal) -> Plan {
        crate::plan(goal, &self.spec, &self.observation, &self.history)
    }

    pub fn converge(&self) -> Plan {
        self.plan(&Goal::Converge(ApplyOptions::default()))
    }
}

/// The description of each step.
pub fn steps(plan: &Plan) -> Vec<String> {
    plan.steps.iter().map(|step| step.action.to_string()).collect()
}
