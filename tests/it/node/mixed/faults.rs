//! Kills, partitions and membership changes in a mixed cluster under traffic, in a seeded order.
//! Each implementation is leader, follower and learner, and catches up by log and by snapshot.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::Signal;
use rand::{RngExt, rngs::StdRng, seq::SliceRandom};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};
use wire::etcdserverpb::{
    DeleteRangeRequest, LeaseRevokeRequest, PutRequest, RangeRequest, StatusRequest,
    WatchCreateRequest, WatchRequest, watch_request::RequestUnion,
};

use super::{
    auth,
    rig::{
        self, Rig,
        Side::{self, Ours, Stock},
    },
    snapshots,
};
use crate::harness::{
    cluster::{Node, READY},
    grow::MemberKind,
    note,
    oracle::Kind,
    soak, wait,
};

/// One disturbance, and the implementation that it affects.
#[derive(Debug, Clone, Copy)]
enum Episode {
    /// A follower crashes, and catches up from the log of the other implementation.
    ByLog(Side),
    /// Likewise, from a snapshot.
    BySnapshot(Side),
    /// A learner joins a leader of the other implementation, crashes, is promoted, leads and leaves.
    Learner(Side),
    KillLeader(Side),
    IsolateLeader(Side),
    /// A member crashes while authentication is enabled.
    Auth(Side),
    KillAll,
    /// An etcd-node leader freezes while it revokes expired leases, and its successor renews them.
    FreezeDuringExpiry,
}

/// A running test.
#[derive(Debug)]
struct Run {
    rig: Rig,
    stock: Kind,
    random: StdRng,
}

impl Run {
    async fn play(&mut self, episodes: &mut [Episode]) -> Result<()> {
        episodes.shuffle(&mut self.random);
        for episode in episodes {
            note(&format!("{episode:?}"));
            self.disturb(*episode).await.with_context(|| format!("{episode:?}"))?;
            self.rig.agree().await.with_context(|| format!("after {episode:?}"))?;
        }
        Ok(())
    }

    async fn disturb(&mut self, episode: Episode) -> Result<()> {
        match episode {
            Episode::ByLog(side) => {
                let (follower, leader) = (self.pick(side), self.pick(side.other()));
                self.by_log(follower, leader).await
            }
            Episode::BySnapshot(side) => {
                let (follower, leader) = (self.pick(side), self.pick(side.other()));
                self.by_snapshot(follower, leader).await
            }
            Episode::Learner(side) => self.learner(side).await,
            Episode::KillLeader(side) => {
                let leader = self.pick(side);
                self.rig.lead(leader).await?;
                self.rig.cluster.nodes[leader].kill();
                self.rig.await_writes(30)?;
                self.rig.cluster.nodes[leader].start()
            }
            Episode::IsolateLeader(side) => self.isolate_leader(side).await,
            Episode::Auth(side) => {
                let victim = self.pick(side);
                auth::exercise(&mut self.rig.cluster.nodes[..3], victim).await
            }
            Episode::FreezeDuringExpiry => self.freeze_during_expiry().await,
            Episode::KillAll => {
                let members = &mut self.rig.cluster.nodes[..3];
                members.iter_mut().for_each(Node::kill);
                members.iter_mut().try_for_each(Node::start)
            }
        }
    }

    /// A random member of one implementation.
    fn pick(&mut self, side: Side) -> usize {
        let nodes = &self.rig.cluster.nodes;
        let fitting: Vec<usize> = (0..3).filter(|at| Side::of(&nodes[*at]) == side).collect();
        fitting[self.random.random_range(0..fitting.len())]
    }

    /// Writes until the leader has discarded the entries that it holds now.
    async fn outrun_log(&self, leader: usize) -> Result<()> {
        let leader = &self.rig.cluster.nodes[leader];
        let write = || snapshots::write(leader, "filler", rig::LOG_LENGTH_MAX);
        wait::until(READY, "the log has moved on", write).await
    }

    /// Waits until a voter or learner has the keys that the leader has now, at the same revision.
    async fn await_keys(&self, member: usize, leader: usize) -> Result<()> {
        let nodes = &self.rig.cluster.nodes;
        wait::until(READY, "the member has the leader's keys", async || {
            // This range covers the keys of the churn, and the register.
            let (key, range_end) = ("k".into(), "s".into());
            let range = RangeRequest { key, range_end, serializable: true, ..Default::default() };
            let expected = nodes[leader].api()?.kv.range(range.clone()).await?.into_inner();
            let revision = expected.header.context("no header")?.revision;
            let range = RangeRequest { revision, ..range };
            let found = nodes[member].api()?.kv.range(range).await?.into_inner();
            ensure!(found.kvs == expected.kvs, "{found:?}, expected {expected:?}");
            anyhow::Ok(())
        })
        .await
    }

