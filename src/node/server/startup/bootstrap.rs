//! Forms a new cluster: every member computes the same ids and writes the same first entries.

use std::{sync::Arc, time::Duration};

use base::{ClusterId, ErrorChain, Index, MemberId, versions::NodeVersion};
use consensus::{Durable, bootstrap_entries};
use state::membership::{Member, cluster_id};
use wal::{Wal, snap::SnapDir};
use wire::{raftpb, walpb};

use super::{Initialized, Start, StartupError, join::same_urls, store::Opened};
use crate::config::Config;

/// How long to wait for another member to report whether this one has run before.
const LIMIT: Duration = Duration::from_secs(1);

/// A new cluster, as each of its members computes it.
#[derive(Debug)]
pub(crate) struct NewCluster {
    /// Sorted by ID.
    members: Vec<Member>,
    pub(crate) member: MemberId,
    pub(crate) cluster: ClusterId,
}

impl NewCluster {
    /// Computes the cluster from the settings, with etcd's checks.
    pub(crate) fn checked(settings: &Config) -> Result<Self, StartupError> {
        let (cluster, own) = (&settings.cluster, &settings.settings);
        cluster.verify_listed(&own.name)?;
        // A host name and the address that it resolves to count as equal.
        if !cluster.members.get(&own.name).is_some_and(|urls| same_urls(urls, &own.peer_urls)) {
            cluster.verify_advertised(&own.name, &own.peer_urls)?;
        }
        Self::compute(settings)
    }

    fn compute(settings: &Config) -> Result<Self, StartupError> {
        let config = &settings.cluster;
        let name = &settings.settings.name;
        let mut members: Vec<Member> = config
            .members
            .iter()
            .map(|(name, urls)| Member::new(name, urls, &config.token, None))
            .collect();
        members.sort_unstable_by_key(|member| member.id);
        let ids: Vec<MemberId> = members.iter().map(|member| member.id).collect();
        if ids.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err(StartupError::Settings(format!(
                "member IDs of --initial-cluster {config} are not unique"
            )));
        }
        let me = members.iter().find(|member| &member.name == name);
        let Some(member) = me.map(|member| member.id) else {
            return Err(StartupError::Settings(format!(
                "couldn't find local name {name:?} in the initial cluster configuration"
            )));
        };
        Ok(Self { cluster: cluster_id(&ids), member, members })
    }

    /// Returns the entries and hard state that every member's log starts with.
    pub(crate) fn first_entries(&self) -> (Vec<raftpb::Entry>, raftpb::HardState) {
        let contexts: Vec<_> =
            self.members.iter().map(|member| (member.id, member.to_json().into())).collect();
        bootstrap_entries(&contexts)
    }
}

/// Checks the settings, and asks the other members whether this one has run before. If so, it has
/// lost its data, and starting as new could break its earlier votes.
pub(super) async fn check(start: &Start<'_>) -> Result<NewCluster, StartupError> {
    let config = start.config.clone();
    let checked = tokio::task::spawn_blocking(move || NewCluster::checked(&config)).await;
    let cluster = checked.map_err(|error| StartupError::Settings(error.to_string()))??;
    let others = cluster.members.iter().filter(|member| member.id != cluster.member);
    let urls = others.flat_map(|member| &member.peer_urls);
    let requests = urls.map(|url| knows_us(start, url, cluster.member));
    if futures::future::join_all(requests).await.contains(&true) {
        return Err(StartupError::Cluster(format!(
            "member {} has already been bootstrapped",
            cluster.member
        )));
    }
    Ok(cluster)
}

/// Whether the member at `url` reports that this one has run before. No response counts as no.
async fn knows_us(start: &Start<'_>, url: &str, member: MemberId) -> bool {
    match start.around.fetcher.members(url, LIMIT).await {
        Ok(answer) => {
            let me = answer.members.iter().find(|listed| listed.id == member.get());
            me.is_some_and(|me| !me.client_urls.is_empty())
        }
        Err(error) => {
            tracing::debug!(url, error = %ErrorChain(&error), "no member answers there yet");
            false
        }
    }
}

/// Whether the settings would bootstrap this same member, with a log that starts with `entries`.
pub(super) fn begins(
    start: &Start<'_>,
    member: MemberId,
    cluster: ClusterId,
    entries: &[raftpb::Entry],
) -> bool {
    let Ok(computed) = NewCluster::compute(start.config) else { return false };
    (computed.member, computed.cluster) == (member, cluster)
        && computed.first_entries().0.starts_with(entries)
}

/// Creates the log and then the store. In that order, a store without a log always means a lost log
/// rather than an interrupted start.
pub(super) fn form(start: &Start<'_>, new: &NewCluster) -> Result<Initialized, StartupError> {
    let metadata = walpb::Metadata { node_id: new.member.get(), cluster_id: new.cluster.get() };
    let disk = Arc::clone(&start.around.disk);
    let wal = Wal::create(disk, &start.layout.wal, metadata, start.wal_config())
        .map_err(StartupError::log("create"))?;
    let opened = start.open_store(new.member, new.cluster)?;
    fill(start, wal, opened)
}

/// Writes the first entries to a log that is empty or has only some of them.
pub(super) fn fill(
    start: &Start<'_>,
    mut wal: Wal,
    opened: Opened,
) -> Result<Initialized, StartupError> {
    let new = NewCluster::compute(start.config)?;
    let (member, cluster) = (new.member, new.cluster);
    let (entries, hard_state) = new.first_entries();
    wal.append(&entries, Some(&hard_state), true)
        .map_err(StartupError::log("write the first entries of"))?;
    tracing::info!(
        %member,
        %cluster,
        initial_cluster = %start.config.cluster,
        "starting local member of a new cluster"
    );
    let durable = Durable {
        wal,
        snaps: SnapDir::new(Arc::clone(&start.around.disk), &start.layout.snap),
        snapshot: raftpb::SnapshotMetadata::default(),
        hard_state,
        entries,
        applied: Index::new(0),
    };
    let version = start.config.settings.etcd_version.unwrap_or(NodeVersion::V3_5);
    Ok(Initialized { member, cluster, version, durable, opened, remotes: Vec::new() })
}
