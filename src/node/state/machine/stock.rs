//! Two kinds of entry that patch releases of etcd apply differently. The log does not record the
//! releases, so this member does what the stock members of its cluster do. See
//! docs/etcd-node/compatibility.md, "Mixed clusters".

use std::fmt::Debug;

use base::versions::{ApplyFix, Version};
use wire::etcdserverpb::InternalRaftRequest;

use super::Machine;
use crate::{membership::Change, quota};

/// The members of the cluster that run stock etcd.
pub trait StockMembers: Debug + Send + Sync {
    /// Their versions, as far as they are known. May block.
    fn versions(&mut self) -> Vec<Version>;
}

impl StockMembers for Vec<Version> {
    fn versions(&mut self) -> Vec<Version> {
        self.clone()
    }
}

impl Machine {
    /// By default, the cluster has no stock members.
    #[must_use]
    pub fn with_stock_members(self, members: impl StockMembers + 'static) -> Self {
        Self { stock_members: Box::new(members), ..self }
    }

    /// Whether any stock member has `fix`, or `None` if there are no stock members.
    fn stock_has(&mut self, fix: ApplyFix) -> Option<bool> {
        self.stock_members.versions().into_iter().map(|version| fix.is_in(version)).max()
    }

    /// Whether NOSPACE blocks this request, which adds data. Without stock members, nested puts
    /// are applied: an earlier build of `etcd-node` may have acknowledged them.
    pub(super) fn is_refused_without_space(&mut self, request: &InternalRaftRequest) -> bool {
        !quota::has_only_nested_puts(request) || self.stock_has(ApplyFix::NestedQuota) == Some(true)
    }

    /// Keeps an updated learner a learner, unless the stock members do not. Their updates omit the
    /// flag, and those of every `etcd-node` include it.
    pub(super) fn keep_learner_flag(&mut self, change: &mut Change) {
        let Change::Update(update) = change else { return };
        let is_learner = self.roster.members.get(&update.id).is_some_and(|it| it.is_learner);
        if update.is_learner != is_learner && self.stock_has(ApplyFix::LearnerUpdate) != Some(false)
        {
            update.is_learner = is_learner;
        }
    }
}
