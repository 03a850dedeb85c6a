//! Binds all ports first, so that a port conflict stops the start before the data directory is
//! touched.

use std::{
    io,
    net::{SocketAddr, ToSocketAddrs},
};

use ::tls::ServerTls;
use base::flags;
use port::{Listener, SocketFile};
use tokio::net::TcpListener;

use super::tls::Tls;
use crate::config::{Listen, is_https};

/// The bound listeners; connections wait in their backlog until they are served.
#[derive(Debug)]
pub(super) struct Listeners {
    pub(super) peer: Vec<Port<TcpListener>>,
    pub(super) client: Vec<Port<Listener>>,
    pub(super) client_http: Vec<Port<Listener>>,
    pub(super) metrics: Vec<Port<Listener>>,
}

/// A bound listener.
#[derive(Debug)]
pub(super) struct Port<L> {
    pub(super) listener: L,
    /// Set if the URL is `https`. The port then accepts only TLS, unless it is [`Listener::Mixed`].
    pub(super) tls: Option<ServerTls>,
}

/// A port could not be bound.
#[derive(Debug, thiserror::Error)]
#[error("listen {network} {address}: {reason} (--{flag})")]
pub struct ListenError {
    /// `tcp` or `unix`.
    pub network: &'static str,
    /// `host:port` or path as given.
    pub address: String,
    /// The cause, with Go's text where there is one.
    pub reason: String,
    /// The flag that specified the address.
    pub flag: &'static str,
}

impl Listeners {
    pub(super) fn bind(listen: &Listen, tls: &Tls) -> Result<Self, ListenError> {
        let of = |url: &String, tls: &Option<ServerTls>| {
            is_https(url).then(|| tls.clone().expect("https was checked to have TLS"))
        };
        let peer = |url: &String| {
            let listener = bind_tcp(listen, "listen-peer-urls", url)?;
            Ok(Port { listener, tls: of(url, &tls.peer) })
        };
        let bind = |flag, urls: &[String], tls: &Option<ServerTls>| {
            // As in etcd, an address that is listed with both schemes serves both.
            let has_twin = |url: &str, own: &str, other: &str| {
                url.strip_prefix(own).is_some_and(|rest| urls.contains(&format!("{other}{rest}")))
            };
            let port = |url: &String| {
                let listener = if has_twin(url, "https:", "http:") {
                    Listener::Mixed(bind_tcp(listen, flag, url)?)
                } else {
                    bind(listen, flag, url)?
                };
                Ok(Port { listener, tls: of(url, tls) })
            };
            let distinct = urls.iter().filter(|url| !has_twin(url, "http:", "https:"));
            distinct.map(port).collect::<Result<Vec<_>, ListenError>>()
        };
        // No peer could find an arbitrary port, so it would only expose the member. Test restores
        // rely on this.
        let is_findable = |url: &&String| !url.ends_with(":0");
        Ok(Self {
            peer: listen.peer.iter().filter(is_findable).map(peer).collect::<Result<_, _>>()?,
            client: bind("listen-client-urls", &listen.client, &tls.client)?,
            client_http: bind("listen-client-http-urls", &listen.client_http, &tls.client)?,
            metrics: bind("listen-metrics-urls", &listen.metrics, &tls.metrics)?,
        })
    }
}

fn bind(listen: &Listen, flag: &'static str, url: &str) -> Result<Listener, ListenError> {
    let Ok(("unix", path)) = flags::parse_url(url) else {
        return bind_tcp(listen, flag, url).map(Listener::Tcp);
    };
    let bound = SocketFile::bind(path.as_ref()).map(Listener::Unix);
    bound.map_err(|error| failed("unix", path, &error, flag))
}

fn bind_tcp(listen: &Listen, flag: &'static str, url: &str) -> Result<TcpListener, ListenError> {
    let address = flags::parse_url(url).map_or(url, |(_, address)| address);
    bind_address(listen, address).map_err(|error| failed("tcp", address, &error, flag))
}

fn failed(
    network: &'static str,
    address: &str,
    error: &io::Error,
    flag: &'static str,
) -> ListenError {
    let reason = match error.kind() {
        io::ErrorKind::AddrInUse => "bind: address already in use".to_owned(),
        io::ErrorKind::AddrNotAvailable => "bind: cannot assign requested address".to_owned(),
        io::ErrorKind::PermissionDenied => "bind: permission denied".to_owned(),
        _ => error.to_string(),
    };
    ListenError { network, address: address.to_owned(), reason, flag }
}

fn bind_address(listen: &Listen, address: &str) -> io::Result<TcpListener> {
    let mut addresses: Vec<SocketAddr> = address.to_socket_addrs()?.collect();
    // Prefer the first IPv4 address, as Go does.
    addresses.sort_by_key(SocketAddr::is_ipv6);
    let socket_address =
        addresses.first().ok_or_else(|| io::Error::other("the host name has no address"))?;
    ::tls::listen(*socket_address, listen.reuse_port)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen(client: &str) -> Listen {
        Listen {
            peer: vec!["http://127.0.0.1:0".to_owned()],
            client: vec![client.to_owned()],
            client_http: Vec::new(),
            metrics: Vec::new(),
            reuse_port: false,
        }
    }

    #[tokio::test]
    async fn a_peer_url_with_port_zero_opens_no_port() {
        let bound = Listeners::bind(&listen("http://localhost:0"), &Tls::default()).unwrap();
        assert_eq!((bound.peer.len(), bound.client.len()), (0, 1));
    }

    #[tokio::test]
    async fn a_port_in_use_is_reported_with_gos_message() {
        let taken = Listeners::bind(&listen("http://localhost:0"), &Tls::default()).unwrap();
        let Listener::Tcp(bound) = &taken.client[0].listener else { panic!("{taken:?}") };
        let address = bound.local_addr().unwrap();
        let error =
            Listeners::bind(&listen(&format!("http://{address}")), &Tls::default()).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("listen tcp {address}: bind: address already in use (--listen-client-urls)")
        );
    }
}
