//! `readdress`: the hosts have new addresses, and the old ones are gone.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    hosts::{Hosts, OPERATOR, Profile, joined},
    netns, note,
    oracle::Kind,
    phrases::network::{OLD_CLUSTER_ANSWERS, OTHER_MACHINE},
    wait,
};

const CONFIRM: &str = "--confirm-old-hosts-gone";

/// Replaces `ssh`: runs the command in the namespaces of the process that `ssh-HOST` names. A host's
/// connection fails on a request that contains the text in `fail-HOST`.
const SSH: &str = r#"#!/bin/sh
while [ "$1" != -- ]; do shift; done
cat >ssh-input
if [ -s "fail-$2" ] && grep -qf "fail-$2" ssh-input; then exit 255; fi
exec nsenter -t "$(cat "ssh-$2")" -n -m sh -c "$3" <ssh-input
"#;

#[expect(clippy::disallowed_methods, reason = "the test prepares the workstation")]
fn write(hosts: &Hosts, name: &str, text: &str) -> Result<()> {
    let path = hosts.spec().with_file_name(name);
    fs::write(&path, text)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}

/// Runs the command, which must exit with `code`, and returns its standard error.
fn readdress(hosts: &Hosts, option: &str, code: i32) -> Result<String> {
    write(hosts, "ssh", SSH)?;
    for number in &hosts.numbers {
        let is_agent = |pid: &i32| {
            fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|it| it.contains("\0agent\0"))
        };
        let agent = hosts.network.processes(*number)?.into_iter().find(is_agent);
        write(
            hosts,
            &format!("ssh-{}", hosts.host(*number)),
            &agent.context("an agent")?.to_string(),
        )?;
    }
    let path = format!("PATH={}:/usr/bin:/bin", hosts.home(OPERATOR)?.display());
    let manager = hosts.manager().display().to_string();
    let output =
        joined(hosts.run_on(OPERATOR, "env".into(), &[&path, &manager, "readdress", option]))?;
    note(&format!("{}{}", output.out, output.err));
    ensure!(output.code == code, "status {}\n{}", output.code, hosts.log_of(15));
    Ok(output.err)
}

/// Replaces a host's address, on the machine and in the spec file.
fn relocate(hosts: &mut Hosts, number: u8, to: u8) -> Result<()> {
    let (old, new) = (hosts.host(number), netns::address(to));
    hosts.network.give(number, Some(&format!("{old}/24")), &format!("{new}/24"))?;
    hosts.names.insert(number, new);
    hosts.write_spec("")
}

fn reboot(hosts: &mut Hosts) -> Result<()> {
    for number in hosts.numbers.clone() {
        hosts.power_off(number)?;
        hosts.begin_agent(number)?;
        let socket = hosts.state_dir(number).join("agent.sock");
        wait::until_blocking(super::SOON, "the agent has started", || {
            std::os::unix::net::UnixStream::connect(&socket)
        })?;
    }
    Ok(())
}

/// Checks that every member serves the value to an application, and that a backup works.
fn check_serves(hosts: &Hosts, value: &str) -> Result<()> {
    wait::until_blocking(super::SOON, "every member has the value", || {
        for number in &hosts.numbers {
            let read =
                hosts.etcdctl_as("app", &[*number], &["get", "key", "--print-value-only"])?;
            ensure!(read.out.trim() == value, "{read:?}");
        }
        Ok(())
    })?;
    hosts.await_converged(15)?;
    hosts.succeed(&["backup", "create"])?;
    note(&hosts.succeed(&["status"])?);
    Ok(())
}

