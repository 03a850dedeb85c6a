//! The redb file: opening, durable commits, read transactions and defragmentation.

mod compact;
mod detached;
mod loader;
mod rows;
mod sizes;

use std::{
    fmt,
    io::{self, ErrorKind},
    ops::Bound,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use disk::{Disk, Open};
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition, WriteTransaction};

use self::rows::RowWriter;
pub(crate) use self::{
    compact::CompactFailure,
    sizes::{Usage, load as load_usage},
};
pub use self::{
    loader::Loader,
    sizes::{FORMAT, row_bytes},
};
use crate::{
    BackendError, Bucket, Options, Sizes,
    error::from_io,
    layer::Layer,
    pieces::{self, ReadTable, StoredRows},
    storage::Storage,
};

pub(crate) type Definition = TableDefinition<'static, &'static [u8], &'static [u8]>;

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
                RowWriter::open(&transaction, bucket, &mut usage)?.apply(rows)?;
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

/// A redb file under construction, with a temporary name. Its commits are not synced.
struct NewFile {
    database: Database,
    storage: Storage,
    sync: bool,
}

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
        let storage = Storage::new(file, false);
        Ok(Self { database: builder.create_with_backend(storage.clone())?, storage, sync })
    }

    fn sync(&self) -> io::Result<()> {
        if self.sync { self.storage.sync_file() } else { Ok(()) }
    }

    /// Creates any missing tables, and closes and syncs the file, so that it can be renamed.
    fn finish(self, usage: Usage) -> Result<(), redb::Error> {
        let transaction = begin(&self.database)?;
        for bucket in Bucket::ALL {
            transaction.open_table(table(bucket))?;
        }
        sizes::save(&transaction, usage)?;
        transaction.commit()?;
        self.database.close()?;
        if self.sync {
            self.storage.sync_file()?;
        }
        Ok(())
    }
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

/// A read transaction with all its tables open.
pub(crate) struct Stored {
    /// One for each of [`Bucket::ALL`].
    tables: Box<[ReadTable]>,
    /// Protects the pages of a [detached](Self::detached) transaction. Dropped before the database.
    pinned: Option<Arc<Self>>,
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
        Ok(Self {
            tables: tables.into(),
            pinned: None,
            database: Arc::clone(database),
            storage: storage.clone(),
        })
    }

    /// A read transaction of the same file's latest commit.
    pub(crate) fn latest(&self) -> Result<Self, redb::Error> {
        Self::begin(&self.pinned.as_deref().unwrap_or(self).database, &self.storage)
    }

    /// The file's storage, to seal or scrub it.
    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn get(&self, bucket: Bucket, key: &[u8]) -> Result<Option<Bytes>, BackendError> {
        if pieces::is_piece(bucket, key) {
            return Ok(None);
        }
        let found = self.tables[bucket.position()].get(key).map_err(BackendError::read)?;
        if found.is_some() || !pieces::is_revision(bucket, key) {
            return Ok(found.map(|value| Bytes::copy_from_slice(value.value())));
        }
        let rows = self.range(bucket, Bound::Included(key), Bound::Included(key));
        let joined = rows.and_then(StoredRows::into_first_value).map_err(BackendError::read)?;
        Ok(joined.map(Bytes::from))
    }

    /// The rows between two bounds, which must not cross.
    pub(crate) fn range(
        &self,
        bucket: Bucket,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> Result<StoredRows<'_>, redb::StorageError> {
        StoredRows::new(&self.tables[bucket.position()], bucket, from, to)
    }
}
