//! Finds and locks the files of a source, and opens its databases in bbolt's format.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
};

use backend::Inspection;
use bolt::{
    Packing,
    checksum::{self, Sha256},
};
use datadir::{Layout, inspect::InspectError};
use disk::{Disk, DiskFile, DiskLock, Open};

use crate::{
    error::RescueError,
    report::{Damage, DamageKind},
    workspace::Workspace,
};

#[derive(Debug, Default)]
pub(crate) struct Source {
    /// The member's own database comes first.
    pub(crate) databases: Vec<PathBuf>,
    /// The copies that an interrupted defragmentation has left, finished or not.
    pub(crate) leftovers: Vec<PathBuf>,
    pub(crate) wal: Option<PathBuf>,
    /// The directory of the `.snap` files, if the source is a member.
    pub(crate) snap: Option<PathBuf>,
    pub(crate) _locks: Vec<Box<dyn DiskLock>>,
}

fn unreadable(path: &Path) -> impl Fn(io::Error) -> RescueError {
    move |source| RescueError::Source { path: path.to_owned(), source }
}

/// Accepts a data directory, its `member` directory, a directory of log segments, or a file.
pub(crate) fn locate(disk: &dyn Disk, path: &Path) -> Result<Source, RescueError> {
    let layout_of = |member: &Path| Layout::with_member(path, member.into(), &member.join("wal"));
    let lock = |layout: &Layout| {
        datadir::inspect::lock(disk, layout).map_err(|error| match error {
            InspectError::InUse { .. } => RescueError::InUse(path.to_owned()),
            error => unreadable(path)(io::Error::other(error)),
        })
    };
    let items = match disk.list(path) {
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            let real = path.canonicalize().unwrap_or_else(|_| path.to_owned());
            let member = real.ancestors().nth(2).map(layout_of);
            let member = member.filter(|it| real == it.guard || real == it.store);
            let _locks = member.as_ref().map(lock).transpose()?.unwrap_or_default();
            return Ok(Source { databases: vec![path.to_owned()], _locks, ..Source::default() });
        }
        items => items.map_err(unreadable(path))?,
    };
    let has = |name: &str| items.iter().any(|it| it.name == name);
    let layout = if has("member") {
        layout_of(&path.join("member"))
    } else if has("snap") || has("wal") {
        layout_of(path)
    } else if wal::exists(disk, path).map_err(unreadable(path))? {
        let _locks = lock(&Layout::new(path, path))?;
        return Ok(Source { wal: Some(path.to_owned()), _locks, ..Source::default() });
    } else if has("db") && path.ends_with("snap") {
        layout_of(&path.with_file_name(""))
    } else {
        return Err(RescueError::NoMember(path.to_owned()));
    };
    let _locks = lock(&layout)?;
    let has_store = disk.exists(&layout.store).map_err(unreadable(&layout.store))?;
    let is_ours = layout.guard(disk).ok().flatten() == Some(true)
        || (has_store && bolt::Reader::open(disk, &layout.guard).is_err());
    let mut databases = vec![if is_ours { layout.store } else { layout.guard }];
    let files = disk.list(&layout.snap).unwrap_or_default();
    let received = files.iter().rfind(|it| datadir::received_index(&it.name).is_some());
    databases.extend(received.map(|it| it.path.clone()));
    let leftovers =
        files.into_iter().filter(|it| it.name.starts_with("db.tmp")).map(|it| it.path).collect();
    Ok(Source { databases, leftovers, wal: Some(layout.wal), snap: Some(layout.snap), _locks })
}

pub(crate) struct Opened {
    pub(crate) file: Box<dyn DiskFile>,
    /// The source itself, or its temporary copy.
    pub(crate) plain: PathBuf,
    pub(crate) is_checksummed: bool,
}

/// Opens a database. One in another format is first converted to the file `copy`.
pub(crate) fn open(
    path: &Path,
    copy: &Path,
    workspace: &Workspace<'_>,
    damage: &mut Vec<Damage>,
) -> Result<Option<Opened>, RescueError> {
    let disk = &*workspace.disk;
    let is_store = datadir::is_store(disk, path);
    let plain = if is_store {
        let Ok(store) = Inspection::open(disk, path) else {
            damage.push(DamageKind::Checksum.at(path));
            return Ok(None);
        };
        datadir::export::write_stopped(&store, bolt::Writer::create(disk, copy)?)?;
        copy
    } else if let Ok(Some(packing)) = Packing::of(disk, path) {
        let extracted = packing.extract(disk, path, copy, disk.free_bytes(workspace.scratch)?);
        extracted.map_err(io::Error::other).map_err(unreadable(path))?;
        copy
    } else {
        path
    };
    let file = match disk.open(plain, Open::Read) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            damage.push(DamageKind::DatabaseMissing.at(path));
            return Ok(None);
        }
        file => file.map_err(unreadable(path))?,
    };
    let stated = checksum::stated(&*file).unwrap_or_default();
    let is_right = stated.is_some_and(|(end, stated)| {
        let progress = |offset| (workspace.progress)("verifying a snapshot", offset, end);
        Sha256::of(&*file, end, progress).is_ok_and(|hash| hash.digest() == stated)
    });
    damage.extend((stated.is_some() && !is_right).then(|| DamageKind::Checksum.at(path)));
    Ok(Some(Opened { file, plain: plain.to_owned(), is_checksummed: is_store || is_right }))
}
