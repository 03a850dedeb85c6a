//! Translates `[tls]` into each node's flags, and rejects URLs and flags that contradict it. Also
//! lists the names that a host's certificates need.

pub(crate) mod names;
pub(crate) mod peers;
pub(crate) mod transition;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::Duration,
};

pub use self::peers::{HOST_MARKER, RESTRICT_PEERS};
use crate::{
    address::{Address, Urls, host_and_port},
    cluster::{Binary, ClusterSpec, NodeSpec},
    diagnostic::{Code, Report},
    paths,
    raw::{Located, Section},
};

/// The node variable that holds the manager's CA bundle when clients need no certificate. etcd has
/// no flag for that.
pub const MANAGER_TRUSTS: &str = "EM_TRUSTED_CA_FILE";
/// The node variables that hold the manager's client certificate and key. etcd's flags for a client
/// key pair would make the node use them too.
pub const MANAGER_SHOWS: [&str; 2] = ["EM_CLIENT_CERT_FILE", "EM_CLIENT_KEY_FILE"];
/// The subdirectory of the PKI directory that has one directory per host.
pub const HOSTS_DIR: &str = "hosts";
/// The CA bundle in each host's and user's directory.
pub const BUNDLE_FILE: &str = "ca.pem";
/// The default of `lifetime`: 90 days.
const LIFETIME: Duration = Duration::from_secs(90 * 24 * 60 * 60);
/// The limits of `lifetime`. An agent needs a few seconds for a renewal, and a CA lasts ten years.
const LIFETIMES: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(10)..=Duration::from_secs(3650 * 24 * 60 * 60);
/// The flags that `renew` sets to the agent's revocation list.
const CRL_FLAGS: [&str; 2] = ["client-crl-file", "peer-crl-file"];

/// The key that decides whether a client's certificate names its etcd user.
pub(crate) const CLIENT_CERT_USER: &str = "client-cert-user";

/// The use of client certificates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientCertificate {
    NotRequired,
    /// etcd's `--trusted-ca-file` alone.
    Required,
    /// With `--client-cert-auth`, the common name is also the etcd user.
    NamesUser,
}

impl ClientCertificate {
    fn read(section: &Section) -> Self {
        let is_on = |key| section.switch(key).is_none_or(|on| *on.value);
        match (is_on("client-cert-auth"), is_on(CLIENT_CERT_USER)) {
            (false, _) => Self::NotRequired,
            (true, false) => Self::Required,
            (true, true) => Self::NamesUser,
        }
    }
}

/// TLS files by key, with `{node}` and `{host}` unexpanded.
type Paths = BTreeMap<&'static str, String>;

/// The parsed `[tls]` section.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Tls {
    /// The flags to set, with `{node}` and `{host}` unexpanded. `None` without TLS.
    flags: Option<BTreeMap<&'static str, String>>,
    /// The manager's CA bundle for nodes that do not require client certificates.
    manager_trusts: Option<String>,
    /// The manager's client certificate and key, if they differ from the node's own.
    manager_shows: Option<[String; 2]>,
    /// The file keys and `client-cert-auth`, in `files` mode.
    files: Option<(Paths, ClientCertificate)>,
    /// The PKI directory, in `managed` mode.
    pub(crate) managed: Option<PathBuf>,
    /// The lifetime of certificates, with `renew = true`.
    pub(crate) renewal: Option<Duration>,
    /// The value of `restrict-peers`, if it is set in `managed` mode.
    restricts_peers: Option<bool>,
    /// The value of `transition`.
    pub(crate) is_transition: bool,
    /// The value of `extra-names`.
    extra_names: Vec<String>,
}

/// Each key of `[tls]`, its flag, and the key that supplies its default.
const FILES: &[(&str, &str, Option<&str>)] = &[
    ("cert-file", "cert-file", None),
    ("key-file", "key-file", None),
    ("trusted-ca-file", "trusted-ca-file", None),
    ("peer-cert-file", "peer-cert-file", Some("cert-file")),
    ("peer-key-file", "peer-key-file", Some("key-file")),
    ("peer-trusted-ca-file", "peer-trusted-ca-file", Some("trusted-ca-file")),
];

