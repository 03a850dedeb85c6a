//! The other tasks' only contact with the reconciler of backup files: they read its last view, and
//! leave it requests.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use backup::{BackupId, Depth, ListedLocation, budget::Budget};
use host::{HostFacts, UploadReport, problem::Problem};
use parking_lot::Mutex;
use spec::StoreUrl;
use tokio::sync::{Notify, oneshot};

/// What the reconciler knew at the end of its last turn.
#[derive(Debug, Default)]
pub(crate) struct View {
    pub(crate) uploads: Vec<UploadReport>,
    /// The files in each object store, while this agent uploads to it.
    pub(crate) stores: BTreeMap<StoreUrl, Arc<ListedLocation>>,
    pub(crate) problems: Vec<Problem>,
    /// A disagreement between deltas, or why it could not be examined.
    pub(crate) dispute: Option<String>,
    /// For `doctor`: one sentence for each file system whose forecast is no problem.
    pub(crate) forecasts: Vec<String>,
    pub(crate) budgets: BTreeMap<PathBuf, Budget>,
    /// The latest backup, once the directories have it or cannot get it. The inner `None` means
    /// that the cluster has none.
    pub(crate) fetched: Option<Option<BackupId>>,
    /// The backup that is being copied from another host.
    pub(crate) copied: Option<BackupId>,
    /// Whether the directories may still get missing files.
    pub(crate) is_repairing: bool,
    /// Whether the latest backup has other keys than the spec.
    pub(crate) has_other_keys: bool,
    /// Set to the latest backup if disk space requires another one early.
    pub(crate) outgrown: Option<BackupId>,
    /// The state that a new backup must reach, to show which of the suspect deltas are wrong.
    pub(crate) awaited: Option<BackupId>,
    /// Counts the gains of disk space, after which failed work may succeed.
    pub(crate) reliefs: u64,
    /// Counts the losses in object stores, which may include the rebuild kit.
    pub(crate) emptied: u64,
}

impl View {
    /// Until the first measurement, the budget has only the fixed reserve.
    pub(crate) fn budget(&self, dir: &Path) -> Budget {
        self.budgets.get(dir).copied().unwrap_or_default()
    }
}

#[derive(Debug)]
pub(crate) enum Request {
    /// A directory has new files.
    Poll,
    /// Files were deleted or found damaged, in any location.
    Relist(Depth),
    /// The deltas up to this state may come from an outvoted member.
    Suspect(BackupId),
    /// Repairs the directories now, and answers when they have all that they can get.
    Repair(oneshot::Sender<Repaired>),
}

#[derive(Debug, Default)]
pub(crate) struct Repaired {
    pub(crate) refilled: Vec<String>,
    pub(crate) errors: Vec<String>,
}

#[derive(Debug, Default)]
pub(crate) struct BackupFiles {
    view: Mutex<Arc<View>>,
    requests: Mutex<Vec<Request>>,
    wake: Notify,
    /// The last known database size of each node on this host.
    db_bytes: Mutex<BTreeMap<String, u64>>,
}

impl BackupFiles {
    pub(crate) fn view(&self) -> Arc<View> {
        self.view.lock().clone()
    }

    pub(crate) fn publish(&self, view: View) {
        *self.view.lock() = Arc::new(view);
    }

    pub(crate) fn request(&self, request: Request) {
        self.requests.lock().push(request);
        self.wake.notify_one();
    }

    pub(crate) async fn requested(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.requests.lock())
    }

    pub(crate) fn db_bytes(&self, node: &str) -> u64 {
        self.db_bytes.lock().get(node).copied().unwrap_or(0)
    }

    /// Adds the view to the host's facts, and takes the members' sizes from them.
    pub(crate) fn exchange(&self, facts: &mut HostFacts) {
        let view = self.view();
        facts.takes_backup |= view.copied.is_some();
        facts.copied_backup = view.copied.map(String::from);
        facts.uploads.clone_from(&view.uploads);
        facts.recorder_warnings.extend(view.dispute.clone());
        facts.warnings.extend(view.problems.iter().map(Problem::to_string));
        facts.problems.extend(view.problems.iter().cloned());
        let sizes = facts.reports.iter().filter_map(|it| Some((it.name.clone(), it.db_bytes?)));
        self.db_bytes.lock().extend(sizes);
    }
}
