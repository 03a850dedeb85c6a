//! Combines the seed's log with the backups and deltas of the same cluster and epoch.
//!
//! Backups and deltas hold committed history only. The seed's log is committed up to some entry, and its tail may or may not be. Deltas
//! hold keys, but no users, roles or leases without keys, so they are only ever appended to a complete state: the log or a backup.

use serde::{Deserialize, Serialize};

/// The version of a cluster's users, roles and authentication switch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    /// etcd's auth revision; `None` if the manager may not read it.
    pub revision: Option<u64>,
    /// Whether authentication is enabled.
    pub enabled: bool,
}

impl Access {
    /// Whether this version has a change that `other` lacks. `auth enable` is the only change that keeps the revision.
    #[must_use]
    pub const fn is_later_than(self, other: Self) -> bool {
        match (self.revision, other.revision) {
            (Some(own), Some(other)) if own != other => own > other,
            _ => self.enabled && !other.enabled,
        }
    }
}

/// A complete state in a cluster's history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Point {
    /// The revision of its key space.
    pub revision: i64,
    /// Its access control.
    pub access: Access,
}

/// The states that the seed's log leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeedState {
    /// After the last entry that the seed knows to be committed.
    pub committed: Point,
    /// After the last entry.
    pub end: Point,
}

/// The newest intact backup that is not older than the seed's committed state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupCoverage {
    /// The state in the backup.
    pub point: Point,
    /// The revision that an unbroken chain of deltas leads to from there.
    pub restorable_to: i64,
}

/// The backups and deltas of all sources, relative to one seed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recorded {
    /// The revision that an unbroken chain of deltas leads to from the seed's committed revision.
    pub chain_end: i64,
    /// The first revision at which the log differs from a backup or a delta.
    pub contradicted: Option<i64>,
    /// The backup that could replace the log.
    pub backup: Option<BackupCoverage>,
    /// The highest revision in any file, usable or not.
    pub highest: i64,
    /// The versions of access control that an agent observed or a backup holds.
    pub access: Vec<Access>,
}

/// The complete state that deltas are appended to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Base {
    /// The seed's log, up to the last entry before revision `until + 1`.
    Log {
        /// The last revision that is taken from the log.
        until: i64,
    },
    /// [`Recorded::backup`].
    Backup,
}

/// A reason for an operator to decide, because something survives that the new cluster would lack.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "kind", rename_all = "kebab-case")]
pub enum Objection {
    /// Files hold later revisions, but nothing leads to them.
    #[error(
        "backups or deltas reach revision {highest}, but no usable file continues from revision {after}"
    )]
    Gap {
        /// The last revision that is recovered.
        after: i64,
        /// The highest revision in any file.
        highest: i64,
    },
    /// The files are of another history than the committed part of the log.
    #[error(
        "backups or deltas differ from the committed log at revision {revision}, so none are used"
    )]
    Conflict {
        /// The revision at which they differ.
        revision: i64,
    },
    /// Access control was changed after the base, and deltas do not hold the change.
    #[error(
        "users, roles or authentication were changed, and no surviving log or backup is known to hold the change: revoked access may return"
    )]
    AccessControl {
        /// The version that is known to be recovered.
        recovered: Access,
        /// The later version.
        observed: Access,
    },
    /// The combined image could not be written.
    #[error("backups and deltas could not be applied: {reason}")]
    Unusable {
        /// The error.
        reason: String,
    },
}

/// How the image of a recovery is made.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Combination {
    /// The state that it starts from.
    pub base: Base,
    /// The revision that it has after deltas are appended.
    pub revision: i64,
    /// Empty if it holds everything that survives.
    pub objections: Vec<Objection>,
}

/// Chooses the base that reaches the highest revision without a gap. Committed history wins over the tail of the log.
#[must_use]
pub fn combine(seed: SeedState, recorded: &Recorded) -> Combination {
    let SeedState { committed, end } = seed;
    if let Some(revision) = recorded.contradicted.filter(|at| *at <= committed.revision) {
        let mut objections = vec![Objection::Conflict { revision }]; // R7
        objections.extend(lost_access(committed.access, recorded.access.iter().copied()));
        return Combination {
            base: Base::Log { until: end.revision },
            revision: end.revision,
            objections,
        };
    }
    // The entry that made a contradicted revision is not committed, and so no later entry is. Earlier entries may be.
    let until = recorded.contradicted.map_or(end.revision, |at| end.revision.min(at - 1));
    let by_log = until.max(recorded.chain_end);
    let is_ahead = |backup: &BackupCoverage| {
        let Point { revision, access } = backup.point;
        revision > until || revision == until && access.is_later_than(end.access)
    };
    let backup = recorded
        .backup
        .filter(|it| it.restorable_to > by_log || it.restorable_to == by_log && is_ahead(it));
    let (base, revision, access) = match backup {
        Some(backup) => (Base::Backup, backup.restorable_to, backup.point.access),
        // An uncommitted change in the tail may have the auth revision of another, committed change.
        None => (Base::Log { until }, by_log, committed.access),
    };
    let abandoned = backup.filter(|it| !is_ahead(it)).map(|_| end.access);
    let known = recorded.access.iter().copied().chain(abandoned);
    let highest = recorded.highest;
    let gap = (highest > revision).then_some(Objection::Gap { after: revision, highest });
    let objections = gap.into_iter().chain(lost_access(access, known)).collect();
    Combination { base, revision, objections }
}

