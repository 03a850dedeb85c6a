//! Applies requests that modify the auth store. A successful change writes its rows and increments
//! the auth revision; a rejected one changes nothing. Permissions are sorted by key; etcd orders
//! equal keys differently in a role with more than 12.
//! See docs/internals/etcd-behaviour.md, "Users and roles".

use backend::WriteBatch;
use wire::{
    authpb,
    etcdserverpb::{
        InternalAuthenticateRequest, InternalRaftRequest, LoggedGrant, LoggedPassword,
        LoggedRevocation, LoggedUser,
    },
};

use super::{
    Auth, AuthEvent, PlainText, ROOT, Store, has_no_password, has_root_role, own, ranges, rows,
};
use crate::error::ApiError;

type Verdict = Result<(), ApiError>;

impl Auth {
    /// Applies an auth request, and returns the event for the node's tokens, if any. Returns `None`
    /// for other kinds of request.
    pub(crate) fn apply(
        &self,
        request: &InternalRaftRequest,
        plain: PlainText,
        batch: &mut WriteBatch,
    ) -> Option<Result<Option<AuthEvent>, ApiError>> {
        let mut store = self.store.write();
        let outcome = if request.auth_enable.is_some() {
            return Some(store.enable(batch));
        } else if request.auth_disable.is_some() {
            return Some(Ok(store.disable(batch)));
        } else if let Some(login) = &request.authenticate {
            return Some(store.authenticate(login, plain.index));
        } else if let Some(delete) = &request.auth_user_delete {
            return Some(store.delete_user(&delete.name, batch));
        } else if let Some(change) = &request.auth_user_change_password {
            return Some(store.change_password(change, plain, batch));
        } else if let Some(add) = &request.auth_user_add {
            store.add_user(add, plain, batch)
        } else if let Some(grant) = &request.auth_user_grant_role {
            store.grant_role(&grant.user, &grant.role, batch)
        } else if let Some(revoke) = &request.auth_user_revoke_role {
            store.revoke_role(&revoke.user, &revoke.role, batch)
        } else if let Some(add) = &request.auth_role_add {
            store.add_role(&add.name, batch)
        } else if let Some(delete) = &request.auth_role_delete {
            store.delete_role(&delete.name, batch)
        } else if let Some(grant) = &request.auth_role_grant_permission {
            store.grant_permission(grant, batch)
        } else if let Some(revoke) = &request.auth_role_revoke_permission {
            store.revoke_permission(revoke, batch)
        } else {
            return None;
        };
        Some(outcome.map(|()| None))
    }
}

impl Store {
    fn enable(&mut self, batch: &mut WriteBatch) -> Result<Option<AuthEvent>, ApiError> {
        if self.enabled {
            return Ok(None);
        }
        let root = self.users.get(ROOT).ok_or(ApiError::RootUserNotExist)?;
        if !has_root_role(root) {
            return Err(ApiError::RootRoleNotExist);
        }
        self.enabled = true;
        rows::write_enabled(true, batch);
        Ok(Some(AuthEvent::Enabled))
    }

    fn disable(&mut self, batch: &mut WriteBatch) -> Option<AuthEvent> {
        if !self.enabled {
            return None;
        }
        self.enabled = false;
        rows::write_enabled(false, batch);
        self.next_revision(batch);
        Some(AuthEvent::Disabled)
    }

    /// The password was verified before the request was proposed.
    fn authenticate(
        &self,
        login: &InternalAuthenticateRequest,
        index: u64,
    ) -> Result<Option<AuthEvent>, ApiError> {
        if !self.enabled {
            return Err(ApiError::AuthNotEnabled);
        }
        let user = self.users.get(&login.name).ok_or(ApiError::AuthFailed)?;
        if has_no_password(user) {
            return Err(ApiError::AuthFailed);
        }
        let (prefix, revision) = (login.simple_token.clone(), self.revision);
        Ok(token_holder(&login.name).map(|user| AuthEvent::Authenticated {
            user,
            prefix,
            index,
            revision,
        }))
    }

    fn add_user(&mut self, add: &LoggedUser, plain: PlainText, batch: &mut WriteBatch) -> Verdict {
        if add.name.is_empty() {
            return Err(ApiError::UserEmpty);
        }
        if self.users.contains_key(&add.name) {
            return Err(ApiError::UserExists);
        }
        let options = add.options.unwrap_or_default();
        let mut user =
            authpb::User { name: own(&add.name), options: Some(options), ..Default::default() };
        if !options.no_password {
            user.password = plain.select(&add.password, &add.hashed_password)?;
        }
        self.put_user(user, batch);
        Ok(())
    }

    fn delete_user(
        &mut self,
        name: &[u8],
        batch: &mut WriteBatch,
    ) -> Result<Option<AuthEvent>, ApiError> {
        if self.protects(name) {
            return Err(ApiError::InvalidAuthManagement);
        }
        self.users.remove(name).ok_or(ApiError::UserNotFound)?;
        rows::delete_user(name, batch);
        self.unify(name);
        self.next_revision(batch);
        Ok(token_holder(name).map(AuthEvent::UserChanged))
    }

