//! Enforces timeouts and ping limits on the decrypted bytes of a connection, below the HTTP server.
//! A client must send its first bytes soon, finish every HTTP/2 frame that it starts, keep reading
//! its responses, and follow grpc-go's rules for [`pings`].

mod frames;
mod pings;
#[cfg(test)]
mod tests;

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    time::{Instant, Sleep, sleep},
};

use self::{
    frames::{Frame, Walker},
    pings::Pings,
};
use crate::unread::{Frames, Unread};

/// Time limit for the first bytes of a connection and, in HTTP/2, for the settings, each frame and
/// each header block.
const INCOMPLETE_TIMEOUT: Duration = Duration::from_secs(30);
/// The connection is closed if a write makes no progress for this long.
const STALL_MAX: Duration = Duration::from_secs(120);
/// The first bytes of every HTTP/2 connection.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const FLAG_END_HEADERS: u8 = 4;

/// A connection whose reads or writes fail once the client violates a limit.
#[derive(Debug)]
pub(super) struct Guarded<S> {
    connection: S,
    opening: Opening,
    /// Starts at the first wait for the rest of incomplete input.
    deadline: Option<Pin<Box<Sleep>>>,
    /// Runs while a write is blocked.
    stalled: Option<Pin<Box<Sleep>>>,
    has_written: bool,
    outgoing: Walker,
    pings: Pings,
    unread: Unread,
    /// The unwritten part of the GOAWAY frame that ends the connection.
    goaway: Option<Vec<u8>>,
}

/// The protocol of the connection, detected from its first bytes.
#[derive(Debug)]
enum Opening {
    /// The first `read` bytes match the HTTP/2 preface.
    Undecided {
        read: usize,
    },
    Http1,
    Http2 {
        frames: Walker,
        /// Another frame must follow: the initial settings, or the rest of a header block.
        is_continued: bool,
    },
}

impl<S> Guarded<S> {
    /// `ping_interval` is `--grpc-keepalive-min-time`. Incoming DATA frames are reported to
    /// `unread`.
    pub(super) fn new(connection: S, ping_interval: Duration, unread: Unread) -> Self {
        Self {
            connection,
            opening: Opening::Undecided { read: 0 },
            deadline: None,
            stalled: None,
            has_written: false,
            outgoing: Walker::default(),
            pings: Pings::new(ping_interval),
            unread,
            goaway: None,
        }
    }

    /// Tracks the frames in bytes that were just read. Returns true if the client has pinged too
    /// often.
    fn has_read(&mut self, mut bytes: &[u8]) -> bool {
        if let Opening::Undecided { read } = &mut self.opening {
            let rest = &PREFACE[*read..];
            let same = rest.iter().zip(bytes).take_while(|(one, other)| one == other).count();
            if same < rest.len().min(bytes.len()) {
                self.opening = Opening::Http1;
            } else if same < rest.len() {
                *read += same;
            } else {
                bytes = &bytes[same..];
                self.opening = Opening::Http2 { frames: Walker::default(), is_continued: true };
            }
        }
        let Opening::Http2 { frames, is_continued } = &mut self.opening else { return false };
        let (pings, deadline, now) = (&mut self.pings, &mut self.deadline, Instant::now());
        let mut requests = Frames::default();
        frames.walk(bytes, |frame| {
            pings.received(frame, now);
            if frame.kind == DATA {
                requests.add(frame.length);
            }
            if !*is_continued {
                *deadline = None;
            }
            *is_continued =
                matches!(frame.kind, HEADERS | CONTINUATION) && frame.flags & FLAG_END_HEADERS == 0;
        });
        if !*is_continued && frames.is_between_frames() {
            *deadline = None;
        }
        self.unread.arrived(requests);
        self.pings.are_too_many()
    }

    /// Whether the client has started input that it must finish. The HTTP/1 server has its own
    /// limits.
    fn is_incomplete(&self) -> bool {
        match &self.opening {
            Opening::Undecided { .. } => true,
            Opening::Http1 => false,
            Opening::Http2 { frames, is_continued } => *is_continued || !frames.is_between_frames(),
        }
    }

    fn on_written(&mut self, slices: &[io::IoSlice<'_>], mut count: usize) {
        self.stalled = None;
        self.has_written = true;
        if !matches!(self.opening, Opening::Http2 { .. }) {
            return;
        }
        let pings = &mut self.pings;
        for slice in slices {
            let part = &slice[..slice.len().min(count)];
            count -= part.len();
            self.outgoing.walk(part, |frame: Frame| pings.sent(frame));
        }
    }

    /// Fails a write that has been blocked for [`STALL_MAX`].
    fn limit_stall<T>(
        &mut self,
        context: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }
        let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(STALL_MAX)));
        ready!(stalled.as_mut().poll(context));
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "the client stopped reading")))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Guarded<S> {
    /// Writes as much of the GOAWAY frame as is possible without blocking, then fails the
    /// connection.
    fn poll_goaway(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let whole = self.outgoing.is_between_frames();
        while let Some(rest) = self.goaway.as_mut().filter(|rest| whole && !rest.is_empty()) {
            match Pin::new(&mut self.connection).poll_write(context, rest) {
                Poll::Ready(Ok(count)) if count > 0 => drop(rest.drain(..count)),
                _ => break,
            }
        }
        let _flushed = Pin::new(&mut self.connection).poll_flush(context);
        Poll::Ready(Err(io::Error::new(io::ErrorKind::ConnectionAborted, "too many pings")))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for Guarded<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.goaway.is_some() {
            return this.poll_goaway(context);
        }
        let before = buffer.filled().len();
        let polled = Pin::new(&mut this.connection).poll_read(context, buffer);
        if polled.is_pending() && this.is_incomplete() {
            let limit = this.deadline.get_or_insert_with(|| Box::pin(sleep(INCOMPLETE_TIMEOUT)));
            ready!(limit.as_mut().poll(context));
            let error = io::Error::new(
                io::ErrorKind::TimedOut,
                "timed out waiting for the client to send data",
            );
            return Poll::Ready(Err(error));
        }
        ready!(polled)?;
        if this.has_read(&buffer.filled()[before..]) {
            this.goaway = Some(this.pings.goaway());
            buffer.set_filled(before);
            return this.poll_goaway(context);
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Guarded<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.connection).poll_write(context, buffer);
        if let Poll::Ready(Ok(count)) = polled {
            this.on_written(&[io::IoSlice::new(buffer)], count);
        }
        this.limit_stall(context, polled)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.connection).poll_write_vectored(context, slices);
        if let Poll::Ready(Ok(count)) = polled {
            this.on_written(slices, count);
        }
        this.limit_stall(context, polled)
    }

    /// Returns false before the first HTTP/2 write. The server then copies frames of up to a
    /// kilobyte into one buffer and sends them in one write. Otherwise it writes each frame above
    /// 256 bytes separately. It asks again at each write.
    fn is_write_vectored(&self) -> bool {
        let begins = !self.has_written && !matches!(self.opening, Opening::Http1);
        !begins && self.connection.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.connection).poll_flush(context);
        this.limit_stall(context, polled)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let polled = Pin::new(&mut this.connection).poll_shutdown(context);
        this.limit_stall(context, polled)
    }
}
