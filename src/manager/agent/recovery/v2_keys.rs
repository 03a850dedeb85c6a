//! The keys of API v2 in restores and recoveries: which clusters can receive them, and whether a backup has later ones than the log.

use std::{io, path::Path};

use backup::{Content, History, Manifest, read_snapshot, read_v2_keys, set_v2_keys};
use disk::Disk;
use plan::Observation;
use spec::ClusterSpec;

use crate::{
    backups::notes,
    cluster::AgentContext,
    recovery::{sources::Sources, view::View},
};

/// The warning for the recovery of a cluster that serves API v2.
pub(super) fn warning(spec: &ClusterSpec, observation: &Observation) -> Option<String> {
    let text = "API v2 is enabled, and deltas do not record its keys. They are recovered from the log or the last backup, whichever is later. The revisions above do not show lost v2 writes.";
    notes::v2_warning(spec, Some(observation)).map(|_| text.to_owned())
}

/// Whether the recovery would use a snapshot file on this host that has v2 keys. An unreadable file is reported by the recovery.
pub(super) async fn are_in(cluster: &AgentContext, view: &View, file: &Path) -> bool {
    if view.snapshot.is_none() {
        return false;
    }
    let (disk, file) = (cluster.host.settings.disk.clone(), file.to_owned());
    let found = host::blocking(move || read_v2_keys(&*disk, &file)).await;
    matches!(found, Ok(Ok(Some(_))))
}

/// Gives the image at `draft` the v2 keys of the epoch's newest backup, if that was taken after entry `log_end`. Writes of API v2
/// change no revision, so a backup that adds no revision may still have later keys. Returns the new file's checksum and a note.
pub(super) fn take_from_backup(
    disk: &dyn Disk,
    sources: &Sources,
    log_end: u64,
    draft: &Path,
) -> io::Result<Option<(Content, String)>> {
    let Some(route) = sources.newest_backup(0) else { return Ok(None) };
    let Manifest { id, facts, .. } = route.manifest;
    let in_draft = read_v2_keys(disk, draft)?.map_or(0, |keys| keys.raft_index);
    let Some(later) = facts.v2.filter(|it| it.raft_index > log_end.max(in_draft)) else {
        return Ok(None);
    };
    let file = draft.with_extension("backup");
    // An interrupted attempt may have left the file.
    disk.remove_file(&file).unwrap_or_default();
    sources.catalog.unpack_at(disk, route.manifest, id.revision, History::Kept, &file)?;
    let keys = read_v2_keys(disk, &file);
    disk.remove_file(&file)?;
    set_v2_keys(disk, draft, &keys?.unwrap_or_default())?;
    let note = format!("took {later} from backup {id}, which is later than the log");
    Ok(Some((read_snapshot(disk, draft)?.1, note)))
}
