//! The cluster version. The leader polls all members and proposes changes, and every member stops
//! if the cluster version rises above its own. See docs/etcd-node/node-versions.md.

use std::{sync::Arc, time::Duration};

use base::versions::{NodeVersion, Release};
use futures::future::join_all;
use state::Member;
use wire::{etcdserverpb::InternalRaftRequest, membershippb::ClusterVersionSetRequest};

use super::{Server, stop::StopReason};
use crate::following::Recorded;

/// Poll interval, as in etcd. Also the timeout for one member's response.
pub(super) const INTERVAL: Duration = Duration::from_secs(4);
/// The initial cluster version if some member is unreachable.
const LOWEST: Release = Release::v3(0);

/// The version that each member reports, or `None` for a member that does not answer.
#[derive(Debug)]
pub(super) struct Reported(Vec<Option<Release>>);

impl Reported {
    /// The lowest version, if every member answered.
    fn lowest(&self) -> Option<Release> {
        self.0.iter().copied().min().flatten()
    }

    pub(super) fn all_are(&self, release: Release) -> bool {
        self.0.iter().all(|it| *it == Some(release))
    }

    /// Whether member attributes and the cluster version are written as v3 entries. etcd 3.4 panics
    /// on those, and 3.7 panics on the v2 entries. A cluster with a 3.6 member has no 3.4 member.
    pub(super) fn take_v3_entries(&self) -> bool {
        self.lowest() >= Some(Release::V3_5) || self.0.iter().any(|it| *it >= Some(Release::V3_6))
    }
}

impl Server {
    /// Asks all members for their versions, concurrently.
    pub(super) async fn poll_versions(&self, limit: Duration) -> Reported {
        let members = self.membership.members();
        let mut requests = Vec::new();
        for member in &members {
            if member.id != self.member {
                requests.push(self.version_of(member, limit));
            }
        }
        let mut versions = join_all(requests).await;
        versions.push(Some(self.version().release()));
        Reported(versions)
    }

    async fn version_of(&self, member: &Member, limit: Duration) -> Option<Release> {
        for url in &member.peer_urls {
            match self.fetcher.version(url, limit).await {
                Ok(fetched) => return Release::parse(&fetched.server),
                Err(error) => tracing::debug!(%error, url, "failed to get a member's version"),
            }
        }
        None
    }

    /// The target of the downgrade in progress.
    pub(super) fn downgrade_release(&self) -> Option<Release> {
        Release::parse(&self.membership.downgrade_target()?)
    }
}

/// Checks the version every 4 s, whenever this member becomes leader, and after each change of the
/// cluster version or the downgrade state.
pub(super) async fn run(server: Arc<Server>) {
    let mut status = server.raft_status.clone();
    let mut stop = server.stop.subscribe();
    let mut caught_up_in = None;
    loop {
        stop_if_outdated(&server).await;
        let leads = server.is_leader();
        let term = Some(server.raft_status.borrow().term);
        // A new leader knows all members and the cluster version only after it has caught up.
        if leads && (caught_up_in == term || server.linearizable_read().await.is_ok()) {
            caught_up_in = term;
            update(&server).await;
        }
        let begins = status.wait_for(|now| !leads && now.leader == Some(server.member));
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => {}
            () = server.versions_changed.notified() => {}
            began = begins => if began.is_err() { return },
            _ = stop.wait_for(Option::is_some) => return,
        }
    }
}

/// Stops a member whose version is below the cluster version. A member that is catching up may pass
/// through a version from before a downgrade, so only the current state counts.
async fn stop_if_outdated(server: &Server) {
    let check = || Recorded::of(&server.membership).choose(Some(server.version()));
    if check().is_err()
        && server.linearizable_read().await.is_ok()
        && let Err(mismatch) = check()
    {
        StopReason::failed(&server.stop, mismatch.to_string());
    }
}

async fn update(server: &Server) {
    let reported = server.poll_versions(INTERVAL).await;
    let state = ClusterState {
        leader: server.version(),
        current: server.membership.cluster_release(),
        downgrade: server.downgrade_release(),
        lowest: reported.lowest(),
    };
    let Some(release) = state.next_version() else { return };
    let version = format!("{release}.0");
    let proposed = if reported.take_v3_entries() {
        let cluster_version_set = Some(ClusterVersionSetRequest { ver: version.clone() });
        server.propose_own(InternalRaftRequest { cluster_version_set, ..Default::default() }).await
    } else {
        server.propose_v2("/0/version".to_owned(), version.clone()).await
    };
    match proposed {
        Ok(_) => tracing::info!(%version, "cluster version is updated"),
        Err(error) => tracing::warn!(%error, %version, "failed to update the cluster version"),
    }
}

/// The input of the leader's decision.
struct ClusterState {
    leader: NodeVersion,
    current: Option<Release>,
    downgrade: Option<Release>,
    /// The lowest version of all members, if all answered.
    lowest: Option<Release>,
}

impl ClusterState {
    /// The new cluster version, if it should change.
    fn next_version(&self) -> Option<Release> {
        let Some(current) = self.current else { return Some(self.lowest.unwrap_or(LOWEST)) };
        let lowest = self.lowest?;
        let is_one_lower = |to: Release| to.major == current.major && to.minor + 1 == current.minor;
        // From 3.6 on, the version falls before any member is replaced, and only in a downgrade.
        if let Some(target) = self.downgrade.filter(|target| *target >= Release::V3_5) {
            return is_one_lower(target).then_some(target);
        }
        let follows_members_down = self.leader == NodeVersion::V3_5 && current <= Release::V3_5;
        (lowest > current || follows_members_down && is_one_lower(lowest)).then_some(lowest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_applies_the_rules_of_its_version() {
        for (leader, current, downgrade, lowest, expected) in [
            ("3.7", "", "", "", "3.0"),
            ("3.7", "", "", "3.6", "3.6"),
            ("3.5", "3.0", "", "3.5", "3.5"),
            ("3.5", "3.5", "", "3.5", ""),
            ("3.5", "3.5", "", "3.4", "3.4"),
            ("3.5", "3.5", "", "3.3", ""),
            ("3.5", "3.5", "3.4", "3.5", ""),
            ("3.5", "3.6", "", "3.5", ""),
            ("3.6", "3.5", "", "", ""),
            ("3.6", "3.5", "", "3.6", "3.6"),
            ("3.6", "3.6", "", "3.5", ""),
            ("3.7", "3.7", "3.6", "3.7", "3.6"),
            ("3.7", "3.7", "3.6", "", ""),
            ("3.7", "3.6", "3.6", "3.7", ""),
        ] {
            let state = ClusterState {
                leader: leader.parse().unwrap(),
                current: Release::parse(current),
                downgrade: Release::parse(downgrade),
                lowest: Release::parse(lowest),
            };
            let case = format!("{leader}/{current}/{downgrade}/{lowest}");
            assert_eq!(state.next_version(), Release::parse(expected), "{case}");
        }
    }

    #[test]
    fn v3_entries_are_written_unless_a_member_may_be_older_than_3_5() {
        for (versions, expected) in
            [("3.5 3.5", true), ("3.5 3.4", false), ("3.5 ?", false), ("3.5 ? 3.6", true)]
        {
            let reported = Reported(versions.split(' ').map(Release::parse).collect());
            assert_eq!(reported.take_v3_entries(), expected, "{versions}");
        }
    }
}
