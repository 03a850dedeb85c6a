//! Commands find their cluster without a spec file or certificate options, on its hosts and on a
//! workstation, and never end up at another cluster.
//!
//! Not the production profile: these contexts are created by hand.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{SOON, agent, flags};
use crate::harness::{
    ctl::Said,
    hosts::{Hosts, OPERATOR, joined},
    oracle, wait,
};

/// Runs a command line on a machine, in a directory without a spec file. `prefix` holds variables
/// or a wrapper program.
fn run_with(hosts: &Hosts, machine: u8, prefix: &str, line: &str) -> Result<Said> {
    let empty = hosts.spec().with_file_name("empty");
    fs::create_dir_all(&empty)?;
    let (empty, manager) = (empty.display().to_string(), oracle::manager().display().to_string());
    let mut words = vec!["-C", &empty];
    words.extend(prefix.split_whitespace().chain([manager.as_str()]).chain(line.split(' ')));
    joined(hosts.run_on(machine, "env".into(), &words))
}

fn expect(hosts: &Hosts, machine: u8, line: &str, code: i32) -> Result<Said> {
    let output = run_with(hosts, machine, "", line)?;
    ensure!(output.code == code, "`{line}` on {machine} should exit with {code}: {output:?}");
    Ok(output)
}

fn json_of(hosts: &Hosts, machine: u8, line: &str) -> Result<Value> {
    Ok(serde_json::from_str(&expect(hosts, machine, &format!("{line} --output json"), 0)?.out)?)
}

/// Puts a host's `agent.toml` where the package has it.
fn install(hosts: &Hosts, number: u8) -> Result<()> {
    let dir = hosts.own_etc(number)?.join("etcd-manager");
    fs::create_dir_all(&dir)?;
    fs::copy(hosts.spec().with_file_name(format!("agent{number}.toml")), dir.join("agent.toml"))?;
    Ok(())
}

