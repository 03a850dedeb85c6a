//! Joins a running cluster. The IDs come from its members, matched by peer URL. The log starts
//! empty and the leader fills it.

use std::{
    collections::BTreeSet,
    net::{SocketAddr, ToSocketAddrs},
    sync::Arc,
    time::Duration,
};

use base::{
    ClusterId, ErrorChain, Index, MemberId, flags,
    versions::{NodeVersion, Release},
};
use consensus::Durable;
use peer::fetch::{FetchedMember, FetchedMembers};
use wal::{Wal, snap::SnapDir};
use wire::{raftpb, walpb};

use super::{Initialized, Start, StartupError};
use crate::following::{self, Recorded};

/// Time limit for fetching the member list from one member.
const LIMIT: Duration = Duration::from_secs(10);
/// Time limit for fetching one member's version.
const VERSION_LIMIT: Duration = Duration::from_secs(5);

/// The IDs and peers reported by the running cluster.
#[derive(Debug)]
pub(super) struct Joined {
    member: MemberId,
    cluster: ClusterId,
    version: NodeVersion,
    remotes: Vec<(MemberId, Vec<String>)>,
}

/// Fetches the running cluster's members and checks them against the settings.
pub(super) async fn check(start: &Start<'_>) -> Result<Joined, StartupError> {
    let name = &start.config.settings.name;
    start.config.cluster.verify_listed(name)?;
    let running = ask(start, name).await?;
    let member = match_members(start, name, &running).await?;
    let version = check_versions(start, member, &running.members).await?;
    let remotes = running
        .members
        .into_iter()
        .filter(|other| other.id != member.get())
        .map(|other| (MemberId::new(other.id), other.peer_urls))
        .collect();
    Ok(Joined { member, cluster: running.cluster, version, remotes })
}

/// Returns the member list of the first listed member that responds.
async fn ask(start: &Start<'_>, name: &str) -> Result<FetchedMembers, StartupError> {
    let others = start.config.cluster.members.iter().filter(|(other, _)| *other != name);
    let mut urls: Vec<&String> = others.flat_map(|(_, urls)| urls).collect();
    urls.sort_unstable();
    for url in urls {
        match start.around.fetcher.members(url, LIMIT).await {
            Ok(answer) if !answer.members.is_empty() => return Ok(answer),
            Ok(_) => tracing::warn!(url, "the member returned an empty member list"),
            Err(error) => {
                tracing::warn!(url, error = %ErrorChain(&error), "failed to get cluster response");
            }
        }
    }
    Err(StartupError::Cluster(
        "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs"
            .to_owned(),
    ))
}

/// Returns this member's ID. The running cluster must have exactly the members of
/// `--initial-cluster`.
async fn match_members(
    start: &Start<'_>,
    name: &str,
    running: &FetchedMembers,
) -> Result<MemberId, StartupError> {
    let listed = &start.config.cluster;
    let wrong = |reason: String| {
        StartupError::Settings(format!("error validating peerURLs {listed}: {reason}"))
    };
    if listed.members.len() != running.members.len() {
        return Err(wrong("member count is unequal".to_owned()));
    }
    let mut me = None;
    for existing in &running.members {
        let mut found = None;
        for (other, urls) in &listed.members {
            let (listed, running) = (urls.clone(), existing.peer_urls.clone());
            let is_same = tokio::task::spawn_blocking(move || same_urls(&listed, &running));
            if is_same.await.unwrap_or(false) {
                found = Some(other);
                break;
            }
        }
        let id = MemberId::new(existing.id);
        let Some(found) = found else {
            return Err(wrong(format!(
                "PeerURLs: no match found for existing member ({id}, [{}])",
                existing.peer_urls.join(" ")
            )));
        };
        if found == name {
            me = Some(id);
        }
    }
    me.ok_or_else(|| wrong(format!("no running member has the peer URLs of {name:?}")))
}

/// Whether two URL lists are equal after resolving host names. Blocks on DNS.
pub(super) fn same_urls(one: &[String], other: &[String]) -> bool {
    let plain = |urls: &[String]| urls.iter().cloned().collect::<BTreeSet<String>>();
    if plain(one) == plain(other) {
        return true;
    }
    match (resolve(one), resolve(other)) {
        (Some(one), Some(other)) => one == other,
        _ => false,
    }
}

fn resolve(urls: &[String]) -> Option<BTreeSet<(&str, SocketAddr)>> {
    let mut addresses = BTreeSet::new();
    for url in urls {
        let (scheme, address) = flags::parse_url(url).ok()?;
        let mut found: Vec<SocketAddr> = address.to_socket_addrs().ok()?.collect();
        // Use the first IPv4 address if there is one, as Go does.
        found.sort_unstable_by_key(SocketAddr::is_ipv6);
        addresses.insert((scheme, *found.first()?));
    }
    Some(addresses)
}

/// Checks that at least one member responds, and that all which do have a compatible cluster
/// version. Returns the version that this member follows.
async fn check_versions(
    start: &Start<'_>,
    member: MemberId,
    running: &[FetchedMember],
) -> Result<NodeVersion, StartupError> {
    let settings = &start.config.settings;
    let mut cluster = None;
    for other in running.iter().filter(|other| other.id != member.get()) {
        cluster = cluster.max(cluster_version(start, other).await);
    }
    let incompatible = |reason: &str| {
        StartupError::Cluster(format!("incompatible with current running cluster: {reason}"))
    };
    let release = cluster.ok_or_else(|| incompatible("no member reports a cluster version"))?;
    let recorded = Recorded { cluster, storage: None };
    let version = recorded.choose(settings.etcd_version).map_err(|_too_old| {
        incompatible(&format!("its version is {release}. {}", following::advice(release)))
    })?;
    let learners = running.iter().filter(|it| it.is_learner).count();
    let checked = recorded.check_learners(learners, settings.max_learners);
    checked.map_err(|mismatch| StartupError::Settings(mismatch.to_string()))?;
    Ok(version)
}

async fn cluster_version(start: &Start<'_>, member: &FetchedMember) -> Option<Release> {
    for url in &member.peer_urls {
        match start.around.fetcher.version(url, VERSION_LIMIT).await {
            Ok(answer) => return Release::parse(&answer.cluster),
            Err(error) => {
                tracing::warn!(url, error = %ErrorChain(&error), "failed to get the member's version");
            }
        }
    }
    None
}

/// Creates an empty log and then the store.
pub(super) fn begin(start: &Start<'_>, joined: Joined) -> Result<Initialized, StartupError> {
    let Joined { member, cluster, version, remotes } = joined;
    let metadata = walpb::Metadata { node_id: member.get(), cluster_id: cluster.get() };
    let disk = Arc::clone(&start.around.disk);
    let wal = Wal::create(Arc::clone(&disk), &start.layout.wal, metadata, start.wal_config())
        .map_err(StartupError::log("create"))?;
    let opened = start.open_store(member, cluster)?;
    tracing::info!(%member, %cluster, "starting local member, joining a cluster");
    let durable = Durable {
        wal,
        snaps: SnapDir::new(disk, &start.layout.snap),
        snapshot: raftpb::SnapshotMetadata::default(),
        hard_state: raftpb::HardState::default(),
        entries: Vec::new(),
        applied: Index::new(0),
    };
    Ok(Initialized { member, cluster, version, durable, opened, remotes })
}
