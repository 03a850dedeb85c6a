//! Operations on the membership of a stopped member. etcd up to 3.5 trusts the v2 store, and later
//! versions trust the backend, so a converted member must have both right.

use backend::Bucket;
use wire::raftpb::ConfState;

use super::{
    Machine,
    configuration::{CONF_STATE, conf_state_json},
};
use crate::{error::StateError, membership};

impl Machine {
    /// Like [`Machine::restore`], with a v2 store that is built from the backend's membership. The
    /// result belongs to the consistent index, so no earlier entry may be applied afterwards.
    ///
    /// # Errors
    /// `Snapshot` or `Damaged`.
    pub fn restore_from_backend(&mut self) -> Result<(), StateError> {
        let snapshot = membership::v2_store_of(&self.stored_roster)?.save()?;
        self.restore(&snapshot)
    }

    /// Whether the backend lists a member that the v2 store does not, as after a restore by etcd 3.4.
    #[must_use]
    pub fn has_stale_member_rows(&self) -> bool {
        let listed = &self.roster.members;
        !listed.is_empty() && self.stored_roster.members.keys().any(|id| !listed.contains_key(id))
    }

    /// Writes the v2 store's membership and `conf_state` to the backend, and finishes the batch.
    /// All entries up to the consistent index must have been applied.
    ///
    /// # Errors
    /// A backend error, or `Damaged`.
    pub fn save_membership(&mut self, conf_state: &ConfState) -> Result<(), StateError> {
        let stored = membership::Roster::from_backend(&self.backend)?;
        if let (None, Some(version)) = (&stored.version, self.roster.version.clone()) {
            self.change(true, |it| it.set_version(version))?;
        }
        let batch = &mut self.writer.batch;
        self.roster.repair_rows(&stored, batch);
        // A restore can give a member an ID that the old cluster had removed.
        for id in stored.removed.iter().filter(|id| self.roster.members.contains_key(id)) {
            batch.delete(Bucket::MembersRemoved, id.to_string());
        }
        batch.put(Bucket::Meta, CONF_STATE, conf_state_json(conf_state));
        let mut visible = self.roster.clone();
        visible.complete_from(&stored);
        self.membership.publish(visible);
        self.finish_batch()
    }
}
