//! Asks several agents concurrently which cluster they belong to, so that a dead host costs little.

use std::{collections::BTreeMap, time::Duration};

use agent::connection::Target;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Fuse},
    stream::{FuturesOrdered, FuturesUnordered},
};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::Channel;
use wire::agentpb::{HistoryRequest, SpecResponse, agent_client::AgentClient};

use super::{
    ask::{applied_spec, status},
    choose::{self, AgentMembership, HeldSpec},
    dial::{HELLO_MAX, Link, Unreachable, dial},
};
use crate::{
    connect::{
        context::{self, Context},
        options::TlsOptions,
    },
    outcome::{Failure, NO_AGENT},
};

/// How long to wait for the other agents after a member has answered.
const GRACE: Duration = Duration::from_millis(500);
/// The same until a majority confirms its spec. An agent at a distant site may hold a newer one, and
/// needs about five round trips to answer.
const GRACE_UNCONFIRMED: Duration = Duration::from_millis(1500);
/// How long an older agent may take to confirm its quorum. It waits up to 2 s for its peers.
const MAJORITY_MAX: Duration = Duration::from_secs(3);

/// An address to try.
#[derive(Debug, Clone)]
pub(super) struct Route {
    /// The host that the agent's certificate must name; empty if only the address is known.
    pub(super) host: String,
    pub(super) address: String,
}

impl Route {
    pub(super) fn to_host(host: &str, port: u16) -> Self {
        Self { host: host.to_owned(), address: format!("{host}:{port}") }
    }

    pub(super) fn to_address(address: &str) -> Self {
        Self { host: String::new(), address: address.to_owned() }
    }
}

/// An agent that has answered.
#[derive(Debug)]
pub(super) struct Candidate {
    pub(super) agent: AgentClient<Channel>,
    pub(super) membership: AgentMembership,
    /// Whether it knows a leader agent; `None` if it does not report that.
    has_leader: Option<bool>,
}

impl Candidate {
    pub(super) async fn examine(Link { mut agent, host }: Link) -> Self {
        let applied = spec_of(&mut agent).await;
        let held = applied.as_ref().and_then(summary);
        let has_leader = applied.and_then(|it| it.has_leader);
        Self { agent, membership: AgentMembership { host, held }, has_leader }
    }

    /// Whether the agent is in touch with a quorum of agents. Only an older agent needs a call.
    fn has_quorum(&self) -> BoxFuture<'static, bool> {
        if let Some(known) = self.has_leader {
            return Box::pin(std::future::ready(known));
        }
        let hosts = self.membership.held.as_ref().map_or(0, |held| held.hosts.len());
        let check = timeout(MAJORITY_MAX, reaches_majority(self.agent.clone(), hosts));
        Box::pin(check.map(|result| result == Ok(true)))
    }
}

/// Asks an older agent. `History` is the cheapest call that contacts its peers: `Status` observes
/// every node, and `Majority` commits an entry.
async fn reaches_majority(mut agent: AgentClient<Channel>, hosts: usize) -> bool {
    if let Ok(answer) = agent.history(HistoryRequest { window_ms: 0 }).await {
        return answer.get_ref().unreachable.len() * 2 < hosts;
    }
    status(&mut agent).await.is_ok_and(|report| !report.agents_lack_quorum())
}

/// The position of the first check that passes, or else 0. A single check is not awaited.
async fn first_with_quorum(mut checks: FuturesOrdered<BoxFuture<'static, bool>>) -> usize {
    let count = checks.len();
    for at in 0..count {
        if count == 1 || checks.next().await == Some(true) {
            return at;
        }
    }
    0
}

/// The agent's spec, or `None` if it has none or the call fails.
pub(super) async fn held_by(agent: &mut AgentClient<Channel>) -> Option<HeldSpec> {
    summary(&spec_of(agent).await?)
}

async fn spec_of(agent: &mut AgentClient<Channel>) -> Option<SpecResponse> {
    timeout(HELLO_MAX, applied_spec(agent, "")).await.ok()?.ok()?
}

fn summary(applied: &SpecResponse) -> Option<HeldSpec> {
    let loaded = spec::parse(applied.source.as_ref(), &applied.text).ok()?;
    Some(HeldSpec::of(&loaded.spec, applied.revision))
}

/// The results of a probe, in the order of its routes. Routes that were still pending are absent.
#[derive(Debug, Default)]
pub(super) struct Probed {
    pub(super) answers: Vec<(Route, Candidate)>,
    pub(super) failures: Vec<(Route, Unreachable)>,
}

impl Probed {
    pub(super) fn memberships(&self) -> Vec<&AgentMembership> {
        self.answers.iter().map(|(_, candidate)| &candidate.membership).collect()
    }

    /// The first agent that belongs to the cluster's control group.
    pub(super) fn member(&self, cluster: &str) -> Option<&Candidate> {
        Some(&self.answers[choose::first_member(cluster, &self.memberships())?].1)
    }

    /// The first member that has a quorum, or else the first member (R21). A probe waits for a
    /// majority, which overlaps every quorum, so no further answer is needed.
    pub(super) async fn best_member(&self, cluster: &str) -> Option<&Candidate> {
        let members = choose::members(cluster, &self.memberships());
        let mut checks = FuturesOrdered::new();
        for &at in &members {
            checks.push_back(self.answers[at].1.has_quorum());
        }
        let best = first_with_quorum(checks).await;
        members.get(best).map(|&at| &self.answers[at].1)
    }

