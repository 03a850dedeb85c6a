//! Collects the facts from which plans are made. Each is known, or unknown with a reason.

pub(crate) mod compatibility;
pub(crate) mod divergence;
mod exits;
pub(crate) mod history;
mod member_list;
pub(crate) mod mounts;
pub(crate) mod node;
mod paths;
mod peer_tls;
pub(crate) mod report;
pub(crate) mod scope;
pub(crate) mod states;
pub(crate) mod v2_data;
pub(crate) mod vitals;

use std::{collections::BTreeMap, path::Path, sync::Arc, time::SystemTime};

use base::MemberId;
use client::Credential;
use control::{ControlState, NodeRecord};
use disk::Disk;
use plan::{DataDir, Fact, Health, NodeObservation, Process, program_not_asked};
use spec::{ClusterSpec, DataPaths, Lineage, NodeSpec};
use supervise::{NodeDir, NodeState, left_behind};

use crate::{
    certificates, committed_spec,
    host::{Host, HostSettings, Node},
    observe::{
        member_list::members,
        node::{health_fact, of_this_process, process_fact, status_fact, without_impostor},
        paths::{cannot_listen, free_space, node_paths, storage, target},
        report::HostFacts,
        scope::ObservationTarget,
    },
    probe::{self, Probe, programs::Programs},
    storage::{
        data_dir,
        node_records::{self, RecordVerdict},
        stock_member::StockMember,
    },
};

/// The inputs of one observation.
struct Sources<'a> {
    /// Path of `etcd-manager`.
    manager: &'a Path,
    disk: &'a dyn Disk,
    state: &'a ControlState,
    /// The process state and probe result of each supervised node.
    nodes: BTreeMap<String, (NodeState, Probe)>,
    /// This agent's host; `None` for an embedded agent.
    own: Option<&'a str>,
    /// Nodes with a task in progress, and its id.
    busy: BTreeMap<String, u64>,
    /// Why the boot check keeps the nodes stopped.
    held_back: Option<String>,
    /// The member records' verdicts on the directories of stopped nodes.
    records: BTreeMap<String, RecordVerdict>,
    /// The manager's etcd user.
    credential: Option<Arc<Credential>>,
    /// Why the spec's password file is unusable on this host.
    bad_password: Option<String>,
    /// Inspection results for nodes that failed to start.
    inspected: BTreeMap<String, Fact<DataDir>>,
    /// The wall clock, for certificates.
    now: SystemTime,
    /// Whether the target is [`ObservationTarget::Routine`].
    is_routine: bool,
}

impl Sources<'_> {
    /// Whether the spec places the node on another host.
    fn is_leaving(&self, name: &str, spec: &ClusterSpec) -> bool {
        spec.node(name).zip(self.own).is_some_and(|(node, own)| node.host != own)
    }

    fn paths_of(&self, name: &str, spec: &ClusterSpec) -> Option<DataPaths> {
        let process = self.nodes.get(name).map(|(process, _)| process);
        node_paths(self.disk, name, process, spec, self.state)
    }
}

/// Observes all nodes of this host.
pub async fn observe_host(host: &Host, spec: &ClusterSpec, target: ObservationTarget) -> HostFacts {
    if let Some(machine) = host.machine.get() {
        return machine.observe().await;
    }
    let mut facts = observe_nodes(host, spec, target).await;
    if let Some(members) = facts.members.known().filter(|_| !target.is_draft()) {
        Box::pin(peer_tls::check(&mut facts.nodes, members, spec)).await;
    }
    if spec.update.skip_patch_check && facts.members.known().is_some() {
        Box::pin(member_list::add_own_lists(&mut facts.nodes, host.desired.credential())).await;
    }
    facts
}

