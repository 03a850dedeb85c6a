//! Corruption checks, which compare key space hashes between members: once at startup, and
//! periodically on the leader.

use std::{ops::ControlFlow, sync::Arc, time::Duration};

use backend::{InspectError, ScrubError};
use base::{ClusterId, MemberId, Revision, metrics::Histogram, versions::NodeVersion};
use peer::fetch::Fetcher;
use state::{ApiError, HashKv, Kv, membership::Member};
use wire::etcdserverpb::{
    AlarmRequest, AlarmType, InternalRaftRequest, alarm_request::AlarmAction,
};

use super::{Parts, Server};

/// Timeout for one peer's response during the initial check.
const LIMIT: Duration = Duration::from_secs(7);

/// Why the initial corruption check keeps a member from starting.
#[derive(Debug, thiserror::Error)]
pub enum InitialCheckError {
    /// Hashing the local data failed.
    #[error("{0}")]
    Hash(ApiError),
    /// The manager matches etcd's phrase "data inconsistency" in this message.
    #[error(
        "{member} found data inconsistency with peers: a majority of the voters has hash {theirs} at revision {revision}, \
         and this member has {ours}; replace this member"
    )]
    Outvoted {
        /// This member.
        member: MemberId,
        /// The revision compared.
        revision: i64,
        /// This member's hash.
        ours: u32,
        /// The majority's hash.
        theirs: u32,
    },
    /// A peer's hash differs, and the local store is damaged.
    #[error("the store failed its checksums ({0}); the next start replaces the key space")]
    Damaged(String),
}

/// `--experimental-initial-corrupt-check`. A hash mismatch does not show which side is wrong, so
/// the member refuses to start only if its own checksums fail or a majority of all voters agrees on
/// another hash. Peers that are unreachable or have a different compaction revision are logged and
/// skipped.
///
/// # Errors
/// See [`InitialCheckError`].
pub async fn check_initial_hash(parts: &Parts, fetcher: &Fetcher) -> Result<(), InitialCheckError> {
    let (kv, member) = (Arc::clone(&parts.machine.kv), parts.member);
    let local = off_the_runtime(move || kv.hash_kv(0)).await.map_err(InitialCheckError::Hash)?;
    let (revision, ours) = (local.revision, local.hash);
    let voters = parts.machine.membership.voters();
    let mut differing = Vec::new();
    for peer in voters.iter().filter(|peer| peer.id != member) {
        let Some(reported) = ask(fetcher, parts.cluster, peer, revision, LIMIT).await else {
            continue;
        };
        if reported.compact_revision != local.compact_revision {
            tracing::info!(member = %peer.id, "skipping hash comparison: the peer has a different compact revision");
        } else if reported.hash != ours {
            tracing::warn!(peer = %peer.id, revision, ours, theirs = reported.hash, "the peer's hash differs");
            differing.push(reported.hash);
        }
    }
    if differing.is_empty() {
        tracing::info!(%member, "initial corruption checking passed; no corruption");
        return Ok(());
    }
    let backend = parts.backend.clone();
    let scrub = move || backend.view()?.scrub(Box::new(|_| ControlFlow::Continue(())));
    if let Ok(Err(ScrubError::Inspect(InspectError::Corrupt(what)))) =
        tokio::task::spawn_blocking(scrub).await
    {
        return Err(InitialCheckError::Damaged(what));
    }
    if let Some(theirs) = majority_hash(&differing, voters.len()) {
        return Err(InitialCheckError::Outvoted { member, revision, ours, theirs });
    }
    tracing::warn!(%member, "starting despite differing hashes: no majority contradicts this member");
    Ok(())
}

/// The hash that more than half of all voters have.
fn majority_hash(hashes: &[u32], voters: usize) -> Option<u32> {
    let votes = |hash: &u32| hashes.iter().filter(|other| *other == hash).count();
    hashes.iter().copied().find(|hash| votes(hash) > voters / 2)
}

async fn ask(
    fetcher: &Fetcher,
    cluster: ClusterId,
    peer: &Member,
    revision: i64,
    limit: Duration,
) -> Option<Reported> {
    for url in &peer.peer_urls {
        match fetcher.hash_kv(url, cluster, Revision::new(revision), limit).await {
            Ok(answer) => {
                return Some(Reported {
                    hash: answer.hash,
                    compact_revision: answer.compact_revision.get(),
                    revision: answer.revision.get(),
                });
            }
            Err(error) => {
                tracing::info!(member = %peer.id, %error, "skipping hash comparison: failed to fetch the peer's hash");
            }
        }
    }
    None
}

