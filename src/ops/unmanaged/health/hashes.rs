//! Compares the voters' hashes at one revision, by the rule of managed clusters.

use std::{collections::BTreeMap, time::Duration};

use agent::doctor::{Check, Finding};
use host::problem::Problem;
use plan::{Digest, HashResponse, HashVerdict};

use crate::endpoints::{
    answer::MemberAnswer,
    view::{ClusterView, divergence},
};

/// A compaction can spoil a round, and a difference must show in two.
const ROUNDS_MAX: usize = 3;
const PAUSE: Duration = Duration::from_millis(500);

/// The confirmed differences, or else how far the comparison got. Needs two healthy voters.
pub(super) async fn compare(view: &ClusterView) -> Result<Finding, Vec<Problem>> {
    let voters = Vec::from_iter(view.healthy_voters());
    let mut suspicion = None;
    for _ in 0..ROUNDS_MAX {
        let Ok(status) = voters[0].reader.status().await else { break };
        let (revision, mut answers) = (status.revision.get(), BTreeMap::new());
        // One at a time, because stock etcd does not commit while it hashes.
        for voter in &voters {
            let name = view.name_of(voter.status.member);
            let name =
                if answers.contains_key(&name) { voter.status.member.to_string() } else { name };
            answers.extend(hash(voter, revision).await.map(|it| (name, HashResponse::Hash(it))));
        }
        let verdict = HashVerdict::of(view.voters().count(), &answers);
        if let Some(all) = verdict.majority().filter(|it| it.agreeing.len() == voters.len()) {
            let text =
                format!("{} have the same hash at revision {revision}", all.agreeing.join(", "));
            return Ok(Finding::passed(Check::Cluster, text));
        }
        // Without any key, etcd's hash includes the rows that a running compaction has yet to delete.
        if verdict.has_disagreement() && voters[0].reader.count_keys(revision).await > Some(0) {
            let outvoted = verdict.majority().map(|it| it.outvoted.clone());
            if suspicion.as_ref() == Some(&outvoted) {
                let lines =
                    Vec::from_iter(answers.iter().map(|(name, it)| format!("{name} has {it}")));
                let evidence = format!("at revision {revision}, {}", lines.join(", "));
                return Err(divergence(outvoted.as_deref(), &evidence));
            }
            suspicion = Some(outvoted);
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(Finding::not_checked(
        Check::Cluster,
        "the members' hashes could not all be compared",
        "pass the URLs of the healthy voters themselves, and a user with the role `root`. If a compaction has interfered, run `doctor` again",
    ))
}

async fn hash(MemberAnswer { reader, status, .. }: &MemberAnswer, revision: i64) -> Option<Digest> {
    let (first, second) = (reader.status().await.ok()?, reader.status().await.ok()?);
    // A balancer may pass each call to another member.
    if [first.member, second.member] != [status.member; 2] {
        return None;
    }
    // At a compacted revision, stock etcd refuses or returns a cached hash; for 0, it reads the store.
    let latest = if second.revision.get() == revision { reader.hash(0).await } else { None };
    let found = match latest.filter(|it| it.current.get() == revision) {
        Some(found) => found,
        None => reader.hash(revision).await?,
    };
    Some(Digest { compacted: found.compact_revision.max(0), hash: found.hash })
}
