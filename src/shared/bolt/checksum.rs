//! The SHA-256 that follows the database in a snapshot file.

use std::{fmt, io};

use aws_lc_rs::digest::{Context, SHA256};
use disk::DiskFile;

/// A database consists of whole sectors, so any remainder is the checksum.
pub const SECTOR_BYTES: u64 = 512;
const CHUNK_BYTES: usize = 1 << 20;

/// For bulk data. On processors without SHA instructions, AWS-LC is much faster than the `sha2` crate.
pub struct Sha256(Context);

impl Sha256 {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    /// The hash of the bytes so far.
    #[must_use]
    #[expect(clippy::missing_panics_doc, reason = "the length is fixed")]
    pub fn digest(&self) -> [u8; 32] {
        self.0.clone().finish().as_ref().try_into().expect("a SHA-256 has 32 bytes")
    }

    /// Hashes the first bytes of a file. `progress` gets the number read so far.
    pub fn of(file: &dyn DiskFile, bytes: u64, progress: impl Fn(u64)) -> io::Result<Self> {
        let (mut hash, mut chunk, mut offset) = (Self::default(), vec![0; CHUNK_BYTES], 0);
        while offset < bytes {
            progress(offset);
            let desired = usize::try_from(bytes - offset).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
            let count = file.read_at(&mut chunk[..desired], offset)?;
            if count == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            hash.update(&chunk[..count]);
            offset += count as u64;
        }
        Ok(hash)
    }
}

impl Default for Sha256 {
    fn default() -> Self {
        Self(Context::new(&SHA256))
    }
}

impl fmt::Debug for Sha256 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sha256").finish_non_exhaustive()
    }
}

/// The length of a snapshot's database and the checksum after it; `None` if it has no checksum.
pub fn stated(file: &dyn DiskFile) -> io::Result<Option<(u64, [u8; 32])>> {
    let (bytes, mut hash) = (file.len()?, [0; 32]);
    if bytes % SECTOR_BYTES != 32 {
        return Ok(None);
    }
    file.read_at(&mut hash, bytes - 32).map(|_| Some((bytes - 32, hash)))
}

/// Appends a database's checksum and syncs the file. Returns the hash of the complete file.
pub fn append(file: &dyn DiskFile) -> io::Result<[u8; 32]> {
    let bytes = file.len()?;
    let mut hash = Sha256::of(file, bytes, drop)?;
    let checksum = hash.digest();
    file.write_at(&checksum, bytes)?;
    hash.update(&checksum);
    file.sync().map(|()| hash.digest())
}
