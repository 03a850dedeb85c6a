//! Streams a file between agents in chunks, and verifies its length and digest on arrival. Only a
//! few chunks are in memory at a time.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use base::{ErrorChain, hex};
use bytes::Bytes;
use disk::{Disk, DiskFile, Open};
use futures::{Stream, StreamExt as _};
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;

use crate::error::BoxError;

const CHUNK_BYTES: usize = 512 * 1024;
/// Number of chunks buffered between the disk and the network.
const CHUNKS_AHEAD: usize = 4;
/// The file is synced after every this many bytes, because one large sync would stall the WAL of a
/// member on the same disk.
const SYNC_BYTES: u64 = 32 << 20;
/// A transfer is abandoned after this long without a chunk.
const STALL: Duration = Duration::from_secs(30);

/// Why a file was not received intact. The partial file is useless.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The sender or the connection failed.
    #[error("{}", ErrorChain(&**.0))]
    Interrupted(BoxError),
    #[error("no data received for {STALL:?}")]
    Stalled,
    #[error("received more than the expected {expected} bytes")]
    TooLong { expected: u64 },
    #[error("received only {received} of {expected} bytes")]
    Truncated { received: u64, expected: u64 },
    #[error("the SHA-256 checksum does not match")]
    DigestMismatch,
    #[error(transparent)]
    Write(#[from] io::Error),
    #[error(transparent)]
    Panicked(#[from] tokio::task::JoinError),
}

/// The chunks of a file.
pub type Chunks = mpsc::Receiver<io::Result<Bytes>>;

/// Reads a file in chunks on a blocking thread, with backpressure.
pub fn read_chunks(file: Box<dyn DiskFile>, offset: u64) -> Chunks {
    read_encoded(file, offset, |chunk| Ok(chunk.into()))
}

type Encode = fn(Vec<u8>) -> io::Result<Bytes>;

/// Like [`read_chunks`], with each chunk encoded.
pub(crate) fn read_encoded(file: Box<dyn DiskFile>, offset: u64, encode: Encode) -> Chunks {
    let (sender, chunks) = mpsc::channel(CHUNKS_AHEAD);
    tokio::task::spawn_blocking(move || send(&*file, offset, encode, &sender));
    chunks
}

fn send(
    file: &dyn DiskFile,
    mut offset: u64,
    encode: Encode,
    to: &mpsc::Sender<io::Result<Bytes>>,
) {
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        let count = match file.read_at(&mut chunk, offset) {
            Ok(count) => count,
            Err(error) => {
                // The receiver may be gone.
                drop(to.blocking_send(Err(error)));
                return;
            }
        };
        chunk.truncate(count);
        offset += u64::try_from(count).unwrap_or(u64::MAX);
        if count == 0 || to.blocking_send(encode(chunk)).is_err() {
            return;
        }
    }
}

/// Writes a stream to `file`, replacing any content, and syncs it. `expected` is the SHA-256 and
/// length to verify, if known.
pub async fn write_chunks<E: Into<BoxError>>(
    disk: Arc<dyn Disk>,
    file: PathBuf,
    mut incoming: impl Stream<Item = Result<Bytes, E>> + Unpin,
    expected: Option<(String, u64)>,
) -> Result<(), TransferError> {
    let (chunks, written) = mpsc::channel(CHUNKS_AHEAD);
    let writer = tokio::task::spawn_blocking(move || write(&*disk, &file, written, expected));
    let mut ended = Ok(());
    loop {
        match tokio::time::timeout(STALL, incoming.next()).await {
            Ok(Some(Ok(chunk))) => {
                if chunks.send(chunk).await.is_err() {
                    break;
                }
            }
            Ok(None) => break,
            Ok(Some(Err(reason))) => {
                ended = Err(TransferError::Interrupted(reason.into()));
                break;
            }
            Err(_elapsed) => {
                ended = Err(TransferError::Stalled);
                break;
            }
        }
    }
    drop(chunks);
    let written = writer.await?;
    // A stream error is more informative than the truncation that it caused.
    ended?;
    written
}

/// Writes the chunks, then verifies and syncs the file.
fn write(
    disk: &dyn Disk,
    file: &Path,
    mut chunks: mpsc::Receiver<Bytes>,
    expected: Option<(String, u64)>,
) -> Result<(), TransferError> {
    let file = disk.open(file, Open::Create)?;
    file.set_len(0)?;
    let longest = expected.as_ref().map_or(u64::MAX, |(_, bytes)| *bytes);
    let (mut hash, mut offset) = (Sha256::new(), 0_u64);
    while let Some(chunk) = chunks.blocking_recv() {
        let end = offset.saturating_add(u64::try_from(chunk.len()).unwrap_or(u64::MAX));
        if end > longest {
            return Err(TransferError::TooLong { expected: longest });
        }
        if expected.is_some() {
            hash.update(&chunk);
        }
        file.write_at(&chunk, offset)?;
        if end / SYNC_BYTES > offset / SYNC_BYTES {
            file.sync()?;
        }
        offset = end;
    }
    if let Some((sha256, bytes)) = expected {
        if offset < bytes {
            return Err(TransferError::Truncated { received: offset, expected: bytes });
        }
        if hex(&hash.finalize()) != sha256 {
            return Err(TransferError::DigestMismatch);
        }
    }
    Ok(file.sync()?)
}

/// SHA-256 of a file, hexadecimal.
pub(crate) fn digest(file: &dyn DiskFile) -> io::Result<String> {
    let (mut hash, mut offset) = (Sha256::new(), 0);
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let count = file.read_at(&mut chunk, offset)?;
        if count == 0 {
            return Ok(hex(&hash.finalize()));
        }
        hash.update(&chunk[..count]);
        offset += u64::try_from(count).map_err(io::Error::other)?;
    }
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;

    #[tokio::test]
    async fn a_truncated_oversized_or_altered_file_is_refused() {
        let content = vec![7_u8; 3 * CHUNK_BYTES + 5];
        let sum = hex(&Sha256::digest(&content));
        for (sent, right) in [
            (content.clone(), true),
            (content[..content.len() - 1].to_vec(), false),
            ([content.clone(), vec![7]].concat(), false),
            ([&content[1..], &[8]].concat(), false),
        ] {
            let chunks: Vec<_> = sent
                .chunks(CHUNK_BYTES)
                .map(|chunk| Ok::<_, io::Error>(Bytes::copy_from_slice(chunk)))
                .collect();
            let desired = Some((sum.clone(), content.len() as u64));
            let disk = Arc::new(SimDisk::new());
            let incoming = futures::stream::iter(chunks);
            let written = write_chunks(disk, "/image.part".into(), incoming, desired).await;
            assert_eq!(written.is_ok(), right);
        }
    }
}
