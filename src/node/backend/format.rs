//! The versions of the store's file format. See docs/etcd-node/store-format.md.

use std::fmt;

/// How a store writes its rows. Both formats hold the same rows, and have the same hashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub enum Format {
    /// Each row is one redb entry. Every build reads this format.
    V1,
    /// Large revisions are split into pieces that fill redb's pages.
    #[default]
    V2,
}

impl Format {
    #[must_use]
    pub const fn number(self) -> u64 {
        match self {
            Self::V1 => 1,
            Self::V2 => 2,
        }
    }

    /// Returns `None` for a format that this build does not know.
    #[must_use]
    pub fn from_number(number: u64) -> Option<Self> {
        [Self::V1, Self::V2].into_iter().find(|it| it.number() == number)
    }
}

impl fmt::Display for Format {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}