async fn observe_nodes(host: &Host, spec: &ClusterSpec, target: ObservationTarget) -> HostFacts {
    let both = |node: Node| (node.state.borrow().clone(), node.probe.borrow().clone());
    let (nodes, state) = (host.nodes().into_iter(), host.control.state());
    let nodes = BTreeMap::from_iter(nodes.map(|(name, node)| (name, both(node))));
    let inspected = nodes.iter().filter_map(|(name, (process, _))| {
        let paths = node_paths(&*host.settings.disk, name, Some(process), spec, &state)?;
        // An inspection spawns a process, so never run one on a path from a draft.
        let is_desired = || Some(&paths) == committed_paths(host, name, process).as_ref();
        if target.is_draft() && !is_desired() {
            return None;
        }
        Some((name.clone(), host.inspections.of(name, process, paths)?))
    });
    let is_same_user = || host.spec().ok().flatten().is_some_and(|it| it.auth == spec.auth);
    // A draft can name any file, so read-only callers must not learn whether one exists.
    let may_read = target.asks_programs() || is_same_user();
    let sources = Sources {
        manager: &host.settings.manager,
        disk: &*host.settings.disk,
        state: &state,
        inspected: inspected.collect(),
        records: record_verdicts(&host.settings, host.name(), spec, &state, &nodes),
        nodes,
        own: host.name(),
        busy: host.running_tasks.busy(),
        held_back: host.held_back(),
        credential: host.desired.credential(),
        bad_password: spec
            .auth
            .as_ref()
            .filter(|_| may_read)
            .and_then(|auth| committed_spec::credential(auth, host.desired.rules()).fault()),
        now: host.settings.clock.wall(),
        is_routine: target == ObservationTarget::Routine,
    };
    let mut facts = facts_from(&sources, spec).await;
    check_mounts(&host.settings, &sources, spec, &mut facts.nodes);
    facts.warnings = damaged_key_spaces(&sources, spec);
    facts.warnings.extend(host.stock_warnings.lock().clone());
    facts.identities = crate::discovery::orphans::identities(host, spec, target.is_full_draft());
    let allow = host.desired.rules().map(|(allow, _)| allow);
    if target.is_draft() {
        hide(&mut facts, spec, host);
        if host.spec().ok().flatten().is_none_or(|desired| desired.auth != spec.auth) {
            probe::forget_rights(&mut facts.nodes);
        }
    }
    let asks = target.asks_programs();
    if !asks {
        // A draft can name any file, so read-only callers must not learn what one contains.
        for bad in facts.nodes.iter_mut().filter_map(|node| node.bad_certificates.as_mut()) {
            *bad = "the node's certificates cannot be used".to_owned();
        }
    }
    host.programs.add(&host.settings.manager, &mut facts.nodes, spec, allow, asks).await;
    // Only when needed: with authentication on, each request adds a line to the member's log.
    let is_draft = target.is_draft() && asks;
    if is_draft || *host.hot.borrow() && facts.nodes.iter().any(is_upgrade) {
        probe::ask_for_auth(&mut facts.nodes, spec).await;
    }
    note_versions(&host.settings, &mut facts.nodes);
    compatibility::add_conversions(&host.settings, &host.programs, &mut facts.nodes, spec, asks)
        .await;
    // The names of v2 keys are not for read-only callers.
    let paths_of = |name: &str| sources.paths_of(name, spec).filter(|_| asks);
    compatibility::add_v2_data(&host.v2_scans, &host.settings, &mut facts.nodes, spec, paths_of)
        .await;
    let is_leaving = |name: &str| sources.is_leaving(name, spec);
    facts.reports =
        report::reports_of(&sources.nodes, &facts.nodes, is_leaving, target, sources.now);
    if !target.is_draft() && state.lineage().is_none() {
        report::note_unmanaged(&mut facts, spec);
    }
    facts
}

fn is_upgrade(node: &NodeObservation) -> bool {
    let versions = node.status.known().zip(node.program.known());
    versions.is_some_and(|(status, desired)| status.version != *desired)
}

