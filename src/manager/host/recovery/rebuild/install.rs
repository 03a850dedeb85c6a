//! `Task::Install`: archives the old directories and renames the staged ones into place. The task
//! can be repeated after a crash at any step, because the directories that are still staged show
//! what remains to be done.

#[cfg(test)]
mod tests;

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use base::{ClusterId, MemberId};
use disk::{Directory, Disk, Open};
use lineage::{Choice, Fence};
use records::{Record, record_dir};

use crate::{
    archives::{self, Note, has_note, leave_note},
    error::PathError,
    host::Host,
    recovery::{
        error::RecoveryError,
        rebuild::{RebuildPaths, import_cache},
    },
};

/// File name under which the seed's archive keeps the image.
const KEPT_IMAGE: &str = "snapshot.db";

/// Installs the staged member. The outcome names the archives of the old data.
///
/// # Errors
/// The installation is incomplete and must be repeated.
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
    let rebuild = RebuildPaths::of(host, name, choice)?;
    rebuild.is_allowed(host)?;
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
        rebuild,
        own,
        keeps_image: is_seed && !choice.is_of_snapshot(),
        at_ms: base::unix_ms(settings.clock.wall()),
    };
    if !work.is_done()? {
        kept.supervisor.stop().await?;
    }
    let cache = import_cache::path(host, choice);
    // Freeing a large file takes time. While it is open, that does not delay the node's start.
    let image = settings.disk.open(&work.rebuild.image, Open::Read);
    let done = tokio::task::spawn_blocking(move || {
        if let Some(cache) = cache {
            import_cache::remove(&cache);
        }
        work.carry_out()
    })
    .await;
    tokio::task::spawn_blocking(move || drop(image));
    let paths = done??;
    let kept = paths.first().map(|data_paths| data_paths.join(KEPT_IMAGE));
    let kept = kept.filter(|kept| settings.disk.exists(kept).unwrap_or(false));
    let paths: Vec<String> =
        paths.iter().map(|data_paths| data_paths.display().to_string()).collect();
    Ok(match (paths.as_slice(), kept) {
        ([], _) => "there was no old data to archive".to_owned(),
        (paths, None) => format!("the old data is archived in {}", paths.join(" and ")),
        (paths, Some(kept)) => format!(
            "the old data is archived in {}; a snapshot of the recovered state is in {}",
            paths.join(" and "),
            kept.display()
        ),
    })
}

/// The inputs of an installation, owned so that it can run on a blocking thread.
struct Installation {
    disk: Arc<dyn Disk>,
    /// Directory of all member records.
    records: PathBuf,
    node: String,
    /// Name of the archive.
    label: String,
    choice: Choice,
    rebuild: RebuildPaths,
    /// The ids that the staged WAL must have.
    own: (ClusterId, MemberId),
    /// Whether to keep the image as a backup of the new generation's initial state. Only the seed
    /// does, in the archive of its old data.
    keeps_image: bool,
    at_ms: u64,
}

impl Installation {
    /// Whether only the removal of the image remains.
    fn is_done(&self) -> Result<bool, RecoveryError> {
        let alongside = self.alongside()?;
        Ok(!alongside.0 && !alongside.1 && self.is_own(&self.rebuild.paths.log()))
    }

    /// Whether the data directory and the separate WAL directory, respectively, are still at least
    /// partly staged.
    fn alongside(&self) -> Result<(bool, bool), RecoveryError> {
        let (is_home_filling, is_log_filling) = self.filling()?;
        let there = |path: &Path| self.disk.exists(path).map_err(PathError::at(path));
        let staged = &self.rebuild.staged;
        let has_log = staged.wal_dir.as_deref().map_or(Ok(false), there)?;
        Ok((is_home_filling || there(&staged.data_dir)?, is_log_filling || has_log))
    }

