//! Decides by majority which members hold divergent data, from their hashes at one revision.

#[cfg(test)]
mod tests;

use std::{collections::BTreeMap, fmt};

use serde::{Deserialize, Serialize};

/// A key space hash, as etcd's `HashKV` returns it and a backup's manifest stores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeysHash {
    /// CRC-32C.
    pub hash: u32,
    /// The compaction revision, or -1. Hashes are comparable only if this is equal.
    pub compact_revision: i64,
}

/// A hash for comparisons between members, which may report a compaction at revision 0 as none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest {
    /// The last compacted revision; 0 if there is none.
    pub compacted: i64,
    /// The result of HashKV.
    pub hash: u32,
}

impl From<KeysHash> for Digest {
    fn from(KeysHash { hash, compact_revision }: KeysHash) -> Self {
        Self { compacted: compact_revision.max(0), hash }
    }
}

/// The voters' answers by name.
pub type Answers = BTreeMap<String, HashResponse>;

/// A voter's answer to the request for its hash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HashResponse {
    Hash(Digest),
    /// It has applied everything that was committed, and still lacks the revision.
    Behind,
    /// It returned no hash, for this reason.
    Unavailable(String),
}

/// The result of a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HashVerdict {
    /// More than half of all voters have the same hash.
    Majority(Majority),
    /// Some voters contradict each other, and no hash has a majority.
    Disputed,
    /// Too few answers are comparable, and none contradicts another.
    Inconclusive,
}

/// The voters that agree, and those that contradict them. A voter in neither list could not be compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Majority {
    /// The hash that they agree on.
    pub digest: Digest,
    /// The nodes that have it.
    pub agreeing: Vec<String>,
    /// The nodes that contradict it.
    pub outvoted: Vec<String>,
}

impl HashResponse {
    fn contradicts(&self, digest: Digest) -> bool {
        match self {
            Self::Hash(own) => own.compacted == digest.compacted && own.hash != digest.hash,
            Self::Behind => true,
            Self::Unavailable(_) => false,
        }
    }
}

impl fmt::Display for HashResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Hash(Digest { compacted: 0, hash }) => write!(f, "hash {hash}"),
            Self::Hash(Digest { compacted, hash }) => {
                write!(f, "hash {hash} (compacted at {compacted})")
            }
            Self::Behind => f.write_str("lacks the revision"),
            Self::Unavailable(reason) => write!(f, "no hash ({reason})"),
        }
    }
}

impl HashVerdict {
    /// The verdict on the answers by node. `voters` counts all voters, including those that did not answer (R8).
    #[must_use]
    pub fn of(voters: usize, answers: &Answers) -> Self {
        let nodes = |desired: &dyn Fn(&HashResponse) -> bool| -> Vec<String> {
            let matching = answers.iter().filter(|(_, answer)| desired(answer));
            matching.map(|(node, _)| node.clone()).collect()
        };
        let mut verdict = Self::Inconclusive;
        for answer in answers.values() {
            let HashResponse::Hash(digest) = *answer else { continue };
            let agreeing = nodes(&|other| other == answer);
            let outvoted = nodes(&|other| other.contradicts(digest));
            if agreeing.len() > voters.max(answers.len()) / 2 {
                return Self::Majority(Majority { digest, agreeing, outvoted });
            }
            if !outvoted.is_empty() {
                verdict = Self::Disputed;
            }
        }
        verdict
    }

    #[must_use]
    pub const fn majority(&self) -> Option<&Majority> {
        match self {
            Self::Majority(majority) => Some(majority),
            Self::Disputed | Self::Inconclusive => None,
        }
    }

    /// Whether any two voters contradict each other.
    #[must_use]
    pub fn has_disagreement(&self) -> bool {
        *self == Self::Disputed || self.majority().is_some_and(|it| !it.outvoted.is_empty())
    }
}
