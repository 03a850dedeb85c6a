//! `top` and `status --watch` in a real terminal, with healthy, degraded and recovering clusters.

use std::{fs, time::Duration};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::{Signal, kill};

use super::tmux::Tmux;
use crate::harness::{
    hosts::{Hosts, joined},
    phrases::{health::QUORUM_UNKNOWN, live},
    wait,
};

const BACKUP: &str = "[backup]\nto = \"data/backups\"\ndelta-every = \"1s\"\n";

/// The columns of a member's row, without the selection mark.
fn row<'a>(screen: &'a str, node: &str) -> Vec<&'a str> {
    let rows = screen.lines().map(|line| line.trim_start_matches([' ', '>']).split_whitespace());
    rows.map(Iterator::collect::<Vec<_>>).find(|row| row.first() == Some(&node)).unwrap_or_default()
}

fn has_log_lines(screen: &str) -> bool {
    screen.contains(" info ") || screen.contains(" warn ")
}

#[test]
fn top_shows_the_cluster_and_outlives_its_agent() -> Result<()> {
    let mut hosts = Hosts::with_tls(3, "")?;
    hosts.apply()?;
    assert_eq!(hosts.run(&["top"])?.code, 2, "there is no terminal");
    let tmux = Tmux::open(&mut hosts)?;
    tmux.enter("em top --agent 10.0.34.15; echo exit=$?")?;
    let screen = tmux.shows(&[live::HEALTHY, live::ALL_AT_RISK, "leader"])?;
    assert_eq!(row(&screen, "n17").get(1), Some(&"10.0.34.17"), "{screen}");
    assert!(tmux.has_colour()? && !screen.contains("VERSION"), "{screen}");

    tmux.resize(140, 40)?;
    tmux.shows(&["VERSION"])?;
    tmux.resize(38, 6)?;
    tmux.shows(&[live::TOO_SMALL])?;
    tmux.resize(80, 24)?;
    tmux.press("Down")?;
    tmux.press("l")?;
    tmux.shows_that("the log of n16", |it| it.contains("Log of n16") && has_log_lines(it))?;
    tmux.press("p")?;
    tmux.shows(&[live::NO_OPERATION])?;
    tmux.press("p")?;

    let screen = tmux.shows(&[live::HEALTHY])?;
    let in_use = (15..=17).find(|host| screen.contains(&format!("via 10.0.34.{host}")));
    let in_use = in_use.context("the title names no agent")?;
    hosts.power_off(in_use)?;
    let screen = tmux.shows(&[live::DEGRADED, "2 of 3"])?;
    assert!(row(&screen, &format!("n{in_use}")).contains(&"unknown"), "{screen}");
    assert!(!screen.contains(&format!("via 10.0.34.{in_use}")), "{screen}");
    tmux.press("q")?;
    tmux.shows(&["exit=0"])?;
    tmux.await_restored()
}

#[test]
fn soak_top_always_restores_the_terminal() -> Result<()> {
    let mut hosts = Hosts::plaintext(1, "")?;
    hosts.apply()?;
    let tmux = Tmux::open(&mut hosts)?;
    let start = |command: &str| {
        tmux.enter(command)?;
        tmux.shows(&[live::HEALTHY])?;
        tmux.foreground()
    };
    let keys = ["q", "C-c", "C-\\"].map(|key| (key, None));
    let signals = [Signal::SIGTERM, Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT];
    for (at, (key, signal)) in keys.into_iter().chain(signals.map(|it| ("", Some(it)))).enumerate()
    {
        let top = start(&format!("em top; echo exit{at}=$?"))?;
        match signal {
            Some(signal) => kill(top, signal)?,
            None => tmux.press(key)?,
        }
        tmux.shows(&[&format!("exit{at}=0")])?;
        tmux.await_restored()?;
    }

    let top = start("NO_COLOR=1 LC_ALL=C em top")?;
    assert!(!tmux.has_colour()? && tmux.shows(&["n15"])?.is_ascii());
    tmux.press("C-z")?;
    tmux.await_restored()?;
    assert_eq!(start("fg")?, top);
    kill(top, Signal::SIGTSTP)?;
    tmux.await_restored()?;
    tmux.enter("bg; sleep 1; echo waited=$?")?;
    tmux.shows(&["waited=0"])?;
    tmux.await_restored()?;
    assert_eq!(start("fg")?, top);
    tmux.press("p")?;
    tmux.shows(&[live::NO_OPERATION])?;

    drop(tmux);
    wait::until_blocking(Duration::from_secs(20), "top has exited after the hangup", || {
        let command = fs::read(format!("/proc/{top}/cmdline")).unwrap_or_default();
        command.is_empty().then_some(()).context("it is still running")
    })
}

