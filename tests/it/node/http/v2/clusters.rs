//! API v2 in clusters that mix `etcd-node` and stock etcd: equal stores, expiry, statistics,
//! restarts and snapshots.

use anyhow::{Context, Result, ensure};
use rand::RngExt;
use serde_json::Value;

use super::{NAMES, Wait, call, get, normalize, random_request, send, start};
use crate::harness::{
    cluster::{Cluster, Node, READY},
    oracle::Kind,
    soak, wait,
};

/// Sends random requests to random running members.
fn write_randomly(cluster: &Cluster, count: usize) -> Result<()> {
    let nodes: Vec<&Node> = cluster.nodes.iter().filter(|node| node.process.is_some()).collect();
    let ((_, mut random), mut index) = (soak::random(), 0);
    for _ in 0..count {
        let node = nodes[random.random_range(0..nodes.len())];
        index = send(node, &random_request(&mut random, index))?.header("x-etcd-index").parse()?;
    }
    Ok(())
}

/// The index, every directory that [`write_randomly`] can create, and the recent history.
fn contents(node: &Node) -> Result<Vec<Value>> {
    let index: u64 = send(node, "GET ?quorum=true")?.header("x-etcd-index").parse()?;
    let mut paths = vec!["?recursive=true".to_owned()];
    for top in NAMES {
        paths.push(format!("{top}?recursive=true"));
        paths.extend(NAMES.map(|name| format!("{top}/{name}?recursive=true")));
        paths.extend(NAMES.map(|name| format!("{top}/{name}/_h?recursive=true")));
    }
    paths.extend((index - 20..index).map(|at| format!("?wait=true&recursive=true&waitIndex={at}")));
    let mut values = vec![index.into()];
    for path in paths {
        let mut value = serde_json::from_str(&send(node, &format!("GET {path}"))?.body)?;
        normalize(&mut value, true);
        values.push(value);
    }
    Ok(values)
}

fn ensure_agreement(cluster: &Cluster) -> Result<()> {
    // A restarted member publishes its attributes, so the last event may not be a client's.
    wait::until_blocking(READY, "a write succeeds", || call(&cluster.nodes[0], "PUT z value=1"))?;
    let expected = contents(&cluster.nodes[0])?;
    for node in &cluster.nodes[1..] {
        for (found, expected) in contents(node)?.iter().zip(&expected) {
            ensure!(found == expected, "{}: {found}\nm0: {expected}", node.name);
        }
    }
    Ok(())
}

