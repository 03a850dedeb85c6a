//! Pure decision logic for starting members and for recovering from quorum loss. The crate has no
//! I/O, clock, tasks or channels.
//!
//! A cluster keeps one UUID for life. Its data belongs to a *generation* (a lineage): one Raft
//! history with its own token, numbered by its epoch. A recovery works like a round of Paxos. Hosts
//! stop their voters and promise an attempt ([`Fence::promise`]), the leader agent passes their
//! [`Evidence`] to [`decide()`], the hosts accept the [`Choice`], and the new generation is opened
//! once [`may_open`] holds.
//!
//! [`bound`] limits the possible data loss, [`combine`] extends the chosen log with backups and
//! deltas, and [`start::action`] decides what to do with a single member. The model checker in
//! `model/` explores failures during a recovery
//! (docs/internals/decisions/0007-recovery-is-checked-by-a-model.md).

mod barrier;
mod blueprint;
mod candidates;
mod configuration;
mod decide;
mod evidence;
mod fence;
mod identity;
mod loss;
mod mark;
mod missing;
mod salvage;
mod seed;
pub mod start;
#[cfg(test)]
mod tests;

pub use barrier::{Authority, authority, is_blocked, is_witnessed, may_open};
pub use blueprint::{Blueprint, REVISION_MARGIN, revision_ceiling, revision_to_exceed};
pub use candidates::Candidates;
pub use configuration::Configuration;
pub use decide::{
    RecoveryVerdict, Step, decide, decide_after_move, has_lost_source, lacks_only_a_log,
    may_open_empty, may_restore, unblocked_by,
};
pub use evidence::{
    Attestation, Class, Evidence, LogState, LostBecause, RecordState, RecordTrust, VoterReport,
};
pub use fence::{Accepted, Attempt, Choice, Fence, FenceRequest, Hold, Refusal};
pub use identity::Identity;
pub use loss::{Loss, bound};
pub use mark::{EntryId, HighWater, LogPosition, Reservation, Stale, staleness};
pub use missing::Missing;
pub use salvage::{
    Access, BackupCoverage, Base, Combination, Objection, Point, Recorded, SeedState, combine,
};
pub use seed::choose;
