//! This machine's nodes: a supervisor and a prober for each, and what all parts that work on them share.

mod restart_policy;
mod running_tasks;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use base::Clock;
use bytes::Bytes;
use control::{Control, ControlError, ControlState, Entry, NodeRecord};
use disk::Disk;
use futures::{future::BoxFuture, stream::BoxStream};
use parking_lot::Mutex;
use plan::Fact;
use records::NewCharter;
use spec::{Binary, ClusterSpec, DataPlace, FoundNode, Launch, NodeSpec, agent_file::AgentFile};
use supervise::{
    LogFile, NodeEvent, NodeState, RecordedRuns, ShimOrder, Supervisor, SupervisorContext,
};
use tokio::{
    sync::{mpsc, watch},
    time::Instant,
};
use wire::agentpb::ImageRequest;

use self::restart_policy::CommittedPolicy;
use crate::{
    error::{BoxError, InvalidSpec, NotAllowed},
    host::running_tasks::OrdersInHand,
    probe::{self, Probe, failed_start::Inspections, programs::Programs},
    start_error::StartError,
    storage::node_records,
    wanted::Wanted,
};

/// Longest wait for the first look at a node that somebody else has asked for.
const LOOK_MAX: Duration = Duration::from_secs(1);
/// Pause before an event that found no quorum is proposed again.
const COMMIT_PAUSE: Duration = Duration::from_millis(500);

/// What a host's nodes are kept with.
#[derive(Debug, Clone)]
pub struct HostSettings {
    /// Path of `etcd-manager`.
    pub manager: PathBuf,
    /// The state dir, absolute.
    pub state_dir: PathBuf,
    /// Where the records of its nodes are, absolute.
    pub records: PathBuf,
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The clock.
    pub clock: Arc<dyn Clock>,
}

/// What a host has to know of the others.
pub trait OtherHosts: std::fmt::Debug + Send + Sync {
    /// Returns when they were asked once whether the cluster went on without this host.
    fn asked(&self) -> BoxFuture<'_, ()>;
    /// Why no node of this host may run: the cluster went on without it.
    fn keeps_nodes_down(&self) -> Option<String>;
    /// The highest epoch that the cluster has reached elsewhere, as far as this host has heard; 0 if it did not.
    fn epoch_elsewhere(&self) -> u64;
    /// The image of a recovery, from the agent at a host and address.
    fn image(
        &self,
        host: String,
        address: String,
        request: ImageRequest,
    ) -> BoxFuture<'_, Result<ImagePieces, BoxError>>;
}

/// An image in pieces, or why there are no more.
pub type ImagePieces = BoxStream<'static, Result<Bytes, BoxError>>;

/// Whether the nodes of this host may be started.
#[derive(Debug, Default)]
pub struct BootCheck {
    pub(crate) has_passed: AtomicBool,
    pub(crate) obstacle: Mutex<String>,
}

impl BootCheck {
    /// It is sure: the nodes of this host may start.
    pub fn pass(&self) {
        self.has_passed.store(true, Ordering::Release);
    }

    /// What is in the way now; returns what was before.
    pub fn note_obstacle(&self, why: String) -> String {
        std::mem::replace(&mut *self.obstacle.lock(), why)
    }
}

/// The nodes of this machine, and what they are kept with.
#[derive(Debug)]
pub struct Host {
    /// What its nodes are kept with.
    pub settings: HostSettings,
    pub(crate) control: Control,
    /// The spec in force.
    pub wanted: Arc<Wanted>,
    /// None for an embedded agent.
    pub(crate) others: Option<Arc<dyn OtherHosts>>,
    /// Nodes with an order in hand.
    pub(crate) orders_in_hand: OrdersInHand,
    nodes: Mutex<BTreeMap<String, Node>>,
    /// Bumped when something changed that a decision depends on.
    pub changes: Arc<watch::Sender<u64>>,
    /// Whether something is being changed: probers look faster.
    pub hot: watch::Sender<bool>,
    events: mpsc::Sender<NodeEvent>,
    /// Of dirs whose node could not be started.
    pub(crate) inspections: Arc<Inspections>,
    /// What the nodes' programs have said of themselves.
    pub(crate) programs: Programs,
    /// Whether its nodes may be started after a boot.
    pub boot_check: BootCheck,
}

