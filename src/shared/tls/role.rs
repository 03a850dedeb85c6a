//! The roles that certificates grant to agents and their clients.

use std::fmt;

/// The prefix of the URI subject alternative name that holds the role: `agent`, `operator` or
/// `reader`.
pub const ROLE_URN: &str = "urn:etcd-manager:role:";
/// The prefix of the URI subject alternative name that holds an agent's host.
pub const HOST_URN: &str = "urn:etcd-manager:host:";
/// The prefix of the URI subject alternative name that marks a CA as the issuer of one host.
pub(crate) const ISSUER_URN: &str = "urn:etcd-manager:issuer:";

/// The permissions of a certificate's holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Role {
    /// May read status, events and plans.
    Reader,
    /// May also change the cluster.
    Operator,
    /// May participate in the control group.
    Agent,
}

impl Role {
    /// Returns the role's name as it appears in certificates.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Operator => "operator",
            Self::Agent => "agent",
        }
    }

    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Reader, Self::Operator, Self::Agent].into_iter().find(|role| role.as_str() == word)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
