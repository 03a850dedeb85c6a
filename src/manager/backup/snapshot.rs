//! Reads and checks etcd snapshot files: a bbolt database followed by its SHA-256.

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    ops::ControlFlow,
    path::{Path, PathBuf},
};

use base::{ErrorChain, Revision, hex};
use bolt::checksum::{self, SECTOR_BYTES, Sha256};
use disk::{Disk, DiskFile, Open};
use serde::{Deserialize, Serialize};
use verdict::{Expected, V2Content};

use crate::{
    delta::Position,
    id::BackupId,
    manifest::Content,
    v2_keys::{V2Facts, keys_in},
};

/// The keys in bucket `meta` for the last finished and the last scheduled compaction.
pub(crate) const COMPACTION: [&[u8]; 2] = [b"finishedCompactRev", b"scheduledCompactRev"];
/// The length of a deletion's row key.
const TOMBSTONE_BYTES: usize = 18;

/// A summary of a snapshot's content.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFacts {
    pub revision: i64,
    /// The number of key versions, including deletions.
    pub rows: u64,
    /// The number of leases.
    pub leases: u64,
    /// CRC-32C of the puts at `revision`. A delta that continues from the snapshot must have the
    /// same value.
    #[serde(default)]
    pub puts: Option<u32>,
    /// The auth revision. Deltas do not record changes to users and roles.
    #[serde(default)]
    pub auth_revision: u64,
    /// Whether authentication is enabled; `None` in manifests of builds that did not record it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub auth_enabled: Option<bool>,
    /// The content of API v2, if there is any. Deltas do not record changes to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub v2: Option<V2Facts>,
}

impl SnapshotFacts {
    /// What a member restored from exactly this snapshot must hold, as far as the file tells.
    #[must_use]
    pub fn expected(&self) -> Expected {
        Expected {
            revision: self.revision,
            key_rows: Some(self.rows),
            leases: Some(self.leases),
            v2: Some(V2Content(self.v2.map(|it| it.hash))),
            ..Expected::default()
        }
    }
}

/// Checks a snapshot file's checksum, pages and rows, and summarises it.
///
/// # Errors
/// `InvalidData` if the file is damaged.
pub fn read_snapshot(disk: &dyn Disk, path: &Path) -> io::Result<(SnapshotFacts, Content)> {
    let content = digest(&*disk.open(path, Open::Read)?)?;
    Ok((read_database(disk, path)?, content))
}

/// Reads an operator's snapshot or copy of `member/snap/db`. The latter has no checksum, and is
/// accepted only with `skip_hash_check`.
///
/// # Errors
/// `InvalidData`, with the cause and the next step, if the file is not usable.
pub fn read_saved_file(
    disk: &dyn Disk,
    path: &Path,
    skip_hash_check: bool,
) -> io::Result<SnapshotFacts> {
    let file = disk.open(path, Open::Read)?;
    let has_digest = checksum::stated(&*file)?.is_some();
    if has_digest && !skip_hash_check {
        digest(&*file)?;
    }
    let facts = read_database(disk, path).map_err(|error| match error.kind() {
        ErrorKind::InvalidData => damaged(format!(
            "it is truncated or not a snapshot ({error}). Use a file from `etcdctl snapshot save`, or a complete data directory"
        )),
        _ => error,
    })?;
    let buckets = bolt::Reader::open(disk, path).and_then(|it| it.buckets()).map_err(bolt_error)?;
    if !buckets.iter().any(|name| name == b"key") {
        return Err(damaged("it is a bbolt database, but has no etcd v3 key space"));
    }
    if has_digest || skip_hash_check {
        return Ok(facts);
    }
    Err(damaged(
        "the database has no checksum, like a copy of member/snap/db. Use the complete data directory, whose WAL has the latest writes, or add --skip-hash-check",
    ))
}

