//! The etcd users and roles that a spec declares: `[[user]]`, `[[role]]` and `[auth] enabled`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::PathBuf,
};

use serde::{Deserialize, Serialize};

/// etcd's administrator, and its built-in role.
pub const ROOT: &str = "root";
/// The most users, and the most roles, in one spec.
pub const DECLARED_MAX: usize = 200;

/// Whether a certificate may be issued to this name. Unlike a host's, a user's name may contain `@`.
#[must_use]
pub fn is_holder_name(name: &str) -> bool {
    base::certificates::is_holder_name(&name.replace('@', "."))
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Accounts {
    /// `None` leaves authentication as it is.
    pub enabled: Option<bool>,
    /// Each role's access by key prefix.
    pub roles: BTreeMap<String, BTreeMap<String, Access>>,
    pub users: BTreeMap<String, User>,
}

impl Accounts {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub roles: BTreeSet<String>,
    pub login: Login,
}

/// How a user proves its identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Login {
    Certificate,
    /// With a password from `user add`, which the agents do not store.
    Password,
    /// With the password in this file on each host.
    PasswordFile(PathBuf),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Access {
    Read,
    Write,
    ReadWrite,
}

impl Access {
    /// Its key in `[[role]]`.
    #[must_use]
    pub const fn key(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::ReadWrite => "read-write",
        }
    }

    /// Adds this access to whatever `granted` has for `keys`.
    pub fn add_to<K: Ord>(self, granted: &mut BTreeMap<K, Self>, keys: K) {
        let access = granted.entry(keys).or_insert(self);
        if *access != self {
            *access = Self::ReadWrite;
        }
    }
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.key())
    }
}

/// Names that an applied spec has declared. A deleted one has the last epoch in which it was known to be
/// absent, because a restore can bring it back.
pub type Names = BTreeMap<String, Option<u64>>;

/// The users and roles that the manager may delete. The control state stores this.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Declared {
    pub users: Names,
    pub roles: Names,
}

impl Declared {
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.users.is_empty() && self.roles.is_empty()
    }
}
