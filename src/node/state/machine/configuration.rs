//! Applies configuration changes, in step with raft's own bookkeeping. See docs/internals/etcd-behaviour.md,
//! "Members", "The log's entries" and "The store's buckets".

use backend::Bucket;
use base::{Index, MemberId, versions::Release};
use serde::Serialize;
use wire::raftpb::{ConfChange, ConfState, Entry};

use super::Machine;
use crate::{
    error::{ApiError, StateError},
    gojson,
    membership::{self, LEARNERS_MAX, MemberEvent},
};

/// Meta row: raft's configuration.
pub(super) const CONF_STATE: &str = "confState";

/// `raftpb.ConfState` in JSON, as Go writes it.
#[derive(Serialize)]
struct StoredConfState<'a> {
    #[serde(skip_serializing_if = "is_empty")]
    voters: &'a [u64],
    #[serde(skip_serializing_if = "is_empty")]
    learners: &'a [u64],
    #[serde(skip_serializing_if = "is_empty")]
    voters_outgoing: &'a [u64],
    #[serde(skip_serializing_if = "is_empty")]
    learners_next: &'a [u64],
    auto_leave: bool,
}

fn is_empty(list: &&[u64]) -> bool {
    list.is_empty()
}

impl Machine {
    /// Sets `--max-learners`, which applies once the cluster version is 3.6. The default is no
    /// limit.
    #[must_use]
    pub fn with_learners_max(self, learners_max: usize) -> Self {
        Self { learners_max, ..self }
    }

    /// Checks `change`, the content of `entry`, against the membership as of the last applied entry.
    ///
    /// # Errors
    /// Returns etcd's error for the client.
    pub fn validate_conf_change(&self, entry: &Entry, change: &ConfChange) -> Result<(), ApiError> {
        membership::check(&self.roster, change, self.learners_max_for(entry, change)).map(drop)
    }

    fn learners_max_for(&self, entry: &Entry, change: &ConfChange) -> usize {
        // The flag or the build may have changed since a replayed entry was first applied. Repeat
        // that decision.
        let is_replayed = Index::new(entry.index) <= self.consistent;
        let (id, stored) = (MemberId::new(change.node_id), &self.stored_roster);
        if is_replayed && (stored.members.contains_key(&id) || stored.removed.contains(&id)) {
            usize::MAX
        } else if !self.roster.is_at_least(Release::V3_6) {
            LEARNERS_MAX
        } else if is_replayed {
            0
        } else {
            self.learners_max
        }
    }

    /// Applies a committed configuration change. `change` is the entry's content, and `conf_state`
    /// is raft's resulting configuration. A change that fails [`Machine::validate_conf_change`] is
    /// rejected here too, and must not have been applied to raft.
    ///
    /// # Errors
    /// Any error is fatal to the node.
    pub fn apply_conf_change(
        &mut self,
        entry: &Entry,
        change: &ConfChange,
        conf_state: &ConfState,
    ) -> Result<MemberEvent, StateError> {
        let unseen = self.begin(entry)?;
        let event =
            match membership::check(&self.roster, change, self.learners_max_for(entry, change)) {
                Err(error) => MemberEvent::Rejected(error),
                Ok(mut change) => {
                    self.keep_learner_flag(&mut change);
                    if unseen {
                        let row = conf_state_json(conf_state);
                        self.writer.batch.put(Bucket::Meta, CONF_STATE, row);
                    }
                    self.change(unseen, |it| it.apply(change))?
                }
            };
        self.end(entry, !matches!(event, MemberEvent::Rejected(_)));
        Ok(event)
    }
}

pub(super) fn conf_state_json(state: &ConfState) -> String {
    gojson::to_string(&StoredConfState {
        voters: &state.voters,
        learners: &state.learners,
        voters_outgoing: &state.voters_outgoing,
        learners_next: &state.learners_next,
        auto_leave: state.auto_leave,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_is_written_as_go_does() {
        let state = ConfState { voters: vec![1, u64::MAX], ..Default::default() };
        assert_eq!(
            conf_state_json(&state),
            r#"{"voters":[1,18446744073709551615],"auto_leave":false}"#
        );
        let state = ConfState { voters: vec![1], learners: vec![2], ..Default::default() };
        assert_eq!(conf_state_json(&state), r#"{"voters":[1],"learners":[2],"auto_leave":false}"#);
    }
}
