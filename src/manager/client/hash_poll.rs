//! Asks the voters of a cluster for their hashes at one revision. The `verdict` crate decides what
//! the answers mean.

use std::time::Duration;

use base::{MemberId, Revision};
use futures::future::join_all;
use verdict::{Agreement, Answers, Comparison, HashResponse, HashVerdict, KeysHash, Source};

use crate::{connection::Client, error::ClientError, members::MemberStatus};

/// The comparisons that `doctor` makes at most.
const ROUNDS_MAX: usize = 3;
const ROUND_PAUSE: Duration = Duration::from_millis(500);
/// The attempts to confirm a source, which may fail through an election or a compaction.
const ATTEMPTS: u32 = 4;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

/// The voters to ask.
#[derive(Debug)]
pub struct HashPoll {
    /// All voters, including those that cannot be asked.
    pub count: usize,
    /// Each voter's unique name, with the voter or the reason why it cannot be asked.
    pub voters: Vec<(String, Result<Voter, String>)>,
}

/// A client for exactly one member.
#[derive(Debug)]
pub struct Voter {
    pub client: Client,
    /// Set if another member may answer at the URL: behind a balancer, or after a replacement.
    pub id: Option<MemberId>,
}

/// Which voters are asked, and about which revision.
#[derive(Debug, Clone, Copy)]
pub enum Scope<'a> {
    /// All of them, at the newest revision that a majority has.
    All,
    /// `node` first, then others until a majority agrees. Without a revision, as for `All`.
    Confirm { node: &'a str, revision: Option<i64> },
}

/// The result of [`HashPoll::confirm`].
#[derive(Debug)]
pub struct Confirmation {
    pub source: Source,
    /// The source's hash at the snapshot's revision, if the poll has read it.
    pub hash: Option<KeysHash>,
    /// The last poll. It has no answers if there was no other voter to ask.
    pub comparison: Comparison,
}

impl HashPoll {
    pub async fn compare(&self, scope: Scope<'_>) -> Comparison {
        self.ask(scope).await.0
    }

    /// Compares all voters until the result is final. `None` if it never is.
    pub async fn agreement(&self) -> Option<(Agreement, Comparison)> {
        let reachable = self.voters.iter().filter(|it| it.1.is_ok()).count();
        let mut earlier = Vec::new();
        while earlier.len() < ROUNDS_MAX {
            let comparison = self.compare(Scope::All).await;
            if let Some(agreement) = comparison.agreement(&earlier, reachable) {
                return Some((agreement, comparison));
            }
            earlier.push(comparison);
            tokio::time::sleep(ROUND_PAUSE).await;
        }
        None
    }

    /// Asks whether other voters confirm the snapshot that `sender`, the member of `node`, sent at
    /// `revision`. `voters` provides the poll for each attempt.
    pub async fn confirm<F: Future<Output = Self>>(
        voters: impl Fn() -> F,
        (node, sender): (&str, MemberId),
        revision: i64,
    ) -> Confirmation {
        let (mut attempt, mut hash) = (0, None);
        loop {
            let mut poll = voters().await;
            // The hash of a successor says nothing about a snapshot that its predecessor has sent.
            let named = poll.voters.iter_mut().filter(|it| it.0 == node);
            named.flat_map(|it| &mut it.1).for_each(|voter| voter.id = Some(sender));
            // A long transfer may end after its revision was compacted. The members are then
            // compared as they are now.
            let scope = Scope::Confirm { node, revision: (attempt % 2 == 0).then_some(revision) };
            let is_alone = poll.voters.len() < 2;
            let (comparison, own) = if is_alone {
                (Comparison::new(poll.count, revision, Answers::new()), None)
            } else {
                Box::pin(poll.ask(scope)).await
            };
            hash = hash.or_else(|| own.filter(|_| comparison.revision == revision));
            let source = comparison.source(node);
            attempt += 1;
            if is_alone
                || attempt == ATTEMPTS
                || matches!(source, Source::Confirmed(_))
                || comparison.verdict.has_disagreement()
            {
                return Confirmation { source, hash, comparison };
            }
            tokio::time::sleep(ATTEMPT_PAUSE).await;
        }
    }

