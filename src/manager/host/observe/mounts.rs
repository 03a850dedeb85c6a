//! Tells an unmounted disk from a lost one, by the mount points that a member's data was last seen on.

use std::{
    io,
    path::{Path, PathBuf},
};

use base::MemberId;
use control::{ControlState, NodeRecord};
use disk::{Disk, FactCache};
use plan::{DataDir, Fact, NodeObservation, Observation};
use serde::{Deserialize, Serialize};
use spec::{DataPaths, NodeSpec};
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
    #[serde(rename = "place")]
    paths: DataPaths,
    points: Vec<PathBuf>,
}

impl Mounts {
    fn missing(&self) -> Option<&PathBuf> {
        let mounted = disk::mount_points().ok()?;
        self.points.iter().find(|point| !mounted.contains(point))
    }

    fn added(&self, state_dir: &Path) -> Option<PathBuf> {
        points_of(state_dir, &self.paths).ok()?.into_iter().find(|it| !self.points.contains(it))
    }
}

fn file(state_dir: &Path, node: &str) -> PathBuf {
    NodeDir::of(state_dir, node).root().join("mounts")
}

fn read(disk: &dyn Disk, state_dir: &Path, node: &str) -> Option<Mounts> {
    serde_json::from_slice(&disk::read_checked(disk, &file(state_dir, node)).ok()??).ok()
}

fn points_of(state_dir: &Path, paths: &DataPaths) -> io::Result<Vec<PathBuf>> {
    let (all, mut points) = (disk::mount_points()?, Vec::new());
    for dir in std::iter::once(&paths.data_dir).chain(&paths.wal_dir) {
        let dir = dir.canonicalize()?;
        let point = all.iter().filter(|point| dir.starts_with(point)).max();
        // The disk that holds the record is mounted whenever the record is read.
        points.extend(point.filter(|point| !state_dir.starts_with(point)).cloned());
    }
    Ok(points)
}

/// Records the mount points of a member that answers from `paths`. A routine observation does so
/// only if the record or a directory has changed.
pub(super) fn record(
    settings: &HostSettings,
    observed: &NodeObservation,
    paths: DataPaths,
    is_routine: bool,
) -> io::Result<()> {
    static RECORDED: FactCache<MemberId, ()> = FactCache::new();
    let (Fact::Known(DataDir::Formed { member, .. }), Fact::Known(_)) =
        (&observed.data_dir, &observed.status)
    else {
        return Ok(());
    };
    if !is_routine {
        return write(settings, &observed.name, *member, paths);
    }
    let mut watched = vec![file(&settings.state_dir, &observed.name), paths.data_dir.clone()];
    watched.extend(paths.wal_dir.clone());
    RECORDED.get(watched, *member, settings.clock.wall(), || {
        write(settings, &observed.name, *member, paths)
    })
}

fn write(
    settings: &HostSettings,
    node: &str,
    member: MemberId,
    paths: DataPaths,
) -> io::Result<()> {
    let points = points_of(&settings.state_dir, &paths)?;
    let (old, new) = (
        read(&*settings.disk, &settings.state_dir, node),
        Mounts { version: 1, member, paths, points },
    );
    if old.as_ref() == Some(&new) {
        return Ok(());
    }
    disk::replace_checked(
        &*settings.disk,
        &file(&settings.state_dir, node),
        &serde_json::to_vec(&new)?,
    )
}

/// R13: missing data is unknown while its disk is not mounted, or a disk with other data hides it,
/// unless the spec gives the data up.
pub(super) fn unmounted(
    settings: &HostSettings,
    state: &ControlState,
    node: &NodeSpec,
    observed: &NodeObservation,
) -> Option<Fact<DataDir>> {
    let (_, member) = state.node(&node.name).and_then(NodeRecord::member)?;
    let is_empty = match observed.data_dir.known() {
        Some(DataDir::Fenced) => return None,
        Some(DataDir::Formed { member: found, .. }) if *found == member => return None,
        found => matches!(found, Some(DataDir::Empty | DataDir::Emptied)),
    };
    if observed.process.known()?.is_alive() || is_renewed(state, node) {
        return None;
    }
    let mounts = read(&*settings.disk, &settings.state_dir, &node.name)
        .filter(|it| it.member == member && it.paths == DataPaths::of(node))?;
    if let Some(point) = mounts.missing() {
        return Some(Fact::Unknown(format!("{UNMOUNTED}{}", point.display())));
    }
    // An empty new disk is a replacement.
    let new = mounts.added(&settings.state_dir).filter(|_| !is_empty)?;
    Some(Fact::Unknown(format!("{HIDDEN}{}", new.display())))
}

/// Describes how the mounts of a node's directories differ from those of its last run, if they do.
#[must_use]
pub fn changed_mount(disk: &dyn Disk, state_dir: &Path, node: &NodeSpec) -> Option<String> {
    let mounts = read(disk, state_dir, &node.name).filter(|it| it.paths == DataPaths::of(node))?;
    let hidden =
        || Some(format!("another disk is mounted at {}", mounts.added(state_dir)?.display()));
    mounts.missing().map(|point| format!("{UNMOUNTED}{}", point.display())).or_else(hidden)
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
