//! A spec can do only what the host's `agent.toml` allows. This is checked by `apply` and at every
//! start.
//!
//! Not the production profile: the test writes `agent.toml` by hand.

use std::{fs, os::unix::fs::symlink};

use anyhow::{Result, ensure};

use super::{SOON, pids};
use crate::harness::{hosts::Hosts, safety::ensure_safety, wait};

const APPLY: [&str; 4] = ["apply", "cluster.toml", "--timeout", "30s"];

#[test]
#[expect(clippy::disallowed_methods, reason = "the test replaces a directory with a link")]
fn spec_cannot_exceed_the_allow_list() -> Result<()> {
    let mut hosts = Hosts::without_agents(1, 0)?;
    let root = hosts.spec().with_file_name("");
    let data = root.join("data");
    hosts.allow = format!("data-roots = \"{}\"\nenvironment = []\n", data.display());
    hosts.write_spec("")?;
    hosts.start_agent(15)?;
    hosts.apply()?;
    let before = pids(&hosts.await_converged(15)?);
    let outside = root.join("outside");
    let outputs = format!("[defaults.flags]\nlog-outputs = \"stderr,{}\"\n", outside.display());
    for (extra, code, words) in [
        ("[defaults.environment]\nLD_PRELOAD = \"/tmp/x.so\"\n", 5, "`environment`"),
        ("[defaults.environment]\nHTTP_PROXY = \"http://x:1\"\n", 5, "`environment`"),
        (&outputs, 5, "`data-roots`"),
        ("[log]\ndir = \"/var/log\"\n", 5, "`data-roots`"),
    ] {
        hosts.write_spec(extra)?;
        let output = hosts.run(&APPLY)?;
        ensure!(output.code == code && output.err.contains(words), "{extra}: {output:?}");
    }
    ensure_safety!(!outside.exists(), "a spec wrote outside the allowed directories");
    // The spec is unchanged, but the directory is now a symlink. Its target is checked before every
    // start.
    hosts.write_spec("")?;
    let output = hosts.run(&["stop", "n15"])?;
    ensure!(output.code == 0, "{output:?}");
    let (dir, kept) = (data.join("n15"), root.join("kept"));
    fs::rename(&dir, &kept)?;
    symlink(&kept, &dir)?;
    let output = hosts.run(&["start", "n15", "--timeout", "5s"])?;
    ensure!(output.code != 0, "{output:?}");
    let status = hosts.status_of(15)?;
    ensure!(pids(&status)[0].is_null(), "it does not run: {status:#}");
    wait::until_blocking(SOON, "the agent's log gives the cause", || {
        let log = hosts.log_of(15);
        ensure!(log.contains("data-roots"), "{log}");
        Ok::<_, anyhow::Error>(())
    })?;
    fs::remove_file(&dir)?;
    fs::rename(&kept, &dir)?;
    hosts.apply()?;
    let after = pids(&hosts.await_converged(15)?);
    ensure!(
        after != before && !after[0].is_null(),
        "the node must run with the real directory: {after:?}"
    );
    Ok(())
}
