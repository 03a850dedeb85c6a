//! Support for adoption: describes running etcd processes, generates a spec that matches them, and
//! compares them with an existing spec.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use base::{
    flags::{self, Flag},
    versions::{Program, Release},
};
use serde::{Deserialize, Serialize};
use toml_edit::{Array, Value};
use uuid::Uuid;

use crate::{
    ClusterSpec, Lineage, NodeSpec,
    address::host_and_port,
    etcd_version::ETCD_VERSION,
    flags::{PRODUCT_DEFAULTS, is_reserved},
    launch::{Launch, LaunchChange, launch},
    paths::{AGENT_PORT, name_from},
    tls::{
        CLIENT_CERT_USER, CLIENT_FLAGS, MANAGER_SHOWS, MANAGER_TRUSTS, PEER_FLAGS, bare, file_keys,
    },
};

/// The cluster name if the processes have no usable `--initial-cluster-token`.
const NAME_OTHERWISE: &str = "etcd";
const ADVERTISED: &str = "advertise-client-urls";
const PEER_CERT_AUTH: &str = "peer-client-cert-auth";

/// Flags that are not compared: etcd ignores them once it has data, or they locate that data.
const SETTLED: [&str; 7] = [
    "name",
    "data-dir",
    "wal-dir",
    "initial-advertise-peer-urls",
    "initial-cluster",
    "initial-cluster-state",
    "initial-cluster-token",
];

/// A running etcd process that the manager did not start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FoundNode {
    /// Its `--name`.
    pub name: String,
    pub binary: PathBuf,
    /// The etcd version, such as `3.4.23`.
    pub version: String,
    /// `None` if it runs as the agent's user.
    pub user: Option<String>,
    pub data_dir: PathBuf,
    /// Set if the WAL is outside the data directory.
    pub wal_dir: Option<PathBuf>,
    /// The flags that were set by any means, under their canonical names and with absolute paths.
    pub flags: BTreeMap<String, String>,
    /// The environment variables that affect its behaviour.
    pub environment: BTreeMap<String, String>,
}

impl FoundNode {
    fn program(&self) -> Program {
        Program::parse(&self.version, false).unwrap_or(Program::OURS)
    }

    /// Whether the process's version has this setting, as a flag or a feature gate.
    fn has(&self, flag: &Flag) -> bool {
        let program = self.program();
        self.flags.contains_key(flag.name)
            || program.name_of(flag).is_some()
            || flag.gate().is_some_and(|gate| gate.releases.contains(program.version))
    }

    /// The effective value of a flag.
    fn value<'a>(&'a self, flag: &'a Flag) -> &'a str {
        self.flags.get(flag.name).map_or_else(|| flag.default_of(&self.version), String::as_str)
    }

    /// The effective value of a URL list flag.
    #[must_use]
    pub fn urls(&self, name: &str) -> Vec<String> {
        let value = flags::find(name).map_or("", |flag| self.value(flag));
        value.split(',').map(|url| url.trim().to_owned()).filter(|url| !url.is_empty()).collect()
    }

    /// The file that a flag names.
    fn file(&self, name: &str) -> Option<&str> {
        self.flags.get(name).map(String::as_str).filter(|file| !file.is_empty())
    }

    /// A valid cluster name that is derived from the process's token and ends with `suffix`.
    #[must_use]
    pub fn cluster_name(&self, suffix: &str) -> String {
        let token = self.flags.get("initial-cluster-token");
        let name = token.and_then(|token| name_from(token, suffix));
        name.unwrap_or_else(|| format!("{NAME_OTHERWISE}{suffix}"))
    }

    /// The port of the first client listener.
    #[must_use]
    pub fn client_port(&self) -> Option<u16> {
        let urls = self.urls("listen-client-urls");
        urls.iter().find_map(|url| host_and_port(url)?.1.parse().ok())
    }

    /// The first of `urls` with a wildcard address, at which no other host can reach a member.
    #[must_use]
    pub fn wildcard_in(urls: &[String]) -> Option<&String> {
        urls.iter().find(|url| host_and_port(url).is_some_and(|(host, _)| is_wildcard(host)))
    }

