//! A manually run cluster is adopted while it runs, restarted, and released again.
//!
//! Not the production profile: these clusters are started by hand.

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, pids};
use crate::harness::{
    ctl::Said,
    documents,
    hosts::{Hosts, joined},
    netns::address,
    oracle::{self, Version},
    phrases::{adoption, change},
    wait,
};

/// The init script's path inside a machine.
const SCRIPT: &str = "/etc/init.d/etcd";

/// Machines whose etcd is started by a typical handwritten init script.
struct Manual {
    hosts: Hosts,
    etcd: PathBuf,
    /// Whether etcd's settings are in a configuration file.
    has_file: bool,
}

impl Manual {
    fn new(count: u8, version: Version, has_file: bool) -> Result<Self> {
        Self::of(count, oracle::tool(version, "etcd")?, has_file)
    }

    fn of(count: u8, etcd: PathBuf, has_file: bool) -> Result<Self> {
        let mut hosts = Hosts::apart(count, 0)?;
        hosts.allow = format!("binaries = \"{}\"", etcd.display());
        let manual = Self { hosts, etcd, has_file };
        for number in manual.hosts.numbers.clone() {
            manual.write_script(number)?;
            manual.script(number, "start")?;
        }
        Ok(manual)
    }

    #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
    fn write_script(&self, number: u8) -> Result<()> {
        let host = address(number);
        let path = self.hosts.data_dir(number).with_file_name("etcd");
        let name = |number: u8| format!("conf{number}=http://{}:2380", address(number));
        let all: Vec<String> = self.hosts.numbers.iter().map(|number| name(*number)).collect();
        let (peer, client) = (format!("http://{host}:2380"), format!("http://{host}:2379"));
        let settings = [
            ("name", format!("conf{number}")),
            ("data-dir", path.display().to_string()),
            ("snapshot-count", "7000".to_owned()),
            ("initial-advertise-peer-urls", peer.clone()),
            ("listen-peer-urls", peer),
            ("listen-client-urls", format!("{client},http://127.0.0.1:2379")),
            ("advertise-client-urls", client),
            ("initial-cluster-token", "by-hand".to_owned()),
            ("initial-cluster", all.join(",")),
            ("initial-cluster-state", "new".to_owned()),
        ];
        let log = path.with_extension("log");
        let options = if self.has_file {
            let lines = settings.iter().map(|(flag, value)| format!("{flag}: {value}\n"));
            let file = self.hosts.own_etc(number)?.join("etcd.yml");
            fs::write(file, lines.collect::<String>())?;
            "--config-file /etc/etcd.yml".to_owned()
        } else {
            let flags = settings.iter().map(|(flag, value)| format!("--{flag} {value}"));
            flags.collect::<Vec<_>>().join(" ")
        };
        let text = format!(
            "#!/bin/sh\n# To be replaced by etcd-manager.\n\
             case $1 in\nstart) nohup {} {options} >>{log} 2>&1 </dev/null & echo $! >{log}.pid ;;\n\
             stop) kill $(cat {log}.pid) ;;\nesac\n",
            self.etcd.display(),
            log = log.display()
        );
        let dir = self.hosts.own_etc(number)?.join("init.d");
        fs::create_dir_all(&dir)?;
        fs::write(dir.join("etcd"), text).context("write the script")
    }

    /// The current content of the init script.
    fn script_of(&self, number: u8) -> Result<String> {
        Ok(fs::read_to_string(self.hosts.own_etc(number)?.join("init.d/etcd"))?)
    }

    /// The equivalent of `service etcd VERB`.
    fn script(&self, number: u8, verb: &str) -> Result<()> {
        let said = joined(self.hosts.run_on(number, "/bin/sh".into(), &[SCRIPT, verb]))?;
        ensure!(said.code == 0, "{verb}: {said:?}");
        Ok(())
    }

    /// Runs `adopt` with these options on the operator's machine.
    fn adopt(&self, options: &[&str]) -> Result<Said> {
        let endpoint = format!("http://{}:2379", address(15));
        self.hosts.run(&[&["adopt", "cluster.toml", "--endpoints", &endpoint], options].concat())
    }

    fn adopted(&self) -> Result<Vec<bool>> {
        let status = self.hosts.status_of(15)?;
        let members = status["members"].as_array().context("members")?;
        Ok(members.iter().map(|member| member["adopted"] == true).collect())
    }
}

/// The pids of the members' processes, from the script's pid files.
fn started(manual: &Manual) -> Result<Vec<Value>> {
    let pid = |number: &u8| {
        let disk = manual.hosts.disk_of(*number).join("etcd.log.pid");
        let text = fs::read_to_string(&disk).with_context(|| disk.display().to_string())?;
        Ok(text.trim().parse::<u64>()?.into())
    };
    manual.hosts.numbers.iter().map(pid).collect()
}

