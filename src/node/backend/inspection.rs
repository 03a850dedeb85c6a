//! Read-only inspection of a backend file. redb runs on an overlay that keeps its writes in memory,
//! so even a file that needs repair can be read and verified without being modified.

use std::{
    cell::Cell,
    collections::BTreeMap,
    fmt, io,
    ops::Bound,
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use disk::{Disk, DiskFile, Open};
use parking_lot::Mutex;
use redb::{Database, ReadableDatabase, ReadableTable, ReadableTableMetadata, RepairSession};

use crate::{
    Bucket, Visit,
    error::from_io,
    pieces::{self, StoredRows},
    read_ahead::ReadAhead,
    store::{self, Usage, table},
};

/// The granularity of the overlay.
const CHUNK_BYTES: usize = 4096;
/// The maximum size of the overlay. A repair writes only allocator tables, a few thousandths of the
/// file.
const KEPT_BYTES_MAX: usize = 512 * 1024 * 1024;
/// A pass reads each page once. With a small cache, page buffers are reused while the processor
/// still caches them.
const CACHE_BYTES: usize = 256 * 1024;

/// A backend file that passed all checks, open for reading.
pub struct Inspection {
    database: Database,
    usage: Usage,
    /// Whether the next start must rebuild the page allocator's state. The rows are intact.
    pub needs_repair: bool,
    /// Length of the file.
    pub file_bytes: u64,
    /// The allocated size, excluding holes.
    pub used_bytes: u64,
    /// Bytes that the rows need.
    pub in_use_bytes: u64,
}

impl fmt::Debug for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Inspection").field("file_bytes", &self.file_bytes).finish_non_exhaustive()
    }
}

/// The reason why a file cannot be inspected.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    /// The file does not exist.
    #[error("the backend file does not exist")]
    Absent,
    /// An I/O error.
    #[error("cannot read the backend file")]
    Unreadable(#[source] io::Error),
    /// The file fails a check, which the text describes.
    #[error("the backend file is corrupt: {0}")]
    Corrupt(String),
}

impl Inspection {
    /// Opens a file and verifies every page, which reads the whole file. No other process may be
    /// writing to it.
    ///
    /// # Errors
    /// See [`InspectError`].
    pub fn open(disk: &dyn Disk, path: &Path) -> Result<Self, InspectError> {
        let file = open_file(disk, path)?;
        let file_bytes = file.len().map_err(InspectError::Unreadable)?;
        let used_bytes = file.allocated_bytes().map_err(InspectError::Unreadable)?.min(file_bytes);
        if file_bytes == 0 {
            return Err(InspectError::Corrupt("it is empty".to_owned()));
        }
        let opened = guarded(|| open(Box::new(ReadAhead::new(file))))?;
        let (database, needs_repair, usage) = opened.map_err(|error| fault(&error))?;
        let in_use_bytes = usage.in_use_bytes;
        Ok(Self { database, usage, needs_repair, file_bytes, used_bytes, in_use_bytes })
    }

    /// Visits all rows of a bucket in ascending order, until `visit` breaks.
    ///
    /// # Errors
    /// `Unreadable`, `Corrupt`.
    pub fn scan(&self, bucket: Bucket, visit: &mut Visit<'_>) -> Result<(), InspectError> {
        guarded(|| scan(&self.database, bucket, visit))?.map_err(|error| fault(&error))
    }

    /// Returns the number of rows in a bucket, and its last key.
    ///
    /// # Errors
    /// `Unreadable`, `Corrupt`.
    pub fn extent(&self, bucket: Bucket) -> Result<(u64, Option<Vec<u8>>), InspectError> {
        guarded(|| {
            let rows = self.database.begin_read()?.open_table(table(bucket))?;
            let last = rows.last()?.map(|(key, _)| pieces::row_key(bucket, key.value()).to_vec());
            let Usage { pieces, split_rows, .. } = self.usage;
            let extra = if bucket == Bucket::Key { pieces.saturating_sub(split_rows) } else { 0 };
            Ok::<_, redb::Error>((rows.len()?.saturating_sub(extra), last))
        })?
        .map_err(|error| fault(&error))
    }
}

