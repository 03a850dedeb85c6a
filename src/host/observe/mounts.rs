//! Tells an unmounted disk from a lost one, by the mount points that a member's data was last seen on.

use std::{io, path::PathBuf};

use base::MemberId;
use control::{ControlState, NodeRecord};
use plan::{DataDir, Fact, NodeObservation, Observation};
use serde::{Deserialize, Serialize};
use spec::{DataPlace, NodeSpec};
use supervise::NodeDir;

use crate::{
    compat::{HIDDEN, UNMOUNTED},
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

fn points_of(settings: &HostSettings, place: &DataPlace) -> io::Result<Vec<PathBuf>> {
    let (all, mut points) = (disk::mount_points()?, Vec::new());
    for dir in std::iter::once(&place.data_dir).chain(&place.wal_dir) {
        let dir = dir.canonicalize()?;
        let point = all.iter().filter(|point| dir.starts_with(point)).max();
        // The disk that holds the record is mounted whenever the record is read.
        points.extend(point.filter(|point| !settings.state_dir.starts_with(point)).cloned());
    }
    Ok(points)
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
    let points = points_of(settings, &place)?;
    let (old, new) =
        (read(settings, &seen.name), Mounts { version: 1, member: *member, place, points });
    if old.as_ref() == Some(&new) {
        return Ok(());
    }
    disk::replace_checked(&*settings.disk, &file(settings, &seen.name), &serde_json::to_vec(&new)?)
}

/// R13: missing data is unknown while its disk is not mounted, or a disk with other data hides it,
/// unless the spec gives the data up.
pub(super) fn unmounted(
    settings: &HostSettings,
    state: &ControlState,
    node: &NodeSpec,
    seen: &NodeObservation,
) -> Option<Fact<DataDir>> {
    let (_, member) = state.node(&node.name).and_then(NodeRecord::member)?;
    let is_empty = match seen.data_dir.known() {
        Some(DataDir::Fenced) => return None,
        Some(DataDir::Formed { member: found, .. }) if *found == member => return None,
        found => matches!(found, Some(DataDir::Empty | DataDir::Emptied)),
    };
    if seen.process.known()?.is_alive() || is_renewed(state, node) {
        return None;
    }
    let mounts = read(settings, &node.name)
        .filter(|it| it.member == member && it.place == DataPlace::of(node))?;
    let mounted = disk::mount_points().ok()?;
    if let Some(point) = mounts.points.iter().find(|point| !mounted.contains(point)) {
        return Some(Fact::Unknown(format!("{UNMOUNTED}{}", point.display())));
    }
    // An empty new disk is a replacement.
    let mut present = points_of(settings, &mounts.place).ok()?.into_iter();
    let new = present.find(|point| !is_empty && !mounts.points.contains(point))?;
    Some(Fact::Unknown(format!("{HIDDEN}{}", new.display())))
}

/// The nodes whose data is not visible because of a mount, each with the cause.
#[must_use]
pub fn mount_problems(observation: &Observation) -> Vec<(String, String)> {
    let problem = |node: &NodeObservation| match &node.data_dir {
        Fact::Unknown(why) if why.starts_with(UNMOUNTED) || why.starts_with(HIDDEN) => {
            Some((node.name.clone(), why.clone()))
        }
        _ => None,
    };
    observation.nodes.iter().filter_map(problem).collect()
}