/// Observes this host's nodes from their records, when no agent is running.
pub async fn observe_left_behind(
    settings: &HostSettings,
    spec: &ClusterSpec,
    state: &ControlState,
) -> HostFacts {
    let HostSettings { manager, state_dir, disk, clock, .. } = settings;
    let credential = spec.auth.as_ref().map(|auth| committed_spec::credential(auth, None));
    let mut nodes = BTreeMap::new();
    for name in spec.nodes.iter().map(|node| &node.name).chain(state.nodes.keys()) {
        let process = left_behind(&NodeDir::of(state_dir, name), &**disk);
        let probe = probe::once(process.phase.running(), credential.clone()).await;
        nodes.insert(name.clone(), (process, probe));
    }
    let sources = Sources {
        manager,
        disk: &**disk,
        state,
        records: record_verdicts(settings, None, spec, state, &nodes),
        nodes,
        own: None,
        inspected: BTreeMap::new(),
        busy: BTreeMap::new(),
        held_back: None,
        bad_password: credential.as_ref().and_then(|it| it.fault()),
        credential,
        now: clock.wall(),
        is_routine: false,
    };
    let mut facts = facts_from(&sources, spec).await;
    check_mounts(settings, &sources, spec, &mut facts.nodes);
    let programs = Programs::default();
    programs.add(manager, &mut facts.nodes, spec, None, true).await;
    compatibility::add_conversions(settings, &programs, &mut facts.nodes, spec, true).await;
    note_versions(settings, &mut facts.nodes);
    let (scans, paths_of) =
        (v2_data::V2Scans::for_one_observation(), |name: &str| sources.paths_of(name, spec));
    compatibility::add_v2_data(&scans, settings, &mut facts.nodes, spec, paths_of).await;
    probe::ask_for_auth(&mut facts.nodes, spec).await;
    facts
}

fn check_mounts(
    settings: &HostSettings,
    sources: &Sources<'_>,
    spec: &ClusterSpec,
    nodes: &mut [NodeObservation],
) {
    for observed in nodes {
        let node = spec.node(&observed.name);
        if let Some(fact) =
            node.and_then(|it| mounts::unmounted(settings, sources.state, it, observed))
        {
            observed.data_dir = fact;
        } else if let Some(paths) = sources.paths_of(&observed.name, spec)
            && let Err(error) = mounts::record(settings, observed, paths, sources.is_routine)
        {
            tracing::debug!("cannot store the mount points of {}: {error}", observed.name);
        }
    }
}

/// Warns about members that replaced a corrupt database: their disk may be failing.
fn damaged_key_spaces(sources: &Sources<'_>, spec: &ClusterSpec) -> Vec<String> {
    let nodes = sources.nodes.iter().filter(|_| !sources.is_routine);
    let warnings = nodes.filter_map(|(name, (process, _))| {
        let paths = node_paths(sources.disk, name, Some(process), spec, sources.state)?;
        let found = data_dir::put_aside(sources.disk, &paths.data_dir);
        let files: Vec<String> = found.iter().map(|file| file.display().to_string()).collect();
        (!files.is_empty()).then(|| {
            format!(
                "the database of {name} was corrupt and has been replaced with a copy from another member. Check its disk. The corrupt files are kept until you delete them: {}",
                files.join(", ")
            )
        })
    });
    warnings.collect()
}

/// A node's directories under the committed spec.
fn committed_paths(host: &Host, name: &str, process: &NodeState) -> Option<DataPaths> {
    let spec = host.spec().ok().flatten()?;
    node_paths(&*host.settings.disk, name, Some(process), &spec, &host.control.state())
}

/// Removes facts about directories that `agent.toml` does not allow.
fn hide(facts: &mut HostFacts, spec: &ClusterSpec, host: &Host) {
    let Some((allow, _)) = host.desired.rules() else { return };
    let applied = host.spec().ok().flatten();
    for observed in &mut facts.nodes {
        let node = spec.node(&observed.name);
        if let Some(Err(reason)) =
            node.map(|node| allow.permits_change(applied.as_deref(), spec, node))
        {
            observed.data_dir = Fact::Unknown(reason);
            (observed.storage, observed.bad_certificates, observed.compatibility) =
                (None, None, None);
        }
    }
}

