//! Collects the facts that decide whether a node can change its binary: the format of its data, its
//! storage version and its API v2 data.

use std::{path::Path, sync::Arc};

use disk::Disk;
use futures::future::join_all;
use plan::{Compatibility, DataDir, DataFormat, Fact, NodeObservation, Process};
use spec::DataPlace;

use crate::{
    observe::v2_data::{Moment, V2Scans},
    probe::Probe,
};

/// The facts that need no more than a probe result and two file lookups.
pub(super) fn facts(
    disk: &dyn Disk,
    place: Option<&DataPlace>,
    probe: Option<&Probe>,
) -> Compatibility {
    let status = probe.and_then(|probe| probe.status.known());
    Compatibility {
        format: place.and_then(|place| format_of(disk, &place.data_dir)),
        storage_version: status.and_then(|status| status.storage_version.clone()),
        downgrade_to: status.and_then(|status| status.downgrade_to.clone()),
        v2: None,
    }
}

/// `etcd-node` keeps a placeholder at the path of stock etcd's database, so its own directory is
/// tested first.
fn format_of(disk: &dyn Disk, data_dir: &Path) -> Option<DataFormat> {
    if disk.exists(&data_dir.join("member/kv")).ok()? {
        return Some(DataFormat::EtcdNode);
    }
    let files = disk.list(&data_dir.join("member/snap")).ok()?;
    let database = files.into_iter().find(|file| file.name == "db")?;
    let bytes = std::fs::metadata(database.path).ok()?.len();
    (bytes >= BBOLT_BYTES_MIN).then_some(DataFormat::Stock)
}

/// A bbolt file has at least four pages. The placeholder of `etcd-node` is far smaller.
const BBOLT_BYTES_MIN: u64 = 4 * 4096;

/// Adds the API v2 data of each node whose next binary may be unable to keep it.
pub(super) async fn add_v2_data(
    scans: &V2Scans,
    disk: &Arc<dyn Disk>,
    nodes: &mut [NodeObservation],
    place_of: impl Fn(&str) -> Option<DataPlace>,
) {
    let is_formed =
        |node: &NodeObservation| matches!(node.data_dir, Fact::Known(DataDir::Formed { .. }));
    let mut reads = Vec::new();
    for node in nodes.iter_mut().filter(|node| is_formed(node) && node.leaves_v2()) {
        let pid = match node.process.known() {
            Some(Process::Running(run) | Process::Starting(run)) => Some(run.pid),
            _ => None,
        };
        let now = Moment { pid, applied: node.status.known().map(|status| status.applied) };
        if let (Some(place), Some(facts)) = (place_of(&node.name), &mut node.compatibility) {
            reads.push(async move { facts.v2 = Some(scans.of(disk, place, now).await) });
        }
    }
    join_all(reads).await;
}
