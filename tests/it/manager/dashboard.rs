//! The dashboard in Chromium, with a healthy, a degraded and a recovering cluster.

mod page;
mod usage;

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;
use serde_json::Value;

use self::page::Page;
use crate::harness::{
    ctl,
    hosts::{Hosts, OPERATOR, joined},
    http,
    manager::{Managed, kill_all, pids},
    oracle::{self, Version},
    safety, wait,
};

const BACKUP: &str = "[backup]\nto = \"backups\"\ndelta-every = \"1s\"\n";
const SOON: Duration = Duration::from_secs(60);
/// A value above a chart. Unknown values are dashes.
const NUMBER: &str = ".values > span:not(:has-text('–'))";

fn put(managed: &Managed, value: &str) -> Result<()> {
    ctl::ok(Version::V35, &managed.endpoints(), &["put", "key", value]).map(drop)
}

fn get(managed: &Managed) -> Result<String> {
    let value = ctl::ok(Version::V35, &managed.endpoints(), &["get", "key", "--print-value-only"]);
    Ok(value?.trim().to_owned())
}

#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
fn pass_time(length: Duration) -> SystemTime {
    std::thread::sleep(length);
    SystemTime::now()
}

/// Returns a moment with no write in the two seconds before and after it, as the page's input takes it.
fn quiet_moment() -> String {
    let moment = pass_time(Duration::from_secs(3));
    pass_time(Duration::from_secs(2));
    let text = humantime::format_rfc3339_seconds(moment).to_string();
    // The input's own form has no zone, and no seconds if they are zero.
    text.strip_suffix(":00Z").unwrap_or_else(|| text.trim_end_matches('Z')).to_owned()
}

/// Selects a moment on the page, and runs the command that it gives in a shell.
fn restore(managed: &Managed, page: &mut Page, moment: &str) -> Result<()> {
    page.run("fill", "#moment", moment)?;
    let command = page.shows(1, "#command")?.remove(0);
    let programs = oracle::manager().with_file_name("");
    let path = [("PATH".to_owned(), format!("{}:/usr/bin:/bin", programs.display()))];
    let line = format!("{command} --confirm it");
    let output = managed.run_program(Path::new("/bin/sh"), &["-c", &line], &path)?;
    ensure!(output.code == 0, "{command}: {output:?}");
    Ok(())
}

fn with_backup(extra: &str) -> Result<Managed> {
    let managed = Managed::new(3, &format!("{extra}\n{BACKUP}"))?;
    managed.ended(&["apply"], 0)?;
    put(&managed, "first")?;
    managed.ended(&["backup", "create"], 0)?;
    Ok(managed)
}

fn check_access(url: &str) -> Result<()> {
    let (origin, token) = url.trim_end_matches('/').rsplit_once('/').context("a token")?;
    let overview = format!("/{token}/api/overview");
    assert_eq!(http::request("GET", origin, &overview)?.code, 200);
    assert_eq!(http::request("POST", origin, &overview)?.code, 405);
    let foreign = http::request_as("GET", origin, &overview, "Host: other.example")?;
    safety::check_access(foreign.refusal(), Some(403))?;
    for path in ["/", "/api/overview", "/main.js", &format!("/{token}0/api/overview")] {
        safety::check_access(http::request("GET", origin, path)?.refusal(), Some(403))
            .context(path.to_owned())?;
    }
    Ok(())
}

#[test]
fn the_page_shows_a_cluster_and_its_restore_command_works() -> Result<()> {
    let managed = with_backup("")?;
    let mut page = Page::open(&managed.spec(), &[])?;
    check_access(&page.url)?;
    put(&managed, "wanted")?;
    let moment = quiet_moment();
    put(&managed, "mistake")?;
    page.shows(3, ".member.healthy")?;
    page.shows(1, ".topology > .member.leader")?;
    page.shows(3, ".answer.good")?;
    page.shows(3, &format!("figure:nth-child(1) {NUMBER}"))?;
    page.shows(1, "#timeline")?;

    restore(&managed, &mut page, &moment)?;
    assert_eq!(get(&managed)?, "wanted");
    page.shows(1, "#recovery-1 .badge.good")?;

    let markup = "<em>planned</em> work";
    managed.ended(&["pause", "--reason", markup], 0)?;
    page.shows(1, &format!(".answer:has-text('{markup}')"))?;
    page.shows(0, "em")?;
    let next = page.shows(1, ".next-command:has-text('resume')")?;
    assert_eq!(next, [format!("etcd-manager resume --file {}", managed.spec().display())]);

    page.interrupt_server()?;
    page.shows(1, "#members.stale")?;
    page.shows(3, ".answer.unknown")?;
    page.check("stale")
}

