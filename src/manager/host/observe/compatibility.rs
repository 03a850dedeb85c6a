//! Collects the facts that decide whether a node can change its binary: the format of its data,
//! whether that can be converted, its storage version and its API v2 data.

use std::path::{Path, PathBuf};

use base::versions::{NodeVersion, Program};
use disk::Disk;
use futures::future::join_all;
use plan::{Compatibility, DataDir, Fact, NodeObservation, Process, V2Data};
use spec::{Binary, ClusterSpec, DataPaths};
use supervise::{NodeDir, Record};

use crate::{
    host::HostSettings,
    observe::v2_data::{self, Moment, ScanError, V2Scans},
    probe::{Probe, programs::Programs},
    storage::{data_dir, v2_keys::v2_keys_in},
};

/// The facts that need no more than a probe result and two file lookups.
pub(super) fn facts(
    disk: &dyn Disk,
    paths: Option<&DataPaths>,
    probe: Option<&Probe>,
) -> Compatibility {
    let status = probe.and_then(|probe| probe.status.known());
    Compatibility {
        members: None,
        format: paths.and_then(|paths| data_dir::format_of(disk, &paths.data_dir)),
        storage_version: status.and_then(|status| status.storage_version.clone()),
        downgrade_to: status.and_then(|status| status.downgrade_to.clone()),
        v2: None,
        converts: false,
    }
}

/// The `etcd-node` that converts a node's data for `binary`: that binary, or else the one
/// that wrote the data, or else the bundled one. If `asks` is false, no binary is run.
pub(crate) async fn converter(
    settings: &HostSettings,
    programs: &Programs,
    node: &str,
    (binary, user): (&Path, Option<&str>),
    asks: bool,
) -> PathBuf {
    let is_ours = |program: Option<Program>| program.is_some_and(|it| it.is_ours);
    if is_ours(programs.program(user, asks, binary).await) {
        return binary.to_owned();
    }
    if let Record::Known(last) = NodeDir::of(&settings.state_dir, node).run(&*settings.disk)
        && is_ours(programs.program(last.launch.user.as_deref(), asks, &last.launch.binary).await)
    {
        return last.launch.binary;
    }
    Binary::InTree.resolve(&settings.manager)
}

/// Notes for each node that changes its format whether its data can be converted. The binaries of such
/// a node are allowed on this host, because the spec's one has been asked for its version.
pub(super) async fn add_conversions(
    settings: &HostSettings,
    programs: &Programs,
    nodes: &mut [NodeObservation],
    spec: &ClusterSpec,
    asks: bool,
) {
    for observed in nodes {
        let Some(node) = spec.node(&observed.name).filter(|_| observed.changes_format()) else {
            continue;
        };
        let (next, user) = (node.binary.resolve(&settings.manager), spec.user.as_deref());
        let binary = converter(settings, programs, &node.name, (&next, user), asks).await;
        let program = programs.program(user, asks, &binary).await;
        if let Some(facts) = &mut observed.compatibility {
            facts.converts = program.is_some_and(|it| it.is_ours);
        }
    }
}

/// Adds the API v2 data of each node whose next binary may be unable to keep it.
pub(super) async fn add_v2_data(
    scans: &V2Scans,
    settings: &HostSettings,
    nodes: &mut [NodeObservation],
    spec: &ClusterSpec,
    paths_of: impl Fn(&str) -> Option<DataPaths>,
) {
    let version = spec.etcd_version.map(NodeVersion::release);
    let is_formed =
        |node: &NodeObservation| matches!(node.data_dir, Fact::Known(DataDir::Formed { .. }));
    let mut reads = Vec::new();
    for node in nodes.iter_mut().filter(|node| is_formed(node) && node.leaves_v2(version)) {
        let pid = match node.process.known() {
            Some(Process::Running(run) | Process::Starting(run)) => Some(run.pid),
            _ => None,
        };
        let now = Moment { pid, applied: node.status.known().map(|status| status.applied) };
        if let (Some(paths), Some(facts)) = (paths_of(&node.name), &mut node.compatibility) {
            reads.push(async move {
                let read = v2_scan(settings, paths.clone());
                facts.v2 = Some(scans.of(&paths.data_dir, read, now).await);
            });
        }
    }
    join_all(reads).await;
}

/// Returns a blocking function that reads a member's API v2 data.
pub(crate) fn v2_scan(
    settings: &HostSettings,
    paths: DataPaths,
) -> impl FnOnce() -> Result<V2Data, ScanError> + Send + use<> {
    let (disk, program) = (settings.disk.clone(), Binary::InTree.resolve(&settings.manager));
    move || v2_data::scan(&disk, &paths, || v2_keys_in(&program, &paths, None).ok())
}
