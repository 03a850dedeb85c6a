//! `etcd-node` accepts the flags of etcd 3.6 and 3.7, and has their response fields and metrics.

use std::{collections::BTreeSet, path::Path, time::Duration};

use anyhow::{Context, Result, ensure};
use base::{Clock, SystemClock};
use disk::RealDisk;
use serde_json::{Value, json};
use tls::authority::{Authority, Purpose, Request};
use wire::etcdserverpb::{
    AlarmRequest, DowngradeRequest, SnapshotRequest, TxnRequest, downgrade_request::DowngradeAction,
};

use crate::harness::{
    child::Process,
    cluster::{Cluster, Node, READY},
    ctl, http,
    manager::Managed,
    oracle::{self, Kind, Version},
    phrases::node::NO_EFFECT,
    ports::Port,
    wait,
};

/// Writes `ca.pem`, and `member.pem` with `member.key` for a server or client on loopback.
pub(super) fn certificates(directory: &Path) -> Result<()> {
    let authority = Authority::create("etcd-ca", SystemClock.wall())?;
    authority.save(&RealDisk, directory)?;
    let request = Request {
        common_name: "member".to_owned(),
        hosts: vec!["127.0.0.1".to_owned()],
        purpose: Purpose::Peer,
        lifetime: Duration::from_secs(3600),
    };
    let issued = authority.issue(&request, SystemClock.wall())?;
    Ok(issued.save(&RealDisk, &directory.join("member.pem"), &directory.join("member.key"))?)
}

fn log_of(node: &Node) -> String {
    node.process.as_ref().map_or_default(Process::log)
}

/// The lines of /metrics that start with `prefix`.
fn samples(url: &str, prefix: &str) -> Result<BTreeSet<String>> {
    let page = http::request("GET", url, "/metrics")?.body;
    Ok(page.lines().filter(|line| line.starts_with(prefix)).map(str::to_owned).collect())
}

/// The command in the static pod of kubeadm 1.34, with other addresses and paths.
const KUBEADM: &str = "--advertise-client-urls=CLIENT --cert-file=DIR/member.pem \
    --client-cert-auth=true --data-dir=DIR/data --feature-gates=InitialCorruptCheck=true \
    --initial-advertise-peer-urls=PEER --initial-cluster=control-plane=PEER \
    --key-file=DIR/member.key --listen-client-urls=CLIENT --listen-metrics-urls=METRICS \
    --listen-peer-urls=PEER --name=control-plane --peer-cert-file=DIR/member.pem \
    --peer-client-cert-auth=true --peer-key-file=DIR/member.key --peer-trusted-ca-file=DIR/ca.pem \
    --snapshot-count=10000 --trusted-ca-file=DIR/ca.pem --watch-progress-notify-interval=5s";

#[test]
fn the_command_of_kubeadm_starts_a_member_that_passes_its_probes() -> Result<()> {
    let mut gates = Vec::new();
    for kind in [Kind::Ours, Kind::Real37] {
        let (directory, ports) = (tempfile::tempdir()?, Port::take_many(3)?);
        certificates(directory.path())?;
        let secure = |at: usize| ports[at].url().replace("http:", "https:");
        let fill = |text: &str| {
            let text = text.replace("CLIENT", &secure(0)).replace("PEER", &secure(1));
            let text = text.replace("METRICS", &ports[2].url());
            text.replace("DIR", &directory.path().display().to_string())
        };
        let arguments: Vec<String> = KUBEADM.split(' ').map(fill).collect();
        let log = directory.path().join("log");
        let process = Process::start(&oracle::server(kind)?, &arguments, &[], &log)?;
        for probe in ["/readyz", "/livez"] {
            wait::until_blocking(READY, probe, || {
                let answer = http::request("GET", &ports[2].url(), probe)?;
                ensure!(answer.code == 200, "{answer:?}");
                anyhow::Ok(())
            })
            .with_context(|| process.log_tail())?;
        }
        let put = "put a 1 --cacert=DIR/ca.pem --cert=DIR/member.pem --key=DIR/member.key";
        let put: Vec<String> = put.split(' ').map(fill).collect();
        ctl::ok(Version::V37, &secure(0), &put.iter().map(String::as_str).collect::<Vec<_>>())?;
        gates.push(samples(&ports[2].url(), "etcd_server_feature_enabled")?);
    }
    ensure!(gates[1].iter().any(|line| line.contains("InitialCorrupt") && line.ends_with(" 1")));
    assert_eq!(gates[0], gates[1]);
    Ok(())
}

