//! Streams a file between agents in chunks, and verifies its length and digest on arrival. Only a
//! few chunks are in memory at a time.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use base::{ErrorChain, hex};
use bolt::checksum::Sha256;
use bytes::Bytes;
use disk::{Disk, DiskFile, Open};
use futures::{Stream, StreamExt as _};
use tokio::sync::mpsc;

use crate::{
    error::BoxError,
    spawn::{blocking, spawn},
};

const CHUNK_BYTES: usize = 512 * 1024;
/// Number of chunks buffered between the disk and the network.
const CHUNKS_AHEAD: usize = 4;
/// The file is synced after every this many bytes, because one large sync would stall the WAL of a
/// member on the same disk.
const SYNC_BYTES: u64 = 32 << 20;
/// A transfer between the hosts is abandoned after this long without a chunk.
pub const STALL_MAX: Duration = Duration::from_secs(30);

/// Why a file was not received intact. The partial file is useless.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The sender or the connection failed.
    #[error("{}", ErrorChain(&**.0))]
    Interrupted(BoxError),
    #[error("no data received for {0:?}")]
    Stalled(Duration),
    #[error("received more than the expected {expected} bytes")]
    TooLong { expected: u64 },
    #[error("received only {received} of {expected} bytes")]
    Truncated { received: u64, expected: u64 },
    #[error("the SHA-256 checksum does not match")]
    DigestMismatch,
    #[error(transparent)]
    Write(#[from] io::Error),
}

/// The chunks of a file.
pub type Chunks = mpsc::Receiver<io::Result<Bytes>>;

/// Reads a file in chunks on a blocking thread, with backpressure.
pub fn read_chunks(file: Box<dyn DiskFile>, offset: u64) -> Chunks {
    read_encoded(file, offset, |chunk| Ok(chunk.into()))
}

type Encode = fn(Vec<u8>) -> io::Result<Bytes>;

/// Like [`read_chunks`], with each chunk encoded.
pub(crate) fn read_encoded(file: Box<dyn DiskFile>, mut offset: u64, encode: Encode) -> Chunks {
    let ((sender, chunks), file) = (mpsc::channel(CHUNKS_AHEAD), Arc::<dyn DiskFile>::from(file));
    spawn(async move {
        loop {
            let file = file.clone();
            let read = blocking(move || read_chunk(&*file, offset, encode)).await.flatten();
            let Some(chunk) = read.transpose() else { return };
            let has_failed = chunk.is_err();
            offset += chunk.as_ref().map_or(0, |(count, _)| *count);
            if sender.send(chunk.map(|(_, encoded)| encoded)).await.is_err() || has_failed {
                return;
            }
        }
    });
    chunks
}

/// The length and the encoded content of the chunk at `offset`; `None` at the end of the file.
fn read_chunk(
    file: &dyn DiskFile,
    offset: u64,
    encode: Encode,
) -> io::Result<Option<(u64, Bytes)>> {
    let mut chunk = vec![0; CHUNK_BYTES];
    let count = file.read_at(&mut chunk, offset)?;
    chunk.truncate(count);
    (count > 0).then(|| Ok((count as u64, encode(chunk)?))).transpose()
}

/// Writes a stream to `file`, replacing any content, and syncs it. `expected` is the SHA-256 and
/// length to verify, if known.
pub async fn write_chunks<E: Into<BoxError>>(
    disk: Arc<dyn Disk>,
    file: PathBuf,
    mut incoming: impl Stream<Item = Result<Bytes, E>> + Unpin,
    expected: Option<(String, u64)>,
    stall: Duration,
) -> Result<(), TransferError> {
    let (chunks, mut queue) = mpsc::channel(CHUNKS_AHEAD);
    let receive = async move {
        loop {
            let chunk = match tokio::time::timeout(stall, incoming.next()).await {
                Ok(Some(Ok(chunk))) => chunk,
                Ok(Some(Err(reason))) => return Err(TransferError::Interrupted(reason.into())),
                Ok(None) => return Ok(()),
                Err(_elapsed) => return Err(TransferError::Stalled(stall)),
            };
            if chunks.send(chunk).await.is_err() {
                return Ok(());
            }
        }
    };
    let write = async move {
        let file = blocking(move || {
            disk.open(&file, Open::Create).and_then(|it| it.set_len(0).map(|()| it))
        })
        .await??;
        let mut writer = Box::new(Writer { file, expected, hash: Sha256::default(), offset: 0 });
        let mut batch = Vec::new();
        while queue.recv_many(&mut batch, CHUNKS_AHEAD).await > 0 {
            let batch = std::mem::take(&mut batch);
            writer =
                blocking(move || batch.iter().try_for_each(|it| writer.write(it)).map(|()| writer))
                    .await??;
        }
        blocking(move || writer.finish()).await?
    };
    let (received, written) = tokio::join!(receive, write);
    // A stream error is more informative than the truncation that it caused.
    received.and(written)
}

struct Writer {
    file: Box<dyn DiskFile>,
    expected: Option<(String, u64)>,
    hash: Sha256,
    offset: u64,
}

impl Writer {
    fn write(&mut self, chunk: &[u8]) -> Result<(), TransferError> {
        let end = self.offset.saturating_add(chunk.len() as u64);
        match self.expected {
            Some((_, expected)) if end > expected => {
                return Err(TransferError::TooLong { expected });
            }
            Some(_) => self.hash.update(chunk),
            None => {}
        }
        self.file.write_at(chunk, self.offset)?;
        if end / SYNC_BYTES > self.offset / SYNC_BYTES {
            self.file.sync()?;
        }
        self.offset = end;
        Ok(())
    }

    /// Verifies and syncs the file.
    fn finish(self) -> Result<(), TransferError> {
        if let Some((sha256, bytes)) = self.expected {
            if self.offset < bytes {
                return Err(TransferError::Truncated { received: self.offset, expected: bytes });
            }
            if hex(&self.hash.digest()) != sha256 {
                return Err(TransferError::DigestMismatch);
            }
        }
        Ok(self.file.sync()?)
    }
}

/// SHA-256 of a file, hexadecimal.
pub(crate) fn digest(file: &dyn DiskFile) -> io::Result<String> {
    Ok(hex(&Sha256::of(file, file.len()?, drop)?.digest()))
}

#[cfg(test)]
mod tests {
    use disk::sim::SimDisk;

    use super::*;

    #[tokio::test]
    async fn a_truncated_oversized_or_altered_file_is_refused() {
        let content = vec![7_u8; 3 * CHUNK_BYTES + 5];
        let sum = hex(&<sha2::Sha256 as sha2::Digest>::digest(&content));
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
            let written =
                write_chunks(disk, "/image.part".into(), incoming, desired, STALL_MAX).await;
            assert_eq!(written.is_ok(), right);
        }
    }
}
