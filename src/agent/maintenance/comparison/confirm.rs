//! Confirms the data of a backup's source against other members. A backup without confirmation is
//! never verified.

use std::{sync::atomic::Ordering, time::Duration};

use backup::{KeysHash, Manifest};
use control::ControlState;
use plan::{HashResponse, HashVerdict};

use super::poll::{Comparison, Scope, Voters};
use crate::{cluster::AgentContext, hosts};

/// Attempts that may fail through an election or a compaction.
const ATTEMPTS: u32 = 4;
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Why a backup can never be verified, whatever a test restore shows.
#[derive(Debug, thiserror::Error)]
#[error(
    "it was taken from {node}, and {cause}. Resolve the other warnings of `etcd-manager status`, then run `etcd-manager backup create`"
)]
pub(crate) struct Unconfirmed {
    node: String,
    cause: &'static str,
}

/// The snapshot must be discarded, and another member asked.
#[derive(Debug, thiserror::Error)]
#[error("its hash at revision {revision} differs from the majority's ({answers})")]
pub(crate) struct NotTheMajority {
    revision: i64,
    answers: String,
}

/// The value of [`Manifest::confirmed_by`] for a snapshot that `node` sent at `revision`. Sets
/// `hash` if the node's answer can also serve as [`Manifest::hash`].
///
/// # Errors
/// A majority agrees without this node.
pub(crate) async fn confirm_source(
    cluster: &AgentContext,
    node: &str,
    revision: i64,
    hash: &mut Option<KeysHash>,
) -> Result<Vec<String>, NotTheMajority> {
    let Ok(Some(spec)) = cluster.spec() else { return Ok(Vec::new()) };
    let mut outcome = Ok(Vec::new());
    for attempt in 0..ATTEMPTS {
        let observation = hosts::observe(cluster, &spec).await;
        let voters = Voters::of(&observation, &cluster.control.state());
        if voters.count == 1 {
            return Ok(vec![node.to_owned()]);
        }
        // A long transfer may end after its revision was compacted. The members are then compared as they are now.
        let revision = Some(revision).filter(|_| attempt % 2 == 0);
        let comparison = voters.compare(cluster, Scope::Confirm { node, revision }).await;
        // A digest does not distinguish a compaction at revision 0 from none.
        if let Some(HashResponse::Hash(own)) = comparison.answers.get(node)
            && revision.is_some_and(|revision| (1..revision).contains(&own.compacted))
        {
            hash.get_or_insert(KeysHash { hash: own.hash, compact_revision: own.compacted });
        }
        outcome = confirmations(node, &comparison);
        if comparison.verdict.has_disagreement() {
            cluster.comparison.is_requested.store(true, Ordering::Relaxed);
            break;
        }
        if outcome.as_ref().is_ok_and(|it| !it.is_empty()) {
            break;
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    outcome
}

fn confirmations(node: &str, comparison: &Comparison) -> Result<Vec<String>, NotTheMajority> {
    match &comparison.verdict {
        HashVerdict::Majority(majority) if !majority.agreeing.iter().any(|it| it == node) => {
            Err(NotTheMajority {
                revision: comparison.revision,
                answers: comparison.lines().join("; "),
            })
        }
        HashVerdict::Disputed => Ok(Vec::new()),
        HashVerdict::Majority(_) | HashVerdict::Inconclusive => {
            let own = comparison.answers.get(node).filter(|it| matches!(it, HashResponse::Hash(_)));
            let same = comparison
                .answers
                .iter()
                .filter(|(it, answer)| *it != node && Some(*answer) == own);
            Ok(same.map(|(other, _)| other.clone()).collect())
        }
    }
}

/// Why this backup must not be called verified, whatever a test restore shows.
pub(crate) fn doubt(manifest: &Manifest, state: &ControlState) -> Option<Unconfirmed> {
    let node = &manifest.node;
    let cause = match &manifest.confirmed_by {
        Some(others) if others.is_empty() => "no second member confirmed its data",
        None if state.divergence(node).is_some() => "its data differs from the majority's",
        Some(_) | None => return None,
    };
    Some(Unconfirmed { node: node.clone(), cause })
}

#[cfg(test)]
mod tests {
    use plan::Digest;

    use super::*;

    fn confirmed(voters: usize, hashes: &[Option<u32>]) -> Option<Vec<String>> {
        let answer = |hash: &Option<u32>| match *hash {
            Some(hash) => HashResponse::Hash(Digest { compacted: 0, hash }),
            None => HashResponse::Unavailable(String::new()),
        };
        let answers =
            hashes.iter().enumerate().map(|(at, it)| (format!("n{at}"), answer(it))).collect();
        let verdict = HashVerdict::of(voters, &answers);
        confirmations("n0", &Comparison { revision: 9, answers, verdict, is_level: true }).ok()
    }

    #[test]
    fn a_source_needs_a_second_hash_and_must_not_be_outvoted() {
        assert_eq!(confirmed(3, &[Some(1), Some(2), Some(1)]).unwrap(), ["n2"]);
        assert_eq!(confirmed(5, &[Some(1), Some(1)]).unwrap(), ["n1"]);
        assert_eq!(confirmed(3, &[Some(2), Some(1), Some(1)]), None);
        assert_eq!(confirmed(3, &[None, Some(1), Some(1)]), None);
        for unconfirmed in [&[Some(1), None][..], &[None, None], &[Some(1), Some(1), Some(2)]] {
            assert_eq!(confirmed(5, unconfirmed).unwrap(), [""; 0], "{unconfirmed:?}");
        }
    }
}