#[test]
fn manual_cluster_is_adopted_restarted_and_released_under_load() -> Result<()> {
    let mut manual = Manual::new(3, Version::V34, false)?;
    let load = manual.hosts.load();
    let said = manual.adopt(&[])?;
    ensure!(said.code == 4 && said.err.contains(adoption::START_AN_AGENT), "{said:?}");
    for number in manual.hosts.numbers.clone() {
        manual.hosts.start_agent(number)?;
    }
    let (before, scripts) = (started(&manual)?, manual.script_of(16)?);
    let said = wait::until_blocking(SOON, "a dry run", || {
        let said = manual.adopt(&["--dry-run"])?;
        ensure!(said.code == 0, "{said:?}");
        Ok::<_, anyhow::Error>(said)
    })?;
    ensure!(said.err.contains(&adoption::members_keep_running(3)), "{said:?}");
    ensure!(said.out.contains("snapshot-count = \"7000\""), "{said:?}");
    ensure!(said.out.contains("auto-compaction-retention = \"0\""), "{said:?}");
    ensure!(
        !manual.hosts.spec().exists() && manual.script_of(16)? == scripts,
        "the command must not change any file"
    );

    let said = manual.adopt(&[])?;
    ensure!(said.code == 0, "{said:?}");
    let status = manual.hosts.await_converged(15)?;
    assert_eq!(pids(&status), before, "every process must keep running");
    assert_eq!(manual.adopted()?, [true; 3]);
    ensure!(status["warnings"].to_string().contains("etcd.log"), "{status:#}");
    documents::ensure_converged(&manual.hosts.run(&["plan", "cluster.toml", "--output=json"])?)?;
    let own = manual.script_of(16)?;
    ensure!(own.contains("DAEMON_ARGS='--config ") && own.contains("agent16.toml'"), "{own}");

    // A restarted agent adopts the same process, and starts no second one.
    manual.hosts.kill_agent(17);
    manual.hosts.start_agent(17)?;
    assert_eq!(pids(&manual.hosts.await_converged(17)?), before, "also under the next agent");

    let said = manual.adopt(&["--restart"])?;
    ensure!(said.code == 0, "{said:?}");
    let after = pids(&manual.hosts.await_converged(15)?);
    ensure!(after.iter().all(|pid| !before.contains(pid)), "{before:?} {after:?}");
    assert_eq!(manual.adopted()?, [false; 3]);

    let said = manual.adopt(&["--restart"])?;
    ensure!(said.code == 0 && said.out.contains(adoption::ALREADY_MANAGED), "{said:?}");
    assert_eq!(pids(&manual.hosts.status_of(15)?), after, "no node may be restarted twice");
    for _ in 0..2 {
        give_back(&manual, &scripts)?;
        // Processes that ran under a shim can be adopted again too.
        let said = manual.adopt(&[])?;
        ensure!(said.code == 0, "{said:?}");
        ensure!(manual.script_of(16)?.contains("DAEMON_ARGS="), "{said:?}");
        assert_eq!(pids(&manual.hosts.await_converged(15)?), after);
    }
    give_back(&manual, &scripts)?;
    let said = manual.hosts.run(&["status", "--agent", &format!("{}:2378", address(15))])?;
    ensure!(said.out.contains(adoption::NO_LONGER_MANAGED), "{said:?}");
    for number in &manual.hosts.numbers {
        let pid = after.get(usize::from(number - 15)).and_then(Value::as_i64).context("a pid")?;
        // The script finds the process through its pid file.
        end_and_start(&manual, *number, pid)?;
    }
    let acknowledged = load.check()?;
    ensure!(acknowledged > 0, "nothing was written");
    Ok(())
}

/// Undoes the adoption. The processes keep running, and the scripts are restored.
fn give_back(manual: &Manual, scripts: &str) -> Result<()> {
    let said = manual.adopt(&["--undo"])?;
    ensure!(said.code == 0 && said.out.contains(&adoption::restored(SCRIPT)), "{said:?}");
    assert_eq!(manual.script_of(16)?, scripts);
    Ok(())
}

/// Stops a released process and starts it with the original script. The manager must not restart
/// it.
#[expect(clippy::disallowed_methods, reason = "the script would note the pid itself")]
fn end_and_start(manual: &Manual, number: u8, pid: i64) -> Result<()> {
    let note = manual.hosts.disk_of(number).join("etcd.log.pid");
    fs::write(&note, pid.to_string())?;
    manual.script(number, "stop")?;
    wait::until_blocking(SOON, "the process has exited", || {
        ensure!(!PathBuf::from(format!("/proc/{pid}/exe")).exists(), "pid {pid} runs");
        Ok::<_, anyhow::Error>(())
    })?;
    manual.script(number, "start")?;
    let health = || {
        let url = format!("http://{}:2379", address(number));
        let etcdctl = oracle::tool(Version::V34, "etcdctl")?;
        let words = ["--endpoints", &url, "endpoint", "health"];
        let said = joined(manual.hosts.run_on(number, etcdctl, &words))?;
        ensure!(said.code == 0, "{said:?}");
        Ok::<_, anyhow::Error>(())
    };
    wait::until_blocking(Duration::from_secs(30), "the node serves again", health)
}

