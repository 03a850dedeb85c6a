//! Translates the options of `member` into a spec edit.

use std::collections::BTreeSet;

use ops::outcome::{Failure, REFUSED, USAGE};
use spec::{
    Loaded, NodeSpec,
    edit::{self, Edit, Setting},
};

use super::{
    arguments::{AddressArgs, MemberAdd, MemberMove, MemberRemove, MemberReplace},
    urls::{self, Keys},
};
use crate::variables;

pub(crate) fn add(add: &MemberAdd) -> Result<Edit, Failure> {
    let mut keys = vec![("host", Setting::Text(add.host.clone()))];
    keys.extend(addresses(&add.addresses, None));
    if let Some(dir) = &add.data_dir {
        let text = dir.to_str().ok_or_else(|| {
            Failure::new(
                USAGE,
                format!("invalid --data-dir {}: a path in the spec must be UTF-8", dir.display()),
            )
        })?;
        keys.push(("data-dir", Setting::Text(text.to_owned())));
    }
    Ok(Edit::Add { name: add.name.clone(), keys })
}

pub(crate) fn remove(remove: &MemberRemove, before: &Loaded) -> Result<Edit, Failure> {
    let node = variables::node(&before.spec, &remove.name)?;
    if before.spec.nodes.len() == 1 {
        let text = format!(
            "cannot remove {}: it is the only node. To replace it, run `etcd-manager member add` \
             first. To shut the cluster down, run `etcd-manager stop`",
            node.name
        );
        return Err(Failure::new(REFUSED, text));
    }
    Ok(Edit::Remove { name: node.name.clone() })
}

pub(crate) fn replace(replace: &MemberReplace, before: &Loaded) -> Result<Edit, Failure> {
    let node = variables::node(&before.spec, &replace.name)?;
    Ok(Edit::Set { name: node.name.clone(), keys: vec![next_incarnation(node)] })
}

/// Changes a node's host, ports or URLs. A move to another machine also replaces the member.
pub(crate) fn relocate(arguments: &MemberMove, before: &Loaded) -> Result<Edit, Failure> {
    let node = variables::node(&before.spec, &arguments.name)?;
    let given = edit::keys_of(&before.text, &node.name);
    let mut keys: Keys = addresses(&arguments.addresses, Some((node, &given)));
    if let Some(host) = arguments.host.as_ref().filter(|host| **host != node.host) {
        keys.push(("host", Setting::Text(host.clone())));
        let is_here = |host: &str| host::is_local(host);
        if !(arguments.keep_data || is_here(&node.host) && is_here(host)) {
            keys.push(next_incarnation(node));
        }
    } else if keys.is_empty() && arguments.host.is_none() {
        let text = format!(
            "nothing to change for {}: pass --host, --peer-port, --client-port, --peer-url, --client-url or --zone",
            node.name
        );
        return Err(Failure::new(USAGE, text));
    }
    let followers = urls::follow(node, &given, &keys);
    keys.extend(followers.map_err(|text| Failure::new(REFUSED, text))?);
    Ok(Edit::Set { name: node.name.clone(), keys })
}

fn next_incarnation(node: &NodeSpec) -> (&'static str, Setting) {
    let next = i64::try_from(node.incarnation.saturating_add(1)).unwrap_or(i64::MAX);
    ("incarnation", Setting::Number(next))
}

/// The keys for ports, URLs and zone. Unless a listen address is given, the node listens on the
/// port of its advertised URL.
fn addresses(addresses: &AddressArgs, node: Option<(&NodeSpec, &BTreeSet<String>)>) -> Keys {
    let mut keys = Keys::new();
    let listens = |key: &str| node.is_some_and(|(_, given)| given.contains(key));
    let sides = [
        (
            ("client-port", addresses.client_port),
            ("listen-client-urls", &addresses.listen_client_urls),
            ("advertise-client-urls", &addresses.client_urls),
        ),
        (
            ("peer-port", addresses.peer_port),
            ("listen-peer-urls", &addresses.listen_peer_urls),
            ("advertise-peer-urls", &addresses.peer_urls),
        ),
    ];
    for ((port_key, port), (listen_key, listen), (advertise_key, advertise)) in sides {
        let implied = advertise.first().and_then(|url| port_of(url));
        let implied = implied.filter(|_| listen.is_empty() && !listens(listen_key));
        if let Some(port) = port.or(implied) {
            keys.push((port_key, Setting::Number(i64::from(port))));
        }
        for (key, urls) in [(listen_key, listen), (advertise_key, advertise)] {
            if !urls.is_empty() {
                keys.push((key, Setting::List(urls.clone())));
            }
        }
    }
    keys.extend(addresses.metrics_port.map(|port| ("metrics-port", Setting::Number(port.into()))));
    if let Some(zone) = &addresses.zone {
        keys.push(("zone", Setting::Text(zone.clone())));
    }
    keys
}

/// Returns `None` for an invalid URL, which the spec parser then reports.
fn port_of(url: &str) -> Option<u16> {
    url.trim_end_matches('/').rsplit_once(':')?.1.parse().ok()
}
