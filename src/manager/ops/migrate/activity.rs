//! Decides from two observations of the source whether its clients are still active.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Identifies the source's users and roles, which change without a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access {
    pub(super) is_enabled: bool,
    pub(super) version: AccessVersion,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum AccessVersion {
    /// The auth revision, which every change raises.
    Revision(u64),
    /// For a source that does not report that revision: a hash of the users' names and roles, and of the roles' permissions.
    Listing { sha256: String, has_users: bool },
}

impl Access {
    /// Whether a password can change unnoticed. Only a snapshot then has the current ones for certain.
    pub(super) const fn hides_passwords(&self) -> bool {
        matches!(self.version, AccessVersion::Listing { has_users: true, .. })
    }
}

/// Everything in the source that a migration carries over.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Observation {
    pub(super) revision: i64,
    pub(super) leases: BTreeSet<i64>,
    pub(super) access: Access,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Activity {
    None,
    /// Leases ended, and only their keys were deleted. This is expected once their owners are stopped.
    Expiry,
    /// A client made the described change.
    Clients(String),
}

/// `has_writes` is whether a key may have changed between the observations, other than by the end of its lease.
pub(super) fn between(before: &Observation, after: &Observation, has_writes: bool) -> Activity {
    let (from, to) = (before.revision, after.revision);
    // The end of a lease deletes its keys in one revision.
    let ended = i64::try_from(before.leases.difference(&after.leases).count()).unwrap_or(i64::MAX);
    if has_writes || !(0..=ended).contains(&(to - from)) {
        Activity::Clients(format!("its revision went from {from} to {to}"))
    } else if before.access != after.access {
        Activity::Clients("its users, roles or authentication setting changed".to_owned())
    } else if let Some(id) = after.leases.difference(&before.leases).next() {
        Activity::Clients(format!("lease {id:016x} was granted"))
    } else if ended > 0 {
        Activity::Expiry
    } else {
        Activity::None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observation(revision: i64, leases: &[i64], auth_revision: u64) -> Observation {
        let access = Access { is_enabled: true, version: AccessVersion::Revision(auth_revision) };
        Observation { revision, leases: leases.iter().copied().collect(), access }
    }

    #[test]
    fn every_change_except_an_expiry_shows_an_active_client() {
        let before = observation(9, &[1, 2], 4);
        let since = |after: Observation, has_writes| between(&before, &after, has_writes);
        assert_eq!(since(observation(9, &[1, 2], 4), false), Activity::None);
        assert_eq!(since(observation(9, &[1], 4), false), Activity::Expiry);
        assert_eq!(since(observation(11, &[], 4), false), Activity::Expiry);
        for (after, has_writes) in [
            (observation(10, &[1], 4), true),
            (observation(10, &[1, 2], 4), false),
            (observation(11, &[1], 4), false),
            (observation(8, &[1, 2], 4), false),
            (observation(9, &[1, 3], 4), false),
            (observation(9, &[1, 2], 5), false),
        ] {
            assert!(matches!(since(after.clone(), has_writes), Activity::Clients(_)), "{after:?}");
        }
    }
}
