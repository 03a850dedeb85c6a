//! Files of the system that this agent has put its own in the place of: what each was is kept until it is put back.

use std::{
    ffi::OsString,
    fs::{self, Permissions},
    io::{self, ErrorKind},
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use disk::{replace, replace_keeping};
use serde::{Deserialize, Serialize};
use spec::DataPlace;

use crate::host::HostSettings;

/// What ours have, and no others.
pub(crate) const OWN_MARK: &str = "etcd-manager";
/// Folder of the copies, in the agent's state dir: each lies there at its own path.
const KEPT: &str = "replaced";
/// What is appended to the name of a copy for that of the note beside it.
const NOTE: &str = ".node";
/// Everybody may read what the system starts.
const MODE: u32 = 0o644;

/// What is noted of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Replaced {
    /// The node that it started before the manager did.
    pub(crate) node: String,
    /// Where it did so.
    pub(crate) place: DataPlace,
    /// The program that ran when it was replaced.
    #[serde(default)]
    pub(crate) binary: PathBuf,
    #[serde(default)]
    pub(crate) before: Before,
    /// Whether it is a unit that was enabled.
    #[serde(default)]
    pub(crate) was_enabled: bool,
    /// Whether systemd goes by ours.
    #[serde(default)]
    pub(crate) is_in_force: bool,
}

/// What there was.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) enum Before {
    /// A file, of which a copy is kept.
    #[default]
    File,
    Nothing,
    /// A link, and what it said.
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

/// Whether ours is there.
pub(crate) fn is_own(path: &Path) -> bool {
    let is_file = fs::symlink_metadata(path).is_ok_and(|found| found.is_file());
    is_file && fs::read_to_string(path).is_ok_and(|text| text.contains(OWN_MARK))
}

/// Notes what there is, and puts ours there. Where that is done already nothing changes.
///
/// # Errors
/// The system's: then there is what was there.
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
    let kept = if note.before == Before::File { Some(fs::read(path)?) } else { None };
    if let Some(kept) = &kept {
        replace(disk, &copy, kept)?;
    }
    write_note(settings, path, &note)?;
    if let Some(kept) = kept {
        return replace_keeping(path, &kept, own.as_bytes());
    }
    disk.create_dir_all(path.parent().ok_or(ErrorKind::InvalidInput)?)?;
    // A link is replaced itself, not what it leads to.
    replace(disk, path, own.as_bytes())?;
    fs::set_permissions(path, Permissions::from_mode(MODE))
}

/// Writes the note of a file.
///
/// # Errors
/// The disk's.
pub(crate) fn write_note(settings: &HostSettings, path: &Path, note: &Replaced) -> io::Result<()> {
    let copy = copy_of(&settings.state_dir, path);
    replace(&*settings.disk, &note_of(&copy), &serde_json::to_vec(note)?)
}

/// Those that are not given back yet.
pub(crate) fn all(state_dir: &Path) -> Vec<(PathBuf, Replaced)> {
    let root = state_dir.join(KEPT);
    let (mut found, mut open) = (Vec::new(), vec![root.clone()]);
    while let Some(folder) = open.pop() {
        for path in fs::read_dir(folder).into_iter().flatten().flatten().map(|item| item.path()) {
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

/// Makes a file what it was, if it is not that already.
///
/// # Errors
/// Somebody has put another one there; else the system's.
pub(crate) fn restore(settings: &HostSettings, path: &Path, note: &Replaced) -> io::Result<()> {
    let copy = copy_of(&settings.state_dir, path);
    let is_restored = match (&note.before, Before::of(path)?) {
        (Before::File, Before::File) => fs::read(path)? == fs::read(&copy)?,
        (before, now) => *before == now,
    };
    if is_restored {
        return Ok(());
    }
    if !is_own(path) {
        return Err(io::Error::other("somebody has put another one there, or removed it"));
    }
    match &note.before {
        Before::File => replace_keeping(path, &fs::read(path)?, &fs::read(&copy)?),
        Before::Nothing => settings.disk.remove_file(path),
        Before::Link(target) => {
            let mut draft = OsString::from(path);
            draft.push(".edit");
            symlink(target, &draft)?;
            settings.disk.rename(Path::new(&draft), path)
        }
    }
}

/// Deletes the copy and the note of a file that was restored.
///
/// # Errors
/// The disk's.
pub(crate) fn forget(settings: &HostSettings, path: &Path) -> io::Result<()> {
    let copy = copy_of(&settings.state_dir, path);
    if copy.exists() {
        settings.disk.remove_file(&copy)?;
    }
    settings.disk.remove_file(&note_of(&copy))
}

/// Where the copy of a file is.
pub(crate) fn copy_of(state_dir: &Path, path: &Path) -> PathBuf {
    state_dir.join(KEPT).join(path.strip_prefix("/").unwrap_or(path))
}

fn note_of(copy: &Path) -> PathBuf {
    let mut name = copy.as_os_str().to_owned();
    name.push(NOTE);
    name.into()
}

/// What an agent has whose state is below this folder.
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
