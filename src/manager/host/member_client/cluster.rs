//! Creates clients for members on any host, with the manager's etcd user and the certificates
//! available on this host.

use client::{Client, ClientOptions};
use spec::{
    AuthSpec, Launch,
    tls::{HOSTS_DIR, bare},
};
use supervise::{NodeDir, Record};
use tls::ClientTls;

use crate::{
    committed_spec::credential,
    host::Host,
    member_client::{ConnectError, advertised_url, connect, files_of, first_usable, page_tls},
    membership::MembershipClient,
};

/// Creates an agent's client for these members, with the TLS files of its own host.
pub fn client_of(
    host: &Host,
    members: &[Launch],
    options: ClientOptions,
) -> Result<Client, ConnectError> {
    if let Some(machine) = host.machine.get() {
        return machine.client_of(members, options).ok_or(ConnectError::NoTcpUrl);
    }
    let urls: Vec<String> = members.iter().filter_map(advertised_url).collect();
    let client = connect(&urls, tls_sources(host, members), options)?;
    Ok(client.with_credential(host.desired.credential()))
}

/// Creates an agent's client for the nodes of its own host, at the addresses that they listen on.
pub fn local_client(host: &Host, options: ClientOptions) -> Result<Client, ConnectError> {
    let client = super::node_client(&local_launches(host), options)?;
    Ok(client.with_credential(host.desired.credential()))
}

/// Like [`client_of`], for membership changes only.
pub fn membership_client(
    host: &Host,
    members: &[Launch],
    options: ClientOptions,
) -> Result<Box<dyn MembershipClient>, ConnectError> {
    if let Some(machine) = host.machine.get() {
        return Ok(machine.membership_client(members));
    }
    Ok(Box::new(client_of(host, members, options)?))
}

/// An agent's TLS settings for the HTTP/1.1 endpoints of a member on any host.
pub(crate) fn page_tls_of(host: &Host, member: &Launch) -> Result<Option<ClientTls>, ConnectError> {
    if files_of(member).is_none() {
        return Ok(None);
    }
    first_usable(tls_sources(host, std::slice::from_ref(member)), page_tls)
}

/// The launches whose TLS files an agent may use for `members`, best first.
///
/// A member's own paths are right even while a change of `[tls]` is rolling out, but may not exist
/// here. Files that were issued to another host are never used: a copy here would not be renewed.
fn tls_sources<'a>(host: &'a Host, members: &'a [Launch]) -> impl Iterator<Item = Launch> + 'a {
    let issued =
        host.spec().ok().flatten().and_then(|spec| Some(spec.pki.as_ref()?.join(HOSTS_DIR)));
    let is_of_other_host = move |launch: &Launch| {
        let (Some(issued), Some(own), Some((trusted, _))) =
            (&issued, host.name(), files_of(launch))
        else {
            return false;
        };
        trusted.starts_with(issued) && !trusted.starts_with(issued.join(bare(own)))
    };
    let local = std::iter::once_with(|| local_launches(host)).flatten();
    members.iter().cloned().chain(local).filter(move |launch| !is_of_other_host(launch))
}

/// The launches of this host's nodes: those that run, those that the spec would start, and the last
/// ones of nodes that have stopped or moved away.
fn local_launches(host: &Host) -> Vec<Launch> {
    let nodes = host.nodes();
    let running = nodes.values();
    let mut launches: Vec<Launch> = running
        .filter_map(|node| Some(node.state.borrow().phase.running()?.launch.clone()))
        .collect();
    let state = host.control.state();
    if let (Ok(Some(spec)), Some(lineage)) = (host.spec(), state.lineage()) {
        let here = spec.nodes.iter().filter(|node| host.name().is_none_or(|own| node.host == own));
        launches.extend(here.map(|it| spec::launch(&spec, it, lineage, &host.settings.manager)));
    }
    for name in state.nodes.keys() {
        let last = NodeDir::of(&host.settings.state_dir, name).read_config(&*host.settings.disk);
        if let Record::Known(config) = last {
            launches.push(config.launch);
        }
    }
    launches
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
