//! `logs NODE -f` prints each line once and in order, across restarts and log rotations.

use std::os::unix::fs::PermissionsExt;

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use super::{SOON, apply};
use crate::harness::{
    child::Process,
    manager::Managed,
    oracle::{self, Kind},
    wait,
};

/// A wrapper that prints 900 long numbered lines, enough to rotate the smallest log, and then runs
/// the node.
#[expect(clippy::disallowed_methods, reason = "the test writes its program")]
fn talker(managed: &Managed) -> Result<String> {
    let path = managed.root().join("talker");
    let pad = "x".repeat(80);
    let node = oracle::server(Kind::Ours)?;
    let script = format!(
        "#!/bin/sh\ni=0\nwhile [ $i -lt 900 ]; do echo \"line $i of $$ {pad}\"; i=$((i+1)); done\nexec {}\n",
        node.display()
    );
    std::fs::write(&path, script)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    Ok(path.display().to_string())
}

#[test]
fn follow_continues_across_rotation_and_restart() -> Result<()> {
    let managed = Managed::new(1, "")?;
    let binary = talker(&managed)?;
    managed.write_spec(&format!(
        "[defaults]\nbinary = \"{binary}\"\n[log]\nmax-bytes = 65536\nkeep = 9\n"
    ))?;
    let arguments = ["logs", "n1", "-f", "-n", "2000", "--file"].map(str::to_owned).to_vec();
    let arguments = [arguments, vec![managed.spec().display().to_string()]].concat();
    let output = managed.root().join("followed");
    // Start following before the log exists.
    let mut follower = Process::start(&oracle::manager(), &arguments, &[], &output)?;
    apply(&managed)?;
    let printed = managed.run(&["restart", "n1"])?;
    ensure!(printed.code == 0, "{printed:?}");
    let log = wait::until_blocking(SOON, "both runs were followed", || {
        let log = follower.log();
        ensure!(log.matches("line 899 of").count() == 2, "{}", log.len());
        Ok::<_, anyhow::Error>(log)
    })?;
    let numbers: Vec<&str> = log
        .lines()
        .filter_map(|line| line.strip_prefix("line ")?.split_whitespace().next())
        .collect();
    let desired: Vec<String> = (0..900).chain(0..900).map(|at: u32| at.to_string()).collect();
    assert_eq!(numbers, desired, "each line once and in order");
    let dir = managed.run(&["status", "--output", "json"])?;
    ensure!(dir.out.contains("n1.log"), "{dir:?}");
    follower.signal(Signal::SIGINT)?;
    let ended = follower.wait(SOON)?;
    assert_eq!(ended.code(), Some(0), "Ctrl-C is the normal way to stop it");
    Ok(())
}
