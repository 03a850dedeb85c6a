//! SIGKILL during membership changes. Acknowledged changes persist, all members agree, and a
//! joining member may be killed at any moment.

use std::{collections::BTreeSet, time::Duration};

use anyhow::{Context, Result, ensure};
use rand::{RngExt, rngs::StdRng};
use tonic::Status;
use wire::etcdserverpb::{Member, MemberAddRequest, MemberRemoveRequest, MemberUpdateRequest};

use crate::{
    crash::{
        same_hash_everywhere,
        writers::{self, Writers},
    },
    harness::{
        api::Api,
        child::Process,
        cluster::{Cluster, Node, READY},
        grow::MemberKind,
        oracle::Kind,
        phrases,
        safety::ensure_safety,
        soak, wait,
    },
};

/// The change of one round. The learner never runs.
#[derive(Debug, Clone)]
enum Change {
    Add(String),
    Update(u64, String),
    Remove(u64),
}

impl Change {
    /// URLs are never reused, so that a delayed change can be distinguished from an acknowledged
    /// one.
    fn draw(random: &mut StdRng, members: &[Member], round: usize) -> Self {
        let url = format!("http://127.0.0.1:{}", 1000 + round);
        match members.iter().find(|member| member.is_learner) {
            None => Self::Add(url),
            Some(learner) if random.random_range(0..3) == 0 => Self::Update(learner.id, url),
            Some(learner) => Self::Remove(learner.id),
        }
    }

    async fn ask(&self, mut api: Api) -> Result<(), Status> {
        match self.clone() {
            Self::Add(url) => {
                let request = MemberAddRequest { peer_ur_ls: vec![url], is_learner: true };
                api.cluster.member_add(request).await.map(drop)
            }
            Self::Update(id, url) => {
                let request = MemberUpdateRequest { id, peer_ur_ls: vec![url] };
                api.cluster.member_update(request).await.map(drop)
            }
            Self::Remove(id) => {
                api.cluster.member_remove(MemberRemoveRequest { id }).await.map(drop)
            }
        }
    }
}

/// Waits until all running nodes list the same members, and returns them.
async fn agreed_members(cluster: &Cluster) -> Result<Vec<Member>> {
    wait::until(READY, "all list the same members", async || {
        let mut lists = Vec::new();
        for node in cluster.nodes.iter().filter(|node| node.process.is_some()) {
            let mut api = Api::with_timeout(&node.url(), Duration::from_secs(3))?;
            lists.push(api.members().await?);
        }
        ensure!(lists.windows(2).all(|pair| pair[0] == pair[1]), "{lists:?}");
        lists.pop().context("a running member")
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_changes_hold_when_nodes_are_killed() -> Result<()> {
    let (seed, mut random) = soak::random();
    let flags = [
        "--snapshot-count=50",
        "--heartbeat-interval=50",
        "--election-timeout=500",
        "--strict-reconfig-check=false",
    ];
    let mut cluster = Cluster::start(Kind::Ours, 3, &flags).await?;
    let urls: Vec<String> = cluster.nodes.iter().map(Node::url).collect();
    let writers = Writers::start(&urls, 3)?;
    let (mut members, mut removed) = (agreed_members(&cluster).await?, BTreeSet::new());
    for round in 0..soak::rounds(8, 20) {
        let change = Change::draw(&mut random, &members, round);
        let api = Api::with_timeout(&urls[random.random_range(0..3)], Duration::from_secs(3))?;
        let requested = tokio::spawn({
            let change = change.clone();
            async move { change.ask(api).await }
        });
        writers.acknowledged_more(random.random_range(0..6)).await?;
        let victims = match random.random_range(0..4) {
            0 => vec![0, 1, 2],
            1 => vec![cluster.leader().await?],
            _ => vec![random.random_range(0..3)],
        };
        victims.iter().for_each(|&at| cluster.nodes[at].kill());
        let answer = requested.await?;
        for &at in &victims {
            cluster.nodes[at].start()?;
        }
        cluster.ready().await?;
        members = agreed_members(&cluster).await?;
        let story = || format!("seed {seed}, round {round}: {change:?} {answer:?}: {members:?}");
        match (&change, answer.is_ok()) {
            (Change::Add(url), true) => {
                ensure_safety!(
                    members.iter().any(|member| member.peer_ur_ls.contains(url)),
                    "{}",
                    story()
                );
            }
            (Change::Remove(id), true) => {
                removed.insert(*id);
            }
            _ => {}
        }
        ensure_safety!(members.iter().all(|member| !removed.contains(&member.id)), "{}", story());
        ensure!(members.iter().filter(|member| !member.is_learner).count() == 3, story());
    }
    let acknowledged = writers.stop().await?;
    writers::all_there(&urls, &acknowledged).await?;
    same_hash_everywhere(&cluster).await
}

/// The log messages at which a joining member is killed.
const MOMENTS: [&str; 5] = [
    phrases::node::STARTING,
    phrases::node::JOINING,
    phrases::node::RECEIVING_SNAPSHOT,
    phrases::node::APPLYING_SNAPSHOT,
    phrases::node::APPLIED_SNAPSHOT,
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_joining_member_may_be_killed_at_any_moment() -> Result<()> {
    let flags = [
        "--snapshot-count=100",
        "--experimental-snapshot-catchup-entries=50",
        "--strict-reconfig-check=false",
    ];
    let mut cluster = Cluster::start(Kind::Ours, 1, &flags).await?;
    let mut api = cluster.nodes[0].api()?;
    for number in 0..400 {
        api.put(&format!("k/{number}"), "v").await?;
    }
    for moment in MOMENTS {
        let index = cluster.reserve(Kind::Ours)?;
        cluster.announce(0, index, MemberKind::Learner).await?;
        cluster.nodes[index].start()?;
        let process = cluster.nodes[index].process.as_ref().context("started")?;
        wait::until_blocking(READY, moment, || {
            let log = process.log();
            if log.contains(moment) { Ok(()) } else { Err(Process::log_tail(process)) }
        })?;
        cluster.nodes[index].kill();
        cluster.nodes[index].start()?;
        cluster.promote(0, index).await?;
        same_hash_everywhere(&cluster).await.with_context(|| moment.to_owned())?;
        cluster.nodes[index].kill();
        cluster.nodes[index].start()?;
        cluster.ready().await?;
    }
    same_hash_everywhere(&cluster).await
}