    async fn await_snapshot(&self, member: usize, leader: usize) -> Result<()> {
        self.await_keys(member, leader).await?;
        wait::until_blocking(READY, "a snapshot was received", || {
            ensure!(self.rig.cluster.nodes[member].snapshots_received()? > 0, "none");
            anyhow::Ok(())
        })
    }

    async fn by_log(&mut self, member: usize, leader: usize) -> Result<()> {
        // On a busy machine, a restart can take so long that the member needs a snapshot.
        for _ in 0..3 {
            self.rig.lead(leader).await?;
            self.rig.cluster.nodes[member].kill();
            self.rig.await_writes(self.random.random_range(5..40))?;
            self.rig.cluster.nodes[member].start()?;
            self.await_keys(member, leader).await?;
            if self.rig.cluster.nodes[member].snapshots_received()? == 0 {
                return Ok(());
            }
        }
        bail!("the member needed a snapshot after each short absence")
    }

    async fn by_snapshot(&mut self, member: usize, leader: usize) -> Result<()> {
        // A stock leader keeps its whole log for 30 s after it has sent a snapshot.
        let deadline = Instant::now() + READY;
        loop {
            let is_last_try = Instant::now() > deadline;
            self.rig.lead(leader).await?;
            self.rig.cluster.nodes[member].kill();
            self.outrun_log(leader).await?;
            self.rig.cluster.nodes[member].start()?;
            self.await_keys(member, leader).await?;
            if self.rig.cluster.nodes[member].snapshots_received()? > 0 {
                return Ok(());
            }
            ensure!(!is_last_try, "the member caught up without a snapshot");
        }
    }

    async fn learner(&mut self, side: Side) -> Result<()> {
        let leader = self.pick(side.other());
        self.rig.lead(leader).await?;
        self.outrun_log(leader).await?;
        let learner = self.rig.cluster.reserve(self.stock)?;
        let node = &mut self.rig.cluster.nodes[learner];
        rig::install(node, side, self.stock);
        // A joining etcd-node needs no setting: it follows the cluster's version.
        node.drop_flag("--etcd-version");
        self.rig.cluster.join(self.random.random_range(0..3), learner, MemberKind::Learner).await?;
        self.await_snapshot(learner, leader).await?;
        rig::await_version(&self.rig.cluster.nodes[learner], self.stock)?;
        self.by_log(learner, leader).await?;
        self.rig.cluster.promote(self.random.random_range(0..3), learner).await?;
        self.rig.lead(learner).await?;
        self.rig.agree().await?;
        self.rig.lead(leader).await?;
        self.rig.cluster.leave(self.random.random_range(0..3), learner).await
    }

    async fn freeze_during_expiry(&mut self) -> Result<()> {
        let leader = self.pick(Ours);
        let (rig, other) = (&self.rig, (leader + 1) % 3);
        let (nodes, recorder) = (&rig.cluster.nodes, &rig.leases.recorder);
        let (mut frozen, mut api, mut grants) =
            (nodes[leader].api()?, nodes[other].api()?, JoinSet::new());
        rig.lead(other).await?;
        // More than the leader revokes at once, so that some are always left.
        for _ in 0..800 {
            let (recorder, mut api) = (recorder.clone(), api.clone());
            grants.spawn(async move { recorder.grant(&mut api, 15).await });
        }
        let mut ids = grants.join_all().await.into_iter().collect::<Result<Vec<_>>>()?;
        ids.sort_unstable();
        let put = PutRequest { key: "expiring".into(), lease: ids[0], ..Default::default() };
        api.kv.put(put).await?;
        // The new leader gives all leases one deadline, and revokes them in the order of their IDs.
        rig.lead(leader).await?;
        let create = WatchCreateRequest { key: "expiring".into(), ..Default::default() };
        let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        let mut responses = frozen.watch.watch(tokio_stream::once(request)).await?.into_inner();
        while timeout(READY, responses.message())
            .await??
            .context("the watch ended")?
            .events
            .is_empty()
        {}
        let process = nodes[leader].process.as_ref().context("a process")?;
        process.signal(Signal::SIGSTOP)?;
        wait::until(READY, "a new leader", async || api.clone().get("health").await).await?;
        let mut renewed = 0;
        for id in ids.iter().step_by(5) {
            renewed += usize::from(recorder.renew(&mut api, *id).await?);
        }
        process.signal(Signal::SIGCONT)?;
        ensure!(renewed > 0, "the leader was frozen too late");
        wait::until(READY, "the leases have expired", async || {
            let listed = recorder.list(&mut api.clone()).await?;
            ensure!(!ids.iter().any(|id| listed.contains(id)), "{} leases exist", listed.len());
            Ok(())
        })
        .await
    }

