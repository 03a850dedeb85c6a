//! Hooks run on the host that performs the step. Hooks of membership changes run on the leader
//! agent's host.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use anyhow::{Context, Result, ensure};

use crate::harness::hosts::Hosts;

/// The hook logs its network namespace, which identifies the host.
const RECORD_CALL: &str = "#!/bin/sh\necho \"$ETCD_MANAGER_PHASE $ETCD_MANAGER_STEP $ETCD_MANAGER_NODE $(readlink /proc/self/ns/net)\" >> ";

#[expect(clippy::disallowed_methods, reason = "simulates an operator writing a hook")]
fn write_hook(root: &Path) -> Result<()> {
    let hook = root.join("hook");
    fs::write(&hook, format!("{RECORD_CALL}{}\n", root.join("told").display()))?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    Ok(())
}

fn network_of(hosts: &Hosts, number: u8) -> Result<String> {
    let pid = hosts.status_of(number)?["agent"]["pid"].as_i64().context("the agent's pid")?;
    let link = fs::read_link(format!("/proc/{pid}/ns/net"))?;
    Ok(link.display().to_string())
}

#[test]
fn membership_hooks_run_on_the_leader_and_others_on_the_affected_host() -> Result<()> {
    let mut hosts = Hosts::without_agents(2, 1)?;
    let root = hosts.spec().parent().context("the path has no parent directory")?.to_path_buf();
    let hook = root.join("hook");
    let spec = format!("[hooks]\nbefore = \"{0}\"\nafter = \"{0}\"\n", hook.display());
    write_hook(&root)?;
    hosts.allow = format!("hooks = \"{}\"\n", hook.display());
    hosts.write_spec(&spec)?;
    for number in 15..=17 {
        hosts.start_agent(number)?;
    }
    hosts.apply()?;
    let leader = hosts.leader()?;
    hosts.numbers.push(17);
    hosts.write_spec(&spec)?;
    hosts.apply()?;
    let own = network_of(&hosts, 17)?;
    hosts.numbers.pop();
    hosts.write_spec(&spec)?;
    hosts.apply()?;
    ensure!(hosts.leader()? == leader, "the leader agent changed unexpectedly");
    let leads = network_of(&hosts, leader)?;
    let reported = fs::read_to_string(root.join("told"))?;
    let lines: Vec<&str> = reported.lines().collect();
    for phase in ["before", "after"] {
        for (step, network) in [
            ("add-learner", &leads),
            ("start-node", &own),
            ("promote", &leads),
            ("remove-member", &leads),
            ("archive", &own),
        ] {
            let desired = format!("{phase} {step} n17 {network}");
            ensure!(lines.contains(&desired.as_str()), "{desired} is not in\n{reported}");
        }
    }
    Ok(())
}
