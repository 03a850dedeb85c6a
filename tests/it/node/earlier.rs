//! A released `etcd-node` in a cluster with the current build, as during a rolling upgrade.

use anyhow::Result;

use crate::{
    harness::{
        cluster::{Cluster, READY},
        ctl,
        oracle::{Kind, Version},
        wait,
    },
    node::lease::{grant, put, renew, time_to_live},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_leases_work_with_the_latest_release_whichever_member_leads() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours; 3], &[])?;
    cluster.nodes[0].is_released = true;
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    for (leader, follower, lease) in [(0, 1, 1), (1, 0, 2)] {
        wait::until(READY, "the member is the leader", || cluster.lead(leader)).await?;
        let (api, name) = (cluster.nodes[follower].api()?, format!("name{lease}"));
        grant(&api, lease, 300).await?;
        put(&api, &name, lease).await?;
        assert_eq!(renew(&api, lease).await?, 300);
        assert_eq!(time_to_live(&api, lease).await?.keys, [name.as_bytes()]);
        let user = format!("{name}:password");
        ctl::ok(Version::V35, &cluster.nodes[follower].url(), &["user", "add", &user])?;
    }
    for node in &cluster.nodes {
        assert_eq!(ctl::ok(Version::V35, &node.url(), &["user", "list"])?, "name1\nname2\n");
    }
    Ok(())
}
