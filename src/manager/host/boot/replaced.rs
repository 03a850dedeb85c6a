//! Replaces system files with the manager's own, keeping a copy and a note from which each original
//! can be restored.

use std::{
    ffi::OsString,
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use disk::{replace, replace_keeping};
use serde::{Deserialize, Serialize};
use spec::DataPaths;

use crate::{boot::marks::is_own_service_file, host::HostSettings};

/// Directory within the state directory that holds each copy under its original path.
const KEPT: &str = "replaced";
/// Suffix of the note next to a copy.
const NOTE: &str = ".node";
/// Mode of a newly created file.
const MODE: u32 = 0o644;

/// The note about one replaced file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replaced {
    /// The node that the original file started.
    pub(crate) node: String,
    /// The node's directories at the time of the replacement.
    #[serde(rename = "place")]
    pub(crate) paths: DataPaths,
    /// The node's binary at the time of the replacement.
    #[serde(default)]
    pub(crate) binary: PathBuf,
    #[serde(default)]
    pub(crate) before: Before,
    /// Whether the original was an enabled unit.
    #[serde(default)]
    pub(crate) was_enabled: bool,
    /// Whether systemd has loaded and enabled the replacement.
    #[serde(default)]
    pub(crate) is_in_force: bool,
}

/// The original state of a path.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Before {
    /// A regular file, of which a copy is kept.
    #[default]
    File,
    Nothing,
    /// A symlink with this target.
    Link(PathBuf),
}

impl Before {
    fn of(path: &Path) -> io::Result<Self> {
        match fs::symlink_metadata(path) {
            Ok(found) if found.is_symlink() => Ok(Self::Link(fs::read_link(path)?)),
            Ok(_) => Ok(Self::File),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self::Nothing),
            Err(error) => Err(error),
        }
    }
}

/// Whether `path` is one of the manager's own files.
pub(crate) fn is_own(path: &Path) -> bool {
    let is_file = fs::symlink_metadata(path).is_ok_and(|found| found.is_file());
    is_file && disk::read_small_text(path).is_ok_and(|text| is_own_service_file(&text))
}

/// Saves the original and writes `own` in its place. Does nothing if the file is already replaced.
///
/// # Errors
/// An I/O error. The original is then still in place.
pub(crate) fn put_own(
    settings: &HostSettings,
    note: Replaced,
    path: &Path,
    own: &str,
) -> io::Result<()> {
    if is_own(path) {
        return Ok(());
    }
    let disk = &*settings.disk;
    let copy = copy_of(&settings.state_dir, path);
    disk.create_dir_all(copy.parent().ok_or(ErrorKind::InvalidInput)?)?;
    let note = Replaced { before: Before::of(path)?, ..note };
    let kept = if note.before == Before::File { Some(disk::read_small(path)?) } else { None };
    if let Some(kept) = &kept {
        replace(disk, &copy, kept)?;
    }
    write_note(settings, path, &note)?;
    if let Some(kept) = kept {
        return replace_keeping(path, &kept, own.as_bytes());
    }
    disk.create_dir_all(path.parent().ok_or(ErrorKind::InvalidInput)?)?;
    // This replaces a symlink itself, not its target.
    replace(disk, path, own.as_bytes())?;
    fs::set_permissions(path, Permissions::from_mode(MODE))
}

pub(crate) fn write_note(settings: &HostSettings, path: &Path, note: &Replaced) -> io::Result<()> {
    let copy = copy_of(&settings.state_dir, path);
    replace(&*settings.disk, &note_of(&copy), &serde_json::to_vec(note)?)
}

/// Lists the files that are still replaced, with their notes.
pub(crate) fn all(state_dir: &Path) -> Vec<(PathBuf, Replaced)> {
    let root = state_dir.join(KEPT);
    let (mut found, mut open) = (Vec::new(), vec![root.clone()]);
    while let Some(dir) = open.pop() {
        for path in fs::read_dir(dir).into_iter().flatten().flatten().map(|item| item.path()) {
            if path.is_dir() {
                open.push(path);
            } else if let Some(copy) = path.to_str().and_then(|path| path.strip_suffix(NOTE))
                && let Ok(note) = fs::read(&path)
                && let Ok(note) = serde_json::from_slice(&note)
                && let Ok(own) = Path::new(copy).strip_prefix(&root)
            {
                found.push((Path::new("/").join(own), note));
            }
        }
    }
    found.sort_by(|one, other| one.0.cmp(&other.0));
    found
}

/// Restores the original, unless that is already done.
///
/// # Errors
/// The manager's file has been changed or removed, or an I/O error.
pub(crate) fn restore(settings: &HostSettings, path: &Path, note: &Replaced) -> io::Result<()> {
    let copy = copy_of(&settings.state_dir, path);
    let is_restored = match (&note.before, Before::of(path)?) {
        (Before::File, Before::File) => disk::read_small(path)? == disk::read_small(&copy)?,
        (before, now) => *before == now,
    };
    if is_restored {
        return Ok(());
    }
    if !is_own(path) {
        return Err(io::Error::other(
            "the file was changed or removed after the manager replaced it",
        ));
    }
    match &note.before {
        Before::File => replace_keeping(path, &disk::read_small(path)?, &disk::read_small(&copy)?),
        Before::Nothing => settings.disk.remove_file(path),
        Before::Link(target) => {
            let mut draft = OsString::from(path);
            draft.push(".edit");
            symlink(target, &draft)?;
            settings.disk.rename(Path::new(&draft), path)
        }
    }
}

/// Deletes the copy and the note of a restored file.
pub(crate) fn forget(settings: &HostSettings, path: &Path) -> io::Result<()> {
    let copy = copy_of(&settings.state_dir, path);
    if copy.exists() {
        settings.disk.remove_file(&copy)?;
    }
    settings.disk.remove_file(&note_of(&copy))
}

/// The path of the saved copy of `path`.
pub(crate) fn copy_of(state_dir: &Path, path: &Path) -> PathBuf {
    state_dir.join(KEPT).join(path.strip_prefix("/").unwrap_or(path))
}

fn note_of(copy: &Path) -> PathBuf {
    let mut name = copy.as_os_str().to_owned();
    name.push(NOTE);
    name.into()
}

/// Settings for a test agent whose state is below `root`.
#[cfg(test)]
pub(crate) fn settings_below(root: &Path) -> HostSettings {
    HostSettings {
        manager: "/opt/em/etcd-manager".into(),
        state_dir: root.join("state"),
        records: root.join("records"),
        disk: std::sync::Arc::new(disk::RealDisk),
        clock: std::sync::Arc::new(base::SystemClock),
    }
}
