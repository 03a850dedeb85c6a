//! An OOM kill is distinguished from other signals, and does not count towards a crash loop.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use nix::unistd::Pid;

use super::{SOON, agent_pid};
use crate::harness::{manager::Managed, skip, wait};

/// Enough for the agent and the shim, but quickly exhausted by a memory hog.
const LIMIT: &str = "134217728";

/// A cgroup with a memory limit. Dropping it moves the remaining processes out.
struct Cage(PathBuf);

impl Cage {
    /// Returns `None` without root or without a memory controller.
    #[expect(clippy::disallowed_methods, reason = "a cgroup is created as a directory")]
    fn new() -> Option<Self> {
        let name = format!("em-it-{}", std::process::id());
        for (root, limit) in [("memory/", "memory.limit_in_bytes"), ("", "memory.max")] {
            let dir = Path::new("/sys/fs/cgroup").join(root).join(&name);
            if fs::create_dir_all(&dir).is_ok() {
                let cage = Self(dir);
                if fs::write(cage.0.join(limit), LIMIT).is_ok() {
                    return Some(cage);
                }
            }
        }
        None
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "writing this file moves a process into the cgroup"
    )]
    fn take(&self, process: Pid) -> Result<()> {
        let members = self.0.join("cgroup.procs");
        fs::write(&members, process.to_string()).with_context(|| members.display().to_string())
    }
}

impl Drop for Cage {
    fn drop(&mut self) {
        // A cgroup with processes cannot be removed, and the test's processes exit only after this.
        let inside = fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default();
        let outside = self.0.with_file_name("cgroup.procs");
        for process in inside.lines() {
            #[expect(
                clippy::disallowed_methods,
                reason = "writing this file moves a process into the cgroup"
            )]
            fs::write(&outside, process).unwrap_or_default();
        }
        fs::remove_dir(&self.0).unwrap_or_default();
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test writes its program")]
fn oom_kill_is_reported_and_is_not_a_crash_loop() -> Result<()> {
    let Some(cage) = Cage::new() else {
        return Err(skip::unavailable("the test needs root and a memory control group"));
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
