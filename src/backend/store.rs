//! The redb file: opening, durable commits, read transactions and defragmentation.

mod compact;
mod sizes;

use std::{
    fmt,
    io::ErrorKind,
    ops::Bound,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use disk::{Disk, Open};
use redb::{
    AccessGuard, Database, ReadOnlyTable, ReadableDatabase, ReadableTable, Table, TableDefinition,
    WriteTransaction,
};

pub(crate) use self::compact::CompactFailure;
use self::sizes::Usage;
pub use self::sizes::row_bytes;
use crate::{
    BackendError, Bucket, Options, Sizes,
    error::from_io,
    layer::{BucketLayer, Layer, LayerRow},
    storage::Storage,
};

pub(crate) type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;
type ReadTable = ReadOnlyTable<&'static [u8], &'static [u8]>;
type WriteTable<'a> = Table<'a, &'static [u8], &'static [u8]>;

/// Fewer rows are inserted one by one. Each use of the cursor may leave a page half full, so small
/// commits would waste space. Tests use the cursor sooner.
const APPEND_ROWS_MIN: usize = if cfg!(test) { 8 } else { 256 };
/// redb's header.
const FIRST_PAGE_BYTES: u64 = 4096;

/// A bucket's table.
pub(crate) const fn table(bucket: Bucket) -> Definition {
    TableDefinition::new(bucket.name())
}

/// The open file and its sizes. Owned by the backend thread, which is the only writer.
#[derive(Debug)]
pub(crate) struct Store {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    cache_bytes: usize,
    sync: bool,
    file: OpenFile,
    sizes: Sizes,
}

/// A redb file in use.
#[derive(Debug)]
struct OpenFile {
    database: Arc<Database>,
    storage: Storage,
    usage: Usage,
}

impl Store {
    /// Opens the file, creating it if it is missing.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        path: &Path,
        options: &Options,
    ) -> Result<Self, redb::Error> {
        let (cache_bytes, sync) = (options.cache_bytes, options.sync);
        compact::remove_leftover(&*disk, path)?;
        remove_if_there(&*disk, &new_path(path))?;
        if !disk.exists(path).map_err(from_io)? {
            // Create the database under a temporary name. An empty or partial file under the final
            // name is then always damage, never a fresh start.
            NewFile::make(&*disk, &new_path(path), options.cache_bytes, sync)?
                .finish(Usage::default())?;
            disk.rename(&new_path(path), path).map_err(from_io)?;
        }
        let file = OpenFile::open(&*disk, path, cache_bytes, sync)?;
        let path = path.to_owned();
        let mut store = Self { disk, path, cache_bytes, sync, file, sizes: Sizes::default() };
        store.measure();
        Ok(store)
    }

    /// Makes all rows of a buffer durable in one transaction.
    pub(crate) fn commit(&mut self, layer: &Layer) -> Result<(), redb::Error> {
        let committing = self.file.storage.lock_commits();
        let transaction = begin(&self.file.database)?;
        let mut usage = self.file.usage;
        for bucket in Bucket::ALL {
            let rows = layer.bucket(bucket);
            if !rows.is_empty() {
                apply(&mut transaction.open_table(table(bucket))?, rows, &mut usage)?;
            }
        }
        sizes::save(&transaction, usage)?;
        transaction.commit()?;
        drop(committing);
        self.file.usage = usage;
        self.measure();
        Ok(())
    }

    /// Starts a read transaction on the last commit.
    pub(crate) fn stored(&self) -> Result<Stored, redb::Error> {
        Stored::begin(&self.file.database, &self.file.storage)
    }

    /// Rejects all further changes to the file.
    pub(crate) fn seal(&self) {
        self.file.storage.seal();
    }

    pub(crate) fn sizes(&self) -> Sizes {
        self.sizes
    }

    fn measure(&mut self) {
        match self.file.storage.used_bytes() {
            Ok(total_bytes) => self.sizes.total_bytes = total_bytes,
            // The commit succeeded, so keep the old size until the next one.
            Err(error) => tracing::warn!(%error, "cannot determine the size of the backend file"),
        }
        // The header page is in use even without any rows.
        let in_use = self.file.usage.in_use_bytes.max(FIRST_PAGE_BYTES);
        self.sizes.in_use_bytes = in_use.min(self.sizes.total_bytes);
    }
}

impl OpenFile {
    fn open(
        disk: &dyn Disk,
        path: &Path,
        cache_bytes: usize,
        sync: bool,
    ) -> Result<Self, redb::Error> {
        let file = disk.open(path, Open::Write).map_err(from_io)?;
        if file.is_empty().map_err(from_io)? {
            return Err(redb::Error::Corrupted("the file is empty".to_owned()));
        }
        let storage = Storage::new(file, sync);
        let mut builder = Database::builder();
        let database = builder.set_cache_size(cache_bytes).create_with_backend(storage.clone())?;
        let usage = sizes::load(&database)?;
        storage.find_footprint(usage.in_use_bytes).map_err(from_io)?;
        Ok(Self { database: Arc::new(database), storage, usage })
    }
}

/// A redb file under construction, with a temporary name.
struct NewFile(Database);

impl NewFile {
    fn make(
        disk: &dyn Disk,
        path: &Path,
        cache_bytes: usize,
        sync: bool,
    ) -> Result<Self, redb::Error> {
        let file = disk.open(path, Open::CreateNew).map_err(from_io)?;
        let mut builder = Database::builder();
        let builder = builder.set_cache_size(cache_bytes);
        Ok(Self(builder.create_with_backend(Storage::new(file, sync))?))
    }