#[test]
fn soak_the_page_fits_a_phone() -> Result<()> {
    let managed = with_backup("")?;
    let mut page = Page::open(&managed.spec(), &[])?;
    page.run("resize", "", "360")?;
    page.shows(1, "#timeline")?;
    let (start, end) = page.edges("#ticks")?[0];
    // The labels are 30 s apart and move with time, so one reaches each end of the axis.
    for _ in 0..30 {
        pass_time(Duration::from_secs(1));
        let labels = page.edges(".tick")?;
        ensure!(labels.iter().all(|(left, right)| start <= *left && *right <= end), "{labels:?}");
    }
    ensure!(!page.edges(".tick")?.is_empty());
    let (left, right) = page.edges("#event-list td:nth-child(3)")?[0];
    ensure!(right - left > 280.0, "an event's text spans {left} to {right}");
    page.check("phone")
}

#[test]
fn soak_the_page_works_by_keyboard_and_leads_around_a_gap() -> Result<()> {
    let managed = with_backup("")?;
    let mut page = Page::open(&managed.spec(), &[])?;
    put(&managed, "before the gap")?;
    quiet_moment();
    managed.write_spec(&format!("{BACKUP}deltas = false\n"))?;
    managed.ended(&["apply"], 0)?;
    // The recorder stores what it has received until it notices the change.
    quiet_moment();
    put(&managed, "not recorded")?;
    let moment = quiet_moment();
    put(&managed, "after the gap")?;
    managed.ended(&["backup", "create"], 0)?;
    page.shows(1, "#gaps li")?;
    page.shows(1, "#marks .gap")?;

    page.run("press", "#slider", "Home")?;
    page.shows(1, "#selection:has-text('No restorable backup')")?;
    page.run("press", "#slider", "End")?;
    page.shows(1, "#command:has-text('--id')")?;
    page.run("press", "figure:nth-child(1) .plot", "End")?;
    page.shows(1, "figure:nth-child(1) .values time")?;
    page.run("press", "#theme", "Enter")?;
    page.shows(1, "html[data-theme=dark]")?;
    page.run("fill", "#filter", "no such event")?;
    page.shows(0, "#event-list tr")?;
    page.run("fill", "#filter", "")?;

    restore(&managed, &mut page, &moment)?;
    assert_eq!(get(&managed)?, "before the gap");
    page.check("gap")
}

#[test]
#[expect(clippy::disallowed_methods, reason = "simulates the operator's mistake")]
fn soak_the_page_follows_a_recovery_of_stock_etcd() -> Result<()> {
    // The recovery stays in progress for as long as the nodes cannot start.
    let scratch = tempfile::tempdir()?;
    let (wrapper, hold) = (scratch.path().join("etcd"), scratch.path().join("hold"));
    let (stock, file) = (oracle::tool(Version::V35, "etcd")?, hold.display());
    let script = format!(
        "#!/bin/sh\nwhile [ $# = 0 ] && [ -e {file} ]; do sleep 0.2; done\nexec {} \"$@\"\n",
        stock.display()
    );
    fs::write(&wrapper, script)?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    let managed = with_backup(&format!("[defaults]\nbinary = \"{}\"\n", wrapper.display()))?;
    let mut page = Page::open(&managed.spec(), &[])?;
    // Every chart has a value for every member.
    wait::until_blocking(SOON, "the charts are complete", || {
        put(&managed, "kept")?;
        ensure!(page.texts(NUMBER)?.len() == 12, "{:?}", page.texts(".values")?);
        Ok::<_, anyhow::Error>(())
    })?;

    let running = pids(&managed.status()?)?;
    for (name, pid) in ["n2", "n3"].into_iter().zip(&running[1..]) {
        let directory = managed.root().join("data").join(name);
        fs::rename(&directory, scratch.path().join(name))?;
        kill_all(&[(i32::try_from(*pid)?, String::new())]);
    }
    page.shows(1, "#quorum .badge.bad")?;
    page.shows(1, ".answer.bad:first-child")?;
    page.check("no-quorum")?;

    fs::write(&hold, "")?;
    std::thread::scope(|scope| {
        let recovery =
            scope.spawn(|| managed.ended(&["recover", "--yes", "--accept-loss", "any"], 0));
        page.shows(1, ".answer.busy")?;
        page.shows(1, "#steps .busy")?;
        page.shows(1, "#recovery-1 .badge.busy")?;
        page.check("recovering")?;
        fs::remove_file(&hold)?;
        recovery.join().ok().context("the thread panicked")?
    })?;
    page.shows(3, ".member.healthy")?;
    page.shows(1, "#recovery-1 .badge.good")?;
    page.run("press", "#recovery-1 summary", "Enter")?;
    let report = page.shows(1, "#recovery-1 pre")?.remove(0);
    assert_eq!(report.trim(), managed.run(&["report"])?.out.trim());
    page.check("recovered")
}

