//! Builds a [`NodeSpec`] from one `[[node]]`, and keeps the source spans that collision checks
//! need.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
};

use base::versions::NodeVersion;

use crate::{
    address::{Address, Host, Purpose, Urls},
    cluster::{Binary, LeaderPreference, NodeSpec},
    diagnostic::{Code, Report},
    flags, http_urls, node_limits, paths,
    raw::{Located, Section},
    tls::{self, Tls},
};

/// The default `incarnation`.
pub const INCARNATION_FIRST: u64 = 1;
pub(crate) const METRICS_PORT: &str = "metrics-port";
const METRICS_FLAG: &str = "listen-metrics-urls";
pub(crate) const CLIENT: Side = Side {
    name: "client",
    port_key: "client-port",
    listen_key: "listen-client-urls",
    advertise_key: "advertise-client-urls",
    port_default: 2379,
};
pub(crate) const PEER: Side = Side {
    name: "peer",
    port_key: "peer-port",
    listen_key: "listen-peer-urls",
    advertise_key: "advertise-peer-urls",
    port_default: 2380,
};

/// A node that has been read but not yet checked against the others.
#[derive(Debug)]
pub(crate) struct Draft {
    pub(crate) spec: NodeSpec,
    pub(crate) name: Option<Located<String>>,
    pub(crate) machine: Option<String>,
    pub(crate) client: Urls,
    pub(crate) peer: Urls,
    /// The listener that `metrics-port` adds.
    pub(crate) metrics: Option<Located<Address>>,
    pub(crate) data_dir: Located<PathBuf>,
    pub(crate) wal_dir: Option<Located<PathBuf>>,
    /// The flags in the node's own table, with their spans.
    pub(crate) flag_spans: Vec<Located<String>>,
}

/// The keys and default port for clients or for peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Side {
    pub(crate) name: &'static str,
    port_key: &'static str,
    listen_key: &'static str,
    advertise_key: &'static str,
    port_default: u16,
}

/// Reads one node. Invalid values are reported and left empty. If the file is `broken` by syntax
/// errors, missing keys are not reported.
pub(crate) fn draft(
    section: &Section,
    context: &Context<'_>,
    broken: bool,
    report: &mut Report<'_>,
) -> Draft {
    for key in ["name", "host"].into_iter().filter(|key| !broken && section.given(key).is_none()) {
        let remedy = format!("add `{key} = \"...\"` to this [[node]]");
        report.error(Code::MissingKey, &section.span, format!("the node has no {key}"), remedy);
    }
    let name = section.text("name").and_then(|name| {
        paths::legal_name("node name", &name, report).map(|text| Located::new(text, name.span))
    });
    let host = host(section, report);
    let mut client = urls(CLIENT, section, context, host.as_ref(), report);
    if context.tls.is_transition {
        client.listen.iter_mut().chain(&mut client.advertise).for_each(|url| url.value.tls = true);
    }
    let peer = urls(PEER, section, context, host.as_ref(), report);
    let named = name.as_ref().map_or_default(|name| name.value.clone());
    let data_dir = paths::path(section, "data-dir", context.base).unwrap_or_else(|| {
        let location = name.as_ref().map_or(&section.span, |name| &name.span);
        Located::new(context.dir.join(&named), location.clone())
    });
    let wal_dir = paths::path(section, "wal-dir", context.base);
    let binary = paths::binary(section, context.base).unwrap_or_else(|| context.binary.clone());
    let mut resolved = flags::resolve(section, context.defaults, report);
    let at = host.as_ref().map_or_default(|host| host.value.to_string());
    let own_tls = context.tls.of_node(section, context.base, report);
    resolved.extend(own_tls.flags_of(&named, &at));
    let mut environment = flags::environment(section, context.defaults, report);
    environment.extend(own_tls.environment_of(&named, &at));
    let sections = [section, context.defaults];
    let metrics = add_metrics(sections, host.as_ref(), &mut resolved);
    tls::check(context.tls, sections, &binary, (&client, &peer), report);
    tls::peers::check_allow_lists(context.tls, sections, report);
    let texts = |urls: &[Located<Address>]| urls.iter().map(|url| url.value.to_string()).collect();
    let spec = NodeSpec {
        name: named,
        host: at,
        listen_client_urls: texts(&client.listen),
        advertise_client_urls: texts(&client.advertise),
        listen_peer_urls: texts(&peer.listen),
        advertise_peer_urls: texts(&peer.advertise),
        extra_names: context.tls.extra_names_of(section, report),
        data_dir: data_dir.value.clone(),
        wal_dir: wal_dir.as_ref().map(|dir| dir.value.clone()),
        zone: section.text("zone").map(|zone| zone.value.to_owned()),
        leader: LeaderPreference::read(section, report),
        incarnation: section
            .whole("incarnation")
            .and_then(|given| u64::try_from(*given.value).ok())
            .unwrap_or(INCARNATION_FIRST),
        binary,
        flags: resolved,
        flag_keys: flags::keys(section, context.defaults),
        environment,
    };
    if !context.tls.is_transition {
        http_urls::check(&spec, context.tls.is_on(), sections, report);
    }
    node_limits::check(&spec, context.etcd_version, section, context.defaults, report);
    if context.tls.managed.is_some() {
        node_limits::check_managed_suites(&spec, section, context.defaults, report);
    }
    let flag_spans = section
        .pairs("flags")
        .map_or_else(Vec::new, |pairs| pairs.value.iter().map(|(name, _)| name.clone()).collect());
    let machine = host.map(|host| host.value.machine());
    Draft { spec, name, machine, client, peer, metrics, data_dir, wal_dir, flag_spans }
}

