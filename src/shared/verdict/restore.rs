//! Decides whether a test restore has passed.

use base::VerificationLevel;
use serde::Deserialize;

use crate::hashes::KeysHash;

/// Statistics of a restored database, taken before the member starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct StoreFacts {
    /// Revision of the key space.
    pub revision: i64,
    /// Number of key versions, including tombstones.
    pub key_rows: u64,
    pub leases: u64,
}

/// The checksum of the API v2 content, if there is any.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct V2Content(pub Option<u32>);

/// What a restored member must hold. An unknown value is not compared.
#[derive(Debug, Clone, Copy, Default)]
pub struct Expected {
    pub revision: i64,
    pub key_rows: Option<u64>,
    pub leases: Option<u64>,
    pub keys: Option<u64>,
    pub hash: Option<KeysHash>,
    pub v2: Option<V2Content>,
}

impl Expected {
    /// The expectation for a snapshot that deltas have advanced to `revision`. Its versions and
    /// leases depend on the replay.
    #[must_use]
    pub const fn replayed_to(self, revision: i64) -> Self {
        Self { revision, key_rows: None, leases: None, ..self }
    }
}

/// What a restored member holds.
#[derive(Debug, Clone)]
pub struct Observed {
    pub store: StoreFacts,
    /// The number of keys and their hash, or why they could not be read.
    pub keys: Result<(u64, KeysHash), String>,
    pub v2: V2Content,
}

/// Proof that a test restore has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pass {
    level: VerificationLevel,
    keys: u64,
}

impl Pass {
    #[must_use]
    pub const fn level(self) -> VerificationLevel {
        self.level
    }

    /// The number of restored keys.
    #[must_use]
    pub const fn keys(self) -> u64 {
        self.keys
    }

    #[must_use]
    pub fn has_compared_hash(self) -> bool {
        self.level >= VerificationLevel::Data
    }

    /// Adds the result of the test with the cluster's own server. A failure there is no evidence
    /// against the data.
    #[must_use]
    pub fn with_own_server<E>(self, result: &Result<(), E>) -> Self {
        let is_full = self.has_compared_hash() && result.is_ok();
        Self { level: if is_full { VerificationLevel::Full } else { self.level }, ..self }
    }
}

/// Why a test restore has not passed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NotPassed {
    #[error(transparent)]
    Differs(Difference),
    /// This is no evidence of damage, and the test should be repeated.
    #[error("cannot read the restored keys: {0}")]
    NotTested(String),
}

/// The first difference between a restored member and its source. Earlier builds recognise a
/// stored result by the words ", and the cluster's was ".
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Difference {
    #[error("its {what} is {found}, and the cluster's was {expected}")]
    Value { what: &'static str, found: u64, expected: u64 },
    #[error("its API v2 keys differ from the cluster's")]
    V2,
}

/// The verdict on a test restore. Without a comparable hash, it passes at a lower level. Keys that
/// could not be read never pass.
pub fn restored(expected: &Expected, observed: &Observed) -> Result<Pass, NotPassed> {
    let same = |what, expected: Option<u64>, found| match expected {
        Some(expected) if expected != found => {
            Err(NotPassed::Differs(Difference::Value { what, found, expected }))
        }
        _ => Ok(()),
    };
    let store = observed.store;
    same("revision", Some(expected.revision.unsigned_abs()), store.revision.unsigned_abs())?;
    same("number of versions", expected.key_rows, store.key_rows)?;
    same("number of leases", expected.leases, store.leases)?;
    if expected.v2.is_some_and(|it| it != observed.v2) {
        return Err(NotPassed::Differs(Difference::V2));
    }
    let (keys, found) = observed.keys.clone().map_err(NotPassed::NotTested)?;
    same("number of keys", expected.keys, keys)?;
    // The same keys have different hashes after different compactions.
    let hash = expected.hash.filter(|it| it.compact_revision == found.compact_revision);
    same("hash of the keys", hash.map(|it| it.hash.into()), found.hash.into())?;
    let level = if hash.is_some() { VerificationLevel::Data } else { VerificationLevel::Checksums };
    Ok(Pass { level, keys })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: KeysHash = KeysHash { hash: 77, compact_revision: 3 };
    const STORE: StoreFacts = StoreFacts { revision: 9, key_rows: 8, leases: 2 };
    const EXPECTED: Expected = Expected {
        revision: 9,
        key_rows: Some(8),
        leases: Some(2),
        keys: Some(5),
        hash: Some(HASH),
        v2: Some(V2Content(None)),
    };

    fn observed(store: StoreFacts, keys: u64, hash: KeysHash) -> Observed {
        Observed { store, keys: Ok((keys, hash)), v2: V2Content(None) }
    }

    fn unreadable(store: StoreFacts) -> Observed {
        Observed { keys: Err("no response".to_owned()), ..observed(store, 5, HASH) }
    }

    #[test]
    fn keys_that_could_not_be_read_never_pass() {
        for expected in [EXPECTED, Expected { revision: 9, ..Expected::default() }] {
            let verdict = restored(&expected, &unreadable(STORE));
            assert!(matches!(verdict, Err(NotPassed::NotTested(_))), "{verdict:?}");
        }
    }

    #[test]
    fn only_a_compared_hash_reaches_the_higher_levels() {
        use VerificationLevel::{Checksums, Data, Full};
        let levels = |expected, hash| {
            let pass = restored(&expected, &observed(STORE, 5, hash)).unwrap();
            [Err(()), Ok(())].map(|server| pass.with_own_server(&server).level())
        };
        assert_eq!(levels(EXPECTED, HASH), [Data, Full]);
        assert_eq!(levels(Expected { hash: None, ..EXPECTED }, HASH), [Checksums; 2]);
        assert_eq!(levels(EXPECTED, KeysHash { hash: 1, compact_revision: 4 }), [Checksums; 2]);
    }

    #[test]
    fn each_difference_is_named() {
        for (observed, expected) in [
            (observed(StoreFacts { revision: 8, ..STORE }, 5, HASH), "revision"),
            (observed(StoreFacts { key_rows: 7, ..STORE }, 5, HASH), "number of versions"),
            (unreadable(StoreFacts { leases: 0, ..STORE }), "number of leases"),
            (observed(STORE, 4, HASH), "number of keys"),
            (observed(STORE, 5, KeysHash { hash: 1, ..HASH }), "hash of the keys"),
        ] {
            let verdict = restored(&EXPECTED, &observed);
            let Err(NotPassed::Differs(Difference::Value { what, .. })) = verdict else {
                panic!("{expected}: {verdict:?}");
            };
            assert_eq!(what, expected);
        }
        let other = Observed { v2: V2Content(Some(1)), ..observed(STORE, 5, HASH) };
        assert_eq!(restored(&EXPECTED, &other), Err(NotPassed::Differs(Difference::V2)));
    }

    #[test]
    fn a_replay_may_have_other_versions_and_leases_but_not_other_keys() {
        let (expected, store) =
            (EXPECTED.replayed_to(12), StoreFacts { revision: 12, key_rows: 11, leases: 0 });
        assert!(restored(&expected, &observed(store, 5, HASH)).is_ok());
        assert!(restored(&expected, &observed(store, 6, HASH)).is_err());
        assert!(restored(&expected, &observed(STORE, 5, HASH)).is_err());
    }
}