    /// Hashes one voter at a time, because stock etcd does not commit while it hashes. Also returns
    /// the hash of the node to confirm.
    async fn ask(&self, scope: Scope<'_>) -> (Comparison, Option<KeysHash>) {
        let reached = self.voters.iter().map(|(name, voter)| async move {
            let voter = match voter {
                Ok(voter) => {
                    voter.status().await.map(|it| (voter, it)).map_err(|it| it.to_string())
                }
                Err(reason) => Err(reason.clone()),
            };
            (name, voter)
        });
        let mut reached = join_all(reached).await;
        let statuses = reached.iter().filter_map(|(_, it)| it.as_ref().ok());
        let mut revisions = Vec::from_iter(statuses.map(|it| it.1.revision.get()));
        revisions.sort_unstable_by(|a, b| b.cmp(a));
        let newest = revisions.get(self.count / 2).or_else(|| revisions.last()).copied();
        let (first, revision) = match scope {
            Scope::All => (None, newest),
            Scope::Confirm { node, revision } => (Some(node), revision.or(newest)),
        };
        reached.sort_by_key(|(name, _)| Some(name.as_str()) != first);
        let (revision, mut answers, mut own) = (revision.unwrap_or(0), Answers::new(), None);
        for (name, voter) in &reached {
            let hash = match voter {
                Ok((voter, _)) => voter.hash(revision).await.map_err(|it| it.to_string()),
                Err(reason) => Err(reason.clone()),
            };
            if Some(name.as_str()) == first {
                own = hash.clone().unwrap_or_default();
            }
            let answer = hash.map_or_else(HashResponse::Unavailable, |hash| {
                hash.map_or(HashResponse::Behind, |it| HashResponse::Hash(it.into()))
            });
            answers.insert((*name).clone(), answer);
            if first.is_some() && HashVerdict::of(self.count, &answers).majority().is_some() {
                break;
            }
        }
        let is_level = revisions.first() == revisions.last();
        let mut comparison =
            Comparison { is_level, ..Comparison::new(self.count, revision, answers) };
        if comparison.verdict.has_disagreement() {
            let voters = reached.iter().filter_map(|(_, it)| it.as_ref().ok());
            let clients =
                Vec::from_iter(voters.map(|(it, status)| it.client.for_scan(status.db_bytes)));
            if may_be_compacting(&comparison, &clients).await {
                comparison.verdict = HashVerdict::Inconclusive;
            }
        }
        (comparison, own)
    }
}

/// etcd's hash skips the rows that a running compaction has yet to delete, unless no key exists at
/// all. The API does not report a running compaction, so differing hashes of an empty, compacted key
/// space prove nothing.
async fn may_be_compacting(comparison: &Comparison, voters: &[Client]) -> bool {
    let is_compacted = |answer: &HashResponse| match answer {
        HashResponse::Hash(digest) => digest.compacted > 0,
        HashResponse::Behind => false,
        HashResponse::Unavailable(_) => true,
    };
    if !comparison.answers.values().all(is_compacted) {
        return false;
    }
    let revision = Revision::from(comparison.revision);
    let counts = join_all(voters.iter().map(|it| it.count_keys(revision))).await;
    !counts.iter().any(|count| matches!(count, Ok(1..)))
}

impl Voter {
    /// Its status after a linearizable read, which includes every write that any member had applied.
    async fn status(&self) -> Result<MemberStatus, ClientError> {
        if let Some(refusal) = Box::pin(self.client.health()).await?.refusal {
            return Err(refusal);
        }
        let status = Box::pin(self.client.status()).await?;
        self.require_own(status.member).map(|()| status)
    }

    /// `None` if it lacks the revision.
    async fn hash(&self, revision: i64) -> Result<Option<KeysHash>, ClientError> {
        let status = self.status().await?;
        if status.revision.get() < revision {
            return Ok(None);
        }
        let (hash, member) = Box::pin(self.client.hash_after(&status, revision)).await?;
        self.require_own(member).map(|()| Some(hash))
    }

    fn require_own(&self, member: MemberId) -> Result<(), ClientError> {
        if self.id.is_none_or(|it| it == member) { Ok(()) } else { Err(ClientError::OtherMember) }
    }
}
