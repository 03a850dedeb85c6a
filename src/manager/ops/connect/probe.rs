//! Asks several agents concurrently which cluster they belong to, so that a dead host costs little.

use std::{collections::BTreeMap, time::Duration};

use agent::connection::Target;
use futures::{
    FutureExt as _, StreamExt as _,
    future::{BoxFuture, Fuse},
    stream::FuturesUnordered,
};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::transport::Channel;
use wire::agentpb::{SpecResponse, agent_client::AgentClient};

use super::{
    ask::applied_spec,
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
    /// Whether it knows a leader agent, and so is in touch with a quorum.
    has_leader: bool,
}

impl Candidate {
    pub(super) async fn examine(Link { mut agent, host }: Link) -> Self {
        let applied = spec_of(&mut agent).await;
        let held = applied.as_ref().and_then(summary);
        let has_leader = applied.is_some_and(|it| it.has_leader());
        Self { agent, membership: AgentMembership { host, held }, has_leader }
    }
}

/// The position of the first agent that has a quorum, or else 0.
fn first_with_quorum(has_quorum: impl IntoIterator<Item = bool>) -> usize {
    has_quorum.into_iter().position(|it| it).unwrap_or(0)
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
    pub(super) fn best_member(&self, cluster: &str) -> Option<&Candidate> {
        let members = choose::members(cluster, &self.memberships());
        let best = first_with_quorum(members.iter().map(|&at| self.answers[at].1.has_leader));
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

    #[test]
    fn the_first_agent_with_a_quorum_is_chosen_r21() {
        assert_eq!(first_with_quorum([true, false]), 0);
        assert_eq!(first_with_quorum([false, true, true]), 1);
        assert_eq!(first_with_quorum([false, false]), 0);
    }
}
