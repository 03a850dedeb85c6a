//! [`Host`]: the supervisor and probe of each node on this machine, and the state that the rest of
//! the crate shares.

mod delegated;
pub(crate) mod machine;
mod other_hosts;
pub(crate) mod preparation;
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
use control::{Control, ControlError, ControlState, Entry, NodeRecord};
use disk::Disk;
use parking_lot::Mutex;
use plan::Fact;
use records::NewHeader;
use spec::{Binary, ClusterSpec, DataPaths, FoundNode, Launch, NodeSpec, agent_file::AgentFile};
use supervise::{
    LogFile, NodeEvent, NodeState, RecordedRuns, ShimConfig, Supervisor, SupervisorContext,
};
use tokio::{
    runtime::Handle,
    sync::{mpsc, watch},
    time::Instant,
};

pub use self::other_hosts::{ImageChunks, OtherHosts};
use self::restart_policy::CommittedPolicy;
use crate::{
    committed_spec::CommittedSpec,
    error::{InvalidSpec, NotAllowed},
    host::running_tasks::RunningTasks,
    observe::v2_data::V2Scans,
    probe::{self, Probe, failed_start::Inspections, programs::Programs},
    start_error::StartError,
    storage::{node_records, stock_member::StockMember},
};

/// Longest wait for the first check of a supervisor that a concurrent caller started.
const FIRST_CHECK_MAX: Duration = Duration::from_secs(1);
/// Delay before an event is proposed again after a failed commit.
const COMMIT_PAUSE: Duration = Duration::from_millis(500);

/// The paths and system interfaces that a host works with.
#[derive(Debug, Clone)]
pub struct HostSettings {
    /// Path of `etcd-manager`.
    pub manager: PathBuf,
    /// Absolute path of the agent's state directory.
    pub state_dir: PathBuf,
    /// Absolute path of the directory of member records.
    pub records: PathBuf,
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
}

/// The state of `[recovery] boot-check`, which keeps nodes stopped after a reboot.
#[derive(Debug, Default)]
pub struct BootCheck {
    pub(crate) has_passed: AtomicBool,
    pub(crate) obstacle: Mutex<String>,
}

impl BootCheck {
    /// Allows this host's nodes to start.
    pub fn pass(&self) {
        self.has_passed.store(true, Ordering::Release);
    }

    /// Records why the check has not passed yet, and returns the previous reason.
    pub fn note_obstacle(&self, why: String) -> String {
        std::mem::replace(&mut *self.obstacle.lock(), why)
    }
}

/// The nodes of this machine.
#[derive(Debug)]
pub struct Host {
    pub settings: HostSettings,
    pub(crate) control: Control,
    /// The committed spec.
    pub desired: Arc<CommittedSpec>,
    /// `None` for an embedded agent.
    pub(crate) others: Option<Arc<dyn OtherHosts>>,
    pub(crate) running_tasks: RunningTasks,
    nodes: Mutex<BTreeMap<String, Node>>,
    /// Incremented whenever an input of planning changes.
    pub changes: Arc<watch::Sender<u64>>,
    /// Whether a change is in progress, which makes the probes poll faster.
    pub hot: watch::Sender<bool>,
    events: mpsc::Sender<NodeEvent>,
    /// The runtime of the supervisors. Nothing else runs on it.
    supervision: Handle,
    pub(crate) inspections: Arc<Inspections>,
    pub(crate) programs: Programs,
    pub(crate) v2_scans: V2Scans,
    pub boot_check: BootCheck,
    /// The latest preparation of a restore.
    pub(crate) preparation: watch::Sender<Option<Arc<preparation::Preparation>>>,
    pub(crate) activities: preparation::Activities,
    /// Serializes changes to the guards and records of stock etcd members.
    pub(crate) stock_lock: Mutex<()>,
    /// Why guards or records of stock etcd members cannot be maintained.
    pub(crate) stock_warnings: Mutex<Vec<String>>,
    /// If set, it replaces the processes and data directories.
    pub(crate) machine: std::sync::OnceLock<Arc<dyn machine::Machine>>,
}

