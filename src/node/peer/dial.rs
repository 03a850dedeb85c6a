//! Opens a raft stream from a peer: connects, sends the request and validates the response headers.

use std::{io, time::Duration};

use bytes::{Buf, BytesMut};
use http::StatusCode;
use tls::TlsIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWriteExt},
    time::timeout,
};

use crate::{
    chunked::{BodyFraming, ChunkError, Dechunker},
    codec::{FrameError, StreamKind},
    link::{Link, Shared},
    urls::PeerUrl,
};

/// Maximum size of the response headers.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// Maximum bytes read from the body of an error response.
const REFUSAL_BYTES_MAX: usize = 1024;
const HEADERS_MAX: usize = 64;
/// The first version whose streams speak `msgappv2`.
const STREAMS_SINCE: semver::Version = semver::Version::new(2, 1, 0);

/// Why a stream could not be opened, or ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StreamError {
    #[error("the peer has no usable URL")]
    NoUrl,
    #[error("connect to {authority}")]
    Connect {
        authority: String,
        #[source]
        source: io::Error,
    },
    #[error("read from the peer")]
    Read(#[source] io::Error),
    #[error("no data received for {0:?}")]
    Silent(Duration),
    #[error("the peer closed the stream")]
    Closed,
    #[error("the peer's response is not valid HTTP/1.1")]
    Http,
    #[error("the peer reports that this member was removed from the cluster")]
    Removed,
    #[error("the peer does not know this member yet")]
    Unknown,
    #[error("the peer refused: {reason}")]
    Refused { reason: String },
    #[error("the peer answered {status}")]
    Status { status: StatusCode },
    #[error("the peer's version {version} does not support this stream")]
    Unsupported { version: String },
    #[error("read the body")]
    Chunk(#[from] ChunkError),
    #[error("read a frame")]
    Frame(#[from] FrameError),
}

/// An opened stream.
#[derive(Debug)]
pub(crate) struct OpenStream<R> {
    pub(crate) io: R,
    pub(crate) framing: BodyFraming,
    /// Body bytes that were read together with the headers.
    pub(crate) raw: BytesMut,
    /// The peer's server version.
    pub(crate) version: semver::Version,
}

/// Dials the peer's stream at `url`.
pub(crate) async fn dial(
    shared: &Shared,
    link: &Link,
    kind: StreamKind,
    url: &PeerUrl,
) -> Result<OpenStream<TlsIo>, StreamError> {
    let authority = url.authority();
    let connected = shared.config.connector.connect(authority, url.is_secure()).await;
    let mut io = connected
        .map_err(|source| StreamError::Connect { authority: authority.to_owned(), source })?;
    let request = request(shared, link, kind, authority);
    let limit = shared.config.timeouts.read;
    timeout(limit, async move {
        io.write_all(&request).await.map_err(StreamError::Read)?;
        read_answer(io).await
    })
    .await
    .map_err(|_elapsed| StreamError::Silent(limit))?
}

fn request(shared: &Shared, link: &Link, kind: StreamKind, authority: &str) -> Vec<u8> {
    let segment = kind.segment();
    let local = shared.config.member;
    let to = link.id;
    let mut request = format!(
        "GET /raft/stream/{segment}/{local} HTTP/1.1\r\nHost: {authority}\r\nX-Raft-To: {to}\r\n"
    )
    .into_bytes();
    for (name, value) in &shared.headers {
        request.extend_from_slice(name.as_str().as_bytes());
        request.extend_from_slice(b": ");
        request.extend_from_slice(value.as_bytes());
        request.extend_from_slice(b"\r\n");
    }
    request.extend_from_slice(b"\r\n");
    request
}

/// Reads the response headers. Any status other than 200 is an error.
pub(crate) async fn read_answer<R>(mut io: R) -> Result<OpenStream<R>, StreamError>
where
    R: AsyncRead + Unpin,
{
    let mut raw = BytesMut::with_capacity(4096);
    let head = loop {
        if let Some(head) = parse_head(&raw)? {
            break head;
        }
        if raw.len() > HEAD_BYTES_MAX {
            return Err(StreamError::Http);
        }
        if io.read_buf(&mut raw).await.map_err(StreamError::Read)? == 0 {
            return Err(StreamError::Closed);
        }
    };
    raw.advance(head.bytes);
    if head.status != StatusCode::OK {
        return Err(refusal(io, raw, &head).await);
    }
    let version = head.version.as_deref().unwrap_or("2.0.0");
    let version = semver::Version::parse(version)
        .ok()
        .filter(|parsed| *parsed >= STREAMS_SINCE)
        .ok_or_else(|| StreamError::Unsupported { version: version.to_owned() })?;
    let framing = match head.chunked {
        true => BodyFraming::Chunked(Dechunker::default()),
        false => BodyFraming::UntilClose,
    };
    Ok(OpenStream { io, framing, raw, version })
}

#[derive(Debug)]
struct Head {
    bytes: usize,
    status: StatusCode,
    version: Option<String>,
    chunked: bool,
    content_length: Option<usize>,
}

fn parse_head(raw: &[u8]) -> Result<Option<Head>, StreamError> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let parsed = response.parse(raw).map_err(|_bad| StreamError::Http)?;
    let httparse::Status::Complete(bytes) = parsed else { return Ok(None) };
    let status =
        response.code.and_then(|code| StatusCode::from_u16(code).ok()).ok_or(StreamError::Http)?;
    let find = |name: &str| {
        let header = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name));
        header.and_then(|header| std::str::from_utf8(header.value).ok()).map(str::trim)
    };
    Ok(Some(Head {
        bytes,
        status,
        version: find("X-Server-Version").map(str::to_owned),
        chunked: find("Transfer-Encoding").is_some_and(|it| it.eq_ignore_ascii_case("chunked")),
        content_length: find("Content-Length").and_then(|it| it.parse().ok()),
    }))
}

