//! Builds the probe's requests from the spec, and evaluates its answers. Performs no I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use spec::{ClusterSpec, NodeSpec, host_and_port, tls::bare};

use super::{
    node_files,
    probe::{ProbeRequest, ProbeResponse},
};

const MIB: u64 = 1024 * 1024;
/// A member preallocates two WAL segments of 64 MiB.
const FREE_BYTES_MIN: u64 = 256 * MIB;
/// etcd's default quota.
const FREE_BYTES_ADVISED: u64 = 2048 * MIB;
/// etcd's recommended limit.
const SYNC_MS_ADVISED: u64 = 10;
/// etcd's default election timeout.
const SYNC_MS_MAX: u64 = 1000;
/// etcd warns above this offset.
const CLOCK_MS_ADVISED: u64 = 1000;
/// Above this offset, new certificates may not be valid yet.
const CLOCK_MS_MAX: u64 = 30_000;
/// The user that `join` creates.
const SERVICE_USER: &str = "etcd";

/// The results of the checks on one host.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// Any problem stops the command before it changes a host.
    pub(super) problems: Vec<String>,
    pub(super) warnings: Vec<String>,
    /// Whether the checks could not run on a host that the command does not need.
    pub(super) is_skipped: bool,
}

/// The failed connections of one host, by address.
pub(super) type Failures = BTreeMap<String, String>;

fn nodes<'a>(spec: &'a ClusterSpec, host: &'a str) -> impl Iterator<Item = &'a NodeSpec> {
    spec.nodes.iter().filter(move |node| node.host == host)
}

fn address(url: &str) -> Option<String> {
    host_and_port(url).map(|(host, port)| format!("{host}:{port}"))
}

pub(super) fn agent_address(spec: &ClusterSpec, host: &str) -> String {
    format!("{host}:{}", spec.agent.port)
}

/// The checks for a host that is not enrolled. An agent that waits for enrolment holds its port.
pub(super) fn request(spec: &ClusterSpec, host: &str, has_agent: bool) -> ProbeRequest {
    let is_address = bare(host).parse::<IpAddr>().is_ok();
    let agent = agent_address(spec, if is_address { host } else { "0.0.0.0" });
    let mut listen: BTreeSet<String> = (!has_agent).then_some(agent).into_iter().collect();
    let mut request = ProbeRequest::default();
    for node in nodes(spec, host) {
        let metrics = node.flags.get("listen-metrics-urls").into_iter();
        let urls = node.listen_client_urls.iter().chain(&node.listen_peer_urls).map(String::as_str);
        listen.extend(urls.chain(metrics.flat_map(|urls| urls.split(','))).filter_map(address));
        request.space.extend([&node.data_dir].into_iter().chain(&node.wal_dir).cloned());
        request.sync.push(node.wal_dir.as_ref().unwrap_or(&node.data_dir).clone());
    }
    if let Some(backup) = &spec.backup {
        request.space.extend(backup.to.iter().cloned());
        let secrets = backup.key_file.iter().chain(&backup.credentials_file).cloned();
        if backup.include_ca {
            request
                .stored
                .extend(secrets.clone().chain(spec.auth.iter().map(|it| it.password_file.clone())));
        }
        request.files.extend(secrets);
    }
    request.files.extend(node_files::paths(spec, Some(host)));
    request.files.extend(spec.auth.iter().map(|auth| auth.password_file.clone()));
    request.user = spec.user.clone().filter(|user| user != SERVICE_USER);
    ProbeRequest { listen: listen.into_iter().collect(), ..request }
}

/// The addresses on a host that the other hosts must reach. Omits client URLs of load balancers.
pub(super) fn addresses(spec: &ClusterSpec, host: &str) -> BTreeSet<String> {
    let peers = nodes(spec, host).flat_map(|node| &node.advertise_peer_urls);
    let peers = peers.filter_map(|url| address(url));
    peers.chain(client_addresses(spec, host)).chain([agent_address(spec, host)]).collect()
}

pub(super) fn client_addresses(spec: &ClusterSpec, host: &str) -> Vec<String> {
    let urls = nodes(spec, host).flat_map(|node| &node.advertise_client_urls);
    let own = urls.filter(|url| host_and_port(url).is_some_and(|(name, _)| name == host));
    own.filter_map(|url| address(url)).collect()
}

impl Findings {
    fn add(&mut self, is_problem: bool, text: String) {
        if is_problem { self.problems.push(text) } else { self.warnings.push(text) }
    }