/// The plain form of a snapshot file: `path`, or `to` if it had to be decompressed or extracted there.
pub fn unpacked<'a>(disk: &dyn Disk, path: &'a Path, to: &'a Path) -> io::Result<&'a Path> {
    let Some(packing) = bolt::Packing::of(disk, path)? else { return Ok(path) };
    let free = crate::free_space::free_space(disk, to.parent().unwrap_or(to))?;
    let id = path
        .file_name()
        .and_then(|name| name.to_str()?.split_once(".db.zst")?.0.parse::<BackupId>().ok());
    packing.extract(disk, path, to, free).map(|()| to).map_err(|error| match (&error, id) {
        (bolt::ExtractError::Unsupported(_), Some(id)) => io::Error::other(format!(
            "it is an encrypted backup of etcd-manager. In place of --from-snapshot, pass `--from DIR --id {id} --offline-key FILE`, where DIR is its directory"
        )),
        _ => io::Error::other(error),
    })
}

/// For each position, whether a snapshot has the same writes at that revision, and so the same
/// history. `None` if a compaction may have removed them.
pub fn has_writes(
    file: Box<dyn DiskFile>,
    positions: &[Position],
) -> io::Result<Vec<Option<bool>>> {
    let reader = bolt::Reader::from_file(file, Path::new("the snapshot")).map_err(bolt_error)?;
    let mut compacted = None;
    reader
        .scan(b"meta", &mut |key, value| {
            if COMPACTION.contains(&key) {
                compacted = compacted.max(main_revision(value));
            }
            ControlFlow::Continue(())
        })
        .map_err(bolt_error)?;
    let mut found =
        BTreeMap::from_iter(positions.iter().map(|it| (it.revision, Position { puts: 0, ..*it })));
    reader
        .scan(b"key", &mut |key, value| {
            if let Some(position) = main_revision(key).and_then(|it| found.get_mut(&it)) {
                position.see(position.revision, (!is_tombstone(key)).then_some(value));
            }
            ControlFlow::Continue(())
        })
        .map_err(bolt_error)?;
    let compare = |position: &Position| {
        let is_same = found[&position.revision] == *position;
        (compacted < Some(position.revision) || is_same && position.puts != 0).then_some(is_same)
    };
    Ok(positions.iter().map(compare).collect())
}

/// Appends the correct checksum to a database, replacing any existing one.
pub fn seal_database(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    let file = disk.open(path, Open::Write)?;
    let bytes = file.len()?;
    file.set_len(bytes - bytes % SECTOR_BYTES)?;
    append_digest(disk, path)
}

/// The output directory of `etcdctl backup`, or the data directory of a stopped member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SavedDir {
    pub database: PathBuf,
    /// The database's content; `None` if `etcd-node` wrote it.
    pub facts: Option<SnapshotFacts>,
    /// Whether the WAL continues from the database. `etcdctl backup` 3.4 removes entries and
    /// renumbers the rest, so it is unknown which of them the database contains.
    pub has_log: bool,
    /// Whether `etcdctl backup` left out the v3 data.
    pub is_v2_only: bool,
}

/// Inspects a data directory or the output of `etcdctl backup`.
///
/// # Errors
/// `InvalidData` if it has no usable database.
pub fn inspect_dir(disk: &dyn Disk, dir: &Path) -> io::Result<SavedDir> {
    let database = dir.join("member/kv/state.redb");
    if disk.exists(&database)? {
        return Ok(SavedDir { database, facts: None, has_log: true, is_v2_only: false });
    }
    let database = dir.join("member/snap/db");
    if !disk.exists(&database)? {
        let text = "it has no member/snap/db, so it is neither an etcd data directory nor the output of `etcdctl backup`";
        return Err(damaged(text));
    }
    let buckets =
        bolt::Reader::open(disk, &database).and_then(|it| it.buckets()).map_err(bolt_error)?;
    let has = |desired: &[u8]| buckets.iter().any(|name| name == desired);
    let is_v2_only = !has(b"key");
    let facts = Some(read_database(disk, &database)?);
    Ok(SavedDir { database, facts, has_log: has(b"members") && !is_v2_only, is_v2_only })
}

