//! Raw TCP connections and hand-built HTTP/2 frames.

use std::{io, time::Duration};

use anyhow::{Result, bail};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpSocket, TcpStream},
};

/// The HTTP/2 client preface, with empty settings.
pub(super) const HELLO: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

pub(super) const DATA: u8 = 0;
pub(super) const HEADERS: u8 = 1;
pub(super) const RST_STREAM: u8 = 3;
pub(super) const SETTINGS: u8 = 4;
pub(super) const PING: u8 = 6;
pub(super) const GOAWAY: u8 = 7;
pub(super) const CONTINUATION: u8 = 9;
pub(super) const END_STREAM: u8 = 1;
pub(super) const END_HEADERS: u8 = 4;

/// ENHANCE_YOUR_CALM.
pub(super) const CALM: u32 = 11;

/// Connects to the node at a URL.
pub(super) async fn connect(url: &str) -> Result<TcpStream> {
    Ok(TcpStream::connect(url.trim_start_matches("http://")).await?)
}

/// Connects from another loopback address.
pub(super) async fn connect_from(address: [u8; 4], url: &str) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((address, 0).into())?;
    Ok(socket.connect(url.trim_start_matches("http://").parse()?).await?)
}

/// Reads up to the headers of a response. Returns false if the node closes the connection first.
pub(super) async fn is_answered(stream: &mut TcpStream) -> Result<bool> {
    let frames = async {
        let mut head = [0; 9];
        while head[3] != HEADERS {
            stream.read_exact(&mut head).await?;
            let length = usize::from(u16::from_be_bytes([head[1], head[2]]));
            stream.read_exact(&mut vec![0; length]).await?;
        }
        io::Result::Ok(())
    };
    Ok(tokio::time::timeout(Duration::from_secs(20), frames).await?.is_ok())
}

/// Builds a frame.
pub(super) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("small").to_be_bytes();
    let mut frame = length[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// The header block of a gRPC call, as HPACK literals without indexing.
pub(super) fn call_of(path: &str) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in [
        (":method", "POST"),
        (":scheme", "http"),
        (":path", path),
        (":authority", "x"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ] {
        block.push(0);
        for text in [name, value] {
            block.push(u8::try_from(text.len()).expect("below 127"));
            block.extend(text.as_bytes());
        }
    }
    block
}

/// Writes for up to a second. Returns false if the node closed the connection.
pub(super) async fn flood(stream: &mut TcpStream, bytes: &[u8]) -> Result<bool> {
    match tokio::time::timeout(Duration::from_secs(1), stream.write_all(bytes)).await {
        Ok(Ok(())) | Err(_) => Ok(true),
        Ok(Err(error)) if is_end(&error) => Ok(false),
        Ok(Err(error)) => bail!(error),
    }
}

fn is_end(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset)
}

/// Reads until the node closes the connection.
pub(super) async fn read_to_end(stream: &mut TcpStream) -> Result<Vec<u8>> {
    read_to_end_within(stream, Duration::from_secs(20)).await
}

/// Like [`read_to_end`], with a custom timeout for each read.
pub(super) async fn read_to_end_within(stream: &mut TcpStream, limit: Duration) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut part = vec![0; 64 * 1024];
    loop {
        let read = tokio::time::timeout(limit, stream.read(&mut part)).await?;
        match read {
            Ok(0) => return Ok(bytes),
            Ok(count) => bytes.extend_from_slice(&part[..count]),
            Err(error) if is_end(&error) => return Ok(bytes),
            Err(error) => bail!(error),
        }
    }
}

/// The error code and text of the first GOAWAY frame, if any.
pub(super) fn goaway(mut bytes: &[u8]) -> Option<(u32, String)> {
    while let Some((head, rest)) = bytes.split_at_checked(9) {
        let length = usize::from(head[0]) << 16 | usize::from(head[1]) << 8 | usize::from(head[2]);
        let (payload, rest) = rest.split_at_checked(length)?;
        if head[3] == GOAWAY {
            let code = u32::from_be_bytes(payload[4..8].try_into().ok()?);
            return Some((code, String::from_utf8_lossy(&payload[8..]).into_owned()));
        }
        bytes = rest;
    }
    None
}
