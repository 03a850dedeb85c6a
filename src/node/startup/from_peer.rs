//! A member that has lost its key space, and has its whole log, takes the state of another member and goes on as the member
//! that it was: what it has voted for and acknowledged is in the log. What comes is what a leader sends to a member that is
//! behind; a crash at any moment leaves what an interrupted snapshot of a leader leaves.

use std::{sync::Arc, time::Duration};

use base::{ErrorChain, Index, MemberId};
use http::StatusCode;
use peer::{
    SnapshotDirectory,
    fetch::{FetchError, Requester},
};
use prost::Message;
use state::membership::Projection;
use wire::raftpb::{ConfChange, EntryType, HardState, Snapshot};

use super::{
    Start, StartupError,
    log::{Log, mark},
};

/// How often all others are asked: they may be starting as well.
const ROUNDS: u32 = 30;
/// Between two rounds.
const PAUSE: Duration = Duration::from_secs(1);
/// How long one may take to begin in the first round; it doubles with each up to the sixth.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Why no member has given its state.
enum Refused {
    /// They may later.
    Now(String),
    /// None of them can: they are etcds, or do not know this member.
    ForGood(String),
    /// This member was removed from the cluster.
    Removed,
}

/// Puts another member's state behind the log, which the next look at the data dir then begins with.
///
/// # Errors
/// `KeySpace` if no other member gives its state now; `Inconsistent` if none can; `Removed`.
pub(super) async fn take(start: &Start<'_>, log: Log, lost: &str) -> Result<(), StartupError> {
    let others = if start.config.cluster.is_forced { Vec::new() } else { others(&log) };
    if others.is_empty() {
        return Err(StartupError::Inconsistent(format!(
            "{lost}; no other member could give its own, so restore a backup"
        )));
    }
    tracing::warn!(reason = lost, "taking the key space from another member");
    // What an interrupted transfer left would take the room of this one.
    start.sweep(u64::MAX);
    match ask(start, &log, &others).await {
        Ok(snapshot) => install(log, &snapshot),
        Err(Refused::Removed) => Err(StartupError::Removed(log.member)),
        Err(Refused::Now(refusals)) => {
            Err(StartupError::KeySpace { lost: lost.to_owned(), refusals })
        }
        Err(Refused::ForGood(refusals)) => Err(StartupError::Inconsistent(format!(
            "{lost}; no other member can give its key space: {refusals}"
        ))),
    }
}

/// The others as the log has them, changes that may not be committed included: whoever is no member refuses.
fn others(log: &Log) -> Vec<(MemberId, Vec<String>)> {
    let v2 = log.newest.as_ref().and_then(|snapshot| snapshot.data.as_deref()).unwrap_or_default();
    let Ok(mut members) = Projection::from_snapshot(v2) else { return Vec::new() };
    let changes =
        log.replay.entries.iter().filter(|entry| entry.r#type() == EntryType::EntryConfChange);
    for entry in changes {
        if let Ok(change) = ConfChange::decode(entry.data.clone().unwrap_or_default()) {
            // Members pass over what does not fit, too.
            drop(members.follow(&change));
        }
    }
    let members = members.members().into_iter().filter(|member| member.id != log.member);
    members.map(|member| (member.id, member.peer_urls)).collect()
}

/// Asks all in turn until one gives its state, or it is clear that none does.
async fn ask(
    start: &Start<'_>,
    log: &Log,
    others: &[(MemberId, Vec<String>)],
) -> Result<Snapshot, Refused> {
    let around = start.around;
    let folder = SnapshotDirectory {
        path: start.layout.snap.clone(),
        disk: Arc::clone(&around.disk),
        clock: Arc::clone(&around.clock),
        times: Arc::clone(&around.metrics.received_files),
    };
    let mut round = 0;
    loop {
        let requester = Requester {
            member: log.member,
            cluster: log.cluster,
            server_version: crate::VERSION,
            log_start: Index::new(log.begins()),
            begin_timeout: BEGIN_TIMEOUT * 2_u32.pow(round.min(5)),
        };
        let mut refusals = Vec::new();
        let mut may_change = false;
        for url in others.iter().flat_map(|(_, urls)| urls) {
            let error = match around.fetcher.snapshot(url, requester, &folder).await {
                Ok(snapshot) => return Ok(snapshot),
                Err(error) => error,
            };
            match &error {
                FetchError::Status { status: StatusCode::FORBIDDEN, .. } => {
                    return Err(Refused::Removed);
                }
                // An etcd, or a member that does not know this one.
                FetchError::Status { status: StatusCode::NOT_FOUND, .. } | FetchError::Url(_) => {}
                _ => may_change = true,
            }
            refusals.push(ErrorChain(&error).to_string());
        }
        round += 1;
        let refusals = refusals.join("; ");
        match may_change {
            false => return Err(Refused::ForGood(refusals)),
            true if round == ROUNDS => return Err(Refused::Now(refusals)),
            true => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// As a snapshot of the leader gets into the log: its file, its mark, then the state that makes the mark count.
fn install(mut log: Log, snapshot: &Snapshot) -> Result<(), StartupError> {
    let metadata = &snapshot.metadata;
    log.snaps.save(snapshot).map_err(StartupError::log("save a snapshot of"))?;
    log.wal.mark_snapshot(&mark(snapshot)).map_err(StartupError::log("mark a snapshot in"))?;
    let old = log.replay.hard_state;
    // It has never voted in a term that it did not know.
    let vote = if metadata.term > old.term { 0 } else { old.vote };
    let state = HardState {
        term: old.term.max(metadata.term),
        vote,
        commit: old.commit.max(metadata.index),
    };
    log.wal.append(&[], Some(&state), true).map_err(StartupError::log("write the state of"))?;
    tracing::info!(index = metadata.index, "took the key space of another member");
    Ok(())
}
