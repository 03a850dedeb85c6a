//! One change of etcd's users, roles or authentication switch. It never holds a password.

use std::fmt;

use serde::{Serialize, Serializer};
use spec::accounts::Access;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "change", rename_all = "kebab-case")]
pub enum AccountChange {
    AddRole {
        role: String,
    },
    Grant {
        role: String,
        access: Access,
        keys: KeyRange,
    },
    /// Creates a user with the password from its file, or else with one that nobody knows.
    AddUser {
        user: String,
    },
    /// Sets the password from the user's file.
    SetPassword {
        user: String,
    },
    GrantRole {
        user: String,
        role: String,
    },
    RevokeRole {
        user: String,
        role: String,
    },
    /// Replaces the role's access to these keys with one that does not include it.
    Restrict {
        role: String,
        access: Access,
        keys: KeyRange,
    },
    Revoke {
        role: String,
        access: Access,
        keys: KeyRange,
    },
    DeleteUser {
        user: String,
    },
    DeleteRole {
        role: String,
    },
    /// Sets the passwords from all files, which cannot be tested before, and enables authentication.
    Enable,
    Disable,
}

impl AccountChange {
    /// Whether a client may lose access.
    #[must_use]
    pub const fn revokes(&self) -> bool {
        matches!(
            self,
            Self::RevokeRole { .. }
                | Self::Restrict { .. }
                | Self::Revoke { .. }
                | Self::DeleteUser { .. }
                | Self::DeleteRole { .. }
        )
    }

    pub(crate) const fn sign(&self) -> char {
        match self {
            Self::SetPassword { .. } | Self::Enable | Self::Disable => '~',
            _ if self.revokes() => '-',
            _ => '+',
        }
    }
}

impl fmt::Display for AccountChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AddRole { role } => write!(f, "add role {role}"),
            Self::Grant { role, access, keys } => {
                write!(f, "grant {access} on {keys} to role {role}")
            }
            Self::AddUser { user } => write!(f, "add user {user}"),
            Self::SetPassword { user } => write!(f, "set the password of user {user}"),
            Self::GrantRole { user, role } => write!(f, "grant role {role} to user {user}"),
            // The spec has validated every name but this role's.
            Self::RevokeRole { user, role } => {
                write!(f, "revoke role {} from user {user}", role.escape_debug())
            }
            Self::Restrict { role, access, keys } => {
                write!(f, "restrict role {role} to {access} on {keys}")
            }
            Self::Revoke { role, access, keys } => {
                write!(f, "revoke {access} on {keys} from role {role}")
            }
            Self::DeleteUser { user } => write!(f, "delete user {user}"),
            Self::DeleteRole { role } => write!(f, "delete role {role}"),
            Self::Enable => f.write_str("enable authentication"),
            Self::Disable => f.write_str("disable authentication"),
        }
    }
}

/// A key and range end, as etcd stores them in a permission.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyRange {
    pub key: Vec<u8>,
    pub end: Vec<u8>,
}

impl KeyRange {
    #[must_use]
    pub fn prefix(prefix: &str) -> Self {
        match prefix.as_bytes() {
            [] => Self { key: vec![0], end: vec![0] },
            // UTF-8 has no byte 0xff.
            key @ [start @ .., last] => {
                Self { key: key.to_vec(), end: [start, &[last + 1]].concat() }
            }
        }
    }
}

impl fmt::Display for KeyRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = String::from_utf8_lossy(&self.key);
        match (&*self.key, &*self.end) {
            ([] | [0], [0]) => f.write_str("all keys"),
            (_, []) => write!(f, "key {key:?}"),
            (_, [0]) => write!(f, "keys from {key:?}"),
            _ if *self == Self::prefix(&key) => write!(f, "prefix {key:?}"),
            (_, end) => write!(f, "keys from {key:?} up to {:?}", String::from_utf8_lossy(end)),
        }
    }
}

impl Serialize for KeyRange {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_str(self)
    }
}
