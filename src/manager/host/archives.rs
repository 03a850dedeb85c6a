//! Lists, annotates and purges this machine's archived data directories. The manager archives data
//! instead of deleting it (R4); only an operator purges an archive.

#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use base::MemberId;
pub(crate) use disk::ARCHIVE;
use disk::{Directory, Disk, PURGING, RealDisk};
use serde::{Deserialize, Serialize};
use spec::ClusterSpec;

/// The files in `member/archive` that hold the database from before a conversion, and the suffixes
/// of their archive names.
const DATABASES: [(&str, &str); 2] = [("db", "stock-db"), ("state.redb", "etcd-node-db")];

/// Metadata stored next to an archive, as `NAME.json`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// Time of archiving, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    pub(crate) node: String,
    /// Member id in hexadecimal.
    pub(crate) member: String,
    /// Cluster id in hexadecimal.
    pub(crate) cluster: String,
    /// The original path.
    pub(crate) from: String,
    pub(crate) reason: String,
}

/// An archived data or WAL directory, or the database that a conversion replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// The host that reported it; empty in a listing of this machine only.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub host: String,
    /// `NODE-MEMBER`, with a numeric suffix if that name was taken.
    pub name: String,
    pub path: PathBuf,
    /// Time of archiving in milliseconds since 1970, or the modification time if there is no note.
    pub at_ms: u64,
    /// Whether `at_ms` is only the modification time.
    pub at_is_about: bool,
    pub node: String,
    /// Member id in hexadecimal; empty if unknown.
    pub member: String,
    /// Cluster id in hexadecimal; empty if unknown.
    pub cluster: String,
    /// Total size of the files.
    pub bytes: u64,
    /// Why it was archived; empty if there is no note.
    pub reason: String,
    /// Why it must not be purged, if so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stays: Option<String>,
}

/// Selects archives to purge. An archive must meet every condition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// An empty set matches all names.
    pub names: BTreeSet<String>,
    pub older_than: Option<Duration>,
    /// Number of newest archives to keep for each node.
    pub keep: Option<usize>,
}

/// The archive directories of a spec: those of every data and WAL directory, and the default one,
/// which serves removed nodes.
#[must_use]
pub fn dirs(spec: &ClusterSpec) -> BTreeSet<PathBuf> {
    let mut dirs = BTreeSet::from([spec.dir.join(ARCHIVE)]);
    for dir in live(spec) {
        // Include the sibling too: the directory may have become a mount point later.
        dirs.extend(dir.parent().map(|parent| parent.join(ARCHIVE)));
        // A WAL that was moved out of the data directory left its archives there.
        dirs.insert(member_archive(&dir));
        dirs.extend(Directory::find(&dir).map(|directory| directory.archive_root()));
    }
    dirs
}

/// The data and WAL directories of the spec's nodes.
fn live(spec: &ClusterSpec) -> Vec<PathBuf> {
    let dirs = |node: &spec::NodeSpec| [Some(node.data_dir.clone()), node.wal_dir.clone()];
    spec.nodes.iter().flat_map(dirs).flatten().collect()
}

/// Lists the archives in these directories, oldest first. Missing directories are skipped.
pub fn list(directories: &BTreeSet<PathBuf>) -> io::Result<Vec<Archive>> {
    let mut found = Vec::new();
    for (path, name) in entries_of(directories)? {
        found.push(describe(&path, name).map_err(|error| with_path(&path, &error))?);
    }
    found.sort_by(|a, b| (a.at_ms, &a.path).cmp(&(b.at_ms, &b.path)));
    Ok(found)
}

/// Like [`list`], and includes the databases that conversions of these specs' nodes have replaced.
pub fn list_with_databases(
    directories: &BTreeSet<PathBuf>,
    specs: &[ClusterSpec],
) -> io::Result<Vec<Archive>> {
    let mut found = list(directories)?;
    let nodes = specs.iter().flat_map(|spec| &spec.nodes);
    let nodes: BTreeMap<_, _> = nodes.map(|it| (member_archive(&it.data_dir), it)).collect();
    for (dir, node) in nodes.iter().filter(|(dir, _)| directories.contains(*dir)) {
        for (file, suffix) in DATABASES {
            let path = dir.join(file);
            let metadata = match fs::symlink_metadata(&path) {
                Ok(metadata) if metadata.is_file() => metadata,
                Err(error) if error.kind() != ErrorKind::NotFound => {
                    return Err(with_path(&path, &error));
                }
                _ => continue,
            };
            let (cluster, member) = held(node.wal_dir.as_ref().unwrap_or(&node.data_dir));
            found.push(Archive {
                host: String::new(),
                name: format!("{}-{suffix}", node.name),
                path,
                at_ms: base::unix_ms(metadata.modified()?),
                at_is_about: true,
                node: node.name.clone(),
                member,
                cluster,
                bytes: metadata.len(),
                reason: "replaced by a conversion".to_owned(),
                stays: None,
            });
        }
    }
    found.sort_by_key(|archive| archive.at_ms);
    Ok(found)
}