    /// Evaluates the answer to [`request`].
    pub(super) fn check_host(&mut self, answer: &ProbeResponse) {
        self.problems.extend(answer.errors.iter().cloned());
        for (address, error) in &answer.cannot_listen {
            self.problems.push(format!(
                "cannot listen on {address}: {error}. Stop the program that uses the port, or correct the address in the spec"
            ));
        }
        for (dir, free) in answer.free_bytes.iter().filter(|(_, free)| **free < FREE_BYTES_ADVISED)
        {
            let text = format!(
                "{} has {} MiB free; {} MiB are required and {} MiB recommended. Free some space, or choose another directory in the spec",
                dir.display(),
                free / MIB,
                FREE_BYTES_MIN / MIB,
                FREE_BYTES_ADVISED / MIB
            );
            self.add(*free < FREE_BYTES_MIN, text);
        }
        for (dir, ms) in answer.sync_ms.iter().filter(|(_, ms)| **ms > SYNC_MS_ADVISED) {
            let text = format!(
                "a sync in {} takes {ms} ms; etcd recommends less than {SYNC_MS_ADVISED} ms. Use a faster disk",
                dir.display()
            );
            self.add(*ms > SYNC_MS_MAX, text);
        }
    }

    /// A wrong clock blocks only an enrolment.
    pub(super) fn check_clock(&mut self, ahead_ms: i64, is_new: bool) {
        let (offset, side) =
            (ahead_ms.unsigned_abs(), if ahead_ms > 0 { "ahead of" } else { "behind" });
        if offset > CLOCK_MS_ADVISED {
            let text = format!(
                "its clock is {} s {side} this machine's. Synchronise both, for example with NTP",
                offset / 1000
            );
            self.add(is_new && offset > CLOCK_MS_MAX, text);
        }
    }

    /// Reports each address that the host reaches itself, so that it has a listener, but that one
    /// of the `sources` does not.
    pub(super) fn check_connectivity(
        &mut self,
        addresses: &BTreeSet<String>,
        own: &Failures,
        sources: &[(&str, &Failures)],
        is_required: bool,
    ) {
        for address in addresses.iter().filter(|address| !own.contains_key(*address)) {
            let failed = || sources.iter().filter_map(|(name, it)| Some((*name, it.get(address)?)));
            let Some((_, error)) = failed().next() else { continue };
            let names = failed().map(|(name, _)| name).collect::<Vec<_>>().join(", ");
            let text = format!(
                "{address} cannot be reached from {names}: {error}. Open the port in the firewall (docs/hosts/ports.md)"
            );
            self.add(is_required, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counts(check: impl FnOnce(&mut Findings)) -> (usize, usize) {
        let mut findings = Findings::default();
        check(&mut findings);
        (findings.problems.len(), findings.warnings.len())
    }

    #[test]
    fn disks_and_clocks_warn_first_and_then_block() {
        let disk = |free: u64, ms: u64| {
            let (free_bytes, sync_ms) =
                ([("/a".into(), free * MIB)].into(), [("/a".into(), ms)].into());
            counts(|it| {
                it.check_host(&ProbeResponse { free_bytes, sync_ms, ..ProbeResponse::default() });
            })
        };
        assert_eq!([disk(4096, 2), disk(1024, 2), disk(100, 2)], [(0, 0), (0, 1), (1, 0)]);
        assert_eq!([disk(4096, 40), disk(4096, 1500)], [(0, 1), (1, 0)]);
        let clock = |ms, is_new| counts(|it| it.check_clock(ms, is_new));
        assert_eq!([clock(900, true), clock(-5000, true)], [(0, 0), (0, 1)]);
        assert_eq!([clock(-90_000, true), clock(90_000, false)], [(1, 0), (0, 1)]);
    }

    #[test]
    fn a_port_without_a_listener_is_not_blamed_on_a_firewall() {
        let addresses = ["a:1".to_owned(), "a:2".to_owned()].into();
        let failed: Failures = [("a:1".to_owned(), "refused".to_owned())].into();
        let agent_options =
            |own| counts(|it| it.check_connectivity(&addresses, own, &[("b", &failed)], true));
        assert_eq!([agent_options(&Failures::new()), agent_options(&failed)], [(1, 0), (0, 0)]);
    }

    #[test]
    fn a_new_host_listens_on_every_address_that_others_dial() {
        let text =
            "[cluster]\nname = \"a\"\ndir = \"/d\"\n[[node]]\nname = \"n\"\nhost = \"10.0.0.1\"\n";
        let spec = spec::parse("/cluster.toml".as_ref(), text).unwrap().spec;
        let dialled = addresses(&spec, "10.0.0.1");
        assert_eq!(dialled.len(), 3);
        let listen = request(&spec, "10.0.0.1", false).listen;
        assert!(dialled.iter().all(|address| listen.contains(address)), "{listen:?}");
        assert!(!request(&spec, "10.0.0.1", true).listen.contains(&"10.0.0.1:2378".to_owned()));
    }
}
