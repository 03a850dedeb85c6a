//! Finds HTTP/2 frame headers in a byte stream without buffering payloads (RFC 9113, section 4.1).

/// Length of a frame header.
const HEAD: usize = 9;

/// A frame header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Frame {
    /// DATA is 0, HEADERS 1, RST_STREAM 3, PING 6.
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
    /// Payload length.
    pub(super) length: usize,
}

/// Tracks the position within a stream of frames.
#[derive(Debug, Default)]
pub(super) struct Walker {
    head: [u8; HEAD],
    /// Bytes of the current frame header seen so far.
    seen: usize,
    /// Payload bytes of the current frame that are still to come.
    left: usize,
}

impl Walker {
    /// Advances over `bytes` and calls `on_frame` for each completed frame header.
    pub(super) fn walk(&mut self, mut bytes: &[u8], mut on_frame: impl FnMut(Frame)) {
        loop {
            let passed = self.left.min(bytes.len());
            self.left -= passed;
            bytes = &bytes[passed..];
            if bytes.is_empty() {
                return;
            }
            let taken = (HEAD - self.seen).min(bytes.len());
            self.head[self.seen..self.seen + taken].copy_from_slice(&bytes[..taken]);
            self.seen += taken;
            bytes = &bytes[taken..];
            if self.seen < HEAD {
                return;
            }
            let [a, b, c, kind, flags, stream @ ..] = self.head;
            self.left = usize::from(a) << 16 | usize::from(b) << 8 | usize::from(c);
            self.seen = 0;
            let stream = u32::from_be_bytes(stream) & 0x7fff_ffff;
            on_frame(Frame { kind, flags, stream, length: self.left });
        }
    }

    /// Whether a new frame may begin here.
    pub(super) const fn is_between_frames(&self) -> bool {
        self.seen == 0 && self.left == 0
    }
}

#[cfg(test)]
mod fuzz;
