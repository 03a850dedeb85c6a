//! `recover --lost`: one command and one confirmation after most hosts are permanently lost.

use std::{
    fs::{self, File},
    io::Write as _,
    process::Command,
};

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::super::{
    SOON, agent,
    disaster::{put, read},
};
use crate::harness::{
    ctl::Said,
    hosts::{Hosts, OPERATOR, Profile, joined},
    note, oracle, phrases,
    safety::ensure_safety,
    wait,
};

/// Runs the manager on the operator's machine, in an empty directory, and types one line at its terminal.
#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn at_terminal(hosts: &Hosts, arguments: &[&str], typed: &str) -> Result<Said> {
    let (terminal, directory) = (nix::pty::openpty(None, None)?, tempfile::tempdir()?);
    let mut keyboard = File::from(terminal.master);
    // A second question would read the empty line, and fail.
    keyboard.write_all(format!("{typed}\n\n").as_bytes())?;
    let mut command = Command::new(oracle::manager());
    command.env("ETCD_MANAGER_CONTEXTS", hosts.contexts_of(OPERATOR));
    command.args(arguments).current_dir(directory.path()).stdin(terminal.slave);
    joined(hosts.network.on(OPERATOR, move || Ok(command.output()?.into())))
}

/// Whether the line that reports convergence names n1 and n2 as nodes that remain to be moved.
fn stranded(output: &Said) -> [bool; 2] {
    let end = output.out.lines().rfind(|line| line.contains(phrases::change::CONVERGED));
    ["n1", "n2"].map(|node| end.is_some_and(|end| end.contains(node)))
}

fn lose(hosts: &mut Hosts, number: u8) -> Result<()> {
    hosts.network.cut(number)?;
    hosts.power_off(number)
}

#[test]
fn one_confirmation_recovers_the_control_group_and_the_cluster() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(""))?;
    put(&hosts, 17, 0..10)?;
    fs::remove_file(hosts.spec())?;
    let run = |hosts: &Hosts, more: &[&str]| hosts.run_at(17, &[&["recover"], more].concat());
    assert_eq!(run(&hosts, &["--lost", "n1,n99"])?.code, 2);
    for name in ["n1", "10.0.34.15"] {
        let output = run(&hosts, &["--lost", name, "--yes", "--accept-loss", "any"])?;
        ensure!(output.code == 5 && output.err.contains(phrases::recovery::NOT_LOST), "{output:?}");
    }
    lose(&mut hosts, 15)?;
    lose(&mut hosts, 16)?;
    let own = agent(17);
    let output = at_terminal(&hosts, &["recover", "--lost", "n1,n2", "--agent", &own], "many")?;
    note(&format!("{}{}", output.out, output.err));
    ensure!(output.code == 0, "{output:?}");
    ensure!(output.err.contains(phrases::agent::NEW_GROUP), "{output:?}");
    ensure!(output.out.contains("member move n2 --host"), "{output:?}");
    let kept = read(&hosts, 17)?.0;
    ensure_safety!(kept.len() == 10, "the survivor lost acknowledged keys: {kept:?}");
    let report = hosts.run_at(17, &["report", "--output", "json"])?;
    assert_eq!(serde_json::from_str::<Value>(&report.out)?["phase"], "closed", "{report:?}");
    Ok(())
}