/// Keys that must be set together.
const PAIRS: &[(&str, &str)] =
    &[("peer-cert-file", "peer-key-file"), ("client-cert-file", "client-key-file")];

/// Flags that `[tls]` sets or that conflict with it.
pub(crate) const CLIENT_FLAGS: &[&str] = &[
    "auto-tls",
    "cert-file",
    "client-cert-auth",
    "client-cert-file",
    "client-key-file",
    "key-file",
    "trusted-ca-file",
];
pub(crate) const PEER_FLAGS: &[&str] = &[
    "peer-auto-tls",
    "peer-cert-file",
    "peer-client-cert-auth",
    "peer-client-cert-file",
    "peer-client-key-file",
    "peer-key-file",
    "peer-trusted-ca-file",
];
/// Flags that require `[tls]`.
const CLIENT_LISTS: &[&str] = &["client-cert-allowed-hostname", "client-crl-file"];
const PEER_LISTS: &[&str] =
    &["peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-crl-file"];

impl Tls {
    pub(crate) fn is_on(&self) -> bool {
        self.flags.is_some()
    }

    /// The settings of one node, whose own file keys override those of `[tls]`.
    pub(crate) fn of_node(&self, node: &Section, base: &Path, report: &mut Report<'_>) -> Self {
        let Some((shared, clients)) = &self.files else {
            for (key, span) in file_keys().filter_map(|key| Some((key, node.given(key)?))) {
                let reason = format!("`{key}` requires [tls] mode \"files\"");
                let remedy = "remove it, or set mode = \"files\" under [tls]";
                report.error(Code::KeysConflict, span, reason, remedy);
            }
            return self.clone();
        };
        check_pairs(node, shared, report);
        with_files(shared.clone().into_iter().chain(paths(node, base)).collect(), *clients)
    }

    pub(crate) fn extra_names_of(
        &self,
        node: &Section,
        report: &mut Report<'_>,
    ) -> BTreeSet<String> {
        let own = names::read(node, self.managed.is_some(), report);
        self.extra_names.iter().cloned().chain(own).collect()
    }

    /// The TLS flags of one node.
    pub(crate) fn flags_of(&self, node: &str, host: &str) -> BTreeMap<String, String> {
        let flags = self.flags.iter().flatten();
        flags.map(|(flag, value)| ((*flag).to_owned(), placed(value, node, host))).collect()
    }

    /// The variables that the manager reads from a node's environment.
    pub(crate) fn environment_of(&self, node: &str, host: &str) -> BTreeMap<String, String> {
        let trusts = self.manager_trusts.iter().map(|file| (MANAGER_TRUSTS, file));
        let shows =
            self.manager_shows.iter().flat_map(|files| MANAGER_SHOWS.into_iter().zip(files));
        let all = trusts.chain(shows);
        all.map(|(name, file)| (name.to_owned(), placed(file, node, host))).collect()
    }
}

/// Expands `{node}` and `{host}` in a path. IPv6 hosts lose their brackets.
fn placed(path: &str, node: &str, host: &str) -> String {
    path.replace("{node}", node).replace("{host}", bare(host))
}

pub(crate) fn read(
    section: &Section,
    nodes: &[Section],
    base: &Path,
    report: &mut Report<'_>,
) -> Tls {
    let tls = read_mode(section, nodes, base, report);
    let extra_names = names::read(section, tls.managed.is_some(), report);
    Tls { is_transition: transition::read(section, tls.is_on(), report), extra_names, ..tls }
}

