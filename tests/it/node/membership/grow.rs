//! Mixed clusters grow and shrink under write load. No acknowledged write is lost, new members get
//! all the data, and removed members exit.

use anyhow::{Context, Result, ensure};
use tonic::Code;
use wire::etcdserverpb::{MemberListRequest, RangeRequest};

use crate::{
    crash::{
        same_hash_everywhere,
        writers::{self, Writers},
    },
    harness::{
        cluster::{Cluster, Node},
        grow::MemberKind,
        oracle::Kind,
    },
};

/// Kills and restarts the running members in turn.
async fn restart_each(cluster: &mut Cluster) -> Result<()> {
    for index in 0..cluster.nodes.len() {
        if cluster.nodes[index].process.is_some() {
            cluster.nodes[index].kill();
            cluster.nodes[index].start()?;
            cluster.ready().await?;
        }
    }
    Ok(())
}

/// Checks which requests a learner serves and which it rejects.
async fn behaves_as_learner(node: &Node) -> Result<()> {
    let mut api = node.api()?;
    let texts = [
        api.put("k", "v").await.err(),
        api.get("k").await.err(),
        api.cluster.member_list(MemberListRequest { linearizable: false }).await.err(),
    ];
    for refused in texts {
        let refused = refused.context("a learner answered")?;
        ensure!(refused.code() == Code::Unavailable, "{refused:?}");
        ensure!(refused.message() == "etcdserver: rpc not supported for learner", "{refused:?}");
    }
    let request =
        RangeRequest { key: b"k".to_vec().into(), serializable: true, ..Default::default() };
    api.kv.range(request).await?;
    Ok(())
}

/// Grows from one etcd-node member to a mixed cluster, and then shrinks to two other members.
async fn come_and_go(go: Kind) -> Result<()> {
    // The strict check would wait five seconds before each change.
    let flags = ["--snapshot-count=200", "--strict-reconfig-check=false"];
    let mut cluster = Cluster::prepare(&[Kind::Ours], &flags)?;
    for kind in [go, Kind::Ours, Kind::Ours, Kind::Ours] {
        cluster.reserve(kind)?;
    }
    for index in [0, 2, 3, 4] {
        cluster.nodes[index].set_flag("--experimental-snapshot-catchup-entries", "100");
    }
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    let urls: Vec<String> = cluster.nodes.iter().map(Node::url).collect();
    let writers = Writers::start(&urls[..4], 4)?;
    // Write enough that a new member needs a snapshot.
    writers.acknowledged_more(400).await?;
    cluster.join(0, 1, MemberKind::Learner).await?;
    behaves_as_learner(&cluster.nodes[1]).await?;
    cluster.promote(0, 1).await?;
    writers.acknowledged_more(20).await?;
    // The stock member forwards a promotion to an etcd-node leader.
    cluster.join(1, 2, MemberKind::Learner).await?;
    cluster.lead(0).await?;
    cluster.promote(1, 2).await?;
    writers.acknowledged_more(20).await?;
    restart_each(&mut cluster).await?;
    // Remove the etcd-node leader, and later the stock member, each through a follower.
    cluster.lead(0).await?;
    cluster.leave(1, 0).await?;
    writers.acknowledged_more(20).await?;
    cluster.join(1, 3, MemberKind::Voter).await?;
    writers.acknowledged_more(20).await?;
    // etcd-node forwards a promotion to a stock leader.
    cluster.join(1, 4, MemberKind::Learner).await?;
    behaves_as_learner(&cluster.nodes[4]).await?;
    cluster.lead(1).await?;
    cluster.promote(2, 4).await?;
    cluster.leave(3, 4).await?;
    cluster.leave(3, 1).await?;
    writers.acknowledged_more(20).await?;
    restart_each(&mut cluster).await?;
    same_hash_everywhere(&cluster).await?;
    let acknowledged = writers.stop().await?;
    writers::all_there(&urls[2..4], &acknowledged).await?;
    same_hash_everywhere(&cluster).await?;
    // A removed member that restarts learns of its removal and exits.
    for index in [0, 1] {
        cluster.nodes[index].start()?;
        cluster.ends_as_removed(index)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_join_and_leave_a_cluster_with_3_5() -> Result<()> {
    come_and_go(Kind::Real35).await
}

/// The third member is removed while it is down. On restart it learns this from the others and
/// exits.
async fn removed_while_down(kinds: [Kind; 3]) -> Result<()> {
    let mut cluster = Cluster::start_mixed(&kinds, &["--pre-vote=true"]).await?;
    let id = cluster.id_of(0, 2).await?;
    cluster.nodes[2].kill();
    cluster.ready().await?;
    cluster.remove(1, id).await?;
    cluster.nodes[2].start()?;
    cluster.ends_as_removed(2)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn member_learns_of_its_removal_from_the_other_implementation() -> Result<()> {
    removed_while_down([Kind::Real35, Kind::Real35, Kind::Ours]).await?;
    removed_while_down([Kind::Ours, Kind::Ours, Kind::Real35]).await?;
    removed_while_down([Kind::Ours, Kind::Ours, Kind::Real34]).await
}

/// etcd-node takes over a one-member stock cluster, using only the log.
async fn take_over(go: Kind) -> Result<()> {
    let mut cluster = Cluster::start(go, 1, &[]).await?;
    let index = cluster.reserve(Kind::Ours)?;
    let urls: Vec<String> = cluster.nodes.iter().map(Node::url).collect();
    let writers = Writers::start(&urls, 2)?;
    writers.acknowledged_more(50).await?;
    cluster.join(0, index, MemberKind::Learner).await?;
    behaves_as_learner(&cluster.nodes[index]).await?;
    // A learner does not serve its own promotion, so ask the leader.
    cluster.promote(0, index).await?;
    cluster.lead(index).await?;
    cluster.leave(index, 0).await?;
    writers.acknowledged_more(20).await?;
    cluster.nodes[index].kill();
    cluster.nodes[index].start()?;
    writers.acknowledged_more(20).await?;
    let acknowledged = writers.stop().await?;
    writers::all_there(&urls[index..], &acknowledged).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcd_node_takes_over_from_3_5() -> Result<()> {
    take_over(Kind::Real35).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn soak_etcd_node_takes_over_from_3_4() -> Result<()> {
    take_over(Kind::Real34).await
}
