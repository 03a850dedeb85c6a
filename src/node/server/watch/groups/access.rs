//! Ends the watchers whose owners may no longer read their keys. Only permissions count: a token
//! that expires or a password that changes ends nothing.

use std::collections::BTreeSet;

use state::{ApiError, Identity};
use tonic::Status;

use super::{Groups, watcher::Owner};
use crate::watch::{
    keys::Number,
    outbox::{End, Reply},
};

const NO_USER: &str = "etcdserver: the watch stream no longer has a valid user";

impl Groups {
    /// Checks the watchers of each user who has lost access to any key since the last call.
    pub(in crate::watch) fn follow_auth(&mut self, revision: i64) {
        // Enabling authentication does not raise the auth revision.
        let current = (self.auth.revision(), self.auth.is_enabled());
        if std::mem::replace(&mut self.checked_auth, current) == current {
            return;
        }
        let mut restricted = BTreeSet::new();
        for (user, (_, readable)) in &mut self.owners {
            let before = std::mem::replace(readable, self.auth.readable(user));
            if !readable.includes(&before) {
                restricted.insert(user);
            }
        }
        if restricted.is_empty() {
            return;
        }
        let affected = self.watchers.iter().filter(|(_, it)| restricted.contains(it.owner.name()));
        let numbers: Vec<Number> = affected.map(|(number, _)| *number).collect();
        for number in numbers {
            self.check_access(number, revision);
        }
    }

    pub(super) fn add_owner(&mut self, owner: &Owner) {
        let first = || (0, self.auth.readable(owner.name()));
        self.owners.entry(owner.name().clone()).or_insert_with(first).0 += 1;
    }

    pub(super) fn remove_owner(&mut self, owner: &Owner) {
        let Some((watchers, _)) = self.owners.get_mut(owner.name()) else { return };
        *watchers -= 1;
        if *watchers == 0 {
            self.owners.remove(owner.name());
        }
    }

    pub(super) fn check_access(&mut self, number: Number, revision: i64) {
        let Some(watcher) = self.watchers.get(&number) else { return };
        let who = Identity { user: watcher.owner.name().clone(), revision: u64::MAX };
        if self.auth.may_range(Some(&who), &watcher.span.from, watcher.span.range_end()).is_ok() {
            return;
        }
        let Some(stream) = self.streams.get_mut(&watcher.stream) else { return };
        stream.ids.remove(&watcher.id);
        let is_deleted = self.auth.is_admin(Some(&who)) == Err(ApiError::UserNotFound);
        if is_deleted || matches!(watcher.owner, Owner::Presumed(_)) {
            // The client may have other credentials by now, as after `user rotate`. Clients resume
            // a stream that is unavailable, but not a cancelled watch.
            stream.outbox.end(End::Status(Status::unavailable(NO_USER)));
        } else {
            stream.outbox.answer(Reply::Denied { watch_id: watcher.id, revision });
        }
        self.forget(number);
    }
}
