//! Reads pages that do not change in larger pieces than requested. redb reads one page at a time,
//! and a pass over a table visits long runs of adjacent pages.

use std::{io, sync::Arc};

use disk::DiskFile;
use parking_lot::Mutex;

/// Small enough to stay in the processor's cache.
const WINDOW_BYTES_MAX: usize = 128 * 1024;

/// A read-only file with a window that doubles for as long as reads are sequential.
#[derive(Debug)]
pub(crate) struct ReadAhead {
    file: Arc<dyn DiskFile>,
    window: Mutex<Window>,
}

#[derive(Debug)]
struct Window {
    buffer: Box<[u8]>,
    /// The position of the buffer in the file.
    offset: u64,
    /// The number of valid bytes in the buffer.
    len: usize,
}

impl ReadAhead {
    pub(crate) fn new(file: impl Into<Arc<dyn DiskFile>>) -> Self {
        let window = Window { buffer: vec![0; WINDOW_BYTES_MAX].into(), offset: 0, len: 0 };
        Self { file: file.into(), window: Mutex::new(window) }
    }
}

impl DiskFile for ReadAhead {
    fn read_at(&self, out: &mut [u8], offset: u64) -> io::Result<usize> {
        if out.len() > WINDOW_BYTES_MAX / 2 {
            return self.file.read_at(out, offset);
        }
        let window = &mut *self.window.lock();
        let start = offset.checked_sub(window.offset).and_then(|it| usize::try_from(it).ok());
        let rest = start.and_then(|start| window.buffer[..window.len].get(start..));
        if let Some(held) = rest.and_then(|rest| rest.get(..out.len())) {
            out.copy_from_slice(held);
            return Ok(out.len());
        }
        let is_sequential = start.is_some_and(|start| start <= 2 * window.len);
        let desired = if is_sequential { 2 * window.len } else { 0 };
        let desired = desired.clamp(out.len(), WINDOW_BYTES_MAX);
        (window.offset, window.len) = (offset, 0);
        // An unreadable sector must fail only the reads that need it.
        let Ok(len) = self.file.read_at(&mut window.buffer[..desired], offset) else {
            return self.file.read_at(out, offset);
        };
        window.len = len;
        let count = len.min(out.len());
        out[..count].copy_from_slice(&window.buffer[..count]);
        Ok(count)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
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

#[cfg(test)]
mod tests {
    use std::path::Path;

    use disk::{Disk, Open, sim::SimDisk};

    use super::*;

    #[test]
    fn reads_return_the_same_bytes_as_the_file() {
        let content: Vec<u8> = (0..100_000_u32).flat_map(u32::to_le_bytes).collect();
        let file = SimDisk::new().open(Path::new("file"), Open::CreateNew).unwrap();
        file.write_at(&content, 0).unwrap();
        let file = ReadAhead::new(file);
        // Sequential, overlapping, with gaps, backwards, and larger than the window. Every pattern
        // wraps around after the end of the file.
        let patterns =
            [(4096, 4096), (1000, 4096), (9001, 4096), (405_000, 4096), (70_001, 140_000)];
        for (step, len) in patterns {
            for offset in (0..300).map(|count| count * step % 410_000) {
                let mut out = vec![0; len];
                let count = file.read_at(&mut out, u64::try_from(offset).unwrap()).unwrap();
                let expected = &content[offset.min(400_000)..(offset + len).min(400_000)];
                assert!(out[..count] == *expected, "{len} bytes at {offset}");
            }
        }
    }
}
