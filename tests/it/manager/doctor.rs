//! `doctor` on one machine and on several hosts, while things are broken.

mod bundle;
mod status;

use std::{fs, net::TcpListener, os::unix::fs::PermissionsExt, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    ctl::Said, hosts::Hosts, manager::Managed, mount::SmallDisk, phrases, skip, wait,
};

const SOON: Duration = Duration::from_secs(40);
const DOCTOR: [&str; 3] = ["doctor", "--output", "json"];

/// The findings of a run that must exit with `code`.
struct Findings(Vec<Value>);

impl Findings {
    fn of(said: &Said, code: i32) -> Result<Self> {
        ensure!(said.code == code, "exit status {}: {}{}", said.code, said.out, said.err);
        let document: Value = serde_json::from_str(&said.out)?;
        let all = document["findings"].as_array().context("findings")?.clone();
        ensure!(all.iter().all(|it| (it["result"] == "passed") == it["remedy"].is_null()));
        Ok(Self(all))
    }

    fn with(&self, check: &str, result: &str, host: &str) -> impl Iterator<Item = &Value> {
        let all = self.0.iter();
        all.filter(move |it| it["check"] == check && it["result"] == result && it["host"] == host)
    }

    /// The finding whose text contains `detail`.
    fn expect(&self, check: &str, result: &str, host: &str, detail: &str) -> Result<Value> {
        let found =
            self.with(check, result, host).find(|it| it["text"].to_string().contains(detail));
        found
            .cloned()
            .with_context(|| format!("no {check} {result} {host} {detail}: {:#?}", self.0))
    }
}

#[test]
fn doctor_works_without_an_agent_and_changes_nothing() -> Result<()> {
    let extra = "[defaults]\nbinary = \"bin/etcd\"\n[defaults.flags]\n\
        log-rotation-config-json = '{\"maxsize\": 5}'\n";
    let managed = Managed::new(1, extra)?;
    let port = managed.ports[0].0.number();
    let squatter = TcpListener::bind(("127.0.0.1", port))?;
    let found = Findings::of(&managed.run(&DOCTOR)?, 1)?;
    found.expect("ports", "problem", "127.0.0.1", &port.to_string())?;
    found.expect("permissions", "problem", "", "bin/etcd")?;
    found.expect("settings", "warning", "", "log-rotation-config-json")?;
    found.expect("cluster", "not-checked", "", "")?;
    ensure!(fs::read_dir(managed.root())?.count() == 1, "only the spec exists");

    drop(squatter);
    managed.write_spec("")?;
    let found = Findings::of(&managed.run(&DOCTOR)?, 0)?;
    found.expect("ports", "not-checked", "127.0.0.1", &port.to_string())?;
    managed.ended(&["apply"], 0)?;
    managed.write_spec("[defaults.flags]\nmax-txn-ops = 256\n")?;
    let found = Findings::of(&managed.run(&DOCTOR)?, 0)?;
    for check in ["agents", "cluster", "ports", "disks", "permissions"] {
        found.expect(check, "passed", "", "")?;
    }
    found.expect("settings", "warning", "", phrases::agent::DIFFERS_FROM_APPLIED)?;
    found.expect("backups", "warning", "", "")?;

    managed.write_spec("no-such-key = 1")?;
    let found = Findings::of(&managed.run(&DOCTOR)?, 1)?;
    found.expect("settings", "problem", "", "no-such-key")?;
    found.expect("cluster", "passed", "", "").map(drop)
}

#[test]
fn doctor_names_the_directory_that_keeps_the_user_out() -> Result<()> {
    let managed = Managed::new(1, "[defaults]\nuser = \"nobody\"\nbinary = \"/bin/true\"\n")?;
    let chmod = |mode| fs::set_permissions(managed.root(), PermissionsExt::from_mode(mode));
    chmod(0o700)?;
    let found = Findings::of(&managed.run(&DOCTOR)?, 1)?;
    found.expect("permissions", "problem", "", &format!("enter {} ", managed.root().display()))?;
    chmod(0o711)?;
    Findings::of(&managed.run(&DOCTOR)?, 0)?.expect("permissions", "passed", "", "").map(drop)
}