#[test]
fn commands_work_on_a_host_and_with_only_a_context() -> Result<()> {
    let mut hosts = Hosts::by_name(3, &(flags(5000) + "[backup]\nto = \"data/backups\"\n"))?;
    hosts.apply()?;
    let ann = hosts.shows.take().context("an operator")?.display().to_string();
    install(&hosts, 16)?;
    expect(&hosts, OPERATOR, "status", 3)?;
    expect(&hosts, OPERATOR, "context add --agent db16.test", 4)?;
    let files = format!("--cert {ann}/client.pem --key {ann}/client-key.pem --cacert {ann}/ca.pem");
    expect(&hosts, OPERATOR, &format!("context add typo --agent db16.test {files}"), 5)?;
    expect(&hosts, OPERATOR, &format!("context add --agent db16.test {files}"), 0)?;
    let agents = ["db15.test:2378", "db16.test:2378", "db17.test:2378"];
    assert_eq!(json_of(&hosts, OPERATOR, "context list")?[0]["agents"], json!(agents));
    for machine in [16, OPERATOR] {
        for line in [
            "spec",
            "plan",
            "apply",
            "member list",
            "member replace n17 --dry-run",
            "control recover --dry-run",
            "start",
            "events",
            "endpoints",
            "env n15",
            "flags n16",
            "logs n16 -n 1",
            "logs n17 -n 1",
            "pause",
            "resume",
            "backup create",
            "backup list",
            "backup verify",
            "restore --dry-run --revision 1",
            "defrag",
            "backup prune --dry-run",
            "archives list",
            "archives list --all-hosts",
            "status --agent db17.test",
        ] {
            expect(&hosts, machine, line, 0)?;
        }
        assert_eq!(json_of(&hosts, machine, "status")?["cluster"], "many");
        for line in
            ["destroy -f clustre.toml --confirm many", "destroy cluster.toml --confirm many"]
        {
            expect(&hosts, machine, line, 3)?;
        }
        expect(&hosts, machine, "destroy --yes", 5)?;
    }
    expect(&hosts, 16, "check /etc/etcd-manager/agent.toml", 0)?;
    // Root without its capabilities stands in for another user, who may be unable to run the build.
    std::os::unix::fs::chown(hosts.state_dir(16), Some(65534), None)?;
    let output = run_with(&hosts, 16, "setpriv --bounding-set=-all --inh-caps=-all", "status")?;
    ensure!(output.code == 4 && output.err.contains("sudo"), "{output:?}");
    // With a spec file, the context supplies only the credentials.
    expect(&hosts, OPERATOR, "plan ../cluster.toml", 0)?;

    let certificate =
        |line| Ok::<_, anyhow::Error>(json_of(&hosts, 16, line)?["ETCDCTL_CERT"].clone());
    let root = certificate("endpoints")?;
    hosts.certify(&["issue", "web", "--for", "client"])?;
    assert_eq!(certificate("endpoints")?, json!(hosts.person("web").join("client.pem")));
    assert_eq!(certificate("endpoints --client root")?, root);
    expect(&hosts, 16, "endpoints --client ann", 2)?;

    expect(&hosts, OPERATOR, "destroy --confirm many", 0)?;
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test edits files as an operator would")]
fn a_context_never_leads_to_another_cluster() -> Result<()> {
    let hosts = Hosts::formed_apart(1, 1, "")?;
    let dir = hosts.spec().with_file_name("empty");
    expect(&hosts, OPERATOR, "context add --file ../cluster.toml", 0)?;
    // A copy with the same name and other hosts is another cluster, which does not exist yet.
    let copy = fs::read_to_string(hosts.spec())?.replace("10.0.34.15", "10.0.34.16");
    fs::write(dir.join("cluster.toml"), &copy)?;
    assert_eq!(json_of(&hosts, OPERATOR, "status")?["agent"]["host"], "10.0.34.16");
    expect(&hosts, OPERATOR, "context add", 5)?;

    fs::write(dir.join("cluster.toml"), copy.replace("\"many\"", "\"other\""))?;
    expect(&hosts, OPERATOR, "apply", 0)?;
    assert_eq!(json_of(&hosts, OPERATOR, "status")?["cluster"], "other");
    assert_eq!(json_of(&hosts, OPERATOR, "status --context many")?["cluster"], "many");
    expect(&hosts, OPERATOR, "status --context mayn", 2)?;
    for line in ["apply", "destroy --confirm many", "pause -f cluster.toml"] {
        expect(&hosts, OPERATOR, &format!("{line} --context many"), 5)?;
    }
    assert_eq!(run_with(&hosts, OPERATOR, "ETCD_MANAGER_CONTEXT=many", "pause")?.code, 5);

    expect(&hosts, OPERATOR, "context add", 0)?;
    fs::remove_file(dir.join("cluster.toml"))?;
    assert_eq!(json_of(&hosts, OPERATOR, "status")?["cluster"], "other");
    expect(&hosts, OPERATOR, "context use many", 0)?;
    assert_eq!(json_of(&hosts, OPERATOR, "status")?["cluster"], "many");
    expect(&hosts, OPERATOR, "pause -f cluster.toml", 3)?;
    // The address now belongs to the other cluster.
    let contexts = hosts.contexts_of(OPERATOR);
    fs::write(&contexts, fs::read_to_string(&contexts)?.replace(&agent(15), &agent(16)))?;
    expect(&hosts, OPERATOR, "pause", 5)?;
    expect(&hosts, OPERATOR, "context remove many", 0)?;
    expect(&hosts, OPERATOR, "status", 3)?;
    for number in [15, 16] {
        assert_eq!(hosts.status_of(number)?["paused"], Value::Null);
    }
    Ok(())
}

#[test]
fn commands_use_an_agent_of_the_group_after_a_host_is_replaced() -> Result<()> {
    let mut hosts = Hosts::formed_apart(3, 1, &flags(5000))?;
    install(&hosts, 15)?;
    expect(&hosts, OPERATOR, "context add --agent 10.0.34.15", 0)?;
    hosts.numbers = vec![18, 16, 17];
    hosts.write_spec(&flags(5000))?;
    let status = json_of(&hosts, OPERATOR, "status ../cluster.toml")?;
    assert_eq!(status["quorum"]["healthy"], 3, "the first host's agent is empty: {status:#}");
    hosts.apply()?;
    hosts.await_converged(18)?;
    expect(&hosts, 15, "stop --yes", 5)?;
    for machine in [15, OPERATOR] {
        let status = json_of(&hosts, machine, "status")?;
        ensure!(status["agent"]["host"] != "10.0.34.15", "{status:#}");
        assert_eq!(status["quorum"]["voters"], 3);
    }
    wait::until_blocking(SOON, "the context lists the new hosts", || {
        expect(&hosts, OPERATOR, "spec", 0)?;
        let contexts = json_of(&hosts, OPERATOR, "context list")?;
        ensure!(contexts[0]["agents"] == json!([18, 16, 17].map(agent)), "{contexts}");
        Ok(())
    })?;
    // An agent that accepts connections and never answers is the slowest kind of dead host.
    hosts.signal_agent(18, nix::sys::signal::Signal::SIGSTOP)?;
    expect(&hosts, OPERATOR, "spec", 0)?;
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test edits files as an operator would")]
fn apply_uses_the_agents_of_loopback_hosts() -> Result<()> {
    let mut hosts = Hosts::without_agents(1, 0)?;
    let root = hosts.spec().with_file_name("");
    let mut agents = Vec::new();
    for (number, host) in [(15, "127.0.0.2"), (16, "127.0.0.3")] {
        hosts.names.insert(number, host.to_owned());
        let (config, log) = (root.join(format!("{host}.toml")), root.join(format!("{host}.log")));
        fs::write(&config, format!("[agent]\nhost = \"{host}\"\nstate-dir = \"agent{number}\"\n"))?;
        let arguments = ["agent".to_owned(), "--config".to_owned(), config.display().to_string()];
        agents.push(joined(hosts.network.on(OPERATOR, move || {
            crate::harness::child::Process::start(&oracle::manager(), &arguments, &[], &log)
        }))?);
        wait::until_blocking(SOON, "the agent answers", || {
            expect(&hosts, OPERATOR, &format!("status --agent {host}"), 0)
        })?;
    }
    hosts.numbers = vec![15, 16];
    hosts.write_spec("")?;
    hosts.apply()?;
    let status = json_of(&hosts, OPERATOR, "status --agent 127.0.0.3")?;
    assert_eq!(status["quorum"]["healthy"], 2, "{status:#}");
    drop(agents);
    Ok(())
}
