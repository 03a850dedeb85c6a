//! Compresses each chunk of a transfer on its own, so that the transfer can resume after any chunk.

use std::{io, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt as _, stream};
use tokio::time::{Instant, sleep};
use wire::agentpb::ImageChunk;

use crate::error::BoxError;

/// A transfer is no longer resumed after this long without a chunk.
const RESUME_MAX: Duration = Duration::from_secs(25);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Limits the memory that a damaged chunk can claim.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// # Errors
/// There is not enough memory.
pub fn compress_chunk(content: &[u8]) -> io::Result<Bytes> {
    zstd::bulk::compress(content, 1).map(Bytes::from)
}

/// # Errors
/// The chunk is damaged or too large.
pub fn decompress_chunk(content: &[u8]) -> io::Result<Bytes> {
    zstd::bulk::decompress(content, CHUNK_BYTES_MAX).map(Bytes::from)
}

/// A request with an offset always gets compressed chunks.
pub(crate) fn image_content(ImageChunk { content, .. }: ImageChunk) -> Result<Bytes, BoxError> {
    Ok(decompress_chunk(&content)?)
}

/// The content of a remote file. `open` requests it from an offset, and is called again after an
/// interruption. `first` is the result of its first call, if the caller has made that.
pub fn resuming<C, S, F>(
    first: Option<S>,
    open: impl Fn(u64) -> F,
    decode: fn(C) -> Result<Bytes, BoxError>,
) -> impl Stream<Item = Result<Bytes, BoxError>>
where
    S: Stream<Item = Result<C, BoxError>> + Unpin,
    F: Future<Output = Result<S, BoxError>>,
{
    stream::try_unfold((open, first, 0_u64), move |(open, mut chunks, offset)| async move {
        let started = Instant::now();
        loop {
            let opened = match chunks.take() {
                Some(chunks) => Ok(chunks),
                None => open(offset).await,
            };
            let next = match opened {
                Ok(mut rest) => rest.next().await.transpose().map(|it| it.zip(Some(rest))),
                Err(error) => Err(error),
            };
            let (content, rest) = match next {
                Ok(None) => return Ok(None),
                Ok(Some((chunk, rest))) => (decode(chunk)?, rest),
                Err(error) if started.elapsed() >= RESUME_MAX => return Err(error),
                Err(_) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            let offset = offset + content.len() as u64;
            return Ok(Some((content, (open, Some(rest), offset))));
        }
    })
}

#[cfg(test)]
mod tests {
    use futures::TryStreamExt as _;

    use super::*;

    /// Downloads from a sender whose connection fails after each byte.
    async fn download() -> Result<Vec<Bytes>, BoxError> {
        let open = |offset| async move {
            let byte = [u8::try_from(offset)?];
            let content = compress_chunk(&byte)?;
            let chunks = [Ok(ImageChunk { content, is_compressed: true }), Err("reset".into())];
            Ok(stream::iter(chunks).take(if offset < 2 { 2 } else { 1 }))
        };
        resuming(None, open, image_content).try_collect().await
    }

    #[tokio::test]
    async fn a_download_resumes_at_its_offset() {
        assert_eq!(download().await.unwrap().concat(), [0, 1, 2]);
    }

    #[test]
    fn an_oversized_chunk_is_refused() {
        decompress_chunk(&compress_chunk(&vec![0; CHUNK_BYTES_MAX + 1]).unwrap()).unwrap_err();
    }
}