fn move_with_reboots_and_back(server: Kind) -> Result<()> {
    let mut hosts = Hosts::new(Profile::of(server))?;
    hosts.etcdctl(&["put", "key", "first"])?;
    relocate(&mut hosts, 15, 25)?;
    // The first host lacks this write.
    wait::until_blocking(super::SOON, "two members accept a write", || {
        ensure!(hosts.etcdctl_as("app", &[16, 17], &["put", "key", "last"])?.code == 0);
        Ok(())
    })?;
    relocate(&mut hosts, 16, 26)?;
    relocate(&mut hosts, 17, 27)?;
    reboot(&mut hosts)?;
    let old_keys = hosts.certificates_of(15).with_file_name(netns::address(15));
    ensure!(old_keys.exists());
    readdress(&hosts, CONFIRM, 0)?;
    ensure!(!old_keys.exists());
    check_serves(&hosts, "last")?;
    reboot(&mut hosts)?;
    check_serves(&hosts, "last")?;

    // Two running hosts return to addresses whose certificates are revoked.
    hosts.etcdctl(&["put", "key", "moved"])?;
    relocate(&mut hosts, 15, 15)?;
    relocate(&mut hosts, 16, 16)?;
    readdress(&hosts, CONFIRM, 0)?;
    check_serves(&hosts, "moved")
}

#[test]
fn soak_etcd_node_moves_with_its_data() -> Result<()> {
    move_with_reboots_and_back(Kind::Ours)
}

#[test]
fn soak_stock_etcd_moves_with_its_data() -> Result<()> {
    move_with_reboots_and_back(Kind::Real35)
}

#[test]
fn a_single_host_moves_only_with_the_explicit_flag() -> Result<()> {
    let mut hosts = Hosts::new(Profile { hosts: 1, ..Profile::of(Kind::Ours) })?;
    hosts.etcdctl(&["put", "key", "kept"])?;
    relocate(&mut hosts, 15, 25)?;
    ensure!(readdress(&hosts, "--yes", 5)?.contains(CONFIRM));
    readdress(&hosts, CONFIRM, 0)?;
    check_serves(&hosts, "kept")
}

#[test]
fn soak_a_move_needs_every_host_and_no_old_one_and_resumes_r1() -> Result<()> {
    let mut hosts = Hosts::new(Profile::of(Kind::Ours))?;
    hosts.etcdctl(&["put", "key", "kept"])?;
    let config = hosts.file(15, "/etc/etcd-manager/agent.toml");
    let before = fs::read(&config)?;
    for number in [15, 16, 17] {
        relocate(&mut hosts, number, number + 10)?;
    }
    hosts.network.give(17, None, "10.0.34.17/24")?;
    ensure!(readdress(&hosts, CONFIRM, 5)?.contains(OLD_CLUSTER_ANSWERS));
    hosts.network.give(17, Some("10.0.34.17/24"), "10.0.34.37/24")?;

    let spec = fs::read_to_string(hosts.spec())?;
    let swapped = spec.replace("34.25", "34.X").replace("34.26", "34.25").replace("34.X", "34.26");
    write(&hosts, "cluster.toml", &swapped)?;
    ensure!(readdress(&hosts, CONFIRM, 5)?.contains(OTHER_MACHINE));
    write(&hosts, "cluster.toml", &spec)?;
    write(&hosts, "fail-10.0.34.27", "Survey")?;
    readdress(&hosts, CONFIRM, 4)?;
    ensure!(fs::read(&config)? == before);

    write(&hosts, "fail-10.0.34.27", "Switch")?;
    readdress(&hosts, CONFIRM, 4)?;
    ensure!(fs::read(&config)? != before);
    reboot(&mut hosts)?;
    write(&hosts, "fail-10.0.34.27", "")?;
    readdress(&hosts, CONFIRM, 0)?;
    check_serves(&hosts, "kept")?;

    let pids = super::pids(&hosts.status_of(15)?);
    readdress(&hosts, CONFIRM, 0)?;
    ensure!(super::pids(&hosts.status_of(15)?) == pids, "a repeated command restarts nothing");
    Ok(())
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates a lost disk")]
fn soak_after_a_lost_disk_the_operator_finishes_the_move_with_recover() -> Result<()> {
    let mut hosts = Hosts::new(Profile::of(Kind::Real37))?;
    hosts.etcdctl(&["put", "key", "kept"])?;
    for number in [15, 16, 17] {
        hosts.power_off(number)?;
        relocate(&mut hosts, number, number + 10)?;
    }
    fs::remove_dir_all(hosts.data_dir(16))?;
    reboot(&mut hosts)?;
    readdress(&hosts, CONFIRM, 5)?;
    hosts.succeed(&["recover", "--yes", "--accept-loss", "any"])?;
    hosts.apply()?;
    check_serves(&hosts, "kept")
}
