//! The verdict on the members and their links, from the evidence of all hosts (R21). Pure.

pub(crate) mod evidence;
pub(crate) mod hung;

use control::ControlState;
use host::{
    LinkState,
    problem::{AdvisedCommand, Problem, ProblemCode, Remedy},
};
use plan::{DataDir, Observation};
use spec::ClusterSpec;

use self::evidence::{Evidence, OUTAGES_MIN, pairs};
use crate::{cluster::host_answer::HostAnswer, quorum_loss::voters};
use supervise::Cause;

/// A link with this many recent losses is unstable.
const LOSSES_MIN: usize = 8;
/// The number of voters up to which every combination of failures is tried.
const SEARCH_MAX: usize = 11;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Verdict {
    /// At most one for each node, and one for each pair of the other nodes.
    pub(crate) problems: Vec<Problem>,
    /// An upper bound on the failures that the cluster survives, if links or crashes impose one.
    pub(crate) tolerance: Option<i64>,
}

impl Verdict {
    pub(crate) fn of(
        state: &ControlState,
        spec: &ClusterSpec,
        answers: &[HostAnswer],
        observation: &Observation,
    ) -> Self {
        // A recovery stops, replaces and readdresses members on purpose.
        if state.formed_lineage().is_none() || state.recovery.is_some() {
            return Self::default();
        }
        let evidence = Evidence { answers, observation };
        let (voters, stopped) = (voters(state), state.stopped());
        let (mut problems, mut others) = (Vec::new(), Vec::new());
        for node in spec.nodes.iter().map(|it| &it.name).filter(|it| !stopped.contains(*it)) {
            let problem = read_only(&evidence, node)
                .or_else(|| crashing(&evidence, node))
                .or_else(|| rejected(&evidence, &voters, node))
                .or_else(|| hung::problem(&evidence, state, spec, node))
                .or_else(|| cut_off(&evidence, &voters, node))
                .or_else(|| busy(&evidence, state, node));
            match problem {
                Some(problem) => problems.push(problem),
                None => others.push(node.clone()),
            }
        }
        problems.extend(pairs(&others).filter_map(|(one, other)| {
            link_down(&evidence, one, other).or_else(|| link_unstable(&evidence, one, other))
        }));
        Self { problems, tolerance: tolerance(&evidence, &voters) }
    }
}

fn read_only(evidence: &Evidence<'_>, node: &str) -> Option<Problem> {
    let dir = evidence.vitals(node)?.read_only.as_ref()?;
    let text = format!("{dir} is on a read-only file system");
    let remedy =
        "look for disk errors in its host's kernel log, then repair and remount the file system";
    Some(Problem::of_node(ProblemCode::ReadOnlyDisk, node, text).advising(remedy))
}

fn crashing(evidence: &Evidence<'_>, node: &str) -> Option<Problem> {
    // Lost or damaged data is the better explanation, and has its own remedy.
    let dir = evidence.observation.node(node)?.data_dir.known();
    if !evidence.is_crashing(node) || dir.is_some_and(|it| !matches!(it, DataDir::Formed { .. })) {
        return None;
    }
    let (count, last) =
        (evidence.vitals(node)?.crashes, evidence.report(node)?.last_exit.as_ref()?);
    let (mut text, mut remedy) =
        (format!("it crashed {count} times in the last minute"), "read its log".to_owned());
    if !last.is(Cause::Stopped) {
        text = format!("{text}; last exit: {}", last.text);
        remedy = format!("{}. To read its log, run", last.remedy);
    }
    let remedy = Remedy::run(remedy, AdvisedCommand::Logs { node: node.to_owned() });
    Some(Problem::of_node(ProblemCode::MemberCrashing, node, text).with_remedy(remedy))
}

/// TLS that fails with only some members does not show which side is at fault.
fn rejected(evidence: &Evidence<'_>, voters: &[String], node: &str) -> Option<Problem> {
    let links = voters.iter().filter(|it| *it != node).map(|other| {
        let both = [evidence.failing(node, other), evidence.failing(other, node)];
        both.into_iter().flatten().find(|it| it.state == LinkState::Rejected)
    });
    let links = links.collect::<Option<Vec<_>>>()?;
    let text = format!("TLS fails between it and every other voter: {}", links.first()?.error);
    let remedy = "renew or correct the peer certificates or their CA (docs/access/certificates.md)";
    Some(Problem::of_node(ProblemCode::CertificateRejected, node, text).advising(remedy))
}

