//! Downloads several deltas at a time, and keeps downloaded files for further passes.

use std::{
    collections::BTreeMap,
    io::{self, Cursor, Read},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use disk::DiskFile;
use parking_lot::Mutex;

use super::Store;
use crate::delta::DeltaId;

/// Concurrent requests to one source.
const AT_ONCE: usize = 8;
/// The limits of the deltas that wait in memory, for each source.
const AHEAD_FILES: usize = 64;
const AHEAD_BYTES: u64 = 8 << 20;
const PIECE_BYTES: u64 = 1 << 20;

/// An offset and a length in the [`Cache`].
type Piece = (u64, usize);

/// An unlinked file that holds downloads in their stored form.
#[derive(Debug)]
pub(crate) struct Cache {
    file: Box<dyn DiskFile>,
    end: AtomicU64,
    capacity: u64,
}

impl Cache {
    pub(crate) fn new(file: Box<dyn DiskFile>, capacity: u64) -> Self {
        Self { file, end: AtomicU64::new(0), capacity }
    }

    /// Returns `None` if there is no space. The file is then downloaded again when it is needed.
    fn append(&self, content: &[u8]) -> Option<Piece> {
        let offset = self.end.fetch_add(content.len() as u64, Ordering::Relaxed);
        let fits = offset + content.len() as u64 <= self.capacity;
        (fits && self.file.write_at(content, offset).is_ok()).then_some((offset, content.len()))
    }

    fn read(&self, (offset, length): Piece) -> io::Result<Vec<u8>> {
        let mut content = vec![0; length];
        let count = self.file.read_at(&mut content, offset)?;
        content.truncate(count);
        Ok(content)
    }
}

/// The files that one catalog has downloaded from one source, by name.
#[derive(Debug, Default)]
pub(super) struct Downloads {
    /// Errors are kept too, so that no timeout is awaited twice.
    ahead: Mutex<BTreeMap<String, io::Result<Vec<u8>>>>,
    cache: Option<Arc<Cache>>,
    cached: Mutex<BTreeMap<String, Vec<Piece>>>,
}

impl Downloads {
    fn has(&self, name: &str) -> bool {
        self.ahead.lock().contains_key(name) || self.cached.lock().contains_key(name)
    }

    pub(super) fn open(self: &Arc<Self>, store: &Store, name: &str) -> io::Result<Box<dyn Read>> {
        let cached = self.cached.lock().get(name).cloned();
        if let Some((pieces, cache)) = cached.zip(self.cache.clone()) {
            let mut pieces = pieces.into_iter();
            return Ok(joined(move || pieces.next().map_or(Ok(Vec::new()), |it| cache.read(it))));
        }
        let ahead = self.ahead.lock().remove(name);
        let mut source = match ahead {
            Some(content) => Box::new(Cursor::new(content?)),
            None => store.direct_reader(name)?,
        };
        let Some(cache) = self.cache.clone() else { return Ok(source) };
        let (this, name, mut pieces) = (self.clone(), name.to_owned(), Some(Vec::new()));
        Ok(joined(move || {
            let (earlier, mut content) = (pieces.take(), Vec::new());
            let count = source.by_ref().take(PIECE_BYTES).read_to_end(&mut content)?;
            pieces = earlier.and_then(|mut all| {
                all.push(cache.append(&content)?);
                Some(all)
            });
            if let Some(all) = pieces.take_if(|_| (count as u64) < PIECE_BYTES) {
                this.cached.lock().insert(name.clone(), all);
            }
            Ok(content)
        }))
    }
}

impl Store {
    /// Enables [`Store::read_ahead`], unless the files are local.
    pub(crate) fn with_downloads(self, cache: Option<Arc<Cache>>) -> Self {
        let downloads =
            (!self.is_local()).then(|| Arc::new(Downloads { cache, ..Downloads::default() }));
        Self { downloads, ..self }
    }

    /// Downloads the first few of these deltas, unless the very first has already arrived. They are
    /// given with their sizes, in the order in which they will be read.
    pub(crate) fn read_ahead(&self, deltas: impl Iterator<Item = (DeltaId, u64)>) {
        let Some(downloads) = &self.downloads else { return };
        let (mut names, mut total) = (Vec::new(), 0);
        for (id, bytes) in deltas.take(AHEAD_FILES) {
            total += bytes;
            if total > AHEAD_BYTES || downloads.has(&id.to_string()) {
                break;
            }
            names.push(id.to_string());
        }
        if names.is_empty() {
            return;
        }
        downloads.ahead.lock().clear();
        let (threads, queue) = (names.len().min(AT_ONCE), Mutex::new(names.into_iter()));
        let next = || queue.lock().next();
        let download = || {
            while let Some(name) = next() {
                let content = self.read_directly(&name);
                if content.is_err() {
                    queue.lock().by_ref().for_each(drop);
                }
                downloads.ahead.lock().insert(name, content);
            }
        };
        thread::scope(|scope| {
            for _ in 1..threads {
                // Fewer threads only take longer.
                drop(thread::Builder::new().spawn_scoped(scope, download));
            }
            download();
        });
    }
}

/// Reads the pieces that `next` returns, up to an empty one.
fn joined(next: impl FnMut() -> io::Result<Vec<u8>> + 'static) -> Box<dyn Read> {
    Box::new(Joined { next, piece: Cursor::default() })
}

struct Joined<F> {
    next: F,
    piece: Cursor<Vec<u8>>,
}

impl<F: FnMut() -> io::Result<Vec<u8>>> Read for Joined<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.piece.position() == self.piece.get_ref().len() as u64 {
            self.piece = Cursor::new((self.next)()?);
        }
        self.piece.read(buffer)
    }
}
