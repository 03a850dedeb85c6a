//! The commands with which etcd's own tools restore an exported backup. Pure.

use agent::layout::printable;
use backup::UnmanagedCluster;
use base::{
    shell::word,
    versions::{Capability, Release, Version},
};

const BUMP: &str = " --bump-revision=1000000000 --mark-compacted";
const BUMP_SINCE: Version = Version { release: Release::V3_5, patch: 10 };

/// One command per voter, with instructions as shell comments. `now_ms` makes the cluster ID new,
/// so that a forgotten member cannot join. The revision bump makes clients drop their caches.
pub fn restore_commands(cluster: &UnmanagedCluster, file: &str, now_ms: u64) -> Vec<String> {
    let has_etcdutl = Release::parse(&cluster.version).is_none_or(|it| it.can(Capability::Etcdutl));
    let tool = if has_etcdutl { "etcdutl" } else { "etcdctl" };
    let can_bump = Version::parse(&cluster.version).is_none_or(|it| it >= BUMP_SINCE);
    let bump = if can_bump { BUMP } else { "" };
    // A backup through a grpc-proxy has no peer URLs.
    let is_known = cluster.voters.iter().any(|(_, urls)| !urls.is_empty());
    let single = [("default".to_owned(), vec!["http://localhost:2380".to_owned()])];
    let voters = if is_known { cluster.voters.as_slice() } else { &single };
    let peers =
        voters.iter().flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
    let (file, peers) = (word(file), word(&Vec::from_iter(peers).join(",")));
    let mut lines = vec![
        format!("# To restore the whole cluster, use the {tool} of etcd {}.", cluster.version),
        "# Stop ALL members. On each one's host, copy the file and run the command with its name:"
            .to_owned(),
    ];
    if !is_known {
        lines.push("# The backup lacks the member list, so this command creates ONE member. For more, set each one's name and peer URL, and list them all in --initial-cluster.".to_owned());
    }
    lines.extend(voters.iter().map(|(name, urls)| format!(
        "{tool} snapshot restore {file} --name={} --data-dir={} --initial-advertise-peer-urls={} --initial-cluster={peers} --initial-cluster-token=restored-{now_ms}{bump}",
        word(name),
        word(&format!("{}.restored", name.replace('/', "_"))),
        word(&urls.join(",")),
    )));
    if !can_bump {
        lines.push(format!("# Add{BUMP} if your {tool} has them. Otherwise the revision goes back: restart every client."));
    }
    lines.push("# Move each data directory aside, put the new one in its place with the same owner, and start etcd.".to_owned());
    lines.iter().map(|line| printable(line)).collect()
}
