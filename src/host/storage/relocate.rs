//! Moves the data of a node that is stopped for it: by a rename, or by a checked copy, after which the old one goes into the archive (R4):
//! to another file system, and out of a folder that has to stay itself. At no moment are there two that a node could be
//! started on, and whatever a crash leaves is brought to its end by doing the same again.

#[cfg(test)]
mod tests;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use disk::{Disk, Folder, RealDisk};
use plan::{Fact, MoveTarget};
use spec::{DataPlace, Relocation};
use supervise::folders::make_private;

/// What a copy is called until it is whole, behind the name that it will have.
const COPYING: &str = "moving";
/// What it is called when it is whole, and has not taken its place yet.
const COPIED: &str = "moved";
/// Bytes to be free besides what is copied.
const ROOM_BYTES: u64 = 64 * 1024 * 1024;

/// A directory could not be moved. The move must be repeated or reversed.
#[derive(Debug, thiserror::Error)]
#[error("{} to {}: {error}", from.display(), to.display())]
pub struct MoveError {
    from: PathBuf,
    to: PathBuf,
    error: io::Error,
}

/// Whether a move that was not begun can be carried out.
pub(crate) fn judge(disk: &dyn Disk, relocation: &Relocation) -> Fact<MoveTarget> {
    for (from, to) in begun_from(relocation) {
        match judge_one(disk, &from, &to) {
            Ok(None) => {}
            Ok(Some(why)) => return Fact::Known(MoveTarget::Taken(why)),
            Err(error) => return Fact::Unknown(format!("{}: {error}", to.display())),
        }
    }
    Fact::Known(MoveTarget::Free)
}

/// The folders as they are before anything was moved: a log inside is still in the old data dir.
fn begun_from(relocation: &Relocation) -> Vec<(PathBuf, PathBuf)> {
    let Relocation { from, to } = relocation;
    let mut pairs = vec![(from.data_dir.clone(), to.data_dir.clone())];
    if from.wal_dir != to.wal_dir {
        // One that goes inside takes the place that it has there now.
        let inside = to.wal_dir.is_none();
        let to_log = if inside { DataPlace::inside(&from.data_dir) } else { to.log() };
        pairs.push((from.log(), to_log));
    }
    pairs.into_iter().filter(|(from, to)| from != to).collect()
}

fn judge_one(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<Option<String>> {
    let why = |text: String| Ok(Some(text));
    let (shown, at) = (to.display(), from.display());
    if to.starts_with(from) {
        return why(format!("{shown} is inside {at}"));
    }
    let target = match Folder::find_target(to) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return why(format!("{shown} is a file, or below one"));
        }
        found => found?,
    };
    if target.is_used(disk)? {
        return why(format!("{shown} is there already, with something in it"));
    }
    if !from.try_exists()? {
        return Err(io::ErrorKind::NotFound.into());
    }
    let source = Folder::find(from)?;
    if let Some(hindrance) = source.hindrance()? {
        return why(format!("{at} cannot be put away: {hindrance}"));
    }
    if let Some(obstacle) = target.obstacle()? {
        return why(format!("{shown} cannot be made: {obstacle}"));
    }
    let near = nearest(target.path())?;
    if !near.is_dir() {
        return why(format!("{} is no folder", near.display()));
    }
    if !source.stays() && disk::is_one_file_system(from, &near)? {
        return Ok(None);
    }
    let (needed, free) = (source.bytes(disk)?, disk.free_bytes(&near)?);
    let needed = needed.saturating_add(ROOM_BYTES);
    if free < needed {
        let text =
            format!("there are {free} bytes free in {}, and it takes {needed}", near.display());
        return why(text);
    }
    Ok(None)
}

