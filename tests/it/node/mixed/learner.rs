//! Updating and promoting a learner.

use anyhow::{Result, ensure};
use wire::etcdserverpb::{MemberPromoteRequest, MemberUpdateRequest};

use crate::harness::{cluster::Cluster, grow::MemberKind, oracle::Kind, safety::ensure_safety_eq};

#[tokio::test]
async fn members_agree_on_an_updated_learner_and_count_it_after_its_promotion() -> Result<()> {
    for (stock, stays_learner) in [(Kind::Real35, true), (Kind::Real34, false)] {
        let mut cluster =
            Cluster::start_mixed(&[stock, Kind::Ours], &["--strict-reconfig-check=false"]).await?;
        let learner = cluster.reserve(Kind::Ours)?;
        cluster.join(0, learner, MemberKind::Learner).await?;
        let id = cluster.id_of(0, learner).await?;
        let update =
            MemberUpdateRequest { id, peer_ur_ls: vec![cluster.nodes[learner].peer_url()] };
        let listed =
            cluster.nodes[0].api()?.cluster.member_update(update).await?.into_inner().members;
        ensure!(listed.iter().any(|it| it.is_learner) == stays_learner, "{stock:?}: {listed:?}");
        ensure_safety_eq!(cluster.nodes[1].api()?.members().await?, listed);
        if stays_learner {
            cluster.promote(0, learner).await?;
            cluster.nodes[0].kill();
            cluster.ready().await?;
        }
    }
    Ok(())
}

#[tokio::test]
async fn a_learner_that_has_just_caught_up_is_promoted_at_the_first_request() -> Result<()> {
    let flags = ["--heartbeat-interval=1000", "--election-timeout=5000"];
    let mut cluster = Cluster::start(Kind::Ours, 1, &flags).await?;
    let learner = cluster.reserve(Kind::Ours)?;
    cluster.join(0, learner, MemberKind::Learner).await?;
    let id = cluster.id_of(0, learner).await?;
    cluster.nodes[0].api()?.cluster.member_promote(MemberPromoteRequest { id }).await?;
    cluster.ready().await
}