    async fn isolate_leader(&mut self, side: Side) -> Result<()> {
        let leader = self.pick(side);
        self.rig.lead(leader).await?;
        let node = &self.rig.cluster.nodes[leader];
        self.rig.proxies.isolate(node);
        wait::until(READY, "the isolated leader steps down", async || {
            let status = node.api()?.maintenance.status(StatusRequest {}).await?.into_inner();
            ensure!(status.leader == 0, "{status:?}");
            anyhow::Ok(())
        })
        .await?;
        self.rig.await_writes(6)?;
        self.rig.proxies.heal();
        Ok(())
    }
}

async fn run(stock: Kind, sides: [Side; 3], mut episodes: Vec<Episode>) -> Result<()> {
    let (seed, random) = soak::random();
    let mut run = Run { rig: Rig::start(stock, sides, seed).await?, stock, random };
    let outcome = run.play(&mut episodes).await;
    run.rig.finish(outcome).await
}

/// Plays every episode with etcd-node in the minority, and again in the majority.
async fn every_episode(stock: Kind) -> Result<()> {
    let kinds = [
        Episode::ByLog,
        Episode::BySnapshot,
        Episode::Learner,
        Episode::KillLeader,
        Episode::IsolateLeader,
        Episode::Auth,
    ];
    let episodes = kinds.iter().flat_map(|kind| [kind(Ours), kind(Stock)]);
    let episodes: Vec<Episode> = episodes.chain([Episode::KillAll]).collect();
    for sides in [[Ours, Stock, Stock], [Ours, Ours, Stock]] {
        let played = Box::pin(run(stock, sides, episodes.clone())).await;
        played.with_context(|| format!("{sides:?}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_node_agrees_with_3_7_through_faults() -> Result<()> {
    let episodes = vec![
        Episode::BySnapshot(Ours),
        Episode::BySnapshot(Stock),
        Episode::KillLeader(Stock),
        Episode::IsolateLeader(Ours),
        Episode::Auth(Ours),
    ];
    Box::pin(run(Kind::Real37, [Ours, Stock, Stock], episodes)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_every_fault_with_3_5() -> Result<()> {
    every_episode(Kind::Real35).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_every_fault_with_3_6() -> Result<()> {
    every_episode(Kind::Real36).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_every_fault_with_3_7() -> Result<()> {
    every_episode(Kind::Real37).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_node_alone_keeps_renewed_leases_through_faults() -> Result<()> {
    let episodes = vec![
        Episode::FreezeDuringExpiry,
        Episode::KillLeader(Ours),
        Episode::IsolateLeader(Ours),
        Episode::KillAll,
    ];
    Box::pin(run(Kind::Real37, [Ours; 3], episodes)).await
}

/// At this distance, read rounds and renewals overlap.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_reads_watches_and_leases_hold_through_faults_40_ms_apart() -> Result<()> {
    let both = [Episode::KillLeader(Ours), Episode::IsolateLeader(Ours), Episode::KillAll];
    for (sides, extra) in [
        ([Ours; 3], Episode::FreezeDuringExpiry),
        ([Ours, Ours, Stock], Episode::IsolateLeader(Stock)),
    ] {
        let ((seed, random), stock) = (soak::random(), Kind::Real37);
        let rig = Rig::start_apart(stock, sides, seed, Duration::from_millis(40)).await?;
        let mut run = Run { rig, stock, random };
        let outcome = run.play(&mut [&both[..], &both, &[extra]].concat()).await;
        run.rig.finish(outcome).await?;
    }
    Ok(())
}

/// Another client does what a faulty server would: it ends a lease early, and drops watched writes.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_the_watch_and_lease_checks_find_faults() -> Result<()> {
    let ((seed, random), stock) = (soak::random(), Kind::Real37);
    let mut run = Run { rig: Rig::start(stock, [Ours; 3], seed).await?, stock, random };
    run.play(&mut [Episode::KillAll, Episode::KillLeader(Ours)]).await?;
    let (recorder, mut api) = (&run.rig.leases.recorder, run.rig.cluster.nodes[0].api()?);
    let id = recorder.grant(&mut api, 600).await?;
    api.lease.lease_revoke(LeaseRevokeRequest { id }).await?;
    recorder.list(&mut api).await?;
    let (key, range_end) = ("w/".into(), "w0".into());
    api.kv.delete_range(DeleteRangeRequest { key, range_end, ..Default::default() }).await?;
    let verdicts = [run.rig.watches.end().await?, run.rig.leases.end()?];
    note(&format!("{verdicts:?}"));
    ensure!(verdicts.iter().all(Result::is_err));
    Ok(())
}
