//! An operator who does nothing but run the command that `status` prints.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::{Hosts, OPERATOR, joined};
use crate::harness::{ctl::Said, note, phrases::recovery::DATA_GONE, wait};

/// How long the cluster may take to become healthy.
const LIMIT: Duration = Duration::from_secs(150);

/// The result of following the advice.
#[derive(Debug)]
pub(crate) struct Followed {
    /// The subcommands that were run.
    pub(crate) commands: Vec<String>,
    /// The final status, or `None` if it reports that the data is gone.
    pub(crate) healthy: Option<Value>,
}

impl Hosts {
    /// Follows the advice of `status` on a host until the cluster is healthy or its data is declared gone. Each command runs only
    /// after its dry run has succeeded, and must then succeed too.
    ///
    /// # Errors
    /// A dead end, or a dry run that did not predict the real run.
    pub(crate) fn follow_advice(&self, number: u8) -> Result<Followed> {
        let mut commands = Vec::new();
        let healthy = wait::until_blocking(LIMIT, "the advice makes the cluster healthy", || {
            let status = self.status_of(number)?;
            if status["converged"] == true && status["quorum"]["healthy"] == self.numbers.len() {
                return Ok(Ok(Some(status)));
            }
            let advice = &status["advice"];
            if advice["text"].as_str().is_some_and(|text| text.starts_with(DATA_GONE)) {
                return Ok(Ok(None));
            }
            let command = advice["command"].as_str().with_context(|| format!("{status:#}"))?;
            let words: Vec<&str> = command.split(' ').skip(1).collect();
            let (dry_run, real_run) = variants(&words);
            // The status came from the workstation, which has the spec file.
            let is_remote =
                advice["text"].to_string().contains("workstation") || words[0] == "apply";
            let machine = if is_remote { OPERATOR } else { number };
            let predicted = self.run_at(machine, &dry_run)?;
            ensure!(predicted.code == 0, "{dry_run:?}: {predicted:?}\n{status:#}");
            let result = self.run_at(machine, &real_run)?;
            note(&format!("{command}: exit status {}", result.code));
            commands.push(words[0].to_owned());
            if result.code != 0 {
                return Ok(Err(format!("{command}\ndry run: {predicted:?}\nreal run: {result:?}")));
            }
            bail!("not healthy after {commands:?}: {status:#}")
        })?;
        Ok(Followed { commands, healthy: healthy.map_err(anyhow::Error::msg)? })
    }

    /// Runs `etcd-manager` on a host.
    ///
    /// # Errors
    /// If it cannot be started. A non-zero exit status is not an error.
    pub(crate) fn run_at(&self, number: u8, arguments: &[&str]) -> Result<Said> {
        joined(self.run_on(number, self.program_of(number), arguments))
    }
}

/// A command's dry run, and the command with the flags that replace its prompt.
fn variants<'a>(words: &[&'a str]) -> (Vec<&'a str>, Vec<&'a str>) {
    let dry_run = match words {
        ["apply", rest @ ..] => [&["plan"], rest].concat(),
        ["start" | "resume", ..] => vec!["plan"],
        _ => [words, &["--dry-run"]].concat(),
    };
    let consent: &[&str] = match words {
        ["recover", ..] => &["--yes", "--accept-loss", "any"],
        ["restore", ..] => &["--confirm", "many"],
        ["control", ..] => &["--yes"],
        _ => &[],
    };
    (dry_run, [words, consent, &["--timeout", "90s"]].concat())
}
