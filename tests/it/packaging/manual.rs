//! Runs the commands of the tutorial, and of the exercises that follow it.
//!
//! The blocks fenced as `sh` run in order, in one shell. Blocks fenced as `sh no-test` are skipped.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};

use crate::harness::{
    child::Process,
    manager::Managed,
    oracle::{self, Version},
    wait,
};

const TUTORIAL: &str = include_str!("../../../docs/handbook/first-cluster.md");
const EXERCISES: &str = include_str!("../../../docs/start/practice.md");

/// The time limit for all commands of a page.
const PAGE_MAX: Duration = Duration::from_secs(200);
const CONVERGE_MAX: Duration = Duration::from_secs(30);
/// Creates the tutorial's cluster, from which the exercises start.
const SETUP: &str = "etcd-manager apply\neval \"$(etcd-manager endpoints)\"\n";

/// The contents of all blocks fenced as `language`, without the indentation of their fences.
pub(crate) fn blocks(page: &str, language: &str) -> String {
    let mut contents = String::new();
    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        let Some(label) = line.trim_start().strip_prefix("```") else { continue };
        let indent = " ".repeat(line.len() - line.trim_start().len());
        for inner in lines.by_ref().take_while(|inner| inner.trim() != "```") {
            if label == language {
                contents.push_str(inner.strip_prefix(indent.as_str()).unwrap_or(inner));
                contents.push('\n');
            }
        }
    }
    contents
}

/// The commands of the exercise with this title, preceded by the setup that it assumes.
fn exercise(title: &str) -> Result<String> {
    let (_, rest) = EXERCISES.split_once(&format!("\n## {title}\n")).context("no such exercise")?;
    let commands = blocks(rest.split("\n## ").next().unwrap_or_default(), "sh");
    ensure!(!commands.is_empty(), "{title} has no commands");
    Ok(format!("{SETUP}{commands}"))
}

/// A directory that holds the tutorial's spec, with free ports.
#[expect(clippy::disallowed_methods, reason = "the test saves the spec as the reader would")]
fn tutorial_directory() -> Result<Managed> {
    let managed = Managed::new(3, "")?;
    let mut ports =
        managed.ports.iter().flat_map(|(client, peer)| [client.number(), peer.number()]);
    let mut lines = Vec::new();
    for line in blocks(TUTORIAL, "toml").lines() {
        lines.push(match line.split_once("-port = ") {
            Some((kind, _)) => format!("{kind}-port = {}", ports.next().context("too many ports")?),
            None => line.to_owned(),
        });
    }
    ensure!(ports.count() == 0, "the tutorial's spec must set both ports of three nodes");
    fs::write(managed.spec(), lines.join("\n") + "\n")?;
    Ok(managed)
}

/// Runs `commands` next to the spec and returns their output. Fails at the first command that fails.
fn run(managed: &Managed, commands: &str) -> Result<String> {
    let (manager, etcdctl) = (oracle::manager(), oracle::tool(Version::V35, "etcdctl")?);
    let path = format!(
        "{}:{}:/usr/bin:/bin",
        // First, because the manager's directory has the in-tree etcdctl.
        etcdctl.parent().context("etcdctl's directory")?.display(),
        manager.parent().context("the manager's directory")?.display()
    );
    let root = managed.root().display().to_string();
    let script = format!("cd '{root}'\n{commands}");
    let mut shell = Process::start(
        Path::new("/bin/bash"),
        &["-euc".to_owned(), script],
        &[("PATH".to_owned(), path), ("TMPDIR".to_owned(), root)],
        &managed.root().join("shell.log"),
    )?;
    let status = shell.wait(PAGE_MAX)?;
    ensure!(status.success(), "the commands failed with {status}:\n{}", shell.log());
    Ok(shell.log())
}

/// Runs an exercise, and checks that it leaves a converged cluster of a new generation.
fn replaces_the_generation(title: &str) -> Result<()> {
    let managed = tutorial_directory()?;
    let commands = exercise(title)?;
    run(&managed, SETUP)?;
    let before = managed.status()?;
    let output = run(&managed, &commands)?;
    let after =
        wait::until_blocking(CONVERGE_MAX, "the cluster has converged", || -> Result<_> {
            let status = managed.status()?;
            ensure!(status["converged"] == true, "{status:#}\n{output}");
            Ok(status)
        })?;
    ensure!(after["cluster_id"] != before["cluster_id"], "{after:#}\n{output}");
    Ok(())
}

#[test]
fn the_tutorial_works_as_written() -> Result<()> {
    let managed = tutorial_directory()?;
    let output = run(&managed, &blocks(TUTORIAL, "sh"))?;
    // The key is read once before its deletion and once after its restore.
    ensure!(output.lines().filter(|line| *line == "hello").count() == 2, "{output}");
    Ok(())
}

#[test]
fn the_restore_guide_works_as_written() -> Result<()> {
    replaces_the_generation("Go back in time")
}

#[test]
fn the_recovery_guide_works_as_written() -> Result<()> {
    replaces_the_generation("Lose two disks")
}
