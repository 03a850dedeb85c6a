//! Listeners for clients: TCP ports and Unix sockets (`unix:` URLs).

use std::{
    fs, io,
    net::SocketAddr,
    os::unix::fs::FileTypeExt,
    path::{Path, PathBuf},
    time::Duration,
};

use tls::{HandshakeError, ServerTls, TlsIo};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

/// The first byte from a TLS client. No HTTP request starts with it.
const TLS_HANDSHAKE: u8 = 0x16;
/// A connection that sends nothing for this long is treated as TLS, whose handshake has a time limit.
const FIRST_BYTE_MAX: Duration = Duration::from_secs(10);

/// A bound listener.
#[derive(Debug)]
pub enum Listener {
    Tcp(TcpListener),
    /// A TCP port with TLS that also accepts plaintext.
    Mixed(TcpListener),
    Unix(SocketFile),
}

/// A listening Unix socket. Dropping it removes the socket file.
#[derive(Debug)]
pub struct SocketFile {
    listener: UnixListener,
    path: PathBuf,
}

/// An accepted connection that has not been admitted yet.
#[derive(Debug)]
pub(super) enum Caller {
    Tcp(TcpStream, SocketAddr),
    Mixed(TcpStream, SocketAddr),
    Unix(UnixStream),
}

impl SocketFile {
    /// Binds to `path`. Replaces a socket left by an earlier process, as etcd does, but no other
    /// kind of file.
    pub fn bind(path: &Path) -> io::Result<Self> {
        match fs::symlink_metadata(path) {
            Ok(found) if found.file_type().is_socket() => nix::unistd::unlink(path)?,
            Ok(_) => return Err(io::Error::other("the path exists and is not a socket")),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
        Ok(Self { listener: UnixListener::bind(path)?, path: path.to_owned() })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // If this fails, the next start replaces the file.
        nix::unistd::unlink(&self.path).unwrap_or_default();
    }
}

impl Listener {
    pub(super) async fn accept(&self) -> io::Result<Caller> {
        match self {
            Self::Tcp(listener) => {
                tls::accept(listener).await.map(|(stream, from)| Caller::Tcp(stream, from))
            }
            Self::Mixed(listener) => {
                tls::accept(listener).await.map(|(stream, from)| Caller::Mixed(stream, from))
            }
            Self::Unix(socket) => socket.listener.accept().await.map(|(io, _)| Caller::Unix(io)),
        }
    }
}

impl Caller {
    /// Returns the client's address, or `None` for a Unix socket.
    pub(super) const fn from(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(_, from) | Self::Mixed(_, from) => Some(*from),
            Self::Unix(_) => None,
        }
    }

    /// Performs the TLS handshake, if the listener uses TLS.
    pub(super) async fn admitted(self, tls: Option<&ServerTls>) -> Result<TlsIo, HandshakeError> {
        match self {
            Self::Tcp(stream, from) => tls::admit(tls, stream, from).await,
            Self::Mixed(stream, from) => {
                let mut first = [0];
                let peeked = tokio::time::timeout(FIRST_BYTE_MAX, stream.peek(&mut first)).await;
                let is_tls = peeked.is_err() || first == [TLS_HANDSHAKE];
                tls::admit(tls.filter(|_| is_tls), stream, from).await
            }
            Self::Unix(stream) => Ok(TlsIo::Unix(stream)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_socket_left_behind_is_replaced_and_anything_else_is_kept() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("etcd.sock");
        let left = std::os::unix::net::UnixListener::bind(&path).unwrap();
        drop(left);
        assert!(path.exists());
        let bound = SocketFile::bind(&path).unwrap();
        drop(bound);
        assert!(!path.exists(), "it goes with its listener");
        fs::File::create(&path).unwrap();
        assert!(SocketFile::bind(&path).unwrap_err().to_string().contains("not a socket"));
        assert!(path.exists());
    }
}
