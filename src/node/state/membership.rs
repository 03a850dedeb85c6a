//! The cluster's members and version. Written only by the applier, and shared with all readers.
//!
//! The v2 store is authoritative, and is rebuilt from the `.snap` file and the log at startup. The
//! backend's buckets are maintained as in etcd 3.5. While old entries are replayed, readers see the
//! backend's newer membership.

mod change;
mod member;
mod projection;
mod roster;

use std::sync::Arc;

use base::{MemberId, versions::Release};
use parking_lot::RwLock;

pub use self::{
    change::MemberEvent,
    member::{Attributes, Member, cluster_id, member_id},
    projection::{Projection, describe},
};
pub(crate) use self::{
    change::{Change, Changer, check, check_version, v2_store_of},
    roster::Roster,
};

/// The maximum number of learners while the cluster version is below 3.6.
pub const LEARNERS_MAX: usize = 1;

/// The membership as readers see it.
#[derive(Debug, Default)]
pub struct Membership {
    current: RwLock<Arc<Roster>>,
    storage_version: RwLock<Option<Release>>,
}

impl Membership {
    fn current(&self) -> Arc<Roster> {
        Arc::clone(&self.current.read())
    }

    pub(crate) fn publish(&self, roster: Roster) {
        *self.current.write() = Arc::new(roster);
    }

    pub(crate) fn publish_storage_version(&self, version: Option<Release>) {
        *self.storage_version.write() = version;
    }

    /// All members, by id.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.current().members.values().cloned().collect()
    }

    #[must_use]
    pub fn member(&self, id: MemberId) -> Option<Member> {
        self.current.read().members.get(&id).cloned()
    }

    /// Whether a member of that id was removed. Such an id is never used again.
    #[must_use]
    pub fn is_removed(&self, id: MemberId) -> bool {
        self.current.read().removed.contains(&id)
    }

    /// All removed ids, ascending.
    #[must_use]
    pub fn removed_ids(&self) -> Vec<MemberId> {
        self.current.read().removed.iter().copied().collect()
    }

    /// Whether that member exists and has no vote.
    #[must_use]
    pub fn is_learner(&self, id: MemberId) -> bool {
        self.current.read().members.get(&id).is_some_and(|member| member.is_learner)
    }

    /// The members that vote, by id.
    #[must_use]
    pub fn voters(&self) -> Vec<Member> {
        let current = self.current();
        current.members.values().filter(|member| !member.is_learner).cloned().collect()
    }

    /// Returns the version that all members support, such as `3.5.0`. `None` until the first leader
    /// sets it.
    #[must_use]
    pub fn cluster_version(&self) -> Option<String> {
        self.current.read().version.clone()
    }

    /// [`Membership::cluster_version`], parsed.
    #[must_use]
    pub fn cluster_release(&self) -> Option<Release> {
        self.current.read().release()
    }

    /// Returns the storage version in this member's backend. Only 3.6 and later record one.
    #[must_use]
    pub fn storage_version(&self) -> Option<Release> {
        *self.storage_version.read()
    }

    /// Returns the target version of a downgrade in progress.
    #[must_use]
    pub fn downgrade_target(&self) -> Option<String> {
        self.current.read().downgrade.clone()
    }
}

#[cfg(test)]
mod tests;
