//! A released `etcd-node` in a cluster with the current build, as during a rolling upgrade.

use anyhow::{Context, Result, ensure};

use crate::{
    harness::{
        cluster::{Cluster, READY},
        ctl,
        oracle::{Kind, Version},
        release::Release,
        wait,
    },
    node::lease::{grant, put, renew, time_to_live},
};

/// Starts three members, of which the first runs a release.
async fn cluster_with(release: Release) -> Result<Cluster> {
    let mut cluster = Cluster::prepare(&[Kind::Ours; 3], &[])?;
    cluster.nodes[0].release = Some(release);
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    Ok(cluster)
}

/// The old build would exit on the first auth entry, and again at every restart.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_changed_only_when_every_member_supports_auth() -> Result<()> {
    let mut cluster = cluster_with(Release::Oldest).await?;
    let url = cluster.nodes[1].url();
    for change in [&["role", "add", "reader"][..], &["user", "add", "ann:ann"], &["auth", "enable"]]
    {
        let output = ctl::run(Version::V35, &url, change)?;
        ensure!(output.code != 0 && output.err.contains("not capable"), "{output:?}");
    }
    let node = &mut cluster.nodes[0];
    ensure!(node.is_alive(), "it was not touched");
    node.stop()?;
    node.release = None;
    node.start()?;
    cluster.ready().await?;
    ctl::ok(Version::V35, &url, &["role", "add", "reader"])?;
    Ok(())
}

/// The old build cannot serve lease requests, which must not be reported as a missing lease.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_lease_is_reported_missing_while_an_earlier_build_leads() -> Result<()> {
    let cluster = cluster_with(Release::Oldest).await?;
    let api = cluster.nodes[1].api()?;
    grant(&api, 1, 300).await?;
    wait::until(READY, "the earlier build is the leader", || cluster.lead(0)).await?;
    let reported = renew(&api, 1).await;
    ensure!(
        reported.as_ref().is_err_and(|error| format!("{error:#}").contains("timed out")),
        "{reported:?}"
    );
    wait::until(READY, "this build is the leader", || cluster.lead(1)).await?;
    ensure!(renew(&api, 1).await? == 300);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_and_leases_work_with_the_latest_release_whichever_member_leads() -> Result<()> {
    for release in Release::Latest.or_since_in_soak(Release::Second) {
        users_and_leases_work(release).await.context(release.commit())?;
    }
    Ok(())
}

async fn users_and_leases_work(release: Release) -> Result<()> {
    let cluster = cluster_with(release).await?;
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