fn member_archive(data_dir: &Path) -> PathBuf {
    data_dir.join("member").join(ARCHIVE)
}

fn is_database(archive: &Archive) -> bool {
    DATABASES
        .iter()
        .any(|(file, _)| archive.path.ends_with(member_archive(Path::new("")).join(file)))
}

/// The path and name of each archive. Symlinks are skipped, because the manager never creates them.
fn entries_of(directories: &BTreeSet<PathBuf>) -> io::Result<Vec<(PathBuf, String)>> {
    let mut found = Vec::new();
    for dir in directories {
        match RealDisk.list(dir) {
            Ok(items) => {
                let dirs = items.into_iter().filter(|item| item.is_dir);
                found.extend(dirs.map(|item| (item.path, item.name)));
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(with_path(dir, &error)),
        }
    }
    Ok(found)
}

fn with_path(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

fn describe(path: &Path, name: String) -> io::Result<Archive> {
    let bytes = disk::dir_bytes(path)?;
    let (label, cut) = match name.strip_suffix(PURGING) {
        Some(label) => (label, true),
        None => (name.as_str(), false),
    };
    let noted = read_note(&path.with_file_name(label));
    let (node, member) = of_label(label);
    let changed = base::unix_ms(fs::symlink_metadata(path)?.modified()?);
    let at_is_about = noted.is_none();
    let noted = noted.unwrap_or_else(|| {
        let (cluster, held) = held(path);
        Note { at_ms: changed, node, member: held, cluster, ..Note::default() }
    });
    let reason = if cut { "a purge was interrupted".to_owned() } else { noted.reason };
    Ok(Archive {
        host: String::new(),
        stays: None,
        name,
        path: path.to_owned(),
        at_ms: noted.at_ms,
        at_is_about,
        node: noted.node,
        // With `wal-dir`, a data directory has no WAL that names its member.
        member: if noted.member.is_empty() { member } else { noted.member },
        cluster: noted.cluster,
        bytes,
        reason,
    })
}

/// Applies a selection to `archives`, which must be sorted oldest first.
#[must_use]
pub fn select(archives: &[Archive], selection: &Selection, now: SystemTime) -> Vec<Archive> {
    let mut newer: BTreeMap<(&str, bool), usize> = BTreeMap::new();
    let mut chosen = Vec::new();
    for archive in archives.iter().rev() {
        // A database must not displace the last complete directory.
        let rank = newer.entry((archive.node.as_str(), is_database(archive))).or_default();
        *rank += 1;
        let is_kept = selection.keep.is_some_and(|keep| *rank <= keep);
        let is_named = selection.names.is_empty() || selection.names.contains(&archive.name);
        let age = base::unix_ms(now).saturating_sub(archive.at_ms);
        let is_young =
            selection.older_than.is_some_and(|limit| u128::from(age) <= limit.as_millis());
        if is_named && !is_kept && !is_young {
            chosen.push(archive.clone());
        }
    }
    chosen.reverse();
    chosen
}

/// Finds the newest archive with this label. Returns `None` if the label names no member, because
/// the archive could then be any member's.
pub(crate) fn of_member(disk: &dyn Disk, dir: &Path, label: &str) -> io::Result<Option<PathBuf>> {
    if of_label(label).1.is_empty() {
        return Ok(None);
    }
    let mut newest = None;
    for attempt in 0_u32.. {
        let name = if attempt == 0 { label.to_owned() } else { format!("{label}.{attempt}") };
        let path = dir.join(name);
        if !disk.exists(&path)? {
            break;
        }
        newest = Some(path);
    }
    Ok(newest)
}

/// Returns why an archive must be kept if it is, contains or lies within a directory that the spec
/// uses.
#[must_use]
pub fn in_use(archive: &Archive, spec: &ClusterSpec) -> Option<String> {
    let others = [spec.agent.state_dir.clone(), spec.log.dir.clone()];
    let is_live = |dir: &PathBuf| {
        // The archives of a mount point are inside it.
        let own = [dir.join(ARCHIVE), member_archive(dir)];
        overlap(&archive.path, dir) && !own.iter().any(|own| is_below(&archive.path, own))
    };
    let live = live(spec).into_iter().filter(is_live);
    let used = live.chain(others.into_iter().filter(|dir| overlap(&archive.path, dir))).next();
    used.map(|dir| format!("{} is in use by the spec: {}", archive.name, dir.display()))
}

/// Like [`in_use`], for one of the agent's own paths.
pub fn holds(archive: &Archive, path: &Path) -> Option<String> {
    let is_used = overlap(&archive.path, path);
    is_used.then(|| format!("{} overlaps the agent's own files: {}", archive.name, path.display()))
}

/// Whether one path is, or contains, the other.
fn overlap(a: &Path, b: &Path) -> bool {
    is_below(a, b) || is_below(b, a)
}

/// Whether `path` is `dir` or within it, after resolving symlinks.
fn is_below(path: &Path, dir: &Path) -> bool {
    let real = |path: &Path| fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
    real(path).starts_with(real(dir))
}

/// Deletes an archive and its note. R4: call this only at an operator's request.
pub fn purge(archive: &Archive) -> io::Result<()> {
    let Some(root) = archive.path.parent() else { return Err(ErrorKind::InvalidInput.into()) };
    if is_database(archive) {
        // Through a symbolic link, the file could be a live database.
        let removed = if fs::symlink_metadata(root)?.is_dir() {
            RealDisk.remove_file(&archive.path)
        } else {
            Err(io::Error::new(ErrorKind::InvalidInput, "its directory is a symbolic link"))
        };
        return removed.map_err(|error| with_path(&archive.path, &error));
    }
    disk::purge(root, &archive.name).map_err(|error| with_path(&archive.path, &error))?;
    let label = archive.name.strip_suffix(PURGING).unwrap_or(&archive.name);
    match RealDisk.remove_file(&note_path(&root.join(label))) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(with_path(&archive.path, &error)),
        _ => Ok(()),
    }
}

/// Caches the sizes of archives, which never change.
#[derive(Debug, Default)]
pub struct Sizes {
    known: BTreeMap<PathBuf, u64>,
}

impl Sizes {
    /// Returns the number of archives in these directories and their total size in bytes.
    pub fn total(&mut self, directories: &BTreeSet<PathBuf>) -> io::Result<(usize, u64)> {
        let mut now = BTreeMap::new();
        for (path, _) in entries_of(directories)? {
            let bytes = match self.known.get(&path) {
                Some(bytes) => *bytes,
                None => disk::dir_bytes(&path).map_err(|error| with_path(&path, &error))?,
            };
            now.insert(path, bytes);
        }
        self.known = now;
        Ok((self.known.len(), self.known.values().sum()))
    }
}

fn note_path(archive: &Path) -> PathBuf {
    let mut name = archive.file_name().unwrap_or_default().to_owned();
    name.push(".json");
    archive.with_file_name(name)
}

/// Writes an archive's note. A failure is only logged, because the data is safe without it.
pub fn leave_note(disk: &dyn Disk, archive: &Path, note: Note) {
    if let Err(error) = write_note(disk, archive, note) {
        tracing::warn!("cannot write the note for archive {}: {error}", archive.display());
    }
}

/// The ids in the archived WAL take precedence over those in `note`.
fn write_note(disk: &dyn Disk, archive: &Path, mut note: Note) -> io::Result<()> {
    let (cluster, member) = held(archive);
    if !member.is_empty() {
        (note.cluster, note.member) = (cluster, member);
    }
    let text = serde_json::to_string_pretty(&note).map_err(io::Error::other)?;
    disk::replace(disk, &note_path(archive), text.as_bytes())
}

pub(crate) fn has_note(archive: &Path) -> bool {
    read_note(archive).is_some()
}

fn read_note(archive: &Path) -> Option<Note> {
    let text = disk::read(&RealDisk, &note_path(archive)).ok()?;
    serde_json::from_slice(&text).ok()
}

/// The cluster and member id from the archived WAL; empty if it is unreadable.
fn held(archive: &Path) -> (String, String) {
    let inside = archive.join("member/wal");
    let wal = if inside.is_dir() { inside } else { archive.to_owned() };
    match wal::identity(&RealDisk, &wal) {
        Ok(found) => {
            let cluster: base::ClusterId = found.cluster_id.into();
            let member: MemberId = found.node_id.into();
            (cluster.to_string(), member.to_string())
        }
        Err(_) => (String::new(), String::new()),
    }
}

/// The member that wrote the WAL of a data directory, or of its separate WAL directory.
#[must_use]
pub fn member_of(disk: &dyn Disk, paths: &spec::DataPaths) -> Option<MemberId> {
    wal::identity(disk, &paths.log()).ok().map(|found| found.node_id.into())
}

/// Parses node and member from `NODE-MEMBER`, `NODE-MEMBER-wal` or `NODE-MEMBER.1`.
fn of_label(label: &str) -> (String, String) {
    let numbered = label.rsplit_once('.').filter(|(_, end)| end.parse::<u32>().is_ok());
    let bare = numbered.map_or(label, |(bare, _)| bare);
    let bare = bare.strip_suffix("-wal").unwrap_or(bare);
    match bare.rsplit_once('-') {
        Some((node, member)) if member.parse::<MemberId>().is_ok() => {
            (node.to_owned(), member.to_owned())
        }
        Some((node, "unknown")) => (node.to_owned(), String::new()),
        _ => (bare.to_owned(), String::new()),
    }
}
