//! The changes that make etcd's users and roles match the spec. All grants precede all revocations.

use std::collections::{BTreeMap, BTreeSet};

use spec::{
    ClusterSpec,
    accounts::{Access, Declared, Login, ROOT},
};

use super::state::AccountState;
use crate::{
    account_change::{AccountChange as Change, KeyRange},
    action::{Note, NoteKind},
    release::note,
};

const DECLARED: &str = "the spec declares it";
const NOT_DECLARED: &str = "the spec does not grant it";
const REQUIRED: &str = "the manager needs it once authentication is enabled";

#[derive(Debug, Default)]
pub(super) struct Difference {
    /// Each change with its reason.
    pub(super) changes: Vec<(Change, &'static str)>,
    pub(super) notes: Vec<Note>,
}

impl Difference {
    /// R20: `administrators` are never deleted, and never lose the role `root`.
    pub(super) fn of(
        spec: &ClusterSpec,
        state: &AccountState,
        owned: &Declared,
        administrators: &BTreeSet<&str>,
    ) -> Self {
        let mut found = Self::default();
        found.compare_roles(spec, state);
        found.compare_users(spec, state, administrators);
        found.delete(spec, state, owned, administrators);
        found.changes.sort_by_key(|(change, _)| change.revokes());
        found
    }

    fn compare_roles(&mut self, spec: &ClusterSpec, state: &AccountState) {
        if spec.accounts.enabled == Some(true) && !state.enabled && !state.roles.contains_key(ROOT)
        {
            self.changes.push((Change::AddRole { role: ROOT.to_owned() }, REQUIRED));
        }
        for (name, prefixes) in &spec.accounts.roles {
            if !state.roles.contains_key(name) {
                self.changes.push((Change::AddRole { role: name.clone() }, DECLARED));
            }
            let mut granted = state.roles.get(name).cloned().unwrap_or_default();
            for (prefix, &access) in prefixes {
                let (role, keys) = (name.clone(), KeyRange::prefix(prefix));
                self.changes.push(match granted.remove(&keys) {
                    Some(current) if current == access => continue,
                    Some(_) if access != Access::ReadWrite => {
                        (Change::Restrict { role, access, keys }, "the spec grants only that")
                    }
                    _ => (Change::Grant { role, access, keys }, DECLARED),
                });
            }
            for (keys, access) in granted {
                self.changes
                    .push((Change::Revoke { role: name.clone(), access, keys }, NOT_DECLARED));
            }
        }
    }

    fn compare_users(
        &mut self,
        spec: &ClusterSpec,
        state: &AccountState,
        administrators: &BTreeSet<&str>,
    ) {
        let current = |name: &str| state.users.get(name).cloned().unwrap_or_default();
        let declared = &spec.accounts.users;
        let mut desired: BTreeMap<&str, _> =
            declared.iter().map(|(name, user)| (name.as_str(), user.roles.clone())).collect();
        for &name in administrators {
            if spec.accounts.enabled == Some(true) || desired.contains_key(name) {
                desired.entry(name).or_insert_with(|| current(name)).insert(ROOT.to_owned());
            }
        }
        for (name, roles) in desired {
            let (user, current) = (|| name.to_owned(), current(name));
            let reason = if declared.contains_key(name) { DECLARED } else { REQUIRED };
            let exists = state.users.contains_key(name);
            if !exists
                && declared.get(name).is_some_and(|it| it.login == Login::Password)
                && !administrators.contains(name)
            {
                let text =
                    format!("user {name} does not exist, and the hosts do not have its password");
                let remedy = format!("run `etcd-manager user add {name}`");
                self.notes.push(note(NoteKind::Blocked, None, text, &remedy));
                continue;
            }
            if !exists {
                self.changes.push((Change::AddUser { user: user() }, reason));
            } else if state.rejected.contains(name) {
                self.changes.push((
                    Change::SetPassword { user: user() },
                    "etcd rejects the one in its file",
                ));
            }
            for role in roles.difference(&current).cloned() {
                self.changes.push((Change::GrantRole { user: user(), role }, reason));
            }
            for role in current.difference(&roles).cloned() {
                self.changes.push((Change::RevokeRole { user: user(), role }, NOT_DECLARED));
            }
        }
    }

    fn delete(
        &mut self,
        spec: &ClusterSpec,
        state: &AccountState,
        owned: &Declared,
        administrators: &BTreeSet<&str>,
    ) {
        let reason = |deleted: &Option<u64>| match deleted {
            None => "it was removed from the spec",
            Some(_) => "it was deleted earlier, and is back after a restore or recovery",
        };
        let mut others = Vec::new();
        for (user, roles) in
            state.users.iter().filter(|(it, _)| !spec.accounts.users.contains_key(*it))
        {
            match owned.users.get(user).filter(|_| !administrators.contains(user.as_str())) {
                Some(deleted) => {
                    self.changes.push((Change::DeleteUser { user: user.clone() }, reason(deleted)));
                }
                None => others.push((user, roles)),
            }
        }
        for role in state.roles.keys().filter(|it| !spec.accounts.roles.contains_key(*it)) {
            let Some(deleted) = owned.roles.get(role) else { continue };
            if let Some((user, _)) = others.iter().find(|(_, roles)| roles.contains(role)) {
                let text = format!(
                    "role {role} was removed from the spec, but the undeclared user {user:?} has it"
                );
                self.notes.push(note(
                    NoteKind::Drift,
                    None,
                    text,
                    "revoke it from that user, or declare it again",
                ));
            } else {
                self.changes.push((Change::DeleteRole { role: role.clone() }, reason(deleted)));
            }
        }
    }
}
