//! Times the lookup of each host name that the spec advertises.

use std::{collections::BTreeSet, time::Duration};

use futures::future::join_all;
use tokio::{net::lookup_host, time::timeout};

use super::{Check, Endpoint, Finding};

/// The resolver waits at least a second for a silent name server.
const LOOKUP_SLOW: Duration = Duration::from_millis(900);

/// Asks the system's resolver, because connections may be using remembered addresses.
pub(super) async fn check(endpoints: &[Endpoint]) -> Option<Finding> {
    let hosts = endpoints.iter().filter_map(|it| it.address.rsplit_once(':'));
    let names: BTreeSet<&str> = hosts.map(|(host, _)| host).collect();
    let lookups = names.into_iter().map(|name| async move {
        match timeout(LOOKUP_SLOW, lookup_host(format!("{name}:0"))).await {
            Ok(Ok(_)) => None,
            Ok(Err(_)) => Some(format!("{name} fails")),
            Err(_elapsed) => Some(format!("{name} takes more than {LOOKUP_SLOW:?}")),
        }
    });
    let faults: Vec<String> = join_all(lookups).await.into_iter().flatten().collect();
    let remedy =
        "check that each name server in /etc/resolv.conf answers, or add the names to /etc/hosts";
    (!faults.is_empty()).then(|| {
        Finding::warning(Check::Ports, format!("name lookup: {}", faults.join(", ")), remedy)
    })
}