fn cut_off(evidence: &Evidence<'_>, voters: &[String], node: &str) -> Option<Problem> {
    let lost: Vec<&str> =
        voters.iter().map(String::as_str).filter(|it| evidence.is_severed(node, it)).collect();
    (!evidence.is_healthy(node) && lost.len() * 2 >= voters.len()).then(|| {
        let text = format!("it runs, but its peer connections with {} fail", lost.join(" and "));
        Problem::of_node(ProblemCode::MemberCutOff, node, text).with_remedy(check_network())
    })
}

fn busy(evidence: &Evidence<'_>, state: &ControlState, node: &str) -> Option<Problem> {
    let cause = if state.defragmentation.as_ref().is_some_and(|it| it.node == node) {
        "the agents are defragmenting it"
    } else {
        "it is defragmenting or receiving a snapshot, as a temporary file in member/snap shows"
    };
    (evidence.vitals(node)?.is_copying && !evidence.is_healthy(node)).then(|| {
        Problem::of_node(ProblemCode::MemberBusy, node, format!("it does not answer; {cause}"))
            .advising("wait for that to finish, and do not restart it")
    })
}

fn check_network() -> Remedy {
    Remedy::run(
        "open the peer port in both directions. To test the ports and certificates, run",
        AdvisedCommand::Doctor,
    )
}

fn link_down(evidence: &Evidence<'_>, one: &str, other: &str) -> Option<Problem> {
    let mut directions = [(one, other), (other, one)].into_iter();
    let (from, to, link) =
        directions.find_map(|(from, to)| Some((from, to, evidence.failing(from, to)?)))?;
    let text = if evidence.failing(to, from).is_some() {
        format!("{one} and {other} cannot reach each other's peer port: {}", link.error)
    } else {
        format!("{from} cannot reach {to} at {}: {}", link.url, link.error)
    };
    Some(Problem::of_cluster(ProblemCode::LinkDown, text).with_remedy(check_network()))
}

fn link_unstable(evidence: &Evidence<'_>, one: &str, other: &str) -> Option<Problem> {
    let both = [evidence.link(one, other), evidence.link(other, one)];
    let link = both
        .into_iter()
        .flatten()
        .find(|it| it.outages >= OUTAGES_MIN || it.losses >= LOSSES_MIN)?;
    let what = if link.losses >= LOSSES_MIN {
        format!("lost packets in {} probes", link.losses)
    } else {
        format!("failed {} times", link.outages)
    };
    let text = format!("the link between {one} and {other} {what} in the last 2 minutes");
    Some(
        Problem::of_cluster(ProblemCode::LinkUnstable, text)
            .advising("check the network between their hosts"),
    )
}

/// A crashing voter counts as failed.
fn tolerance(evidence: &Evidence<'_>, voters: &[String]) -> Option<i64> {
    if !voters.iter().any(|it| evidence.is_crashing(it))
        && !pairs(voters).any(|(one, other)| evidence.is_unreliable(one, other))
    {
        return None;
    }
    let steady: Vec<&String> =
        voters.iter().filter(|it| evidence.is_healthy(it) && !evidence.is_crashing(it)).collect();
    let reaches = |one: usize, other: usize| !evidence.is_unreliable(steady[one], steady[other]);
    i64::try_from(tolerance_with_links(voters.len(), steady.len(), reaches)).ok()
}

/// How many of the `count` healthy voters may fail, so that one of the rest still reaches a majority.
#[must_use]
pub fn tolerance_with_links(
    voters: usize,
    count: usize,
    reaches: impl Fn(usize, usize) -> bool,
) -> usize {
    let quorum = voters / 2 + 1;
    // The size of the largest set of survivors that cannot serve.
    let mut stuck = quorum - 1;
    for set in 0..(1_usize << count.min(SEARCH_MAX)) {
        let alive: Vec<usize> = (0..count).filter(|at| (set >> at) & 1 == 1).collect();
        let may_lead =
            |one: &usize| alive.iter().filter(|it| reaches(*one, **it)).count() >= quorum;
        if alive.len() > stuck && !alive.iter().any(may_lead) {
            stuck = alive.len();
        }
    }
    count.saturating_sub(stuck + 1)
}

#[cfg(test)]
mod tests;