/// The place itself if it is there, else the nearest folder above that is.
pub(crate) fn nearest(place: &Path) -> io::Result<PathBuf> {
    for above in place.ancestors() {
        if above.try_exists()? {
            return Ok(above.to_owned());
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// Whether nothing of it was moved yet: what is moved is not where it was.
///
/// # Errors
/// The system's.
pub(crate) fn is_untouched(disk: &dyn Disk, relocation: &Relocation) -> io::Result<bool> {
    let mut untouched = true;
    for (from, _) in relocation.folders() {
        // A log inside goes along with its data dir first.
        let goes_along = relocation.from.data_dir != relocation.to.data_dir
            && from == DataPlace::inside(&relocation.to.data_dir);
        if goes_along {
            continue;
        }
        let folder = Folder::find(&from)?;
        untouched &= folder.is_used(disk)? && !folder.is_leaving(disk)?;
    }
    Ok(untouched)
}

/// Moves what was not moved yet; returns where old folders were put away. The node does not run.
///
/// # Errors
/// In words; then it is to be done again, or back.
pub(crate) fn carry_over(relocation: &Relocation, label: &str) -> Result<Vec<PathBuf>, MoveError> {
    let mut archived = Vec::new();
    for (at, (from, to)) in relocation.folders().into_iter().enumerate() {
        let label = if at == 0 { label.to_owned() } else { format!("{label}-wal") };
        let moved = carry_one(&from, &to, &label);

        archived.extend(moved.map_err(|error| MoveError { from, to, error })?);
    }
    Ok(archived)
}

fn carry_one(from: &Path, to: &Path, label: &str) -> io::Result<Option<PathBuf>> {
    let disk = &RealDisk;
    let (source, target) = (Folder::find(from)?, Folder::find_target(to)?);
    let copied = target.beside(COPIED);
    let is_copied = disk.exists(&copied)?;
    if target.is_filling(disk, &copied)? {
        target.fill(disk, &copied)?;
        return Ok(None);
    }
    if is_copied && source.is_leaving(disk)? {
        // What is left of the old one is not whole: it is not copied again.
        return replace(&source, &target, label).map(Some);
    }
    match (source.is_used(disk)?, target.is_used(disk)?) {
        (true, false) => {}
        (false, true) => return Ok(None),
        (false, false) if is_copied => {
            target.fill(disk, &copied)?;
            return Ok(None);
        }
        (false, false) => {
            let text = "neither is there";
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        (true, true) => {
            let text = "both are there";
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, text));
        }
    }
    if let Some(above) = copied.parent() {
        make_private_parent(above)?;
    }
    if source.stays() || is_copied {
        return copy_over(&source, &target, label).map(Some);
    }
    match disk.rename(source.path(), &copied) {
        Ok(()) => target.fill(disk, &copied).map(|()| None),
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            copy_over(&source, &target, label).map(Some)
        }
        Err(error) => Err(error),
    }
}

/// The copy is whole before the old one goes, and takes its place after that: a node is never found in both.
fn copy_over(source: &Folder, target: &Folder, label: &str) -> io::Result<PathBuf> {
    let disk = &RealDisk;
    let (copying, copied) = (target.beside(COPYING), target.beside(COPIED));
    if disk.exists(&copied)? {
        // The old one is still there, and may have been used since.
        disk.rename(&copied, &copying)?;
    }
    disk::copy_tree(source.path(), &copying)?;
    disk.rename(&copying, &copied)?;
    replace(source, target, label)
}

/// Puts the old one away, and the whole copy in its place.
fn replace(source: &Folder, target: &Folder, label: &str) -> io::Result<PathBuf> {
    let place = source.archive(&RealDisk, label)?.ok_or(io::ErrorKind::NotFound)?; // R4
    target.fill(&RealDisk, &target.beside(COPIED))?;
    Ok(place)
}

/// Folders above a data dir, which other users may pass.
fn make_private_parent(above: &Path) -> io::Result<()> {
    if above.is_dir() {
        return Ok(());
    }
    make_private(&RealDisk, above)?;
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(above, mode)
}
