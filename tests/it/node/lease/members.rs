//! Leases in clusters. Any member serves lease calls under either kind of leader. Expiry deletes
//! the attached keys, renewal keeps them, and a leader change shortens no lease.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use nix::sys::signal::Signal;

use super::{grant, put, renew, time_to_live};
use crate::harness::{
    cluster::{Cluster, READY},
    oracle::Kind,
    safety::ensure_safety,
    wait,
};

/// Checks that every member can renew a lease, and report its TTL and key.
async fn all_members_answer(cluster: &Cluster, id: i64) -> Result<()> {
    for node in &cluster.nodes {
        let api = node.api()?;
        let what = || format!("{:?} {}", node.kind, node.name);
        let renewed = wait::until(READY, "the lease is renewed", || renew(&api, id)).await;
        ensure!(renewed.with_context(what)? == 300, "{}", what());
        let known = time_to_live(&api, id).await.with_context(what)?;
        ensure!((298..=301).contains(&known.ttl) && known.granted_ttl == 300, "{known:?}");
        ensure!(known.keys == ["kept".as_bytes()], "{known:?}");
        ensure!(renew(&api, 4711).await.with_context(what)? == 0, "there is no such lease");
        ensure!(time_to_live(&api, 4711).await.with_context(what)?.ttl == -1);
    }
    Ok(())
}

async fn is_gone(cluster: &Cluster, key: &str, id: i64) -> Result<()> {
    for node in &cluster.nodes {
        let api = node.api()?;
        wait::until(READY, "the lease has expired", async || {
            let known = time_to_live(&api, id).await?;
            ensure!(known.ttl == -1, "{known:?}");
            Ok(())
        })
        .await?;
        let left = api.clone().get(key).await?.count;
        ensure!(left == 0, "{key} outlived its lease");
    }
    Ok(())
}

