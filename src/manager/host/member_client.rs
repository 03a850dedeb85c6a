//! Creates etcd clients for nodes. TLS settings come from each node's launch instead of the spec,
//! so they are correct while a spec change is rolling out.

pub(crate) mod cluster;

use std::{borrow::Borrow, path::PathBuf};

use base::ErrorChain;
use client::{Client, ClientError, ClientOptions};
use plan::{Fact, Member, NodeObservation, Observation, Process, Role};
use spec::{
    Launch,
    tls::{MANAGER_SHOWS, MANAGER_TRUSTS},
};
use tls::{CertificateFiles, ClientSettings, ClientTls, Roots, TlsError};

/// Why no client can be created for a node. No connection has been attempted.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    #[error("the node has no TCP client URL")]
    NoTcpUrl,
    /// A certificate, key or CA file cannot be used.
    #[error("{}", ErrorChain(&**.0))]
    Tls(Box<TlsError>),
    #[error("{}", ErrorChain(&**.0))]
    Endpoint(Box<ClientError>),
}

/// Creates a client for nodes of this host, using their listen URLs.
pub(crate) fn node_client(
    launches: &[Launch],
    options: ClientOptions,
) -> Result<Client, ConnectError> {
    let urls: Vec<String> = launches.iter().filter_map(client_url).collect();
    connect(&urls, launches, options)
}

/// Creates a command's client for nodes of any host, using their advertised URLs. Agents use
/// [`crate::client_of`].
pub fn cluster_client(launches: &[Launch], options: ClientOptions) -> Result<Client, ConnectError> {
    let urls: Vec<String> = launches.iter().filter_map(advertised_url).collect();
    connect(&urls, launches, options)
}

/// Creates a client for probing a local node. A learner cannot authenticate users, so the client
/// logs in through `others` if those URLs are usable.
pub(crate) fn probe_client(
    launch: &Launch,
    others: &[String],
    options: ClientOptions,
) -> Result<Client, ConnectError> {
    let launches = std::slice::from_ref(launch);
    let own = node_client(launches, options)?;
    match connect(others, launches, options) {
        Ok(others) => Ok(own.with_logins_at(others)),
        Err(_) => Ok(own),
    }
}

pub(crate) fn listed(member: client::Member) -> Member {
    let client::Member { id, name, peer_urls, client_urls, is_learner } = member;
    Member { id, name, peer_urls, client_urls, learner: is_learner }
}

/// The node's first TCP client URL, with a wildcard address replaced by loopback. With TLS a
/// wildcard is replaced by the advertised URL instead, because the host must match the certificate.
pub(crate) fn client_url(launch: &Launch) -> Option<String> {
    let url = first_tcp_url(launch, "ETCD_LISTEN_CLIENT_URLS")?;
    let any = ["https://0.0.0.0:", "https://[::]:"].iter().any(|start| url.starts_with(start));
    if any && let Some(advertised) = advertised_url(launch) {
        return Some(advertised);
    }
    Some(url.replacen("//0.0.0.0:", "//127.0.0.1:", 1).replacen("//[::]:", "//[::1]:", 1))
}

/// The node's first advertised TCP client URL. If the port serves both protocols the manager uses TLS,
/// because its certificate may be its only identity.
pub(crate) fn advertised_url(launch: &Launch) -> Option<String> {
    let url = first_tcp_url(launch, "ETCD_ADVERTISE_CLIENT_URLS")?;
    Some(if launch.is_in_tls_transition() {
        url.replacen("http://", "https://", 1)
    } else {
        url.to_owned()
    })
}

fn first_tcp_url<'a>(launch: &'a Launch, variable: &str) -> Option<&'a str> {
    let mut listed = launch.environment.get(variable)?.split(',');
    listed.find(|url| url.starts_with("http://") || url.starts_with("https://"))
}

/// The launches of all healthy voters except `without`. The leader comes first, because a follower
/// forwards some requests without the caller's identity.
pub fn voter_launches(observation: &Observation, without: &str) -> Vec<Launch> {
    let nodes = observation.nodes.iter().filter(|node| {
        let role = node.status.known().map(|status| status.role);
        node.name != without && node.is_healthy() && role.is_some_and(|role| role != Role::Learner)
    });
    let launch = |node: &NodeObservation| match &node.process {
        Fact::Known(Process::Running(running) | Process::Starting(running)) => {
            advertised_url(&running.launch).map(|_| running.launch.clone())
        }
        _ => None,
    };
    let mut voters: Vec<&NodeObservation> = nodes.collect();
    let leads = |node: &NodeObservation| {
        node.status.known().is_some_and(|status| status.role == Role::Leader)
    };
    voters.sort_by_key(|node| !leads(node));
    voters.into_iter().filter_map(launch).collect()
}

