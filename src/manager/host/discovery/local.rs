//! Determines which hosts of a spec are this machine.

use std::{
    collections::BTreeSet,
    net::{IpAddr, ToSocketAddrs},
    panic::resume_unwind,
    thread,
};

use spec::ClusterSpec;
use supervise::process::is_local_address;

/// The spec's hosts that are not this machine, without duplicates and in the spec's order. A name
/// that cannot be resolved counts as remote.
#[must_use]
pub fn remote_hosts(spec: &ClusterSpec) -> Vec<String> {
    let mut observed = BTreeSet::new();
    let hosts = spec.nodes.iter().map(|node| &node.host).filter(|host| observed.insert(*host));
    // Each lookup may wait for a silent name server.
    thread::scope(|scope| {
        let lookups: Vec<_> =
            hosts.map(|host| scope.spawn(|| (!is_local(host)).then(|| host.clone()))).collect();
        lookups
            .into_iter()
            .filter_map(|it| it.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    })
}

/// Whether a host is this machine.
#[must_use]
pub fn is_local(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    if let Ok(address) = bare.parse::<IpAddr>() {
        return is_local_address(address);
    }
    let Ok(addresses) = (bare, 0).to_socket_addrs() else { return false };
    let addresses: Vec<IpAddr> = addresses.map(|address| address.ip()).collect();
    !addresses.is_empty() && addresses.into_iter().all(is_local_address)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_names_and_addresses_are_this_machine() {
        assert!(is_local("127.0.0.1"));
        assert!(is_local("[::1]"));
        assert!(is_local("localhost"));
        assert!(!is_local("192.0.2.77"));
        assert!(!is_local("no-such-host.invalid"));
    }
}