/// Copies a database and appends its checksum, which makes it a snapshot.
pub fn copy_as_snapshot(disk: &dyn Disk, from: &Path, to: &Path) -> io::Result<()> {
    disk::copy(disk, from, to)?;
    append_digest(disk, to)
}

/// Writes a snapshot that has no keys, leases or users.
pub fn write_empty_snapshot(disk: &dyn Disk, to: &Path) -> io::Result<()> {
    let mut writer = bolt::Writer::create(disk, to).map_err(bolt_error)?;
    for bucket in ["key", "lease", "meta"] {
        writer.bucket(bucket.as_bytes()).map_err(bolt_error)?;
    }
    writer.finish().map_err(bolt_error)?;
    append_digest(disk, to)
}

fn read_database(disk: &dyn Disk, path: &Path) -> io::Result<SnapshotFacts> {
    let reader = bolt::Reader::open(disk, path).map_err(bolt_error)?;
    let mut facts = SnapshotFacts { auth_enabled: Some(false), ..SnapshotFacts::default() };
    let mut last = Position { revision: 1, puts: 0 };
    let mut has_invalid_row = false;
    let see = |_: &[u8], _: &[u8]| ControlFlow::Continue(());
    reader
        .scan(b"key", &mut |key, value| {
            facts.rows += 1;
            match main_revision(key) {
                Some(revision) => last.see(revision, (!is_tombstone(key)).then_some(value)),
                None => has_invalid_row = true,
            }
            see(key, value)
        })
        .map_err(bolt_error)?;
    reader
        .scan(b"meta", &mut |key, value| {
            // A compaction may have removed the newest rows.
            if COMPACTION.contains(&key)
                && let Some(revision) = main_revision(value).filter(|it| *it > last.revision)
            {
                last = Position { revision, puts: 0 };
            }
            see(key, value)
        })
        .map_err(bolt_error)?;
    reader
        .scan(b"lease", &mut |key, value| {
            facts.leases += 1;
            see(key, value)
        })
        .map_err(bolt_error)?;
    reader
        .scan(b"auth", &mut |key, value| {
            if key == b"authRevision" {
                facts.auth_revision = value.try_into().map_or(0, u64::from_be_bytes);
            } else if key == b"authEnabled" {
                facts.auth_enabled = Some(value == [1]);
            }
            see(key, value)
        })
        .map_err(bolt_error)?;
    (facts.revision, facts.puts) = (last.revision, Some(last.puts));
    facts.v2 = keys_in(&reader)?.as_ref().and_then(V2Facts::of);
    if has_invalid_row {
        return Err(damaged("a row of its key space has no revision"));
    }
    Ok(facts)
}

/// Checks the trailing checksum, and returns the length and SHA-256 of the whole file.
fn digest(file: &dyn DiskFile) -> io::Result<Content> {
    let (body, stated) = checksum::stated(file)?.ok_or_else(|| {
        damaged("it does not end with a checksum, so it is truncated or not a snapshot")
    })?;
    let mut hash = Sha256::of(file, body, drop)?;
    if hash.digest() != stated {
        return Err(damaged("its checksum does not match"));
    }
    hash.update(&stated);
    Ok(Content { bytes: file.len()?, sha256: hex(&hash.digest()) })
}

/// Appends a bbolt file's SHA-256 to it, as etcd does when it sends a snapshot.
pub(crate) fn append_digest(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    checksum::append(&*disk.open(path, Open::Write)?).map(drop)
}

pub(crate) fn is_tombstone(row: &[u8]) -> bool {
    row.len() == TOMBSTONE_BYTES
}

fn main_revision(key: &[u8]) -> Option<i64> {
    Revision::of_row(key).map(Revision::get)
}

pub(crate) fn damaged(what: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what.into())
}

pub(crate) fn bolt_error(error: bolt::BoltError) -> io::Error {
    match error {
        bolt::BoltError::Read { source, .. } | bolt::BoltError::Write { source, .. } => source,
        error => damaged(ErrorChain(&error).to_string()),
    }
}
