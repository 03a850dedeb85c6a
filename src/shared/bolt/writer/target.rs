//! The writer's output: a file, a stream, or nothing when only measuring.

use std::{fmt, io};

use disk::DiskFile;

/// A callback that receives a file's bytes in order, in chunks of any length.
pub type Sink = Box<dyn FnMut(&[u8]) -> io::Result<()> + Send>;

pub(super) enum Target {
    File(Box<dyn DiskFile>),
    Nowhere,
    Stream(Sink),
}

impl Target {
    /// Writes at `offset`. A stream ignores the offset, so writes must be sequential.
    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) -> io::Result<()> {
        match self {
            Self::File(file) => file.write_at(bytes, offset),
            Self::Nowhere => Ok(()),
            Self::Stream(sink) => sink(bytes),
        }
    }

    /// Writes the metas to a file and syncs it. A stream has already sent them.
    pub(super) fn finish(&mut self, metas: &[u8]) -> io::Result<()> {
        match self {
            Self::File(file) => {
                file.write_at(metas, 0)?;
                file.sync()
            }
            Self::Nowhere | Self::Stream(_) => Ok(()),
        }
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::File(_) => "File",
            Self::Nowhere => "Nowhere",
            Self::Stream(_) => "Stream",
        })
    }
}