/// Like [`Inspection::scan`], but without checking the pages. The rows can be trusted only once
/// [`Inspection::open`] has succeeded for the same file, which may run concurrently.
///
/// # Errors
/// See [`InspectError`]. A file that needs repair is reported as corrupt.
pub fn scan_unverified(
    disk: &dyn Disk,
    path: &Path,
    bucket: Bucket,
    visit: &mut Visit<'_>,
) -> Result<(), InspectError> {
    read_unverified(disk, path, |database| scan(database, bucket, visit))
}

pub(crate) fn read_unverified<T>(
    disk: &dyn Disk,
    path: &Path,
    read: impl FnOnce(&Database) -> Result<T, redb::Error>,
) -> Result<T, InspectError> {
    let database = open_unverified(Box::new(ReadAhead::new(open_file(disk, path)?)))?;
    // Closing the database reads pages too, so the closure owns it.
    guarded(move || read(&database))?.map_err(|error| fault(&error))
}

/// Opens a file on an overlay, without checking its pages. Fails if the file needs repair.
pub(crate) fn open_unverified(file: Box<dyn DiskFile>) -> Result<Database, InspectError> {
    let view = View::new(file).map_err(InspectError::Unreadable)?;
    guarded(|| {
        let mut builder = Database::builder();
        builder.set_cache_size(CACHE_BYTES).set_repair_callback(RepairSession::abort);
        builder.create_with_backend(view).map_err(redb::Error::from)
    })?
    .map_err(|error| fault(&error))
}

fn open_file(disk: &dyn Disk, path: &Path) -> Result<Box<dyn DiskFile>, InspectError> {
    disk.open(path, Open::Read).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => InspectError::Absent,
        _ => InspectError::Unreadable(error),
    })
}

pub(crate) fn scan(
    database: &Database,
    bucket: Bucket,
    visit: &mut Visit<'_>,
) -> Result<(), redb::Error> {
    let rows = database.begin_read()?.open_table(table(bucket))?;
    let mut rows = StoredRows::new(&rows, bucket, Bound::Unbounded, Bound::Unbounded)?;
    while let Some((key, value)) = rows.next_row()? {
        if visit(key, value).is_break() {
            break;
        }
    }
    Ok(())
}

/// Checks every page of a file, with little memory.
pub(crate) fn verify(file: Box<dyn DiskFile>) -> Result<(), InspectError> {
    guarded(|| open(file).map(drop))?.map_err(|error| fault(&error))
}

fn open(file: Box<dyn DiskFile>) -> Result<(Database, bool, Usage), redb::Error> {
    let repaired = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&repaired);
    let view = View::new(file).map_err(from_io)?;
    let mut builder = Database::builder();
    builder.set_cache_size(CACHE_BYTES);
    builder.set_repair_callback(move |_| seen.store(true, Ordering::Relaxed));
    let mut database = builder.create_with_backend(view)?;
    if !database.check_integrity()? {
        let what = "pages do not match their checksums, or are not accounted for";
        return Err(redb::Error::Corrupted(what.to_owned()));
    }
    let usage = store::load_usage(&database)?;
    for bucket in Bucket::ALL {
        database.begin_read()?.open_table(table(bucket))?;
    }
    Ok((database, repaired.load(Ordering::Relaxed), usage))
}

thread_local! {
    static INSPECTING: Cell<bool> = const { Cell::new(false) };
}

/// Whether this thread is reading a file that may be corrupt. A panic then indicates corruption and
/// must not end the process.
#[must_use]
pub fn is_inspecting() -> bool {
    INSPECTING.get()
}

/// Runs `work`, reporting a panic as corruption. redb trusts some of the data that it reads.
fn guarded<T>(work: impl FnOnce() -> T) -> Result<T, InspectError> {
    INSPECTING.set(true);
    let outcome = catch_unwind(AssertUnwindSafe(work));
    INSPECTING.set(false);
    outcome.map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no text");
        InspectError::Corrupt(format!("a page is malformed: {text}"))
    })
}

fn fault(error: &redb::Error) -> InspectError {
    match error {
        redb::Error::Io(io) if io.raw_os_error().is_some() => {
            InspectError::Unreadable(io::Error::new(io.kind(), io.to_string()))
        }
        error => InspectError::Corrupt(error.to_string()),
    }
}