/// The handles of one node.
#[derive(Debug, Clone)]
pub struct Node {
    pub supervisor: Supervisor,
    pub state: watch::Receiver<NodeState>,
    pub probe: watch::Receiver<Probe>,
}

impl Host {
    /// Creates a host that supervises nothing until [`Host::keep_nodes`] is called. `group` holds
    /// `agent.toml` and the other hosts; it is `None` for an embedded agent.
    pub fn new(
        settings: HostSettings,
        control: Control,
        group: Option<(Arc<AgentFile>, Arc<dyn OtherHosts>)>,
        events: mpsc::Sender<NodeEvent>,
        supervision: Handle,
    ) -> Arc<Self> {
        let (changes, _) = watch::channel(0);
        let (hot, _) = watch::channel(false);
        let (file, others) = group.unzip();
        let changes = Arc::new(changes);
        let inspections =
            Inspections::new(&settings.manager, settings.disk.clone(), changes.clone());
        Arc::new(Self {
            settings,
            desired: Arc::new(CommittedSpec::new(control.clone(), file)),
            control,
            others,
            running_tasks: RunningTasks::default(),
            nodes: Mutex::new(BTreeMap::new()),
            changes,
            hot,
            events,
            supervision,
            inspections: Arc::new(inspections),
            programs: Programs::default(),
            v2_scans: V2Scans::default(),
            preparation: watch::Sender::new(None),
            activities: preparation::Activities::default(),
            boot_check: BootCheck::default(),
            stock_lock: Mutex::default(),
            stock_warnings: Mutex::default(),
            machine: std::sync::OnceLock::new(),
        })
    }

    /// The committed spec; `None` before the first apply.
    ///
    /// # Errors
    /// This release rejects a spec that another release committed.
    pub fn spec(&self) -> Result<Option<Arc<ClusterSpec>>, InvalidSpec> {
        self.desired.spec()
    }

    /// Checks that `agent.toml` allows archiving `dir`. Not cached, because symlinks can change.
    pub(crate) fn permits_archive(&self, dir: &Path) -> Result<(), NotAllowed> {
        let Some((allow, name)) = self.desired.rules() else { return Ok(()) };
        allow.permits_archive(dir, name).map_err(NotAllowed)
    }

    /// This agent's host name in the spec; `None` for an embedded agent, which runs all nodes.
    pub fn name(&self) -> Option<&str> {
        self.desired.rules().map(|(_, host)| host)
    }

    /// The host responsible for a node: the one in the spec, or else the one where it was last
    /// started. While its member is being replaced, the recorded host takes precedence. Empty for
    /// an embedded agent.
    pub fn host_of(&self, node: &str, spec: Option<&ClusterSpec>) -> String {
        if self.name().is_none() {
            return String::new();
        }
        let state = self.control.state();
        let recorded = state.node(node).and_then(|record| record.host.clone());
        let desired = spec.and_then(|spec| spec.node(node));
        let leaves = desired.is_some_and(|desired| is_renewed(&state, desired));
        let desired = desired.map(|desired| desired.host.clone());
        if leaves { recorded.or(desired) } else { desired.or(recorded) }.unwrap_or_default()
    }

    /// Where a node's data is: where it was last started, or else where the spec puts it.
    pub(crate) fn paths_of(&self, name: &str) -> Option<DataPaths> {
        let state = self.control.state();
        let spec = self.spec().ok().flatten();
        let desired = || spec.as_ref()?.node(name).map(DataPaths::of);
        state.node(name).and_then(NodeRecord::paths).or_else(desired)
    }

    /// Whether this agent is responsible for the node, according to the local state.
    pub fn keeps(&self, node: &str) -> bool {
        let spec = self.spec().ok().flatten();
        self.name().is_none_or(|own| self.host_of(node, spec.as_deref()) == own)
    }

    /// The address of a host's agent: the one that it registered, or else the one derived from the
    /// spec.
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

    /// Allows the node's next task to start.
    pub(crate) fn end_task(&self, node: &str) {
        self.running_tasks.free(node);
        self.touch();
    }