    /// The advertised client URLs. A wildcard address becomes `host`, or the listener's address if
    /// the process does not listen on `host`.
    #[must_use]
    pub fn client_urls_on(&self, host: &str) -> Vec<String> {
        let listeners = self.urls("listen-client-urls");
        let mut urls = Vec::new();
        for mut url in self.urls(ADVERTISED) {
            if let Some((any, port)) = host_and_port(&url).filter(|(at, _)| is_wildcard(at)) {
                let bound = listeners.iter().filter_map(|url| host_and_port(url));
                let bound: Vec<&str> = bound.filter(|it| it.1 == port).map(|it| it.0).collect();
                let is_served = bound.iter().any(|at| *at == host || is_wildcard(at));
                let address = bound.first().copied().filter(|_| !is_served).unwrap_or(host);
                url = url.replacen(any, address, 1);
            }
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        urls
    }

    /// Whether the value only spells out the effect of a peer CA, which from etcd 3.4 requires
    /// certificates by itself. The flag for clients does more: it takes the user from the certificate.
    fn is_implied(&self, flag: &Flag, value: &str) -> bool {
        flag.name == PEER_CERT_AUTH
            && flag.is_same(value, "true")
            && self.file("peer-trusted-ca-file").is_some()
    }

    /// The changes at the next restart that [`differences`] omits, because no spec can avoid them.
    /// Each is a flag and its effect.
    #[must_use]
    pub fn unavoidable_changes(&self, node: &NodeSpec) -> Vec<String> {
        let mut changes = Vec::new();
        for flag in flags::settings() {
            let (name, running) = (flag.name, self.value(flag));
            let is_generated =
                SETTLED.contains(&name) || name == ETCD_VERSION || name.ends_with("-urls");
            if let Some(desired) = node.flags.get(name) {
                if self.is_implied(flag, desired) && !flag.is_same(running, desired) {
                    let effect = if self.program().release() < Release::V3_4 {
                        "peers must then present a certificate"
                    } else {
                        "its peer CA already has this effect"
                    };
                    changes.push(format!("{name} {running} -> {desired} ({effect})"));
                }
            } else if is_reserved(name)
                && !is_generated
                && !flag.is_same(running, flag.default_of(&self.version))
            {
                // The value may be a discovery password.
                changes.push(format!("{name} to unset (a spec cannot have this flag)"));
            }
        }
        changes
    }

    /// The process's settings as a [`Launch`]. Equivalent values take the spelling of `desired`, so
    /// any remaining difference is a reason to restart.
    #[must_use]
    pub fn launch_alongside(&self, desired: &Launch) -> Launch {
        let mut environment = self.environment.clone();
        for (name, value) in &desired.environment {
            let Some(flag) = flags::settings().find(|flag| flag.environment_name() == *name) else {
                // Only the manager reads these variables.
                if *name == MANAGER_TRUSTS || MANAGER_SHOWS.contains(&name.as_str()) {
                    environment.insert(name.clone(), value.clone());
                }
                continue;
            };
            if flag.name == ETCD_VERSION {
                let running = Release::parse(&self.version).map(|it| it.to_string());
                environment.extend(running.map(|running| (name.clone(), running)));
                continue;
            }
            let running = self.value(flag);
            // Agents dial the recorded URL, and a wildcard would lead each to its own host.
            let is_unusable =
                flag.name == ADVERTISED && Self::wildcard_in(&self.urls(ADVERTISED)).is_some();
            let is_same = SETTLED.contains(&flag.name)
                || self.is_implied(flag, value)
                || is_unusable
                || !self.has(flag)
                || flag.is_same(running, value);
            let value = if is_same { value.clone() } else { running.to_owned() };
            environment.insert(name.clone(), value);
        }
        for (name, value) in &self.flags {
            let Some(flag) = flags::setting(name).filter(|flag| !is_reserved(flag.name)) else {
                continue;
            };
            if !flag.is_same(value, flag.default_of(&self.version)) {
                environment.entry(flag.environment_name()).or_insert_with(|| value.clone());
            }
        }
        Launch { binary: self.binary.clone(), user: self.user.clone(), environment }
    }

    /// The flags that a spec needs to reproduce this process, except those that `[tls]` generates.
    /// They are spelled as the process's version spells them.
    fn settings(&self, has_tls: bool) -> BTreeMap<String, String> {
        let is_of_tls =
            |name: &str| has_tls && (CLIENT_FLAGS.contains(&name) || PEER_FLAGS.contains(&name));
        let given = self.flags.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        let given = given.filter(|(name, _)| !is_reserved(name) && !is_of_tls(name));
        let unset = PRODUCT_DEFAULTS.iter().filter_map(|(name, ours, _)| {
            let flag = flags::setting(name)
                .filter(|it| self.has(it) && !self.flags.contains_key(*name))?;
            let value = flag.default_of(&self.version);
            (!flag.is_same(value, ours)).then_some((*name, value))
        });
        let all = given.chain(unset).map(|(name, value)| (name.to_owned(), value.to_owned()));
        let (program, canonical) = (self.program(), all.collect::<BTreeMap<_, _>>());
        // The versions before feature gates use the canonical names.
        if program.flag(flags::FEATURE_GATES).is_none() {
            return canonical;
        }
        program.translate(&canonical).flags
    }
}

fn is_wildcard(host: &str) -> bool {
    bare(host).parse::<std::net::IpAddr>().is_ok_and(|address| address.is_unspecified())
}

/// The changes that a spec would make to each node at its next restart. `manager` is the path of
/// `etcd-manager`.
#[must_use]
pub fn differences(
    nodes: &[&FoundNode],
    spec: &ClusterSpec,
    manager: &Path,
) -> Vec<(String, LaunchChange)> {
    let lineage = Lineage::first(spec, Uuid::nil()).sealed();
    let changes = nodes.iter().flat_map(|found| {
        let desired = spec.node(&found.name).map(|node| launch(spec, node, &lineage, manager));
        let changes = desired.map(|desired| found.launch_alongside(&desired).changes(&desired));
        changes.unwrap_or_default().into_iter().map(|change| (found.name.clone(), change))
    });
    changes.collect()
}

/// A running process with its host and its member list entry.
#[derive(Debug, Clone)]
pub struct ListedNode {
    /// The host's name according to its agent.
    pub host: String,
    /// The peer URLs in the member list.
    pub peer_urls: Vec<String>,
    pub found: FoundNode,
}

/// The cluster-wide settings of a generated spec.
#[derive(Debug, Clone, Default)]
pub struct Surroundings {
    pub name: String,
    /// `[cluster] dir`, if the default is unsuitable.
    pub dir: Option<PathBuf>,
    pub agent_port: u16,
    /// The CA file that the manager uses for nodes that have none configured.
    pub trusted: Option<PathBuf>,
    /// The program that a spec without `binary` runs, if that key is to be omitted for it.
    pub default_binary: Option<PathBuf>,
}

/// Generates a spec that reproduces these processes.
///
/// # Errors
/// Their configuration cannot be expressed in a spec.
pub fn describe(nodes: &[ListedNode], around: &Surroundings) -> Result<String, String> {
    let mut text = format!(
        "# Generated by `etcd-manager adopt` from the running processes. See docs/spec.md for \
         all keys.\n[cluster]\nname = {}\n",
        quoted(&around.name)
    );
    if let Some(dir) = &around.dir {
        line(&mut text, "dir", &path(dir));
    }
    if let Some(version) = etcd_version(nodes)? {
        line(&mut text, ETCD_VERSION, &quoted(&version.to_string()));
    }
    let binary = common(nodes.iter().map(|node| &node.found.binary));
    let user = one_user(nodes)?;
    let named = binary.filter(|binary| Some(*binary) != around.default_binary.as_ref());
    if named.is_some() || user.is_some() {
        text.push_str("\n[defaults]\n");
        named.iter().for_each(|binary| line(&mut text, "binary", &path(binary)));
        user.iter().for_each(|user| line(&mut text, "user", &quoted(user)));
    }
    let (tls, per_node) = tls(nodes, around)?;
    let settings: Vec<_> = nodes.iter().map(|node| node.found.settings(tls.is_some())).collect();
    let settings: Vec<_> = settings.iter().map(texts).collect();
    let variables: Vec<_> = nodes.iter().map(|node| texts(&node.found.environment)).collect();
    let (all_settings, all_variables) = (in_all(&settings), in_all(&variables));
    table(&mut text, "defaults.flags", &all_settings, true);
    table(&mut text, "defaults.environment", &all_variables, false);
    text.extend(tls);
    if around.agent_port != AGENT_PORT {
        text.push_str("\n[agent]\n");
        line(&mut text, "port", &around.agent_port.to_string());
    }
    let rest = |own: &BTreeMap<&'_ str, &'_ str>, all: &BTreeMap<&str, &str>| {
        let own = own.iter().filter(|(name, _)| !all.contains_key(*name));
        own.map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect::<BTreeMap<_, _>>()
    };
    for ((node, settings), variables) in nodes.iter().zip(&settings).zip(&variables) {
        let ListedNode { host, peer_urls, found } = node;
        text.push_str("\n[[node]]\n");
        line(&mut text, "name", &quoted(&found.name));
        line(&mut text, "host", &quoted(host));
        line(&mut text, "data-dir", &path(&found.data_dir));
        found.wal_dir.iter().for_each(|dir| line(&mut text, "wal-dir", &path(dir)));
        if binary.is_none() {
            line(&mut text, "binary", &path(&found.binary));
        }
        line(&mut text, "listen-client-urls", &list(&found.urls("listen-client-urls")));
        line(&mut text, "advertise-client-urls", &list(&found.client_urls_on(host)));
        line(&mut text, "listen-peer-urls", &list(&found.urls("listen-peer-urls")));
        line(&mut text, "advertise-peer-urls", &list(peer_urls));
        for key in &per_node {
            found.file(key).iter().for_each(|file| line(&mut text, key, &quoted(file)));
        }
        table(&mut text, "node.flags", &texts(&rest(settings, &all_settings)), true);
        table(&mut text, "node.environment", &texts(&rest(variables, &all_variables)), false);
    }
    Ok(text)
}

fn texts(pairs: &BTreeMap<String, String>) -> BTreeMap<&str, &str> {
    pairs.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect()
}

/// The entries that all maps share.
fn in_all<'a>(each: &[BTreeMap<&'a str, &'a str>]) -> BTreeMap<&'a str, &'a str> {
    let Some((first, others)) = each.split_first() else { return BTreeMap::new() };
    let is_everywhere = |(name, value): &(&&'a str, &&'a str)| {
        others.iter().all(|it| it.get(*name) == Some(*value))
    };
    first.iter().filter(is_everywhere).map(|(name, value)| (*name, *value)).collect()
}

