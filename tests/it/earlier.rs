//! Members of an earlier build beside those of this one, as while a cluster is upgraded node by node.

use anyhow::{Result, ensure};

use crate::{
    harness::{
        cluster::{Cluster, READY},
        ctl,
        hosts::Build,
        note,
        oracle::{Kind, Version},
        wait,
    },
    lease::{grant, renew},
};

/// Three members, of which the first is of the earlier build; none where that is only this source once more.
async fn one_is_earlier() -> Result<Option<Cluster>> {
    let which = Build::earlier_is()?;
    note(&format!("the earlier build: {which}"));
    if which.starts_with("this source") {
        return Ok(None);
    }
    let mut cluster = Cluster::prepare(&[Kind::Ours; 3], &[])?;
    cluster.nodes[0].is_earlier = true;
    for node in &mut cluster.nodes {
        node.start()?;
    }
    cluster.ready().await?;
    Ok(Some(cluster))
}

/// It would end at the first change of users, and at each start after it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn users_are_changed_only_when_every_member_knows_of_them() -> Result<()> {
    let Some(mut cluster) = one_is_earlier().await? else { return Ok(()) };
    let url = cluster.nodes[1].url();
    for change in [&["role", "add", "reader"][..], &["user", "add", "ann:ann"], &["auth", "enable"]]
    {
        let said = ctl::run(Version::V35, &url, change)?;
        ensure!(said.code != 0 && said.err.contains("not capable"), "{said:?}");
    }
    let node = &mut cluster.nodes[0];
    ensure!(node.is_alive(), "it was not touched");
    node.stop()?;
    node.is_earlier = false;
    node.start()?;
    cluster.ready().await?;
    ctl::ok(Version::V35, &url, &["role", "add", "reader"])?;
    Ok(())
}

/// It cannot tell of a lease, which does not mean that there is none.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_lease_is_called_lost_while_an_earlier_build_leads() -> Result<()> {
    let Some(cluster) = one_is_earlier().await? else { return Ok(()) };
    let api = cluster.nodes[1].api()?;
    grant(&api, 1, 300).await?;
    wait::until(READY, "the earlier build leads", || cluster.lead(0)).await?;
    let told = renew(&api, 1).await;
    ensure!(
        told.as_ref().is_err_and(|error| format!("{error:#}").contains("timed out")),
        "{told:?}"
    );
    wait::until(READY, "this build leads", || cluster.lead(1)).await?;
    ensure!(renew(&api, 1).await? == 300);
    Ok(())
}