/// Creates a client for `urls`, with the TLS files of the first launch whose files are usable.
pub(crate) fn connect(
    urls: &[String],
    launches: impl IntoIterator<Item: Borrow<Launch>>,
    options: ClientOptions,
) -> Result<Client, ConnectError> {
    let secure = urls.iter().any(|url| url.starts_with("https://"));
    let tls = if secure { first_usable(launches, tls_of)? } else { None };
    Client::with_tls(urls, options, tls.as_ref())
        .map_err(|error| ConnectError::Endpoint(error.into()))
}

/// Any launch with TLS will do, because all members trust the same CAs. The files of another host's node may
/// not exist here.
fn first_usable(
    launches: impl IntoIterator<Item: Borrow<Launch>>,
    settings: fn(&Launch) -> Result<Option<ClientTls>, ConnectError>,
) -> Result<Option<ClientTls>, ConnectError> {
    let mut warning = None;
    for launch in launches {
        match settings(launch.borrow()) {
            Ok(None) => {}
            Ok(tls) => return Ok(tls),
            Err(reason) => warning = warning.or(Some(reason)),
        }
    }
    warning.map_or(Ok(None), Err)
}

/// TLS settings for a node's HTTP/1.1 endpoints; `None` if the launch names no CA.
pub fn page_tls(launch: &Launch) -> Result<Option<ClientTls>, ConnectError> {
    let Some((trusted, identity)) = files_of(launch) else { return Ok(None) };
    let mut settings = ClientSettings::new(identity, Roots::File(trusted));
    settings.protocols = vec!["http/1.1".to_owned()];
    ClientTls::new(settings).map(Some).map_err(|error| ConnectError::Tls(error.into()))
}

fn tls_of(launch: &Launch) -> Result<Option<ClientTls>, ConnectError> {
    let Some((trusted, identity)) = files_of(launch) else { return Ok(None) };
    client::tls(&trusted, identity).map(Some).map_err(|error| ConnectError::Tls(error.into()))
}

/// Describes a lack of permissions, and names the user if it comes from the manager's certificate.
pub(crate) fn explain_refusal(refusal: &ClientError, launch: &Launch) -> String {
    if matches!(refusal, ClientError::NotRoot { user: None })
        && let Some((_, Some(files))) = files_of(launch)
        && let Ok(chain) = tls::authority::inspect(&files.certificate)
        && let Some(leaf) = chain.first()
    {
        return format!(
            "authentication is enabled, but the user {:?} in the manager's certificate does not exist or lacks the role `root`. Grant that role, or name another user under [auth] (docs/access/authentication.md)",
            leaf.common_name
        );
    }
    refusal.to_string()
}

/// The CA bundle that verifies the node, and the client certificate to present to it.
fn files_of(launch: &Launch) -> Option<(PathBuf, Option<CertificateFiles>)> {
    let file = |name: &str| launch.environment.get(name).filter(|path| !path.is_empty());
    let trusted = file("ETCD_TRUSTED_CA_FILE").or_else(|| file(MANAGER_TRUSTS));
    let trusted = trusted?;
    let pair = |certificate: &str, key: &str| {
        Some(CertificateFiles { certificate: file(certificate)?.into(), key: file(key)?.into() })
    };
    // Like etcd's own gateway, prefer a client certificate and fall back to the server's.
    let identity = pair(MANAGER_SHOWS[0], MANAGER_SHOWS[1])
        .or_else(|| pair("ETCD_CLIENT_CERT_FILE", "ETCD_CLIENT_KEY_FILE"))
        .or_else(|| pair("ETCD_CERT_FILE", "ETCD_KEY_FILE"));
    Some((trusted.into(), identity))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url_of(listen: &str) -> Option<String> {
        let environment = [("ETCD_LISTEN_CLIENT_URLS".to_owned(), listen.to_owned())].into();
        client_url(&Launch { binary: "/etcd".into(), user: None, environment })
    }

    #[test]
    fn the_first_tcp_url_is_dialled_and_any_address_becomes_loopback() {
        assert_eq!(url_of("http://10.0.0.1:2379").unwrap(), "http://10.0.0.1:2379");
        assert_eq!(url_of("unix://x,http://0.0.0.0:1").unwrap(), "http://127.0.0.1:1");
        assert_eq!(url_of("http://[::]:1").unwrap(), "http://[::1]:1");
        assert_eq!(url_of("unix://x"), None);
    }
}