async fn refusal<R: AsyncRead + Unpin>(mut io: R, mut raw: BytesMut, head: &Head) -> StreamError {
    match head.status {
        StatusCode::GONE => StreamError::Removed,
        StatusCode::NOT_FOUND => StreamError::Unknown,
        StatusCode::PRECONDITION_FAILED => {
            let desired = head.content_length.unwrap_or(0).min(REFUSAL_BYTES_MAX);
            while raw.len() < desired {
                match io.read_buf(&mut raw).await {
                    Ok(0) | Err(_) => break,
                    Ok(_) => {}
                }
            }
            let text = raw.get(..desired.min(raw.len())).unwrap_or_default();
            let reason = String::from_utf8_lossy(text).trim_end().to_owned();
            StreamError::Refused { reason }
        }
        status => StreamError::Status { status },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn parse_response(answer: &[u8]) -> Result<OpenStream<io::Cursor<Vec<u8>>>, StreamError> {
        read_answer(io::Cursor::new(answer.to_vec())).await
    }

    fn head(lines: &str) -> Vec<u8> {
        format!("HTTP/1.1 {lines}\r\n\r\n").into_bytes()
    }

    #[tokio::test]
    async fn a_chunked_response_opens_the_stream_and_keeps_buffered_body_bytes() {
        let mut answer = head("200 OK\r\nX-Server-Version: 3.4.23\r\nTransfer-Encoding: chunked");
        answer.extend_from_slice(b"1\r\n\0\r\n");
        let stream = parse_response(&answer).await.unwrap();
        assert_eq!(stream.raw[..], b"1\r\n\0\r\n"[..]);
        assert!(matches!(stream.framing, BodyFraming::Chunked(_)));
    }

    #[tokio::test]
    async fn each_error_status_has_its_own_variant() {
        assert!(matches!(parse_response(&head("410 Gone")).await, Err(StreamError::Removed)));
        assert!(matches!(parse_response(&head("404 Not Found")).await, Err(StreamError::Unknown)));
        let other = parse_response(&head("503 Busy")).await;
        assert!(matches!(other, Err(StreamError::Status { status }) if status == 503));
        let mut mismatch = head("412 Precondition Failed\r\nContent-Length: 20");
        mismatch.extend_from_slice(b"cluster ID mismatch\n and more");
        match parse_response(&mismatch).await {
            Err(StreamError::Refused { reason }) => assert_eq!(reason, "cluster ID mismatch"),
            other => panic!("{other:?}"),
        }
    }

    #[tokio::test]
    async fn an_old_or_nameless_version_has_no_streams() {
        for version in ["", "X-Server-Version: 2.0.9\r\n", "X-Server-Version: new\r\n"] {
            let answer = head(&format!("200 OK\r\n{version}Transfer-Encoding: chunked"));
            let parsed = parse_response(&answer).await;
            assert!(matches!(parsed, Err(StreamError::Unsupported { .. })), "{parsed:?}");
        }
    }

    #[tokio::test]
    async fn answers_that_are_no_http_are_refused() {
        let endless = [&b"HTTP/1.1 200 OK\r\nA: "[..], &[b'a'; 20_000]].concat();
        let many = format!("200 OK\r\n{}", "A: b\r\n".repeat(100));
        for bad in [&b"SSH-2.0-OpenSSH\r\n\r\n"[..], &endless, &head(&many), b"\0\0\0\0"] {
            let parsed = parse_response(bad).await;
            assert!(matches!(parsed, Err(StreamError::Http)), "{parsed:?}");
        }
        assert!(matches!(parse_response(b"HTTP/1.1 200").await, Err(StreamError::Closed)));
        let short =
            parse_response(&head("412 Precondition Failed\r\nContent-Length: 99999999")).await;
        assert!(matches!(short, Err(StreamError::Refused { .. })), "{short:?}");
    }
}