fn read_mode(section: &Section, nodes: &[Section], base: &Path, report: &mut Report<'_>) -> Tls {
    let is_managed = section.text("mode").is_some_and(|mode| mode.value == "managed");
    if let Some(on) = section.switch("renew").filter(|on| *on.value && !is_managed) {
        let remedy = "remove `renew`, or set mode = \"managed\"";
        report.error(Code::KeysConflict, &on.span, "`renew` requires mode \"managed\"", remedy);
    }
    let renewal = renewal(section, report);
    let restricts_peers = peers::read(section, is_managed, report);
    let Some(mode) = section.text("mode") else { return Tls::default() };
    match mode.value {
        "off" => return Tls::default(),
        "files" => {}
        "managed" => return managed(section, base, renewal, restricts_peers, report),
        other => {
            let reason = format!("unknown TLS mode {other:?}");
            let remedy = "use \"managed\", \"files\" or \"off\"";
            report.error(Code::NoTls, &mode.span, reason, remedy);
            return Tls::default();
        }
    }
    for key in required_keys() {
        if section.given(key).is_some() {
            continue;
        }
        let lacking: Vec<&Section> =
            nodes.iter().filter(|node| node.given(key).is_none()).collect();
        if lacking.len() == nodes.len() {
            let remedy = format!("add `{key} = \"...\"` under [tls]");
            let reason = format!("mode \"files\" requires `{key}`");
            report.error(Code::MissingKey, &mode.span, reason, remedy);
            continue;
        }
        for node in lacking {
            let remedy = format!("add `{key} = \"...\"` to this [[node]], or under [tls]");
            report.error(Code::MissingKey, &node.span, format!("the node has no `{key}`"), remedy);
        }
    }
    check_pairs(section, &BTreeMap::new(), report);
    if let Some(span) = section.given("dir") {
        let remedy = "remove `dir`, or set mode = \"managed\"";
        report.error(Code::KeysConflict, span, "`dir` requires mode \"managed\"", remedy);
    }
    with_files(paths(section, base), ClientCertificate::read(section))
}

/// The keys that name TLS files, in `[tls]` and in a `[[node]]`.
pub(crate) fn file_keys() -> impl Iterator<Item = &'static str> {
    FILES.iter().map(|(key, ..)| *key).chain(["client-cert-file", "client-key-file"])
}

fn required_keys() -> impl Iterator<Item = &'static str> {
    FILES.iter().filter(|(.., otherwise)| otherwise.is_none()).map(|(key, ..)| *key)
}

fn paths(section: &Section, base: &Path) -> Paths {
    let path = |key| Some((key, paths::path(section, key, base)?.value.display().to_string()));
    file_keys().filter_map(path).collect()
}

/// Reports a key whose partner is neither in the section nor `inherited`.
fn check_pairs(section: &Section, inherited: &Paths, report: &mut Report<'_>) {
    for (one, other) in PAIRS.iter().filter(|(one, _)| !inherited.contains_key(one)) {
        let ((Some(span), None) | (None, Some(span))) = (section.given(one), section.given(other))
        else {
            continue;
        };
        let reason = format!("`{one}` and `{other}` must be set together");
        report.error(Code::MissingKey, span, reason, "set both or neither");
    }
}

/// The settings of `files` mode.
fn with_files(paths: Paths, clients: ClientCertificate) -> Tls {
    let mut flags = paths.clone();
    for (key, flag, otherwise) in FILES {
        let path = paths.get(key).or_else(|| paths.get((*otherwise)?));
        flags.extend(path.map(|path| (*flag, path.clone())));
    }
    let mut manager_trusts = None;
    if clients == ClientCertificate::NamesUser {
        flags.insert("client-cert-auth", "true".to_owned());
    } else if clients == ClientCertificate::NotRequired {
        // etcd requires client certificates whenever a trusted CA file is set.
        manager_trusts = flags.remove("trusted-ca-file");
    }
    flags.insert("peer-client-cert-auth", "true".to_owned());
    Tls { flags: Some(flags), manager_trusts, files: Some((paths, clients)), ..Tls::default() }
}

