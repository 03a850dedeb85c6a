//! `--discovery-srv`, with a mock name server in a network namespace.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, UdpSocket},
    path::Path,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use hickory_resolver::proto::{
    op::{Message, MessageType, ResponseCode},
    rr::{
        Name, RData, Record, RecordType,
        rdata::{A, SRV},
    },
};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};

use crate::harness::{
    cluster::{Cluster, Node, READY},
    ctl,
    hosts::joined,
    netns::Network,
    oracle::{Kind, Version},
    skip, wait,
};

const DOMAIN: &str = "cluster.test";

/// Ports by service. Member N's host is `mN.cluster.test`, which resolves to 127.0.0.1.
type Services = BTreeMap<&'static str, Vec<u16>>;

fn answers(requested: &Name, kind: RecordType, services: &Services) -> Vec<Record> {
    let text = requested.to_ascii();
    let text = text.trim_end_matches('.');
    let host = |at: usize| Name::from_ascii(format!("m{at}.{DOMAIN}.")).expect("a name");
    match kind {
        RecordType::SRV => {
            let found =
                services.iter().find(|(service, _)| text == format!("_{service}._tcp.{DOMAIN}"));
            let ports = found.map_or_default(|(_, ports)| ports.as_slice());
            let records = ports.iter().enumerate().map(|(at, port)| {
                let target = SRV::new(0, 0, *port, host(at));
                Record::from_rdata(requested.clone(), 60, RData::SRV(target))
            });
            records.collect()
        }
        RecordType::A if text.ends_with(DOMAIN) && !text.starts_with('_') => {
            vec![Record::from_rdata(requested.clone(), 60, RData::A(A(Ipv4Addr::LOCALHOST)))]
        }
        _ => Vec::new(),
    }
}

/// Serves DNS until the test process exits.
fn serve(socket: &UdpSocket, services: &Services) {
    let mut bytes = [0; 1500];
    while let Ok((count, from)) = socket.recv_from(&mut bytes) {
        let Ok(mut message) = Message::from_vec(&bytes[..count]) else { continue };
        let Some(request) = message.queries.first().cloned() else { continue };
        message.metadata.message_type = MessageType::Response;
        let records = answers(request.name(), request.query_type(), services);
        if records.is_empty() && request.query_type() == RecordType::SRV {
            message.metadata.response_code = ResponseCode::NXDomain;
        }
        message.additionals.clear();
        message.edns = None;
        message.insert_answers(records);
        let Ok(bytes) = message.to_vec() else { continue };
        drop(socket.send_to(&bytes, from));
    }
}

/// Points this thread and its child processes at the mock name server.
#[expect(clippy::disallowed_methods, reason = "the test writes its own resolv.conf")]
fn ask_only_ours(dir: &Path) -> Result<()> {
    let file = dir.join("resolv.conf");
    std::fs::write(&file, "nameserver 127.0.0.1\n")?;
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none: Option<&Path> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    let host_header = std::fs::canonicalize("/etc/resolv.conf")?;
    mount(Some(&file), &host_header, none, MsFlags::MS_BIND, none).context("bind resolv.conf")
}

/// Configures a node to discover its peers through the SRV records of `service`.
fn find_by(service: &str, node: &mut Node) {
    node.drop_flag("--initial-cluster");
    node.set_flag("--discovery-srv", DOMAIN);
    if let Some((_, name)) = service.split_once("etcd-server-") {
        node.set_flag("--discovery-srv-name", name);
    }
}

/// The in-tree etcdctl finds the cluster too, unless it must use TLS.
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn list_through_records(expected: &str) -> Result<()> {
    let mut etcdctl = std::process::Command::new(crate::etcdctl::ours::program());
    let found = etcdctl.env_clear().args(["member", "list", "-d", DOMAIN]).output()?;
    ensure!(found.stdout == expected.as_bytes(), "{found:?}");
    let refused = etcdctl.arg("--insecure-discovery=false").output()?;
    ensure!(refused.status.code() == Some(1) && refused.stdout.is_empty(), "{refused:?}");
    Ok(())
}

fn run(kinds: &[Kind], service: &'static str) -> Result<()> {
    let dir = tempfile::Builder::new().prefix("em-dns-").tempdir()?;
    ask_only_ours(dir.path())?;
    let mut cluster = Cluster::prepare(kinds, &[])?;
    let mut ports = Vec::new();
    for node in &cluster.nodes {
        let url = node.peer_url();
        ports.push(url.rsplit(':').next().context("a port")?.parse()?);
    }
    let socket = UdpSocket::bind("127.0.0.1:53")?;
    let client_port = cluster.nodes[0].url().rsplit(':').next().context("a port")?.parse()?;
    let services = Services::from([(service, ports.clone()), ("etcd-client", vec![client_port])]);
    std::thread::spawn(move || serve(&socket, &services));
    for (at, node) in cluster.nodes.iter_mut().enumerate() {
        find_by(service, node);
        // A peer URL may use either the host name or its address.
        if at != 0 {
            let url = format!("http://m{at}.{DOMAIN}:{}", ports[at]);
            node.set_flag("--initial-advertise-peer-urls", &url);
        }
        node.start()?;
    }
    wait::until_blocking(READY, "all are healthy", || {
        ctl::ok(Version::V35, &cluster.endpoints(), &["endpoint", "health"]).map(drop)
    })?;
    let listed = ctl::ok(Version::V35, &cluster.nodes[0].url(), &["member", "list"])?;
    for (at, port) in ports.iter().enumerate() {
        ensure!(listed.contains(&format!("http://m{at}.{DOMAIN}:{port}")), "{listed}");
    }
    list_through_records(&listed)?;
    // A member that is not in any record.
    let strangers = Cluster::prepare(&kinds[..2], &[])?;
    for mut node in strangers.nodes {
        find_by(service, &mut node);
        node.set_flag("--name", "stranger");
        node.start()?;
        let process = node.process.as_mut().context("it was started")?;
        let status = process.wait(Duration::from_secs(60))?;
        let words = "cannot find local etcd member";
        ensure!(status.code() == Some(1) && process.log().contains(words), "{}", process.log());
    }
    Ok(())
}

fn in_a_namespace(kinds: &'static [Kind], service: &'static str) -> Result<()> {
    skip::unless_root()?;
    let network = Network::new(&[15])?;
    joined(network.on(15, move || run(kinds, service)))
}

#[test]
fn mixed_cluster_bootstraps_from_srv_records() -> Result<()> {
    in_a_namespace(&[Kind::Ours, Kind::Real35, Kind::Ours], "etcd-server")
}

#[test]
fn discovery_srv_name_selects_the_records() -> Result<()> {
    in_a_namespace(&[Kind::Real35, Kind::Ours, Kind::Ours], "etcd-server-blue")
}
