//! Tells an unmounted disk from a lost one, by the mount points that a member's data was last seen on.

use std::{io, path::PathBuf};

use base::MemberId;
use control::{ControlState, NodeRecord};
use plan::{DataDir, Fact, NodeObservation};
use serde::{Deserialize, Serialize};
use spec::{DataPlace, NodeSpec};
use supervise::NodeDir;

use crate::{
    compat::UNMOUNTED,
    host::{HostSettings, is_renewed},
};

/// The file `nodes/NAME/mounts` in the state directory.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Mounts {
    version: u32,
    member: MemberId,
    place: DataPlace,
    points: Vec<PathBuf>,
}

fn file(settings: &HostSettings, node: &str) -> PathBuf {
    NodeDir::of(&settings.state_dir, node).root().join("mounts")
}

fn read(settings: &HostSettings, node: &str) -> Option<Mounts> {
    serde_json::from_slice(&disk::read_checked(&*settings.disk, &file(settings, node)).ok()??).ok()
}

/// Records the mount points of a member that answers from `place`.
pub(super) fn record(
    settings: &HostSettings,
    seen: &NodeObservation,
    place: DataPlace,
) -> io::Result<()> {
    let (Fact::Known(DataDir::Formed { member, .. }), Fact::Known(_)) =
        (&seen.data_dir, &seen.status)
    else {
        return Ok(());
    };
    let (all, mut points) = (disk::mount_points()?, Vec::new());
    for dir in std::iter::once(&place.data_dir).chain(&place.wal_dir) {
        let dir = dir.canonicalize()?;
        let point = all.iter().filter(|point| dir.starts_with(point)).max();
        // The disk that holds this record is mounted whenever the record is read.
        points.extend(point.filter(|point| !settings.state_dir.starts_with(point)).cloned());
    }
    let (old, new) =
        (read(settings, &seen.name), Mounts { version: 1, member: *member, place, points });
    if old.map_or(new.points.is_empty(), |old| old == new) {
        return Ok(());
    }
    disk::replace_checked(&*settings.disk, &file(settings, &seen.name), &serde_json::to_vec(&new)?)
}

/// R13: missing data is unknown while its disk is not mounted, unless the spec gives that disk up.
pub(super) fn unmounted(
    settings: &HostSettings,
    state: &ControlState,
    node: &NodeSpec,
    seen: &NodeObservation,
) -> Option<Fact<DataDir>> {
    let is_missing = matches!(
        seen.data_dir.known()?,
        DataDir::Empty | DataDir::Emptied | DataDir::Damaged | DataDir::Stale
    );
    if !is_missing || seen.process.known()?.is_alive() || is_renewed(state, node) {
        return None;
    }
    let (_, member) = state.node(&node.name).and_then(NodeRecord::member)?;
    let mounts = read(settings, &node.name)
        .filter(|it| it.member == member && it.place == DataPlace::of(node))?;
    let mounted = disk::mount_points().ok()?;
    let point = mounts.points.iter().find(|point| !mounted.contains(point))?;
    Some(Fact::Unknown(format!("{UNMOUNTED}{}", point.display())))
}
