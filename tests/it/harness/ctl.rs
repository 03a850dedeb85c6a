//! Runs the stock etcdctl against a cluster.

use std::{
    fs::{self, File},
    io::Write,
    process::{Child, Command, Output, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

use super::{
    oracle::{self, Version},
    panics, wait,
};

/// How long a background etcdctl may take to print something, or to exit.
const SOON: Duration = Duration::from_secs(20);

/// The exit status and output of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Said {
    /// Exit code; -1 after a signal.
    pub(crate) code: i32,
    /// Standard output.
    pub(crate) out: String,
    /// Standard error.
    pub(crate) err: String,
}

impl From<Output> for Said {
    fn from(output: Output) -> Self {
        let printed = Self {
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        };
        panics::check_output("the output of a command", &printed.err);
        printed
    }
}

#[expect(clippy::disallowed_methods, reason = "the tests run the real etcdctl")]
fn command(version: Version, endpoints: &str, arguments: &[&str]) -> Result<Command> {
    let mut command = Command::new(oracle::tool(version, "etcdctl")?);
    command
        .env_clear()
        .env("ETCDCTL_API", "3")
        .env("PATH", "/usr/bin:/bin")
        .arg(format!("--endpoints={endpoints}"))
        .args(arguments)
        .stdin(Stdio::piped());
    Ok(command)
}

/// Runs etcdctl (API 3) against `endpoints`.
///
/// # Errors
/// If it cannot be started. A non-zero exit status is not an error.
pub(crate) fn run(version: Version, endpoints: &str, arguments: &[&str]) -> Result<Said> {
    run_with_input(version, endpoints, arguments, "")
}

/// Runs `etcdctl backup` (3.3, 3.4) or `etcdutl backup` (3.5) on the data directory of a stopped member.
#[expect(clippy::disallowed_methods, reason = "the tests start the programs under test")]
pub(crate) fn save_dir(version: Version, arguments: &[&str]) -> Result<()> {
    let name = if matches!(version, Version::V33 | Version::V34) { "etcdctl" } else { "etcdutl" };
    let mut tool = Command::new(oracle::tool(version, name)?);
    let output = tool.env_clear().env("ETCDCTL_API", "2").args(arguments).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Runs shell commands with etcdctl in the PATH. Stops at the first failure.
#[expect(clippy::disallowed_methods, reason = "the tests run the documented commands")]
pub(crate) fn shell(version: Version, endpoints: &str, lines: &str) -> Result<String> {
    let tool = oracle::tool(version, "etcdctl")?;
    let dir = tool.parent().context("the path has no parent directory")?;
    let output = Command::new("/bin/bash")
        .args(["-euo", "pipefail", "-c", lines])
        .env_clear()
        .env("ETCDCTL_API", "3")
        .env("ETCDCTL_ENDPOINTS", endpoints)
        .env("PATH", format!("{}:/usr/bin:/bin", dir.display()))
        .output()?;
    let printed = Said::from(output);
    ensure!(printed.code == 0, "{printed:?}");
    Ok(printed.out)
}

/// Like [`run`], with `input` on standard input.
pub(crate) fn run_with_input(
    version: Version,
    endpoints: &str,
    arguments: &[&str],
    input: &str,
) -> Result<Said> {
    let mut child = command(version, endpoints, arguments)?
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .context("start etcdctl")?;
    child.stdin.take().context("stdin")?.write_all(input.as_bytes())?;
    Ok(child.wait_with_output()?.into())
}

/// Runs etcdctl and returns its standard output.
///
/// # Errors
/// If it exits with a non-zero status.
pub(crate) fn ok(version: Version, endpoints: &str, arguments: &[&str]) -> Result<String> {
    let printed = run(version, endpoints, arguments)?;
    ensure!(
        printed.code == 0,
        "etcdctl {arguments:?}: exit {} {} {}",
        printed.code,
        printed.out,
        printed.err
    );
    Ok(printed.out)
}

/// A background etcdctl, with its output in files. Dropping it kills the process.
#[derive(Debug)]
pub(crate) struct Running {
    child: Child,
    dir: TempDir,
}

impl Running {
    pub(crate) fn start(version: Version, endpoints: &str, arguments: &[&str]) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let child = command(version, endpoints, arguments)?
            .stdout(File::create(dir.path().join("out"))?)
            .stderr(File::create(dir.path().join("err"))?)
            .spawn()
            .context("start etcdctl")?;
        Ok(Self { child, dir })
    }

    /// Writes a line to its standard input.
    pub(crate) fn say(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(self.child.stdin.as_mut().context("its standard input")?, "{line}")?)
    }

    /// Its standard output so far.
    pub(crate) fn out(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.dir.path().join("out")).unwrap_or_default())
            .into_owned()
    }

    /// Its standard error so far.
    pub(crate) fn err(&self) -> String {
        fs::read_to_string(self.dir.path().join("err")).unwrap_or_default()
    }

    /// Waits until its standard output contains `words`, and returns the output.
    pub(crate) async fn until(&self, words: &str) -> Result<String> {
        wait::until(SOON, words, async || {
            let out = self.out();
            ensure!(out.contains(words), "{out} {}", self.err());
            Ok(out)
        })
        .await
    }

    /// Sends SIGINT, which makes etcdctl clean up, and waits for the exit.
    pub(crate) fn interrupt(&mut self) -> Result<()> {
        kill(Pid::from_raw(i32::try_from(self.child.id())?), Signal::SIGINT)?;
        wait::until_blocking(SOON, "etcdctl exits", || match self.child.try_wait() {
            Ok(Some(_)) => Ok(()),
            other => Err(format!("{other:?}")),
        })
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
