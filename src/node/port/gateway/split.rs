//! Splits a request body into JSON values of bounded size, and yields each as soon as it is
//! complete.

use bytes::{Buf, BytesMut};
use futures::StreamExt;
use tokio_stream::Stream;

use super::scan::{Scanner, Step, SyntaxError};

/// Why the next value cannot be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum SplitError {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    /// The body ended within a value.
    #[error("unexpected EOF")]
    Unfinished,
    /// The value exceeds the given limit in bytes.
    #[error("grpc: received message larger than max (JSON of more than {0} bytes)")]
    TooLarge(usize),
    /// The connection failed.
    #[error("{0}")]
    Body(String),
}

/// A reader of consecutive JSON values.
#[derive(Debug)]
pub(super) struct Values<B> {
    body: B,
    read: BytesMut,
    bytes_max: usize,
}

impl<B, E> Values<B>
where
    B: Stream<Item = Result<bytes::Bytes, E>> + Unpin,
    E: std::fmt::Display,
{
    /// Creates a reader that accepts values of up to `bytes_max` bytes.
    pub(super) fn new(body: B, bytes_max: usize) -> Self {
        Self { body, read: BytesMut::new(), bytes_max }
    }

    /// Returns the next value's text, or `None` at the end of the body. Invalid UTF-8 is replaced,
    /// as in Go.
    ///
    /// # Errors
    /// See [`SplitError`]. The reader must not be used after an error.
    pub(super) async fn next(&mut self) -> Result<Option<String>, SplitError> {
        let mut scanner = Scanner::new();
        let mut at = 0;
        loop {
            while let Some(&byte) = self.read.get(at) {
                match scanner.push(byte)? {
                    Step::More => at += 1,
                    Step::With => return Ok(Some(self.take(at + 1))),
                    Step::Before => return Ok(Some(self.take(at))),
                }
                if !scanner.has_started() {
                    self.read.advance(at);
                    at = 0;
                }
                if at > self.bytes_max {
                    return Err(SplitError::TooLarge(self.bytes_max));
                }
            }
            match self.body.next().await {
                Some(Ok(part)) => self.read.extend_from_slice(&part),
                Some(Err(error)) => return Err(SplitError::Body(error.to_string())),
                None if scanner.is_whole_at_end() => return Ok(Some(self.take(at))),
                None if scanner.has_started() => return Err(SplitError::Unfinished),
                None => return Ok(None),
            }
        }
    }

    /// Reads and discards the rest of the body.
    pub(super) async fn discard(&mut self) {
        self.read = BytesMut::new();
        while let Some(Ok(_)) = self.body.next().await {}
    }

    fn take(&mut self, length: usize) -> String {
        String::from_utf8_lossy(&self.read.split_to(length)).trim().to_owned()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use super::*;

    fn values(
        parts: &[&'static str],
        bytes_max: usize,
    ) -> Values<impl Stream<Item = Result<bytes::Bytes, Infallible>> + Unpin> {
        let parts: Vec<_> = parts.iter().map(|part| Ok(bytes::Bytes::from(*part))).collect();
        Values::new(futures::stream::iter(parts), bytes_max)
    }

    #[tokio::test]
    async fn values_are_found_wherever_the_parts_end() {
        let mut values = values(&["  {\"a\":", "[1]} {", "}\n12", " \"x\"", " 3"], 100);
        let mut found = Vec::new();
        while let Some(value) = values.next().await.unwrap() {
            found.push(value);
        }
        assert_eq!(found, [r#"{"a":[1]}"#, "{}", "12", "\"x\"", "3"]);
    }

    #[tokio::test]
    async fn an_unfinished_value_and_one_that_is_too_large_are_refused() {
        let cut = values(&["{\"a\""], 100).next().await.unwrap_err();
        assert_eq!(cut.to_string(), "unexpected EOF");
        let large = values(&["{\"aaaaaaaaaaaaaaaa", "aaaa"], 10).next().await.unwrap_err();
        assert!(matches!(large, SplitError::TooLarge(10)), "{large}");
        assert!(values(&[" \n", " "], 100).next().await.unwrap().is_none());
    }
}
