//! Combines the hosts' vitals into statements about nodes and links. Missing data supports none.

use std::time::Duration;

use host::{Link, LinkState, MemberReport, Vitals};
use plan::{Instability, NodeObservation, Observation, Process, Role};

use crate::cluster::host_answer::HostAnswer;

/// A shorter failure is not reported.
const FAILURE_MIN: Duration = Duration::from_secs(5);
/// The time in which the other hosts notice that a process has started.
const SETTLED: Duration = Duration::from_secs(10);
/// A shorter silence of only the peer port may be due to load.
const SILENCE_MIN: Duration = Duration::from_secs(20);
/// A health check starts every second.
const READ_AGE_MAX: Duration = Duration::from_secs(2);
/// A link with this many recent outages flaps.
pub(super) const OUTAGES_MIN: usize = 3;
const CRASHES_MIN: usize = 2;
const RESTARTS_MIN: u64 = 3;

#[derive(Debug)]
pub(crate) struct Evidence<'a> {
    pub(crate) answers: &'a [HostAnswer],
    pub(crate) observation: &'a Observation,
}

impl Evidence<'_> {
    pub(super) fn vitals(&self, node: &str) -> Option<&Vitals> {
        let mut hosts = self.answers.iter().filter(|it| !it.elsewhere.contains(node));
        hosts.find_map(|it| it.facts.as_ref().ok()?.vitals.get(node))
    }

    pub(super) fn report(&self, node: &str) -> Option<&MemberReport> {
        self.answers.iter().flat_map(HostAnswer::reports).find(|it| it.name == node)
    }

    pub(super) fn link(&self, from: &str, to: &str) -> Option<&Link> {
        self.vitals(from)?.links.get(to)
    }

    pub(super) fn is_healthy(&self, node: &str) -> bool {
        self.observation.node(node).is_some_and(NodeObservation::is_healthy)
    }

    pub(super) fn is_crashing(&self, node: &str) -> bool {
        // A requested restart resets `restarts`, but not `crashes`.
        let crashes = self.vitals(node).map_or(0, |it| it.crashes);
        crashes > CRASHES_MIN
            || crashes == CRASHES_MIN
                && self.report(node).is_some_and(|it| it.restarts >= RESTARTS_MIN)
    }

    /// For how long the node has ignored its own agent, unless a start or a copy explains that.
    pub(super) fn silence(&self, node: &str) -> Option<Duration> {
        let vitals = self.vitals(node)?;
        let runs = matches!(self.observation.node(node)?.process.known()?, Process::Running(_));
        (runs && !vitals.is_copying && vitals.silent_for >= FAILURE_MIN)
            .then_some(vitals.silent_for)
    }

    /// The link, if it fails and the state of the process at its end does not explain that.
    pub(super) fn failing(&self, from: &str, to: &str) -> Option<&Link> {
        let link = self.link(from, to).filter(|it| it.lasted >= FAILURE_MIN)?;
        let target = self.observation.node(to)?;
        // An expired CA also separates the agents, and a TLS error shows that a process runs.
        let Some(report) = self.report(to) else {
            return (link.state == LinkState::Rejected).then_some(link);
        };
        let (Process::Running(run) | Process::Starting(run)) = target.process.known()? else {
            return None;
        };
        let advertised = run.launch.environment.get("ETCD_INITIAL_ADVERTISE_PEER_URLS");
        if report.uptime_s? < SETTLED.as_secs() || advertised.is_some_and(|it| *it != link.url) {
            return None;
        }
        let listens = self.vitals(to).is_some_and(|it| it.ready_for >= Some(SETTLED));
        let fails = match link.state {
            LinkState::Unreachable | LinkState::Rejected => true,
            LinkState::Closed => listens,
            // Silence in only one direction may be that of a process which has just resumed.
            LinkState::Silent => {
                listens
                    && link.lasted >= SILENCE_MIN
                    && target.status.known().is_some()
                    && self.link(to, from).is_some_and(|it| it.state != LinkState::Open)
            }
            LinkState::Open | LinkState::Unknown => false,
        };
        fails.then_some(link)
    }

    /// One direction suffices, because a member keeps writing to a stream whose packets are dropped.
    pub(super) fn is_severed(&self, one: &str, other: &str) -> bool {
        self.failing(one, other).is_some() || self.failing(other, one).is_some()
    }

    /// Whether the link is severed, or flaps.
    pub(super) fn is_unreliable(&self, one: &str, other: &str) -> bool {
        let both = [self.link(one, other), self.link(other, one)];
        self.is_severed(one, other)
            || both.into_iter().flatten().any(|it| it.outages >= OUTAGES_MIN)
    }

    /// The voters that count as healthy only by an earlier check, while this observation's own read
    /// through them has failed.
    pub(crate) fn unconfirmed(&self) -> Vec<String> {
        let hosts =
            self.answers.iter().flat_map(|it| &it.facts).filter(|it| it.members.known().is_none());
        let late = hosts.flat_map(|it| &it.vitals).filter(|(_, it)| it.read_age >= READ_AGE_MAX);
        late.map(|(node, _)| node.clone()).filter(|node| self.is_healthy(node)).collect()
    }

    /// The reasons not to rely on voters that may be healthy now.
    pub(crate) fn instabilities(&self) -> Vec<Instability> {
        let nodes = self.observation.nodes.iter();
        let voters: Vec<String> = nodes
            .filter(|node| node.status.known().is_some_and(|it| it.role != Role::Learner))
            .map(|node| node.name.clone())
            .collect();
        let crashing = voters.iter().filter(|node| self.is_crashing(node));
        let severed = pairs(&voters).filter(|(one, other)| self.is_unreliable(one, other));
        let severed = severed.map(|(one, other)| Instability::Severed(one.clone(), other.clone()));
        crashing.cloned().map(Instability::Crashing).chain(severed).collect()
    }
}

pub(super) fn pairs(nodes: &[String]) -> impl Iterator<Item = (&String, &String)> {
    nodes
        .iter()
        .enumerate()
        .flat_map(move |(at, one)| nodes[at + 1..].iter().map(move |other| (one, other)))
}