/// Runs the leader's two periodic checks: at the current revision, and at the last compaction. An
/// interval of zero disables a check.
pub(super) async fn run(server: Arc<Server>) {
    let every = server.settings.housekeeping;
    let mut stop = server.stop.subscribe();
    let mut compared = 0;
    let current = async {
        loop {
            pause(every.corrupt_check).await;
            if server.is_leader()
                && let Err(error) = check_current(&server).await
            {
                tracing::warn!(%error, "failed to run the peer corruption check");
            }
        }
    };
    let compacted = async {
        loop {
            pause(every.compact_hash_check).await;
            if server.is_leader() {
                check_compacted(&server, &mut compared).await;
            }
        }
    };
    tokio::select! {
        () = current => {}
        () = compacted => {}
        _ = stop.wait_for(Option::is_some) => {}
    }
}

async fn pause(every: Duration) {
    if every.is_zero() {
        std::future::pending::<()>().await;
    }
    tokio::time::sleep(every).await;
}

/// A peer's response to a hash request.
#[derive(Debug, Clone, Copy)]
struct Reported {
    hash: u32,
    compact_revision: i64,
    /// The peer's current revision.
    revision: i64,
}

/// Hashes the local data, queries the peers, waits for a linearizable read and hashes again. No
/// healthy peer can be ahead of the second hash.
async fn check_current(server: &Server) -> Result<(), ApiError> {
    let first = server.hash_kv(0).await?;
    let mut answers = Vec::new();
    for peer in server.others() {
        if let Some(reported) = server.ask_hash(&peer, first.revision).await {
            answers.push((peer.id, reported));
        }
    }
    server.linearizable_read().await?;
    let second = server.hash_kv(0).await?;
    let is_same_cut =
        (first.revision, first.compact_revision) == (second.revision, second.compact_revision);
    let mut suspect = None;
    if is_same_cut && first.hash != second.hash {
        suspect = Some((server.member, "two hashes of one revision differ"));
    }
    for (member, reported) in &answers {
        if let Some(why) = differs(&first, &second, reported) {
            suspect = suspect.or(Some((*member, why)));
        }
    }
    if let Some((member, why)) = suspect {
        let comparable =
            answers.iter().filter(|it| it.1.compact_revision == first.compact_revision);
        let mut hashes = vec![(server.member, first.hash)];
        hashes.extend(comparable.map(|(peer, response)| (*peer, response.hash)));
        let mut suspects = outvoted(&hashes, server.membership.members().len());
        if suspects.is_empty() {
            suspects.push(member);
        }
        raise(server, &suspects, why).await?;
    }
    tracing::info!(peers = answers.len(), "finished peer corruption check");
    Ok(())
}

/// Returns the reason if a peer's data is inconsistent with the leader's.
fn differs(first: &HashKv, second: &HashKv, reported: &Reported) -> Option<&'static str> {
    if reported.revision > second.revision {
        Some("its revision is ahead of the leader's")
    } else if reported.compact_revision > second.compact_revision {
        Some("its compaction is ahead of the leader's")
    } else if reported.compact_revision == first.compact_revision && reported.hash != first.hash {
        Some("its hash of the same revision differs")
    } else {
        None
    }
}

/// Compares hashes at the last compaction, once per compaction. If a member lags, the check is
/// repeated at the next interval.
async fn check_compacted(server: &Server, compared: &mut i64) {
    let revision = server.kv.compacted();
    if revision <= *compared || revision <= 0 {
        return;
    }
    // A newer compaction intervened. The next check covers it.
    let Ok(local) = server.hash_kv(revision).await else { return };
    let (peers, mut hashes) = (server.others(), vec![(server.member, local.hash)]);
    for peer in &peers {
        let response = server.ask_hash(peer, revision).await;
        let comparable = response.filter(|it| it.compact_revision == local.compact_revision);
        hashes.extend(comparable.map(|it| (peer.id, it.hash)));
    }
    if hashes.iter().any(|(_, hash)| *hash != local.hash) {
        let suspects = outvoted(&hashes, peers.len() + 1);
        if let Err(error) =
            raise(server, &suspects, "the hashes of the last compaction differ").await
        {
            tracing::warn!(%error, "failed to raise the alarm");
        }
    } else if hashes.len() > peers.len() {
        *compared = revision;
        tracing::info!(revision, "finished compaction hash check; all members match");
    }
}

