//! Moves a stopped node's directories.
//!
//! A directory is renamed if possible. Across file systems, or if it cannot be renamed, it is
//! copied and verified, and the original is archived (R4). There are never two directories that the
//! node could start from, and repeating the move completes it after a crash.

#[cfg(test)]
mod tests;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use disk::{Directory, Disk, RealDisk};
use plan::{Fact, MoveTarget};
use spec::{DataPaths, Relocation};
use supervise::dirs::make_private;

/// Suffix of a copy in progress.
const COPYING: &str = "moving";
/// Suffix of a complete copy that is not yet in place.
const COPIED: &str = "moved";
/// Free space needed in addition to the copy.
const SPARE_BYTES: u64 = 64 * 1024 * 1024;

/// A directory could not be moved. The move must be repeated or reversed.
#[derive(Debug, thiserror::Error)]
#[error("cannot move {} to {}: {error}", from.display(), to.display())]
pub struct MoveError {
    from: PathBuf,
    to: PathBuf,
    error: io::Error,
}

/// Checks whether a move that has not started can succeed.
pub(crate) fn check_move(disk: &dyn Disk, relocation: &Relocation) -> Fact<MoveTarget> {
    for (from, to) in started_from(relocation) {
        match check_one(disk, &from, &to) {
            Ok(None) => {}
            Ok(Some(why)) => return Fact::Known(MoveTarget::Taken(why)),
            Err(error) => return Fact::Unknown(format!("{}: {error}", to.display())),
        }
    }
    Fact::Known(MoveTarget::Free)
}

/// The source and target of each directory, as paths before any move. An internal WAL is still in
/// the old data directory.
fn started_from(relocation: &Relocation) -> Vec<(PathBuf, PathBuf)> {
    let Relocation { from, to } = relocation;
    let mut pairs = vec![(from.data_dir.clone(), to.data_dir.clone())];
    if from.wal_dir != to.wal_dir {
        // A WAL that moves into the data directory is checked against that directory's current
        // path.
        let inside = to.wal_dir.is_none();
        let to_log = if inside { DataPaths::inside(&from.data_dir) } else { to.log() };
        pairs.push((from.log(), to_log));
    }
    pairs.into_iter().filter(|(from, to)| from != to).collect()
}

fn check_one(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<Option<String>> {
    let why = |text: String| Ok(Some(text));
    let (shown, at) = (to.display(), from.display());
    if to.starts_with(from) {
        return why(format!("{shown} is inside {at}"));
    }
    let target = match Directory::find_target(to) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => {
            return why(format!("{shown} or one of its parents is a file"));
        }
        found => found?,
    };
    if target.is_used(disk)? {
        return why(format!("{shown} exists and is not empty"));
    }
    if !from.try_exists()? {
        return Err(io::ErrorKind::NotFound.into());
    }
    let source = Directory::find(from)?;
    if let Some(blocker) = source.blocker()? {
        return why(format!("cannot archive {at}: {blocker}"));
    }
    if let Some(obstacle) = target.obstacle()? {
        return why(format!("cannot create {shown}: {obstacle}"));
    }
    let near = nearest(target.path())?;
    if !near.is_dir() {
        return why(format!("{} is not a directory", near.display()));
    }
    if !source.stays() && disk::is_one_file_system(from, &near)? {
        return Ok(None);
    }
    let (needed, free) = (source.bytes(disk)?, disk.free_bytes(&near)?);
    let needed = needed.saturating_add(SPARE_BYTES);
    if free < needed {
        let text = format!(
            "not enough disk space in {}: {free} bytes are free, {needed} are needed",
            near.display()
        );
        return why(text);
    }
    Ok(None)
}

/// Returns `path` if it exists, or else its nearest existing ancestor.
pub(crate) fn nearest(path: &Path) -> io::Result<PathBuf> {
    for above in path.ancestors() {
        if above.try_exists()? {
            return Ok(above.to_owned());
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

/// Whether every directory is still complete at its source.
pub(crate) fn is_untouched(disk: &dyn Disk, relocation: &Relocation) -> io::Result<bool> {
    let mut untouched = true;
    for (from, _) in relocation.dirs() {
        // An internal WAL first moves along with its data directory.
        let goes_along = relocation.from.data_dir != relocation.to.data_dir
            && from == DataPaths::inside(&relocation.to.data_dir);
        if goes_along {
            continue;
        }
        let dir = Directory::find(&from)?;
        untouched &= dir.is_used(disk)? && !dir.is_leaving(disk)?;
    }
    Ok(untouched)
}

/// Moves the remaining directories, and returns the archives of any that were copied. The node must
/// be stopped.
pub(crate) fn move_dirs(relocation: &Relocation, label: &str) -> Result<Vec<PathBuf>, MoveError> {
    let mut archived = Vec::new();
    for (at, (from, to)) in relocation.dirs().into_iter().enumerate() {
        let label = if at == 0 { label.to_owned() } else { format!("{label}-wal") };
        let moved = move_dir(&from, &to, &label);

        archived.extend(moved.map_err(|error| MoveError { from, to, error })?);
    }
    Ok(archived)
}

fn move_dir(from: &Path, to: &Path, label: &str) -> io::Result<Option<PathBuf>> {
    let disk = &RealDisk;
    let (source, target) = (Directory::find(from)?, Directory::find_target(to)?);
    let copied = target.alongside(COPIED);
    let is_copied = disk.exists(&copied)?;
    if target.is_filling(disk, &copied)? {
        target.fill(disk, &copied)?;
        return Ok(None);
    }
    if is_copied && source.is_leaving(disk)? {
        // The source is partly archived, so it must not be copied again.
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
            let text = "neither directory contains data";
            return Err(io::Error::new(io::ErrorKind::NotFound, text));
        }
        (true, true) => {
            let text = "both directories contain data";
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

/// Completes the copy, archives the source, and only then puts the copy in place, so that the data
/// is never in both locations.
fn copy_over(source: &Directory, target: &Directory, label: &str) -> io::Result<PathBuf> {
    let disk = &RealDisk;
    let (copying, copied) = (target.alongside(COPYING), target.alongside(COPIED));
    if disk.exists(&copied)? {
        // The source still exists and may have been used since, so refresh the copy.
        disk.rename(&copied, &copying)?;
    }
    disk::copy_tree(source.path(), &copying)?;
    disk.rename(&copying, &copied)?;
    replace(source, target, label)
}

/// Archives the source and renames the complete copy into place.
fn replace(source: &Directory, target: &Directory, label: &str) -> io::Result<PathBuf> {
    let path = source.archive(&RealDisk, label)?.ok_or(io::ErrorKind::NotFound)?; // R4
    target.fill(&RealDisk, &target.alongside(COPIED))?;
    Ok(path)
}

/// Creates the parents of a data directory so that other users can traverse them.
fn make_private_parent(above: &Path) -> io::Result<()> {
    if above.is_dir() {
        return Ok(());
    }
    make_private(&RealDisk, above)?;
    let mode = std::os::unix::fs::PermissionsExt::from_mode(0o755);
    fs::set_permissions(above, mode)
}
