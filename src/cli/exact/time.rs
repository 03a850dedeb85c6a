//! Decides whether a revision is known to have been the current one at a given time. Pure.

use backup::TimeSpan;

use super::timestamp;

/// Writes are timed to about a second. An interval of up to this length is accepted with a note; a longer one is refused.
const PRECISION_MS: u64 = 5000;
/// The name of a backup gives its time rounded down to a second.
const NAME_PRECISION_MS: u64 = 999;

/// The recorded times around a revision.
#[derive(Debug, Clone)]
pub(super) struct Evidence {
    pub(super) revision: i64,
    /// When the revision was written.
    pub(super) written: Option<TimeSpan>,
    /// When the following revision was written.
    pub(super) next: Option<TimeSpan>,
    /// When backups of exactly this revision were taken.
    pub(super) backups_ms: Vec<u64>,
}

/// Why the revision may not be the state at the requested time.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Inexact {
    #[error("revision {0} may have been written after that time")]
    MayBeLater(i64),
    #[error("no readable delta records the changes after revision {0}")]
    NotRecorded(i64),
    #[error("the changes after revision {0} are recorded, but no backup leads to them")]
    Unreachable(i64),
    #[error("{}, and their individual times are not recorded. Select one with --revision", interval(.0))]
    Untimed(TimeSpan),
}

/// Accepts the revision as the state at `at_ms`. Returns a note if later revisions are too close to that time to be sure.
pub(super) fn check(at_ms: u64, evidence: &Evidence) -> Result<Option<String>, Inexact> {
    let Evidence { revision, written, next, ref backups_ms } = *evidence;
    let was_written = written.is_some_and(|span| span.at_ms <= at_ms)
        || backups_ms.iter().any(|taken| taken + NAME_PRECISION_MS <= at_ms);
    if !was_written {
        return Err(Inexact::MayBeLater(revision));
    }
    if backups_ms.iter().any(|taken| *taken >= at_ms) {
        return Ok(None);
    }
    let next = TimeSpan { first: revision + 1, ..next.ok_or(Inexact::NotRecorded(revision))? };
    if next.at_ms <= at_ms {
        Err(Inexact::Unreachable(revision))
    } else if next.since_ms >= at_ms {
        Ok(None)
    } else if next.at_ms - next.since_ms <= PRECISION_MS {
        Ok(Some(format!(
            "Not included: {}, too close to the requested time to order.",
            interval(&next)
        )))
    } else {
        Err(Inexact::Untimed(next))
    }
}

fn interval(span: &TimeSpan) -> String {
    let TimeSpan { first, last, since_ms, at_ms } = *span;
    let revisions = if first == last {
        format!("revision {first} was")
    } else {
        format!("revisions {first} to {last} were")
    };
    format!(
        "{revisions} written between {} and {}",
        timestamp(since_ms),
        timestamp(at_ms.next_multiple_of(1000))
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn span(revision: i64, since_ms: u64, at_ms: u64) -> TimeSpan {
        TimeSpan { first: revision, last: revision, since_ms, at_ms }
    }

    fn evidence(next: Option<TimeSpan>) -> Evidence {
        Evidence { revision: 7, written: Some(span(7, 9000, 10_000)), next, backups_ms: Vec::new() }
    }

    #[test]
    fn a_time_is_exact_only_between_two_timed_revisions() {
        let timed = evidence(Some(span(8, 20_000, 21_000)));
        assert_eq!(check(9500, &timed), Err(Inexact::MayBeLater(7)));
        assert_eq!(check(10_000, &timed), Ok(None));
        assert_eq!(check(20_000, &timed), Ok(None));
        assert!(check(20_500, &timed).unwrap().unwrap().contains("revision 8 was"));
        assert_eq!(check(21_000, &timed), Err(Inexact::Unreachable(7)));
    }

    #[test]
    fn a_time_in_a_gap_or_an_untimed_interval_is_refused() {
        assert_eq!(check(15_000, &evidence(None)), Err(Inexact::NotRecorded(7)));
        let untimed = span(8, 11_000, 60_000);
        assert_eq!(check(15_000, &evidence(Some(untimed))), Err(Inexact::Untimed(untimed)));
    }

    #[test]
    fn two_backups_of_one_revision_prove_the_time_between_them() {
        let backups =
            Evidence { written: None, backups_ms: vec![10_000, 30_000], ..evidence(None) };
        assert_eq!(check(10_500, &backups), Err(Inexact::MayBeLater(7)));
        assert_eq!(check(20_000, &backups), Ok(None));
        assert_eq!(check(31_000, &backups), Err(Inexact::NotRecorded(7)));
    }
}
