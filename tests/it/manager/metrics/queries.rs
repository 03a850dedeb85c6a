//! Checks the queries of the rules and the dashboard against a Prometheus that scrapes a healthy cluster.

use std::{collections::BTreeSet, fs, time::Duration};

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::prometheus::{Prometheus, shipped};
use crate::harness::{hosts::Hosts, wait};

/// The panels that may be empty on a healthy cluster.
const MAY_BE_EMPTY: [&str; 2] = ["Firing alerts", "Failed requests"];

/// The title of each panel with each of its queries, in which the variables are replaced as by Grafana.
fn dashboard_queries() -> Result<Vec<(String, String)>> {
    let dashboard: Value = serde_json::from_slice(&fs::read(shipped("dashboard.json"))?)?;
    let mut queries = Vec::new();
    for panel in dashboard["panels"].as_array().context("panels")? {
        let title = panel["title"].as_str().context("a title")?;
        ensure!(panel["type"] == "row" || panel["targets"][0].is_object(), "{title} has no query");
        for target in panel["targets"].as_array().into_iter().flatten() {
            let query = target["expr"].as_str().context("an expression")?;
            let query = query.replace("$cluster", "prod").replace("$__rate_interval", "2m");
            queries.push((title.to_owned(), query));
        }
    }
    Ok(queries)
}

/// The metrics of agents and nodes that a query names.
fn metrics_in(query: &str) -> impl Iterator<Item = &str> {
    let words = query.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| ["etcd_", "grpc_server_", "process_"].iter().any(|it| word.starts_with(it)))
}

/// Checks that every metric exists, and that every panel has data. `absent` has the metrics and panels
/// of the features that this cluster does not use.
pub(super) fn ensure_answered(
    prometheus: &Prometheus,
    hosts: &Hosts,
    absent: &[&str],
) -> Result<()> {
    let (panels, rules) = (dashboard_queries()?, prometheus.rules(hosts)?);
    let queries = panels.iter().map(|(_, query)| query).chain(&rules);
    let used: BTreeSet<&str> = queries.flat_map(|query| metrics_in(query)).collect();
    ensure!(used.len() > 40, "{used:?}");
    wait::until_blocking(Duration::from_secs(90), "all queries return data", || {
        // The metadata also has the metrics without a sample, such as a forecast that needs an hour of data.
        let declared = prometheus.get(hosts, "metadata")?;
        let sampled = prometheus.get(hosts, "label/__name__/values")?;
        let sampled = sampled.as_array().context("names")?;
        let exists = |name: &str| declared[name].is_array() || sampled.iter().any(|it| it == name);
        let mut missing: Vec<&str> = used.iter().copied().filter(|name| !exists(name)).collect();
        for (title, query) in &panels {
            if prometheus.query(hosts, query)?.is_empty() {
                missing.push(title);
            }
        }
        missing.retain(|name| !absent.contains(name) && !MAY_BE_EMPTY.contains(name));
        ensure!(missing.is_empty(), "{missing:?}");
        Ok(())
    })
}
