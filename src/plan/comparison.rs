//! Decides by majority which members hold divergent data, from their hashes at one revision.

use std::{collections::BTreeMap, fmt};

/// A hash of the key space. Two hashes are comparable only at the same compaction revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest {
    /// The last compacted revision; 0 if there is none.
    pub compacted: i64,
    /// The result of HashKV.
    pub hash: u32,
}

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
    pub fn of(voters: usize, answers: &BTreeMap<String, HashResponse>) -> Self {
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
