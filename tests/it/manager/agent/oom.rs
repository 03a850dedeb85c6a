//! An OOM kill is distinguished from other signals, and does not count towards a crash loop.

use std::{fs, os::unix::fs::PermissionsExt};

use anyhow::{Result, ensure};

use super::{SOON, agent_pid};
use crate::harness::{cgroup::Cage, manager::Managed, skip, wait};

/// Enough for the agent and the shim, but quickly exhausted by a memory hog.
const LIMIT: usize = 128 * 1024 * 1024;

#[test]
#[expect(clippy::disallowed_methods, reason = "the test writes its program")]
fn oom_kill_is_reported_and_is_not_a_crash_loop() -> Result<()> {
    let Some(cage) = Cage::new(LIMIT) else {
        return Err(skip::unavailable(
            "the test needs root and a cgroup that limits memory and swap",
        ));
    };
    let managed = Managed::new(1, "")?;
    let (program, hungry) = (managed.root().join("program"), managed.root().join("hungry"));
    let script = format!(
        "#!/bin/sh\n[ \"$1\" = --version ] && exit\n[ -e {} ] && exec tail /dev/zero\nexec sleep 1000\n",
        hungry.display()
    );
    fs::write(&program, script)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    managed.write_spec(&format!(
        "[defaults]\nbinary = \"{}\"\n[supervise]\nbackoff-min = \"50ms\"\nbackoff-max = \"100ms\"\nready-timeout = \"2s\"\nrestart-limit = 3\n",
        program.display()
    ))?;
    let output = managed.run(&["apply", "cluster.toml", "--timeout", "4s"])?;
    assert_eq!(output.code, 1, "it never answers: {output:?}");
    let status = managed.status()?;
    cage.take(agent_pid(&status)?)?;
    fs::write(&hungry, "")?;
    let node = super::pid_of(&status["members"][0])?;
    nix::sys::signal::kill(node, nix::sys::signal::Signal::SIGKILL)?;
    let member = wait::until_blocking(SOON, "the node has been OOM-killed repeatedly", || {
        let member = managed.status()?["members"][0].clone();
        ensure!(member["restarts"].as_u64() > Some(5), "{member}");
        ensure!(member["last_exit"]["cause"] == "out-of-memory", "{member}");
        Ok::<_, anyhow::Error>(member)
    })?;
    ensure!(member["state"] != "crash-loop", "no strike: {member}");
    ensure!(member["last_exit"]["remedy"].to_string().contains("memory"), "{member}");
    ensure!(
        managed.run(&["status"])?.out.contains("OOM"),
        "the status table must show the OOM kill"
    );
    fs::remove_file(&hungry)?;
    Ok(())
}
