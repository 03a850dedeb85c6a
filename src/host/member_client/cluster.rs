//! Clients of members of any host, for an agent: with its user, and by certificates that are on its own host.

use client::{Client, ClientOptions};
use spec::{AuthSpec, Launch};

use crate::{
    host::Host,
    member_client::{ConnectError, advertised_url, connect},
    wanted::credential,
};

/// A client of members that were started so. The files that another host's member was started with need not be here; those of this host's
/// nodes are, and members of one cluster trust the same authorities.
///
/// # Errors
/// In words: no file can be used, or no URL be dialled.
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

/// One client per member, for a command that runs outside the agent and handles failover itself.
///
/// # Errors
/// As [`client_of`].
pub fn member_clients(
    members: &[Launch],
    auth: Option<&AuthSpec>,
    options: ClientOptions,
) -> Result<Vec<Client>, ConnectError> {
    let credential = auth.map(|auth| credential(auth, None));
    let client = |url| Ok(connect(&[url], members, options)?.with_credential(credential.clone()));
    members.iter().filter_map(advertised_url).map(client).collect()
}
