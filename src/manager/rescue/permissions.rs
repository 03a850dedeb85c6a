//! Finds the logged writes that etcd refused, because it logs a request before it checks
//! permissions. The checks are those of `state`; this module finds the users and roles to check with.
//!
//! A request carries the auth revision at which it was proposed, and etcd refuses it at any later
//! one. Users and roles with that revision therefore decide, even across a gap in the log.

use std::collections::{BTreeSet, HashMap, HashSet};

use backend::Bucket;
use bytes::Bytes;
use datadir::ReplayedAuth;
use prost::Message;
use state::{Identity, Machine, StateError};
use wire::etcdserverpb::InternalRaftRequest;

use crate::{
    buckets::{AUTH, TERM},
    database::Tree,
    effects::Effect,
    error::RescueError,
    evidence::Evidence,
    log::{Logged, Permission, effects},
    rows::KeyId,
};

/// The number of entries on each side of an anonymous one that are searched for an auth revision.
const NEIGHBOURS_MAX: usize = 64;

/// Sets the permission of each entry of the log.
pub(crate) fn check(evidence: &mut Evidence<'_>) -> Result<(), RescueError> {
    let found = of_log(evidence)?;
    evidence.log.entries.iter_mut().zip(found).for_each(|(entry, it)| entry.permission = it);
    Ok(())
}

fn of_log(evidence: &Evidence<'_>) -> Result<Vec<Permission>, RescueError> {
    let uses_auth = is_used(evidence);
    let initial = |it: &Logged| {
        if uses_auth && it.may_write() { Permission::Unknown } else { Permission::Granted }
    };
    let mut found: Vec<_> = evidence.log.entries.iter().map(initial).collect();
    let empty = Tree::of_new_cluster();
    for tree in evidence.trees.iter().filter(|it| it.has_whole(&AUTH)).chain([&empty]) {
        if found.iter().all(|it| it.is_certain()) {
            break;
        }
        check_with(evidence, tree, &mut found)?;
    }
    Ok(found)
}

/// Whether any source shows that authentication may have been enabled. A client certificate puts a
/// name into each request even if it is not, but the auth revision then stays at 1.
pub(crate) fn is_used(evidence: &Evidence<'_>) -> bool {
    evidence.trees.iter().any(|it| it.buckets.tables.is_auth_enabled())
        || evidence.log.entries.iter().any(|it| it.auth_revision > 1 || it.switches_auth())
}

/// Checks the entries before a tree with its users and roles, and follows their changes after it.
fn check_with(
    evidence: &Evidence<'_>,
    tree: &Tree,
    found: &mut [Permission],
) -> Result<(), RescueError> {
    let (log, stored) = (&evidence.log, &tree.buckets.tables);
    let mut tables = stored.only(&AUTH);
    tables[Bucket::Meta].insert(TERM.to_vec(), stored.number(TERM).to_be_bytes().to_vec());
    let mut simulation = evidence.workspace.simulate(&tables, &|_| Ok(()))?;
    let mut changes = ReplayedAuth::new(&simulation.machine);
    let mut checker = Checker::new(evidence, tree);
    let mut unlikely = Vec::new();
    for (position, logged) in log.entries.iter().enumerate() {
        if logged.changes_access() && logged.index > tree.index {
            let applied = changes.apply(&mut simulation.machine, &log.read(logged)?);
            if let Err(StateError::Backend(error)) = applied {
                return Err(error.into());
            }
        } else if !found[position].is_certain() {
            let payload = log.read(logged)?.data.unwrap_or_default();
            let Ok(request) = InternalRaftRequest::decode(payload) else { continue };
            let (permission, caller) = checker.check(&simulation.machine, logged, request);
            if permission == Permission::Unlikely {
                unlikely.push((position, caller));
            } else {
                found[position] = found[position].max(permission);
            }
        }
        checker.pass(logged, found[position]);
    }
    for (position, _) in unlikely.iter().filter(|it| !checker.had_other_rights.contains(&it.1)) {
        found[*position] = found[*position].max(Permission::Unlikely);
    }
    Ok(())
}

/// A user's name, and the auth revision of its request.
type Caller = (Bytes, u64);

struct Checker<'a> {
    evidence: &'a Evidence<'a>,
    tree: &'a Tree,
    /// The entries that saw exactly the users and roles of the simulation.
    exact: std::ops::Range<u64>,
    /// The last entry before the tree that turns authentication on or off.
    last_switch: u64,
    /// The last entry that names a user.
    last_named: u64,
    /// The highest auth revision of the entries so far.
    auth_revision: u64,
    /// The keys that each lease has had.
    leased: HashMap<i64, BTreeSet<KeyId>>,
    /// The callers with a surviving write that these users and roles forbid.
    had_other_rights: HashSet<Caller>,
}

