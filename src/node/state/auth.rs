//! Users, roles and permissions, stored in the buckets `auth`, `authUsers` and `authRoles`. The
//! applier modifies them (`change`), and request handlers query them (`permit`). Tokens are not
//! replicated: each node keeps them in memory, driven by [`AuthEvent`].

mod change;
mod password;
mod permit;
mod ranges;
mod rows;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};

use backend::{Backend, WriteBatch};
use bytes::Bytes;
use parking_lot::RwLock;
use wire::authpb;

pub use self::password::{Password, hash as hash_password};
pub use self::permit::needs_admin;
use self::ranges::KeyRanges;
pub(crate) use self::{password::PlainText, rows::write_enabled};
use crate::error::{ApiError, StateError};

/// The name of the superuser and of its role.
const ROOT: &[u8] = b"root";

/// The auth store. Written only by the applier, and shared with request handlers.
#[derive(Debug, Default)]
pub struct Auth {
    store: RwLock<Store>,
}

/// The caller's identity, from a token, a certificate or an entry's header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub user: Bytes,
    /// The auth revision at which the caller was authenticated.
    pub revision: u64,
}

impl Identity {
    /// Returns the identity for a member's own requests, such as revoking expired leases.
    #[must_use]
    pub fn of_member(revision: u64) -> Self {
        Self { user: ROOT.into(), revision }
    }
}

/// A change that requires every member to update its tokens.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AuthEvent {
    /// Authentication was enabled.
    Enabled,
    /// Authentication was disabled, which invalidates all tokens.
    Disabled,
    /// This user was deleted or changed its password, which invalidates its tokens.
    UserChanged(String),
    /// A user logged in. Its simple token is `PREFIX.INDEX`.
    Authenticated {
        user: String,
        /// The random part.
        prefix: String,
        /// Index of the entry.
        index: u64,
        /// The auth revision at the login.
        revision: u64,
    },
}

#[derive(Debug, Default)]
struct Store {
    enabled: bool,
    /// Incremented by each change to users and roles. A new store is at 1.
    revision: u64,
    users: BTreeMap<Bytes, authpb::User>,
    roles: BTreeMap<Bytes, authpb::Role>,
    /// Each user's combined permissions. Never iterated, so its order does not matter.
    permitted: HashMap<Bytes, Permitted>,
}

/// The keys that a user may read and write.
#[derive(Debug, Default)]
struct Permitted {
    everything: bool,
    read: KeyRanges,
    write: KeyRanges,
}

/// The keys that a user could read at some time. `None` means all.
#[derive(Debug)]
pub struct Readable(Option<KeyRanges>);

impl Readable {
    /// Whether every key of `other` is readable.
    #[must_use]
    pub fn includes(&self, other: &Self) -> bool {
        self.0.as_ref().is_none_or(|own| other.0.as_ref().is_some_and(|other| own.include(other)))
    }
}

impl Auth {
    /// The keys that `user` may read now.
    #[must_use]
    pub fn readable(&self, user: &[u8]) -> Readable {
        let store = self.store.read();
        let permitted = store.permitted.get(user);
        let is_limited = store.enabled && !permitted.is_some_and(|it| it.everything);
        Readable(is_limited.then(|| permitted.map_or_default(|it| it.read.clone())))
    }

    /// Whether authentication is enabled.
    #[must_use]
    pub fn is_enabled(&self) -> bool {
        self.store.read().enabled
    }

