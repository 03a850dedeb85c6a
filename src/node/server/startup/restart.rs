//! Restarts a member from its log: loads the newest snapshot, the store and the entries that raft
//! will apply. A lost store is first fetched from another member.

use base::{Index, MemberId, versions::NodeVersion};
use consensus::Durable;
use state::{Machine, Membership};
use wal::Replay;
use wire::raftpb::{self, Snapshot};

use super::{
    Initialized, Start, StartupError, bootstrap, force, from_peer, log::Log, store::Opened, v2_data,
};
use crate::{config::Config, following::Recorded, managed::Managed};

pub(super) async fn restart(
    start: &Start<'_>,
    managed: Option<&Managed>,
) -> Result<Initialized, StartupError> {
    let (log, verified) = start.verify_store_during(|| Log::open(start))?;
    let (member, cluster) = (log.member, log.cluster);
    if is_unfilled(&log.replay, log.newest.as_ref())
        && bootstrap::begins(start, member, cluster, &log.replay.entries)
    {
        tracing::info!("completing an interrupted first start");
        return bootstrap::fill(start, log.wal, start.open_store(member, cluster)?);
    }
    let lost = match start.recover_store(member, cluster, log.newest.as_ref(), verified)? {
        Ok(opened) => return resume(start, log, opened),
        Err(lost) => lost,
    };
    // Check now, because another member's snapshot would hide that this log is stale.
    if let Some(managed) = managed {
        managed.compare(&log.position(), log.cluster)?; // R17
    }
    start.note_key_space_lost(true);
    from_peer::take(start, log, &lost.why).await?;
    let log = Log::open(start)?;
    let opened = start.take_received(member, cluster, log.begins(), lost.aside.as_deref())?;
    resume(start, log, opened)
}

fn resume(start: &Start<'_>, log: Log, mut opened: Opened) -> Result<Initialized, StartupError> {
    start.note_key_space_lost(false);
    let from = log.begins();
    let Log { mut wal, mut replay, snaps, newest, member, cluster } = log;
    check_log_end(&opened.machine, &replay, from)?;
    // An applied entry is committed, even if the log did not record that in time.
    let applied = opened.machine.consistent_index().get();
    if applied > replay.hard_state.commit {
        replay.hard_state.commit = applied;
        wal.append(&[], Some(&replay.hard_state), false)
            .map_err(StartupError::log("write the state of"))?;
    }
    if let Some(snapshot) = &newest {
        opened.machine.restore(snapshot.data.as_deref().unwrap_or_default())?;
    }
    let version = check_membership(start.config, &opened.machine.membership, member)?;
    v2_data::check(start.config, version, &opened.machine.membership, || {
        let snapshot = newest.as_ref().and_then(|snapshot| snapshot.data.as_deref());
        state::v2_content(snapshot, &replay.entries, replay.hard_state.commit)
    })?;
    if start.config.cluster.is_forced {
        force::force(
            &mut wal,
            &mut replay,
            &force::Kept {
                member,
                snapshot: newest.as_ref().map(|snapshot| &snapshot.metadata),
                applied: opened.machine.consistent_index(),
            },
        )?;
    }
    start.sweep(from);
    tracing::info!(
        %member,
        %cluster,
        snapshot = from,
        consistent_index = %opened.machine.consistent_index(),
        entries = replay.entries.len(),
        commit = replay.hard_state.commit,
        "restarting local member"
    );
    let durable = Durable {
        wal,
        snaps,
        snapshot: newest.map_or_default(|snapshot| snapshot.metadata),
        hard_state: replay.hard_state,
        entries: replay.entries,
        applied: Index::new(from),
    };
    Ok(Initialized { member, cluster, version, durable, opened, remotes: Vec::new() })
}

/// Whether the log has no state: its bootstrap was interrupted, or the member joined and never
/// heard from a leader.
fn is_unfilled(replay: &Replay, newest: Option<&Snapshot>) -> bool {
    newest.is_none() && replay.hard_state == raftpb::HardState::default()
}

/// Entries are synced to the log before they are applied. A log that ends before the applied index
/// has therefore lost acknowledged entries, and its member could vote unsafely.
fn check_log_end(machine: &Machine, replay: &Replay, snapshot: u64) -> Result<(), StartupError> {
    let last = replay.entries.last().map_or(snapshot, |entry| entry.index);
    let consistent = machine.consistent_index();
    if consistent > Index::new(last) {
        // A log that lacks acknowledged entries counts as lost (R17).
        return Err(StartupError::Inconsistent(format!(
            "the store has applied entry {consistent} but the log ends at {last}: acknowledged entries are missing from it"
        )));
    }
    Ok(())
}

/// Checks that this member may run in its cluster. Returns the version that it follows.
pub(super) fn check_membership(
    config: &Config,
    membership: &Membership,
    member: MemberId,
) -> Result<NodeVersion, StartupError> {
    if membership.is_removed(member) {
        return Err(StartupError::Removed(member));
    }
    let (settings, recorded) = (&config.settings, Recorded::of(membership));
    // Forcing a new cluster removes the learners.
    if !config.cluster.is_forced {
        let learners = membership.members().iter().filter(|it| it.is_learner).count();
        let checked = recorded.check_learners(learners, settings.max_learners);
        checked.map_err(|mismatch| StartupError::Settings(mismatch.to_string()))?;
    }
    let chosen = recorded.choose(settings.etcd_version);
    chosen.map_err(|mismatch| StartupError::DataDir(mismatch.to_string()))
}