fn open_on_workstation(hosts: &Hosts) -> Result<Page> {
    let (spec, options) = (hosts.spec(), hosts.with_certificate(&[]));
    joined(hosts.network.on(OPERATOR, move || Page::open(&spec, &options)))
}

/// The share of one core that each agent uses during the next minute, in per cent.
#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
fn agent_load(agents: &[Value]) -> Result<Vec<f64>> {
    let ticks = |pid: &Value| -> Result<f64> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // User and system time, in hundredths of a second.
        let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
        Ok(fields.skip(11).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()?)
    };
    let (before, start) = (agents.iter().map(ticks).collect::<Result<Vec<_>>>()?, Instant::now());
    pass_time(Duration::from_secs(60));
    let used = agents.iter().zip(before).map(|(pid, before)| Ok(ticks(pid)? - before));
    used.map(|used: Result<f64>| Ok(used? / start.elapsed().as_secs_f64())).collect()
}

#[test]
fn soak_an_open_page_costs_little_and_stays_current_while_a_host_is_lost() -> Result<()> {
    let hosts = Hosts::with_tls(3, BACKUP)?;
    hosts.apply()?;
    let pid = |number: &u8| Ok(hosts.status_of(*number)?["agent"]["pid"].clone());
    let agents = hosts.numbers.iter().map(pid).collect::<Result<Vec<_>>>()?;
    ensure!(hosts.run(&["backup", "create"])?.code == 0);
    let idle = agent_load(&agents)?;

    let mut page = open_on_workstation(&hosts)?;
    page.shows(3, ".answer.good")?;
    page.shows(3, &format!("figure:nth-child(1) {NUMBER}"))?;
    ensure!(page.texts("#expiry .badge.good")?.len() >= 3, "{:?}", page.texts("#expiry")?);
    page.check("healthy")?;
    let watched = agent_load(&agents)?;
    println!("per cent of a core without the page: {idle:.2?}; with it: {watched:.2?}");
    ensure!(idle.iter().zip(&watched).all(|(idle, watched)| watched - idle < 2.0));

    // The dashboard uses the first host's agent, and must switch to another.
    hosts.network.cut(15)?;
    page.shows(1, ".member.unknown:has-text('n15')")?;
    page.shows(1, ".answer.warning:first-child")?;
    page.shows(1, "#quorum .badge.warning")?;
    page.shows(1, "#load:not(.stale) .notice:has-text('10.0.34.15')")?;
    page.shows(1, "#freshness.good")?;
    page.check("degraded")?;

    hosts.network.heal(15)?;
    page.shows(3, ".member.healthy")?;
    hosts.numbers.iter().try_for_each(|number| hosts.signal_agent(*number, Signal::SIGSTOP))?;
    page.shows(1, "#members.stale")?;
    page.shows(3, ".answer.unknown")?;
    page.check("no-agent")?;
    hosts.numbers.iter().try_for_each(|number| hosts.signal_agent(*number, Signal::SIGCONT))?;
    page.shows(1, ".answer.good:first-child")?;
    page.shows(0, ".stale")?;
    page.check("reconnected")
}

#[test]
fn soak_the_page_shows_a_drain() -> Result<()> {
    let hosts = Hosts::with_tls(3, "")?;
    hosts.apply()?;
    let output = hosts.run(&["drain", "10.0.34.17", "--reason", "kernel"])?;
    ensure!(output.code == 0, "{output:?}");
    let mut page = open_on_workstation(&hosts)?;
    page.shows(1, ".member.drained:has-text('n17')")?;
    page.shows(1, ".answer.busy:has-text('kernel')")?;
    page.shows(1, "#member-notes li:has-text('kernel')")?;
    page.shows(1, ".next-command:has-text('undrain 10.0.34.17')")?;
    page.check("drained")
}
