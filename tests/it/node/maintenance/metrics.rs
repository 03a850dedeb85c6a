//! Compares /metrics, /livez, /readyz and /debug/vars with stock etcd after the same load.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};

use crate::harness::{
    cluster::Cluster,
    ctl, http,
    oracle::{Kind, Version},
    reference,
};

/// Prefixes of the stock metrics that etcd-node omits. docs/etcd-node/compatibility.md has the reasons.
const NOT_OURS: &[&str] = &[
    "go_",
    "promhttp_",
    "process_network_",
    "etcd_grpc_proxy_",
    "etcd_server_go_version",
    "etcd_debugging_disk_backend_commit_",
    "etcd_debugging_snap_save_marshalling_",
    "etcd_debugging_store_",
    "etcd_debugging_mvcc_index_compaction_",
    "etcd_mvcc_db_open_read_transactions",
];

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Metric {
    kind: String,
    help: String,
    /// Label names, and the bounds of histogram buckets.
    labels: BTreeSet<String>,
}

pub(super) fn parse(text: &str) -> BTreeMap<String, Metric> {
    let mut metrics: BTreeMap<String, Metric> = BTreeMap::new();
    let mut current = String::new();
    for line in text.lines() {
        let words: Vec<&str> = line.splitn(4, ' ').collect();
        match words.as_slice() {
            ["#", "HELP", name, help] => {
                metrics.entry((*name).to_owned()).or_default().help = (*help).to_owned();
            }
            ["#", "TYPE", name, kind] => {
                current = (*name).to_owned();
                metrics.entry(current.clone()).or_default().kind = (*kind).to_owned();
            }
            _ => {
                let metric = metrics.entry(current.clone()).or_default();
                let inside = line.split_once('{').and_then(|(_, rest)| rest.split_once('}'));
                for label in inside.map_or("", |(labels, _)| labels).split(',') {
                    let (name, value) = label.split_once('=').unwrap_or((label, ""));
                    let is_bound = name == "le";
                    let label = if is_bound { bound(value) } else { name.to_owned() };
                    metric.labels.insert(label);
                }
            }
        }
    }
    metrics
}

/// Go writes large bounds with an exponent.
fn bound(value: &str) -> String {
    value
        .trim_matches('"')
        .parse::<f64>()
        .map_or_else(|_| value.to_owned(), |bound| bound.to_string())
}

fn load(cluster: &Cluster) -> Result<()> {
    let url = cluster.nodes[0].url();
    let file = cluster.nodes[0].root().join("backup.db");
    for command in [
        &["put", "a", "1"][..],
        &["get", "a"],
        &["del", "a"],
        &["put", "a", "2"],
        &["compaction", "3", "--physical"],
        &["defrag"],
        &["snapshot", "save", &file.display().to_string()],
        &["endpoint", "hashkv"],
        &["endpoint", "health"],
    ] {
        ctl::ok(Version::V35, &url, command)?;
    }
    // Failed calls are counted too.
    ensure!(ctl::run(Version::V35, &url, &["compaction", "999"])?.code != 0);
    Ok(())
}

#[tokio::test]
async fn metric_names_types_labels_and_help_match_stock_etcd() -> Result<()> {
    let mut pages = Vec::new();
    let mut calls = Vec::new();
    let mut texts = Vec::new();
    for kind in [Kind::Ours, reference::kind(), Kind::Real37] {
        let cluster = Cluster::start(kind, 1, &["--metrics=extensive"]).await?;
        load(&cluster)?;
        let text = http::request("GET", &cluster.nodes[0].url(), "/metrics")?.body;
        let of_interest = |line: &&str| {
            line.starts_with("grpc_server_handled_total")
                && line.contains("KV")
                && !line.ends_with(" 0")
                && !line.contains("\"Range\"")
        };
        let counted = text.lines().filter(of_interest).map(str::to_owned);
        calls.push(counted.collect::<BTreeSet<_>>());
        pages.push(parse(&text));
        texts.push(text);
    }
    let [ours, real, latest] = pages.try_into().expect("three pages");
    let is_excused = |name: &str| NOT_OURS.iter().any(|start| name.starts_with(start));
    let mut wrong = Vec::new();
    for (name, expected) in &real {
        match ours.get(name) {
            None if is_excused(name) => {}
            Some(mine) if mine == expected => {}
            mine => wrong.push(format!("{name}: {mine:?}, not {expected:?}")),
        }
    }
    ensure!(wrong.is_empty(), "{}", wrong.join("\n"));
    for (name, mine) in &ours {
        let later = latest.get(name);
        // etcd 3.6 removed this one (docs/etcd-node/compatibility.md).
        let is_kept = name == "etcd_debugging_mvcc_range_total";
        ensure!(
            is_kept || real.contains_key(name) || later == Some(mine),
            "{name}: {mine:?}, not {later:?}"
        );
        ensure!(!mine.help.is_empty() || name.starts_with("process_"), "{name} has no help");
    }
    for name in [
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "etcd_debugging_mvcc_keys_total",
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "etcd_mvcc_put_total",
        "etcd_mvcc_delete_total",
        "process_virtual_memory_max_bytes",
    ] {
        let value = |text: &str| {
            let line = text.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
            line.trim().parse::<f64>().ok()
        };
        ensure!(value(&texts[0]).is_some(), "{name}");
        assert_eq!(value(&texts[0]), value(&texts[1]), "{name}");
    }
    assert_eq!(calls[0], calls[1], "calls must be counted by their status codes");
    Ok(())
}

#[tokio::test]
async fn probes_report_failed_checks() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &[]).await?;
    let url = cluster.nodes[0].url();
    let get = |path: &str| http::request("GET", &url, path);
    for path in ["/livez", "/readyz", "/livez/serializable_read", "/readyz/data_corruption"] {
        let answer = get(path)?;
        assert_eq!((answer.code, answer.body.as_str()), (200, "ok\n"), "{path}");
        assert_eq!(answer.header("x-content-type-options"), "nosniff");
    }
    let reported = get("/readyz?verbose&exclude=non_learner")?.body;
    assert_eq!(
        reported,
        "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\nok\n"
    );
    assert_eq!(get("/livez/nothing")?.code, 404);
    assert_eq!(http::request("POST", &url, "/livez")?.code, 405);
    let variables: serde_json::Value = serde_json::from_str(&get("/debug/vars")?.body)?;
    assert_eq!(variables["raft.status"]["raftState"], "StateLeader");
    ensure!(variables["cmdline"].as_array().is_some_and(|words| words.len() > 3), "{variables}");

    let mut api = cluster.nodes[0].api()?;
    let alarm = wire::etcdserverpb::AlarmRequest { action: 1, member_id: 0, alarm: 2 };
    api.maintenance.alarm(alarm).await?;
    let failed = get("/readyz")?;
    assert_eq!(failed.code, 503);
    ensure!(failed.body.contains("[-]data_corruption failed: alarm activated: CORRUPT\n"));
    assert_eq!(get("/livez")?.code, 200);
    assert_eq!(get("/readyz?exclude=data_corruption")?.code, 200);
    let page = get("/metrics")?.body;
    let gauge = "etcd_server_healthcheck{name=\"data_corruption\",type=\"readyz\"} 0";
    ensure!(page.contains(gauge), "{gauge}");
    Ok(())
}