/// The handles of one node.
#[derive(Debug, Clone)]
pub struct Node {
    pub supervisor: Supervisor,
    pub state: watch::Receiver<NodeState>,
    pub probe: watch::Receiver<Probe>,
}

impl Host {
    /// Keeps no node yet ([`Host::keep_nodes`]). `group`: its `agent.toml` and the other hosts; none for an embedded agent.
    pub fn new(
        settings: HostSettings,
        control: Control,
        group: Option<(Arc<AgentFile>, Arc<dyn OtherHosts>)>,
        events: mpsc::Sender<NodeEvent>,
    ) -> Arc<Self> {
        let (changes, _) = watch::channel(0);
        let (hot, _) = watch::channel(false);
        let (file, others) = group.unzip();
        let changes = Arc::new(changes);
        let inspections =
            Inspections::new(&settings.manager, settings.disk.clone(), changes.clone());
        Arc::new(Self {
            settings,
            wanted: Arc::new(Wanted::new(control.clone(), file)),
            control,
            others,
            orders_in_hand: OrdersInHand::default(),
            nodes: Mutex::new(BTreeMap::new()),
            changes,
            hot,
            events,
            inspections: Arc::new(inspections),
            programs: Programs::default(),
            boot_check: BootCheck::default(),
        })
    }

    /// The wanted spec; none before the first apply.
    ///
    /// # Errors
    /// If this build does not accept the spec that an earlier one did.
    pub fn spec(&self) -> Result<Option<Arc<ClusterSpec>>, InvalidSpec> {
        self.wanted.spec()
    }

    /// Whether this host lets a dir be put away, asked anew each time.
    ///
    /// # Errors
    /// Why not.
    pub(crate) fn permits_archive(&self, dir: &Path) -> Result<(), NotAllowed> {
        let Some((allow, name)) = self.wanted.rules() else { return Ok(()) };
        allow.permits_archive(dir, name).map_err(NotAllowed)
    }

    /// The agent's host in the spec; none if all nodes are its own.
    pub fn name(&self) -> Option<&str> {
        self.wanted.rules().map(|(_, host)| host)
    }

    /// The host whose agent keeps a node: where the spec has it, else where it was started; while its member is given up for a new one, the other
    /// way round. Empty if all nodes are this agent's.
    pub fn host_of(&self, node: &str, spec: Option<&ClusterSpec>) -> String {
        if self.name().is_none() {
            return String::new();
        }
        let state = self.control.state();
        let recorded = state.node(node).and_then(|record| record.host.clone());
        let wanted = spec.and_then(|spec| spec.node(node));
        let leaves = wanted.is_some_and(|wanted| is_renewed(&state, wanted));
        let wanted = wanted.map(|wanted| wanted.host.clone());
        if leaves { recorded.or(wanted) } else { wanted.or(recorded) }.unwrap_or_default()
    }

    /// Where a node's data is: where it was last started, or else where the spec puts it.
    pub(crate) fn place_of(&self, name: &str) -> Option<DataPlace> {
        let state = self.control.state();
        let spec = self.spec().ok().flatten();
        let wanted = || spec.as_ref()?.node(name).map(DataPlace::of);
        state.node(name).and_then(NodeRecord::place).or_else(wanted)
    }

    /// Whether a node is this agent's by what is known here.
    pub fn keeps(&self, node: &str) -> bool {
        let spec = self.spec().ok().flatten();
        self.name().is_none_or(|own| self.host_of(node, spec.as_deref()) == own)
    }

    /// Where the agent of a host is reached: as it said itself, else as the spec says.
    pub fn address_of(&self, host: &str, spec: Option<&ClusterSpec>) -> Option<String> {
        let state = self.control.state();
        let known = state.group.of_host(host).map(|(_, agent)| agent.address.clone());
        known.filter(|address| !address.is_empty()).or_else(|| {
            let spec = spec?;
            spec.nodes
                .iter()
                .any(|node| node.host == host)
                .then(|| format!("{host}:{}", spec.agent.port))
        })
    }

    /// The node's order is over.
    pub(crate) fn end_order(&self, node: &str) {
        self.orders_in_hand.free(node);
        self.touch();
    }

