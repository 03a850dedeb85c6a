//! `Task::Install`: the built dir takes the place of the old one. Killed between any two steps, the same again comes to the
//! same end: what is still beside is what is still to be done.

#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::{ClusterId, MemberId};
use disk::{Disk, Folder};
use lineage::{Choice, Fence};
use records::{Record, record_dir};

use crate::{
    archives::{self, Note, has_note, leave_note},
    error::PathError,
    host::Host,
    recovery::{error::RecoveryError, rebuild::Site},
};

/// Name of the image in the archive of the dir that it was made of.
const KEPT_IMAGE: &str = "snapshot.db";

/// Installs what was staged; says where the old dirs are.
///
/// # Errors
/// Why it is not in its place; it is to be done again.
pub(crate) async fn install(
    host: &Arc<Host>,
    name: &str,
    choice: &Choice,
    label: &str,
) -> Result<String, RecoveryError> {
    let state = host.control.state();
    let opened = state.lineage().filter(|lineage| {
        (lineage.uuid, lineage.epoch) == (choice.lineage.cluster, choice.lineage.epoch)
    });
    let opened = opened.ok_or(RecoveryError::GenerationNotOpen)?;
    let own = opened.member(name).ok_or(RecoveryError::NotNewMember)?;
    let site = Site::of(host, name, choice)?;
    site.is_allowed(host)?;
    let kept =
        host.node(name).ok_or_else(|| RecoveryError::NotSupervised { node: name.to_owned() })?;
    let settings = &host.settings;
    let recovery = state.recovery.as_ref();
    let is_seed = recovery.and_then(|recovery| recovery.member_of(name)) == Some(choice.seed);
    let work = Installation {
        disk: settings.disk.clone(),
        records: settings.records.clone(),
        node: name.to_owned(),
        label: label.to_owned(),
        choice: choice.clone(),
        site,
        own,
        keeps_image: is_seed && !choice.is_of_snapshot(),
        at_ms: base::unix_ms(settings.clock.wall()),
    };
    if !work.is_done()? {
        kept.supervisor.stop().await?;
    }
    let done = tokio::task::spawn_blocking(move || work.carry_out()).await;
    let places = done??;
    let kept = places.first().map(|place| place.join(KEPT_IMAGE));
    let kept = kept.filter(|kept| settings.disk.exists(kept).unwrap_or(false));
    let places: Vec<String> = places.iter().map(|place| place.display().to_string()).collect();
    Ok(match (places.as_slice(), kept) {
        ([], _) => "there was no old data".to_owned(),
        (places, None) => format!("the old data is in {}", places.join(" and ")),
        (places, Some(kept)) => format!(
            "the old data is in {}, with a backup of what the new lineage began with: {}",
            places.join(" and "),
            kept.display()
        ),
    })
}

/// All that it takes.
struct Installation {
    disk: Arc<dyn Disk>,
    /// Folder of all records.
    records: PathBuf,
    node: String,
    /// Name in the archive.
    label: String,
    choice: Choice,
    site: Site,
    /// What the built dir must be of.
    own: (ClusterId, MemberId),
    /// Whether the image stays, as a backup of what the new lineage began with: on one host, beside the log that it was made of.
    keeps_image: bool,
    at_ms: u64,
}

impl Installation {
    /// Whether nothing is left to do but to remove the image.
    fn is_done(&self) -> Result<bool, RecoveryError> {
        let beside = self.beside()?;
        Ok(!beside.0 && !beside.1 && self.is_own(&self.site.place.log()))
    }

    /// Whether data dir and outside log are still where they were built, in part at least.
    fn beside(&self) -> Result<(bool, bool), RecoveryError> {
        let (is_home_filling, is_log_filling) = self.filling()?;
        let there = |path: &Path| self.disk.exists(path).map_err(PathError::at(path));
        let staged = &self.site.staged;
        let has_log = staged.wal_dir.as_deref().map_or(Ok(false), there)?;
        Ok((is_home_filling || there(&staged.data_dir)?, is_log_filling || has_log))
    }

    /// Whether the content of one of them is on its way into a folder that stays: that is the last thing done with it.
    fn filling(&self) -> Result<(bool, bool), RecoveryError> {
        let Site { home, log, staged, .. } = &self.site;
        let is_filling = |folder: &Folder, from: &Path| {
            folder.is_filling(&*self.disk, from).map_err(PathError::at(from))
        };
        let has_log = match (log, &staged.wal_dir) {
            (Some(log), Some(from)) => is_filling(log, from)?,
            _ => false,
        };
        Ok((is_filling(home, &staged.data_dir)?, has_log))
    }

