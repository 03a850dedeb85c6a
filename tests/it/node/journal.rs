//! `--log-outputs=systemd/journal`, with a mock journald in a mount namespace.

use std::{fs, os::unix::net::UnixDatagram, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use nix::{
    mount::{MsFlags, mount},
    sched::{CloneFlags, unshare},
};
use serde_json::Value;

use crate::harness::{cluster::Cluster, oracle::Kind, skip, wait};

/// Gives this thread and its child processes a private `/run`.
fn with_own_run() -> Result<()> {
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none: Option<&Path> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    mount(Some("tmpfs"), "/run", Some("tmpfs"), MsFlags::empty(), none).context("mount /run")
}

/// Waits until every phrase in `words` was received. Returns the message with the first phrase, and
/// its JSON log line.
fn received(journald: &UnixDatagram, words: &[&str]) -> Result<(String, Value)> {
    let mut bytes = [0; 64 * 1024];
    let mut came: Vec<String> = Vec::new();
    while !words.iter().all(|words| came.iter().any(|text| text.contains(words))) {
        let count = journald.recv(&mut bytes).with_context(|| format!("{words:?}: {came:?}"))?;
        came.push(String::from_utf8_lossy(&bytes[..count]).into_owned());
    }
    let text = came.into_iter().find(|text| text.contains(words[0])).context("it came")?;
    let (begin, end) = (text.find('{').context("JSON")?, text.rfind('}').context("JSON")?);
    let line = serde_json::from_str(text.get(begin..=end).unwrap_or_default())?;
    Ok((text, line))
}

fn lines_go_there() -> Result<()> {
    with_own_run()?;
    for kind in [Kind::Real35, Kind::Ours] {
        let flags = ["--log-outputs=systemd/journal", "--logger=zap"];
        let mut cluster = Cluster::prepare(&[kind], &flags)?;
        let node = &mut cluster.nodes[0];
        node.start()?;
        let process = node.process.as_mut().context("it was started")?;
        let status = process.wait(Duration::from_secs(20))?;
        ensure!(status.code() == Some(1), "no journald: {kind:?} {status} {}", process.log());
        fs::create_dir_all("/run/systemd/journal")?;
        let journald = UnixDatagram::bind("/run/systemd/journal/socket")?;
        journald.set_read_timeout(Some(Duration::from_secs(20)))?;
        node.start()?;
        // Stock etcd installs its SIGTERM handler only just before it notifies systemd.
        let ready = ["ready to serve client requests", "successfully notified init daemon"];
        let ready = if kind == Kind::Ours { &ready[..1] } else { &ready };
        let (text, line) = received(&journald, ready)?;
        let program = if kind == Kind::Ours { "etcd-node" } else { "etcd" };
        let identifier = format!("SYSLOG_IDENTIFIER={program}");
        for field in ["PRIORITY=6", &identifier] {
            ensure!(text.lines().any(|line| line == field), "{kind:?} {text}");
        }
        ensure!(line["level"] == "info", "{line}");
        // Without journald lines go to stderr.
        drop(journald);
        fs::remove_file("/run/systemd/journal/socket")?;
        node.process.as_ref().context("it runs")?.signal(nix::sys::signal::Signal::SIGTERM)?;
        let process = node.process.as_ref().context("it runs")?;
        wait::until_blocking(Duration::from_secs(20), "the last lines are on stderr", || {
            ensure!(process.log().contains("received signal"), "{kind:?} {}", process.log());
            anyhow::Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn journald_output_matches_stock_etcd() -> Result<()> {
    skip::unless_root()?;
    std::thread::scope(|scope| {
        let walked = scope.spawn(lines_go_there);
        walked.join().map_err(|_panic| anyhow::anyhow!("it panicked"))?
    })
}