/// The members whose hash differs from that of a majority of all `members`, if there is one.
fn outvoted(hashes: &[(MemberId, u32)], members: usize) -> Vec<MemberId> {
    let values: Vec<u32> = hashes.iter().map(|(_, hash)| *hash).collect();
    let Some(majority) = majority_hash(&values, members) else { return Vec::new() };
    hashes.iter().filter(|(_, hash)| *hash != majority).map(|(member, _)| *member).collect()
}

/// Raises the CORRUPT alarm for each suspect. It names member 0 if there is none, and at 3.5.
async fn raise(server: &Server, suspects: &[MemberId], why: &str) -> Result<(), ApiError> {
    let member = suspects.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
    tracing::error!(member, why, "members' data differs; raising the CORRUPT alarm");
    let is_named = server.version() > NodeVersion::V3_5 && !suspects.is_empty();
    let unknown = [MemberId::new(0)];
    for suspect in if is_named { suspects } else { &unknown } {
        let alarm = AlarmRequest {
            action: AlarmAction::Activate.into(),
            member_id: suspect.get(),
            alarm: AlarmType::Corrupt.into(),
        };
        server.propose(InternalRaftRequest { alarm: Some(alarm), ..Default::default() }).await?;
    }
    Ok(())
}

impl Server {
    /// Hashes the key space on a blocking thread; see [`Kv::hash_kv`].
    ///
    /// # Errors
    /// As [`Kv::hash_kv`].
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKv, ApiError> {
        self.timed_hash(&self.metrics.hash_revision, move |kv| kv.hash_kv(revision)).await
    }

    /// Hashes the whole store on a blocking thread.
    ///
    /// # Errors
    /// As [`Kv::hash_all`].
    pub async fn hash_all(&self) -> Result<u32, ApiError> {
        self.timed_hash(&self.metrics.hash_all, Kv::hash_all).await
    }

    async fn timed_hash<T: Send + 'static>(
        &self,
        duration: &Arc<Histogram<15>>,
        hash: impl FnOnce(&Kv) -> Result<T, ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let (kv, clock) = (Arc::clone(&self.kv), Arc::clone(&self.clock));
        let duration = Arc::clone(duration);
        off_the_runtime(move || {
            let started = clock.now();
            let hash = hash(&kv);
            duration.observe(clock.now().saturating_duration_since(started));
            hash
        })
        .await
    }

    pub(super) fn others(&self) -> Vec<Member> {
        let mut members = self.membership.members();
        members.retain(|member| member.id != self.member);
        members
    }

    async fn ask_hash(&self, peer: &Member, revision: i64) -> Option<Reported> {
        let limit = self.settings.request_timeout();
        ask(&self.fetcher, self.cluster, peer, revision, limit).await
    }
}

async fn off_the_runtime<T: Send + 'static>(
    hash: impl FnOnce() -> Result<T, ApiError> + Send + 'static,
) -> Result<T, ApiError> {
    let hashed = tokio::task::spawn_blocking(hash).await;
    hashed.map_err(|error| ApiError::Other(format!("hash the data: {error}")))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_all_voters_outvotes_a_starting_member() {
        assert_eq!(majority_hash(&[7, 7], 3), Some(7));
        assert_eq!(majority_hash(&[8, 7, 7, 7], 5), Some(7));
        for (hashes, voters) in [(&[7][..], 2), (&[7], 3), (&[7, 8], 3), (&[7, 7], 4), (&[7, 7], 5)]
        {
            assert_eq!(majority_hash(hashes, voters), None, "{hashes:?} of {voters}");
        }
    }

    #[test]
    fn a_member_differs_by_hash_or_by_being_ahead() {
        let at = |revision, compact_revision, hash| HashKv {
            hash,
            compact_revision,
            revision,
            current: Revision::new(revision),
        };
        let reported =
            |revision, compact_revision, hash| Reported { hash, compact_revision, revision };
        let (first, second) = (at(10, 3, 7), at(12, 5, 8));
        for equal in
            [reported(10, 3, 7), reported(12, 3, 7), reported(11, 4, 9), reported(12, 5, 9)]
        {
            assert_eq!(differs(&first, &second, &equal), None, "{equal:?}");
        }
        for other in [reported(10, 3, 8), reported(13, 3, 7), reported(12, 6, 7)] {
            assert!(differs(&first, &second, &other).is_some(), "{other:?}");
        }
    }
}