async fn make_leader(cluster: &Cluster, at: usize) -> Result<()> {
    let mut members = cluster.nodes[at].api()?.members().await?;
    members.retain(|member| member.name == cluster.nodes[at].name);
    let line =
        format!(r#"POST /v3/maintenance/transfer-leadership {{"targetID":"{}"}}"#, members[0].id);
    wait::until(READY, "the member leads", || async {
        let leader = cluster.leader().await?;
        if leader != at {
            send(&cluster.nodes[leader], &line)?;
        }
        ensure!(leader == at, "m{leader} leads");
        Ok(())
    })
    .await
}

/// Replaces every scalar by its type.
fn shape(value: &Value) -> Value {
    match value {
        Value::Object(fields) => {
            let steady = fields.iter().filter(|(name, _)| !name.ends_with("Rate"));
            steady.map(|(name, field)| (name.clone(), shape(field))).collect()
        }
        other => other.is_number().into(),
    }
}

/// Checks the statistics while member `at` leads, and returns their shapes.
fn statistics(cluster: &Cluster, at: usize) -> Result<[Value; 3]> {
    let (leader, follower) = (&cluster.nodes[at], &cluster.nodes[2]);
    let (own, other) = (get(leader, "/v2/stats/self")?, get(follower, "/v2/stats/self")?);
    ensure!(own["state"] == "StateLeader" && own["name"] == *leader.name, "{own}");
    ensure!(own["sendAppendRequestCnt"].as_u64() > Some(0), "{own}");
    ensure!(other["state"] == "StateFollower", "{other}");
    ensure!(other["leaderInfo"]["leader"] == own["id"], "{other}");
    ensure!(other["recvAppendRequestCnt"].as_u64() > Some(0), "{other}");
    let refused = send(follower, "GET /v2/stats/leader")?;
    ensure!((refused.code, &*refused.body) == (403, r#"{"message":"not current leader"}"#));
    let stats = get(leader, "/v2/stats/leader")?;
    let measured = &stats["followers"][other["id"].as_str().context("no ID")?];
    ensure!(stats["leader"] == own["id"] && measured["counts"]["success"].as_u64() > Some(0));
    ensure!(measured["latency"]["maximum"].as_f64() > Some(0.0), "{stats}");
    Ok([shape(&own), shape(measured), shape(&get(leader, "/v2/stats/store")?)])
}

async fn members_agree(stock: Kind) -> Result<()> {
    let cluster = start(&[Kind::Ours, stock, Kind::Ours], &[]).await?;
    let mut shapes = Vec::new();
    for leader in 0..2 {
        make_leader(&cluster, leader).await?;
        write_randomly(&cluster, soak::rounds(100, 1000))?;
        // Only 3.4 can change a directory's TTL.
        call(&cluster.nodes[0], &format!("PUT dir{leader} dir=true"))?;
        let updated = send(&cluster.nodes[0], &format!("PUT dir{leader} prevExist=true&ttl=1000"))?;
        assert_eq!(updated.code, if stock == Kind::Real34 { 200 } else { 500 });
        let set = call(&cluster.nodes[1], "PUT short value=1&ttl=1")?;
        let next = set["node"]["modifiedIndex"].as_u64().context("no index")? + 1;
        for node in &cluster.nodes {
            let event = Wait::open(node, "short", &format!("waitIndex={next}"))?.event()?;
            assert_eq!(event.context("no event")?["action"], "expire");
        }
        ensure_agreement(&cluster)?;
        shapes.push(statistics(&cluster, leader)?);
    }
    assert_eq!(shapes[0], shapes[1]);
    let machines = |at: usize| send(&cluster.nodes[at], "GET /v2/machines").map(|it| it.body);
    assert_eq!(machines(0)?, machines(1)?);
    Ok(())
}

#[tokio::test]
async fn members_agree_with_etcd_3_5() -> Result<()> {
    members_agree(Kind::Real35).await
}

#[tokio::test]
async fn members_agree_with_etcd_3_4() -> Result<()> {
    members_agree(Kind::Real34).await
}

/// The last member misses writes. The others restart, after which their logs begin at a snapshot.
async fn catches_up(leaders: Kind, follower: Kind) -> Result<()> {
    let mut cluster = start(&[leaders, leaders, follower], &["--snapshot-count=20"]).await?;
    call(&cluster.nodes[2], "PUT gone value=1")?;
    make_leader(&cluster, 0).await?;
    cluster.nodes[2].stop()?;
    call(&cluster.nodes[0], "DELETE gone")?;
    write_randomly(&cluster, 150)?;
    call(&cluster.nodes[0], "PUT _late value=1&ttl=1000")?;
    write_randomly(&cluster, 50)?;
    cluster.nodes[..2].iter_mut().for_each(Node::kill);
    cluster.nodes.iter_mut().try_for_each(Node::start)?;
    cluster.ready().await?;
    ensure!(cluster.nodes[2].snapshots_received()? > 0, "it caught up without a snapshot");
    ensure_agreement(&cluster)?;
    cluster.nodes[2].kill();
    cluster.nodes[2].start()?;
    cluster.ready().await?;
    ensure_agreement(&cluster)?;
    assert_eq!(get(&cluster.nodes[2], "_late")?["node"]["value"], "1");
    assert_eq!(send(&cluster.nodes[2], "GET gone")?.code, 404);
    Ok(())
}

#[tokio::test]
async fn keys_reach_stock_etcd_in_our_snapshot() -> Result<()> {
    catches_up(Kind::Ours, Kind::Real35).await
}

#[tokio::test]
async fn keys_reach_us_in_a_stock_snapshot() -> Result<()> {
    catches_up(Kind::Real35, Kind::Ours).await
}

#[tokio::test]
async fn soak_snapshots_carry_keys_to_and_from_3_4() -> Result<()> {
    catches_up(Kind::Ours, Kind::Real34).await?;
    catches_up(Kind::Real34, Kind::Ours).await
}