    /// Returns the auth revision, which each change to users and roles increments.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.store.read().revision
    }

    /// All users' names, in order.
    #[must_use]
    pub fn users(&self) -> Vec<String> {
        as_text(self.store.read().users.keys())
    }

    /// The roles of a user, in order.
    ///
    /// # Errors
    /// `UserNotFound`.
    pub fn roles_of(&self, user: &str) -> Result<Vec<String>, ApiError> {
        let store = self.store.read();
        store
            .users
            .get(user.as_bytes())
            .map(|user| as_text(&user.roles))
            .ok_or(ApiError::UserNotFound)
    }

    /// All roles' names, in order.
    #[must_use]
    pub fn roles(&self) -> Vec<String> {
        as_text(self.store.read().roles.keys())
    }

    /// Returns a role's permissions, ordered by key.
    ///
    /// # Errors
    /// `RoleNotFound`.
    pub fn permissions_of(&self, role: &str) -> Result<Vec<authpb::Permission>, ApiError> {
        let store = self.store.read();
        store
            .roles
            .get(role.as_bytes())
            .map(|role| role.key_permission.clone())
            .ok_or(ApiError::RoleNotFound)
    }

    /// Returns a user's password hash and the auth revision. Verifying a password is slow, so the
    /// caller does it outside the lock.
    ///
    /// # Errors
    /// `AuthNotEnabled`, `AuthFailed` for an unknown user, or `Other` if the user has no password.
    pub fn password_of(&self, user: &str) -> Result<(Password, u64), ApiError> {
        let store = self.store.read();
        if !store.enabled {
            return Err(ApiError::AuthNotEnabled);
        }
        let user = store.users.get(user.as_bytes()).ok_or(ApiError::AuthFailed)?;
        if has_no_password(user) {
            return Err(no_password_user());
        }
        Ok((Password::stored(user.password.clone()), store.revision))
    }

    /// Reloads the store from the backend. As in etcd, a new store gets revision 1.
    pub(crate) fn load(&self, backend: &Backend) -> Result<(), StateError> {
        let mut store = Store {
            enabled: rows::read_enabled(backend)?,
            revision: rows::read_revision(backend)?,
            users: rows::read_users(backend)?,
            roles: rows::read_roles(backend)?,
            permitted: HashMap::new(),
        };
        if store.revision == 0 {
            let mut batch = WriteBatch::new();
            store.next_revision(&mut batch);
            backend.write(batch)?;
        }
        let names: Vec<Bytes> = store.users.keys().cloned().collect();
        names.iter().for_each(|name| store.unify(name));
        *self.store.write() = store;
        Ok(())
    }
}

impl Store {
    fn next_revision(&mut self, batch: &mut WriteBatch) {
        self.revision += 1;
        rows::write_revision(self.revision, batch);
    }

    /// Recomputes a user's combined permissions.
    fn unify(&mut self, name: &[u8]) {
        let Some(user) = self.users.get(name) else {
            self.permitted.remove(name);
            return;
        };
        let granted: Vec<&authpb::Permission> = user
            .roles
            .iter()
            .filter_map(|role| self.roles.get(role))
            .flat_map(|role| &role.key_permission)
            .collect();
        let of = |kind: authpb::permission::Type| {
            let both = i32::from(authpb::permission::Type::Readwrite);
            let desired = granted
                .iter()
                .filter(move |one| one.perm_type == i32::from(kind) || one.perm_type == both);
            KeyRanges::unify(desired.map(|one| (one.key.as_ref(), one.range_end.as_ref())))
        };
        let permitted = Permitted {
            everything: has_root_role(user),
            read: of(authpb::permission::Type::Read),
            write: of(authpb::permission::Type::Write),
        };
        self.permitted.insert(own(name), permitted);
    }

    /// Recomputes the permissions of every user that has `role`.
    fn unify_with_role(&mut self, role: &[u8]) {
        let holders =
            self.users.iter().filter(|(_, user)| user.roles.iter().any(|one| one == role));
        let names: Vec<Bytes> = holders.map(|(name, _)| name.clone()).collect();
        names.iter().for_each(|name| self.unify(name));
    }
}

/// Replaces the bytes that are not UTF-8. Only a stock member accepts such names.
fn as_text<'a>(names: impl IntoIterator<Item = &'a Bytes>) -> Vec<String> {
    names.into_iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect()
}

fn has_root_role(user: &authpb::User) -> bool {
    user.roles.iter().any(|role| role == ROOT)
}

fn has_no_password(user: &authpb::User) -> bool {
    user.options.as_ref().is_some_and(|options| options.no_password)
}

/// This error is not in etcd's table of client errors, so it lacks the `etcdserver: ` prefix.
fn no_password_user() -> ApiError {
    let text = "auth: authentication failed, password was given for no password user";
    ApiError::Other(text.to_owned())
}

/// Copies the bytes, because a slice of a decoded request would keep its whole buffer alive.
fn own(bytes: &[u8]) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
