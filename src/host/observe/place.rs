//! Where a node's data is, what the disk allows there, and whether its host has the addresses that it is to listen on.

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

/// Where to look: where it runs, else where it was last started if its log is still there, else where the spec wants it.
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
    // What cannot be told counts as there: then it is unknown what it is.
    let is_used = |dir: &Path| Folder::find(dir).and_then(|dir| dir.is_used(disk)).unwrap_or(true);
    let is_there = |place: &DataPlace| {
        is_used(&place.data_dir) && wal::exists(disk, &place.log()).unwrap_or(true)
    };
    match (recorded, wanted) {
        (Some(recorded), Some(wanted)) if !is_there(&recorded) => Some(wanted),
        (recorded, wanted) => recorded.or(wanted),
    }
}

/// Whether a node's data could go from where it is to where the spec wants it; nothing if it is there.
pub(crate) fn target(
    disk: &dyn Disk,
    node: Option<&NodeSpec>,
    at: Option<&DataPlace>,
) -> Option<Fact<MoveTarget>> {
    let (from, to) = (at?.clone(), DataPlace::of(node?));
    (from != to).then(|| relocate::judge(disk, &Relocation { from, to }))
}

/// What the disk allows where a node's data is, and where the spec wants the next member's.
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

/// What address of a node no interface of this host has, and what to write instead. One that the kernel binds all the same is
/// meant so (`net.ipv4.ip_nonlocal_bind`).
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
            "no interface of its host has {address}: write `{key} = [\"{all}\"]` to listen on all addresses; others are still told `host`"
        ))
    })
}

/// Why nothing could be made there.
fn unfit(place: &DataPlace) -> Option<String> {
    std::iter::once(&place.data_dir).chain(&place.wal_dir).find_map(|dir| {
        let obstacle = Folder::find(dir).and_then(|dir| dir.obstacle());
        obstacle.unwrap_or_else(|error| Some(format!("{}: {error}", dir.display())))
    })
}