#[test]
fn soak_top_follows_a_partition_a_lost_quorum_and_the_recovery() -> Result<()> {
    let mut hosts = Hosts::formed_apart(3, 0, BACKUP)?;
    let tmux = Tmux::open(&mut hosts)?;
    tmux.enter("em top --agent 10.0.34.15")?;
    let load = hosts.load();
    tmux.shows_that("a request rate", |screen| {
        let rate = |node| row(screen, node).get(5).and_then(|rate| rate.parse::<f64>().ok());
        ["n15", "n16", "n17"].into_iter().filter_map(rate).sum::<f64>() > 20.0
    })?;
    load.check()?;
    tmux.shows(&[live::ALL_SAVED])?;

    // The agent in use is in the minority, so its view of the cluster is wrong.
    hosts.network.part(15, 16)?;
    hosts.network.part(15, 17)?;
    tmux.shows_that("the majority", |it| {
        it.contains(live::DEGRADED) && !it.contains("via 10.0.34.15")
    })?;
    hosts.network.join(15, 16)?;
    hosts.network.join(15, 17)?;
    tmux.shows(&[live::HEALTHY])?;

    // Connections stay open, and nothing answers.
    (15..=17).try_for_each(|host| hosts.signal_agent(host, Signal::SIGSTOP))?;
    let screen = tmux.shows(&[live::UNKNOWN, live::STALE])?;
    let (current, _) = screen.split_once("Events").context("the events")?;
    assert!(!current.to_lowercase().contains("healthy"), "{screen}");
    tmux.press("l")?;
    tmux.shows(&[live::LOG_FAILED])?;
    (15..=17).try_for_each(|host| hosts.signal_agent(host, Signal::SIGCONT))?;
    tmux.shows_that("the log", |it| it.contains(live::HEALTHY) && has_log_lines(it))?;
    tmux.press("l")?;

    for host in [16, 17] {
        hosts.network.cut(host)?;
        hosts.power_off(host)?;
    }
    tmux.shows(&[QUORUM_UNKNOWN, "via 10.0.34.15"])?;
    let recover = "recover --lost n16,n17 --yes --accept-loss any --agent 10.0.34.15";
    let recover = hosts.run_in_background(&recover.split(' ').collect::<Vec<_>>());
    // The control group is recovered first, which can take most of one wait.
    let shown = tmux.shows(&[live::RECOVERING]).or_else(|_| tmux.shows(&[live::RECOVERING]));
    let output = joined(recover)?;
    ensure!(output.code == 0, "{output:?}");
    shown?;
    tmux.shows(&["1 of 1"]).map(drop)
}

#[test]
fn soak_status_watch_prints_changes_and_events_as_plain_text() -> Result<()> {
    let mut hosts = Hosts::formed_apart(3, 0, BACKUP)?;
    let tmux = Tmux::open(&mut hosts)?;
    tmux.enter("em status --watch --output json >json & em status --watch >text; echo exit=$?")?;
    let directory = hosts.spec().with_file_name("");
    let await_text = |file: &str, text: &str| {
        wait::until_blocking(Duration::from_secs(60), &format!("{file} has {text}"), || {
            let printed = fs::read_to_string(directory.join(file))?;
            ensure!(printed.contains(text) && printed.ends_with('\n'), "{printed}");
            Ok(printed)
        })
    };
    await_text("text", live::HEALTHY)?;
    await_text("text", live::REQUEST_RATE)?;
    assert_eq!(hosts.run(&["pause", "--reason", "new\x1b[2Jracks"])?.code, 0);
    await_text("text", live::PAUSED)?;
    await_text("text", "Z  pause")?;
    hosts.power_off(15)?;
    await_text("text", live::DEGRADED)?;
    for line in await_text("json", "\"answers\":false")?.lines() {
        assert_eq!(serde_json::from_str::<serde_json::Value>(line)?["cluster"], "many");
    }
    hosts.power_off(16)?;
    hosts.power_off(17)?;
    let printed = await_text("text", live::UNKNOWN)?;
    assert!(!printed.contains('\x1b'), "{printed:?}");
    tmux.press("C-c")?;
    tmux.shows(&["exit=0"])?;
    tmux.enter("kill %1; wait; echo ended=$?")?;
    tmux.shows(&["ended=0"]).map(drop)
}
