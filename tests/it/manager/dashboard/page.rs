//! A running `etcd-manager dashboard`, and its page in Chromium (tests/web/browser.cjs).

use std::{
    io::{BufRead, BufReader, Write},
    path::{Path, PathBuf},
    process::{Child, ChildStdout, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::harness::{self, child::Process, wait};

const SOON: Duration = Duration::from_secs(90);

/// Dropping this stops the dashboard and the browser.
pub(super) struct Page {
    pub(super) url: String,
    server: Process,
    driver: Child,
    answers: BufReader<ChildStdout>,
    _scratch: TempDir,
}

impl Page {
    /// Starts both processes in the calling thread's network namespace.
    #[expect(clippy::disallowed_methods, reason = "the test starts the browser")]
    pub(super) fn open(spec: &Path, options: &[String]) -> Result<Self> {
        let tools = oracle::cached("web/complete", "web-tools", "scripts/fetch/web")?;
        let chromium = oracle::cached("web/chromium", "chromium", "scripts/fetch/web")?;
        let scratch = tempfile::tempdir()?;
        let contexts = scratch.path().join("contexts.toml").display().to_string();
        let server = Process::start(
            &harness::oracle::manager(),
            &[&["dashboard".to_owned(), spec.display().to_string()][..], options].concat(),
            &[("ETCD_MANAGER_CONTEXTS".to_owned(), contexts)],
            &scratch.path().join("log"),
        )?;
        let url = wait::until_blocking(SOON, "the dashboard prints its URL", || {
            let log = server.log();
            let url = log.lines().find(|line| line.starts_with("http://") && line.ends_with('/'));
            url.map(str::to_owned).ok_or_else(|| log.clone())
        })?;
        let mut driver = Command::new(tools.with_file_name("bin/node"))
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/web/browser.cjs"))
            .arg(chromium)
            .arg(&url)
            .env("NODE_PATH", tools.with_file_name("node_modules"))
            .env("HOME", scratch.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start the browser")?;
        let answers = BufReader::new(driver.stdout.take().context("the browser's output")?);
        let mut page = Self { url, server, driver, answers, _scratch: scratch };
        page.shows(1, "#freshness.good")?;
        Ok(page)
    }

    /// Runs a command of the driver.
    pub(super) fn run(&mut self, command: &str, selector: &str, argument: &str) -> Result<Value> {
        let input = self.driver.stdin.as_mut().context("the browser's input")?;
        writeln!(input, "{}", json!([command, selector, argument]))?;
        let mut line = String::new();
        self.answers.read_line(&mut line)?;
        let answer: Value = serde_json::from_str(&line).context("the browser has exited")?;
        ensure!(answer["error"].is_null(), "{command} {selector}: {}", answer["error"]);
        Ok(answer["value"].clone())
    }

    /// The text of each visible element that matches.
    pub(super) fn texts(&mut self, selector: &str) -> Result<Vec<String>> {
        Ok(serde_json::from_value(self.run("texts", selector, "")?)?)
    }

    /// The left and right edge of each visible element that matches, in pixels.
    pub(super) fn edges(&mut self, selector: &str) -> Result<Vec<(f64, f64)>> {
        Ok(serde_json::from_value(self.run("edges", selector, "")?)?)
    }

    /// Waits until exactly `count` visible elements match, and returns their texts.
    pub(super) fn shows(&mut self, count: usize, selector: &str) -> Result<Vec<String>> {
        let found = wait::until_blocking(SOON, &format!("{count} of {selector}"), || {
            let texts = self.texts(selector)?;
            ensure!(texts.len() == count, "{texts:?}");
            Ok::<_, anyhow::Error>(texts)
        });
        found.with_context(|| format!("the page shows {:?}", self.texts("body")))
    }

    /// Checks that the page had no errors. Saves a screenshot if `DASHBOARD_SCREENSHOTS` names a directory.
    pub(super) fn check(&mut self, name: &str) -> Result<()> {
        if let Some(directory) = std::env::var_os("DASHBOARD_SCREENSHOTS") {
            let file = PathBuf::from(directory).join(format!("{name}.png"));
            self.run("screenshot", "", &file.display().to_string())?;
        }
        let faults = self.run("faults", "", "")?;
        ensure!(faults == json!([]), "{name}: {faults:#}");
        Ok(())
    }

    /// Presses Ctrl-C in the dashboard's terminal.
    pub(super) fn interrupt_server(&mut self) -> Result<()> {
        self.server.signal(Signal::SIGINT)?;
        ensure!(self.server.wait(SOON)?.success(), "{}", self.server.log());
        Ok(())
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // The driver closes the browser at the end of its input.
        drop(self.driver.stdin.take());
        let exited = || self.driver.try_wait()?.context("it is running");
        drop(wait::until_blocking(SOON, "the browser exits", exited));
        drop(self.driver.kill());
    }
}
