//! Splits large watch responses into fragments as their bytes arrive, so that a response is never in memory as a whole.
//!
//! etcd can fragment responses itself, but needs time quadratic in the number of events. Any run of complete fields of a protobuf
//! message is a valid message, so a fragment is such a run with its own gRPC header.

use std::{
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use http_body::Frame;
use tonic::{Status, body::Body};

/// A fragment ends with the field that reaches this size.
const FRAGMENT_BYTES: usize = 64 << 10;
/// A gRPC message starts with a compression flag and a big-endian length.
const HEADER_BYTES: usize = 5;
/// `fragment = true` in a `WatchResponse`.
const FRAGMENT_FIELD: [u8; 2] = [7 << 3, 1];
const VARINT_BYTES_MAX: usize = 10;

/// Applies the fragmentation to the body of a watch call.
pub(super) fn split(response: http::Response<Body>) -> http::Response<Body> {
    response.map(|body| Body::new(Fragmented { body, splitter: Splitter::default() }))
}

struct Fragmented {
    body: Body,
    splitter: Splitter,
}

impl http_body::Body for Fragmented {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        loop {
            if let Some(message) = self.splitter.next_message().transpose() {
                return Poll::Ready(Some(message.map(Frame::data)));
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => match frame.into_data() {
                    Ok(bytes) => self.splitter.input.extend_from_slice(&bytes),
                    Err(trailers) => return Poll::Ready(Some(Ok(trailers))),
                },
                other => return Poll::Ready(other),
            }
        }
    }
}

#[derive(Default)]
struct Splitter {
    input: BytesMut,
    /// The bytes of a large message that are in no fragment yet; zero between messages.
    remaining: usize,
    /// The length of the fields at the start of `input` that are known to be complete.
    scanned: usize,
}

impl Splitter {
    /// The next message with its gRPC header, or `None` if more input is needed.
    fn next_message(&mut self) -> Result<Option<Bytes>, Status> {
        if self.remaining == 0 {
            let Some(&[is_compressed, a, b, c, d]) = self.input.first_chunk::<HEADER_BYTES>()
            else {
                return Ok(None);
            };
            let length = u32::from_be_bytes([a, b, c, d]) as usize;
            if length <= FRAGMENT_BYTES {
                let is_complete = self.input.len() >= HEADER_BYTES + length;
                return Ok(is_complete.then(|| self.input.split_to(HEADER_BYTES + length).freeze()));
            }
            if is_compressed != 0 {
                return Err(malformed());
            }
            self.input.advance(HEADER_BYTES);
            self.remaining = length;
        }
        while self.scanned < FRAGMENT_BYTES.min(self.remaining) {
            let rest = &self.input[self.scanned..];
            let Some(length) = field_length(rest)? else { return Ok(None) };
            if length > self.remaining - self.scanned {
                return Err(malformed());
            }
            if length > rest.len() {
                return Ok(None);
            }
            self.scanned += length;
        }
        let fields = self.input.split_to(std::mem::take(&mut self.scanned));
        self.remaining -= fields.len();
        let flag: &[u8] = if self.remaining > 0 { &FRAGMENT_FIELD } else { &[] };
        let length = fields.len() + flag.len();
        let mut message = BytesMut::with_capacity(HEADER_BYTES + length);
        message.put_u8(0);
        message.put_u32(u32::try_from(length).ok().ok_or_else(malformed)?);
        message.put_slice(&fields);
        message.put_slice(flag);
        Ok(Some(message.freeze()))
    }
}

/// The length of the first protobuf field, including its tag; `None` if more input is needed to tell.
fn field_length(input: &[u8]) -> Result<Option<usize>, Status> {
    let Some((tag, tag_bytes)) = varint(input)? else { return Ok(None) };
    let rest = &input[tag_bytes..];
    let value_bytes = match tag & 7 {
        0 => varint(rest)?.map(|(_, bytes)| bytes),
        1 => Some(8),
        2 => varint(rest)?.map(|(length, bytes)| {
            usize::try_from(length).unwrap_or(usize::MAX).saturating_add(bytes)
        }),
        5 => Some(4),
        _ => return Err(malformed()),
    };
    Ok(value_bytes.map(|bytes| bytes.saturating_add(tag_bytes)))
}

/// The first varint and its length; `None` if it is incomplete.
fn varint(input: &[u8]) -> Result<Option<(u64, usize)>, Status> {
    let mut value = 0;
    for at in 0..VARINT_BYTES_MAX {
        let Some(&byte) = input.get(at) else { return Ok(None) };
        value |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            return Ok(Some((value, at + 1)));
        }
    }
    Err(malformed())
}

fn malformed() -> Status {
    Status::internal("the member sent a malformed watch response")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An `events` field with 128 bytes of content.
    fn event(fill: u8) -> Vec<u8> {
        [&[11 << 3 | 2, 0x80, 1][..], &[fill; 128]].concat()
    }

    fn framed(message: &[u8]) -> Vec<u8> {
        [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
    }

    fn messages(input: &[u8], chunk_bytes: usize) -> Result<Vec<Vec<u8>>, Status> {
        let (mut splitter, mut messages) = (Splitter::default(), Vec::new());
        for chunk in input.chunks(chunk_bytes) {
            splitter.input.extend_from_slice(chunk);
            while let Some(message) = splitter.next_message()? {
                assert_eq!(message, framed(&message[HEADER_BYTES..]));
                messages.push(message[HEADER_BYTES..].to_vec());
            }
            assert!(splitter.input.len() < FRAGMENT_BYTES + 200);
        }
        Ok(messages)
    }

    #[test]
    fn a_large_response_is_split_between_events_and_others_are_unchanged() {
        let large: Vec<u8> = (0..=255).cycle().take(1200).flat_map(event).collect();
        let input = [framed(&event(1)), framed(&large), framed(&[]), framed(&event(2))].concat();
        // 501 events are the first to reach 64 KiB.
        let mut expected: Vec<Vec<u8>> = large.chunks(501 * 131).map(<[u8]>::to_vec).collect();
        expected[..2].iter_mut().for_each(|fragment| fragment.extend(FRAGMENT_FIELD));
        expected.insert(0, event(1));
        expected.extend([Vec::new(), event(2)]);
        for chunk_bytes in [1, 7, 16 << 10, input.len()] {
            assert!(messages(&input, chunk_bytes).unwrap() == expected, "{chunk_bytes}");
        }
    }

    #[test]
    fn a_malformed_large_response_is_an_error() {
        let events = event(1).repeat(600);
        let mut compressed = framed(&events);
        compressed[0] = 1;
        let cut_short = framed(&events[..events.len() - 1]);
        for input in [compressed, cut_short, framed(&vec![0xff; 70_000]), framed(&vec![3; 70_000])]
        {
            assert!(messages(&input, 1000).is_err());
        }
    }
}