/// A copy-on-write overlay that takes redb's writes without modifying the file.
#[derive(Debug)]
struct View {
    file: Box<dyn DiskFile>,
    kept: Mutex<Kept>,
}

/// The overlay's differences from the file.
#[derive(Debug)]
struct Kept {
    len: u64,
    /// The prefix of the file that is still valid: the shortest length that redb has set.
    file_len: u64,
    chunks: BTreeMap<u64, Box<[u8]>>,
}

impl View {
    fn new(file: Box<dyn DiskFile>) -> io::Result<Self> {
        let len = file.len()?;
        let kept = Mutex::new(Kept { len, file_len: len, chunks: BTreeMap::new() });
        Ok(Self { file, kept })
    }

    fn read_chunk(&self, kept: &Kept, number: u64) -> io::Result<Box<[u8]>> {
        let mut chunk = vec![0; CHUNK_BYTES].into_boxed_slice();
        let start = number * widen(CHUNK_BYTES);
        let there = kept.file_len.saturating_sub(start).min(widen(CHUNK_BYTES));
        let there = usize::try_from(there).map_err(io::Error::other)?;
        self.file.read_at(&mut chunk[..there], start)?;
        Ok(chunk)
    }
}

/// Splits a byte range into pieces. Yields each piece's number, the offset within the piece and the
/// part of the range that it covers.
fn chunks(offset: u64, len: usize) -> impl Iterator<Item = (u64, usize, std::ops::Range<usize>)> {
    let mut done = 0;
    std::iter::from_fn(move || {
        if done == len {
            return None;
        }
        let at = offset + widen(done);
        let within = usize::try_from(at % widen(CHUNK_BYTES)).unwrap_or(0);
        let end = (done + CHUNK_BYTES - within).min(len);
        let range = done..end;
        done = end;
        Some((at / widen(CHUNK_BYTES), within, range))
    })
}

impl redb::StorageBackend for View {
    fn len(&self) -> Result<u64, redb::BackendError> {
        Ok(self.kept.lock().len)
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), redb::BackendError> {
        let kept = self.kept.lock();
        if offset.saturating_add(widen(out.len())) > kept.len {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        let is_in_file = offset.saturating_add(widen(out.len())) <= kept.file_len;
        if is_in_file && chunks(offset, out.len()).all(|it| !kept.chunks.contains_key(&it.0)) {
            self.file.read_at(out, offset)?;
            return Ok(());
        }
        for (number, within, range) in chunks(offset, out.len()) {
            let target = &mut out[range];
            let source = match kept.chunks.get(&number) {
                Some(chunk) => chunk.clone(),
                None => self.read_chunk(&kept, number)?,
            };
            target.copy_from_slice(&source[within..within + target.len()]);
        }
        Ok(())
    }

    fn set_len(&self, len: u64) -> Result<(), redb::BackendError> {
        let mut kept = self.kept.lock();
        if len < kept.len {
            kept.file_len = kept.file_len.min(len);
            let last = len / widen(CHUNK_BYTES);
            let rest = usize::try_from(len % widen(CHUNK_BYTES)).map_err(io::Error::other)?;
            kept.chunks.retain(|number, _| *number <= last);
            if let Some(chunk) = kept.chunks.get_mut(&last) {
                chunk[rest..].fill(0);
            }
        }
        kept.len = len;
        Ok(())
    }

    fn sync_data(&self) -> Result<(), redb::BackendError> {
        Ok(())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), redb::BackendError> {
        let mut kept = self.kept.lock();
        for (number, within, range) in chunks(offset, bytes.len()) {
            let mut chunk = match kept.chunks.remove(&number) {
                Some(chunk) => chunk,
                None => self.read_chunk(&kept, number)?,
            };
            let source = &bytes[range];
            chunk[within..within + source.len()].copy_from_slice(source);
            kept.chunks.insert(number, chunk);
        }
        kept.len = kept.len.max(offset.saturating_add(widen(bytes.len())));
        if kept.chunks.len() > KEPT_BYTES_MAX / CHUNK_BYTES {
            return Err(io::Error::other(
                "the file needs a repair that is too large to simulate in memory",
            )
            .into());
        }
        Ok(())
    }
}

fn widen(len: usize) -> u64 {
    u64::try_from(len).unwrap_or(u64::MAX)
}
