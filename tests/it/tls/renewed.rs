//! `[tls] renew = true` on several hosts: renewal under load, rotation through the agents, and
//! revocation, with `etcd-node` and with stock etcd.

use std::{
    fs,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use base::{Clock, SystemClock};
use client::{Client, ClientOptions};
use serde_json::Value;
use tls::{Certificate, CertificateFiles, authority};

use crate::harness::{
    ctl,
    hosts::{Hosts, OPERATOR, copy_dir, joined},
    manager::pids_or_null as pids,
    netns,
    oracle::{self, Kind, Version},
    safety::ensure_safety,
    wait,
};

const SOON: Duration = Duration::from_secs(60);
const ROTATE: [&str; 2] = ["pki", "rotate"];

fn renewing(lifetime: &str) -> String {
    format!("renew = true\nrestrict-peers = true\nlifetime = \"{lifetime}\"\n")
}

/// A converged cluster. `ann` is an operator and `app` is an application.
fn cluster(kind: Kind, count: u8, extra: &str) -> Result<Hosts> {
    let hosts = match kind {
        Kind::Ours => Hosts::with_tls_and_copied_programs(count, extra)?,
        _ => Hosts::with_tls_of(oracle::server(kind)?, count, extra)?,
    };
    fs::set_permissions(hosts.spec().with_file_name(""), fs::Permissions::from_mode(0o755))?;
    hosts.certify(&["issue", "app", "--for", "client"])?;
    hosts.apply()?;
    hosts.await_converged(15)?;
    Ok(hosts)
}

fn exits(hosts: &Hosts, arguments: &[&str], code: i32) -> Result<()> {
    let output = hosts.run(arguments)?;
    ensure!(output.code == code, "{arguments:?}: {output:?}");
    Ok(())
}

fn chain(hosts: &Hosts, number: u8) -> Result<Vec<Certificate>> {
    Ok(authority::inspect(&hosts.certificates_of(number).join("peer.pem"))?)
}

fn copied(hosts: &Hosts, dir: &Path, name: &str) -> Result<PathBuf> {
    let copy = hosts.spec().with_file_name(name);
    copy_dir(dir, &copy)?;
    Ok(copy)
}

fn certificate_warnings(status: &Value) -> Vec<String> {
    let list = |field: &str| status[field].as_array().cloned().unwrap_or_default();
    let holders = [list("hosts"), list("members")].concat();
    let own = holders.iter().map(|holder| holder["certificate"]["warning"].clone());
    let all = list("warnings").into_iter().chain(list("notes")).chain(own);
    let all = all.map(|warning| warning.to_string());
    all.filter(|warning| warning.contains(".pem") || warning.contains("certificate")).collect()
}

/// Writes a key over a new connection, with the client certificate in `dir`.
async fn put(dir: &Path, number: u8) -> Result<()> {
    let (certificate, key) = (dir.join("client.pem"), dir.join("client-key.pem"));
    let tls = client::tls(&dir.join("ca.pem"), Some(CertificateFiles { certificate, key }))?;
    let url = format!("https://{}:2379", netns::address(number));
    let options = ClientOptions { request_timeout: Duration::from_secs(10), ..Default::default() };
    Client::with_tls(&[url], options, Some(&tls))?.put("k", "v").await?;
    Ok(())
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

/// Waits until a node accepts, or refuses, the client certificate in `dir`. A refusal counts only
/// while the node serves the operator.
fn await_admission(hosts: &Hosts, dir: &Path, number: u8, is_admitted: bool) -> Result<()> {
    wait::until_blocking(SOON, "the node decides as expected", || {
        let (dir, operator) = (dir.to_owned(), hosts.person("ann"));
        joined(hosts.network.on(OPERATOR, move || {
            let written = runtime()?.block_on(put(&dir, number));
            ensure!(written.is_ok() == is_admitted, "{}: {written:?}", dir.display());
            runtime()?.block_on(put(&operator, number))
        }))
    })
}

/// Writes to each node in turn, with a handshake for every write.
struct Handshakes {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<(usize, Vec<String>)>>,
}

impl Handshakes {
    fn start(hosts: &Hosts, dir: &Path) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let (stopped, dir, numbers) = (stop.clone(), dir.to_owned(), hosts.numbers.clone());
        let thread = hosts.network.on(OPERATOR, move || {
            runtime()?.block_on(async {
                let (mut written, mut failures) = (0, Vec::new());
                let is_desired = |_: &&u8| !stopped.load(Ordering::Relaxed);
                for number in numbers.iter().cycle().take(20_000).take_while(is_desired) {
                    match put(&dir, *number).await {
                        Ok(()) => written += 1,
                        Err(error) => failures.push(format!("{error:#}")),
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                Ok((written, failures))
            })
        });
        Self { stop, thread }
    }

    /// Returns the failures.
    fn finish(self) -> Result<Vec<String>> {
        self.stop.store(true, Ordering::Relaxed);
        let (written, failures) = joined(self.thread)?;
        ensure!(written >= 10, "only {written} writes: {failures:?}");
        Ok(failures)
    }
}

fn await_expiry(certificate: &Certificate) -> Result<()> {
    wait::until_blocking(certificate.lifetime() + SOON, "the certificate has expired", || {
        let is_over = SystemClock.wall() > certificate.not_after + Duration::from_secs(1);
        is_over.then_some(()).context("still valid")
    })
}

/// Certificates expire under load without a failure, a restart or a warning. Then they expire while
/// a host is off.
fn renews(kind: Kind, count: u8, extra: &str, lifetimes: usize) -> Result<Hosts> {
    let mut hosts = cluster(kind, count, extra)?;
    let before = pids(&hosts.status_of(15)?);
    let load = Handshakes::start(&hosts, &hosts.person("app"));
    for _ in 0..lifetimes {
        await_expiry(&chain(&hosts, 15)?[0])?;
        let status = hosts.await_converged(15)?;
        ensure!(pids(&status) == before && certificate_warnings(&status).is_empty(), "{status:#}");
    }
    let failures = load.finish()?;
    ensure!(failures.is_empty(), "{failures:?}");
    hosts.power_off(15)?;
    await_expiry(&chain(&hosts, 15)?[0])?;
    hosts.start_agent(15)?;
    hosts.await_converged(15)?;
    await_admission(&hosts, &hosts.person("app"), 15, true)?;
    Ok(hosts)
}

#[test]
fn certificates_renew_for_a_node_of_another_user_and_a_failure_is_a_warning() -> Result<()> {
    let extra = format!("{}[defaults]\nuser = \"nobody\"\n", renewing("12s"));
    let hosts = renews(Kind::Ours, 1, &extra, 1)?;
    let dir = hosts.certificates_of(15);
    for name in ["agent", "issuer", "client", "server", "peer"] {
        let key = fs::metadata(dir.join(format!("{name}-key.pem")))?;
        let is_for_nodes = ["server", "peer"].contains(&name);
        ensure!((key.uid() != 0) == is_for_nodes && key.mode() & 0o077 == 0, "{name}: {key:?}");
    }
    fs::copy(dir.join("peer-key.pem"), dir.join("issuer-key.pem"))?;
    wait::until_blocking(SOON, "status names the unusable key", || {
        let warnings = certificate_warnings(&hosts.status_of(15)?);
        ensure!(warnings.iter().any(|warning| warning.contains("issuer-key.pem")), "{warnings:?}");
        Ok::<_, anyhow::Error>(())
    })
}

#[test]
fn soak_certificates_of_a_minute_renew_under_load_on_etcd_node() -> Result<()> {
    renews(Kind::Ours, 3, &renewing("1m"), 2).map(drop)
}

#[test]
fn soak_certificates_of_a_minute_renew_under_load_on_stock_etcd() -> Result<()> {
    renews(Kind::Real35, 3, &renewing("1m"), 2).map(drop)
}

fn rotates(kind: Kind) -> Result<()> {
    let mut hosts = cluster(kind, 3, &renewing("1m"))?;
    let (before, issuer) = (pids(&hosts.status_of(15)?), chain(&hosts, 17)?.remove(1));
    let old = copied(&hosts, &hosts.person("app"), "old-app")?;
    // `--distributed` cannot confirm files that do not exist yet.
    exits(&hosts, &["pki", "rotate", "--distributed"], 6)?;
    exits(&hosts, &ROTATE, 6)?;
    let new = copied(&hosts, &hosts.person("app"), "new-app")?;
    for dir in [&old, &new] {
        await_admission(&hosts, dir, 16, true)?;
    }
    if kind != Kind::Ours {
        hosts.kill_agent(16);
        exits(&hosts, &["pki", "rotate", "--distributed"], 4)?;
        ensure!(chain(&hosts, 17)?[1] == issuer, "the rotation passed an unconfirmed host");
        hosts.start_agent(16)?;
        hosts.await_converged(16)?;
    }
    let load = Handshakes::start(&hosts, &new);
    exits(&hosts, &["pki", "rotate", "--distributed"], 0)?;
    let failures = load.finish()?;
    let status = hosts.await_converged(15)?;
    let kept = pids(&status).iter().filter(|pid| before.contains(pid)).count();
    if kind == Kind::Ours {
        ensure!(kept == 3 && failures.is_empty(), "{failures:?} {status:#}");
    } else {
        ensure!(kept == 0, "{status:#}");
    }
    ensure!(chain(&hosts, 17)?[1].serial != issuer.serial, "the issuer's key was kept");
    // Only the node's decision is under test, so the old certificate gets the new bundle.
    fs::copy(new.join("ca.pem"), old.join("ca.pem"))?;
    for number in 15..=17 {
        ensure!(authority::inspect(&hosts.certificates_of(number).join("ca.pem"))?.len() == 1);
        await_admission(&hosts, &old, number, false)?;
    }
    exits(&hosts, &["pki", "show"], 0)
}

#[test]
fn one_command_rotates_the_ca_of_etcd_node() -> Result<()> {
    rotates(Kind::Ours)
}

#[test]
fn soak_one_command_rotates_the_ca_of_stock_etcd() -> Result<()> {
    rotates(Kind::Real35)
}

#[test]
fn soak_a_rotation_gives_hosts_with_offline_certificates_their_issuers() -> Result<()> {
    let hosts = cluster(Kind::Ours, 3, "")?;
    exits(&hosts, &ROTATE, 5)?;
    hosts.write_managed_spec(&renewing("1h"))?;
    hosts.apply()?;
    ensure!(!certificate_warnings(&hosts.await_converged(15)?).is_empty(), "no issuer, no warning");
    exits(&hosts, &ROTATE, 6)?;
    exits(&hosts, &["pki", "rotate", "--distributed"], 0)?;
    let status = hosts.await_converged(15)?;
    ensure!(certificate_warnings(&status).is_empty(), "{status:#}");
    ensure!(chain(&hosts, 16)?[0].lifetime() == Duration::from_secs(3600));
    Ok(())
}

fn agent_admits(hosts: &Hosts, dir: &Path, number: u8) -> bool {
    let status = hosts.call((dir.to_owned(), "agent"), number, |channel| async {
        let mut agent = wire::agentpb::agent_client::AgentClient::new(channel);
        Ok(agent.spec(wire::agentpb::SpecRequest::default()).await.map(drop)?)
    });
    status.is_ok()
}

/// Removes host 17, and returns a copy of its certificates.
fn removes(kind: Kind) -> Result<(Hosts, PathBuf)> {
    let extra = renewing("1h");
    let mut hosts = cluster(kind, 3, &extra)?;
    let removed = copied(&hosts, &hosts.certificates_of(17), "removed")?;
    await_admission(&hosts, &removed, 15, true)?;
    ensure!(agent_admits(&hosts, &removed, 15));
    hosts.numbers.pop();
    hosts.write_managed_spec(&extra)?;
    hosts.apply()?;
    for number in [15, 16] {
        await_admission(&hosts, &removed, number, false)?;
    }
    Ok((hosts, removed))
}

fn revokes(kind: Kind) -> Result<()> {
    let (extra, (mut hosts, removed)) = (renewing("1h"), removes(kind)?);
    hosts.power_off(17)?;
    hosts.lose_state(17)?;
    hosts.numbers.push(17);
    hosts.write_managed_spec(&extra)?;
    exits(&hosts, &["pki", "issue", &netns::address(17), "--renew"], 0)?;
    hosts.start_agent(17)?;
    hosts.apply()?;
    hosts.await_converged(17)?;
    await_admission(&hosts, &removed, 17, false)?;
    ensure_safety!(!agent_admits(&hosts, &removed, 15), "the host's old key is accepted again");
    ensure!(agent_admits(&hosts, &hosts.certificates_of(17), 15));

    // Host 15 is off while host 16 gets a new key.
    let replaced = copied(&hosts, &hosts.certificates_of(16), "replaced")?;
    hosts.power_off(15)?;
    exits(&hosts, &["pki", "issue", &netns::address(16), "--renew"], 0)?;
    await_admission(&hosts, &replaced, 17, false)?;
    hosts.start_agent(15)?;
    await_admission(&hosts, &replaced, 15, false)?;

    let app = copied(&hosts, &hosts.person("app"), "app")?;
    exits(&hosts, &["pki", "revoke", "app"], 0)?;
    await_admission(&hosts, &app, 16, false)?;
    hosts.await_converged(16).map(drop)
}

#[test]
fn a_removed_host_is_refused() -> Result<()> {
    removes(Kind::Ours).map(drop)
}

#[test]
fn soak_removed_and_replaced_issuers_are_revoked_on_etcd_node() -> Result<()> {
    revokes(Kind::Ours)
}

#[test]
fn soak_removed_and_replaced_issuers_are_revoked_on_stock_etcd() -> Result<()> {
    revokes(Kind::Real35)
}

/// Two members, so that each also verifies a peer.
#[test]
fn soak_every_stock_release_accepts_the_chains_and_the_revocation_list() -> Result<()> {
    for kind in [Kind::Real33, Kind::Real34, Kind::Real35, Kind::Real36, Kind::Real37] {
        let version: Version = kind.version().context("a stock release")?;
        let restricts = format!("restrict-peers = {}", kind != Kind::Real33);
        let settings = renewing("1h").replace("restrict-peers = true", &restricts);
        let hosts = cluster(kind, 2, &settings).with_context(|| format!("{kind:?}"))?;
        let dir = hosts.certificates_of(16);
        let files = [("cacert", "ca.pem"), ("cert", "client.pem"), ("key", "client-key.pem")];
        let options =
            files.map(|(option, file)| format!("--{option}={}", dir.join(file).display()));
        let output = joined(hosts.network.on(OPERATOR, move || {
            let words: Vec<&str> = options.iter().map(String::as_str).collect();
            let url = format!("https://{}:2379", netns::address(15));
            ctl::run(version, &url, &[&words[..], &["put", "k", "v"]].concat())
        }))?;
        ensure!(output.code == 0, "{kind:?}: {output:?}");
        let replaced = copied(&hosts, &hosts.certificates_of(16), "replaced")?;
        exits(&hosts, &["pki", "issue", &netns::address(16), "--renew"], 0)?;
        await_admission(&hosts, &replaced, 15, false).with_context(|| format!("{kind:?}"))?;
    }
    Ok(())
}