    /// Something changed that a decision depends on.
    pub fn touch(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Makes sure that every node of this host, by the spec and the records, has a supervisor, and
    /// returns when each has been looked at once. None gets one while they are held back after a boot, and before
    /// the other agents were asked whether the cluster went on without this host.
    pub async fn keep_nodes(self: &Arc<Self>, spec: Option<&ClusterSpec>) {
        if self.held_back().is_some() {
            return;
        }
        if let Some(others) = &self.others {
            others.asked().await;
        }
        self.supervise_nodes(spec).await;
    }

    /// The same, whatever the others say and also while they are held back after a boot: for nodes that are to be stopped.
    pub async fn supervise_nodes(self: &Arc<Self>, spec: Option<&ClusterSpec>) {
        let state = self.control.state();
        let mut names: BTreeSet<String> = state.nodes.keys().cloned().collect();
        names.extend(spec.iter().flat_map(|spec| &spec.nodes).map(|node| node.name.clone()));
        if let Some(own) = self.name() {
            names.retain(|name| self.host_of(name, spec) == own);
        }
        let mut begun = Vec::new();
        let mut others = Vec::new();
        for name in names {
            if let Some(node) = self.node(&name).filter(|node| !node.supervisor.has_ended()) {
                others.push(node.state);
                continue;
            }
            let node = self.begin(&name, &state);
            begun.push(node.state.clone());
            self.nodes.lock().insert(name, node);
        }
        // Fails only if the supervisor has ended, and then there is nothing to wait for.
        for mut node in begun {
            drop(node.wait_for(|state| state.is_looked_at).await);
        }
        // Another caller has begun them, perhaps just now.
        let looked = async {
            for node in &mut others {
                drop(node.wait_for(|state| state.is_looked_at).await);
            }
        };
        drop(tokio::time::timeout(LOOK_MAX, looked).await);
    }

    fn begin(self: &Arc<Self>, name: &str, state: &ControlState) -> Node {
        let recorded = state.node(name).map_or_else(RecordedRuns::default, |record| RecordedRuns {
            restarts: record.restarts,
            ended_run: record.ended_run,
        });
        let context = SupervisorContext {
            manager: self.settings.manager.clone(),
            state_dir: self.settings.state_dir.clone(),
            disk: self.settings.disk.clone(),
            clock: self.settings.clock.clone(),
            policy: Arc::new(CommittedPolicy { host: Arc::downgrade(self) }),
            events: self.events.clone(),
        };
        let supervisor = Supervisor::begin(name.to_owned(), recorded, context);
        let state = supervisor.state();
        let probe = probe::begin(probe::Subject {
            node: supervisor.state(),
            hot: self.hot.subscribe(),
            changes: self.changes.clone(),
            wanted: Arc::downgrade(&self.wanted),
        });
        Node { supervisor, state, probe }
    }

    /// Keeps no node any more: their processes run on.
    pub(crate) fn let_go(&self) {
        self.nodes.lock().clear();
        if let Err(error) = supervise::leave_all(&self.settings.state_dir, &*self.settings.disk) {
            tracing::error!("a stop of this host's service would still stop its nodes: {error}");
        }
    }

    /// A node's handles.
    pub(crate) fn node(&self, name: &str) -> Option<Node> {
        self.nodes.lock().get(name).cloned()
    }

    /// All nodes.
    pub fn nodes(&self) -> BTreeMap<String, Node> {
        self.nodes.lock().clone()
    }

    /// The order to start a node as the spec and the lineage say.
    ///
    /// # Errors
    /// If no lineage was prepared: then nothing may be started (R2).
    pub fn shim_order(&self, spec: &ClusterSpec, node: &NodeSpec) -> Result<ShimOrder, StartError> {
        let state = self.control.state();
        let lineage = state.lineage().ok_or(StartError::NotBootstrapped)?;
        let mut launch = spec::launch(spec, node, lineage, &self.settings.manager);
        launch.environment.extend(awaited_restore(&state));
        Ok(ShimOrder {
            node: node.name.clone(),
            run: 0,
            launch,
            data_dir: node.data_dir.clone(),
            wal_dir: node.wal_dir.clone(),
            log: LogFile {
                path: spec.log_path(&node.name),
                max_bytes: spec.log.max_bytes,
                keep: spec.log.keep,
            },
            stop_timeout_ms: base::millis(spec.supervise.stop_timeout),
            skips_initial_check: false,
        })
    }

    /// Makes the record of a node of ours, or finds it as it should be (R3, R13, R17).
    ///
    /// # Errors
    /// Why it must not be started.
    pub(crate) fn prepare_record(&self, order: &ShimOrder) -> Result<(), StartError> {
        let state = self.control.state();
        let lineage = state.lineage().ok_or(StartError::NotBootstrapped)?;
        let new = NewCharter {
            identity: lineage.identity(),
            node: order.node.clone(),
            data_dir: order.data_dir.clone(),
        };
        let HostSettings { disk, records, .. } = &self.settings;
        node_records::prepare(disk, records, &new, order.launch.user.as_deref())
    }

    /// Whether a node of this host answers linearizable reads.
    pub fn serves(&self) -> bool {
        let reads = |(_, node): (_, Node)| {
            let run = node.state.borrow().phase.running().map(|run| run.run);
            let probe = node.probe.borrow();
            run.is_some() && probe.run == run && matches!(probe.read, Fact::Known(Ok(())))
        };
        self.nodes().into_iter().any(reads)
    }

    /// When the newest linearizable read began that a running node of this host has answered.
    pub fn last_read(&self) -> Option<Instant> {
        let read_at = |node: &Node| {
            let run = node.state.borrow().phase.running()?.run;
            let probe = node.probe.borrow();
            probe.read_at.filter(|_| probe.run == Some(run))
        };
        self.nodes().values().filter_map(read_at).max()
    }

    /// Whether this host starts a process, whoever ordered it and when.
    ///
    /// # Errors
    /// Why not, and what to do.
    pub(crate) fn permits(&self, order: &ShimOrder) -> Result<(), StartError> {
        let Some((allow, name)) = self.wanted.rules() else { return Ok(()) };
        if let Some(reason) = self.others.as_ref().and_then(|others| others.keeps_nodes_down()) {
            return Err(StartError::Superseded { reason });
        }
        let in_tree = Binary::InTree.resolve(&self.settings.manager);
        let (place, log) = (order.place(), &order.log.path);
        Ok(allow.permits_start(&order.launch, &place, log, &in_tree, name).map_err(NotAllowed)?)
    }

    /// Whether `agent.toml` lets this agent start a node as somebody else has started it.
    pub(crate) fn permits_found(&self, found: &FoundNode) -> Result<(), NotAllowed> {
        let Some((allow, name)) = self.wanted.rules() else { return Ok(()) };
        let FoundNode { binary, user, environment, data_dir, wal_dir, .. } = found.clone();
        let place = DataPlace { data_dir, wal_dir };
        let launch = Launch { binary, user, environment };
        let in_tree = Binary::InTree.resolve(&self.settings.manager);
        allow.permits_start(&launch, &place, &place.data_dir, &in_tree, name).map_err(NotAllowed)
    }
}

/// Whether the spec gives a node's member up for a new one.
pub fn is_renewed(state: &ControlState, node: &NodeSpec) -> bool {
    let recorded = state.lineage().and_then(|lineage| lineage.incarnation(&node.name));
    recorded.is_some_and(|recorded| node.incarnation > recorded)
}

/// Commits what the supervisors of this host report, until they are gone. Events wait here while the agents have no quorum; what does
/// not fit the queue is in the agent's log only.
///
/// # Errors
/// [`ControlError`]: then the agent must end (R13).
pub async fn commit_events(
    host: Arc<Host>,
    mut events: mpsc::Receiver<NodeEvent>,
) -> Result<(), ControlError> {
    while let Some(event) = events.recv().await {
        let NodeEvent { node, text, restarts, ended_run } = event;
        let entry = Entry::Happened { node, text, restarts, ended_run };
        while let Err(error) = host.control.commit(entry.clone()).await {
            match error {
                ControlError::Rejected(_) => break,
                error if error.is_fatal() => return Err(error),
                _ => tokio::time::sleep(COMMIT_PAUSE).await,
            }
        }
    }
    Ok(())
}

/// The variable by which nodes serve no keys, while their cluster awaits a restore.
fn awaited_restore(state: &ControlState) -> Option<(String, String)> {
    let lineage = state.lineage().filter(|_| state.awaits_restore)?;
    Some((base::flags::AWAITS_RESTORE.to_owned(), lineage.cluster_id().to_string()))
}
