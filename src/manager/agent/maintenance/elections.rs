//! Records changes of etcd's leader as events. Only the leader agent writes them, in an entry that
//! every build can read.

use std::sync::Arc;

use base::{ErrorChain, MemberId, Term};
use control::EventKind;
use control::{ControlState, Entry};
use tokio::time::{Duration, Instant};

use crate::{
    admission::Operation,
    background::{Periodic, Round},
    cluster::AgentContext,
    hosts,
};

const POLL: Duration = Duration::from_secs(1);
/// The additional delay before other hosts are asked, which is far more expensive.
const REMOTE_DELAY: Duration = Duration::from_secs(2);
/// The number of events that may be recorded in quick succession.
const BURST: u32 = 10;
/// The interval between events after that, so that elections cannot displace all other events.
const INTERVAL: Duration = Duration::from_secs(5 * 60);

pub(crate) struct Elections {
    limit: RateLimit,
    /// The cluster generation and the term that were last recorded.
    last: Option<((uuid::Uuid, base::Epoch), Term)>,
    warned_term: Option<Term>,
}

impl Default for Elections {
    fn default() -> Self {
        Self { limit: RateLimit { full_at: Instant::now() }, last: None, warned_term: None }
    }
}

impl Periodic for Elections {
    const NAME: &'static str = "elections";
    const PERIOD: Duration = POLL;
    const ADMISSION: Option<Operation> = Some(Operation::DataUpkeep);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        if !may_record(cluster) || !self.limit.allows(Instant::now()) {
            return Round::Done;
        }
        let Some((term, leader)) = Box::pin(current_leader(cluster)).await else {
            return Round::Done;
        };
        let state = cluster.control.state();
        let Some(lineage) = state.formed_lineage() else { return Round::Done };
        let generation = (lineage.uuid, lineage.epoch);
        if self.last.is_some_and(|(known, recorded)| known == generation && term <= recorded) {
            return Round::Done;
        }
        let leads = |node: &&str| lineage.member(node).is_some_and(|(_, id)| id == leader);
        let Some(node) = lineage.members().find(leads) else { return Round::Done };
        let text = format!("{node} is the etcd leader in term {term} of epoch {}", lineage.epoch);
        if !is_recorded(&state, &text) {
            if let Err(error) = cluster.commit_as_leader(Entry::event(text)).await {
                if self.warned_term.replace(term) != Some(term) {
                    tracing::warn!("cannot record the etcd leader: {}", ErrorChain(&error));
                }
                return Round::Done;
            }
            self.limit.spend(Instant::now());
        }
        self.last = Some((generation, term));
        Round::Done
    }
}

/// A single voter has no leader changes, although each restart starts a term.
fn may_record(cluster: &AgentContext) -> bool {
    let state = cluster.control.state();
    cluster.leader_term().is_some()
        && state.formed_lineage().is_some_and(|lineage| lineage.voters() > 1)
}

/// The leader of the highest term, according to this host's nodes or else to all nodes.
async fn current_leader(cluster: &AgentContext) -> Option<(Term, MemberId)> {
    let local = cluster.host.nodes().values().filter_map(|node| node.probe.borrow().leader()).max();
    if local.is_some() || cluster.group.is_none() {
        return local;
    }
    tokio::time::sleep(REMOTE_DELAY).await;
    let spec = cluster.spec().ok()??;
    let observation = hosts::observe(cluster, &spec).await;
    let statuses = observation.nodes.iter().filter_map(|node| node.status.known());
    statuses.filter_map(|status| Some((status.term, status.leader?))).max()
}

/// Whether an earlier leader agent has recorded the same event since the cluster was formed.
fn is_recorded(state: &ControlState, text: &str) -> bool {
    let mut recent = state.events.iter().rev().take_while(|event| event.kind != EventKind::Lineage);
    recent.any(|event| event.what == text)
}

/// A bucket of [`BURST`] tokens that gains one per [`INTERVAL`].
struct RateLimit {
    full_at: Instant,
}

impl RateLimit {
    fn allows(&self, now: Instant) -> bool {
        self.full_at <= now + INTERVAL * (BURST - 1)
    }

    fn spend(&mut self, now: Instant) {
        self.full_at = self.full_at.max(now) + INTERVAL;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_of_constant_elections_causes_few_events() {
        let start = Instant::now();
        let (mut limit, mut recorded) = (RateLimit { full_at: start }, 0);
        for now in (0..=3600).map(|second| start + Duration::from_secs(second)) {
            if limit.allows(now) {
                limit.spend(now);
                recorded += 1;
            }
        }
        assert_eq!(recorded, BURST + 12);
    }
}