/// Reads `renew` and `lifetime`.
fn renewal(section: &Section, report: &mut Report<'_>) -> Option<Duration> {
    let renews = section.switch("renew").is_some_and(|on| *on.value);
    let Some(lifetime) = section.duration("lifetime") else { return renews.then_some(LIFETIME) };
    if !renews {
        let remedy = "add `renew = true` under [tls], or remove `lifetime`";
        report.error(Code::KeysConflict, &lifetime.span, "`lifetime` requires `renew`", remedy);
    } else if !LIFETIMES.contains(lifetime.value) {
        let reason = "`lifetime` must be between 10 seconds and 3650 days";
        report.error(Code::OutOfRange, &lifetime.span, reason, "use a value such as \"90d\"");
    }
    renews.then_some(Duration::from_secs(lifetime.value.as_secs()))
}

/// Reads `managed` mode, which uses the layout of `etcd-manager pki`.
fn managed(
    section: &Section,
    base: &Path,
    renewal: Option<Duration>,
    restricts_peers: Option<bool>,
    report: &mut Report<'_>,
) -> Tls {
    for key in file_keys() {
        if let Some(span) = section.given(key) {
            let reason = format!("`{key}` requires mode \"files\"");
            let remedy = "remove it: mode \"managed\" uses the files under `dir`";
            report.error(Code::KeysConflict, span, reason, remedy);
        }
    }
    let dir = paths::path(section, "dir", base)
        .map_or_else(|| paths::resolve(base, "pki"), |dir| dir.value);
    let directory = dir.join(HOSTS_DIR).join("{host}");
    let file = |name: &str| directory.join(name).display().to_string();
    let bundle = file(BUNDLE_FILE);
    let mut flags = BTreeMap::from([
        ("cert-file", file("server.pem")),
        ("key-file", file("server-key.pem")),
        ("peer-cert-file", file("peer.pem")),
        ("peer-key-file", file("peer-key.pem")),
        ("peer-trusted-ca-file", bundle.clone()),
        ("peer-client-cert-auth", "true".to_owned()),
    ]);
    let clients = ClientCertificate::read(section);
    let demanded = clients != ClientCertificate::NotRequired;
    if demanded {
        flags.insert("trusted-ca-file", bundle.clone());
    }
    if clients == ClientCertificate::NamesUser {
        flags.insert("client-cert-auth", "true".to_owned());
    }
    if renewal.is_some() {
        flags.extend(CRL_FLAGS.map(|flag| (flag, file("crl.der"))));
    }
    if restricts_peers == Some(true) {
        flags.insert(peers::FLAG, HOST_MARKER.to_owned());
    }
    Tls {
        renewal,
        restricts_peers,
        flags: Some(flags),
        manager_trusts: (!demanded).then_some(bundle),
        manager_shows: demanded.then(|| [file("client.pem"), file("client-key.pem")]),
        managed: Some(dir),
        ..Tls::default()
    }
}

/// Reports URLs and flags that contradict `[tls]`. Without `[tls]`, upstream etcd may still
/// configure peer TLS through flags.
pub(crate) fn check(
    tls: &Tls,
    sections: [&Section; 2],
    binary: &Binary,
    urls: (&Urls, &Urls),
    report: &mut Report<'_>,
) {
    let all_peers = tls.is_on() || *binary == Binary::InTree;
    check_urls(tls, "client", urls.0, report);
    if tls.is_transition {
        transition::check_peer_urls(urls.1, report);
    } else if all_peers {
        check_urls(tls, "peer", urls.1, report);
    }
    for section in sections {
        let Some(flags) = section.pairs("flags") else { continue };
        for (name, value) in flags.value {
            let flag = name.value.as_str();
            let ours = CLIENT_FLAGS.contains(&flag) || (all_peers && PEER_FLAGS.contains(&flag));
            let ours = ours || (tls.renewal.is_some() && CRL_FLAGS.contains(&flag));
            let list = CLIENT_LISTS.contains(&flag) || (all_peers && PEER_LISTS.contains(&flag));
            if (ours || (list && !tls.is_on())) && !["", "false"].contains(&value.value.as_str()) {
                report_flag(tls, name, report);
            }
        }
    }
}

