//! Discovery through DNS SRV records: `_etcd-server-ssl._tcp` for `https` peer URLs and
//! `_etcd-server._tcp` for `http`. `--discovery-srv-name` adds a suffix to both service names.

use std::{collections::BTreeMap, io, net::SocketAddr};

use base::flags;
use hickory_resolver::{
    TokioResolver,
    proto::rr::{RData, RecordType},
};

use super::{Members, parse};

/// Why SRV discovery failed.
#[derive(Debug, thiserror::Error)]
pub enum SrvError {
    /// The system's resolver configuration cannot be read.
    #[error("cannot read the system's DNS configuration: {0}")]
    Resolver(String),
    /// The records list no usable member.
    #[error("{0}")]
    None(String),
    /// The records list only other members.
    #[error("cannot find local etcd member {0:?} in SRV records")]
    NotListed(String),
}

/// The target of an SRV record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Target {
    /// Without the trailing dot.
    pub(super) host: String,
    pub(super) port: u16,
    /// The host's current address, or `None` if it cannot be resolved.
    pub(super) address: Option<SocketAddr>,
}

/// Returns the members in the SRV records. This member is the record that resolves to one of its
/// advertised addresses.
pub(super) async fn members(
    domain: &str,
    service: &str,
    name: &str,
    peer_urls: &[String],
) -> Result<Members, SrvError> {
    let suffix = if service.is_empty() { String::new() } else { format!("-{service}") };
    let own = own_addresses(peer_urls).await.map_err(|error| SrvError::None(error.to_string()))?;
    let resolver =
        TokioResolver::builder_tokio().and_then(hickory_resolver::ResolverBuilder::build);
    let resolver = resolver.map_err(|error| SrvError::Resolver(error.to_string()))?;
    let (mut found, mut failures) = (DiscoveredMembers::default(), Vec::new());
    for (scheme, service) in [("https", "etcd-server-ssl"), ("http", "etcd-server")] {
        let service = format!("{service}{suffix}");
        match targets(&resolver, &service, domain).await {
            Ok(targets) => found.take(scheme, &targets, &own, name),
            Err(reason) => {
                failures.push(format!("error querying DNS SRV records for _{service} {reason}"));
            }
        }
    }
    tracing::info!(domain, found_cluster = found.pairs.join(","), "SRV records were read");
    if found.pairs.is_empty() {
        failures.append(&mut found.mismatches);
        return Err(SrvError::None(failures.join("; ")));
    }
    for warning in failures.iter().chain(&found.mismatches) {
        tracing::warn!(warning, "failed to resolve during SRV discovery");
    }
    let members = parse(&found.pairs.join(",")).unwrap_or_default();
    if members.contains_key(name) { Ok(members) } else { Err(SrvError::NotListed(name.to_owned())) }
}

/// The `name=url` pairs collected so far.
#[derive(Debug, Default)]
pub(super) struct DiscoveredMembers {
    pub(super) pairs: Vec<String>,
    pub(super) mismatches: Vec<String>,
    unnamed: usize,
}

impl DiscoveredMembers {
    /// Adds records. Other members get numbers as names, which suffices because member IDs derive
    /// from URLs.
    pub(super) fn take(
        &mut self,
        scheme: &str,
        targets: &[Target],
        own: &BTreeMap<SocketAddr, String>,
        name: &str,
    ) {
        for Target { host, port, address } in targets {
            let host = if host.contains(':') { format!("[{host}]") } else { host.clone() };
            let url = format!("{scheme}://{host}:{port}");
            let Some(address) = address else {
                self.mismatches.push(format!("cannot resolve {host} from the SRV records"));
                continue;
            };
            match own.get(address) {
                Some(advertised) if !advertised.starts_with(&format!("{scheme}://")) => {
                    self.mismatches.push(format!(
                        "bootstrap at {url} from DNS has scheme mismatch with expected peer {advertised}"
                    ));
                }
                Some(_) => self.pairs.push(format!("{name}={url}")),
                None => {
                    self.pairs.push(format!("{}={url}", self.unnamed));
                    self.unnamed += 1;
                }
            }
        }
    }
}

async fn own_addresses(peer_urls: &[String]) -> io::Result<BTreeMap<SocketAddr, String>> {
    let mut own = BTreeMap::new();
    for url in peer_urls {
        let (_, authority) = flags::parse_url(url).map_err(io::Error::other)?;
        if let Some(address) = address_of(authority).await? {
            own.insert(address, url.clone());
        }
    }
    Ok(own)
}

/// Resolves a name as Go does: the first IPv4 address, or else the first address.
async fn address_of(authority: &str) -> io::Result<Option<SocketAddr>> {
    let mut all: Vec<SocketAddr> = tokio::net::lookup_host(authority).await?.collect();
    all.sort_by_key(SocketAddr::is_ipv6);
    Ok(all.first().copied())
}

async fn targets(
    resolver: &TokioResolver,
    service: &str,
    domain: &str,
) -> Result<Vec<Target>, String> {
    let name = format!("_{service}._tcp.{domain}");
    let answer = resolver.lookup(name, RecordType::SRV).await;
    let answer = answer.map_err(|error| error.to_string())?;
    let records = answer.answers().iter().filter_map(|record| match &record.data {
        RData::SRV(srv) => Some((srv.priority, srv.target.to_ascii(), srv.port)),
        _ => None,
    });
    let mut records: Vec<(u16, String, u16)> = records.collect();
    records.sort_unstable();
    let mut targets = Vec::new();
    for (_, host, port) in records {
        let host = host.trim_end_matches('.').to_owned();
        let address = address_of(&format!("{host}:{port}")).await.unwrap_or(None);
        targets.push(Target { host, port, address });
    }
    Ok(targets)
}
