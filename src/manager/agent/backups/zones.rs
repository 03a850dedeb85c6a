//! Chooses sources of backup data by the nodes' `zone`. Pure.

use spec::ClusterSpec;

fn zone_of<'a>(spec: &'a ClusterSpec, host: &str) -> Option<&'a str> {
    spec.nodes.iter().filter(|node| node.host == host).find_map(|node| node.zone.as_deref())
}

/// Whether two hosts are known to be in one zone.
pub(super) fn are_near(spec: &ClusterSpec, one: &str, other: &str) -> bool {
    zone_of(spec, one).is_some_and(|zone| Some(zone) == zone_of(spec, other))
}

/// The host that brings a backup from `origin` into the zone of `own`, unless that is `own` itself.
/// It is the zone's first host, so no two hosts wait for each other.
pub(super) fn relay<'a>(spec: &'a ClusterSpec, own: &str, origin: &str) -> Option<&'a str> {
    let first = spec.nodes.iter().map(|node| &*node.host).find(|host| are_near(spec, own, host))?;
    (first != own && !are_near(spec, own, origin)).then_some(first)
}
