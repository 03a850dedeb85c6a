//! The traditional procedure for running etcd 3.3 by hand, performed with `etcd-node` and the in-tree
//! `etcdctl` only: start, inspect, back up, change members, recover, expand, move and restore.
//!
//! Each host is a network namespace, so the procedure's addresses and default ports are used as written.

use std::{collections::BTreeMap, fs, path::Path, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{
    child::Process,
    ctl::Said,
    hosts::joined,
    http,
    netns::Network,
    oracle::{self, Kind},
    wait,
};

const SOON: Duration = Duration::from_secs(60);
const FOUNDERS: [u8; 3] = [15, 16, 17];
/// The defaults of etcd 3.3 that later releases changed, and a shorter election timeout.
const SERVER_SETTINGS: [(&str, &str); 3] = [
    ("ETCD_ENABLE_V2", "true"),
    ("ETCD_HEARTBEAT_INTERVAL", "50"),
    ("ETCD_ELECTION_TIMEOUT", "500"),
];

struct Site {
    servers: BTreeMap<u8, Process>,
    network: Network,
    root: TempDir,
}

fn name(host: u8) -> String {
    format!("etcd_conf{}", host - 14)
}

fn peer_url(host: u8) -> String {
    format!("http://10.0.34.{host}:2380")
}

fn initial_cluster(hosts: &[u8]) -> String {
    let members = hosts.iter().map(|host| format!("{}={}", name(*host), peer_url(*host)));
    members.collect::<Vec<_>>().join(",")
}

/// A host's address flags. Go accepts one dash or two, and the procedure uses both.
fn addresses(host: u8, dash: &str) -> String {
    let (peer, client) = (peer_url(host), format!("http://10.0.34.{host}:2379"));
    format!(
        "{dash}initial-advertise-peer-urls {peer} {dash}listen-peer-urls {peer} \
         {dash}listen-client-urls {client},http://127.0.0.1:2379 {dash}advertise-client-urls {client}"
    )
}

impl Site {
    fn path(&self, name: &str) -> String {
        self.root.path().join(name).display().to_string()
    }

    fn start(&mut self, host: u8, flags: &str, variables: &[(&str, &str)]) -> Result<()> {
        let arguments: Vec<String> = flags.split_whitespace().map(str::to_owned).collect();
        let variables = SERVER_SETTINGS.iter().chain(variables);
        let variables: Vec<_> =
            variables.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        let (program, log) = (self.path("etcd"), self.path(&format!("etcd{host}.log")));
        let start =
            move || Process::start(Path::new(&program), &arguments, &variables, Path::new(&log));
        self.servers.insert(host, joined(self.network.on(host, start))?);
        Ok(())
    }

    /// Starts a founder with the options of the procedure's init script.
    fn start_service(&mut self, host: u8) -> Result<()> {
        let flags = format!(
            "--name {} --data-dir={} {} --initial-cluster-token etcd-cluster-conf \
             --initial-cluster {} --initial-cluster-state new",
            name(host),
            self.path(&format!("data{host}")),
            addresses(host, "--"),
            initial_cluster(&FOUNDERS)
        );
        self.start(host, &flags, &[])
    }

    fn stop(&mut self, host: u8) -> Result<()> {
        let mut server = self.servers.remove(&host).context("the server runs")?;
        server.signal(Signal::SIGTERM)?;
        server.wait(SOON).map(drop)
    }

    fn stop_all(&mut self) -> Result<()> {
        let hosts: Vec<u8> = self.servers.keys().copied().collect();
        hosts.into_iter().try_for_each(|host| self.stop(host))
    }

    /// Runs `etcdctl` on a host until it succeeds. etcd refuses some changes shortly after a start.
    #[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
    fn etcdctl(&self, host: u8, api: u8, line: &str) -> Result<String> {
        wait::until_blocking(SOON, line, || {
            let mut command = Command::new(self.path("etcdctl"));
            command.args(line.split_whitespace()).current_dir(self.root.path());
            command.env_clear().env("ETCDCTL_API", api.to_string());
            let said: Said = joined(self.network.on(host, move || Ok(command.output()?.into())))?;
            ensure!(
                said.code == 0,
                "{said:?}\n{:?}",
                self.servers.get(&host).map(Process::log_tail)
            );
            Ok(said.out)
        })
    }

    /// Sends a request to `/v2/members`, as the procedure does with `curl`.
    fn members_api(&self, host: u8, request: &str, body: &Value, code: u16) -> Result<String> {
        let (method, path) = request.split_once(' ').context("a method and a path")?;
        wait::until_blocking(SOON, request, || {
            let (method, path) = (method.to_owned(), path.to_owned());
            let rest = format!("Content-Type: application/json\r\n\r\n{body}");
            let send = move || http::request_with(&method, "http://127.0.0.1:2379", &path, &rest);
            let answer = joined(self.network.on(host, send))?;
            ensure!(answer.code == code, "{answer:?}");
            Ok(answer.body)
        })
    }

    /// The line of `member list` for a host's member, as `via` reports it.
    fn listed(&self, via: u8, host: u8) -> Result<String> {
        let (list, name) = (self.etcdctl(via, 2, "member list")?, format!("name={} ", name(host)));
        Ok(list.lines().find(|line| line.contains(&name)).context(list.clone())?.to_owned())
    }

    fn id(&self, via: u8, host: u8) -> Result<String> {
        Ok(self.listed(via, host)?.split(':').next().unwrap_or_default().to_owned())
    }

    /// Waits until exactly these hosts are healthy members, and checks the v2 key on each.
    fn expect_cluster(&self, hosts: &[u8]) -> Result<()> {
        wait::until_blocking(SOON, "all members are healthy", || {
            let health = self.etcdctl(hosts[0], 2, "cluster-health")?;
            let healthy =
                health.lines().filter(|it| it.starts_with("member ") && it.contains(" is healthy"));
            ensure!(healthy.count() == hosts.len(), "{health}");
            ensure!(health.lines().count() == hosts.len() + 1, "{health}");
            Ok(())
        })?;
        for host in hosts {
            assert_eq!(self.etcdctl(*host, 2, "--no-sync get --quorum /conf/key")?, "v2\n");
        }
        Ok(())
    }

    /// Starts a single member from a backup, and gives it a peer URL that other hosts can reach.
    fn force_new_cluster(&mut self, host: u8, backup: &str) -> Result<()> {
        let (name, directory, addresses) = (name(host), self.path(backup), addresses(host, "--"));
        let flags = format!("--name {name} --data-dir={directory} {addresses} --force-new-cluster");
        self.start(host, &flags, &[])?;
        self.expect_cluster(&[host])?;
        ensure!(self.listed(host, host)?.contains("peerURLs=http://localhost:2380 "));
        let update = format!("PUT /v2/members/{}", self.id(host, host)?);
        for url in ["http://127.0.0.1:2580".to_owned(), peer_url(host)] {
            self.members_api(host, &update, &json!({ "peerURLs": [url] }), 204)?;
            ensure!(self.listed(host, host)?.contains(&format!("peerURLs={url} ")));
        }
        Ok(())
    }

    /// Registers `host` through the API of `via`, and starts it listening on all addresses.
    fn expand(&mut self, via: u8, host: u8) -> Result<()> {
        let peer = peer_url(host);
        self.members_api(via, "POST /v2/members", &json!({ "peerURLs": [peer] }), 201)?;
        let flags = format!(
            "-name {} -data-dir {} \
             -advertise-client-urls http://10.0.34.{host}:2379,http://10.0.34.{host}:4001 \
             -listen-client-urls http://0.0.0.0:2379 -initial-advertise-peer-urls {peer} \
             -listen-peer-urls http://0.0.0.0:2380 -initial-cluster-token etcd-cluster \
             -initial-cluster {} -initial-cluster-state existing",
            name(host),
            self.path(&format!("joined{host}")),
            initial_cluster(&[via, host])
        );
        self.start(host, &flags, &[])?;
        self.expect_cluster(&[via, host])
    }
}

fn install_and_start() -> Result<Site> {
    let network = Network::new(&[15, 16, 17, 18])?;
    let mut site = Site { servers: BTreeMap::new(), network, root: TempDir::new()? };
    std::os::unix::fs::symlink(oracle::server(Kind::Ours)?, site.path("etcd"))?;
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_etcdctl"), site.path("etcdctl"))?;
    FOUNDERS.into_iter().try_for_each(|host| site.start_service(host))?;
    // A new cluster has version 3.0 until all members have answered, and so would its backup.
    wait::until_blocking(SOON, "the cluster has its version", || {
        let versions = site.members_api(15, "GET /version", &Value::Null, 200)?;
        ensure!(versions.contains(r#""etcdcluster":"3.5.0""#), "{versions}");
        Ok(())
    })?;
    site.etcdctl(15, 2, "set /conf/key v2")?;
    site.etcdctl(15, 3, "put key v3")?;
    site.stop(17)?;
    site.start_service(17)?;
    site.expect_cluster(&FOUNDERS)?;

    let list = site.members_api(15, "GET /v2/members", &Value::Null, 200)?;
    let list: Value = serde_json::from_str(&list)?;
    for host in FOUNDERS {
        let mut members = list["members"].as_array().context("members")?.iter();
        let member = members.find(|it| it["name"] == name(host)).context("the member")?;
        assert_eq!(member["id"], site.id(15, host)?);
        assert_eq!(member["peerURLs"], json!([peer_url(host)]));
    }
    Ok(site)
}

fn update_remove_and_add_a_member(site: &mut Site) -> Result<()> {
    let id = site.id(15, 16)?;
    for url in ["http://10.0.34.16:2480".to_owned(), peer_url(16)] {
        site.etcdctl(15, 2, &format!("member update {id} {url}"))?;
        wait::until_blocking(SOON, "the new URL is listed", || {
            let line = site.listed(15, 16)?;
            ensure!(line.contains(&format!("peerURLs={url} ")), "{line}");
            Ok(())
        })?;
    }
    site.expect_cluster(&FOUNDERS)?;

    let old_id = site.id(15, 17)?;
    site.etcdctl(15, 2, &format!("member remove {old_id}"))?;
    let mut removed = site.servers.remove(&17).context("the server")?;
    removed.wait(SOON)?;
    ensure!(removed.log().contains("permanently removed"), "{}", removed.log_tail());
    site.expect_cluster(&[15, 16])?;

    let printed = site.etcdctl(15, 2, &format!("member add {} {}", name(17), peer_url(17)))?;
    let variables = printed.lines().filter_map(|line| line.split_once('='));
    let variables: Vec<_> =
        variables.map(|(name, value)| (name, value.trim_matches('"'))).collect();
    let names: Vec<&str> = variables.iter().map(|(name, _)| *name).collect();
    assert_eq!(names, ["ETCD_NAME", "ETCD_INITIAL_CLUSTER", "ETCD_INITIAL_CLUSTER_STATE"]);
    let flags = format!("{} -data-dir {}", addresses(17, "-"), site.path("added17"));
    site.start(17, &flags, &variables)?;
    site.expect_cluster(&FOUNDERS)?;
    ensure!(site.id(15, 17)? != old_id);
    Ok(())
}

#[test]
fn every_step_of_the_manual_procedure_works_with_our_programs() -> Result<()> {
    let mut site = install_and_start()?;

    // The daily backup, of a running member. The procedure's script repeats `--data-dir` by mistake.
    site.etcdctl(15, 2, "backup --data-dir=data15 --backup-dir backups/daily")?;
    ensure!(fs::read_dir(site.path("backups/daily/member/wal"))?.count() > 0);

    update_remove_and_add_a_member(&mut site)?;

    // Disaster recovery from the last member, then expansion.
    site.servers.retain(|host, _| *host == 15);
    site.stop(15)?;
    site.etcdctl(15, 2, "backup --data-dir=data15 --backup-dir backups/rescue --with-v3")?;
    site.force_new_cluster(18, "backups/rescue")?;
    site.expand(18, 16)?;
    assert_eq!(site.etcdctl(16, 3, "get key")?, "key\nv3\n");

    site.etcdctl(16, 3, "--endpoints localhost:2379 snapshot save snapshot.db")?;

    // A move to other hosts. The daily backup has only the v2 keys, as with etcd 3.3.
    site.stop_all()?;
    site.force_new_cluster(17, "backups/daily")?;
    site.expand(17, 15)?;
    assert_eq!(site.etcdctl(15, 3, "get key")?, "");

    // The restore of the v3 snapshot. The procedure names the member m3, for which etcdctl 3.3 also
    // needs an initial cluster with that name.
    site.stop_all()?;
    let restore = "snapshot restore snapshot.db --name m3 --data-dir=restored";
    site.etcdctl(15, 3, &format!("{restore} --initial-cluster m3=http://localhost:2380"))?;
    site.start(15, &format!("--name m3 --data-dir={}", site.path("restored")), &[])?;
    assert_eq!(site.etcdctl(15, 3, "get key")?, "key\nv3\n");
    site.stop_all()
}
