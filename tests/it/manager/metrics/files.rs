//! Checks `config/monitoring` with promtool, and against the runbooks.

use std::{collections::BTreeSet, fs, path::Path, process::Command};

use anyhow::{Result, ensure};

use super::prometheus::{program, shipped};
use crate::harness::ctl::Said;

const UNIT_TESTS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/manager/metrics/alerts_test.yml");
const RUNBOOKS: &str = "docs/operations/runbooks.md";

#[expect(clippy::disallowed_methods, reason = "the test runs the real promtool")]
fn promtool(arguments: &[&str], file: &Path) -> Result<()> {
    let said = Said::from(Command::new(program("promtool")?).args(arguments).arg(file).output()?);
    ensure!(said.code == 0, "promtool {arguments:?}: {}{}", said.out, said.err);
    Ok(())
}

/// The rest of each line that starts with `prefix`.
fn after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    text.lines().filter_map(|line| line.trim_start().strip_prefix(prefix)).collect()
}

#[test]
fn promtool_accepts_the_files_and_the_rules_pass_their_unit_tests() -> Result<()> {
    promtool(&["check", "config"], &shipped("prometheus.yml"))?;
    // The certificates do not exist here. The tests with a running Prometheus load this file in full.
    promtool(&["check", "config", "--syntax-only"], &shipped("prometheus-tls.yml"))?;
    promtool(&["check", "rules", "--lint-fatal"], &shipped("alerts.yml"))?;
    promtool(&["test", "rules"], Path::new(UNIT_TESTS))
}

#[test]
fn every_alert_has_a_runbook_and_a_unit_test() -> Result<()> {
    let rules = fs::read_to_string(shipped("alerts.yml"))?;
    let alerts = after(&rules, "- alert: ");
    let links = alerts.iter().map(|alert| {
        format!("file:///usr/share/doc/etcd-manager/{RUNBOOKS}#{}", alert.to_lowercase())
    });
    assert_eq!(after(&rules, "runbook_url: "), links.collect::<Vec<_>>());
    let runbooks = fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(RUNBOOKS))?;
    assert_eq!(after(&runbooks, "### "), alerts);
    let tests = fs::read_to_string(UNIT_TESTS)?;
    let fired = after(&tests, "- { labels: '{alertname=\"").into_iter();
    let fired: BTreeSet<&str> = fired.filter_map(|rest| rest.split('"').next()).collect();
    assert_eq!(fired, BTreeSet::from_iter(alerts));
    Ok(())
}
