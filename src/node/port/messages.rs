//! Counts the gRPC messages in a body without buffering them, for metrics and limits.

/// Length of a message's prefix: the compression flag and the message length.
const PREFIX_BYTES: usize = 5;

/// Tracks message boundaries across the chunks of a body.
#[derive(Debug, Default)]
pub struct Messages {
    prefix: [u8; PREFIX_BYTES],
    /// Bytes of the current prefix seen so far.
    held: usize,
    /// Bytes of the current message that are still to come.
    left: usize,
}

impl Messages {
    /// Consumes a chunk. Returns the number of messages that start in it, and its bytes excluding
    /// prefixes.
    pub fn take(&mut self, mut chunk: &[u8]) -> (u64, u64) {
        let (mut messages, mut bytes) = (0, 0);
        while !chunk.is_empty() {
            if self.left > 0 {
                let now = self.left.min(chunk.len());
                self.left -= now;
                bytes += u64::try_from(now).unwrap_or(0);
                chunk = &chunk[now..];
                continue;
            }
            let (now, rest) = chunk.split_at((PREFIX_BYTES - self.held).min(chunk.len()));
            self.prefix[self.held..self.held + now.len()].copy_from_slice(now);
            self.held += now.len();
            chunk = rest;
            if self.held == PREFIX_BYTES {
                let [_, length @ ..] = self.prefix;
                self.left = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
                self.held = 0;
                messages += 1;
            }
        }
        (messages, bytes)
    }

    /// Whether every started message is complete.
    pub const fn is_between(&self) -> bool {
        self.held == 0 && self.left == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_found_however_the_body_is_cut() {
        let body = [&[0, 0, 0, 0, 3, 1, 2, 3][..], &[0, 0, 0, 0, 0], &[1, 0, 0, 0, 1, 9]].concat();
        for size in 1..=body.len() {
            let mut messages = Messages::default();
            let mut sum = (0, 0);
            for chunk in body.chunks(size) {
                let (count, bytes) = messages.take(chunk);
                sum = (sum.0 + count, sum.1 + bytes);
            }
            assert_eq!(sum, (3, 4), "in pieces of {size}");
            assert!(messages.is_between());
        }
    }
}
