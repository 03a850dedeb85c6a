//! Runs an operator's hook in its own process group, with a timeout that kills the whole group. The
//! output goes to a file, whose last lines are quoted if the hook fails.

use std::{
    collections::BTreeMap,
    io::{self, Read, Seek, SeekFrom},
    os::unix::process::ExitStatusExt,
    path::{Path, PathBuf},
    time::Duration,
};

use nix::{
    errno::Errno,
    sys::signal::{Signal, killpg},
    unistd::Pid,
};

use crate::child;

/// Time between SIGTERM and SIGKILL.
pub const GRACE: Duration = Duration::from_secs(2);
/// Interval between checks whether the process group is gone.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Limit on the output that is quoted in an error.
const TAIL_BYTES: u64 = 4096;
const TAIL_LINES: usize = 10;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hook {
    /// Absolute path.
    pub program: PathBuf,
    /// The complete environment; nothing is inherited.
    pub environment: BTreeMap<String, String>,
    pub timeout: Duration,
    /// File that holds the output until the next run.
    pub output: PathBuf,
}

/// Why a hook did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum HookError {
    #[error("{0}")]
    Spawn(io::Error),
    /// `output` holds the last lines that the hook printed.
    #[error("hook {}{failure}{}", program.display(), quoted(output))]
    Failed { program: PathBuf, failure: HookFailure, output: String },
}

/// How a hook that was started failed. The message follows the hook's path.
#[derive(Debug, thiserror::Error)]
pub enum HookFailure {
    #[error(" exited with status {0}")]
    Status(i32),
    #[error(" was killed by signal {0}")]
    Signal(i32),
    #[error(" timed out after {0:?} and was killed")]
    TimedOut(Duration),
    #[error(": {0}")]
    Wait(io::Error),
}

fn quoted(output: &str) -> String {
    if output.is_empty() { String::new() } else { format!("; output: {output}") }
}

/// Runs the hook and waits for it to exit.
///
/// # Errors
/// The hook cannot be started, fails or times out.
pub async fn run(hook: &Hook) -> Result<(), HookError> {
    let mut running = child::spawn_hook(&hook.program, &hook.environment, &hook.output)
        .map_err(HookError::Spawn)?;
    let group = running.id().and_then(|id| i32::try_from(id).ok()).map(Pid::from_raw);
    let ended = tokio::time::timeout(hook.timeout, running.wait()).await;
    let failure = match ended {
        Ok(Ok(status)) if status.success() => return Ok(()),
        Ok(Ok(status)) => match (status.code(), status.signal()) {
            (Some(code), _) => HookFailure::Status(code),
            (None, signal) => HookFailure::Signal(signal.unwrap_or(0)),
        },
        Ok(Err(error)) => HookFailure::Wait(error),
        Err(_elapsed) => {
            if let Some(group) = group {
                signal(group, Signal::SIGTERM);
            }
            // Give a hook that handles SIGTERM time to clean up.
            drop(tokio::time::timeout(GRACE, running.wait()).await);
            if let Some(group) = group {
                signal(group, Signal::SIGKILL);
            }
            // Reap the hook itself. Its orphaned children are reaped by init.
            drop(running.wait().await);
            if let Some(group) = group {
                await_gone(group).await;
            }
            HookFailure::TimedOut(hook.timeout)
        }
    };
    let output = tail(&hook.output).unwrap_or_default();
    Err(HookError::Failed { program: hook.program.clone(), failure, output })
}

/// Kills the hook's children and waits for them, so that they do not overlap with the next step.
async fn await_gone(group: Pid) {
    let started = tokio::time::Instant::now();
    while signal(group, Signal::SIGKILL) && started.elapsed() < GRACE {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Signals the group. Returns false if it no longer exists.
fn signal(group: Pid, signal: Signal) -> bool {
    killpg(group, signal) != Err(Errno::ESRCH)
}

fn tail(output: &Path) -> io::Result<String> {
    let mut file = std::fs::File::open(output)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(TAIL_BYTES)))?;
    let mut bytes = Vec::new();
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    let lines: Vec<&str> =
        text.lines().map(str::trim_end).filter(|line| !line.is_empty()).collect();
    let skip = lines.len().saturating_sub(TAIL_LINES);
    Ok(lines[skip..].join(" | "))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[expect(clippy::disallowed_methods, reason = "an operator's editor writes hooks so")]
    fn hook(dir: &Path, script: &str) -> Hook {
        let program = dir.join("hook");
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, std::fs::Permissions::from_mode(0o755)).unwrap();
        let variable = |name: &str, value: &str| (name.to_owned(), value.to_owned());
        let path = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
        Hook {
            program,
            environment: [variable("ETCD_MANAGER_NODE", "n1"), variable("PATH", path)].into(),
            timeout: Duration::from_secs(20),
            output: dir.join("said"),
        }
    }

    #[tokio::test]
    async fn a_hook_gets_its_variables_and_nothing_else() {
        let dir = tempfile::tempdir().unwrap();
        let hook = hook(dir.path(), "echo \"node $ETCD_MANAGER_NODE home ${HOME-none}\"");
        run(&hook).await.unwrap();
        assert_eq!(std::fs::read_to_string(&hook.output).unwrap(), "node n1 home none\n");
    }

    #[tokio::test]
    async fn a_failed_hook_reports_its_last_lines() {
        let dir = tempfile::tempdir().unwrap();
        let script = "seq 1 500; echo 'the balancer does not answer' >&2; exit 3";
        let error = run(&hook(dir.path(), script)).await.unwrap_err();
        assert!(
            matches!(error, HookError::Failed { failure: HookFailure::Status(3), .. }),
            "{error}"
        );
        let error = error.to_string();
        assert!(error.ends_with("499 | 500 | the balancer does not answer"), "{error}");
        assert!(!error.contains(" 490 |"), "ten lines: {error}");
        let missing = Hook { program: dir.path().join("none"), ..hook(dir.path(), "") };
        let error = run(&missing).await.unwrap_err();
        assert!(error.to_string().contains("none"), "{error}");
    }

    #[tokio::test]
    async fn a_slow_hook_is_killed_with_its_children() {
        let dir = tempfile::tempdir().unwrap();
        let script = "trap '' TERM; sleep 1000 & echo $! $$; wait; sleep 1000";
        let hook = Hook { timeout: Duration::from_millis(300), ..hook(dir.path(), script) };
        let error = run(&hook).await.unwrap_err();
        assert!(
            matches!(error, HookError::Failed { failure: HookFailure::TimedOut(_), .. }),
            "{error}"
        );
        let said = std::fs::read_to_string(&hook.output).unwrap();
        let pids: Vec<i32> = said.split_whitespace().map(|pid| pid.parse().unwrap()).collect();
        assert_eq!(pids.len(), 2, "{said}");
        for pid in pids {
            let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
            // An orphan may wait for init to reap it.
            assert!(stat.is_empty() || stat.contains(") Z "), "{pid} is gone: {stat}");
        }
    }
}
