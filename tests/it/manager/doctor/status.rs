//! The text of `status`: its width, its colour, and the command with which it ends.

use std::{fs, io::Read, process::Command};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::SOON;
use crate::harness::{documents, hosts::Hosts, manager::Managed, oracle, phrases, wait};

/// The arguments of the command on the last line.
fn next_command(text: &str) -> Result<Vec<&str>> {
    ensure!(text.lines().all(|line| line.len() <= 80), "{text}");
    let command = text.lines().last().and_then(|line| line.strip_prefix("  etcd-manager "));
    Ok(command.with_context(|| format!("no command: {text}"))?.split(' ').collect())
}

#[expect(clippy::disallowed_methods, reason = "the tests run the program under test")]
fn is_coloured_on_a_terminal(managed: &Managed, no_color: &str) -> Result<bool> {
    let terminal = nix::pty::openpty(None, None)?;
    let mut command = Command::new(oracle::manager());
    command.arg("status").env("TERM", "xterm").env("NO_COLOR", no_color);
    ensure!(command.current_dir(managed.root()).stdout(terminal.slave).status()?.success());
    let mut shown = [0; 4096];
    let count = fs::File::from(terminal.master).read(&mut shown)?;
    Ok(shown[..count].contains(&0x1b))
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test runs the program under test")]
fn a_dumb_terminal_shows_the_steps() -> Result<()> {
    let managed = Managed::new(1, "")?;
    managed.ended(&["apply"], 0)?;
    managed.ended(&["stop"], 0)?;
    let terminal = nix::pty::openpty(None, None)?;
    let mut command = Command::new(oracle::manager());
    command.arg("apply").env("TERM", "dumb").stdin(std::process::Stdio::null());
    ensure!(command.current_dir(managed.root()).stdout(terminal.slave).status()?.success());
    let mut shown = [0; 4096];
    let count = fs::File::from(terminal.master).read(&mut shown)?;
    let text = String::from_utf8_lossy(&shown[..count]);
    ensure!(text.contains("start n1"), "{text}");
    Ok(())
}

#[test]
fn status_shows_one_node_and_never_advises_starting_one_without_data() -> Result<()> {
    let managed = Managed::new(3, "")?;
    ensure!(managed.ended(&["status"], 4)?.contains("etcd-manager apply"));
    managed.ended(&["apply"], 0)?;
    ensure!(is_coloured_on_a_terminal(&managed, "")? && !is_coloured_on_a_terminal(&managed, "1")?);
    ensure!(!managed.ended(&["status"], 0)?.contains('\x1b'));
    let one: Value = serde_json::from_str(&managed.ended(&["status", "n2", "--output=json"], 0)?)?;
    assert_eq!(one["members"].as_array().map(Vec::len), Some(1));
    assert_eq!(one["members"][0]["host"], "127.0.0.1");
    let dir = one["members"][0]["data_dir"].as_str().context("data_dir")?;
    ensure!(managed.ended(&["status", "n2"], 0)?.contains(dir));
    ensure!(managed.ended(&["status", "n9"], 2)?.contains("n1, n2, n3"));

    managed.ended(&["stop", "n2"], 0)?;
    assert_eq!(next_command(&managed.ended(&["status"], 0)?)?, ["start"]);
    #[expect(clippy::disallowed_methods, reason = "the disk is lost")]
    fs::rename(dir, managed.root().join("lost"))?;
    let text = managed.ended(&["status"], 0)?;
    ensure!(!text.contains("etcd-manager start"), "{text}");
    managed.ended(&["stop", "--with-agent"], 0)?;
    let without_agent = managed.ended(&["status"], 4)?;
    ensure!(without_agent.contains("etcd-manager apply"), "{without_agent}");
    managed.ended(&next_command(&text)?, 0)?;
    assert_eq!(managed.status()?["quorum"]["healthy"], 3);
    Ok(())
}

#[test]
fn before_the_first_apply_status_advises_apply() -> Result<()> {
    let managed = Managed::new(1, "")?;
    // `start` is refused, but its agent leaves a state directory.
    managed.ended(&["start"], 5)?;
    assert_eq!(next_command(&managed.ended(&["status"], 0)?)?, ["apply"]);
    managed.ended(&["stop", "--with-agent"], 0)?;
    let text = managed.ended(&["status"], 4)?;
    ensure!(text.contains("etcd-manager apply") && !text.contains("etcd-manager start"), "{text}");
    Ok(())
}

#[test]
fn soak_a_removed_host_refers_to_a_remaining_one() -> Result<()> {
    let hosts = Hosts::with_tls(3, "")?;
    hosts.apply()?;
    let output = hosts.run(&["member", "remove", "n17"])?;
    ensure!(output.code == 0, "{output:?}");
    let socket = hosts.state_dir(17).join("agent.sock").display().to_string();
    let status = wait::until_blocking(SOON, "the agent knows of its removal", || {
        let output = hosts.run_at(17, &["status", "--agent", &socket, "--output=json"])?;
        let status: Value = serde_json::from_str(&output.out)?;
        ensure!(status["removed"] == true, "{status:#}");
        anyhow::Ok(status)
    })?;
    ensure!(status["quorum"]["tolerance"].as_i64() >= Some(0), "{status:#}");
    let text = hosts.run_at(17, &["status", "--agent", &socket])?.out;
    ensure!(!text.to_lowercase().contains("quorum"), "{text}");
    let advised = [next_command(&text)?, vec!["--output", "json"]].concat();
    let status = documents::parse(&hosts.run(&advised)?, 0)?;
    ensure!(status["quorum"]["voters"] == 2 && status["quorum"]["healthy"] == 2, "{status:#}");
    Ok(())
}

#[test]
fn soak_the_last_line_recovers_from_the_loss_of_two_hosts() -> Result<()> {
    let mut hosts = Hosts::plaintext(3, "")?;
    hosts.apply()?;
    hosts.await_converged(15)?;
    for number in [16, 17] {
        hosts.power_off(number)?;
        hosts.network.cut(number)?;
    }
    let text = wait::until_blocking(SOON, "the loss is seen", || {
        let text = hosts.run_at(15, &["status"])?.out;
        ensure!(
            text.contains(phrases::health::QUORUM_UNKNOWN) && next_command(&text)?[0] == "recover",
            "{text}"
        );
        anyhow::Ok(text)
    })?;
    assert_eq!(text.matches("10.0.34.16").count(), 2, "its row and one problem: {text}");
    let consent = ["--yes", "--accept-loss", "any"];
    let output = hosts.run_at(15, &[&next_command(&text)?[..], &consent].concat())?;
    ensure!(output.code == 0, "{output:?}");
    let status = hosts.status_of(15)?;
    ensure!(status["quorum"]["tolerance"].as_i64() >= Some(0), "{status:#}");
    Ok(())
}