/// The value, if it is the same for all.
fn common<T: PartialEq>(mut values: impl Iterator<Item = T>) -> Option<T> {
    let first = values.next()?;
    values.all(|value| value == first).then_some(first)
}

/// The version of all processes, if any of them selects one.
fn etcd_version(nodes: &[ListedNode]) -> Result<Option<Release>, String> {
    if !nodes.iter().any(|node| node.found.flags.contains_key(ETCD_VERSION)) {
        return Ok(None);
    }
    common(nodes.iter().map(|node| Release::parse(&node.found.version))).ok_or_else(|| {
        "the nodes run different minor versions, but a spec has only one `etcd-version`. Restart each `etcd-node` with the same --etcd-version first".to_owned()
    })
}

fn one_user(nodes: &[ListedNode]) -> Result<Option<&str>, String> {
    let users: BTreeSet<Option<&str>> =
        nodes.iter().map(|node| node.found.user.as_deref()).collect();
    if let [user] = users.iter().copied().collect::<Vec<_>>()[..] {
        return Ok(user);
    }
    let each = nodes.iter().map(|node| {
        format!(
            "{} as {}",
            node.found.name,
            node.found.user.as_deref().unwrap_or("the agent's user")
        )
    });
    Err(format!(
        "the nodes run as different users ({}), but a spec has only one `user`. Restart them as the same user first",
        each.collect::<Vec<_>>().join(", ")
    ))
}

