//! A real Prometheus on the operator's machine, configured from `config/monitoring`.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::harness::{
    child::Process,
    hosts::{Hosts, OPERATOR, joined},
    http, soak, wait,
};

/// The port is free, because the operator's machine is a network namespace of the test.
const ADDRESS: &str = "127.0.0.1:9090";
const LIMIT: Duration = Duration::from_secs(120);

/// The path of a file in `config/monitoring`.
pub(super) fn shipped(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("config/monitoring").join(name)
}

/// The path of `prometheus` or `promtool`.
pub(super) fn program(name: &str) -> Result<PathBuf> {
    Ok(oracle::cached(&format!("prometheus/{name}"), "prometheus", "scripts/fetch/prometheus")?)
}

/// Replaces the values of these YAML keys, which must all occur.
fn with_values(yaml: &str, values: &[(&str, &str)]) -> Result<String> {
    let mut lines: Vec<String> = yaml.lines().map(str::to_owned).collect();
    for (key, value) in values {
        let mut found = 0;
        for line in lines.iter_mut().filter(|line| line.trim_start().starts_with(key)) {
            let indent = " ".repeat(line.len() - line.trim_start().len());
            *line = format!("{indent}{key} {value}");
            found += 1;
        }
        ensure!(found > 0, "{key} does not occur");
    }
    Ok(lines.join("\n"))
}

/// Dropping it kills the server.
#[derive(Debug)]
pub(super) struct Prometheus {
    server: Process,
}

impl Prometheus {
    /// Follows docs/handbook/monitoring.md. Only the intervals and the rules' delays are shortened;
    /// `alerts_test.yml` checks the real delays.
    #[expect(clippy::disallowed_methods, reason = "simulates an operator's editor")]
    pub(super) fn start(hosts: &Hosts) -> Result<Self> {
        let directory = hosts.spec().with_file_name("prometheus");
        fs::create_dir_all(&directory)?;
        let mut name = "prometheus.yml";
        if hosts.shows.is_some() {
            hosts.certify(&["issue", "prometheus", "--for", "client"])?;
            std::os::unix::fs::symlink(hosts.person("prometheus"), directory.join("etcd"))?;
            name = "prometheus-tls.yml";
        }
        // These clusters have no `metrics-port`.
        let mut config = fs::read_to_string(shipped(name))?.replace(":2381", ":2379");
        for (number, example) in hosts.numbers.iter().zip(1..) {
            config = config
                .replace(&format!("10.0.0.{example}:"), &format!("{}:", hosts.host(*number)))
                .replace(&format!("node: n{example} "), &format!("node: n{number} "));
        }
        // The soak tests drop packets, which makes scrapes slow, so they keep the agents' real timeout.
        let scrape = if soak::is_soak() { "25s" } else { "4s" };
        let intervals = [
            ("evaluation_interval:", "2s"),
            ("scrape_interval:", scrape),
            ("scrape_timeout:", scrape),
        ];
        fs::write(directory.join(name), with_values(&config, &intervals)?)?;
        let rules = fs::read_to_string(shipped("alerts.yml"))?;
        fs::write(directory.join("alerts.yml"), with_values(&rules, &[("for:", "2s")])?)?;
        let arguments = [
            format!("--config.file={}", directory.join(name).display()),
            format!("--storage.tsdb.path={}", directory.join("data").display()),
            format!("--web.listen-address={ADDRESS}"),
        ];
        let (program, log) = (program("prometheus")?, directory.join("log"));
        let start = move || Process::start(&program, &arguments, &[], &log);
        Ok(Self { server: joined(hosts.network.on(OPERATOR, start))? })
    }

    /// The `data` of a successful API response.
    pub(super) fn get(&self, hosts: &Hosts, path: &str) -> Result<Value> {
        let path = format!("/api/v1/{path}");
        let request = move || http::request("GET", ADDRESS, &path);
        let answer =
            joined(hosts.network.on(OPERATOR, request)).with_context(|| self.server.log_tail())?;
        ensure!(answer.code == 200, "{}", answer.body);
        Ok(serde_json::from_str::<Value>(&answer.body)?["data"].take())
    }

    /// The series that an instant query returns.
    pub(super) fn query(&self, hosts: &Hosts, query: &str) -> Result<Vec<Value>> {
        let encoded: Vec<String> = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let found = self.get(hosts, &format!("query?query={}", encoded.concat()));
        let found = found.with_context(|| query.to_owned())?;
        found["result"].as_array().cloned().context("a result")
    }

    /// The expressions of the rules, which must all have been evaluated without an error.
    pub(super) fn rules(&self, hosts: &Hosts) -> Result<Vec<String>> {
        let found = self.get(hosts, "rules")?;
        let groups = found["groups"].as_array().context("groups")?;
        let rules = groups.iter().filter_map(|group| group["rules"].as_array()).flatten();
        rules
            .map(|rule| {
                ensure!(rule["health"] == "ok", "{rule:#}");
                Ok(rule["query"].as_str().context("a query")?.to_owned())
            })
            .collect()
    }

    /// Waits until exactly these alerts fire and no other is pending. Each is given as its name, followed
    /// by its node or instance if it has one.
    pub(super) fn await_alerts(&self, hosts: &Hosts, expected: &[&str]) -> Result<()> {
        let expected: BTreeSet<String> = expected.iter().map(|it| (*it).to_owned()).collect();
        let reached = wait::until_blocking(LIMIT, &format!("the alerts are {expected:?}"), || {
            let found = self.get(hosts, "alerts")?;
            let alerts = found["alerts"].as_array().context("alerts")?;
            let active: BTreeSet<String> = alerts.iter().map(describe).collect();
            ensure!(active == expected, "{active:?}");
            ensure!(alerts.iter().all(|alert| alert["state"] == "firing"), "{found:#}");
            self.rules(hosts).map(drop)
        });
        reached.with_context(|| hosts.run(&["status"]).map_or_default(|said| said.out))
    }

    /// Waits until all targets are scraped and no alert fires or is pending.
    pub(super) fn await_healthy(&self, hosts: &Hosts) -> Result<()> {
        wait::until_blocking(LIMIT, "all targets are up", || {
            let up = self.query(hosts, "up == 1")?;
            ensure!(up.len() == 2 * hosts.numbers.len(), "{:#}", self.get(hosts, "targets")?);
            Ok(())
        })?;
        self.await_alerts(hosts, &[])
    }
}

fn describe(alert: &Value) -> String {
    let labels = ["alertname", "node", "instance"].iter();
    labels.filter_map(|label| alert["labels"][label].as_str()).collect::<Vec<_>>().join(" ")
}
