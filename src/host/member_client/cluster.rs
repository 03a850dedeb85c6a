//! Creates clients for members on any host, with the manager's etcd user and the certificates
//! available on this host.

use client::{Client, ClientOptions};
use spec::{AuthSpec, Launch};

use crate::{
    host::Host,
    member_client::{ConnectError, advertised_url, connect},
    wanted::credential,
};

/// Creates a client for these members. If their TLS files do not exist here, it uses those of a
/// local node, which trusts the same CAs.
pub fn client_of(
    host: &Host,
    members: &[Launch],
    options: ClientOptions,
) -> Result<Client, ConnectError> {
    let urls: Vec<String> = members.iter().filter_map(advertised_url).collect();
    let nodes = host.nodes().into_values();
    let own = nodes.filter_map(|node| Some(node.state.borrow().phase.running()?.launch.clone()));
    let launches: Vec<Launch> = members.iter().cloned().chain(own).collect();
    let client = connect(&urls, &launches, options)?;
    Ok(client.with_credential(host.wanted.credential()))
}

/// Creates one client per member, for a command that runs outside the agent and handles failover
/// itself.
pub fn member_clients(
    members: &[Launch],
    auth: Option<&AuthSpec>,
    options: ClientOptions,
) -> Result<Vec<Client>, ConnectError> {
    let credential = auth.map(|auth| credential(auth, None));
    let client = |url| Ok(connect(&[url], members, options)?.with_credential(credential.clone()));
    members.iter().filter_map(advertised_url).map(client).collect()
}
