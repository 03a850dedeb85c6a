//! An agent that finds its control state damaged changes and deletes nothing, and the nodes keep
//! running (R13, R14).

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};

use super::{agent_pid, apply, pid_of};
use crate::harness::{ctl, manager::Managed, oracle::Version, phrases, wait};

/// All files under `root`, with their contents.
fn files(root: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut found = Vec::new();
    for item in fs::read_dir(root)? {
        let path = item?.path();
        if path.is_dir() {
            found.extend(files(&path)?);
        } else {
            let content = fs::read(&path)?;
            found.push((path, content));
        }
    }
    found.sort();
    Ok(found)
}

#[expect(clippy::disallowed_methods, reason = "simulates a failing disk")]
fn damage(control: &Path) -> Result<()> {
    for (path, mut content) in files(control)? {
        if path.extension().is_none_or(|extension| extension != "wal") {
            continue;
        }
        // Damage the first record, so that it cannot be mistaken for a torn tail.
        let middle = content.get_mut(16).context("a log with records")?;
        *middle ^= 0xff;
        fs::write(&path, content)?;
        return Ok(());
    }
    anyhow::bail!("no log in {}", control.display())
}

#[test]
fn damaged_control_state_exits_with_8_and_changes_nothing() -> Result<()> {
    let managed = Managed::new(1, "")?;
    apply(&managed)?;
    let status = managed.status()?;
    let node = pid_of(&status["members"][0])?;
    let dir = PathBuf::from(status["agent"]["state_dir"].as_str().context("state_dir")?);
    let agent = agent_pid(&status)?;
    kill(agent, Signal::SIGKILL)?;
    wait::until_blocking(super::SOON, "the agent is gone", || {
        ensure!(managed.run(&["status"])?.code == 4, "it answers");
        Ok::<_, anyhow::Error>(())
    })?;
    let control = dir.join("control");
    let whole = files(&control)?;
    damage(&control)?;
    let before = files(&control)?;
    ensure!(before != whole, "something is damaged");
    let state_dir = dir.display().to_string();
    for command in [
        vec!["agent", "--state-dir", &state_dir],
        vec!["apply", "cluster.toml"],
        vec!["stop"],
        vec!["restart", "n1"],
    ] {
        let output = managed.run(&command)?;
        assert_eq!(output.code, 8, "{command:?}: {output:?}");
        let causes = [
            phrases::agent::CANNOT_READ_STATE,
            phrases::agent::CANNOT_PARSE_STATE,
            phrases::agent::STATE_INCOMPLETE,
        ];
        ensure!(
            causes.iter().any(|it| output.err.contains(it)),
            "the error must give the cause: {output:?}"
        );
        ensure!(output.err.contains("control"), "the error must name the directory: {output:?}");
    }
    assert_eq!(files(&control)?, before, "not a byte is changed");
    kill(node, None).context("the node must keep running")?;
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "still", "here"])?;
    // Once the files are restored, the agent starts normally.
    for (path, content) in whole {
        #[expect(clippy::disallowed_methods, reason = "the operator restores a backup")]
        fs::write(path, content)?;
    }
    apply(&managed)?;
    assert_eq!(pid_of(&managed.status()?["members"][0])?, node, "adopted");
    Ok(())
}