#[tokio::test]
async fn new_flags_and_variables_take_effect_or_say_that_they_have_none() -> Result<()> {
    let flags = ["--max-learners=3", "--warning-unary-request-duration=1ns"];
    let environment = [
        ("ETCD_LOG_FORMAT", "console"),
        ("ETCD_FEATURE_GATES", "CompactHashCheck=true,PriorityRequest=true"),
        ("ETCD_WATCH_PROGRESS_NOTIFY_INTERVAL", "100ms"),
    ];
    let mut cluster = Cluster::prepare(&[Kind::Ours, Kind::Real37], &flags)?;
    for node in &mut cluster.nodes {
        node.drop_flag("--initial-cluster");
        node.start_in(&environment.map(|(name, value)| (name.to_owned(), value.to_owned())))?;
    }
    cluster.ready().await?;
    for node in &cluster.nodes {
        let watch = ["watch", "a", "--progress-notify"];
        let watcher = ctl::Running::start(Version::V37, &node.url(), &watch)?;
        watcher.until("progress notify").await?;
        let log = log_of(node);
        let slow = log.lines().find(|line| line.contains("request stats")).context(log.clone())?;
        let columns: Vec<&str> = slow.split('\t').collect();
        assert_eq!((columns.len(), columns[1], columns[3]), (5, "warn", "request stats"), "{slow}");
        ensure!(serde_json::from_str::<Value>(columns[4])?.is_object(), "{slow}");
        let on = samples(&node.url(), "etcd_server_feature_enabled{name=\"CompactHashCheck")?;
        ensure!(on.iter().any(|line| line.ends_with(" 1")), "{on:?}");
    }
    let log = log_of(&cluster.nodes[0]);
    let ignored: Vec<&str> = log.lines().filter(|line| line.contains(NO_EFFECT)).collect();
    let [learners, priority] = ignored.as_slice() else { anyhow::bail!("{log}") };
    ensure!(learners.contains("--max-learners") && priority.contains("PriorityRequest"), "{log}");
    Ok(())
}

#[test]
fn invalid_new_flags_exit_with_the_status_of_etcd_3_6() -> Result<()> {
    for flags in [
        "--feature-gates=Nope=true",
        "--feature-gates=InitialCorruptCheck",
        "--feature-gates=InitialCorruptCheck=false --experimental-initial-corrupt-check",
        "--compaction-batch-limit=1 --experimental-compaction-batch-limit=2",
        "--corrupt-check-time=soon",
        "--max-learners=two",
        "--discovery-token=t",
        "--discovery-token=t --discovery-endpoints=127.0.0.1:1 --initial-cluster=a=http://127.0.0.1:1",
    ] {
        let mut codes = Vec::new();
        for kind in [Kind::Ours, Kind::Real36] {
            let mut cluster = Cluster::prepare(&[kind], &flags.split(' ').collect::<Vec<_>>())?;
            let node = &mut cluster.nodes[0];
            if flags == "--discovery-token=t" {
                node.drop_flag("--initial-cluster");
            }
            node.start()?;
            codes.push(node.process.as_mut().context("a process")?.wait(READY)?.code());
        }
        assert_eq!(codes[0], codes[1], "{flags}");
    }
    Ok(())
}

/// The fields that 3.6 added, as etcdctl 3.7 and the JSON gateway show them.
fn new_fields(node: &Node) -> Result<Value> {
    let printed = |command: &str| {
        let words: Vec<&str> = command.split(' ').chain(["-w", "json"]).collect();
        let all: Value = serde_json::from_str(&ctl::ok(Version::V37, &node.url(), &words)?)?;
        anyhow::Ok(all[0].clone())
    };
    let posted = |path: &str| {
        let body = http::request_with("POST", &node.url(), path, "Accept: */*\r\n\r\n{}")?.body;
        anyhow::Ok(serde_json::from_str::<Value>(&body)?)
    };
    let versions: Value =
        serde_json::from_str(&http::request("GET", &node.url(), "/version")?.body)?;
    let of_status =
        |it: &Value| json!([it["storageVersion"], it["dbSizeQuota"], it["downgradeInfo"]]);
    Ok(json!({
        "status": of_status(&printed("endpoint status")?["Status"]),
        "gateway": of_status(&posted("/v3/maintenance/status")?),
        "now": printed("endpoint hashkv")?["HashKV"]["hash_revision"],
        "past": printed("endpoint hashkv --rev=2")?["HashKV"]["hash_revision"],
        "storage": versions["storage"],
    }))
}