fn check_urls(tls: &Tls, side: &str, urls: &Urls, report: &mut Report<'_>) {
    for (url, listens) in urls
        .listen
        .iter()
        .map(|url| (url, true))
        .chain(urls.advertise.iter().map(|url| (url, false)))
    {
        if url.value.tls == tls.is_on()
            || (tls.is_on() && side == "client" && listens && is_local(&url.value))
        {
            continue;
        }
        let (reason, remedy) = if tls.is_on() {
            (
                format!("{side} URL {} is plaintext, but [tls] is enabled", url.value),
                "use https; plaintext is allowed only for client listen URLs on loopback",
            )
        } else {
            (
                format!("{side} URL {} uses TLS, but [tls] is not enabled", url.value),
                "add a [tls] table with mode = \"managed\" or \"files\", or use http on a network that you trust",
            )
        };
        report.error(Code::NoTls, &url.span, reason, remedy);
    }
}

fn is_local(url: &Address) -> bool {
    url.host.is_loopback()
}

fn report_flag(tls: &Tls, name: &Located<String>, report: &mut Report<'_>) {
    let flag = &name.value;
    let (reason, remedy) = if tls.is_on() && CRL_FLAGS.contains(&flag.as_str()) {
        let remedy = "remove it, and revoke certificates with `etcd-manager pki revoke`";
        (format!("`{flag}` is set by [tls] renew"), remedy)
    } else if tls.is_on() {
        (format!("`{flag}` is set by [tls]"), "remove it, and use the keys of [tls]")
    } else {
        (
            format!("`{flag}` requires TLS, but [tls] is not enabled"),
            "add a [tls] table with mode = \"files\" and its keys",
        )
    };
    report.error(Code::NoTls, &name.span, reason, remedy);
}

/// Strips the brackets from an IPv6 host, for certificates and directory names.
pub fn bare(host: &str) -> &str {
    host.trim_start_matches('[').trim_end_matches(']')
}

/// The names that a host's certificates must be valid for. `None` if the spec has no node on that
/// host.
#[must_use]
pub fn names_of_host(spec: &ClusterSpec, host: &str) -> Option<Vec<String>> {
    let mut names = BTreeSet::new();
    for node in spec.nodes.iter().filter(|node| bare(&node.host) == bare(host)) {
        names.insert(bare(&node.host).to_owned());
        names.extend(node.extra_names.iter().cloned());
        names.extend(hosts(&[
            &node.advertise_client_urls,
            &node.listen_client_urls,
            &node.advertise_peer_urls,
            &node.listen_peer_urls,
        ]));
    }
    (!names.is_empty()).then(|| names.into_iter().collect())
}

/// The `extra-names` of a host that a certificate with these `names` lacks.
#[must_use]
pub fn missing_names<'a>(spec: &'a ClusterSpec, host: &str, names: &[String]) -> Vec<&'a str> {
    let nodes = spec.nodes.iter().filter(|node| bare(&node.host) == bare(host));
    let wanted: BTreeSet<&str> =
        nodes.flat_map(|node| &node.extra_names).map(String::as_str).collect();
    wanted
        .into_iter()
        .filter(|it| !names.iter().any(|name| name.eq_ignore_ascii_case(it)))
        .collect()
}

/// The host names that clients and the manager use to reach a node.
pub fn client_hosts(node: &NodeSpec) -> BTreeSet<String> {
    hosts(&[&node.advertise_client_urls, node.listen_client_urls.get(..1).unwrap_or_default()])
}

/// The host names that peers use to reach a node.
pub fn peer_hosts(node: &NodeSpec) -> BTreeSet<String> {
    hosts(&[&node.advertise_peer_urls])
}

fn hosts(lists: &[&[String]]) -> BTreeSet<String> {
    let urls = lists.iter().flat_map(|urls| urls.iter());
    let hosts = urls.filter_map(|url| {
        let (host, _port) = host_and_port(url)?;
        Some(bare(host).to_owned())
    });
    hosts.filter(|host| !["0.0.0.0", "::"].contains(&host.as_str())).collect()
}
