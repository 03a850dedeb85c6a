//! Walks over HTTP/2 frames without keeping them: RFC 9113, section 4.1.

/// Length of a frame's head.
const HEAD: usize = 9;

/// A frame's head.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Frame {
    /// DATA is 0, HEADERS 1, RST_STREAM 3, PING 6.
    pub(super) kind: u8,
    pub(super) flags: u8,
    pub(super) stream: u32,
    /// Of its payload.
    pub(super) length: usize,
}

/// Where in the frames a stream of bytes is.
#[derive(Debug, Default)]
pub(super) struct Walker {
    head: [u8; HEAD],
    /// So much of the head was seen.
    seen: usize,
    /// So much of the frame's payload is to come.
    left: usize,
}

impl Walker {
    /// Goes on over `bytes`, and tells of each frame when its head is complete.
    pub(super) fn walk(&mut self, mut bytes: &[u8], mut tell: impl FnMut(Frame)) {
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
            tell(Frame { kind, flags, stream, length: self.left });
        }
    }

    /// Whether a new frame may begin here.
    pub(super) const fn is_between_frames(&self) -> bool {
        self.seen == 0 && self.left == 0
    }
}

#[cfg(test)]
mod fuzz;
