//! `archives` lists and purges the archives of all hosts from any machine.

use std::fs;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{SOON, flags, not_granted};
use crate::harness::{
    documents,
    hosts::{Hosts, Profile},
    phrases, wait,
};

const AGENT: [&str; 2] = ["--agent", "10.0.34.16:2378"];

fn list(hosts: &Hosts) -> Result<Vec<Value>> {
    let output = hosts.run(&[&["archives", "list", "--output", "json"][..], &AGENT].concat())?;
    ensure!(output.code == 0, "{output:?}");
    serde_json::from_str(&output.out).context("a list")
}

#[test]
fn soak_archives_of_all_hosts_are_listed_and_purged_from_anywhere() -> Result<()> {
    let mut hosts = Hosts::new(Profile::with(&flags(5000)))?;
    hosts.succeed(&["pki", "issue", "bob", "--for", "reader"])?;
    ensure!(list(&hosts)?.is_empty());
    let output = hosts.run(&["destroy", "cluster.toml", "--confirm", "many"])?;
    ensure!(output.code == 0, "{output:?}");
    // Each agent finds its archives through the destroyed cluster's spec.
    let found = wait::until_blocking(SOON, "all three", || {
        let found = list(&hosts)?;
        ensure!(found.len() == 3, "{found:?}");
        Ok::<_, anyhow::Error>(found)
    })?;
    for (archive, host) in found.iter().zip(0..) {
        ensure!(archive["reason"] == phrases::storage::ARCHIVED_BY_DESTROY, "{archive}");
        let node = archive["node"].as_str().unwrap_or_default();
        let on = archive["host"].as_str().unwrap_or_default();
        ensure!(
            (15..=17).any(|it| on == hosts.host(it) && node == hosts.node(it)),
            "{host}: {archive}"
        );
    }
    let of_15 = found.iter().find(|archive| archive["node"] == "n1").context("n1's")?;
    let text = |archive: &Value, key: &str| archive[key].as_str().unwrap_or_default().to_owned();
    let (name, path) = (text(of_15, "name"), text(of_15, "path"));
    let purge = [&["archives", "purge", &name, "--yes"][..], &AGENT].concat();

    hosts.shows = Some(hosts.person("bob"));
    ensure!(list(&hosts)?.len() == 3, "a reader can list the archives");
    let output = hosts.run(&purge)?;
    not_granted(&output)?;
    ensure!(
        output.code == 5 && output.err.contains(&phrases::access::requires_role("operator")),
        "{output:?}"
    );
    hosts.shows = None;
    for dir in ["/etc", "/etc/archive/../../etc"] {
        let output = hosts.run(&[&["archives", "list", "--dir", dir][..], &AGENT].concat())?;
        not_granted(&output)?;
        ensure!(
            output.code == 4 && output.err.contains(phrases::storage::FOREIGN_DIRECTORY),
            "{output:?}"
        );
    }
    ensure!(fs::exists(hosts.file(15, &path))?);
    let output = hosts.run(&purge)?;
    ensure!(output.code == 0 && output.out.contains(&path), "{output:?}");
    ensure!(output.out.contains(&format!("deleted {path} on 10.0.34.15")), "{output:?}");
    ensure!(!fs::exists(hosts.file(15, &path))? && list(&hosts)?.len() == 2);

    hosts.kill_agent(17);
    let output = hosts.run(&["archives", "list", "--all-hosts", "--output", "json"])?;
    ensure!(output.err.contains("10.0.34.17"), "{output:?}");
    let reached = documents::rows(&output, 4)?;
    let is_listed = |node| documents::has_archive(&reached, node);
    ensure!(is_listed("n2") && !is_listed("n3"), "{output:?}");
    // On the host itself no agent is needed.
    fs::copy(hosts.spec(), hosts.home(17)?.join("cluster.toml"))?;
    let local = documents::rows(&hosts.run_at(17, &["archives", "list", "--output", "json"])?, 0)?;
    ensure!(documents::has_archive(&local, "n3"), "{local:#?}");
    Ok(())
}
