//! The result of `backup usage`, which is also its JSON document (docs/monitoring/usage.md). Pure.

use backup::{KeyUsage, RevisionGap, UsageCounts, UsageQuery, UsageRow};
use serde::Serialize;

use crate::catalog::key_text::escape;

/// The usage of the key space. It holds key names, but no values.
#[derive(Debug, Serialize)]
pub struct UsageReport {
    /// The backup that the state is read from; `None` for a snapshot file.
    pub backup: Option<String>,
    /// The start of the period of growth and writes.
    pub since: Point,
    /// The measured state.
    pub until: Point,
    pub age_ms: Option<u64>,
    pub gaps: Vec<RevisionGap>,
    pub database: Option<Database>,
    /// This and the next two sizes cover the whole store, regardless of `prefix`.
    pub current_bytes: u64,
    pub old_bytes: u64,
    /// The rest of the database or snapshot file, without the free space in `database`.
    pub other_bytes: Option<u64>,
    pub prefix: String,
    /// The sum of `prefixes` and `unlisted`.
    pub total: UsageCounts,
    pub prefixes: Vec<Row>,
    pub unlisted: UsageCounts,
    pub unlisted_prefixes: u64,
    pub largest_keys: Vec<Row>,
    pub most_written_keys: Vec<Row>,
    pub notes: Vec<String>,
    /// Whether the cluster is known to have agents, which decides the advice.
    #[serde(skip)]
    pub is_managed: bool,
}

/// A revision, and a time at which it was current.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct Point {
    pub revision: i64,
    pub at_ms: Option<u64>,
}

/// A running member's database.
#[derive(Debug, Clone, Serialize)]
pub struct Database {
    pub member: String,
    pub bytes: u64,
    pub quota_bytes: Option<u64>,
    /// etcd 3.3 does not report it.
    pub free_bytes: Option<u64>,
}

/// A [`UsageRow`] with a printable name.
#[derive(Debug, Serialize)]
pub struct Row {
    pub name: String,
    pub is_truncated: bool,
    pub is_partial: bool,
    #[serde(flatten)]
    pub counts: UsageCounts,
}

impl UsageReport {
    pub(super) fn new(usage: KeyUsage, query: &UsageQuery, since: Point, until: Point) -> Self {
        let row = |UsageRow { name, is_truncated, is_partial, counts }| Row {
            name: escape(&name),
            is_truncated,
            is_partial,
            counts,
        };
        Self {
            backup: None,
            since,
            until,
            age_ms: None,
            gaps: Vec::new(),
            database: None,
            current_bytes: usage.store.bytes,
            old_bytes: usage.store.old_bytes,
            other_bytes: None,
            prefix: escape(&query.prefix),
            total: usage.selected,
            prefixes: usage.prefixes.into_iter().map(row).collect(),
            unlisted: usage.unlisted,
            unlisted_prefixes: usage.unlisted_prefixes,
            largest_keys: usage.largest_keys.into_iter().map(row).collect(),
            most_written_keys: usage.most_written_keys.into_iter().map(row).collect(),
            notes: Vec::new(),
            is_managed: false,
        }
    }

    pub(super) fn note(&mut self, text: &str) {
        self.notes.push(text.to_owned());
    }

    pub(super) fn set_gaps(&mut self, gaps: Vec<RevisionGap>) {
        if let Some((start, end)) = gaps.first().zip(gaps.last()) {
            let missing: i64 = gaps.iter().map(|gap| gap.last - gap.first + 1).sum();
            self.note(&format!(
                "Writes may be understated: the deltas lack {missing} of the revisions from {} to {}.",
                start.first, end.last
            ));
        }
        self.gaps = gaps;
    }

    /// Adds the database of a cluster that has reached `revision`, unless it contradicts the other sizes.
    pub(crate) fn set_database(&mut self, database: Database, revision: i64) {
        let is_behind = revision > self.until.revision;
        if is_behind {
            self.note(&format!(
                "The cluster has reached revision {revision}; writes after revision {} are not included. Run `etcd-manager backup create` to include them.",
                self.until.revision
            ));
        }
        let known = self.current_bytes + self.old_bytes + database.free_bytes.unwrap_or(0);
        let Some(rest) = database.bytes.checked_sub(known) else {
            self.age_ms = self.age_ms.filter(|_| is_behind);
            self.note("The database's size is omitted and old revisions may be overstated, because the figures do not all reflect a recent write or compaction. Try again in a minute.");
            return;
        };
        self.other_bytes = (!is_behind).then_some(rest);
        self.database = Some(database);
    }
}

#[cfg(test)]
mod tests {
    use backup::UsageOrder;

    use super::*;

    #[test]
    fn a_database_that_is_smaller_than_its_parts_is_omitted() {
        let shown = |free_bytes, revision| {
            let query =
                UsageQuery { prefix: Vec::new(), depth: 1, limit: 1, order: UsageOrder::Size };
            let point = Point { revision: 5, at_ms: None };
            let mut report = UsageReport::new(KeyUsage::default(), &query, point, point);
            (report.current_bytes, report.old_bytes, report.age_ms) = (40, 30, Some(0));
            let database =
                Database { member: "n1".to_owned(), bytes: 74, quota_bytes: None, free_bytes };
            report.set_database(database, revision);
            (report.database.is_some(), report.other_bytes, report.age_ms, report.notes.len())
        };
        assert_eq!(shown(Some(1), 5), (true, Some(3), Some(0), 0));
        assert_eq!(shown(Some(1), 6), (true, None, Some(0), 1));
        assert_eq!(shown(Some(32), 5), (false, None, None, 1));
        assert_eq!(shown(Some(32), 6), (false, None, Some(0), 2));
    }
}