    /// Signals that an input of planning has changed.
    pub fn touch(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// Ensures that every node of this host has a supervisor, and returns once each has checked its
    /// process.
    ///
    /// Does nothing while the boot check is pending. First waits until the other hosts have been
    /// asked whether they have moved on.
    pub async fn keep_nodes(self: &Arc<Self>, spec: Option<&ClusterSpec>) {
        if self.held_back().is_some() {
            return;
        }
        if let Some(others) = &self.others {
            others.requested().await;
        }
        self.supervise_nodes(spec).await;
    }

    /// Like [`Self::keep_nodes`], but regardless of the boot check and the other hosts. For callers
    /// that will only stop nodes.
    pub async fn supervise_nodes(self: &Arc<Self>, spec: Option<&ClusterSpec>) {
        if self.machine.get().is_some() {
            return;
        }
        let state = self.control.state();
        let mut names: BTreeSet<String> = state.nodes.keys().cloned().collect();
        names.extend(spec.iter().flat_map(|spec| &spec.nodes).map(|node| node.name.clone()));
        if let Some(own) = self.name() {
            names.retain(|name| self.host_of(name, spec) == own);
        }
        let mut started = Vec::new();
        let mut others = Vec::new();
        for name in names {
            if let Some(node) = self.node(&name).filter(|node| !node.supervisor.has_ended()) {
                others.push(node.state);
                continue;
            }
            let node = self.begin(&name, &state);
            started.push(node.state.clone());
            self.nodes.lock().insert(name, node);
        }
        // This fails only if the supervisor has exited, and then there is nothing to wait for.
        for mut node in started {
            drop(node.wait_for(|state| state.is_looked_at).await);
        }
        // A concurrent caller may have only just started these.
        let inspected = async {
            for node in &mut others {
                drop(node.wait_for(|state| state.is_looked_at).await);
            }
        };
        drop(tokio::time::timeout(FIRST_CHECK_MAX, inspected).await);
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
            start_lock: self.inspections.start_lock(name),
        };
        let supervisor = {
            let _runtime = self.supervision.enter();
            Supervisor::begin(name.to_owned(), recorded, context)
        };
        let state = supervisor.state();
        let probe = probe::begin(probe::Subject {
            node: supervisor.state(),
            hot: self.hot.subscribe(),
            changes: self.changes.clone(),
            desired: Arc::downgrade(&self.desired),
        });
        Node { supervisor, state, probe }
    }

    /// Releases all nodes: supervision ends, and their processes keep running.
    pub(crate) fn let_go(&self) {
        self.nodes.lock().clear();
        if let Err(error) = supervise::leave_all(&self.settings.state_dir, &*self.settings.disk) {
            tracing::error!(
                "cannot mark the nodes as released, so stopping this host's service would still stop them: {error}"
            );
        }
    }

    pub(crate) fn node(&self, name: &str) -> Option<Node> {
        self.nodes.lock().get(name).cloned()
    }

    pub fn nodes(&self) -> BTreeMap<String, Node> {
        self.nodes.lock().clone()
    }

