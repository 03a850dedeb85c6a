//! Asks the voters for their hashes at one revision.

use std::{collections::BTreeMap, time::Duration};

use base::{Revision, limits::scan_time};
use client::{Client, ClientError, ClientOptions};
use control::{ControlState, NodeRecord};
use futures::future::join_all;
use host::ConnectError;
use plan::{Digest, Fact, HashResponse, HashVerdict, NodeObservation, Observation, Process, Role};
use spec::Launch;

use crate::cluster::AgentContext;

/// Time limit of calls that do not read the whole key space.
const CALL_MAX: Duration = Duration::from_secs(5);
/// Time limit of one hash, in addition to the time to read the database.
const HASH_MAX: Duration = Duration::from_secs(120);

/// The voters of the cluster.
#[derive(Debug)]
pub(crate) struct Voters<'a> {
    /// All voters, including members that the manager does not know.
    pub(crate) count: usize,
    /// The known ones, the leader last.
    pub(crate) nodes: Vec<&'a NodeObservation>,
}

/// Which voters are asked, and about which revision.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Scope<'a> {
    /// All of them, at the newest revision that a majority has.
    All,
    /// `node` first, then others until a majority agrees. Without a revision, as for `All`.
    Confirm { node: &'a str, revision: Option<i64> },
}

/// The result of one poll.
#[derive(Debug, Clone)]
pub(crate) struct Comparison {
    pub(crate) revision: i64,
    pub(crate) answers: BTreeMap<String, HashResponse>,
    pub(crate) verdict: HashVerdict,
    /// Whether all voters that answered were at the same revision.
    pub(crate) is_level: bool,
}

impl Comparison {
    /// Each answer as `NODE: ANSWER`.
    pub(crate) fn lines(&self) -> Vec<String> {
        self.answers.iter().map(|(node, answer)| format!("{node}: {answer}")).collect()
    }
}