async fn every_member_leads_once(kinds: &[Kind]) -> Result<()> {
    let cluster = Cluster::start_mixed(kinds, &[]).await?;
    let api = cluster.nodes[0].api()?;
    grant(&api, 1, 300).await?;
    put(&api, "kept", 1).await?;
    for index in 0..kinds.len() {
        wait::until(READY, "the member is the leader", || cluster.lead(index)).await?;
        all_members_answer(&cluster, 1).await?;
        let (id, key) = (100 + i64::try_from(index)?, format!("short{index}"));
        grant(&cluster.nodes[(index + 1) % kinds.len()].api()?, id, 2).await?;
        put(&api, &key, id).await?;
        is_gone(&cluster, &key, id).await?;
    }
    let mut hashes = Vec::new();
    let mut api = cluster.nodes[0].api()?;
    let revision = api.get("kept").await?.header.map_or(0, |header| header.revision);
    for node in &cluster.nodes {
        node.api()?.get("kept").await?;
        hashes.push(node.api()?.hash_kv(revision).await?);
    }
    ensure!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_work_under_any_leader_in_a_cluster_with_3_5() -> Result<()> {
    every_member_leads_once(&[Kind::Ours, Kind::Real35, Kind::Ours]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_leases_work_under_any_leader_in_a_cluster_with_3_4() -> Result<()> {
    every_member_leads_once(&[Kind::Ours, Kind::Real34, Kind::Ours]).await
}

/// After the leader is killed, one lease is renewed through another member and the other is not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[expect(clippy::disallowed_methods, reason = "system tests use real time")]
async fn leases_survive_a_killed_leader_and_still_expire() -> Result<()> {
    let mut cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    let leader = cluster.leader().await?;
    let survivor = (leader + 1) % 3;
    let api = cluster.nodes[survivor].api()?;
    for (id, key) in [(1, "renewed"), (2, "left")] {
        grant(&api, id, 5).await?;
        put(&api, key, id).await?;
    }
    cluster.nodes[leader].kill();
    let killed = Instant::now();
    wait::until(READY, "the other lease has expired", async || {
        let ttl = renew(&api, 1).await?;
        ensure!(ttl == 5, "the renewed lease is lost");
        let left = api.clone().get("left").await?.count;
        ensure!(left == 0, "it is still there");
        Ok(())
    })
    .await?;
    // The new leader reset the lease to its full TTL.
    ensure!(killed.elapsed() >= Duration::from_secs(5), "{:?}", killed.elapsed());
    ensure_safety!(
        api.clone().get("renewed").await?.count == 1,
        "a written key is missing or has another value"
    );
    cluster.nodes[leader].start()?;
    cluster.ready().await?;
    let back = cluster.nodes[leader].api()?;
    ensure!(renew(&back, 1).await? == 5);
    ensure!(time_to_live(&back, 2).await?.ttl == -1);
    Ok(())
}

/// A resumed leader still believes that it leads, and that the lease has expired.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn resumed_leader_does_not_expire_a_renewed_lease() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 3, &[]).await?;
    let leader = cluster.leader().await?;
    let api = cluster.nodes[(leader + 1) % 3].api()?;
    grant(&api, 1, 3).await?;
    put(&api, "k", 1).await?;
    grant(&api, 2, 3).await?;
    put(&api, "other", 2).await?;
    let process = cluster.nodes[leader].process.as_ref().context("a process")?;
    process.signal(Signal::SIGSTOP)?;
    wait::until(READY, "the other lease has expired", async || {
        renew(&api, 1).await?;
        ensure!(api.clone().get("other").await?.count == 0, "it is still there");
        Ok(())
    })
    .await?;
    ensure!(renew(&api, 1).await? == 3);
    process.signal(Signal::SIGCONT)?;
    let thawed = cluster.nodes[leader].api()?;
    wait::until(READY, "the thawed member follows", async || {
        ensure!(renew(&api, 1).await? == 3, "it is gone");
        ensure!(renew(&thawed, 1).await? == 3, "the lease is missing on the thawed member");
        ensure!(cluster.leader().await? != leader, "the old leader has not stepped down");
        Ok(())
    })
    .await?;
    ensure_safety!(
        api.clone().get("k").await?.count == 1,
        "a written key is missing or has another value"
    );
    Ok(())
}

/// A snapshot replaces a follower's backend. That member then becomes the leader and expires the
/// lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leases_come_with_a_leaders_snapshot_and_after_a_restart() -> Result<()> {
    let flags = ["--snapshot-count=100", "--experimental-snapshot-catchup-entries=10"];
    let mut cluster = Cluster::start(Kind::Ours, 3, &flags).await?;
    let lagging = (cluster.leader().await? + 1) % 3;
    let writer = cluster.nodes[(lagging + 1) % 3].api()?;
    cluster.nodes[lagging].stop()?;
    grant(&writer, 1, 300).await?;
    put(&writer, "kept", 1).await?;
    grant(&writer, 2, 60).await?;
    put(&writer, "short", 2).await?;
    for number in 0..600_u32 {
        writer.clone().put("fill", &number.to_string()).await?;
    }
    cluster.nodes[lagging].start()?;
    cluster.ready().await?;
    let received = cluster.nodes[lagging].snapshots_received()?;
    ensure!(received > 0, "the follower caught up without a snapshot");
    wait::until(READY, "the member is the leader", || cluster.lead(lagging)).await?;
    all_members_answer(&cluster, 1).await?;
    for node in &mut cluster.nodes {
        node.stop()?;
    }
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    all_members_answer(&cluster, 1).await?;
    let revoke = wire::etcdserverpb::LeaseRevokeRequest { id: 2 };
    cluster.nodes[lagging].api()?.lease.lease_revoke(revoke).await?;
    is_gone(&cluster, "short", 2).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_lists_many_keys_and_renewals_are_timely_during_a_mass_expiry() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 2, &[]).await?;
    let leader = cluster.leader().await?;
    let mut api = cluster.nodes[1 - leader].api()?;
    api.lease = api.lease.max_decoding_message_size(usize::MAX);
    grant(&api, 1, 600).await?;
    for letter in ["a", "b", "c", "d", "e"] {
        put(&api, &letter.repeat(1 << 20), 1).await?;
    }
    assert_eq!(time_to_live(&api, 1).await?.keys.len(), 5, "the keys exceed 4 MiB");
    super::mass_expiry::check_renewals(&cluster.nodes[leader].api()?, &api).await
}
