//! `--etcd-version` in unmanaged clusters: upgrades, downgrades, joins and old logs.

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use wire::etcdserverpb::{
    DowngradeRequest, MemberAddRequest, MemberUpdateRequest, StatusRequest,
    downgrade_request::DowngradeAction,
};

use crate::{
    crash::same_hash_everywhere,
    harness::{
        cluster::{Cluster, Node, READY},
        ctl,
        grow::MemberKind,
        hosts::copy_dir,
        http,
        oracle::{Kind, Version},
        ports::Port,
        release,
        safety::ensure_safety_eq,
        wait,
    },
};

const FLAG: &str = "--etcd-version";
const QUICK_CHECK: &str = "--experimental-downgrade-check-time=200ms";

/// The server, cluster and storage versions from `/version`, separated by spaces.
fn versions(node: &Node) -> Result<String> {
    let body: Value = serde_json::from_str(&http::request("GET", &node.url(), "/version")?.body)?;
    let fields = ["etcdserver", "etcdcluster", "storage"];
    Ok(fields.map(|field| body[field].as_str().unwrap_or("-")).join(" "))
}

fn await_versions(nodes: &[Node], expected: &str) -> Result<()> {
    for node in nodes {
        wait::until_blocking(READY, &format!("{} reports {expected}", node.name), || {
            let reported = versions(node)?;
            ensure!(reported == expected, "{reported}");
            Ok(())
        })?;
    }
    Ok(())
}

/// Restarts one member with this setting, where empty means none, and writes through it.
async fn restart(cluster: &mut Cluster, index: usize, version: &str) -> Result<()> {
    let node = &mut cluster.nodes[index];
    node.stop()?;
    node.set_flag(FLAG, version);
    node.start()?;
    cluster.ready().await?;
    write_through(cluster, index).await
}

async fn write_through(cluster: &Cluster, index: usize) -> Result<()> {
    let api = cluster.nodes[index].api()?;
    wait::until(READY, "a write succeeds", || {
        let mut api = api.clone();
        async move { api.put(&format!("through/{index}"), "1").await }
    })
    .await?;
    same_hash_everywhere(cluster).await
}

/// Starts a member that must exit with status 1. Returns its log.
fn refused_start(node: &mut Node) -> Result<String> {
    node.start()?;
    let mut process = node.process.take().context("it was started")?;
    let ended = process.wait(READY)?;
    ensure!(ended.code() == Some(1), "{ended}: {}", process.log_tail());
    Ok(process.log())
}

/// Returns the cluster version in the response, or the error's code and text.
async fn downgrade(node: &Node, action: DowngradeAction, version: &str) -> Result<String> {
    let request = DowngradeRequest { action: action.into(), version: version.to_owned() };
    Ok(match node.api()?.maintenance.downgrade(request).await {
        Ok(response) => response.into_inner().version,
        Err(status) => format!("{:?}: {}", status.code(), status.message()),
    })
}

async fn is_downgrading(node: &Node) -> Result<bool> {
    let status = node.api()?.maintenance.status(StatusRequest {}).await?.into_inner();
    Ok(status.downgrade_info.context("downgradeInfo")?.enabled)
}

async fn await_end_of_downgrade(node: &Node) -> Result<()> {
    wait::until(READY, "the leader ends the downgrade", async || {
        ensure!(!is_downgrading(node).await?, "it is still enabled");
        Ok(())
    })
    .await
}

#[tokio::test]
async fn a_cluster_is_upgraded_to_3_7_and_downgraded_to_3_5_one_member_at_a_time() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &["--etcd-version=3.5", QUICK_CHECK]).await?;
    await_versions(&cluster.nodes, "3.5.37 3.5.0 3.5.0")?;
    cluster.nodes[0].api()?.put("first", "kept").await?;
    let steps = [("3.5", "3.5.37", "3.6", "3.6.18"), ("3.6", "3.6.18", "3.7", "3.7.5")];
    for (lower, _, higher, higher_full) in steps {
        for index in 0..3 {
            let reported = versions(&cluster.nodes[0])?;
            ensure!(reported.ends_with(&format!("{lower}.0 {lower}.0")), "{reported}");
            restart(&mut cluster, index, higher).await?;
        }
        await_versions(&cluster.nodes, &format!("{higher_full} {higher}.0 {higher}.0"))?;
    }
    let metrics = http::request("GET", &cluster.nodes[0].url(), "/metrics")?.body;
    ensure!(metrics.contains("etcd_server_version{server_version=\"3.7.5\"} 1"), "{metrics}");

    cluster.nodes[0].stop()?;
    cluster.nodes[0].set_flag(FLAG, "3.6");
    let log = refused_start(&mut cluster.nodes[0])?;
    ensure!(log.contains("invalid downgrade") && log.contains("--etcd-version=3.7"), "{log}");
    restart(&mut cluster, 0, "3.7").await?;

    for (lower, lower_full, higher, higher_full) in steps.into_iter().rev() {
        assert_eq!(downgrade(&cluster.nodes[1], DowngradeAction::Enable, lower).await?, higher);
        await_versions(&cluster.nodes, &format!("{higher_full} {lower}.0 {lower}.0"))?;
        // Members without the setting take the lowered cluster version when they restart.
        for (index, setting) in [lower, "", lower].into_iter().enumerate() {
            ensure!(is_downgrading(&cluster.nodes[0]).await?, "it ended before member {index}");
            restart(&mut cluster, index, setting).await?;
        }
        await_end_of_downgrade(&cluster.nodes[0]).await?;
        await_versions(&cluster.nodes, &format!("{lower_full} {lower}.0 {lower}.0"))?;
    }
    let first = cluster.nodes[2].api()?.get("first").await?;
    ensure_safety_eq!(first.kvs[0].value, "kept");
    Ok(())
}