async fn facts_from(sources: &Sources<'_>, spec: &ClusterSpec) -> HostFacts {
    let (nodes, mut observed) = (&sources.nodes, Vec::new());
    for (name, (process, probe)) in nodes {
        let paths = node_paths(sources.disk, name, Some(process), spec, sources.state);
        let data_dir = supervised_dir_fact(sources.disk, paths.clone(), process, probe);
        let answering = divergence::health_of_answering(name, probe, sources.state);
        let is_brief = sources.is_routine && serves(process, probe);
        let checked = spec.node(name).filter(|_| !is_brief);
        let storage_of = if is_brief { free_space } else { storage };
        let observation = NodeObservation {
            name: name.clone(),
            process: match sources.busy.get(name) {
                Some(id) => Fact::Unknown(format!("a step or its hook is in progress (task {id})")),
                None => of_this_process(
                    name,
                    process_fact(process, probe, spec, sources.manager),
                    sources.state,
                ),
            },
            compatibility: Some(compatibility::facts(sources.disk, paths.as_ref(), Some(probe))),
            target: target(sources.disk, spec.node(name), paths.as_ref()),
            storage: storage_of(sources.disk, spec.node(name), paths.as_ref()),
            cannot_listen: checked.and_then(cannot_listen),
            bad_certificates: checked.and_then(|node| bad_certificates(spec, node, sources.now)),
            data_dir: evaluated(sources, name, data_dir),
            missing_rights: probe.rights.fact(sources.credential.as_ref()),
            bad_password: sources.bad_password.clone(),
            has_auth: probe.rights.is_refused()
                || sources.credential.as_ref().is_some_and(|it| it.is_in_use()),
            health: health_fact(process, probe, sources.now, answering),
            status: status_fact(probe),
            last_version: None,
            program: program_not_asked(),
            is_program_ours: false,
            reads_later_flags: None,
            has_version_setting: false,
        };
        observed.push(without_impostor(observation, recorded_member(sources.state, name)));
    }
    let is_own = |node: &&NodeSpec| sources.own.is_none_or(|host| node.host == host);
    let new = spec.nodes.iter().filter(is_own).filter(|node| !nodes.contains_key(&node.name));
    observed.extend(new.map(|node| never_started(sources, spec, node)));
    // Whether too few voters run is known locally, or from the other hosts' exit events.
    let is_known = sources.own.is_none() || exits::lacks_quorum(sources.state);
    let recorded = if is_known { sources.state.lineage().map_or(0, Lineage::voters) } else { 1 };
    HostFacts {
        manager: sources.manager.to_owned(),
        members: members(nodes, recorded, sources.credential.clone()).await,
        nodes: observed,
        identities: BTreeMap::new(),
        without_key_space: without_key_space(sources),
        reports: Vec::new(),
        vitals: vitals::of_nodes(nodes, sources.state, sources.now),
        takes_backup: false,
        copied_backup: None,
        lacks_cluster: sources.state.lineage().is_none(),
        uploads: Vec::new(),
        kits: BTreeMap::new(),
        recorded: None,
        recorded_ms: None,
        recorder_warnings: Vec::new(),
        backup_key_error: None,
        issuer_warning: None,
        credentials: plan::HostCredentials::default(),
        warnings: Vec::new(),
        problems: Vec::new(),
        stalled_tasks: Vec::new(),
        certificate: None,
        comparison: None,
    }
}

fn serves(process: &NodeState, probe: &Probe) -> bool {
    process.phase.running().is_some() && probe.read == Fact::Known(Ok(()))
}

fn without_key_space(sources: &Sources<'_>) -> Vec<String> {
    let nodes = sources.nodes.iter();
    let lost =
        nodes.filter(|(_, (node, probe))| probe::key_space::is_lost(sources.disk, node, probe));
    lost.map(|(name, _)| name.clone()).collect()
}

/// Reads and updates each node's stored version, which validates upgrades while it is stopped.
fn note_versions(settings: &HostSettings, nodes: &mut [NodeObservation]) {
    for node in nodes {
        let dir = NodeDir::of(&settings.state_dir, &node.name);
        node.last_version = dir.version(&*settings.disk);
        let Some(status) = node.status.known() else { continue };
        if node.last_version.as_ref() != Some(&status.version)
            && let Err(error) = dir.write_version(&*settings.disk, &status.version)
        {
            tracing::debug!("cannot store the version of {}: {error:#}", node.name);
        }
    }
}