    /// Builds the order that starts a node according to the spec and the current cluster
    /// generation.
    ///
    /// # Errors
    /// No bootstrap is recorded, so nothing may start (R2).
    pub fn shim_config(
        &self,
        spec: &ClusterSpec,
        node: &NodeSpec,
    ) -> Result<ShimConfig, StartError> {
        let state = self.control.state();
        let lineage = state.lineage().ok_or(StartError::NotBootstrapped)?;
        let mut launch = spec::launch(spec, node, lineage, &self.settings.manager);
        launch.environment.extend(awaited_restore(&state));
        if state.awaits_restore && node.binary != Binary::InTree {
            launch.hide_from_clients();
        } else if state.accounts.awaits_auth {
            launch.confine(spec, &node.name);
        }
        Ok(ShimConfig {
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

    /// Creates the member record of an `etcd-node`, or verifies the existing one (R3, R13, R17).
    pub(crate) fn prepare_record(&self, config: &ShimConfig) -> Result<(), StartError> {
        let state = self.control.state();
        let lineage = state.lineage().ok_or(StartError::NotBootstrapped)?;
        let new = NewHeader {
            identity: lineage.identity(),
            node: config.node.clone(),
            data_dir: config.data_dir.clone(),
        };
        let HostSettings { disk, records, .. } = &self.settings;
        node_records::prepare(disk, records, &new, config.launch.user.as_deref())
    }

    pub(crate) fn stock_member<'a>(
        &'a self,
        state: &'a ControlState,
        node: &str,
        paths: DataPaths,
    ) -> Option<StockMember<'a>> {
        StockMember::new(&self.settings.disk, &self.settings.records, state, node, paths)
    }

    /// Enforces the fence and the high-water mark for a stock etcd, and removes any guard (R3, R17).
    /// Call this last before a start.
    pub(crate) fn admit(&self, config: &ShimConfig) -> Result<(), StartError> {
        let _lock = self.stock_lock.lock();
        let state = self.control.state();
        let member = self.stock_member(&state, &config.node, config.paths());
        member.ok_or(StartError::NotBootstrapped)?.admit()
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

    /// The start time of the latest linearizable read that a running node of this host answered.
    pub fn last_read(&self) -> Option<Instant> {
        let read_at = |node: &Node| {
            let run = node.state.borrow().phase.running()?.run;
            let probe = node.probe.borrow();
            probe.read_at.filter(|_| probe.run == Some(run))
        };
        self.nodes().values().filter_map(read_at).max()
    }

    /// Checks that this host may start the process, regardless of who requested it and when.
    ///
    /// # Errors
    /// The other hosts have moved on, or `agent.toml` forbids it.
    pub(crate) fn permits(&self, config: &ShimConfig) -> Result<(), StartError> {
        let Some((allow, name)) = self.desired.rules() else { return Ok(()) };
        if let Some(reason) = self.others.as_ref().and_then(|others| others.keeps_nodes_down()) {
            return Err(StartError::Superseded { reason });
        }
        let in_tree = Binary::InTree.resolve(&self.settings.manager);
        let (paths, log) = (config.paths(), &config.log.path);
        Ok(allow.permits_start(&config.launch, &paths, log, &in_tree, name).map_err(NotAllowed)?)
    }

    /// Checks that `agent.toml` would allow starting a discovered node with its current
    /// configuration.
    pub(crate) fn permits_found(&self, found: &FoundNode) -> Result<(), NotAllowed> {
        let Some((allow, name)) = self.desired.rules() else { return Ok(()) };
        let FoundNode { binary, user, environment, data_dir, wal_dir, .. } = found.clone();
        let paths = DataPaths { data_dir, wal_dir };
        let launch = Launch { binary, user, environment };
        let in_tree = Binary::InTree.resolve(&self.settings.manager);
        allow.permits_start(&launch, &paths, &paths.data_dir, &in_tree, name).map_err(NotAllowed)
    }
}

/// Whether the spec asks for the node's member to be replaced, by raising its `incarnation`.
pub fn is_renewed(state: &ControlState, node: &NodeSpec) -> bool {
    let recorded = state.lineage().and_then(|lineage| lineage.incarnation(&node.name));
    recorded.is_some_and(|recorded| node.incarnation > recorded)
}

/// Commits the supervisors' events until the channel closes. Events queue up while the agents have
/// no quorum; those that overflow the channel appear only in the agent's log.
///
/// # Errors
/// A fatal [`ControlError`], after which the agent must exit (R13).
pub async fn commit_events(
    host: Arc<Host>,
    mut events: mpsc::Receiver<NodeEvent>,
) -> Result<(), ControlError> {
    while let Some(event) = events.recv().await {
        let NodeEvent { node, text, restarts, ended_run } = event;
        let entry = Entry::Event { node, text, restarts, ended_run };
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

/// The environment variable that keeps nodes from serving keys while the cluster awaits a restore.
fn awaited_restore(state: &ControlState) -> Option<(String, String)> {
    let lineage = state.lineage().filter(|_| state.awaits_restore)?;
    Some((base::flags::AWAITS_RESTORE.to_owned(), lineage.cluster_id().to_string()))
}
