//! The budgets of this host's file systems, for the tasks that write backups and for `status`.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use backup::{FileId, ListedLocation, budget::Budget};
use host::{HostFacts, problem::Problem};

#[derive(Debug, Default)]
pub(crate) struct SpaceState {
    /// The last known database size of each node on this host.
    pub(crate) db_bytes: BTreeMap<String, u64>,
    /// The budget of each backup directory's file system.
    pub(crate) budgets: BTreeMap<PathBuf, Budget>,
    /// The directories that have room for copies of older history.
    pub(crate) roomy: BTreeSet<PathBuf>,
    pub(crate) problems: Vec<Problem>,
    /// For `doctor`: one sentence for each file system whose forecast is no problem.
    pub(crate) forecasts: Vec<String>,
    /// Set to the latest backup if another one should be taken early.
    pub(crate) outgrown: Option<String>,
    /// Set when there is more room, so that failed work is retried at once.
    pub(crate) has_improved: bool,
    /// By directory, the files that the budget deletes, until a listing has missed them.
    pub(crate) deleted: BTreeMap<PathBuf, BTreeSet<FileId>>,
}

impl SpaceState {
    /// Until the first measurement, the budget has only the fixed reserve.
    pub(crate) fn budget(&self, dir: &Path) -> Budget {
        self.budgets.get(dir).copied().unwrap_or_default()
    }

    /// Takes the files that the budget has deleted and this listing lacks.
    pub(crate) fn take_deleted(&mut self, listing: &ListedLocation) -> BTreeSet<FileId> {
        let Some(deleted) = self.deleted.remove(listing.store.dir()) else {
            return BTreeSet::new();
        };
        let listed = listing.inventory.usable_files();
        let (pending, gone): (BTreeSet<_>, _) =
            deleted.into_iter().partition(|it| listed.contains(it));
        self.deleted
            .extend((!pending.is_empty()).then(|| (listing.store.dir().to_owned(), pending)));
        gone
    }

    /// Adds the problems to the host's facts, and takes the members' sizes from them.
    pub(crate) fn exchange(&mut self, facts: &mut HostFacts) {
        facts.warnings.extend(self.problems.iter().map(Problem::to_string));
        facts.problems.extend(self.problems.iter().cloned());
        let sizes = facts.reports.iter().filter_map(|it| Some((it.name.clone(), it.db_bytes?)));
        self.db_bytes.extend(sizes);
    }
}