/// Users and roles have no effect while authentication is disabled.
fn lost_access(recovered: Access, mut known: impl Iterator<Item = Access>) -> Option<Objection> {
    let observed =
        known.find(|it| it.is_later_than(recovered) && (it.enabled || recovered.enabled))?;
    Some(Objection::AccessControl { recovered, observed })
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn access(revision: u64, enabled: bool) -> Access {
        Access { revision: Some(revision), enabled }
    }

    const fn point(revision: i64, auth: u64) -> Point {
        Point { revision, access: access(auth, true) }
    }

    /// Committed up to revision 10, with a tail up to 14.
    const SEED: SeedState = SeedState { committed: point(10, 5), end: point(14, 5) };

    fn deltas(chain_end: i64, highest: i64) -> Recorded {
        Recorded { chain_end, highest, ..Recorded::default() }
    }

    fn clean(base: Base, revision: i64) -> Combination {
        Combination { base, revision, objections: Vec::new() }
    }

    #[test]
    fn deltas_extend_the_log_and_never_shorten_one_that_agrees() {
        let whole = Base::Log { until: 14 };
        assert_eq!(combine(SEED, &Recorded::default()), clean(whole, 14));
        assert_eq!(combine(SEED, &deltas(12, 12)), clean(whole, 14));
        assert_eq!(combine(SEED, &deltas(500, 500)), clean(whole, 500));
    }

    #[test]
    fn committed_history_replaces_a_contradicted_tail_even_if_it_is_shorter() {
        for end in [12, 13, 500] {
            let recorded = Recorded { contradicted: Some(12), ..deltas(end, end) };
            assert_eq!(combine(SEED, &recorded), clean(Base::Log { until: 11 }, end));
        }
    }

    #[test]
    fn files_that_contradict_the_committed_log_are_not_used() {
        let backup = Some(BackupCoverage { point: point(40, 5), restorable_to: 50 });
        let recorded = Recorded { contradicted: Some(10), backup, ..deltas(50, 50) };
        let objections = vec![Objection::Conflict { revision: 10 }];
        let expected = Combination { objections, ..clean(Base::Log { until: 14 }, 14) };
        assert_eq!(combine(SEED, &recorded), expected);
    }

    #[test]
    fn only_a_backup_bridges_a_gap() {
        let combined = combine(SEED, &deltas(20, 50));
        assert_eq!(combined.revision, 20);
        assert_eq!(combined.objections, [Objection::Gap { after: 20, highest: 50 }]);
        let backup = Some(BackupCoverage { point: point(40, 5), restorable_to: 50 });
        assert_eq!(combine(SEED, &Recorded { backup, ..deltas(20, 50) }), clean(Base::Backup, 50));
    }

    #[test]
    fn the_later_base_is_preferred_because_deltas_hold_only_keys() {
        for (backup, base) in [
            (point(40, 5), Base::Backup),
            (point(14, 6), Base::Backup),
            (point(14, 5), Base::Log { until: 14 }),
            (point(12, 5), Base::Log { until: 14 }),
        ] {
            let access = vec![backup.access];
            let backup = Some(BackupCoverage { point: backup, restorable_to: 50 });
            assert_eq!(
                combine(SEED, &Recorded { backup, access, ..deltas(50, 50) }),
                clean(base, 50)
            );
        }
    }

    #[test]
    fn a_change_to_access_control_that_the_base_may_lack_is_an_objection() {
        let objects = |seed, recorded: &Recorded| {
            matches!(combine(seed, recorded).objections[..], [Objection::AccessControl { .. }])
        };
        let observed = |access| Recorded { access: vec![access], ..deltas(50, 50) };
        assert!(objects(SEED, &observed(access(6, true))));
        assert!(objects(SEED, &observed(access(6, false))));
        assert!(!objects(SEED, &observed(access(5, true))));
        let open = Point { revision: 10, access: access(5, false) };
        let open = SeedState { committed: open, end: open };
        assert!(objects(open, &observed(access(5, true))));
        assert!(objects(open, &observed(Access { revision: None, enabled: true })));
        assert!(!objects(open, &observed(access(6, false))));
        // The tail's change may be another one than the observed change.
        let changed = SeedState { end: point(14, 6), ..SEED };
        assert!(objects(changed, &observed(access(6, true))));
        // A backup from the middle of the tail lacks the tail's change.
        let backup = Some(BackupCoverage { point: point(12, 5), restorable_to: 50 });
        assert!(objects(changed, &Recorded { backup, ..deltas(10, 50) }));
    }
}