#[test]
fn doctor_finds_a_wrong_clock_and_a_blocked_route_before_the_first_apply() -> Result<()> {
    let mut hosts = Hosts::without_agents(3, 0)?;
    hosts.wrong_clock = Some((17, 90));
    hosts.write_spec("")?;
    [15, 16, 17].into_iter().try_for_each(|number| hosts.start_agent(number))?;
    hosts.network.part(15, 16)?;
    let found = Findings::of(&hosts.run(&DOCTOR)?, 1)?;
    found.expect("clocks", "problem", "10.0.34.17", "ahead")?;
    found.expect(
        "ports",
        "problem",
        "10.0.34.16",
        "10.0.34.15 cannot connect to 10.0.34.16:2378",
    )?;
    found.expect("disks", "passed", "10.0.34.16", "")?;
    assert_eq!(found.with("ports", "problem", "10.0.34.17").count(), 0);
    assert_eq!(found.with("clocks", "problem", "10.0.34.16").count(), 0);
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test damages a certificate")]
fn doctor_and_the_bundle_work_without_a_quorum_and_without_an_agent() -> Result<()> {
    let mut hosts = Hosts::with_tls(3, "")?;
    hosts.apply()?;
    hosts.await_converged(15)?;
    let found = Findings::of(&hosts.run(&DOCTOR)?, 0)?;
    found.expect("certificates", "passed", "10.0.34.17", "")?;
    found.expect("ports", "passed", "", "9 of 9")?;
    hosts.shows = Some(hosts.person("bob"));
    let found = Findings::of(&hosts.run(&DOCTOR)?, 1)?;
    found.expect("agents", "problem", "10.0.34.16", "role")?;
    hosts.shows = Some(hosts.person("ann"));

    hosts.power_off(16)?;
    hosts.power_off(17)?;
    let found = wait::until_blocking(SOON, "the loss is seen", || {
        let found = Findings::of(&hosts.run(&DOCTOR)?, 1)?;
        found.expect("agents", "problem", "", phrases::agent::MAJORITY_UNREACHABLE)?;
        let cluster = found.expect("cluster", "problem", "", "")?;
        ensure!(cluster["remedy"].to_string().contains("recover --lost n16,n17"), "{cluster}");
        anyhow::Ok(found)
    })?;
    found.expect("agents", "problem", "10.0.34.16", "")?;
    found.expect("disks", "not-checked", "10.0.34.16", "")?;
    found.expect("disks", "passed", "10.0.34.15", "")?;
    assert_eq!(found.with("disks", "passed", "10.0.34.16").count(), 0);
    let said = hosts.run(&["support-bundle", "b.tar.gz", "--output", "json"])?;
    let manifest: Value = serde_json::from_str(&said.out).with_context(|| format!("{said:?}"))?;
    ensure!(manifest["missing"]["hosts/10.0.34.17"].is_string(), "{manifest:#}");
    for name in ["agent.log", "agent.toml", "node-n15.log"] {
        let path = format!("hosts/10.0.34.15/{name}");
        ensure!(manifest["files"].to_string().contains(&path), "{manifest:#}");
    }

    hosts.kill_agent(15);
    fs::remove_file(hosts.spec())?;
    fs::write(hosts.certificates_of(15).join("peer.pem"), "damaged")?;
    let local = [&DOCTOR[..], &["--local", "--config", "agent15.toml"]].concat();
    let found = Findings::of(&hosts.run_at(15, &local)?, 1)?;
    found.expect("agents", "problem", "10.0.34.15", "")?;
    found.expect("certificates", "problem", "10.0.34.15", "peer.pem").map(drop)
}

#[test]
fn a_read_only_disk_is_the_first_problem() -> Result<()> {
    skip::unless_root()?;
    let managed = Managed::new(1, "")?;
    let disk = SmallDisk::mount(&managed.root().join("data"), "1g")?;
    disk.forbid_writes()?;
    let _squatter = TcpListener::bind(("127.0.0.1", managed.ports[0].0.number()))?;
    let found = Findings::of(&managed.run(&DOCTOR)?, 1)?;
    for dir in ["data/n1", "data/agent"] {
        found.expect("disks", "problem", "", dir)?;
    }
    let text = managed.ended(&["doctor", "--local"], 1)?;
    let first = text.lines().find(|line| line.starts_with("problem:"));
    ensure!(first.is_some_and(|line| line.contains("disks")), "{text}");
    Ok(())
}
