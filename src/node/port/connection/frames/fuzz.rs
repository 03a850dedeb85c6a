//! The fuzz target `http2`. The input is what a client sends after the preface; it goes through the
//! frame walker and the authority rewriter.

use fuzzer::Outcome;

use super::{Frame, HEAD, Walker};
use crate::authority;

#[test]
fn http2_frames_are_followed_and_only_authorities_change() {
    fuzzer::run("http2", target);
}

fn target(input: &[u8]) -> Outcome {
    let expected = split(input);
    assert_eq!(walk([input]), expected);
    assert_eq!(walk(fuzzer::chunks(input)), expected);
    authority::fuzz::check(input)
}

/// Returns the frames, and whether the last one is complete.
fn walk<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Frame>, bool) {
    let (mut walker, mut frames) = (Walker::default(), Vec::new());
    for chunk in chunks {
        walker.walk(chunk, |frame| frames.push(frame));
    }
    (frames, walker.is_between_frames())
}

/// A reference implementation of [`walk`] that has all bytes at once.
fn split(bytes: &[u8]) -> (Vec<Frame>, bool) {
    let (mut frames, mut at) = (Vec::new(), 0);
    while let Some(head) = bytes.get(at..at + HEAD) {
        let stream = u32::from_be_bytes([head[5] & 0x7f, head[6], head[7], head[8]]);
        let length = usize::try_from(u32::from_be_bytes([0, head[0], head[1], head[2]])).unwrap();
        frames.push(Frame { kind: head[3], flags: head[4], stream, length });
        at += HEAD + length;
    }
    (frames, at == bytes.len())
}