impl<'a> Checker<'a> {
    fn new(evidence: &'a Evidence<'a>, tree: &'a Tree) -> Self {
        let log = &evidence.log;
        let is_placed = tree.matches_log
            && (tree.index > 0 || log.restored_at.is_none())
            && has_current_pages(evidence, tree);
        let unchanged =
            log.run_until(tree.index).iter().rev().take_while(|it| !it.changes_access());
        let first = tree.index + 1 - unchanged.count() as u64;
        let end = tree.index + 1 + log.run_after(tree.index).len() as u64;
        let switch = log.between(0, tree.index).iter().rfind(|it| it.switches_auth());
        let mut leased: HashMap<i64, BTreeSet<KeyId>> = HashMap::new();
        for row in evidence.rows.iter().filter(|it| it.content.lease != 0) {
            leased.entry(row.content.lease).or_default().insert(row.content.key);
        }
        Self {
            evidence,
            tree,
            exact: if is_placed { first..end } else { 0..0 },
            last_switch: switch.map_or(0, |it| it.index),
            last_named: log.entries.iter().rfind(|it| !it.is_anonymous).map_or(0, |it| it.index),
            auth_revision: 0,
            leased,
            had_other_rights: HashSet::new(),
        }
    }

    fn check(
        &mut self,
        machine: &Machine,
        logged: &Logged,
        mut request: InternalRaftRequest,
    ) -> (Permission, Caller) {
        let header = request.header.get_or_insert_default();
        let caller = (Bytes::copy_from_slice(&header.username), header.auth_revision);
        if !logged.is_anonymous {
            header.auth_revision = u64::MAX;
        }
        let is_permitted = machine.auth.permit(&request, &machine.lessor).is_ok();
        let permission = match self.by_rules(machine, logged, &caller.0, is_permitted) {
            it if it > Permission::Unknown
                && !it.is_denied()
                && !self.may_use_leases(machine, logged, &caller.0) =>
            {
                Permission::Unlikely
            }
            it => it,
        };
        if !self.evidence.anchors.has(logged.index) {
            return (permission, caller);
        }
        if permission.is_denied() {
            self.had_other_rights.insert(caller.clone());
        }
        (Permission::Granted, caller)
    }

    /// `is_permitted` is the result of etcd's check, except for the age of the auth revision.
    fn by_rules(
        &self,
        machine: &Machine,
        logged: &Logged,
        user: &[u8],
        is_permitted: bool,
    ) -> Permission {
        let (auth, is_named) = (&machine.auth, !logged.is_anonymous);
        let is_exact = self.exact.contains(&logged.index);
        if !auth.is_enabled() || logged.index < self.last_switch {
            return if is_exact { Permission::Granted } else { Permission::Unknown };
        }
        // Without a term, the simulation may have applied a change twice.
        let has_reached = (is_exact || (self.tree.matches_log && logged.index > self.tree.index))
            && self.tree.buckets.tables.number(TERM) > 0;
        let lowest = self.auth_revision.max(if has_reached { auth.revision() } else { 0 });
        if is_named && logged.auth_revision < lowest {
            return Permission::Refused;
        }
        let has_same_revision = self.revision_at(logged) == Some(auth.revision())
            && has_current_pages(self.evidence, self.tree);
        if is_exact || has_same_revision {
            return if is_permitted { Permission::Granted } else { Permission::Refused };
        }
        if is_permitted {
            return Permission::Likely;
        }
        // The gap may have added the user, or turned authentication off.
        let is_known = if is_named {
            str::from_utf8(user).is_ok_and(|it| auth.roles_of(it).is_ok())
        } else {
            logged.index < self.last_named.max(self.tree.index)
        };
        if is_known { Permission::Unlikely } else { Permission::Unknown }
    }

    /// The auth revision at an entry. An anonymous request has none, so its neighbours show it.
    fn revision_at(&self, logged: &Logged) -> Option<u64> {
        if !logged.is_anonymous {
            return Some(logged.auth_revision);
        }
        let log = &self.evidence.log;
        let is_unchanged = |it: &&Logged| !it.changes_access();
        let before = log.run_until(logged.index).iter().rev().take_while(is_unchanged);
        let after = log.run_after(logged.index).iter().take_while(is_unchanged);
        let near = before.take(NEIGHBOURS_MAX).chain(after.take(NEIGHBOURS_MAX));
        near.filter(|it| !it.is_anonymous).map(|it| it.auth_revision).max()
    }

    /// Using or revoking a lease needs write access to its keys, which the simulation lacks.
    fn may_use_leases(&self, machine: &Machine, logged: &Logged, user: &Bytes) -> bool {
        let who = Identity { user: user.clone(), revision: u64::MAX };
        let leases = logged.effects.iter().filter_map(|it| match it {
            Effect::Put(put, _) => Some(put.lease),
            it => it.revoked_lease(),
        });
        let mut keys = leases.filter_map(|it| self.leased.get(&it)).flatten();
        machine.auth.is_admin(Some(&who)).is_ok()
            || keys.all(|it| {
                machine.auth.may_put_all(Some(&who), &[self.evidence.pool.name(*it)]).is_ok()
            })
    }

    fn pass(&mut self, logged: &Logged, permission: Permission) {
        self.auth_revision = self.auth_revision.max(logged.auth_revision);
        for (_, effect) in effects(std::slice::from_ref(logged)) {
            if let Effect::Put(put, _) = effect
                && put.lease != 0
                && permission == Permission::Granted
            {
                self.leased.entry(put.lease).or_default().insert(put.key);
            }
        }
    }
}

/// Whether a tree's users and roles are as old as its index.
fn has_current_pages(evidence: &Evidence<'_>, tree: &Tree) -> bool {
    evidence.is_sound(tree) || AUTH.iter().all(|it| tree.buckets.current.contains(it))
}
