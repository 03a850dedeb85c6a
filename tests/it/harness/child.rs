//! A child process that logs to a file and is killed when its test finishes. Its log is then
//! checked for panics.

use std::{
    fs::{self, File},
    io::{Read as _, Seek as _, SeekFrom},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, anyhow};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{logs, wait};

/// A process and its log file.
#[derive(Debug)]
pub(crate) struct Process {
    child: Child,
    log: PathBuf,
    /// The log from this start on. It stays readable if the test removes its directory first.
    own_log: File,
}

impl Process {
    /// Starts `program`; standard output and error are appended to `log`.
    ///
    /// # Errors
    /// If it cannot be started.
    #[expect(clippy::disallowed_methods, reason = "the tests start the programs under test")]
    pub(crate) fn start(
        program: &Path,
        arguments: &[String],
        environment: &[(String, String)],
        log: &Path,
    ) -> Result<Self> {
        let output = File::options().create(true).append(true).open(log)?;
        let mut own_log = File::open(log)?;
        own_log.seek(SeekFrom::End(0))?;
        let child = Command::new(program)
            .args(arguments)
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .envs(std::env::var_os("GOMAXPROCS").map(|cores| ("GOMAXPROCS", cores)))
            .envs(environment.iter().cloned())
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("start {}", program.display()))?;
        Ok(Self { child, log: log.to_owned(), own_log })
    }

    pub(crate) fn pid(&self) -> Pid {
        Pid::from_raw(i32::try_from(self.child.id()).expect("a pid fits"))
    }

    /// Sends a signal.
    ///
    /// # Errors
    /// If the process has exited.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        kill(self.pid(), signal).with_context(|| format!("send {signal} to {}", self.pid()))
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// If it still runs after `limit`. The error includes the tail of its log.
    pub(crate) fn wait(&mut self, limit: Duration) -> Result<ExitStatus> {
        let waited = wait::until_blocking(limit, "the process has exited", || {
            self.child.try_wait()?.ok_or_else(|| anyhow!("still running"))
        });
        waited.with_context(|| self.log_tail())
    }

    pub(crate) fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Sends SIGKILL and reaps the process.
    pub(crate) fn kill(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }

    /// The whole log.
    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(&self.log).unwrap_or_default()).into_owned()
    }

    /// The last lines of the log.
    pub(crate) fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(25)..].join("\n");
        format!("--- end of {}:\n{tail}\n---", self.log.display())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if std::thread::panicking() {
            {
                eprintln!("{}", self.log_tail());
            }
        }
        self.kill();
        let mut log = Vec::new();
        drop(self.own_log.read_to_end(&mut log));
        logs::collect(&self.log, &log);
    }
}

/// Sends SIGSTOP, and waits until every thread has stopped. Until then, the process can still answer.
pub(crate) fn freeze(pid: Pid) -> Result<()> {
    kill(pid, Signal::SIGSTOP)?;
    wait::until_blocking(Duration::from_secs(30), "the process has stopped", || {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let status = fs::read_to_string(thread?.path().join("status"))?;
            anyhow::ensure!(status.contains("\nState:\tT"), "{status}");
        }
        Ok(())
    })
}