/// Generates `[tls]` if clients are served over TLS, and lists the keys that must be set per node.
/// Peer-only TLS of upstream etcd is expressed as flags instead.
fn tls(
    nodes: &[ListedNode],
    around: &Surroundings,
) -> Result<(Option<String>, Vec<&'static str>), String> {
    let is_on = |node: &ListedNode| {
        let urls =
            ["listen-client-urls", "advertise-client-urls"].map(|name| node.found.urls(name));
        urls.iter().flatten().any(|url| url.starts_with("https://"))
    };
    if !nodes.iter().any(is_on) {
        return Ok((None, Vec::new()));
    }
    let (mut text, mut per_node) = ("\n[tls]\nmode = \"files\"\n".to_owned(), Vec::new());
    for key in file_keys() {
        if let Some(file) = one_path(key, nodes) {
            line(&mut text, key, &quoted(&file));
        } else if nodes.iter().any(|node| node.found.file(key).is_some()) {
            per_node.push(key);
        } else if key == "trusted-ca-file" {
            let missing = "the nodes have no `trusted-ca-file`, so the manager cannot verify them. Pass \
                --trusted-ca-file with a path that exists on each host";
            line(&mut text, key, &path(around.trusted.as_ref().ok_or(missing)?));
        }
    }
    let asks = |node: &ListedNode| {
        let flag = flags::find("client-cert-auth");
        flag.is_some_and(|flag| flag.is_same(node.found.value(flag), "true"))
    };
    if !nodes.iter().any(asks) {
        let has_ca = nodes.iter().any(|node| node.found.file("trusted-ca-file").is_some());
        line(&mut text, if has_ca { CLIENT_CERT_USER } else { "client-cert-auth" }, "false");
    }
    Ok((Some(text), per_node))
}