    fn change_password(
        &mut self,
        change: &LoggedPassword,
        plain: PlainText,
        batch: &mut WriteBatch,
    ) -> Result<Option<AuthEvent>, ApiError> {
        let mut user = self.users.get(&change.name).cloned().ok_or(ApiError::UserNotFound)?;
        user.password = if has_no_password(&user) {
            bytes::Bytes::new()
        } else {
            plain.select(&change.password, &change.hashed_password)?
        };
        self.put_user(user, batch);
        Ok(token_holder(&change.name).map(AuthEvent::UserChanged))
    }

    fn grant_role(&mut self, name: &[u8], role: &[u8], batch: &mut WriteBatch) -> Verdict {
        let mut user = self.users.get(name).cloned().ok_or(ApiError::UserNotFound)?;
        if role != ROOT && !self.roles.contains_key(role) {
            return Err(ApiError::RoleNotFound);
        }
        if user.roles.iter().any(|one| one == role) {
            return Ok(());
        }
        user.roles.push(own(role));
        user.roles.sort();
        self.put_user(user, batch);
        Ok(())
    }

    fn revoke_role(&mut self, name: &[u8], role: &[u8], batch: &mut WriteBatch) -> Verdict {
        if self.protects(name) && role == ROOT {
            return Err(ApiError::InvalidAuthManagement);
        }
        let mut user = self.users.get(name).cloned().ok_or(ApiError::UserNotFound)?;
        let before = user.roles.len();
        user.roles.retain(|one| one != role);
        if user.roles.len() == before {
            return Err(ApiError::RoleNotGranted);
        }
        self.put_user(user, batch);
        Ok(())
    }

    fn put_user(&mut self, user: authpb::User, batch: &mut WriteBatch) {
        let name = user.name.clone();
        rows::write_user(&user, batch);
        self.users.insert(name.clone(), user);
        self.unify(&name);
        self.next_revision(batch);
    }

    fn add_role(&mut self, name: &[u8], batch: &mut WriteBatch) -> Verdict {
        if name.is_empty() {
            return Err(ApiError::RoleEmpty);
        }
        if self.roles.contains_key(name) {
            return Err(ApiError::RoleExists);
        }
        let role = authpb::Role { name: own(name), key_permission: Vec::new() };
        self.put_role(role, batch);
        Ok(())
    }

    /// Deletes a role and revokes it from all users.
    fn delete_role(&mut self, name: &[u8], batch: &mut WriteBatch) -> Verdict {
        if self.protects(name) {
            return Err(ApiError::InvalidAuthManagement);
        }
        self.roles.remove(name).ok_or(ApiError::RoleNotFound)?;
        rows::delete_role(name, batch);
        let mut holders = Vec::new();
        for (user, row) in &mut self.users {
            let before = row.roles.len();
            row.roles.retain(|one| one != name);
            if row.roles.len() < before {
                rows::write_user(row, batch);
                holders.push(user.clone());
            }
        }
        holders.iter().for_each(|user| self.unify(user));
        self.next_revision(batch);
        Ok(())
    }

    /// As in etcd, only the first existing permission with the same start key can be replaced.
    fn grant_permission(&mut self, grant: &LoggedGrant, batch: &mut WriteBatch) -> Verdict {
        let new = grant.perm.as_ref().ok_or(ApiError::PermissionNotGiven)?;
        if !ranges::is_grantable(&new.key, &new.range_end) {
            return Err(ApiError::InvalidAuthManagement);
        }
        let mut role = self.roles.get(&grant.name).cloned().ok_or(ApiError::RoleNotFound)?;
        let permissions = &mut role.key_permission;
        let at = permissions.partition_point(|one| one.key < new.key);
        match permissions.get_mut(at) {
            Some(old) if old.key == new.key && old.range_end == new.range_end => {
                old.perm_type = new.perm_type;
            }
            _ => {
                permissions.push(authpb::Permission {
                    perm_type: new.perm_type,
                    key: own(&new.key),
                    range_end: own(&new.range_end),
                });
                permissions.sort_by(|one, other| one.key.cmp(&other.key));
            }
        }
        self.put_role(role, batch);
        Ok(())
    }

    fn revoke_permission(&mut self, revoke: &LoggedRevocation, batch: &mut WriteBatch) -> Verdict {
        let mut role = self.roles.get(&revoke.role).cloned().ok_or(ApiError::RoleNotFound)?;
        let before = role.key_permission.len();
        role.key_permission
            .retain(|one| one.key != revoke.key || one.range_end != revoke.range_end);
        if role.key_permission.len() == before {
            return Err(ApiError::PermissionNotGranted);
        }
        self.put_role(role, batch);
        Ok(())
    }

    fn put_role(&mut self, role: authpb::Role, batch: &mut WriteBatch) {
        let name = role.name.clone();
        rows::write_role(&role, batch);
        self.roles.insert(name.clone(), role);
        self.unify_with_role(&name);
        self.next_revision(batch);
    }
}

/// A user whose name is not UTF-8 has no tokens on this member.
fn token_holder(name: &[u8]) -> Option<String> {
    String::from_utf8(name.to_vec()).ok()
}