    /// Whether their content is being moved into a directory that cannot be renamed, which is the
    /// last step for each.
    fn filling(&self) -> Result<(bool, bool), RecoveryError> {
        let RebuildPaths { home, log, staged, .. } = &self.rebuild;
        let is_filling = |dir: &Directory, from: &Path| {
            dir.is_filling(&*self.disk, from).map_err(PathError::at(from))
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
            self.check_staged()?;
            self.open_fence()?;
            self.retire()?;
        }
        let paths = self.put_in_place()?;
        let image = &self.rebuild.image;
        let done = match paths.first().filter(|_| self.keeps_image) {
            Some(archived) => self.disk.rename(image, &archived.join(KEPT_IMAGE)),
            // This is only a copy: other hosts fetch the image from the seed.
            None => self.disk.remove_file(image),
        };
        match done {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!("{}: {error}", image.display());
            }
            _ => {}
        }
        Ok(paths)
    }

    /// Checks, before anything is archived, that the staged data exists and belongs to the expected
    /// member.
    fn check_staged(&self) -> Result<(), RecoveryError> {
        let (data_dir, log) = self.alongside()?;
        let staged = &self.rebuild.staged;
        let paths = &self.rebuild.paths;
        let log = if log || (data_dir && staged.wal_dir.is_none()) {
            staged.log()
        } else {
            // The WAL was renamed into place before a crash.
            paths.log()
        };
        if data_dir && self.is_own(&log) {
            return Ok(());
        }
        let (cluster, member) = self.own;
        Err(RecoveryError::NotStaged { path: staged.data_dir.clone(), cluster, member })
    }

    /// R3: after this, the old generation can never run on this host.
    fn open_fence(&self) -> Result<(), RecoveryError> {
        let dir = record_dir(&self.records, self.choice.lineage.cluster, &self.node)?;
        let record = Record::seize(self.disk.clone(), &dir)?;
        let fence = record.read::<Fence>()?.ok_or(RecoveryError::FenceMissing)?;
        let opened = fence.open(&self.choice);
        if opened.lineage != self.choice.lineage.epoch {
            let (current, desired) = (opened.lineage, self.choice.lineage.epoch);
            return Err(RecoveryError::WrongGeneration { current, desired }); // R3
        }
        if opened != fence {
            record.write(&opened)?;
        }
        Ok(())
    }

    /// Archives the old member's record. The new member gets its own when it starts.
    fn retire(&self) -> Result<(), RecoveryError> {
        let cluster = self.choice.lineage.cluster;
        Record::retire(&*self.disk, &self.records, cluster, &self.node, &self.label)?;
        Ok(())
    }

    /// Installs the data directory last, so that its presence in staging marks the work as
    /// unfinished.
    fn put_in_place(&self) -> Result<Vec<PathBuf>, RecoveryError> {
        let RebuildPaths { home, log, staged, .. } = &self.rebuild;
        let mut paths = Vec::new();
        paths.extend(self.archive(home, &staged.data_dir, &self.label)?);
        if let (Some(log), Some(from)) = (log, &staged.wal_dir) {
            paths.extend(self.archive(log, from, &format!("{}-wal", self.label))?);
            if self.alongside()?.1 {
                log.fill(&*self.disk, from).map_err(PathError::at(log.path()))?;
            }
        }
        if self.alongside()?.0 {
            let filled = home.fill(&*self.disk, &staged.data_dir);
            filled.map_err(PathError::at(home.path()))?;
        }
        Ok(paths)
    }

    /// Archives `dir` if its replacement `new` is still staged. Returns the archive, also if an
    /// earlier run created it.
    fn archive(
        &self,
        dir: &Directory,
        new: &Path,
        label: &str,
    ) -> Result<Option<PathBuf>, RecoveryError> {
        let disk = &*self.disk;
        let found = disk.exists(new).and_then(|waits| {
            let old = if waits { dir.archive(disk, label)? } else { None }; // R4
            match old {
                Some(old) => Ok(Some(old)),
                None => archives::of_member(disk, &dir.archive_root(), label),
            }
        });
        let old = found.map_err(PathError::at(dir.path()))?;
        if let Some(old) = &old {
            self.note(old, dir.path());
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
            reason: format!("replaced by cluster generation {}", self.choice.lineage.epoch),
            ..Note::default()
        };
        leave_note(&*self.disk, archived, note);
    }
}
