//! The connections between members, from their metrics.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use agent::doctor::metrics::Metrics;
use base::MemberId;
use futures::future::join_all;
use host::problem::{Problem, ProblemCode};

use super::sample::Sample;
use crate::endpoints::view::ClusterView;

/// A member that has run for less time may still be connecting.
const START_GRACE: Duration = Duration::from_secs(10);

/// Pairs of serving voters that are not connected, the lower ID first.
#[derive(Debug, Default)]
pub(super) struct DownLinks(BTreeSet<(MemberId, MemberId)>);

impl DownLinks {
    /// The links that are down in `samples`, and again after `pause`.
    pub(super) async fn confirmed(
        view: &ClusterView,
        samples: &[Option<Sample>],
        pause: Duration,
        now: SystemTime,
    ) -> Self {
        let serving = view.answers.iter().zip(samples).filter(|it| it.0.is_healthy_voter());
        let serving =
            Vec::from_iter(serving.filter_map(|(it, sample)| Some((it, sample.as_ref()?))));
        let pages = serving.iter().map(|(it, sample)| (it.status.member, sample.last.clone()));
        let first = Self::among(&Vec::from_iter(pages), now);
        if first.0.is_empty() {
            return first;
        }
        tokio::time::sleep(pause).await;
        let pages = join_all(serving.iter().map(async |(it, sample)| {
            Some((it.status.member, it.reader.metrics(&sample.url, it.status.member).await?))
        }));
        let second = Self::among(&Vec::from_iter(pages.await.into_iter().flatten()), now);
        Self(&first.0 & &second.0)
    }

    /// Both ends must agree: one failed request marks a peer as inactive, even if its streams work.
    fn among(pages: &[(MemberId, Metrics)], now: SystemTime) -> Self {
        // A peer that has never connected has no series.
        let lacks = |page: &Metrics, peer: MemberId| {
            !page.peers.is_empty()
                && page.peers.get(&peer.to_string()) != Some(&true)
                && !page.is_younger_than(START_GRACE, now)
        };
        let pairs = pages.iter().flat_map(|a| pages.iter().map(move |b| (a, b)));
        let down = pairs.filter(|(a, b)| a.0 < b.0 && lacks(&a.1, b.0) && lacks(&b.1, a.0));
        Self(down.map(|(a, b)| (a.0, b.0)).collect())
    }

    pub(super) fn problems(&self, view: &ClusterView) -> impl Iterator<Item = Problem> {
        self.0.iter().map(|&(one, other)| {
            let mut names = [view.name_of(one), view.name_of(other)];
            names.sort();
            let text = format!("{} have no peer connection with each other", names.join(" and "));
            Problem::of_cluster(ProblemCode::LinkDown, text)
        })
    }

    /// An upper bound on the failures that the cluster survives, if a link imposes one.
    pub(super) fn tolerance(&self, view: &ClusterView) -> Option<usize> {
        let ids = Vec::from_iter(view.healthy_voters().map(|it| it.status.member));
        let reaches =
            |a: usize, b: usize| !self.0.contains(&(ids[a].min(ids[b]), ids[a].max(ids[b])));
        (!self.0.is_empty())
            .then(|| agent::tolerance_with_links(view.voters().count(), ids.len(), reaches))
    }
}

/// Distinguishes a member that is cut off from one that is stalled.
pub(super) fn describe(view: &ClusterView, page: &Metrics) -> Option<String> {
    let leader = if page.has_leader? { "a leader" } else { "no leader" };
    let peers = view.members.len().checked_sub(1).filter(|it| *it > 0)?;
    // Older versions lack the metric.
    if page.peers.is_empty() {
        return Some(format!("it has {leader}"));
    }
    let active = view.members.iter().filter(|it| page.peers.get(&it.id.to_string()) == Some(&true));
    Some(format!("it has {leader}, and is connected to {} of {peers} peers", active.count()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_down_only_if_both_ends_have_had_time_and_agree() {
        let down = |peer_of_second: u64, uptime_s| {
            let pages = [(1, 3), (2, peer_of_second)].map(|(id, peer)| {
                let mut page = Metrics::default();
                page.peers.insert(MemberId::new(peer).to_string(), true);
                page.started_s = Some(0.0);
                (MemberId::new(id), page)
            });
            DownLinks::among(&pages, SystemTime::UNIX_EPOCH + Duration::from_secs(uptime_s)).0.len()
        };
        assert_eq!([down(3, 60), down(1, 60), down(3, 5)], [1, 0, 0]);
    }
}