#[tokio::test]
async fn members_without_the_setting_follow_the_cluster_and_its_learner_limit() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &["--max-learners=2"])?;
    restart(&mut cluster, 0, "3.5").await?;
    let first = cluster.reserve(Kind::Ours)?;
    cluster.nodes[first].set_flag(FLAG, "3.7");
    cluster.join(0, first, MemberKind::Learner).await?;
    await_versions(&cluster.nodes[first..], "3.7.5 3.5.0 3.5.0")?;
    refuses_a_learner(&cluster.nodes[0]).await?;

    cluster.nodes[0].stop()?;
    cluster.nodes[0].set_flag(FLAG, "3.7");
    cluster.nodes[0].start()?;
    await_versions(&cluster.nodes, "3.7.5 3.7.0 3.7.0")?;
    cluster.nodes[0].kill();
    cluster.nodes[0].set_flag(FLAG, "");
    cluster.nodes[0].start()?;
    await_versions(&cluster.nodes, "3.7.5 3.7.0 3.7.0")?;

    let second = cluster.reserve(Kind::Ours)?;
    cluster.announce(0, second, MemberKind::Learner).await?;
    refuses_a_learner(&cluster.nodes[0]).await?;
    let node = &mut cluster.nodes[second];
    node.set_flag(FLAG, "3.6");
    let log = refused_start(node)?;
    ensure!(log.contains("incompatible with current running cluster"), "{log}");
    node.set_flag(FLAG, "");
    node.set_flag("--max-learners", "1");
    let log = refused_start(node)?;
    ensure!(log.contains("--max-learners=2"), "{log}");
    node.set_flag("--max-learners", "2");
    node.start()?;
    await_versions(&cluster.nodes, "3.7.5 3.7.0 3.7.0")
}

async fn refuses_a_learner(node: &Node) -> Result<()> {
    let port = Port::take()?;
    let request = MemberAddRequest { peer_ur_ls: vec![port.url()], is_learner: true };
    let refusal = node.api()?.cluster.member_add(request).await.err().context("it was added")?;
    ensure!(refusal.message().contains("too many learner"), "{refusal}");
    Ok(())
}

#[tokio::test]
async fn downgrade_requests_are_answered_like_stock_etcd() -> Result<()> {
    use DowngradeAction::{Cancel, Enable, Validate};
    for (real, version, lower) in [(Kind::Real36, "3.6", "3.5"), (Kind::Real37, "3.7", "3.6")] {
        let mut answers = Vec::new();
        for (kind, flags) in [(real, vec![]), (Kind::Ours, vec![format!("{FLAG}={version}")])] {
            let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
            let cluster = Cluster::start(kind, 1, &flags).await?;
            let node = &cluster.nodes[0];
            let settled = |version: &str| {
                let server = versions(node)?.split(' ').next().unwrap_or_default().to_owned();
                await_versions(&cluster.nodes, &format!("{server} {version}.0 {version}.0"))
            };
            settled(version)?;
            let mut seen = Vec::new();
            for (action, target) in [
                (Validate, "x"),
                (Validate, "3.4"),
                (Validate, lower),
                (Cancel, ""),
                (Enable, lower),
            ] {
                seen.push(downgrade(node, action, target).await?);
            }
            settled(lower)?;
            for (action, target) in [(Validate, lower), (Cancel, "")] {
                seen.push(downgrade(node, action, target).await?);
            }
            settled(version)?;
            answers.push(seen);
        }
        assert_eq!(answers[1], answers[0], "{version}");
    }
    Ok(())
}

#[tokio::test]
async fn a_promotion_reaches_a_stock_leader_with_the_token_of_the_caller() -> Result<()> {
    let mut cluster = Cluster::start_mixed(&[Kind::Real36, Kind::Ours], &[]).await?;
    cluster.lead(0).await?;
    let learner = cluster.reserve(Kind::Ours)?;
    cluster.join(0, learner, MemberKind::Learner).await?;
    let id = format!("{:x}", cluster.id_of(0, learner).await?);
    let run = |arguments: &[&str]| ctl::ok(Version::V36, &cluster.nodes[1].url(), arguments);
    run(&["user", "add", "root:secret"])?;
    run(&["auth", "enable"])?;
    let promote = ["--user=root:secret", "member", "promote", &id];
    wait::until_blocking(READY, "the learner is promoted", || run(&promote)).map(drop)
}

/// Early builds wrote v2 entries, on which stock 3.7 panics.
#[tokio::test]
async fn stock_3_7_joins_a_cluster_that_an_early_build_created() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &[QUICK_CHECK])?;
    copy_dir(&release::golden("e3bad29", "v2-entries"), &cluster.nodes[0].data_dir())?;
    restart(&mut cluster, 0, "3.6").await?;
    await_versions(&cluster.nodes, "3.6.18 3.6.0 3.6.0")?;
    let (node, mut api) = (&cluster.nodes[0], cluster.nodes[0].api()?);
    let id = api.members().await?.first().context("the member")?.id;
    api.cluster
        .member_update(MemberUpdateRequest { id, peer_ur_ls: vec![node.peer_url()] })
        .await?;
    let stock = cluster.reserve(Kind::Real37)?;
    cluster.nodes[stock].drop_flag("--experimental-downgrade-check-time");
    cluster.join(0, stock, MemberKind::Learner).await?;
    cluster.promote(0, stock).await?;
    write_through(&cluster, stock).await?;
    ensure!(cluster.nodes[stock].snapshots_received()? > 0, "it replayed the log");
    ensure_safety_eq!(cluster.nodes[stock].api()?.get("key").await?.count, 1);
    Ok(())
}