/// The first run is replaced by `control recover`, which is where an interruption would leave it.
#[test]
fn soak_a_second_run_finishes_the_recovery_and_its_commands_restore_the_size() -> Result<()> {
    let mut hosts = Hosts::new(Profile { spare: 2, ..Profile::with("") })?;
    put(&hosts, 17, 0..10)?;
    fs::remove_file(hosts.spec())?;
    lose(&mut hosts, 15)?;
    lose(&mut hosts, 16)?;
    let expect = |words: &str, code: i32| {
        let output = hosts.run_at(17, &words.split(' ').collect::<Vec<_>>())?;
        note(&format!("$ {words}\n{}{}", output.out, output.err));
        ensure!(output.code == code, "{words}: {output:?}");
        Ok(output)
    };
    let output = expect("recover --lost n1 --yes --accept-loss any", 5)?;
    ensure!(output.err.contains("--lost 10.0.34.16"), "n2 may be running: {output:?}");
    expect("recover --lost n1,n2 --dry-run --verbose", 0)?;
    expect("recover --lost n1,n2", 5)?;
    let output = expect("recover --lost n1 10.0.34.16 --yes --output json", 5)?;
    let plan: Value = serde_json::from_str(&output.out).with_context(|| format!("{output:?}"))?;
    assert_eq!(plan["lost_hosts"], json!(["10.0.34.15", "10.0.34.16"]), "{plan:#}");
    assert_eq!(plan["control_group"]["verdict"], "successor", "{plan:#}");

    let own = agent(17);
    let declined = at_terminal(&hosts, &["recover", "--lost", "n1,n2", "--agent", &own], "no")?;
    ensure!(declined.code == 5, "{declined:?}");
    let output = expect("control recover --lost 10.0.34.15 10.0.34.16 --yes", 0)?;
    ensure!(
        output.err.contains(phrases::agent::STARTING_GROUP),
        "nothing changed before: {output:?}"
    );
    let output = at_terminal(&hosts, &["recover", "--lost", "n1,n2", "--agent", &own], "many")?;
    ensure!(output.code == 0 && !output.err.contains(phrases::agent::NEW_GROUP), "{output:?}");
    let again = expect("recover --lost n1,n2 --yes --accept-loss any", 0)?;
    assert_eq!(expect("report 2", 2)?.out, "", "there was only one recovery");
    for verb in ["stop", "start", "restart"] {
        expect(&format!("{verb} n1"), 1)?;
    }
    for command in ["stop --yes", "start", "restart --all --yes"] {
        expect(command, 0)?;
    }
    let applied = expect("apply", 0)?;
    assert_eq!(stranded(&applied), [true, true], "{applied:?}");
    for line in again.out.lines().filter_map(|line| line.strip_prefix("  etcd-manager ")) {
        // The spare hosts already run an agent.
        let line = line.replace(" --ssh root", "");
        let line = line.replace("NEW-HOST-1", "10.0.34.18").replace("NEW-HOST-2", "10.0.34.19");
        // Only the workstation can enrol them.
        let moved = hosts.run(&line.split(' ').collect::<Vec<_>>())?;
        ensure!(moved.code == 0, "{line}: {moved:?}");
        assert_eq!(stranded(&moved), [false, line.contains("move n1")], "{moved:?}");
    }
    wait::until_blocking(SOON, "the cluster has its full size", || {
        let status = hosts.status_of(17)?;
        ensure!(status["converged"] == true && status["quorum"]["healthy"] == 3, "{status:#}");
        Ok(())
    })?;
    let kept = read(&hosts, 17)?.0;
    ensure_safety!(kept.len() == 10, "the survivor lost acknowledged keys: {kept:?}");
    wait::until_blocking(SOON, "a backup is taken", || expect("backup create", 0))?;
    expect("backup export saved.db", 0)?;
    expect("restore --from-snapshot saved.db --dry-run", 0).map(drop)
}

/// Two agents of three remain, but one of their nodes has lost its data.
#[test]
fn soak_a_lost_host_and_a_lost_disk_are_recovered_unattended() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(""))?;
    lose(&mut hosts, 15)?;
    hosts.power_off(16)?;
    super::super::disaster::wipe(&hosts.data_dir(16))?;
    hosts.start_agent(16)?;
    let recover =
        ["recover", "--lost", "n1,n2", "--yes", "--trust-records", "--accept-loss", "any"];
    let output = wait::until_blocking(SOON, "the cluster is recovered", || {
        let output = hosts.run(&recover)?;
        note(&format!("{}{}", output.out, output.err));
        ensure!(output.code == 0, "{output:?}");
        Ok(output)
    })?;
    ensure!(output.out.contains("member move n1") && !output.out.contains("move n2"), "{output:?}");
    assert_eq!(hosts.status_of(17)?["quorum"]["healthy"], 2);
    Ok(())
}
