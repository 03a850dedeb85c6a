//! Bounds the memory of the raft messages that arrive in POST requests. Anyone who can reach the peer
//! port can send those, on many connections at once. Streams need no budget, because this member
//! dials them, two per peer.

use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use prost::{
    Message,
    encoding::{DecodeContext, decode_key, skip_field},
};
use tokio::sync::{Semaphore, SemaphorePermit};
use wire::raftpb;

use crate::body::next_chunk;

/// The size of all messages that are being received. etcd 3.7 allows one snapshot message as much.
pub(crate) const POSTED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Fields per message. An empty entry takes two bytes on the wire, but dozens in memory.
const FIELDS_MAX: usize = 1 << 20;

/// The bytes that requests may still take.
#[derive(Debug)]
pub(crate) struct Budget(Semaphore);

/// The part of one request that has arrived. It counts against the budget until this is dropped.
#[derive(Debug)]
pub(crate) struct Buffer<'a> {
    budget: &'a Semaphore,
    taken: Option<SemaphorePermit<'a>>,
    pub(crate) bytes: BytesMut,
}

impl Budget {
    pub(crate) fn new() -> Self {
        Self(Semaphore::new(POSTED_BYTES_MAX))
    }

    pub(crate) fn buffer(&self) -> Buffer<'_> {
        Buffer { budget: &self.0, taken: None, bytes: BytesMut::new() }
    }
}

impl Buffer<'_> {
    /// Appends the next chunk of `body`, or returns false at its end. Fails if nothing arrives
    /// within `limit` or the budget is exhausted. Waiting for the budget could deadlock, and raft
    /// sends a refused message again.
    pub(crate) async fn fill(&mut self, body: &mut Body, limit: Duration) -> Result<bool, String> {
        let Some(chunk) = next_chunk(body, limit).await? else { return Ok(false) };
        let length = u32::try_from(chunk.len()).unwrap_or(u32::MAX);
        let more = self.budget.try_acquire_many(length).map_err(|_exhausted| {
            format!("the raft messages being received exceed {POSTED_BYTES_MAX} bytes")
        })?;
        match &mut self.taken {
            Some(taken) => taken.merge(more),
            None => self.taken = Some(more),
        }
        self.bytes.extend_from_slice(&chunk);
        Ok(true)
    }
}

/// Decodes a message, unless it has so many entries that it would take far more memory than its
/// encoding.
pub(crate) fn decode(encoded: Bytes) -> Result<raftpb::Message, String> {
    let mut rest: &[u8] = &encoded;
    for _ in 0..FIELDS_MAX {
        if rest.is_empty() {
            return raftpb::Message::decode(encoded).map_err(|error| error.to_string());
        }
        decode_key(&mut rest)
            .and_then(|(tag, kind)| skip_field(kind, tag, &mut rest, DecodeContext::default()))
            .map_err(|error| error.to_string())?;
    }
    Err(format!("the message has {FIELDS_MAX} fields or more"))
}
