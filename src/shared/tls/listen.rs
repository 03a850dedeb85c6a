//! Binds and accepts TCP connections with the same behaviour as Go.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

/// The maximum number of connections waiting to be accepted.
const BACKLOG: u32 = 1024;

/// Binds a listener. As in Go, `0.0.0.0` also covers IPv6 if the host supports it.
pub fn listen(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    if address.ip() == IpAddr::V4(Ipv4Addr::UNSPECIFIED) {
        let all = SocketAddr::new(IpAddr::V6(Ipv6Addr::UNSPECIFIED), address.port());
        let is_final = |error: &io::Error| {
            matches!(error.kind(), io::ErrorKind::AddrInUse | io::ErrorKind::PermissionDenied)
        };
        match bind(all, reuse_port) {
            // The host has no IPv6.
            Err(error) if !is_final(&error) => {}
            bound => return bound,
        }
    }
    bind(address, reuse_port)
}

fn bind(address: SocketAddr, reuse_port: bool) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    if address.ip() == IpAddr::V6(Ipv6Addr::UNSPECIFIED) {
        SockRef::from(&socket).set_only_v6(false)?;
    }
    // Go always sets this. Without it, a restart would wait for old connections to time out.
    socket.set_reuseaddr(true)?;
    if reuse_port {
        socket.set_reuseport(true)?;
    }
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Accepts a connection. IPv4-mapped addresses are returned as plain IPv4.
pub async fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (io, from) = listener.accept().await?;
    Ok((io, SocketAddr::new(from.ip().to_canonical(), from.port())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_unspecified_address_covers_ipv4_and_ipv6() {
        for all in ["0.0.0.0:0", "[::]:0"] {
            let listener = listen(all.parse().unwrap(), false).unwrap();
            let port = listener.local_addr().unwrap().port();
            for address in ["127.0.0.1", "::1"] {
                let address: IpAddr = address.parse().unwrap();
                std::net::UdpSocket::bind((address, 0))
                    .map_err(|error| {
                        oracle::Unavailable::report(&format!("the test needs {address}: {error}"))
                    })
                    .unwrap();
                let dialled = TcpStream::connect((address, port)).await.unwrap();
                let (_, from) = accept(&listener).await.unwrap();
                assert_eq!(from, dialled.local_addr().unwrap(), "{all}");
            }
        }
    }
}
