//! The part of the fuzz target `http2` that checks HPACK and the rewriter, against another HPACK decoder.

use fuzzer::Outcome;
use http::uri::Authority;

use super::{
    frame::{Block, CONTINUATION, FrameHead, HEAD_BYTES, HEADERS},
    hpack::Decoder,
    rewriter::{AuthorityRewriter, PREFACE},
};

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// A unit of input as the server sees it.
#[derive(Debug, PartialEq)]
enum Item {
    /// A header block, which may span several frames.
    Headers {
        /// The frame without its fields: stream, priority and end-of-stream flag.
        empty_frame: Vec<u8>,
        fields: Fields,
    },
    /// Any other frame.
    Other(FrameHead, Vec<u8>),
}

/// Checks how the bytes after a client's preface are rewritten.
pub(crate) fn check(frames: &[u8]) -> Outcome {
    let sent = [PREFACE, frames].concat();
    let onward = rewritten([&sent[..]]);
    assert_eq!(rewritten(fuzzer::chunks(&sent)), onward, "the cuts matter");
    if !frames.starts_with(PREFACE) {
        assert_eq!(rewritten(fuzzer::chunks(frames)), frames, "non-HTTP/2 input was changed");
    }

    let (mut ours, mut theirs) = (Decoder::new(), loona_hpack::Decoder::new());
    let (mut expected, outcome) = read(frames, |block| {
        let fields = ours.decode(block).ok()?.into_iter();
        let fields: Fields = fields.map(|field| (field.name, field.value)).collect();
        // The other decoder rejects a block of only size updates, after applying them.
        assert_eq!(theirs.decode(block).unwrap_or_default(), fields);
        Some(fields)
    });
    let first = expected.iter_mut().find(|item| matches!(item, Item::Headers { .. }));
    if first.is_none_or(|first| authorities(first).all(|(_, value)| is_valid(value))) {
        assert_eq!(onward, sent, "nothing needed rewriting");
        return outcome;
    }

    let mut server = loona_hpack::Decoder::new();
    let mut blocks = 0..expected.iter().filter(|item| matches!(item, Item::Headers { .. })).count();
    // The other decoder may panic on the malformed blocks that follow.
    let decode = |block: &[u8]| blocks.next().map(|_| server.decode(block).unwrap());
    let (mut served, _) = read(&onward[PREFACE.len()..], decode);
    assert!(served.len() >= expected.len(), "frames were lost");
    for (expected, served) in expected.iter_mut().zip(&mut served) {
        for ((_, before), (_, after)) in authorities(expected).zip(authorities(served)) {
            assert!(is_valid(after));
            if !is_valid(before) {
                before.clone_from(after);
            }
        }
        assert_eq!(served, expected);
    }
    outcome
}

fn rewritten<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let (mut rewriter, mut onward) = (AuthorityRewriter::new(), Vec::new());
    for mut chunk in chunks {
        while !chunk.is_empty() {
            let taken = rewriter.push(chunk, &mut onward);
            assert!(taken > 0, "the rewriter stands still");
            chunk = &chunk[taken..];
        }
    }
    rewriter.end(&mut onward);
    onward
}

/// Parses items up to the first malformed one. The outcome is `Accepted` if there is none.
fn read(mut wire: &[u8], mut decode: impl FnMut(&[u8]) -> Option<Fields>) -> (Vec<Item>, Outcome) {
    let mut items = Vec::new();
    while !wire.is_empty() {
        let Some(item) = take_item(&mut wire, &mut decode) else {
            return (items, Outcome::Refused);
        };
        items.push(item);
    }
    (items, Outcome::Accepted)
}

fn take_item(wire: &mut &[u8], decode: impl FnOnce(&[u8]) -> Option<Fields>) -> Option<Item> {
    let (mut head, mut payload) = take_frame(wire)?;
    if head.kind != HEADERS {
        return Some(Item::Other(head, payload.to_vec()));
    }
    let mut block = Block::open(head, payload)?;
    while !head.ends_block() {
        (head, payload) = take_frame(wire)
            .filter(|(next, _)| next.kind == CONTINUATION && next.stream == block.stream)?;
        block.fragment.extend_from_slice(payload);
    }
    let mut empty_frame = Vec::new();
    block.write(&[], &mut empty_frame);
    Some(Item::Headers { empty_frame, fields: decode(&block.fragment)? })
}

fn take_frame<'a>(wire: &mut &'a [u8]) -> Option<(FrameHead, &'a [u8])> {
    let head = FrameHead::parse(wire.split_off(..HEAD_BYTES)?.try_into().ok()?);
    Some((head, wire.split_off(..head.length)?))
}

fn authorities(item: &mut Item) -> impl Iterator<Item = &mut (Vec<u8>, Vec<u8>)> {
    let fields = match item {
        Item::Headers { fields, .. } => fields.as_mut_slice(),
        Item::Other(..) => &mut [],
    };
    fields.iter_mut().filter(|(name, _)| name == b":authority")
}

fn is_valid(authority: &[u8]) -> bool {
    Authority::try_from(authority).is_ok()
}
