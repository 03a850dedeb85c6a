//! An operator who knows nothing but what the commands print, and confirms only what is true.
#![expect(clippy::disallowed_methods, reason = "the operator waits in real time")]

use std::{
    thread::sleep,
    time::{Duration, Instant},
};

use anyhow::{Result, bail};
use serde_json::Value;

use crate::harness::{ctl::Said, hosts::Hosts, note};

/// A cluster that is not healthy after this long is in a dead end.
const LIMIT: Duration = Duration::from_secs(150);
const POLL: Duration = Duration::from_secs(1);
/// Advice without a single command usually says to wait first.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Follows the advice of `status` until the cluster is healthy.
pub(crate) fn follow_advice(hosts: &Hosts) -> Result<()> {
    let start = Instant::now();
    let (mut last, mut since) = (String::new(), start);
    while start.elapsed() < LIMIT {
        let output = hosts.run(&["status", "--output", "json"])?;
        let status: Value = serde_json::from_str(&output.out).unwrap_or_default();
        if is_healthy(&status, hosts.numbers.len()) {
            note(&format!("healthy after {} s", start.elapsed().as_secs()));
            return Ok(());
        }
        let text = status["advice"]["text"].as_str().unwrap_or(&output.err);
        if text == last {
            let exact = status["advice"]["command"].as_str();
            let exact = exact.and_then(|it| it.strip_prefix("etcd-manager "));
            let mentioned = first_command(text).filter(|_| since.elapsed() > TIMEOUT);
            if let Some(command) = exact.or(mentioned) {
                run(hosts, command)?;
                last.clear();
            }
        } else {
            note(&format!("advice after {} s: {text}", start.elapsed().as_secs()));
            (last, since) = (text.to_owned(), Instant::now());
        }
        sleep(POLL);
    }
    bail!("dead end; the last advice was: {last}")
}

fn is_healthy(status: &Value, size: usize) -> bool {
    let votes = |host: &&Value| host["role"] == "leader" || host["role"] == "follower";
    let agents = status["hosts"].as_array().into_iter().flatten().filter(votes);
    status["converged"] == true
        && status["drain"].is_null()
        && status["quorum"]["healthy"] == size
        && agents.count() == size
}

/// The first command in a message that changes something, needs no placeholder filled in, and does not
/// declare a host lost.
fn first_command(text: &str) -> Option<&str> {
    let verbs =
        ["apply", "start", "resume", "recover", "restore", "control", "undrain", "member replace"];
    text.split('`').filter_map(|quoted| quoted.strip_prefix("etcd-manager ")).find(|command| {
        verbs.iter().any(|verb| command.starts_with(verb))
            && !command.contains("-lost")
            && !command.split(' ').any(|word| word.chars().all(|it| it.is_ascii_uppercase()))
    })
}

/// Runs a command, and then whatever its refusal asks for.
fn run(hosts: &Hosts, command: &str) -> Result<()> {
    let mut command = command.to_owned();
    for _ in 0..4 {
        let output = hosts.run(&arguments(&command, "40s"))?;
        show(&command, &output);
        if output.code == 0 {
            break;
        }
        let text = format!("{}{}", output.err, output.out);
        let is_requested = |flag: &&str| text.contains(flag) && !command.contains(flag);
        let flag =
            ["--trust-records", "--again", "--allow-weaker-auth"].into_iter().find(is_requested);
        command = match (flag, first_command(&text)) {
            (Some(flag), _) => format!("{command} {flag}"),
            (None, Some(next)) if !command.starts_with(next) => next.to_owned(),
            _ => break,
        };
    }
    Ok(())
}

/// A command's arguments, with the flags that replace its prompt.
pub(super) fn arguments<'a>(command: &'a str, timeout: &'a str) -> Vec<&'a str> {
    let mut words: Vec<&str> = command.split(' ').filter(|word| *word != "--yes").collect();
    match words[0] {
        "backup" | "defrag" | "leader" | "status" => {}
        "undrain" => words.extend(["--timeout", timeout]),
        "recover" if !command.contains("--accept-loss") => {
            words.extend(["--yes", "--timeout", timeout, "--accept-loss", "any"]);
        }
        _ => words.extend(["--yes", "--timeout", timeout]),
    }
    words
}

pub(crate) fn show(command: &str, output: &Said) {
    note(&format!("$ {command}\n{}{}exit status {}", output.out, output.err, output.code));
}