#[test]
fn one_machine_without_an_agent_gets_one_and_its_configuration_file_is_read() -> Result<()> {
    let manual = Manual::new(1, Version::V35, true)?;
    let run = |arguments: &[&str]| joined(manual.hosts.run_on(15, oracle::manager(), arguments));
    let draft = wait::until_blocking(SOON, "the node serves", || {
        let said = run(&["adopt", "--dry-run"])?;
        ensure!(said.code == 0, "{said:?}");
        Ok::<_, anyhow::Error>(said.out)
    })?;
    // Spec edits made during adoption cause a restart at the next `apply`.
    let spec = draft.replace("snapshot-count = \"7000\"", "snapshot-count = \"5000\"");
    write_spec(&manual, &spec.replace("[defaults]\nbinary", "[defaults]\n# binary"))?;
    let said = run(&["adopt"])?;
    ensure!(said.code == 5 && said.err.contains(adoption::DIFFERENT_BINARY), "{said:?}");
    write_spec(&manual, &spec)?;
    let said = run(&["adopt"])?;
    let pending = adoption::restart_changes("snapshot-count 7000 -> 5000");
    ensure!(said.code == 0 && said.out.contains(&pending), "{said:?}");
    let status = || {
        Ok::<Value, anyhow::Error>(serde_json::from_str(
            &run(&["status", "--output", "json"])?.out,
        )?)
    };
    assert_eq!(pids(&status()?), started(&manual)?);
    let said = run(&["apply"])?;
    ensure!(said.code == 0 && said.out.contains(&change::restart("conf15")), "{said:?}");
    ensure!(status()?["converged"] == true, "{:#}", status()?);
    let said = run(&["adopt", "--undo"])?;
    ensure!(said.code == 0 && said.out.contains(&adoption::restored(SCRIPT)), "{said:?}");
    let pid = run(&["adopt", "other.toml", "--dry-run"])?.err;
    let pid = pid.split_once("pid ").and_then(|(_, rest)| rest.split_once(',')).context("a pid")?.0;
    end_and_start(&manual, 15, pid.parse()?)?;
    ensure!(run(&["stop", "--with-agent"])?.code == 0, "the agent must stop");
    Ok(())
}

#[test]
fn a_member_that_was_never_adopted_is_not_reported_as_stopped_r21() -> Result<()> {
    let manual = Manual::new(1, Version::V35, false)?;
    let run = |arguments: &[&str]| joined(manual.hosts.run_on(15, oracle::manager(), arguments));
    wait::until_blocking(SOON, "the node serves", || {
        let said = run(&["adopt", "--dry-run"])?;
        ensure!(said.code == 0, "{said:?}");
        write_spec(&manual, &said.out)
    })?;
    ensure!(run(&["apply"])?.code == 1);
    let status: Value = serde_json::from_str(&run(&["status", "--output", "json"])?.out)?;
    let member = &status["members"][0];
    ensure!(member["state"] == "foreign" && member["health"] == "unknown", "{status:#}");
    let said = run(&["adopt"])?;
    ensure!(said.code == 0, "the advice must work: {said:?}");
    ensure!(run(&["stop", "--with-agent"])?.code == 0, "the agent must stop");
    Ok(())
}

/// The old script would start an etcd version that can no longer run in the cluster.
#[test]
fn undo_after_an_upgrade_requires_the_old_script_to_start_the_new_version() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let etcd = dir.path().join("etcd");
    fs::copy(oracle::tool(Version::V34, "etcd")?, &etcd)?;
    let manual = Manual::of(1, etcd.clone(), false)?;
    let run = |arguments: &[&str]| joined(manual.hosts.run_on(15, oracle::manager(), arguments));
    wait::until_blocking(SOON, "the cluster is adopted", || {
        let said = run(&["adopt"])?;
        ensure!(said.code == 0, "{said:?}");
        Ok::<_, anyhow::Error>(())
    })?;
    let next = oracle::tool(Version::V35, "etcd")?;
    let path = |binary: &PathBuf| binary.display().to_string();
    let spec = fs::read_to_string(manual.hosts.spec())?.replace(&path(&etcd), &path(&next));
    write_spec(&manual, &spec.replace("capnslog", "zap"))?;
    let said = run(&["apply", "--yes"])?;
    ensure!(said.code == 0, "{said:?}");
    let said = run(&["adopt", "--undo"])?;
    ensure!(said.code == 5 && said.err.contains(&adoption::script_starts("3.4.23")), "{said:?}");
    ensure!(manual.script_of(15)?.contains("DAEMON_ARGS="), "the script must not be restored");
    fs::copy(&next, &etcd)?;
    let said = run(&["adopt", "--undo"])?;
    ensure!(said.code == 0 && said.out.contains(&adoption::restored_on_host("/")), "{said:?}");
    ensure!(run(&["stop", "--with-agent"])?.code == 0, "the agent must stop");
    Ok(())
}

#[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
fn write_spec(manual: &Manual, text: &str) -> Result<()> {
    Ok(fs::write(manual.hosts.spec(), text)?)
}