/// Turns `metrics-port` into etcd's flag, unless the spec sets that flag.
fn add_metrics(
    sections: [&Section; 2],
    host: Option<&Located<Host>>,
    flags: &mut BTreeMap<String, String>,
) -> Option<Located<Address>> {
    let port = sections.into_iter().find_map(|section| section.whole(METRICS_PORT))?;
    let host = host.filter(|_| !flags.contains_key(METRICS_FLAG))?;
    let address = default_listen(PEER, &host.value, u16::try_from(*port.value).ok()?).pop()?;
    flags.insert(METRICS_FLAG.to_owned(), address.to_string());
    Some(Located::new(address, sections[0].given(METRICS_PORT).unwrap_or(&host.span).clone()))
}

fn host(section: &Section, report: &mut Report<'_>) -> Option<Located<Host>> {
    let text = section.text("host")?;
    let host = Host::parse(text.value).filter(|host| !host.is_wildcard());
    if host.is_none() {
        let reason = format!("invalid host {:?}", text.value);
        let remedy = "use the IP address or host name of one machine, without a scheme or port";
        report.error(Code::IllegalHost, &text.span, reason, remedy);
    }
    host.map(|host| Located::new(host, text.span))
}

fn urls(
    side: Side,
    section: &Section,
    context: &Context<'_>,
    host: Option<&Located<Host>>,
    report: &mut Report<'_>,
) -> Urls {
    let given = |key: &str, purpose: Purpose, report: &mut Report<'_>| {
        section.urls(key).map(|urls| addresses(key, &urls, purpose, report))
    };
    let listen = given(side.listen_key, Purpose::Listen, report);
    let advertise = given(side.advertise_key, Purpose::Advertise, report);
    if let (Some(port), true) = (section.given(side.port_key), listen.is_some()) {
        let reason = format!("`{}` cannot be combined with `{}`", side.port_key, side.listen_key);
        let remedy = format!("remove one of them; `{}` is usually enough", side.port_key);
        report.error(Code::KeysConflict, port, reason, remedy);
    }
    let listening = listen.as_ref().and_then(|listen| listen.first()).map(|url| url.value.port);
    let port = listening.unwrap_or_else(|| port(side, section, context.defaults));
    let location = section.given(side.port_key).cloned();
    // An invalid port is already reported. Its default would only cause follow-up conflicts.
    if let Some(location) = location.clone().filter(|_| section.whole(side.port_key).is_none()) {
        report.ignore_within(location);
    }
    let default = |build: fn(Side, &Host, u16) -> Vec<Address>| {
        host.map_or_else(Vec::new, |host| {
            let span = location.clone().unwrap_or_else(|| host.span.clone());
            let urls = build(side, &host.value, port);
            let tls = context.tls.is_on() && !(side == PEER && context.tls.is_transition);
            let urls = urls.into_iter().map(|url| Address { tls, ..url });
            urls.map(|url| Located::new(url, span.clone())).collect()
        })
    };
    Urls {
        listen: listen.unwrap_or_else(|| default(default_listen)),
        advertise: advertise
            .unwrap_or_else(|| default(|_, host, port| vec![Address::plain(host.clone(), port)])),
    }
}

fn port(side: Side, section: &Section, defaults: &Section) -> u16 {
    [section, defaults]
        .into_iter()
        .find_map(|section| section.whole(side.port_key))
        .and_then(|port| u16::try_from(*port.value).ok())
        .unwrap_or(side.port_default)
}

/// etcd binds only to IP addresses, so a host name becomes 0.0.0.0. Clients are also served on
/// loopback.
fn default_listen(side: Side, host: &Host, port: u16) -> Vec<Address> {
    let all = Host::Ip(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    let local = Host::Ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
    match host {
        Host::Name(_) if !host.is_loopback() => vec![Address::plain(all, port)],
        host if host.is_loopback() || side == PEER => vec![Address::plain(host.clone(), port)],
        host => vec![Address::plain(host.clone(), port), Address::plain(local, port)],
    }
}

fn addresses(
    key: &str,
    urls: &Located<&[Located<String>]>,
    purpose: Purpose,
    report: &mut Report<'_>,
) -> Vec<Located<Address>> {
    if urls.value.is_empty() {
        let reason = format!("`{key}` is empty");
        let remedy = "add a URL, or remove the key to use its default";
        report.error(Code::OutOfRange, &urls.span, reason, remedy);
    }
    let mut read = Vec::new();
    for url in urls.value {
        match Address::parse(&url.value, purpose) {
            Ok(address) => read.push(Located::new(address, url.span.clone())),
            Err((reason, remedy)) => {
                report.error(Code::IllegalUrl, &url.span, reason, remedy);
            }
        }
    }
    read
}

/// The cluster-wide settings that are needed to read a node.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    /// The directory of the spec file.
    pub(crate) base: &'a Path,
    /// `[cluster] dir`
    pub(crate) dir: &'a Path,
    pub(crate) defaults: &'a Section,
    /// `[defaults] binary`
    pub(crate) binary: &'a Binary,
    /// `[cluster] etcd-version`
    pub(crate) etcd_version: Option<NodeVersion>,
    /// `[tls]`
    pub(crate) tls: &'a Tls,
}