/// The observation of a node that has no supervisor yet.
fn never_started(sources: &Sources<'_>, spec: &ClusterSpec, node: &NodeSpec) -> NodeObservation {
    let never = "this agent has not started the node".to_owned();
    let never = sources.held_back.clone().unwrap_or(never);
    let paths = node_paths(sources.disk, &node.name, None, spec, sources.state);
    NodeObservation {
        name: node.name.clone(),
        process: match &sources.held_back {
            Some(why) => Fact::Unknown(why.clone()),
            None => Fact::Known(Process::Stopped { ended: None }),
        },
        compatibility: Some(compatibility::facts(sources.disk, paths.as_ref(), None)),
        target: target(sources.disk, Some(node), paths.as_ref()),
        storage: storage(sources.disk, Some(node), paths.as_ref()),
        cannot_listen: cannot_listen(node),
        bad_certificates: bad_certificates(spec, node, sources.now),
        data_dir: evaluated(sources, &node.name, data_dir_fact(sources.disk, paths)),
        missing_rights: None,
        bad_password: sources.bad_password.clone(),
        has_auth: false,
        health: Fact::Known(Health::Unhealthy(never.clone())),
        status: Fact::Unknown(never),
        last_version: None,
        program: program_not_asked(),
        is_program_ours: false,
        reads_later_flags: None,
        has_version_setting: false,
    }
}

fn bad_certificates(spec: &ClusterSpec, node: &NodeSpec, now: SystemTime) -> Option<String> {
    certificates::check_certificates(spec, node, now).err().map(|error| error.to_string())
}

fn recorded_member(state: &ControlState, name: &str) -> Option<MemberId> {
    state.node(name).and_then(NodeRecord::member).map(|(_, member)| member)
}

fn data_dir_fact(disk: &dyn Disk, paths: Option<DataPaths>) -> Fact<DataDir> {
    paths.map_or(Fact::Known(DataDir::Empty), |paths| {
        data_dir::read_data_dir(disk, &paths.data_dir, paths.wal_dir.as_deref())
    })
}

/// Like [`data_dir_fact`], but a separate WAL directory does not hide the deletion of the data
/// directory under a serving node.
fn supervised_dir_fact(
    disk: &dyn Disk,
    paths: Option<DataPaths>,
    process: &NodeState,
    probe: &Probe,
) -> Fact<DataDir> {
    let has_served =
        probe.was_ready && process.phase.running().is_some_and(|run| probe.run == Some(run.run));
    let is_gone = |paths: &DataPaths| {
        paths.wal_dir.is_some() && matches!(disk.exists(&paths.data_dir.join("member")), Ok(false))
    };
    if has_served && paths.as_ref().is_some_and(is_gone) {
        return Fact::Known(DataDir::Empty);
    }
    data_dir_fact(disk, paths)
}

/// The member records' verdicts on the directories of stopped nodes.
fn record_verdicts(
    HostSettings { disk, records: root, .. }: &HostSettings,
    own: Option<&str>,
    spec: &ClusterSpec,
    state: &ControlState,
    nodes: &BTreeMap<String, (NodeState, Probe)>,
) -> BTreeMap<String, RecordVerdict> {
    let here = spec.nodes.iter().filter(|node| own.is_none_or(|host| node.host == host));
    let names = nodes.keys().chain(here.map(|node| &node.name));
    let verdicts = names.filter_map(|name| {
        let process = nodes.get(name).map(|(process, _)| process);
        if process.is_some_and(|process| process.phase.running().is_some()) {
            return None;
        }
        let paths = node_paths(&**disk, name, process, spec, state)?;
        let verdict =
            node_records::record_verdict(disk, root, state.lineage(), name, &paths.data_dir)
                .or_else(|| StockMember::new(disk, root, state, name, paths)?.verdict())?;
        Some((name.clone(), verdict))
    });
    verdicts.collect()
}

/// Refines a data directory's state with the member record's verdict and, only if it holds the
/// recorded member, with its inspection. Another member's data must never be replaced.
fn evaluated(sources: &Sources<'_>, name: &str, found: Fact<DataDir>) -> Fact<DataDir> {
    let recorded = sources.state.node(name).and_then(NodeRecord::member);
    let is_own = |found: &Fact<DataDir>| match found {
        Fact::Known(DataDir::Formed { cluster, member }) => recorded == Some((*cluster, *member)),
        _ => false,
    };
    let own = is_own(&found);
    let found = match sources.records.get(name) {
        Some(verdict) => verdict.apply_to(found, own),
        None => found,
    };
    let inspected = sources.inspected.get(name).filter(|_| is_own(&found));
    inspected.cloned().unwrap_or(found)
}
