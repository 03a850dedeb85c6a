//! Decides when a follower agent uploads in place of a leader agent that cannot.
//!
//! Followers poll the hosts' upload reports. They need no agreement, because a stand-in never
//! prunes: two uploaders at once only store some revisions twice.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use spec::StoreUrl;
use tokio::{
    sync::{oneshot, watch},
    time::sleep,
};

use crate::{
    backups::upload_reports::{is_uploading, needs_stand_in, uploads_of},
    cluster::AgentContext,
    hosts,
};

/// The interval between polls while the leader agent uploads, and while it fails.
const POLL_IDLE: Duration = Duration::from_secs(10);
const POLL_FAILING: Duration = Duration::from_secs(4);

/// For each object store, whether this follower should upload, and the task that finds out.
#[derive(Debug, Default)]
pub(super) struct StandIns(BTreeMap<StoreUrl, (watch::Receiver<bool>, oneshot::Receiver<()>)>);

impl StandIns {
    pub(super) fn follow(&mut self, cluster: &Arc<AgentContext>, urls: &[StoreUrl]) {
        let urls = if cluster.leader_term().is_some() { &[] } else { urls };
        self.0.retain(|url, _| urls.contains(url));
        for url in urls {
            self.0.entry(url.clone()).or_insert_with(|| {
                let (cluster, url, (sender, duty)) =
                    (cluster.clone(), url.clone(), watch::channel(false));
                (duty, host::spawn_owned(async move { monitor(&cluster, &url, sender).await }))
            });
        }
    }

    pub(super) fn is_needed(&self, url: &StoreUrl) -> bool {
        self.0.get(url).is_some_and(|(duty, _)| *duty.borrow())
    }
}

/// Never returns.
async fn monitor(cluster: &AgentContext, url: &StoreUrl, duty: watch::Sender<bool>) {
    let (url, mut failed_polls) = (url.to_string(), 0);
    loop {
        sleep(if failed_polls == 0 { POLL_IDLE } else { POLL_FAILING }).await;
        let followers = poll(cluster, &url).await;
        failed_polls = if followers.is_some() { failed_polls + 1 } else { 0 };
        duty.send_replace(
            followers.is_some_and(|(rank, uploading)| stands_in(rank, &uploading, failed_polls)),
        );
    }
}

/// If the leader agent needs a stand-in, returns this host's position among the followers, and
/// whether each of them uploads.
async fn poll(cluster: &AgentContext, url: &str) -> Option<(usize, Vec<bool>)> {
    let (spec, own) = (cluster.spec().ok()??, cluster.host.name()?);
    let leader = {
        let state = cluster.control.state();
        let member = state.group.leader?.member;
        let leads = |host: &String| state.group.of_host(host).is_some_and(|(it, _)| it == member);
        cluster.hosts(&spec).into_iter().find(leads).filter(|host| host != own)?
    };
    let facts = cluster.ask_host(&leader, &spec, None).await.ok()?;
    if !facts.uploads.iter().any(|it| it.url == url && needs_stand_in(it)) {
        return None;
    }
    let mut answers = hosts::ask_all_hosts(cluster, &spec, None).await;
    answers.retain(|answer| !answer.leads);
    let rank = answers.iter().position(|answer| answer.host == own)?;
    let uploading =
        answers.iter().map(|answer| uploads_of(answer).any(|it| it.url == url && is_uploading(it)));
    Some((rank, uploading.collect()))
}

/// The first follower that already uploads continues. Otherwise the followers try in turn, because
/// an earlier one may be down, lack access or run a build without failover.
fn stands_in(rank: usize, uploading: &[bool], failed_polls: usize) -> bool {
    match uploading.iter().position(|is_uploading| *is_uploading) {
        Some(first) => first == rank,
        None => failed_polls >= 2 + 3 * rank,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn followers_try_in_turn_and_only_one_continues() {
        let duties =
            |uploading: [bool; 2], polls| [0, 1].map(|it| stands_in(it, &uploading, polls));
        assert_eq!(duties([false, false], 1), [false, false], "the leader retries first");
        assert_eq!(duties([false, false], 2), [true, false]);
        assert_eq!(duties([false, false], 5), [true, true]);
        assert_eq!(duties([false, true], 9), [false, true]);
        assert_eq!(duties([true, true], 9), [true, false]);
    }
}
