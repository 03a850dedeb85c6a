//! Recovers a lost key space from another member. The log is intact and holds every vote and
//! acknowledged entry, so the member keeps its identity.
//!
//! The download is installed like a leader's snapshot, so a crash at any point leaves a state that
//! the next start can handle.

use std::{sync::Arc, time::Duration};

use base::{ErrorChain, Index, MemberId, versions::NodeVersion};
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

/// How many times all other members are tried. They may be starting too.
const ROUNDS: u32 = 30;
/// The pause between rounds.
const PAUSE: Duration = Duration::from_secs(1);
/// How long a member may take to start its response in the first round. Doubles in each round up to
/// the sixth.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(20);

/// Why no member provided a snapshot.
enum Refused {
    /// A later attempt may succeed.
    Now(String),
    /// No member can: each is a Go etcd or does not know this member.
    Permanently(String),
    /// This member was removed from the cluster.
    Removed,
}

/// Downloads another member's state and records it in the log as the newest snapshot.
///
/// # Errors
/// `KeySpace` if no member can provide it now, `Inconsistent` if none ever can, or `Removed`.
pub(super) async fn take(start: &Start<'_>, log: Log, lost: &str) -> Result<(), StartupError> {
    let others = if start.config.cluster.is_forced { Vec::new() } else { others(&log) };
    if others.is_empty() {
        return Err(StartupError::Inconsistent(format!(
            "{lost}; there is no other member to copy it from, so restore a backup"
        )));
    }
    tracing::warn!(reason = lost, "copying the key space from another member");
    // Free the disk space held by interrupted transfers.
    start.sweep(u64::MAX);
    match ask(start, &log, &others).await {
        Ok(snapshot) => install(log, &snapshot),
        Err(Refused::Removed) => Err(StartupError::Removed(log.member)),
        Err(Refused::Now(refusals)) => {
            Err(StartupError::KeySpace { lost: lost.to_owned(), refusals })
        }
        Err(Refused::Permanently(refusals)) => Err(StartupError::Inconsistent(format!(
            "{lost}; no other member can provide its key space: {refusals}"
        ))),
    }
}

/// Lists the other members according to the log, including uncommitted changes. A non-member simply
/// refuses the request.
fn others(log: &Log) -> Vec<(MemberId, Vec<String>)> {
    let v2 = log.newest.as_ref().and_then(|snapshot| snapshot.data.as_deref()).unwrap_or_default();
    let Ok(members) = Projection::from_snapshot(v2) else { return Vec::new() };
    let mut members = members.without_learner_limit();
    let changes =
        log.replay.entries.iter().filter(|entry| entry.r#type() == EntryType::EntryConfChange);
    for entry in changes {
        if let Ok(change) = ConfChange::decode(entry.data.clone().unwrap_or_default()) {
            // Skip an invalid change, as a running member would.
            drop(members.follow(&change));
        }
    }
    let members = members.members().into_iter().filter(|member| member.id != log.member);
    members.map(|member| (member.id, member.peer_urls)).collect()
}

/// Tries each member in turn until one provides a snapshot, or until retrying is pointless.
async fn ask(
    start: &Start<'_>,
    log: &Log,
    others: &[(MemberId, Vec<String>)],
) -> Result<Snapshot, Refused> {
    let around = start.around;
    let directory = SnapshotDirectory {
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
            server_version: start.config.settings.etcd_version.unwrap_or(NodeVersion::V3_5).full(),
            log_start: Index::new(log.begins()),
            begin_timeout: base::Backoff::new(BEGIN_TIMEOUT, 32 * BEGIN_TIMEOUT).nth(round),
        };
        let mut refusals = Vec::new();
        let mut may_change = false;
        for url in others.iter().flat_map(|(_, urls)| urls) {
            let error = match around.fetcher.snapshot(url, requester, &directory).await {
                Ok(snapshot) => return Ok(snapshot),
                Err(error) => error,
            };
            match &error {
                FetchError::Status { status: StatusCode::FORBIDDEN, .. } => {
                    return Err(Refused::Removed);
                }
                // A Go etcd, or a member that does not know this one.
                FetchError::Status { status: StatusCode::NOT_FOUND, .. } | FetchError::Url(_) => {}
                _ => may_change = true,
            }
            refusals.push(ErrorChain(&error).to_string());
        }
        round += 1;
        let refusals = refusals.join("; ");
        match may_change {
            false => return Err(Refused::Permanently(refusals)),
            true if round == ROUNDS => return Err(Refused::Now(refusals)),
            true => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Records a snapshot in the same order as one from the leader: its file, its mark, then the hard
/// state that commits the mark.
fn install(mut log: Log, snapshot: &Snapshot) -> Result<(), StartupError> {
    let metadata = &snapshot.metadata;
    log.snaps.save(snapshot).map_err(StartupError::log("save a snapshot of"))?;
    log.wal.mark_snapshot(&mark(snapshot)).map_err(StartupError::log("mark a snapshot in"))?;
    let old = log.replay.hard_state;
    // This member cannot have voted in a term that it never saw.
    let vote = if metadata.term > old.term { 0 } else { old.vote };
    let state = HardState {
        term: old.term.max(metadata.term),
        vote,
        commit: old.commit.max(metadata.index),
    };
    log.wal.append(&[], Some(&state), true).map_err(StartupError::log("write the state of"))?;
    tracing::info!(index = metadata.index, "copied the key space from another member");
    Ok(())
}
