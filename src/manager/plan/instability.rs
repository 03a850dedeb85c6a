//! The reasons not to rely on voters that are healthy at the moment.

use std::fmt;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Instability {
    Crashing(String),
    /// The link fails in at least one direction, or keeps failing.
    Severed(String, String),
}

impl Instability {
    #[must_use]
    pub fn involves(&self, node: &str) -> bool {
        match self {
            Self::Crashing(one) => one == node,
            Self::Severed(one, other) => one == node || other == node,
        }
    }
}

impl fmt::Display for Instability {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Crashing(node) => write!(f, "{node} has crashed repeatedly in the last minute"),
            Self::Severed(one, other) => write!(f, "the link between {one} and {other} is failing"),
        }
    }
}