/// Finds one path template, using `{node}` or `{host}`, that matches every node.
fn one_path(key: &str, nodes: &[ListedNode]) -> Option<String> {
    let spellings = |node: &ListedNode| {
        let path = node.found.file(key)?;
        let by_node = path.replace(&node.found.name, "{node}");
        Some([path.to_owned(), by_node, path.replace(bare(&node.host), "{host}")])
    };
    let spelled: Vec<[String; 3]> = nodes.iter().map(spellings).collect::<Option<_>>()?;
    (0..3).find_map(|form| common(spelled.iter().map(|it| it.get(form).cloned()))?)
}

fn table(text: &mut String, name: &str, pairs: &BTreeMap<&str, &str>, are_flags: bool) {
    if pairs.is_empty() {
        return;
    }
    text.push_str(&format!("\n[{name}]\n"));
    for (name, value) in pairs {
        let ours = PRODUCT_DEFAULTS.iter().find(|(flag, ..)| are_flags && flag == name);
        let differs = ours.filter(|(_, ours, _)| ours != value);
        let remark =
            differs.map(|(_, ours, _)| format!(" # etcd-manager's default: {}", quoted(ours)));
        line(text, name, &(quoted(value) + &remark.unwrap_or_default()));
    }
}

fn line(text: &mut String, key: &str, value: &str) {
    text.push_str(&format!("{key} = {value}\n"));
}

fn quoted(text: &str) -> String {
    Value::from(text).to_string()
}

fn path(path: &Path) -> String {
    quoted(&path.to_string_lossy())
}

fn list(items: &[String]) -> String {
    Value::Array(items.iter().map(String::as_str).collect::<Array>()).to_string()
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