    /// The failure to report if the caller's certificate is revoked, or its CA has expired.
    pub(super) fn rejection(&self) -> Option<Failure> {
        let (_, why) = self.failures.iter().find(|(_, it)| it.is_general)?;
        Some(Failure::new(NO_AGENT, &why.reason))
    }

    /// The addresses that failed. Neighbours with the same reason share it.
    pub(super) fn reasons(&self) -> Vec<String> {
        let line = |alike: &[(Route, Unreachable)]| {
            let addresses = Vec::from_iter(alike.iter().map(|(route, _)| route.address.as_str()));
            format!("{} ({})", addresses.join(", "), alike[0].1.reason)
        };
        self.failures.chunk_by(|a, b| a.1.reason == b.1.reason).map(line).collect()
    }

    /// The agent list for a context that has the `known` addresses. Addresses are dropped only if a
    /// majority confirms the spec, because a single agent may be out of date.
    pub(super) fn agents(&self, cluster: &str, known: &[String]) -> Vec<String> {
        let all = self.memberships();
        let Some(newest) = choose::newest(cluster, &all) else { return known.to_vec() };
        let is_confirmed = choose::is_confirmed(cluster, &all);
        // For example, a DNS name or a tunnel that leads to one of the hosts.
        let is_alias = |address: &String| {
            self.answers.iter().any(|(route, Candidate { membership, .. })| {
                route.address == *address && newest.hosts.contains(&membership.host)
            })
        };
        let mut agents = newest.addresses();
        for address in known {
            if !agents.contains(address) && (!is_confirmed || is_alias(address)) {
                agents.push(address.clone());
            }
        }
        agents
    }

    /// Updates the context's agent list.
    pub(super) fn refresh(&self, context: &Context) {
        context::set_agents(context, &self.agents(context.cluster_name(), &context.agents));
    }
}

type Attempt = Result<Candidate, Unreachable>;

fn attempt(at: usize, route: Route, tls: TlsOptions) -> BoxFuture<'static, (usize, Attempt)> {
    Box::pin(async move {
        match dial(Target { host: &route.host, address: &route.address }, &tls).await {
            Ok(link) => (at, Ok(Candidate::examine(link).await)),
            Err(unreachable) => (at, Err(unreachable)),
        }
    })
}

/// Tries all routes, until the choice among the agents of `cluster` is clear.
pub(super) async fn probe(routes: &[Route], tls: &TlsOptions, cluster: &str) -> Probed {
    let mut pending = FuturesUnordered::new();
    for (at, route) in routes.iter().enumerate() {
        pending.push(attempt(at, route.clone(), tls.clone()));
    }
    let mut done: BTreeMap<usize, Attempt> = BTreeMap::new();
    let (mut grace, mut first_member_at) = (Box::pin(Fuse::terminated()), None);
    while !is_settled(cluster, &done) {
        let next = tokio::select! {
            next = pending.next() => next,
            () = &mut grace => None,
        };
        let Some((at, result)) = next else { break };
        if result.as_ref().is_ok_and(|it| it.membership.is_member(cluster)) {
            first_member_at.get_or_insert_with(Instant::now);
        }
        done.insert(at, result);
        if let Some(since) = first_member_at {
            let all: Vec<_> = done.values().flatten().map(|it| &it.membership).collect();
            let limit = if choose::is_confirmed(cluster, &all) { GRACE } else { GRACE_UNCONFIRMED };
            grace.set(sleep_until(since + limit).fuse());
        }
    }
    let mut probed = Probed::default();
    for (at, result) in done {
        match result {
            Ok(candidate) => probed.answers.push((routes[at].clone(), candidate)),
            Err(unreachable) => probed.failures.push((routes[at].clone(), unreachable)),
        }
    }
    probed
}

/// Whether a majority agrees on the spec, and no pending route precedes the first member.
fn is_settled(cluster: &str, done: &BTreeMap<usize, Attempt>) -> bool {
    let answers = done.iter().filter_map(|(at, it)| Some((*at, &it.as_ref().ok()?.membership)));
    let (indexes, all): (Vec<usize>, Vec<&AgentMembership>) = answers.unzip();
    choose::is_confirmed(cluster, &all)
        && choose::first_member(cluster, &all)
            .is_some_and(|first| (0..indexes[first]).all(|at| done.contains_key(&at)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `None` stands for an agent that never answers.
    async fn chosen(answers: &[Option<bool>]) -> usize {
        let mut checks: FuturesOrdered<BoxFuture<'static, bool>> = FuturesOrdered::new();
        for &answer in answers {
            match answer {
                Some(known) => checks.push_back(Box::pin(std::future::ready(known))),
                None => checks.push_back(Box::pin(std::future::pending::<bool>())),
            }
        }
        first_with_quorum(checks).await
    }

    #[tokio::test]
    async fn the_first_agent_with_a_quorum_is_chosen_without_waiting_for_others_r21() {
        assert_eq!(chosen(&[Some(true), None]).await, 0);
        assert_eq!(chosen(&[Some(false), Some(true), Some(true)]).await, 1);
        assert_eq!(chosen(&[Some(false), Some(false)]).await, 0);
        assert_eq!(chosen(&[None]).await, 0);
    }
}
