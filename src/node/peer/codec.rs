//! The two framings of raft messages on streams. `message` sends each message with a length prefix.
//! `msgappv2` ([`appends`]) sends append messages without the fields that both ends can derive from
//! the previous one.

pub(crate) mod appends;

use base::limits::PEER_MESSAGE_BYTES_MAX;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;
use wire::raftpb;

use self::appends::{AppendDecoder, AppendEncoder};

/// Bytes of a length field.
pub(crate) const LENGTH_BYTES: usize = 8;
/// Larger messages share the read buffer, which they fill.
const COPIED_BYTES_MAX: usize = 16 * 1024;

/// One of the two streams between a pair of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// `msgappv2`.
    Appends,
    /// `message`.
    Messages,
}

impl StreamKind {
    /// Returns the stream's segment in the URL path.
    pub(crate) const fn segment(self) -> &'static str {
        match self {
            Self::Appends => "msgapp",
            Self::Messages => "message",
        }
    }
}

/// Invalid input on a stream. The connection cannot be used afterwards.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error("a frame of {bytes} bytes is over the limit of {PEER_MESSAGE_BYTES_MAX}")]
    TooLong { bytes: u64 },
    #[error("{count} entries in one message are too many")]
    TooManyEntries { count: u64 },
    #[error("frame type {found} is unknown")]
    UnknownType { found: u8 },
    #[error("a frame holds no valid message")]
    Malformed(#[source] prost::DecodeError),
}

/// A decoded frame.
#[derive(Debug, PartialEq)]
#[expect(clippy::large_enum_variant, reason = "handed on at once, one at a time")]
pub(crate) enum Frame {
    /// A keepalive, which is not passed to raft.
    LinkHeartbeat,
    /// A message for raft.
    Message(raftpb::Message),
}

/// Appends frames to a buffer. Each connection needs its own, because `msgappv2` is stateful.
#[derive(Debug)]
pub(crate) enum Encoder {
    Appends(AppendEncoder),
    Messages,
}

impl Encoder {
    pub(crate) fn encode(&mut self, message: &raftpb::Message, out: &mut BytesMut) {
        match self {
            Self::Appends(encoder) => encoder.encode(message, out),
            Self::Messages => put_framed(message, out),
        }
    }

    pub(crate) fn link_heartbeat(&self, out: &mut BytesMut) {
        match self {
            Self::Appends(_) => out.put_u8(appends::LINK_HEARTBEAT),
            Self::Messages => put_framed(&link_heartbeat_message(), out),
        }
    }
}

/// Removes frames from the front of a buffer. Each connection needs its own.
#[derive(Debug)]
pub(crate) enum Decoder {
    Appends(AppendDecoder),
    Messages,
}

impl Decoder {
    /// Returns the next frame, or `None` if more bytes are needed.
    pub(crate) fn decode(&mut self, from: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
        let message = match self {
            Self::Appends(decoder) => return decoder.decode(from),
            Self::Messages => take_framed::<raftpb::Message>(from)?,
        };
        Ok(message.map(|message| match is_link_heartbeat(&message) {
            true => Frame::LinkHeartbeat,
            false => Frame::Message(message),
        }))
    }
}

/// Writes a message with its length prefix.
pub(crate) fn put_framed(message: &impl Message, out: &mut BytesMut) {
    let start = out.len();
    out.put_u64(0);
    message.encode(out).expect("a BytesMut grows as needed");
    let end = out.len();
    let length = wide(end - start - LENGTH_BYTES);
    out[start..start + LENGTH_BYTES].copy_from_slice(&length.to_be_bytes());
}

/// Removes a length-prefixed message from `from`, or returns `None` if it is incomplete.
pub(crate) fn take_framed<M: Message + Default>(
    from: &mut BytesMut,
) -> Result<Option<M>, FrameError> {
    let Some(frame) = take_length_prefixed(from)? else { return Ok(None) };
    // Decoding from a slice copies the payloads. Otherwise a forwarded proposal would keep the
    // heartbeats around it in memory for as long as it is in the log.
    let message =
        if frame.len() < COPIED_BYTES_MAX { M::decode(&frame[..]) } else { M::decode(frame) };
    message.map(Some).map_err(FrameError::Malformed)
}

/// Like [`take_framed`], without decoding the message.
pub(crate) fn take_length_prefixed(from: &mut BytesMut) -> Result<Option<Bytes>, FrameError> {
    let Some(bytes) = peek_u64(from, 0) else { return Ok(None) };
    let length = checked_length(bytes)?;
    if from.len() - LENGTH_BYTES < length {
        return Ok(None);
    }
    from.advance(LENGTH_BYTES);
    Ok(Some(from.split_to(length).freeze()))
}

pub(crate) fn checked_length(bytes: u64) -> Result<usize, FrameError> {
    usize::try_from(bytes)
        .ok()
        .filter(|_| bytes <= PEER_MESSAGE_BYTES_MAX)
        .ok_or(FrameError::TooLong { bytes })
}

/// Converts a length or count to its 64-bit wire type.
pub(crate) fn wide(length: usize) -> u64 {
    u64::try_from(length).expect("a usize fits in 64 bits")
}

fn peek_u64(from: &[u8], at: usize) -> Option<u64> {
    let field = from.get(at..at + LENGTH_BYTES)?;
    Some(u64::from_be_bytes(field.try_into().expect("eight bytes were taken")))
}

/// The keepalive of the `message` stream: a heartbeat whose sender and receiver are 0.
fn link_heartbeat_message() -> raftpb::Message {
    raftpb::Message {
        r#type: i32::from(raftpb::MessageType::MsgHeartbeat),
        ..raftpb::Message::default()
    }
}

/// Recognises a keepalive. It must never reach raft, which would take it for a leader's heartbeat.
pub(crate) fn is_link_heartbeat(message: &raftpb::Message) -> bool {
    message.r#type == i32::from(raftpb::MessageType::MsgHeartbeat)
        && message.from == 0
        && message.to == 0
}

#[cfg(test)]
mod tests;
