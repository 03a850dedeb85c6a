//! Finds the largest deletions in a stream of revisions, with bounded memory. Pure.
//!
//! A revision that deletes several keys is one deletion. So is a run of single-key deletions in one directory, as a script produces it. A
//! put in that directory ends the run, so that routine churn such as locks does not add up.

use std::{cmp::Reverse, collections::BTreeMap};

use backup::{KeyGroup, RevisionActivity};

const LARGEST_MAX: usize = 5;
/// A longer pause ends a run.
const RUN_PAUSE_MAX_MS: u64 = 5000;
/// The same for revisions without times.
const RUN_PAUSE_MAX_REVISIONS: i64 = 1000;
const OPEN_RUNS_MAX: usize = 1024;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Deletion {
    pub keys: KeyGroup,
    pub first_revision: i64,
    pub last_revision: i64,
    /// The first revision was not written before this Unix time.
    pub since_ms: u64,
    /// The last revision was written by this Unix time. Zero if no times are known.
    pub at_ms: u64,
}

#[derive(Debug, Default)]
pub struct Deletions {
    /// Runs that may still grow, by directory.
    open: BTreeMap<Vec<u8>, Deletion>,
    largest: Vec<Deletion>,
}

impl Deletions {
    pub fn observe(&mut self, activity: &RevisionActivity) {
        let RevisionActivity { revision, since_ms, at_ms, ref puts, ref deletes } = *activity;
        if puts.count > 0 {
            self.close(directory(&puts.prefix));
        }
        let deletion = || Deletion {
            keys: deletes.clone(),
            first_revision: revision,
            last_revision: revision,
            since_ms,
            at_ms,
        };
        match deletes.count {
            0 => {}
            1 => self.extend_run(deletion()),
            _ => self.rank(deletion()),
        }
    }

    /// The largest first. Among equals, the latest first.
    pub fn largest(mut self) -> Vec<Deletion> {
        std::mem::take(&mut self.open).into_values().for_each(|run| self.rank(run));
        self.largest
    }

    fn extend_run(&mut self, single: Deletion) {
        let directory = directory(&single.keys.prefix).to_vec();
        let run = self.open.get_mut(&directory);
        let is_near = |run: &&mut Deletion| match single.at_ms {
            0 => single.first_revision <= run.last_revision + RUN_PAUSE_MAX_REVISIONS,
            at_ms => at_ms <= run.at_ms + RUN_PAUSE_MAX_MS,
        };
        if let Some(run) = run.filter(is_near) {
            run.keys.add(&single.keys.prefix, 1);
            (run.last_revision, run.at_ms) = (single.last_revision, single.at_ms);
            return;
        }
        self.close(&directory);
        if self.open.len() == OPEN_RUNS_MAX {
            let stalest = self.open.iter().min_by_key(|(_, run)| run.last_revision);
            self.close(&stalest.map_or_default(|(directory, _)| directory.clone()));
        }
        self.open.insert(directory, single);
    }

    fn close(&mut self, directory: &[u8]) {
        if let Some(run) = self.open.remove(directory) {
            self.rank(run);
        }
    }

    fn rank(&mut self, deletion: Deletion) {
        self.largest.push(deletion);
        self.largest.sort_by_key(|it| Reverse((it.keys.count, it.first_revision)));
        self.largest.truncate(LARGEST_MAX);
    }
}

/// The key up to and including its last slash.
fn directory(key: &[u8]) -> &[u8] {
    &key[..key.iter().rposition(|byte| *byte == b'/').map_or(0, |at| at + 1)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(count: u64, prefix: &str) -> KeyGroup {
        KeyGroup { count, prefix: prefix.into() }
    }

    fn deleting(revision: i64, deletes: KeyGroup) -> RevisionActivity {
        RevisionActivity { revision, deletes, ..RevisionActivity::default() }
    }

    #[test]
    fn a_deleting_script_is_one_deletion_and_lock_churn_is_not() {
        let mut deletions = Deletions::default();
        for round in 0..30 {
            let puts = group(1, "/locks/a");
            deletions.observe(&RevisionActivity {
                revision: 3 * round,
                puts,
                ..Default::default()
            });
            deletions.observe(&deleting(3 * round + 1, group(1, "/locks/a")));
            deletions.observe(&deleting(3 * round + 2, group(1, &format!("/app/{round}"))));
        }
        deletions.observe(&deleting(90, group(7, "/app/")));
        deletions
            .observe(&RevisionActivity { at_ms: 60_000, ..deleting(91, group(1, "/app/late")) });
        let largest = deletions.largest();
        let found: Vec<_> =
            largest.iter().map(|it| (it.keys.count, it.first_revision, it.last_revision)).collect();
        assert_eq!(found, [(30, 2, 89), (7, 90, 90), (1, 91, 91), (1, 88, 88), (1, 85, 85)]);
        assert_eq!(largest[0].keys.prefix, b"/app/");
    }

    #[test]
    fn without_times_a_run_ends_after_many_other_revisions() {
        let mut deletions = Deletions::default();
        for revision in [1, 900, 5000] {
            deletions.observe(&deleting(revision, group(1, "/app/a")));
        }
        assert!(deletions.largest().iter().map(|it| it.keys.count).eq([2, 1]));
    }
}
