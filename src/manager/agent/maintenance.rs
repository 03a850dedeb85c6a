//! Maintenance outside the reconcile loop: consistency checks, disk space, moving leadership off a
//! slow disk, and archived data directories.

pub(crate) mod archives;
pub(crate) mod comparison;
pub(crate) mod elections;
pub(crate) mod health_watch;
pub(crate) mod links;
pub(crate) mod reachability;
pub(crate) mod sampling;
pub(crate) mod slow_leader;
pub(crate) mod space;

/// Whether the `errors` of a member's status, which are etcd's texts, include the CORRUPT alarm.
fn has_corrupt_alarm(errors: &[String]) -> bool {
    errors.iter().any(|error| error.contains("CORRUPT"))
}
