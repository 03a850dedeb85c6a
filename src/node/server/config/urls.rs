//! Validates the URLs that a member listens on and advertises.

use std::net::IpAddr;

use base::flags::{self, Given};

use super::{Config, Listen, Refusal};

/// Checks listen and advertise URLs in etcd's order, with etcd's error texts.
pub(super) fn check(given: &Given, listen: &Listen) -> Result<(), Refusal> {
    for url in
        [&listen.peer, &listen.client, &listen.client_http, &listen.metrics].into_iter().flatten()
    {
        check_bind(url)?;
    }
    for name in ["initial-advertise-peer-urls", "advertise-client-urls"] {
        let urls = given.urls(name);
        for url in &urls {
            if host_of(url).is_empty() {
                let all = urls.join(",");
                return Err(Refusal::invalid(format!(
                    "--{name} {all:?} must be \"host:port\" (unexpected empty host ({url}))"
                )));
            }
        }
    }
    for (name, urls) in [("listen-peer-urls", &listen.peer), ("listen-client-urls", &listen.client)]
    {
        if urls.is_empty() {
            return Err(Refusal::invalid(format!("--{name} must contain at least one URL")));
        }
    }
    Ok(())
}

fn check_bind(url: &str) -> Result<(), Refusal> {
    let host = host_of(url);
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    if url.starts_with("unix") || host == "localhost" || bare.parse::<IpAddr>().is_ok() {
        return Ok(());
    }
    Err(Refusal::invalid(format!("expected IP in URL for binding ({url})")))
}

/// Returns the host of a validated URL. An IPv6 address keeps its brackets.
fn host_of(url: &str) -> &str {
    let address = flags::parse_url(url).map_or("", |(_, address)| address);
    address.rsplit_once(':').map_or(address, |(host, _)| host)
}

/// Rejects Unix sockets for peers and with TLS.
pub(super) fn refuse_unserved(given: &Given, config: &Config) -> Result<(), Refusal> {
    let flags = [
        ("listen-client-urls", true),
        ("listen-client-http-urls", true),
        ("listen-metrics-urls", true),
        ("advertise-client-urls", true),
        ("listen-peer-urls", false),
        ("initial-advertise-peer-urls", false),
    ];
    let given = flags.into_iter().flat_map(|(name, of_clients)| {
        given.urls(name).into_iter().map(move |url| (name, of_clients, url))
    });
    let members = config.cluster.members.values().flatten();
    let members = members.map(|url| ("initial-cluster", false, url.clone()));
    for (name, of_clients, url) in given.chain(members) {
        let reason = match flags::parse_url(&url) {
            Ok(("http" | "https", _)) => continue,
            Ok(("unix", _)) if of_clients => continue,
            Ok(("unix", _)) => "peer URLs must use TCP",
            _ => "Unix sockets are served only without TLS; use the unix: scheme",
        };
        return Err(Refusal::invalid(format!(
            "not supported by etcd-node: --{name} has {url}: {reason}"
        )));
    }
    Ok(())
}