    /// Creates any missing tables and closes the file, so that it can be renamed.
    fn finish(self, usage: Usage) -> Result<(), redb::Error> {
        let transaction = begin(&self.0)?;
        for bucket in Bucket::ALL {
            transaction.open_table(table(bucket))?;
        }
        sizes::save(&transaction, usage)?;
        transaction.commit()?;
        Ok(self.0.close()?)
    }
}

/// Reads the space that the rows need from the file's size table. Fails if the file is not a
/// backend.
pub(crate) fn in_use_bytes(database: &Database) -> Result<u64, redb::Error> {
    Ok(sizes::load(database)?.in_use_bytes)
}

fn new_path(path: &Path) -> PathBuf {
    path.with_extension("new")
}

fn remove_if_there(disk: &dyn Disk, path: &Path) -> Result<(), redb::Error> {
    match disk.remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(from_io(error)),
        _ => Ok(()),
    }
}

/// Starts a transaction whose commit is durable and leaves the file quick to open after a crash.
fn begin(database: &Database) -> Result<WriteTransaction, redb::Error> {
    let mut transaction = database.begin_write()?;
    transaction.set_quick_repair(true);
    Ok(transaction)
}

/// Puts a bucket's changed rows into its table.
fn apply(
    table: &mut WriteTable<'_>,
    rows: &BucketLayer,
    usage: &mut Usage,
) -> Result<(), redb::Error> {
    if rows.len() < APPEND_ROWS_MIN {
        return update(table, rows.range(Bound::Unbounded, Bound::Unbounded), usage);
    }
    let Some(last) = table.last()?.map(|(key, _)| key.value().to_vec()) else {
        return append(table, rows.range(Bound::Unbounded, Bound::Unbounded), usage);
    };
    update(table, rows.range(Bound::Unbounded, Bound::Included(&last)), usage)?;
    append(table, rows.range(Bound::Excluded(&last), Bound::Unbounded), usage)
}

/// Adds rows that sort after all stored ones, as new revisions do. The cursor builds each page once,
/// whereas an insert searches the tree and rewrites a page for every row.
fn append<'a>(
    table: &mut WriteTable<'_>,
    rows: impl Iterator<Item = LayerRow<'a>>,
    usage: &mut Usage,
) -> Result<(), redb::Error> {
    let mut end = table.upper_bound_mut(Bound::<&[u8]>::Unbounded)?;
    for (key, value) in rows {
        // This row was deleted before it was ever stored.
        let Some(value) = value else { continue };
        usage.add(key.len(), value.len());
        end.insert_before(key.as_ref(), value.as_ref())?;
    }
    Ok(end.close()?)
}

/// Inserts, replaces or deletes rows anywhere in the table.
fn update<'a>(
    table: &mut WriteTable<'_>,
    rows: impl Iterator<Item = LayerRow<'a>>,
    usage: &mut Usage,
) -> Result<(), redb::Error> {
    for (key, value) in rows {
        let replaced = match value {
            Some(value) => {
                usage.add(key.len(), value.len());
                table.insert(key.as_ref(), value.as_ref())?
            }
            None => table.remove(key.as_ref())?,
        };
        if let Some(replaced) = replaced {
            usage.subtract(key.len(), replaced.value().len());
        }
    }
    Ok(())
}

/// A read transaction with all its tables open.
pub(crate) struct Stored {
    /// One for each of [`Bucket::ALL`].
    tables: Box<[ReadTable]>,
    /// Keeps the file open. Dropped after the tables.
    database: Arc<Database>,
    storage: Storage,
}

impl fmt::Debug for Stored {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stored").finish_non_exhaustive()
    }
}

impl Stored {
    fn begin(database: &Arc<Database>, storage: &Storage) -> Result<Self, redb::Error> {
        let transaction = database.begin_read()?;
        let mut tables = Vec::with_capacity(Bucket::COUNT);
        for bucket in Bucket::ALL {
            tables.push(transaction.open_table(table(bucket))?);
        }
        Ok(Self { tables: tables.into(), database: Arc::clone(database), storage: storage.clone() })
    }

    /// A read transaction of the same file's latest commit.
    pub(crate) fn latest(&self) -> Result<Self, redb::Error> {
        Self::begin(&self.database, &self.storage)
    }

    /// The file's storage, to seal or scrub it.
    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, BackendError> {
        let found = self.tables[bucket.position()].get(key).map_err(BackendError::read)?;
        Ok(found.map(|value| Bytes::copy_from_slice(value.value())))
    }

    /// The rows between two bounds, which must not cross.
    pub(crate) fn range(
        &self,
        bucket: Bucket,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Result<StoredRows, redb::StorageError> {
        Ok(StoredRows(self.tables[bucket.position()].range::<&[u8]>((from, to))?))
    }
}

/// Stored rows, ascending.
pub(crate) struct StoredRows(redb::Range<'static, &'static [u8], &'static [u8]>);

impl StoredRows {
    pub(crate) fn next_row(&mut self) -> Result<Option<StoredRow>, redb::StorageError> {
        let row = self.0.next().transpose()?;
        Ok(row.map(|(key, value)| StoredRow { key, value }))
    }
}

/// A stored row that borrows from redb's page.
pub(crate) struct StoredRow {
    key: AccessGuard<'static, &'static [u8]>,
    value: AccessGuard<'static, &'static [u8]>,
}

impl StoredRow {
    pub(crate) fn key(&self) -> &[u8] {
        self.key.value()
    }

    pub(crate) fn value(&self) -> &[u8] {
        self.value.value()
    }
}
