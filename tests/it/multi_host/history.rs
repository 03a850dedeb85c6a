//! `history` and `restore --revision` on the cluster of `init --auth`, without backups. The workstation has no credentials for etcd.

use anyhow::{Context, Result, ensure};
use nix::sys::resource::{UsageWho, getrusage};
use serde_json::Value;

use crate::{
    harness::{
        hosts::{Hosts, OPERATOR, Profile},
        note,
        oracle::Kind,
        phrases,
        safety::ensure_safety_eq,
        values::KEYS_PER_MB,
    },
    manager::deltas::mass_delete::AgentMemory,
};

const VALUES_MB: u64 = 300;
/// An unoptimised program needs about half of this.
const MEMORY_KIB_MAX: i64 = 200 << 10;

fn run(hosts: &Hosts, command: &str) -> Result<String> {
    hosts.succeed(&Vec::from_iter(command.split(' ')))
}

/// Runs `history` in a shell on a machine, and pastes the first command that it prints.
fn undo(hosts: &Hosts, machine: u8, arguments: &str) -> Result<()> {
    let programs = hosts.manager().with_file_name("");
    let script = format!(
        "PATH={}:$PATH; report=$(etcd-manager history {arguments}) && \
         eval \"$(echo \"$report\" | grep -m1 '^    etcd-manager') --confirm many\"",
        programs.display()
    );
    hosts.shell(machine, &script)
}

fn undoes_without_a_backup(server: Kind) -> Result<()> {
    let hosts = Hosts::with_auth(Profile { hosts: 1, ..Profile::of(server) })?;
    hosts.disable_backups()?;
    hosts.apply()?;
    hosts.etcdctl(&["put", "/my app/a", "1"])?;
    hosts.etcdctl(&["put", "/my app/b", "2"])?;
    let read = || hosts.etcdctl(&["get", "--prefix", "/my"]);
    let expected = read()?;
    let dir = hosts.person("admin").display().to_string();
    let options = format!(
        "--prefix /my --agent {} --cert {dir}/client.pem --key {dir}/client-key.pem --cacert {dir}/ca.pem",
        super::agent(15)
    );
    for (machine, arguments) in [(OPERATOR, options.as_str()), (15, "--prefix /my")] {
        let revision = hosts.etcdctl(&["del", "--prefix", "/my", "-wjson"])?;
        let before = serde_json::from_str::<Value>(&revision)?["header"]["revision"].as_i64();
        let since = before.context("a revision")? - 1;
        undo(&hosts, machine, &format!("{arguments} --since {since}"))?;
        ensure_safety_eq!(read()?, expected);
    }
    hosts.etcdctl(&["put", "/my app/a", "bad"])?;
    undo(&hosts, OPERATOR, "'/my app/a'")?;
    ensure_safety_eq!(read()?, expected);
    ensure!(run(&hosts, "events --audit")?.contains("replay-keys"));

    run(&hosts, "pause")?;
    run(&hosts, "history --prefix /my")?;
    run(&hosts, "resume")?;
    hosts.etcdctl(&["compact", "5"])?;
    let refused = hosts.run(&["restore", "--prefix", "/my", "--revision", "3", "--yes"])?;
    let oldest = phrases::restore::oldest_readable(5);
    ensure!(refused.code == 2 && refused.err.contains(&oldest), "{refused:?}");
    memory_is_bounded(&hosts)
}

fn memory_is_bounded(hosts: &Hosts) -> Result<()> {
    let revision = hosts.fill("/big/", VALUES_MB)?;
    hosts.etcdctl(&["del", "--prefix", "/big/"])?;
    let pid = hosts.status_of(15)?["agent"]["pid"].as_u64().context("the agent's pid")?;
    let agent = AgentMemory::read(pid)?;
    undo(hosts, OPERATOR, "--prefix /big/")?;
    let peak_kib = getrusage(UsageWho::RUSAGE_CHILDREN)?.max_rss();
    note(&format!("peak memory of the commands: {} MiB", peak_kib >> 10));
    ensure!(peak_kib < MEMORY_KIB_MAX, "{peak_kib} KiB");
    agent.ensure_bounded()?;
    let again = run(hosts, &format!("restore --prefix /big/ --revision {revision} --output json"))?;
    let end: Value = serde_json::from_str(again.lines().last().context("a report")?)?;
    ensure!(end["planned"] == 0 && end["unchanged"]["count"] == VALUES_MB * KEYS_PER_MB, "{end}");
    Ok(())
}

#[test]
fn soak_mistakes_are_undone_from_the_history_of_etcd_node() -> Result<()> {
    undoes_without_a_backup(Kind::Ours)
}

#[test]
fn soak_mistakes_are_undone_from_the_history_of_stock_etcd() -> Result<()> {
    undoes_without_a_backup(Kind::Real36)
}
