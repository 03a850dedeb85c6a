//! Facts about a node's location: its directories, the state of their disks, and whether its listen
//! addresses exist on this host.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, UdpSocket},
    path::{Path, PathBuf},
};

use control::{ControlState, NodeRecord};
use disk::{Disk, Folder};
use plan::{Fact, MoveTarget, Storage};
use spec::{ClusterSpec, DataPlace, NodeSpec, Relocation, tls::bare};
use supervise::NodeState;

use crate::storage::relocate;

/// The directories to examine: those of the running process, else the last ones used if the WAL is
/// still there, else those in the spec.
pub(crate) fn places(
    disk: &dyn Disk,
    name: &str,
    process: Option<&NodeState>,
    spec: &ClusterSpec,
    state: &ControlState,
) -> Option<DataPlace> {
    if let Some(run) = process.and_then(|process| process.phase.running()) {
        return Some(run.place());
    }
    let recorded = state.node(name).and_then(NodeRecord::place);
    let wanted = spec.node(name).map(DataPlace::of);
    // On an error, assume that the data is there, so that its state is reported as unknown.
    let is_used = |dir: &Path| Folder::find(dir).and_then(|dir| dir.is_used(disk)).unwrap_or(true);
    let is_there = |place: &DataPlace| {
        is_used(&place.data_dir) && wal::exists(disk, &place.log()).unwrap_or(true)
    };
    match (recorded, wanted) {
        (Some(recorded), Some(wanted)) if !is_there(&recorded) => Some(wanted),
        (recorded, wanted) => recorded.or(wanted),
    }
}

/// Whether the data can move to the directories in the spec. `None` if it is already there.
pub(crate) fn target(
    disk: &dyn Disk,
    node: Option<&NodeSpec>,
    at: Option<&DataPlace>,
) -> Option<Fact<MoveTarget>> {
    let (from, to) = (at?.clone(), DataPlace::of(node?));
    (from != to).then(|| relocate::check_move(disk, &Relocation { from, to }))
}

/// Whether the current directories can be archived, and the spec's directories created.
pub(crate) fn storage(
    disk: &dyn Disk,
    node: Option<&NodeSpec>,
    place: Option<&DataPlace>,
) -> Option<Storage> {
    let place = place?;
    let next = node.map_or(&place.data_dir, |node| &node.data_dir);
    let look = |dir: &PathBuf| {
        let folder = Folder::find(dir)?;
        Ok::<_, io::Error>((folder.hindrance()?, folder.mounted_inside()?))
    };
    let (mut hindrance, mut mounted_inside) = (None, None);
    for dir in std::iter::once(&place.data_dir).chain(&place.wal_dir) {
        let (why, inside) =
            look(dir).unwrap_or_else(|error| (Some(format!("{}: {error}", dir.display())), None));
        hindrance = hindrance.or(why);
        mounted_inside = mounted_inside.or(inside);
    }
    let free_bytes = relocate::nearest(next).and_then(|near| disk.free_bytes(&near));
    let unfit = node.map(DataPlace::of).as_ref().and_then(unfit);
    Some(Storage { hindrance, mounted_inside, unfit, free_bytes: free_bytes.ok() })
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
fn unfit(place: &DataPlace) -> Option<String> {
    std::iter::once(&place.data_dir).chain(&place.wal_dir).find_map(|dir| {
        let obstacle = Folder::find(dir).and_then(|dir| dir.obstacle());
        obstacle.unwrap_or_else(|error| Some(format!("{}: {error}", dir.display())))
    })
}
