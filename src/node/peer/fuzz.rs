//! The fuzz target `peer`: data from another member. The first byte selects the format of the rest:
//! a `message` stream (`m`), a `msgappv2` stream (`a`), either of them chunked (`M`, `A`), or a
//! probe's timestamp (`t`).

use base::MemberId;
use bytes::BytesMut;
use fuzzer::Outcome;

use crate::{
    chunked::{BodyFraming, Dechunker},
    codec::{
        Decoder, Encoder, Frame,
        appends::{AppendDecoder, AppendEncoder},
    },
    rfc3339,
};

const READER: MemberId = MemberId::new(1);
const WRITER: MemberId = MemberId::new(2);

#[test]
fn peer_streams_are_read_the_same_however_they_are_cut() {
    fuzzer::run("peer", target);
}

fn target(input: &[u8]) -> Outcome {
    match input {
        [kind @ (b'm' | b'a'), stream @ ..] => check_stream(*kind, stream),
        [kind @ (b'M' | b'A'), body @ ..] => {
            let (stream, outcome) = dechunk([body]);
            assert_eq!(dechunk(fuzzer::chunks(body)), (stream.clone(), outcome), "the cuts matter");
            let inner = check_stream(kind.to_ascii_lowercase(), &stream);
            if outcome == Outcome::Accepted { inner } else { outcome }
        }
        [b't', time @ ..] => check_time(&String::from_utf8_lossy(time)),
        _ => Outcome::Refused,
    }
}

/// Returns the content, and `Accepted` if the last chunk arrived.
fn dechunk<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> (BytesMut, Outcome) {
    let (mut framing, mut content) = (BodyFraming::Chunked(Dechunker::default()), BytesMut::new());
    let mut fed = chunks.into_iter().map(|chunk| framing.feed(chunk, &mut content));
    let outcome = Outcome::accepted_if(fed.find(|ended| *ended != Ok(false)) == Some(Ok(true)));
    (content, outcome)
}

fn check_stream(kind: u8, stream: &[u8]) -> Outcome {
    let whole = decode(kind, [stream]);
    assert_eq!(decode(kind, fuzzer::chunks(stream)), whole, "the cuts matter");
    let (frames, error) = whole;
    let mut encoder = match kind {
        b'a' => Encoder::Appends(AppendEncoder::new(WRITER, READER)),
        _ => Encoder::Messages,
    };
    let mut again = BytesMut::new();
    for frame in &frames {
        match frame {
            Frame::LinkHeartbeat => encoder.link_heartbeat(&mut again),
            Frame::Message(message) => encoder.encode(message, &mut again),
        }
    }
    let outcome = Outcome::accepted_if(error.is_none() && !frames.is_empty());
    assert_eq!(decode(kind, [&again[..]]), (frames, None), "written again, it is another stream");
    outcome
}

/// Returns the frames, and the error that ended them, if any.
fn decode<'a>(
    kind: u8,
    chunks: impl IntoIterator<Item = &'a [u8]>,
) -> (Vec<Frame>, Option<String>) {
    let mut decoder = match kind {
        b'a' => Decoder::Appends(AppendDecoder::new(READER, WRITER)),
        _ => Decoder::Messages,
    };
    let (mut buffer, mut frames) = (BytesMut::new(), Vec::new());
    for chunk in chunks {
        buffer.extend_from_slice(chunk);
        while let Some(decoded) = decoder.decode(&mut buffer).transpose() {
            match decoded {
                Ok(frame) => frames.push(frame),
                Err(error) => return (frames, Some(error.to_string())),
            }
        }
    }
    (frames, None)
}

fn check_time(text: &str) -> Outcome {
    let Some(time) = rfc3339::parse(text) else { return Outcome::Refused };
    let written = rfc3339::format(time);
    assert_eq!(rfc3339::parse(&written), Some(time));
    assert_eq!(humantime::parse_rfc3339(&written), Ok(time));
    Outcome::Accepted
}
