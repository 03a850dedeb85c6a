//! `--force-new-cluster` on unmanaged data directories gives the same result with etcd-node and
//! stock etcd.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use wire::etcdserverpb::StatusRequest;

use crate::harness::{
    api::Api,
    cluster::{Cluster, Node},
    oracle::Kind,
};

/// The properties compared after forcing a new cluster.
#[derive(Debug, PartialEq, Eq)]
struct Facts {
    members: usize,
    /// Whether the member ID, cluster ID and peer URL are unchanged.
    is_same: [bool; 3],
    /// The change in revision.
    moved: i64,
    terms: u64,
    /// Whether the uncommitted entry survived.
    has_tail: bool,
    kept: usize,
}

async fn header(node: &Node) -> Result<(u64, u64, u64, i64)> {
    let status = node.api()?.maintenance.status(StatusRequest {}).await?.into_inner();
    let header = status.header.context("a header")?;
    Ok((header.cluster_id, header.member_id, status.raft_term, header.revision))
}

async fn forced(kind: Kind) -> Result<Facts> {
    let mut cluster = Cluster::start(kind, 3, &[]).await?;
    let leads = cluster.leader().await?;
    let mut api = cluster.nodes[leads].api()?;
    for number in 0..20 {
        api.put(&format!("k{number}"), "v").await?;
    }
    let (cluster_id, member, term, revision) = header(&cluster.nodes[leads]).await?;
    for at in (0..3).filter(|at| *at != leads) {
        cluster.nodes[at].kill();
    }
    // This entry reaches only the leader's log.
    let mut hasty = Api::with_timeout(&cluster.nodes[leads].url(), Duration::from_secs(1))?;
    ensure!(hasty.put("tail", "1").await.is_err(), "{kind:?}: no quorum has it");
    let node = &mut cluster.nodes[leads];
    node.kill();
    let peer_url = node.peer_url();
    node.set_flag("--force-new-cluster", "true");
    node.start()?;
    cluster.ready().await?;
    let mut api = cluster.nodes[leads].api()?;
    let members = api.members().await?;
    let has_tail = !api.get("tail").await?.kvs.is_empty();
    let (now_cluster, now_member, now_term, now_revision) = header(&cluster.nodes[leads]).await?;
    let mut kept = 0;
    for number in 0..20 {
        kept += api.get(&format!("k{number}")).await?.kvs.len();
    }
    // After a restart without the flag, it is still the only member.
    api.put("alone", "1").await?;
    let node = &mut cluster.nodes[leads];
    node.stop()?;
    node.set_flag("--force-new-cluster", "false");
    node.start()?;
    cluster.ready().await?;
    let again = cluster.nodes[leads].api()?.members().await?;
    assert_eq!(again, members, "{kind:?}");
    Ok(Facts {
        members: members.len(),
        is_same: [
            now_member == member && members.iter().all(|it| it.id == member),
            now_cluster == cluster_id,
            members.iter().all(|it| it.peer_ur_ls == [peer_url.clone()]),
        ],
        moved: now_revision - revision,
        terms: now_term - term,
        has_tail,
        kept,
    })
}

#[tokio::test]
async fn force_new_cluster_matches_stock_etcd() -> Result<()> {
    let ours = forced(Kind::Ours).await?;
    for kind in [Kind::Real34, Kind::Real35] {
        assert_eq!(ours, forced(kind).await?, "{kind:?}");
    }
    ensure!(ours.members == 1 && ours.is_same == [true; 3], "{ours:?}");
    ensure!(ours.kept == 20 && !ours.has_tail && ours.moved == 0, "{ours:?}");
    Ok(())
}