/// Why a voter gave no hash.
#[derive(Debug, thiserror::Error)]
enum PollError {
    #[error("unreachable")]
    Unreachable,
    /// The member runs, but rejects the manager's etcd user or requires one.
    #[error("{0}")]
    Denied(String),
    #[error(transparent)]
    NoClient(#[from] ConnectError),
    #[error(transparent)]
    Call(#[from] ClientError),
}

impl<'a> Voters<'a> {
    /// Uses the member list, or the control state while there is no quorum.
    pub(crate) fn of(observation: &'a Observation, state: &ControlState) -> Self {
        let lineage = state.lineage();
        let listed = observation.members.known();
        let votes = |node: &&NodeObservation| {
            let observed = state.node(&node.name).and_then(NodeRecord::member);
            let Some((_, id)) = observed.or_else(|| lineage?.member(&node.name)) else {
                return false;
            };
            match listed {
                Some(members) => members.iter().any(|it| it.id == id && !it.learner),
                None => lineage.and_then(|it| it.joined.get(&node.name)).is_none_or(|it| it.votes),
            }
        };
        let mut nodes: Vec<_> = observation.nodes.iter().filter(votes).collect();
        nodes.sort_by_key(|node| node.status.known().is_some_and(|it| it.role == Role::Leader));
        let count = listed.map_or(0, |members| members.iter().filter(|it| !it.learner).count());
        Self { count: count.max(nodes.len()), nodes }
    }

    /// Hashes one voter at a time: stock etcd does not commit while it hashes.
    pub(crate) async fn compare(&self, cluster: &AgentContext, scope: Scope<'_>) -> Comparison {
        let reached = self.nodes.iter().map(|node| async move {
            let voter = Voter::connect(cluster, node)?;
            let revision = voter.current_revision().await?;
            Ok::<_, PollError>((voter, revision))
        });
        let mut reached: Vec<_> = self.nodes.iter().zip(join_all(reached).await).collect();
        let mut revisions: Vec<i64> =
            reached.iter().filter_map(|(_, it)| Some(it.as_ref().ok()?.1)).collect();
        revisions.sort_unstable_by(|a, b| b.cmp(a));
        let mut revision =
            revisions.get(self.count / 2).or_else(|| revisions.last()).copied().unwrap_or(0);
        if let Scope::Confirm { node, revision: desired } = scope {
            reached.sort_by_key(|(observed, _)| observed.name != node);
            revision = desired.unwrap_or(revision);
        }
        let (mut answers, mut verdict) = (BTreeMap::new(), HashVerdict::Inconclusive);
        for (node, voter) in &reached {
            let answer = match voter {
                Ok((voter, _)) => {
                    voter.answer(revision).await.unwrap_or_else(|it| unavailable(&it))
                }
                Err(error) => unavailable(error),
            };
            answers.insert(node.name.clone(), answer);
            verdict = HashVerdict::of(self.count, &answers);
            if matches!(scope, Scope::Confirm { .. }) && verdict.majority().is_some() {
                break;
            }
        }
        let voters = reached.iter().filter_map(|(_, it)| Some(&it.as_ref().ok()?.0));
        if verdict.has_disagreement() && may_be_compacting(&answers, voters, revision).await {
            verdict = HashVerdict::Inconclusive;
        }
        Comparison { revision, answers, verdict, is_level: revisions.first() == revisions.last() }
    }
}

fn unavailable(error: &PollError) -> HashResponse {
    HashResponse::Unavailable(error.to_string())
}

/// etcd's hash skips the rows that a running compaction has yet to delete, unless no key exists at all. The API does not
/// report a running compaction, so differing hashes of an empty, compacted key space prove nothing.
async fn may_be_compacting(
    answers: &BTreeMap<String, HashResponse>,
    voters: impl Iterator<Item = &Voter>,
    revision: i64,
) -> bool {
    let is_compacted = |answer: &HashResponse| match answer {
        HashResponse::Hash(digest) => digest.compacted > 0,
        HashResponse::Behind => false,
        HashResponse::Unavailable(_) => true,
    };
    if !answers.values().all(is_compacted) {
        return false;
    }
    let counts = join_all(voters.map(|it| it.slow.count_keys(Revision::from(revision)))).await;
    !counts.iter().any(|count| matches!(count, Ok(1..)))
}

/// The launch of a node that runs and answers.
pub(super) fn answering(node: &NodeObservation) -> Option<&Launch> {
    let Fact::Known(Process::Running(running) | Process::Starting(running)) = &node.process else {
        return None;
    };
    node.status.known().map(|_| &running.launch)
}

/// A client for short calls to these members.
pub(super) fn client(cluster: &AgentContext, members: &[Launch]) -> Result<Client, ConnectError> {
    let options = ClientOptions { request_timeout: CALL_MAX, ..ClientOptions::default() };
    host::client_of(&cluster.host, members, options)
}

struct Voter {
    quick: Client,
    slow: Client,
}

impl Voter {
    fn connect(cluster: &AgentContext, node: &NodeObservation) -> Result<Self, PollError> {
        let cause = || match &node.missing_rights {
            Some(Fact::Known(reason)) => PollError::Denied(reason.clone()),
            _ => PollError::Unreachable,
        };
        let launch = std::slice::from_ref(answering(node).ok_or_else(cause)?);
        let request_timeout = HASH_MAX + scan_time(node.status.known().map_or(0, |it| it.db_bytes));
        let options = ClientOptions { request_timeout, ..ClientOptions::default() };
        Ok(Self {
            quick: client(cluster, launch)?,
            slow: host::client_of(&cluster.host, launch, options)?,
        })
    }

    /// Its revision after a linearizable read, which includes every write that any member had applied before.
    async fn current_revision(&self) -> Result<i64, PollError> {
        if let Some(refusal) = self.quick.health().await?.refusal {
            return Err(refusal.into());
        }
        Ok(self.quick.status().await?.revision.get())
    }

    async fn answer(&self, revision: i64) -> Result<HashResponse, PollError> {
        let current = self.current_revision().await?;
        if current < revision {
            return Ok(HashResponse::Behind);
        }
        // An idle cluster is often compacted at its current revision. Asked for that number, stock etcd refuses or returns a
        // cached hash; asked for 0, it reads the store.
        let mut hash = None;
        if current == revision {
            let latest = self.slow.hash_kv(Revision::from(0)).await?;
            // After a compaction at revision 0, it returns the cached hash of that compaction, which had none before it.
            hash =
                Some(latest).filter(|it| it.current.get() == revision && it.compact_revision >= 0);
        }
        let hash = match hash {
            Some(hash) => hash,
            None => self.slow.hash_kv(Revision::from(revision)).await?,
        };
        Ok(HashResponse::Hash(Digest { compacted: hash.compact_revision.max(0), hash: hash.hash }))
    }
}