/// Stock 3.6 is in the same cluster, so its storage version is 3.5 too.
#[tokio::test]
async fn response_fields_equal_those_of_etcd_3_6_in_the_same_cluster() -> Result<()> {
    let kinds = [Kind::Ours, Kind::Real36];
    let cluster = Cluster::start_mixed(&kinds, &["--quota-backend-bytes=12345678"]).await?;
    let mut api = cluster.nodes[0].api()?;
    api.put("a", "1").await?;
    api.put("a", "2").await?;
    cluster.ready().await?;
    let ours = new_fields(&cluster.nodes[0])?;
    assert_eq!([&ours["past"], &ours["now"], &ours["status"][1]], [2, 3, 12_345_678]);
    wait::until_blocking(READY, "3.6 has the same fields", || {
        let real = new_fields(&cluster.nodes[1])?;
        ensure!(ours == real, "{ours} {real}");
        anyhow::Ok(())
    })?;
    let mut parts = api.maintenance.snapshot(SnapshotRequest {}).await?.into_inner();
    assert_eq!(ours["storage"], parts.message().await?.context("a part")?.version);
    Ok(())
}

#[tokio::test]
async fn status_shows_an_enabled_downgrade() -> Result<()> {
    let flags = ["--downgrade-check-time=1h"];
    let cluster = Cluster::start(Kind::Ours, 1, &flags).await?;
    let api = cluster.nodes[0].api()?;
    wait::until(READY, "the downgrade is enabled", || {
        let mut api = api.clone();
        let (action, version) = (DowngradeAction::Enable.into(), "3.4".to_owned());
        async move { api.maintenance.downgrade(DowngradeRequest { action, version }).await }
    })
    .await?;
    let status =
        ctl::ok(Version::V37, &cluster.endpoints(), &["endpoint", "status", "-w", "json"])?;
    let status: Value = serde_json::from_str(&status)?;
    let expected = json!({"enabled": true, "targetVersion": "3.4.0"});
    assert_eq!(status[0]["Status"]["downgradeInfo"], expected);
    assert_eq!(status[0]["Status"]["dbSizeQuota"], 2_u64 << 30);
    Ok(())
}

#[tokio::test]
async fn new_metrics_count_the_same_as_etcd_3_7() -> Result<()> {
    let mut counted = Vec::new();
    for kind in [Kind::Ours, Kind::Real37] {
        let cluster = Cluster::start(kind, 1, &[]).await?;
        let (url, mut api) = (cluster.endpoints(), cluster.nodes[0].api()?);
        let watcher = ctl::Running::start(Version::V37, &url, &["watch", "a", "--rev=1"])?;
        api.put("a", "seen").await?;
        watcher.until("seen").await?;
        api.kv.txn(TxnRequest::default()).await?;
        for failing in [&["get", "a", "--rev=99"][..], &["put", "b", "1", "--lease=7"]] {
            ensure!(ctl::run(Version::V37, &url, failing)?.code != 0);
        }
        api.maintenance.alarm(AlarmRequest { action: 1, member_id: 0xab, alarm: 1 }).await?;
        let id = format!("{:x}", api.members().await?[0].id);
        let mut lines = BTreeSet::new();
        for prefix in [
            "etcd_debugging_server_alarms",
            "# HELP etcd_debugging_server_alarms",
            "etcd_network_known_peers",
            "etcd_server_range_duration_seconds_count{success=\"false\"}",
            "etcd_server_request_duration_seconds_count{success=\"true\",type=\"Put\"}",
            "etcd_server_request_duration_seconds_count{success=\"true\",type=\"ReadonlyTxn\"}",
            "etcd_server_request_duration_seconds_count{success=\"true\",type=\"Alarm\"}",
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds_count",
            "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds_count",
            "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds_count",
        ] {
            let found = samples(&url, prefix)?;
            ensure!(found.len() == 1, "{kind:?} {prefix}: {found:?}");
            lines.extend(found.iter().map(|line| line.replace(&id, "ID")));
        }
        counted.push(lines);
    }
    assert_eq!(counted[0], counted[1]);
    Ok(())
}

#[test]
fn the_manager_gives_etcd_node_the_settings_of_later_versions() -> Result<()> {
    let spec = |binary: &Path, flags: &str| {
        format!("[defaults]\nbinary = \"{}\"\n[defaults.flags]\n{flags}\n", binary.display())
    };
    let ours = oracle::server(Kind::Ours)?;
    let flags = "log-format = \"console\"\nfeature-gates = \"AllAlpha=true\"";
    let managed = Managed::new(1, &spec(&ours, flags))?;
    managed.ended(&["apply", "cluster.toml"], 0)?;
    let gate = samples(&managed.urls()[0], "etcd_server_feature_enabled{name=\"CompactHashCheck")?;
    ensure!(gate.iter().any(|line| line.ends_with(" 1")), "{gate:?}");
    // The running node reports 3.5, and must not be mistaken for stock etcd.
    managed.ended(&["plan", "cluster.toml"], 0)?;

    managed.write_spec(&spec(&ours, "max-learners = 2"))?;
    managed.ended(&["apply", "cluster.toml"], 5)?;
    Ok(())
}
