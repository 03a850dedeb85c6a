//! Facts about a node's location: its directories, the state of their disks, and whether its listen
//! addresses exist on this host.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, UdpSocket},
    path::{Path, PathBuf},
};

use control::{ControlState, NodeRecord};
use disk::{Directory, Disk};
use plan::{Fact, MoveTarget, Storage};
use spec::{ClusterSpec, DataPaths, NodeSpec, Relocation, tls::bare};
use supervise::NodeState;

use crate::storage::relocate;

/// The directories to examine: those of the running process, else the last ones used if the WAL is
/// still there, else those in the spec.
pub(crate) fn node_paths(
    disk: &dyn Disk,
    name: &str,
    process: Option<&NodeState>,
    spec: &ClusterSpec,
    state: &ControlState,
) -> Option<DataPaths> {
    if let Some(run) = process.and_then(|process| process.phase.running()) {
        return Some(run.paths());
    }
    let recorded = state.node(name).and_then(NodeRecord::paths);
    let desired = spec.node(name).map(DataPaths::of);
    // On an error, assume that the data is there, so that its state is reported as unknown.
    let is_used =
        |dir: &Path| Directory::find(dir).and_then(|dir| dir.is_used(disk)).unwrap_or(true);
    let is_there = |paths: &DataPaths| {
        is_used(&paths.data_dir) && wal::exists(disk, &paths.log()).unwrap_or(true)
    };
    match (recorded, desired) {
        (Some(recorded), Some(desired)) if !is_there(&recorded) => Some(desired),
        (recorded, desired) => recorded.or(desired),
    }
}

/// Whether the data can move to the directories in the spec. `None` if it is already there.
pub(crate) fn target(
    disk: &dyn Disk,
    node: Option<&NodeSpec>,
    at: Option<&DataPaths>,
) -> Option<Fact<MoveTarget>> {
    let (from, to) = (at?.clone(), DataPaths::of(node?));
    (from != to).then(|| relocate::check_move(disk, &Relocation { from, to }))
}

/// Whether the current directories can be archived, and the spec's directories created.
pub(crate) fn storage(
    disk: &dyn Disk,
    node: Option<&NodeSpec>,
    paths: Option<&DataPaths>,
) -> Option<Storage> {
    let (space, paths) = (free_space(disk, node, paths)?, paths?);
    let observe = |dir: &PathBuf| {
        let directory = Directory::find(dir)?;
        Ok::<_, io::Error>((directory.blocker()?, directory.mounted_inside()?))
    };
    let (mut blocker, mut mounted_inside) = (None, None);
    for dir in std::iter::once(&paths.data_dir).chain(&paths.wal_dir) {
        let (why, inside) = observe(dir)
            .unwrap_or_else(|error| (Some(format!("{}: {error}", dir.display())), None));
        blocker = blocker.or(why);
        mounted_inside = mounted_inside.or(inside);
    }
    let unfit = node.map(DataPaths::of).as_ref().and_then(unfit);
    Some(Storage { blocker, mounted_inside, unfit, ..space })
}

/// Like [`storage`], with only the free space.
pub(crate) fn free_space(
    disk: &dyn Disk,
    node: Option<&NodeSpec>,
    paths: Option<&DataPaths>,
) -> Option<Storage> {
    let paths = paths?;
    let next = node.map_or(&paths.data_dir, |node| &node.data_dir);
    let free_bytes = relocate::nearest(next).and_then(|near| disk.free_bytes(&near));
    Some(Storage { free_bytes: free_bytes.ok(), ..Storage::default() })
}

/// Returns a message with advice if a listen address does not exist on this host. An address that
/// the kernel binds anyway (`net.ipv4.ip_nonlocal_bind`) is accepted.
pub(crate) fn cannot_listen(node: &NodeSpec) -> Option<String> {
    let lists = [
        ("listen-client-urls", &node.listen_client_urls),
        ("listen-peer-urls", &node.listen_peer_urls),
    ];
    let all = |url: &String| {
        let (scheme, rest) = url.split_once("://")?;
        let (host, port) = rest.rsplit_once(':')?;
        let address: IpAddr = bare(host).parse().ok()?;
        let error = UdpSocket::bind((address, 0)).err()?;
        (error.kind() == ErrorKind::AddrNotAvailable)
            .then(|| (address, format!("{scheme}://0.0.0.0:{port}")))
    };
    lists.into_iter().find_map(|(key, urls)| {
        let (address, all) = urls.iter().find_map(all)?;
        Some(format!(
            "{address} is not an address of this host. Set `{key} = [\"{all}\"]` to listen on all addresses; `host` is still advertised"
        ))
    })
}

/// Returns the reason if the directories cannot be created.
fn unfit(paths: &DataPaths) -> Option<String> {
    std::iter::once(&paths.data_dir).chain(&paths.wal_dir).find_map(|dir| {
        let obstacle = Directory::find(dir).and_then(|dir| dir.obstacle());
        obstacle.unwrap_or_else(|error| Some(format!("{}: {error}", dir.display())))
    })
}