    fn is_own(&self, log: &Path) -> bool {
        wal::identity(&*self.disk, log).is_ok_and(|found| {
            (ClusterId::new(found.cluster_id), MemberId::new(found.node_id)) == self.own
        })
    }

    fn carry_out(&self) -> Result<Vec<PathBuf>, RecoveryError> {
        if !self.is_done()? && self.filling()? == (false, false) {
            self.is_whole()?;
            self.open_fence()?;
            self.retire()?;
        }
        let places = self.put_in_place()?;
        let image = &self.site.image;
        let done = match places.first().filter(|_| self.keeps_image) {
            Some(archived) => self.disk.rename(image, &archived.join(KEPT_IMAGE)),
            // Only a copy: the others have theirs, or are built from another one.
            None => self.disk.remove_file(image),
        };
        match done {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!("{}: {error}", image.display());
            }
            _ => {}
        }
        Ok(places)
    }

    /// Before anything is given up: what takes its place is there, and is of this member of the new lineage.
    fn is_whole(&self) -> Result<(), RecoveryError> {
        let (data_dir, log) = self.beside()?;
        let staged = &self.site.staged;
        let place = &self.site.place;
        let log = if log || (data_dir && staged.wal_dir.is_none()) {
            staged.log()
        } else {
            // It took its name before the crash.
            place.log()
        };
        if data_dir && self.is_own(&log) {
            return Ok(());
        }
        let (cluster, member) = self.own;
        Err(RecoveryError::NotStaged { path: staged.data_dir.clone(), cluster, member })
    }

    /// R3: from here on nothing of the old lineage runs here.
    fn open_fence(&self) -> Result<(), RecoveryError> {
        let folder = record_dir(&self.records, self.choice.lineage.cluster, &self.node)?;
        let record = Record::seize(self.disk.clone(), &folder)?;
        let fence = record.read::<Fence>()?.ok_or(RecoveryError::FenceMissing)?;
        let opened = fence.open(&self.choice);
        if opened.lineage != self.choice.lineage.epoch {
            let (current, wanted) = (opened.lineage, self.choice.lineage.epoch);
            return Err(RecoveryError::WrongGeneration { current, wanted }); // R3
        }
        if opened != fence {
            record.write(&opened)?;
        }
        Ok(())
    }

    /// What the old member remembered goes with its data; the new one begins with a record of its own at its start.
    fn retire(&self) -> Result<(), RecoveryError> {
        let cluster = self.choice.lineage.cluster;
        Record::retire(&*self.disk, &self.records, cluster, &self.node, &self.label)?;
        Ok(())
    }

    /// The data dir last: while it is beside, the rest is still to be done.
    fn put_in_place(&self) -> Result<Vec<PathBuf>, RecoveryError> {
        let Site { home, log, staged, .. } = &self.site;
        let mut places = Vec::new();
        places.extend(self.put_away(home, &staged.data_dir, &self.label)?);
        if let (Some(log), Some(from)) = (log, &staged.wal_dir) {
            places.extend(self.put_away(log, from, &format!("{}-wal", self.label))?);
            if self.beside()?.1 {
                log.fill(&*self.disk, from).map_err(PathError::at(log.path()))?;
            }
        }
        if self.beside()?.0 {
            let filled = home.fill(&*self.disk, &staged.data_dir);
            filled.map_err(PathError::at(home.path()))?;
        }
        Ok(places)
    }

    /// Puts the old folder away while the new one waits whole; says where it is, also if that was done before.
    fn put_away(
        &self,
        folder: &Folder,
        new: &Path,
        label: &str,
    ) -> Result<Option<PathBuf>, RecoveryError> {
        let disk = &*self.disk;
        let found = disk.exists(new).and_then(|waits| {
            let old = if waits { folder.archive(disk, label)? } else { None }; // R4
            match old {
                Some(old) => Ok(Some(old)),
                None => archives::of_member(disk, &folder.archive_root(), label),
            }
        });
        let old = found.map_err(PathError::at(folder.path()))?;
        if let Some(old) = &old {
            self.note(old, folder.path());
        }
        Ok(old)
    }

    fn note(&self, archived: &Path, from: &Path) {
        if has_note(archived) {
            return;
        }
        let note = Note {
            at_ms: self.at_ms,
            node: self.node.clone(),
            from: from.display().to_string(),
            reason: format!("lineage {} took its place", self.choice.lineage.epoch),
            ..Note::default()
        };
        leave_note(&*self.disk, archived, note);
    }
}
