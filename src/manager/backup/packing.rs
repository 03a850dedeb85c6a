//! Compresses and encrypts snapshots, and reverses that. Both the snapshot and the stored file are
//! checksummed.

use std::io::{self, BufReader, Read, Write};

use base::hex;
use bolt::checksum::Sha256;
use bucket::StoreError;
use crc32c::Crc32cWriter;
use disk::{Cursor, DiskFile};

use crate::{
    keyring::{Keyring, NO_KEY},
    manifest::{Content, Manifest},
    snapshot::damaged,
};

/// The zstd level. Higher levels gain little, and this one keeps up with any disk.
pub(crate) const LEVEL: i32 = 3;
const CHUNK_BYTES: usize = 1 << 20;

/// Compresses and encrypts `from` into `to`. Returns the size and checksum of the result.
pub(crate) fn pack(
    from: impl Read,
    to: Box<dyn DiskFile>,
    keyring: &Keyring,
) -> io::Result<Content> {
    let compress = |to: &mut dyn Write| {
        let mut encoder = zstd::stream::write::Encoder::new(to, LEVEL)?;
        encoder.include_checksum(true)?;
        io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, from), &mut encoder)?;
        encoder.finish().map(drop)
    };
    to.set_len(0)?;
    let mut written = Hashed::new(Cursor::new(to));
    keyring.encrypt(&mut written, compress)?;
    written.inner.file.sync()?;
    Ok(written.content())
}

/// Replaces the content of a file and syncs it. Returns the size and CRC-32C of the new content.
pub(crate) fn write_synced(
    to: Box<dyn DiskFile>,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<(u64, u32)> {
    to.set_len(0)?;
    let mut to = Cursor::new(to);
    let mut written = Crc32cWriter::new(&mut to);
    write(&mut written)?;
    let checksum = written.crc32c();
    to.file.sync()?;
    Ok((to.offset, checksum))
}

/// The size and CRC-32C of a file.
pub(crate) fn read_back(file: Box<dyn DiskFile>) -> io::Result<(u64, u32)> {
    let mut read = Crc32cWriter::new(io::sink());
    let mut file = BufReader::with_capacity(CHUNK_BYTES / 8, Cursor::new(file));
    Ok((io::copy(&mut file, &mut read)?, read.crc32c()))
}

/// Checks a stored file against its manifest, for a writer that has no private key.
pub(crate) fn check_stored(from: impl Read, manifest: &Manifest) -> io::Result<()> {
    let mut stored = Hashed::new(io::sink());
    io::copy(&mut BufReader::with_capacity(CHUNK_BYTES, from), &mut stored)?;
    if stored.content() != manifest.stored {
        let id = manifest.id;
        return Err(damaged(format!(
            "{id} is damaged: the file's checksum does not match its manifest"
        )));
    }
    Ok(())
}

/// Decodes a stored snapshot and checks it against its manifest. Writes the snapshot to `to`, if
/// given.
pub(crate) fn unpack(
    from: impl Read,
    manifest: &Manifest,
    keyring: &Keyring,
    to: Option<&dyn DiskFile>,
) -> io::Result<()> {
    let id = manifest.id;
    let locked = |why| io::Error::new(NO_KEY, format!("{id} is encrypted: {why}"));
    keyring.opens(&manifest.recipients).map_err(locked)?;
    let wrong = |what: &str| damaged(format!("{id} is damaged: {what}"));
    let evaluated = |error: io::Error| {
        // Errors from the disk have an OS error code; decoding errors do not.
        let is_unread = error.raw_os_error().is_some() || StoreError::caused(&error);
        if is_unread { error } else { wrong(&decoding_fault(&error)) }
    };
    let mut stored = Hashed::new(from);
    let mut packed: Box<dyn Read> = Box::new(BufReader::with_capacity(CHUNK_BYTES, &mut stored));
    if !manifest.recipients.is_empty() {
        packed = keyring.decrypt(packed).map_err(evaluated)?;
    }
    let mut snapshot = Hashed::new(zstd::stream::read::Decoder::new(packed)?);
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let at = snapshot.bytes;
        let count = snapshot.read(&mut chunk).map_err(evaluated)?;
        if count == 0 {
            break;
        }
        if snapshot.bytes > manifest.snapshot.bytes {
            return Err(wrong("the snapshot is larger than its manifest states"));
        }
        if let Some(to) = to {
            to.write_at(&chunk[..count], at)?;
        }
    }
    let unpacked = snapshot.content();
    drop(snapshot);
    // Trailing bytes after the compressed data are part of the checksum.
    io::copy(&mut stored, &mut io::sink())?;
    if stored.content() != manifest.stored {
        return Err(wrong("the file's checksum does not match its manifest"));
    }
    if unpacked != manifest.snapshot {
        return Err(wrong("the snapshot's checksum does not match its manifest"));
    }
    Ok(())
}

/// The text of a decoder's error. zstd calls its output "restored data", which misleads during a restore.
pub(crate) fn decoding_fault(error: &io::Error) -> String {
    error.to_string().replace(
        "Restored data doesn't match checksum",
        "the file's content does not match its checksum",
    )
}

/// Computes the length and SHA-256 of the bytes that pass through it.
#[derive(Debug)]
pub(crate) struct Hashed<T> {
    pub(crate) inner: T,
    pub(crate) bytes: u64,
    hash: Sha256,
}

impl<T> Hashed<T> {
    pub(crate) fn new(inner: T) -> Self {
        Self { inner, bytes: 0, hash: Sha256::default() }
    }

    fn count(&mut self, chunk: &[u8]) {
        self.hash.update(chunk);
        self.bytes += chunk.len() as u64;
    }

    pub(crate) fn digest(&self) -> Vec<u8> {
        self.hash.digest().to_vec()
    }

    pub(crate) fn content(&self) -> Content {
        Content { bytes: self.bytes, sha256: hex(&self.digest()) }
    }
}

impl<T: Read> Read for Hashed<T> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.inner.read(buffer).inspect(|count| self.count(&buffer[..*count]))
    }
}

impl<T: Write> Write for Hashed<T> {
    fn write(&mut self, chunk: &[u8]) -> io::Result<usize> {
        self.inner.write(chunk).inspect(|count| self.count(&chunk[..*count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
