//! Verifies every page checksum of a backend that is in use. redb does not check them when it reads.

use std::{
    fmt, io,
    ops::ControlFlow,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use disk::DiskFile;

use crate::{BackendError, InspectError, View, inspection, storage::Storage};

/// Called before each read with its size. It may sleep to limit the rate, or break to cancel the scrub.
pub type Throttle = Box<dyn Fn(usize) -> ControlFlow<()> + Send + Sync>;

/// Why a scrub did not pass.
#[derive(Debug, thiserror::Error)]
pub enum ScrubError {
    /// The file is corrupt or unreadable.
    #[error(transparent)]
    Inspect(#[from] InspectError),
    /// The scrub could not start.
    #[error(transparent)]
    Backend(#[from] BackendError),
    /// The throttle cancelled it, another scrub is running, or a page was overwritten before it was read. This is no evidence
    /// of damage.
    #[error("the scrub was interrupted")]
    Interrupted,
}

impl View {
    /// Verifies the file as of its latest commit. Reads and writes continue meanwhile; freed pages are not reused until it returns.
    ///
    /// # Errors
    /// See [`ScrubError`].
    pub fn scrub(self, throttle: Throttle) -> Result<(), ScrubError> {
        let stored = self.into_stored();
        let storage = stored.storage().clone();
        let (pinned, len) = {
            let _between_commits = storage.lock_commits();
            let pinned = stored.latest().map_err(BackendError::read)?;
            (pinned, storage.freeze().map_err(InspectError::Unreadable)?)
        };
        drop(stored);
        let len = len.ok_or(ScrubError::Interrupted)?;
        let interrupted = Arc::new(AtomicBool::new(false));
        let image = Image {
            storage: storage.clone(),
            len,
            throttle,
            interrupted: Arc::clone(&interrupted),
        };
        let verified = inspection::verify(Box::new(image));
        storage.thaw();
        drop(pinned);
        if interrupted.load(Ordering::Acquire) {
            return Err(ScrubError::Interrupted);
        }
        Ok(verified?)
    }
}

/// The frozen file, read-only.
struct Image {
    storage: Storage,
    len: u64,
    throttle: Throttle,
    interrupted: Arc<AtomicBool>,
}

impl fmt::Debug for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Image").field("len", &self.len).finish_non_exhaustive()
    }
}

impl DiskFile for Image {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        if buffer.is_empty() {
            return Ok(0);
        }
        if (self.throttle)(buffer.len()).is_break() || !self.storage.read_frozen(offset, buffer)? {
            self.interrupted.store(true, Ordering::Release);
            return Err(io::Error::other("the scrub was interrupted"));
        }
        Ok(buffer.len())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.len)
    }

    fn write_at(&self, _bytes: &[u8], _offset: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn set_len(&self, _bytes: u64) -> io::Result<()> {
        Err(io::ErrorKind::ReadOnlyFilesystem.into())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}
