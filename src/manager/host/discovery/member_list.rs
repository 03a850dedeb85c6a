//! Reads the member list of a cluster that no spec describes yet, so no credential is known.

use std::{error::Error, path::PathBuf, time::Duration};

use base::flags;
use client::{Client, ClientError, ClientOptions};
use plan::Member;
use serde::Deserialize;
use spec::{AuthSpec, FoundNode, Launch, tls::MANAGER_TRUSTS};

use crate::{
    committed_spec,
    host::Host,
    member_client::{self, ConnectError},
};

/// Timeout for a request to a member.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Why the member list cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum MemberListError {
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error(transparent)]
    Request(#[from] Box<ClientError>),
    #[error(
        "the client URL requires a login, and {url}/members cannot be read: {reason}. Check that URL and the member's peer TLS files, or disable authentication during the adoption"
    )]
    Peer { url: String, reason: Box<dyn Error + Send + Sync> },
}

/// An entry of `/members` on the peer port.
#[derive(Deserialize)]
struct PeerMember {
    id: u64,
    #[serde(default)]
    name: String,
    #[serde(rename = "peerURLs")]
    peer_urls: Vec<String>,
    #[serde(default, rename = "clientURLs")]
    client_urls: Vec<String>,
    #[serde(default, rename = "isLearner")]
    learner: bool,
}

/// Returns the member list, and whether the client port reveals it only after a login. Recent releases of
/// etcd 3.5 and later require one, but still list the members on the peer port.
pub(super) async fn read(
    node: &FoundNode,
    address: &str,
    trusted: Option<&PathBuf>,
) -> (Result<Vec<Member>, MemberListError>, bool) {
    let client = match client_of(node, address, trusted) {
        Ok(client) => client,
        Err(error) => return (Err(error.into()), false),
    };
    // etcd 3.4 and the peer port answer from local state, so first check that the member has a quorum.
    if let Err(error) = client.health().await {
        return (Err(Box::new(error).into()), false);
    }
    match client.member_list(true).await {
        Ok(members) => (Ok(members.into_iter().map(member_client::listed).collect()), false),
        Err(ClientError::NoUser) => (from_peer_port(node).await, true),
        Err(error) => (Err(Box::new(error).into()), false),
    }
}

/// Checks that a member of this host accepts the user of `auth`.
///
/// # Errors
/// The password cannot be read, or the member rejects it.
pub async fn check_login(
    host: &Host,
    node: &FoundNode,
    trusted: Option<&PathBuf>,
    auth: Option<&AuthSpec>,
) -> Result<(), MemberListError> {
    let credential = auth.map(|auth| committed_spec::credential(auth, host.desired.rules()));
    let client = client_of(node, host.name().unwrap_or("127.0.0.1"), trusted)?;
    client.with_credential(credential).member_list(true).await.map_err(Box::new)?;
    Ok(())
}

fn client_of(
    node: &FoundNode,
    address: &str,
    trusted: Option<&PathBuf>,
) -> Result<Client, ConnectError> {
    let urls = [
        ("listen-client-urls", node.urls("listen-client-urls")),
        ("advertise-client-urls", node.client_urls_on(address)),
    ];
    let urls = urls.map(|(name, urls)| (name.to_owned(), urls.join(",")));
    let flags = node.flags.clone().into_iter().chain(urls);
    let flags =
        flags.filter_map(|(name, value)| Some((flags::find(&name)?.environment_name(), value)));
    let trusted = trusted.map(|file| (MANAGER_TRUSTS.to_owned(), file.display().to_string()));
    let environment = flags.chain(trusted).collect();
    let launch = Launch { binary: node.binary.clone(), user: None, environment };
    let options = ClientOptions { request_timeout: ANSWER_MAX, ..ClientOptions::default() };
    member_client::node_client(&[launch], options)
}

async fn from_peer_port(node: &FoundNode) -> Result<Vec<Member>, MemberListError> {
    let url = node.urls("initial-advertise-peer-urls").into_iter().next().unwrap_or_default();
    // The peer files take the place of the client port's.
    let files = ["trusted-ca-file", "cert-file", "key-file", "client-cert-file", "client-key-file"];
    let files = files.into_iter().filter_map(|name| {
        let file = node.flags.get(&format!("peer-{name}"))?;
        Some((flags::find(name)?.environment_name(), file.clone()))
    });
    let launch = Launch { binary: node.binary.clone(), user: None, environment: files.collect() };
    let tls = member_client::page_tls(&launch)?;
    let failed = |reason| MemberListError::Peer { url: url.clone(), reason };
    let page = client::page(&url, "/members", tls.as_ref()).await;
    let (_, body) = page.map_err(|error| failed(error.into()))?;
    let members: Vec<PeerMember> =
        serde_json::from_str(&body).map_err(|error| failed(error.into()))?;
    let listed = |PeerMember { id, name, peer_urls, client_urls, learner }| Member {
        id: id.into(),
        name,
        peer_urls,
        client_urls,
        learner,
    };
    Ok(members.into_iter().map(listed).collect())
}
