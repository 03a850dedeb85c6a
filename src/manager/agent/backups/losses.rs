//! Reports revisions that can no longer be restored although the retention keeps them.
//!
//! Each agent compares successive listings of its directories, and of the object stores to which
//! it uploads. A loss in one location is reported only if no other location has those revisions.

use std::{collections::BTreeMap, path::PathBuf, time::Duration};

use backup::{Inventory, ListedLocation, Loss, Revisions, rules_for};
use host::problem::{Problem, ProblemCode, Subject};
use serde::{Deserialize, Serialize};
use spec::{BackupSpec, StoreUrl};
use tokio::time::Instant;
use wire::agentpb::StoreListing;

use super::{
    CLOCKS_DIFFER, catalog, damage::announce, deltas::saved::Saved, dirs::BackupDirs, remote,
};

const REPORTED: Saved<Vec<Report>> = Saved::named("history-lost");
/// The recorder and the uploader get this long to replace a file.
const GRACE: Duration = Duration::from_secs(5);
/// The interval at which the other locations are searched again for lost revisions.
const RECHECK: Duration = Duration::from_secs(60);
/// A loss is a warning for this long.
const SHOWN: Duration = Duration::from_secs(24 * 60 * 60);
/// Only the latest losses are warnings. The events have the others.
const SHOWN_MAX: usize = 5;
const REMAINING: &str = "further files are missing or damaged";
const REMEDY: &str = "Put the files back if a copy exists, and find out what deleted or damaged them. `etcd-manager backup list` shows the states that remain";

/// A loss in one location. Part of the stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Report {
    location: String,
    revisions: Vec<Revisions>,
    cause: String,
    noticed_ms: u64,
}

impl Report {
    fn text(&self) -> String {
        let revisions = backup::some_of(&self.revisions);
        let Self { location, cause, .. } = self;
        let at = std::time::UNIX_EPOCH + Duration::from_millis(self.noticed_ms);
        let at = humantime::format_rfc3339_seconds(at);
        format!(
            "{revisions} can no longer be restored from any reachable host or store: in {location}, {cause} (as of {at})"
        )
    }
}

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The cluster that the other fields describe.
    uuid: String,
    /// The last listing of each location, and its rules at that time.
    known: BTreeMap<PathBuf, (Inventory, BackupSpec)>,
    /// Losses of one location, for which the others have not been searched yet.
    suspected: Vec<(Instant, Report)>,
    reported: Vec<Report>,
    searched: Option<Instant>,
    /// The time of the previous round. Files were pruned by it, even if the clock was set back since.
    previous_ms: u64,
}

impl Losses {
    /// Compares a location with its previous listing.
    pub(super) async fn observe(&mut self, dirs: &BackupDirs, source: &ListedLocation) {
        if self.uuid != dirs.uuid {
            let reported = REPORTED.load(&dirs.cluster).unwrap_or_default();
            *self = Self { uuid: dirs.uuid.clone(), reported, ..Self::default() };
        }
        let (dir, Some(rules)) = (source.store.dir(), rules_for(&dirs.spec, &source.store)) else {
            return;
        };
        if self.known.get(dir).is_some_and(|it| (&it.0, &it.1) == (&source.inventory, &rules)) {
            return;
        }
        let current = (source.inventory.clone(), rules.clone());
        let Some((earlier, old_rules)) = self.known.insert(dir.to_owned(), current) else { return };
        if !self.reported.is_empty() {
            let before = self.reported.clone();
            self.found(&source.restorable_with(source.inventory.clone()));
            if self.reported != before {
                self.save(dirs).await;
            }
        }
        // The disk budget has its own events and warnings.
        let for_space = dirs.cluster.backups.space.lock().take_deleted(source);
        // Another host may prune a shared directory by its own clock.
        let (noticed_ms, listed) = (dirs.cluster.now_ms(), source.clone());
        let now_s = noticed_ms.max(self.previous_ms) / 1000 + CLOCKS_DIFFER.as_secs();
        let loss = remote::blocking(move || {
            let rules = [old_rules, rules];
            let left = earlier.without(|file| for_space.contains(&file));
            let Some(loss) = listed.lost_since(&left, &rules, now_s) else { return Ok(None) };
            // The retention may have pruned a backup while a later one still counted for `keep-last`.
            let all = listed.lost_since(&earlier, &rules, now_s).map(|it| it.revisions);
            let pruned = Revisions::without(&loss.revisions, &all.unwrap_or_default());
            let revisions = Revisions::without(&loss.revisions, &pruned);
            Ok(Some(Loss { revisions, ..loss }).filter(|it| !it.revisions.is_empty()))
        });
        if let Ok(Some(Loss { revisions, cause })) = loss.await {
            let location = dirs.location(&source.store);
            self.suspected
                .push((Instant::now(), Report { location, revisions, cause, noticed_ms }));
        }
    }

