//! The real etcdctl, run against any cluster.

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
    wait,
};

/// How long a running etcdctl may take to print something, or to end.
const SOON: Duration = Duration::from_secs(20);

/// What a run of a tool gave.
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
        Self {
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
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

/// Runs etcdctl (API 3) on these endpoints.
///
/// # Errors
/// If it cannot be started; a failed command is an answer, not an error.
pub(crate) fn run(version: Version, endpoints: &str, arguments: &[&str]) -> Result<Said> {
    run_with_input(version, endpoints, arguments, "")
}

/// `etcdctl backup` of 3.4 or `etcdutl backup` of 3.5, which read a data dir that nobody runs on.
///
/// # Errors
/// That it fails.
#[expect(clippy::disallowed_methods, reason = "the tests start the programs under test")]
pub(crate) fn save_folder(version: Version, arguments: &[&str]) -> Result<()> {
    let name = if version == Version::V34 { "etcdctl" } else { "etcdutl" };
    let mut tool = Command::new(oracle::tool(version, name)?);
    let output = tool.env_clear().env("ETCDCTL_API", "2").args(arguments).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Runs lines of a shell as a user types them, with etcdctl in the PATH. Stops at the first that fails.
///
/// # Errors
/// One of them failed.
#[expect(clippy::disallowed_methods, reason = "the tests type what the documentation says")]
pub(crate) fn shell(version: Version, endpoints: &str, lines: &str) -> Result<String> {
    let tool = oracle::tool(version, "etcdctl")?;
    let folder = tool.parent().context("a folder")?;
    let output = Command::new("/bin/bash")
        .args(["-euo", "pipefail", "-c", lines])
        .env_clear()
        .env("ETCDCTL_API", "3")
        .env("ETCDCTL_ENDPOINTS", endpoints)
        .env("PATH", format!("{}:/usr/bin:/bin", folder.display()))
        .output()?;
    let said = Said::from(output);
    ensure!(said.code == 0, "{said:?}");
    Ok(said.out)
}

/// The same with something on standard input.
///
/// # Errors
/// As [`run`].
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

/// Runs etcdctl and wants success.
///
/// # Errors
/// If it exits other than 0, with what it said.
pub(crate) fn ok(version: Version, endpoints: &str, arguments: &[&str]) -> Result<String> {
    let said = run(version, endpoints, arguments)?;
    ensure!(said.code == 0, "etcdctl {arguments:?}: exit {} {} {}", said.code, said.out, said.err);
    Ok(said.out)
}

/// An etcdctl that goes on running, with its output in files. Dropping it ends it.
#[derive(Debug)]
pub(crate) struct Running {
    child: Child,
    folder: TempDir,
}

impl Running {
    /// Starts it.
    ///
    /// # Errors
    /// If it cannot be started.
    pub(crate) fn start(version: Version, endpoints: &str, arguments: &[&str]) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let child = command(version, endpoints, arguments)?
            .stdout(File::create(folder.path().join("out"))?)
            .stderr(File::create(folder.path().join("err"))?)
            .spawn()
            .context("start etcdctl")?;
        Ok(Self { child, folder })
    }

    /// Types a line.
    ///
    /// # Errors
    /// If it does not read any more.
    pub(crate) fn say(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(self.child.stdin.as_mut().context("its standard input")?, "{line}")?)
    }

    /// Its standard output so far.
    pub(crate) fn out(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder.path().join("out")).unwrap_or_default())
            .into_owned()
    }

    /// Its standard error so far.
    pub(crate) fn err(&self) -> String {
        fs::read_to_string(self.folder.path().join("err")).unwrap_or_default()
    }

    /// Waits until its standard output has these words. Returns all of it.
    ///
    /// # Errors
    /// If they do not come.
    pub(crate) async fn until(&self, words: &str) -> Result<String> {
        wait::until(SOON, words, async || {
            let out = self.out();
            ensure!(out.contains(words), "{out} {}", self.err());
            Ok(out)
        })
        .await
    }

    /// Ctrl-C, which has it clean up.
    ///
    /// # Errors
    /// If it does not end.
    pub(crate) fn interrupt(&mut self) -> Result<()> {
        kill(Pid::from_raw(i32::try_from(self.child.id())?), Signal::SIGINT)?;
        wait::until_blocking(SOON, "etcdctl ends", || match self.child.try_wait() {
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
