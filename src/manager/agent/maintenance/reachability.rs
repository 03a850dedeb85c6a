//! Records in the event history when the leader agent loses a host, and when that host is back.

use std::{collections::BTreeMap, sync::Arc};

use control::Entry;
use tokio::time::{Duration, Instant};

use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
};

/// A restart of an agent takes less.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Since when each host has been unreachable.
#[derive(Debug, Default)]
pub(crate) struct Reachability(BTreeMap<String, Instant>);

impl Periodic for Reachability {
    const NAME: &'static str = "reachability";
    const PERIOD: Duration = Duration::from_secs(5);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let (Ok(Some(spec)), Some(_)) = (cluster.spec(), cluster.leader_term()) else {
            self.0.clear();
            return Round::Done;
        };
        let hosts = cluster.hosts(&spec);
        self.0.retain(|host, _| hosts.contains(host));
        for host in hosts {
            let lost = format!("the leader agent has lost contact with {host}");
            let back = format!("the leader agent is in contact with {host} again");
            let answers = cluster.host.name() == Some(&host)
                || cluster.handshake_host(&host, &spec).await.is_some();
            let state = cluster.control.state();
            let last = state.journal.iter().rfind(|line| line.text == lost || line.text == back);
            let was_lost = last.is_some_and(|line| line.text == lost);
            let news = if answers {
                self.0.remove(&host);
                was_lost.then_some(back)
            } else {
                let since = self.0.entry(host).or_insert_with(Instant::now);
                (!was_lost && since.elapsed() >= SILENCE_MAX).then_some(lost)
            };
            if let Some(text) = news {
                // The next round repeats a failed commit.
                drop(cluster.commit_as_leader(Entry::event(text)).await);
            }
        }
        Round::Done
    }
}