    /// Compares the object stores, searches all locations for the lost revisions, and publishes the result.
    pub(super) async fn report(&mut self, dirs: &BackupDirs) {
        let cluster = &dirs.cluster;
        let stores = Vec::from_iter(cluster.backups.store_listings.lock().values().cloned());
        for listing in &stores {
            self.observe(dirs, listing).await;
        }
        self.previous_ms = cluster.now_ms();
        // A location that fails keeps its listing, unless another agent takes it over.
        self.known.retain(|dir, _| {
            let is_in = |to: &PathBuf| dir.parent() == Some(to.as_path());
            let mut urls = dirs.spec.stores.iter().map(|url| PathBuf::from(url.to_string()));
            dirs.spec.to.iter().any(is_in)
                || stores.iter().any(|it| it.store.dir() == dir)
                || cluster.leader_term().is_some() && urls.any(|url| is_in(&url))
        });
        let is_due =
            !self.reported.is_empty() && self.searched.is_none_or(|at| at.elapsed() > RECHECK);
        if is_due || self.suspected.iter().any(|(at, _)| at.elapsed() >= GRACE) {
            Box::pin(self.search(dirs)).await;
        }
        let problems = self.reported.iter().map(|it| {
            let subject = Subject::Destination(it.location.clone());
            Problem::new(ProblemCode::HistoryLost, subject, it.text()).advising(REMEDY)
        });
        *cluster.backups.lost_history.lock() = merged(problems);
    }

    async fn search(&mut self, dirs: &BackupDirs) {
        let (cluster, started) = (&dirs.cluster, Instant::now());
        self.searched = Some(started);
        // The uploader's listing lacks a file that an operator has put back, and has one that was
        // deleted together with this host's.
        let is_new = !self.suspected.is_empty();
        *cluster.backups.store_checks.lock() += u64::from(is_new);
        let is_in_store = self.reported.iter().any(|it| StoreUrl::is_meant(&it.location));
        let stores = if is_new || is_in_store { StoreListing::Fresh } else { StoreListing::Cached };
        self.found(&Revisions::restorable(&catalog::gather(cluster, stores).await.catalog));
        let due = self.suspected.extract_if(.., |(at, _)| *at + GRACE <= started);
        for (_, report) in Vec::from_iter(due) {
            announce(cluster, report.text()).await;
            self.reported.push(report);
        }
        self.reported.retain(|it| cluster.now_ms().abs_diff(it.noticed_ms) < base::millis(SHOWN));
        self.reported.drain(..self.reported.len().saturating_sub(SHOWN_MAX));
        self.save(dirs).await;
    }

    async fn save(&self, dirs: &BackupDirs) {
        let reported = Some(self.reported.clone()).filter(|it| !it.is_empty());
        REPORTED.store(&dirs.cluster, reported).await;
    }

    fn found(&mut self, restorable: &[Revisions]) {
        let left = |report: &Report| Revisions::without(&report.revisions, restorable);
        for (_, report) in &mut self.suspected {
            report.revisions = left(report);
        }
        // The cause may name a file that has been put back.
        for report in self.reported.iter_mut().filter(|it| left(it) != it.revisions) {
            (report.revisions, report.cause) = (left(report), REMAINING.to_owned());
        }
        self.suspected.retain(|(_, report)| !report.revisions.is_empty());
        self.reported.retain(|report| !report.revisions.is_empty());
    }
}

/// `status` shows one problem for each code and subject.
fn merged(problems: impl Iterator<Item = Problem>) -> Vec<Problem> {
    let mut merged: Vec<Problem> = Vec::new();
    for problem in problems {
        match merged.iter_mut().find(|it| it.subject == problem.subject) {
            Some(first) => first.text = format!("{}; {}", first.text, problem.text),
            None => merged.push(problem),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loss_no_longer_names_a_file_that_may_be_back() {
        let range = |first, last| vec![Revisions { epoch: 1, first, last }];
        let (location, cause) = ("/b".to_owned(), "delta 57 is missing".to_owned());
        let report = Report { location, revisions: range(57, 61), cause, noticed_ms: 0 };
        let mut losses = Losses { reported: vec![report.clone()], ..Losses::default() };
        losses.found(&range(1, 56));
        assert_eq!(losses.reported, [report]);
        losses.found(&range(1, 59));
        assert_eq!(losses.reported[0].revisions, range(60, 61));
        assert!(!losses.reported[0].text().contains("57"));
        losses.found(&range(1, 61));
        assert_eq!(losses.reported, []);
    }
}
