//! Rewrites malformed `:authority` headers in the bytes that a client sends. Does no I/O: the
//! wrapper in [`super`] pushes input and reads output.
//!
//! The first header block decides. If its authority is valid, or the connection is not HTTP/2,
//! everything passes unchanged. Otherwise that block and all later ones are decoded and re-encoded,
//! while other frames are streamed through.

use http::uri::Authority;

use super::{
    frame::{Block, CONTINUATION, FrameHead, HEAD_BYTES, HEADERS},
    hpack::{Decoder, Field},
};

/// The first bytes that every HTTP/2 client sends.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Maximum size of the frames of one header block, including frame headers and padding.
const BLOCK_BYTES_MAX: usize = 64 * 1024;
/// Replaces an authority from which no host can be extracted.
const NO_HOST: &[u8] = b"localhost";

/// One connection's state.
#[derive(Debug)]
pub(super) struct AuthorityRewriter {
    stage: Stage,
    /// Input that was consumed but not yet forwarded: the frames of the current block, or part of a
    /// frame header.
    held: Vec<u8>,
    /// The block whose frames are in `held`.
    block: Option<Block>,
    /// Set from the first malformed authority on. Every later block is then re-encoded.
    decoder: Option<Decoder>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// `matched` octets of the preface have arrived.
    Preface { matched: usize },
    /// Reading a frame header that starts at `held[at]`.
    Head { at: usize },
    /// Reading the payload of a HEADERS or CONTINUATION frame, which starts at `held[at]`.
    Body { at: usize, head: FrameHead },
    /// Forwarding the remaining payload of any other frame.
    Rest { left: usize },
    /// Forwarding everything unchanged.
    Through,
}

impl AuthorityRewriter {
    pub(super) fn new() -> Self {
        Self { stage: Stage::Preface { matched: 0 }, held: Vec::new(), block: None, decoder: None }
    }

    /// True once nothing more will be changed or held.
    pub(super) fn is_through(&self) -> bool {
        self.stage == Stage::Through
    }

    /// Consumes part of `input`, which must not be empty, and appends any output to `onward`.
    /// Returns the number of octets consumed: at least one, and at most one header block so that
    /// `onward` stays small.
    pub(super) fn push(&mut self, input: &[u8], onward: &mut Vec<u8>) -> usize {
        match self.stage {
            Stage::Preface { matched } => self.push_preface(matched, input, onward),
            Stage::Head { at } => {
                let taken = self.hold(input, at + HEAD_BYTES);
                if let Some(head) = self.held.get(at..).and_then(<[u8]>::first_chunk) {
                    self.push_head(at + HEAD_BYTES, FrameHead::parse(*head), onward);
                }
                taken
            }
            Stage::Body { at, head } => {
                let taken = self.hold(input, at + head.length);
                if self.held.len() == at + head.length {
                    self.push_body(at, head, onward);
                }
                taken
            }
            Stage::Rest { left } => {
                let taken = left.min(input.len());
                onward.extend_from_slice(&input[..taken]);
                self.stage = rest(left - taken);
                taken
            }
            Stage::Through => {
                onward.extend_from_slice(input);
                input.len()
            }
        }
    }

    /// Forwards all held input and stops rewriting. At end of input, this lets the server see where
    /// the stream broke off.
    pub(super) fn end(&mut self, onward: &mut Vec<u8>) {
        onward.append(&mut self.held);
        self.stage = Stage::Through;
    }

    fn push_preface(&mut self, matched: usize, input: &[u8], onward: &mut Vec<u8>) -> usize {
        let awaited = &PREFACE[matched..];
        let taken = awaited.len().min(input.len());
        onward.extend_from_slice(&input[..taken]);
        self.stage = if awaited[..taken] != input[..taken] {
            Stage::Through
        } else if taken < awaited.len() {
            Stage::Preface { matched: matched + taken }
        } else {
            Stage::Head { at: 0 }
        };
        taken
    }

    /// Holds input until `held` has grown to `target`.
    fn hold(&mut self, input: &[u8], target: usize) -> usize {
        let taken = (target - self.held.len()).min(input.len());
        self.held.extend_from_slice(&input[..taken]);
        taken
    }

    fn push_head(&mut self, at: usize, head: FrameHead, onward: &mut Vec<u8>) {
        let ours = match &self.block {
            None => head.kind == HEADERS,
            Some(block) => head.kind == CONTINUATION && head.stream == block.stream,
        };
        if ours && at + head.length <= BLOCK_BYTES_MAX {
            self.stage = Stage::Body { at, head };
            if head.length == 0 {
                self.push_body(at, head, onward);
            }
        } else if ours || self.block.is_some() {
            self.give_up(head.stream, onward);
        } else {
            onward.append(&mut self.held);
            self.stage = rest(head.length);
        }
    }

    fn push_body(&mut self, at: usize, head: FrameHead, onward: &mut Vec<u8>) {
        let payload = &self.held[at..];
        let block = match self.block.take() {
            None => Block::open(head, payload),
            Some(mut block) => {
                block.fragment.extend_from_slice(payload);
                Some(block)
            }
        };
        match block {
            None => self.give_up(head.stream, onward),
            Some(block) if head.ends_block() => self.end_block(&block, onward),
            Some(block) => {
                self.block = Some(block);
                self.stage = Stage::Head { at: self.held.len() };
            }
        }
    }

    fn end_block(&mut self, block: &Block, onward: &mut Vec<u8>) {
        let rewriting = self.decoder.is_some();
        let mut decoder = self.decoder.take().unwrap_or_else(Decoder::new);
        let Ok(mut fields) = decoder.decode(&block.fragment) else {
            self.decoder = rewriting.then_some(decoder);
            self.give_up(block.stream, onward);
            return;
        };
        let rewritten = rewrite(&mut fields);
        if !rewriting && !rewritten {
            self.end(onward);
            return;
        }
        self.held.clear();
        block.write(&fields, onward);
        self.decoder = Some(decoder);
        self.stage = Stage::Head { at: 0 };
    }

    /// Leaves undecodable input for the server to reject. If nothing has been rewritten, the
    /// original is forwarded. Otherwise the server's table differs from the client's and might give
    /// the original a meaning, so an invalid block is sent instead.
    fn give_up(&mut self, stream: [u8; 4], onward: &mut Vec<u8>) {
        if self.decoder.is_some() {
            self.held.clear();
            Block::write_refused(stream, onward);
        }
        self.end(onward);
    }
}

fn rest(left: usize) -> Stage {
    if left == 0 { Stage::Head { at: 0 } } else { Stage::Rest { left } }
}

/// Replaces malformed authorities; true if there were any.
fn rewrite(fields: &mut [Field]) -> bool {
    let mut rewritten = false;
    for field in fields.iter_mut().filter(|field| field.name == b":authority") {
        if Authority::try_from(field.value.as_slice()).is_err() {
            field.value = host_and_port(&field.value).unwrap_or_else(|| NO_HOST.to_vec());
            rewritten = true;
        }
    }
    rewritten
}

/// Extracts `host:port` from `http://host:port/path`.
fn host_and_port(value: &[u8]) -> Option<Vec<u8>> {
    let text = std::str::from_utf8(value).ok()?;
    let text = text.split_once("://").map_or(text, |(_, after)| after);
    let text = text.split(['/', '?', '#']).next()?;
    Authority::try_from(text).ok().map(|authority| authority.as_str().as_bytes().to_vec())
}
