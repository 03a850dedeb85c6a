//! Selects the revisions that `history` reads. Pure.

use crate::{
    outcome::{Failure, USAGE},
    restore::prefix::live::Retained,
};

/// The advice for a compacted history.
pub const IN_BACKUPS: &str = "If you have backups, `etcd-manager backup diff` searches them; it needs --from if no agent takes them";

/// The changes after revision `since`, up to and including `until`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Span {
    pub since: i64,
    pub until: i64,
}

impl Span {
    /// By default, it ends at the current revision and starts as early as `revisions_max` allows.
    pub fn select(
        retained: Retained,
        since: Option<i64>,
        until: Option<i64>,
        revisions_max: i64,
    ) -> Result<Self, Failure> {
        for (option, revision) in [("--since", since), ("--until", until)] {
            if let Some(refusal) = revision.and_then(|it| retained.refusal(it)) {
                let is_compacted = revision < Some(retained.oldest);
                let next = if is_compacted { format!(". {IN_BACKUPS}") } else { String::new() };
                return Err(Failure::new(USAGE, format!("{option}: {refusal}{next}")));
            }
        }
        let until = until.unwrap_or(retained.current);
        let since =
            since.unwrap_or_else(|| retained.oldest.max(until.saturating_sub(revisions_max)));
        if since > until {
            let text = format!("--since {since} is later than --until {until}. Swap them.");
            return Err(Failure::new(USAGE, text));
        }
        Ok(Self { since, until })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_applies_only_by_default_and_no_span_leaves_the_history() {
        let select = |since, until, max| {
            let span = Span::select(Retained { oldest: 10, current: 100 }, since, until, max);
            span.ok().map(|it| (it.since, it.until))
        };
        assert_eq!(select(None, None, i64::MAX), Some((10, 100)));
        assert_eq!(select(None, None, 30), Some((70, 100)));
        assert_eq!(select(None, Some(50), 30), Some((20, 50)));
        assert_eq!(select(Some(10), None, 30), Some((10, 100)));
        for (since, until) in [(9, 50), (10, 101), (51, 50), (0, 50)] {
            assert_eq!(select(Some(since), Some(until), 30), None, "{since} {until}");
        }
    }
}
