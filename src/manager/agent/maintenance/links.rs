//! Probes the peer ports of the members on other hosts, so that an observation only copies results.

mod dial;

use std::{collections::BTreeMap, sync::Arc};

use futures::future::join_all;
use host::{Link, LinkState};
use spec::Launch;
use tokio::time::{Duration, Instant};

use self::dial::{Attempt, Connection};
use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
};

/// The period over which outages and losses are counted.
const WINDOW: Duration = Duration::from_secs(120);
/// A link without either for this long counts as repaired.
const QUIET: Duration = Duration::from_secs(30);
/// The pause after an attempt that the other member may have logged.
const RETRY_PAUSE: Duration = Duration::from_secs(4);

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Route {
    from: String,
    /// A new process may have other certificates.
    run: u64,
    to: String,
    url: String,
}

#[derive(Debug, Default)]
pub(crate) struct Links(BTreeMap<Route, Tracker>);

impl Periodic for Links {
    const NAME: &'static str = "links";
    const PERIOD: Duration = Duration::from_secs(1);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let mut probes = Vec::new();
        for (route, launch) in routes(cluster) {
            let mut tracker = self.0.remove(&route).unwrap_or_default();
            probes.push(async move {
                if tracker.is_due() {
                    let attempt = dial::attempt(&mut tracker.connection, &route.url, &launch).await;
                    tracker.note(attempt, Instant::now());
                }
                (route, tracker)
            });
        }
        self.0 = join_all(probes).await.into_iter().collect();
        let mut links = cluster.links.lock();
        links.results.clear();
        for (Route { from, to, url, .. }, tracker) in &self.0 {
            links.results.entry(from.clone()).or_default().insert(to.clone(), tracker.link(url));
        }
        Round::Done
    }
}

fn routes(cluster: &AgentContext) -> Vec<(Route, Launch)> {
    let Ok(Some(spec)) = cluster.spec() else { return Vec::new() };
    let state = cluster.control.state();
    let members = cluster.links.lock().members.clone();
    let mut routes = Vec::new();
    for (from, node) in cluster.host.nodes() {
        let Some(run) = node.state.borrow().phase.running().cloned() else { continue };
        for to in spec
            .nodes
            .iter()
            .filter(|it| state.is_desired(&it.name) && !cluster.host.keeps(&it.name))
        {
            // The spec's URL may not be in effect yet.
            let listed = members.iter().find(|it| it.name == to.name);
            let urls = listed.map_or(&to.advertise_peer_urls, |it| &it.peer_urls);
            // The failure of one of several URLs would prove nothing.
            if let [url] = urls.as_slice() {
                let route = Route {
                    from: from.clone(),
                    run: run.run,
                    to: to.name.clone(),
                    url: url.clone(),
                };
                routes.push((route, run.launch.clone()));
            }
        }
    }
    routes
}

/// The history of one route.
#[derive(Debug, Default)]
struct Tracker {
    connection: Option<Connection>,
    latest: Attempt,
    /// The first and the latest of the consecutive attempts with the same kind of result.
    span: Option<(Instant, Instant)>,
    outages: Vec<Instant>,
    losses: Vec<Instant>,
}

impl Tracker {
    fn is_due(&self) -> bool {
        matches!(self.latest.state, LinkState::Open | LinkState::Unreachable)
            || self.span.is_none_or(|(_, last)| last.elapsed() >= RETRY_PAUSE)
    }

    fn note(&mut self, attempt: Attempt, now: Instant) {
        // A process that restarts or is busy is `Closed` or `Silent`, which is no outage of the network.
        if (self.latest.state, attempt.state) == (LinkState::Unreachable, LinkState::Open) {
            self.outages.push(now);
        } else if attempt.is_lossy {
            self.losses.push(now);
        }
        let is_quiet = self.outages.iter().chain(&self.losses).all(|at| now - *at >= QUIET);
        for times in [&mut self.outages, &mut self.losses] {
            times.retain(|at| !is_quiet && now - *at < WINDOW);
        }
        // A reset can overtake the TLS alert, and a firewall may answer only some packets.
        let kind = |state| match state {
            LinkState::Rejected | LinkState::Unreachable => LinkState::Closed,
            other => other,
        };
        let span = self.span.filter(|_| kind(self.latest.state) == kind(attempt.state));
        self.span = Some((span.map_or(now, |(first, _)| first), now));
        self.latest = attempt;
    }

    fn link(&self, url: &str) -> Link {
        Link {
            url: url.to_owned(),
            state: self.latest.state,
            error: self.latest.error.clone(),
            lasted: self.span.map_or(Duration::ZERO, |(first, last)| last - first),
            outages: self.outages.len(),
            losses: self.losses.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each character is the attempt of one second.
    fn after(history: &str) -> Link {
        let (mut tracker, mut now) = (Tracker::default(), Instant::now());
        for result in history.chars() {
            let state = match result {
                'u' => LinkState::Unreachable,
                'c' => LinkState::Closed,
                's' => LinkState::Silent,
                _ => LinkState::Open,
            };
            now += Duration::from_secs(1);
            tracker.note(Attempt { state, error: String::new(), is_lossy: result == 'l' }, now);
        }
        tracker.link("")
    }

    #[test]
    fn only_faults_of_the_network_are_counted_until_the_link_is_quiet() {
        let link = after(".uu.u.cc.ss.l.");
        assert_eq!((link.outages, link.losses), (2, 1));
        let link = after(&format!("u.l{}", ".".repeat(30)));
        assert_eq!((link.outages, link.losses), (0, 0));
    }

    #[test]
    fn any_other_result_interrupts_a_silence() {
        assert_eq!(after("ssscss").lasted, Duration::from_secs(1));
        assert_eq!(after(".ucu").lasted, Duration::from_secs(2));
    }
}
