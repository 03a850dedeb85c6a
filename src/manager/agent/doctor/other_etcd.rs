//! Checks whether another etcd installation on the host endangers its nodes.

use host::other_etcd;

use super::{Check, Finding, Subject};

pub(super) fn check(subject: &Subject) -> Vec<Finding> {
    let mut urls =
        subject.nodes().flat_map(|it| it.listen_client_urls.iter().chain(&it.listen_peer_urls));
    let may_collide = urls.any(|url| other_etcd::has_default_port(url));
    let user = subject.spec.as_ref().and_then(|spec| spec.user.as_deref());
    let service = may_collide.then(other_etcd::enabled_service).flatten();
    let package = subject
        .nodes()
        .find_map(|node| other_etcd::package(&node.data_dir, node.wal_dir.as_deref(), user));
    let hazards = service.into_iter().chain(package);
    hazards.map(|it| Finding::warning(Check::Settings, it.text, it.remedy)).collect()
}
