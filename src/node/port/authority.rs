//! Wraps a connection so that the HTTP/2 server accepts the requests of etcdctl 3.4.
//!
//! Its maintenance commands dial `passthrough:///http://host:port`, and grpc-go sends everything
//! after the slashes as `:authority`. Go's server ignores that header, but h2 resets the stream.
//! See docs/internals/decisions/0003.
//!
//! [`AuthorityRewriter`] does the rewriting and this module does the I/O. If the first request is
//! valid, all later reads go straight to the connection.

mod frame;
#[cfg(test)]
pub(super) mod fuzz;
mod hpack;
mod rewriter;
#[cfg(test)]
mod tests;

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::rewriter::AuthorityRewriter;

/// Read size while the stream is being inspected.
const CHUNK_BYTES: usize = 8 * 1024;

/// A connection on which malformed `:authority` headers are rewritten.
#[derive(Debug)]
pub(super) struct RewrittenAuthority<S> {
    connection: S,
    /// `None` once the rest of the stream passes unchanged.
    rewriting: Option<Box<Rewriting>>,
}

/// The rewriter and its buffers.
#[derive(Debug)]
struct Rewriting {
    rewriter: AuthorityRewriter,
    /// Read and not yet pushed into the rewriter: `chunk[unread_from..unread_to]`.
    chunk: Vec<u8>,
    unread_from: usize,
    unread_to: usize,
    /// Output of the rewriter that has not been read yet: `onward[onward_from..]`.
    onward: Vec<u8>,
    onward_from: usize,
}

impl<S> RewrittenAuthority<S> {
    pub(super) fn new(connection: S) -> Self {
        let rewriting = Rewriting {
            rewriter: AuthorityRewriter::new(),
            chunk: vec![0; CHUNK_BYTES],
            unread_from: 0,
            unread_to: 0,
            onward: Vec::new(),
            onward_from: 0,
        };
        Self { connection, rewriting: Some(Box::new(rewriting)) }
    }
}

impl Rewriting {
    /// Fills `onward` from buffered input. Returns whether any output is available.
    fn rewrite(&mut self) -> bool {
        if self.onward_from == self.onward.len() {
            self.onward.clear();
            self.onward_from = 0;
        }
        while self.onward.is_empty() && self.unread_from < self.unread_to {
            let unread = &self.chunk[self.unread_from..self.unread_to];
            self.unread_from += self.rewriter.push(unread, &mut self.onward);
        }
        !self.onward.is_empty()
    }

    fn hand_on(&mut self, buffer: &mut ReadBuf<'_>) {
        let waiting = &self.onward[self.onward_from..];
        let taken = waiting.len().min(buffer.remaining());
        buffer.put_slice(&waiting[..taken]);
        self.onward_from += taken;
    }

    fn poll_chunk<S: AsyncRead + Unpin>(
        &mut self,
        connection: &mut S,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let mut chunk = ReadBuf::new(&mut self.chunk);
        ready!(Pin::new(connection).poll_read(context, &mut chunk))?;
        (self.unread_from, self.unread_to) = (0, chunk.filled().len());
        if self.unread_to == 0 {
            self.rewriter.end(&mut self.onward);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RewrittenAuthority<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while let Some(rewriting) = &mut this.rewriting {
            if rewriting.rewrite() {
                rewriting.hand_on(buffer);
                return Poll::Ready(Ok(()));
            }
            if rewriting.rewriter.is_through() {
                this.rewriting = None;
            } else {
                ready!(rewriting.poll_chunk(&mut this.connection, context))?;
            }
        }
        Pin::new(&mut this.connection).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RewrittenAuthority<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().connection).poll_write(context, buffer)
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().connection).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().connection).poll_shutdown(context)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().connection).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}
