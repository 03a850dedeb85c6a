//! Checks that the files on this host still lead to the revision that the recorder reports as stored. Another program, such as a
//! cleanup job, may have deleted some. A shortfall that is not refilled opens a gap, which triggers a backup.

use std::time::Duration;

use backup::BackupId;
use tokio::time::Instant;

use super::directories::coverage_of_each;
use crate::{
    backups::dirs::BackupDirs,
    cluster::{backup_files::Request, delta_state::Gap},
};

const INTERVAL: Duration = Duration::from_secs(15);
/// A shortfall must be seen again after this long: it may be refilled, and a listing can miss deltas that are being merged.
const CONFIRM_AFTER: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct Audit {
    due: Option<Instant>,
    /// Whether the last check found a shortfall.
    is_suspicious: bool,
}

impl Audit {
    /// Runs the check if it is due.
    pub(super) async fn step(&mut self, dirs: &BackupDirs) {
        let backups = &dirs.cluster.backups;
        let is_refilling = !backups.lane.queue().is_empty() || backups.files.view().is_repairing;
        if is_refilling || self.due.is_some_and(|due| Instant::now() < due) {
            return;
        }
        let was_suspicious = std::mem::take(&mut self.is_suspicious);
        match shortfall(dirs).await {
            Some(gap) if was_suspicious => dirs.cluster.backups.deltas.lock().open_gap(gap),
            Some(_) => {
                self.is_suspicious = true;
                dirs.cluster.backups.files.request(Request::Poll);
            }
            None => {}
        }
        self.due = Some(Instant::now() + if self.is_suspicious { CONFIRM_AFTER } else { INTERVAL });
    }
}

/// The gap between the files and the recorder's claim. A directory that cannot be listed proves nothing; it is reported elsewhere.
async fn shortfall(dirs: &BackupDirs) -> Option<Gap> {
    let claimed = {
        let state = dirs.cluster.backups.deltas.lock();
        state.until_ms.map(|_| state.revision)?
    };
    let listed: Result<Vec<_>, _> = coverage_of_each(dirs).await.into_iter().collect();
    let listed = listed.ok().filter(|all| !all.is_empty() && dirs.faults.is_empty())?;
    let restorable_to = listed.into_iter().flatten().map(|it| it.restorable_to).max();
    let (epoch, after, reason) =
        match restorable_to.filter(|restorable_to| restorable_to.epoch >= dirs.epoch) {
            Some(restorable_to) if restorable_to.revision >= claimed => return None,
            Some(restorable_to) => {
                (restorable_to.epoch, restorable_to.revision, "a backup or delta file is missing")
            }
            None => (dirs.epoch, 0, "the backup files are missing"),
        };
    let needs = BackupId { epoch, revision: claimed, at_s: dirs.cluster.now_ms() / 1000 };
    Some(Gap::new(after, needs, reason.to_owned()))
}
