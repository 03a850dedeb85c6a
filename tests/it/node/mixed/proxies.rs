//! Stock `etcd grpc-proxy` and `etcd gateway` in front of `etcd-node`.

use anyhow::{Context, Result, ensure};

use crate::{
    harness::{
        child::Process,
        cluster::{Cluster, READY},
        ctl,
        oracle::{self, Kind, Version},
        ports::Port,
        wait,
    },
    node::restore::run,
};

#[tokio::test]
async fn stock_proxies_serve_a_cluster_of_etcd_node() -> Result<()> {
    for command in ["grpc-proxy", "gateway"] {
        let refusal = run(oracle::server(Kind::Ours)?, &[command.to_owned()])?;
        ensure!(
            refusal.code == 1 && format!("{refusal:?}").contains(&format!("`etcd {command} start"))
        );

        let mut cluster = Cluster::start(Kind::Ours, 3, &["--etcd-version=3.7"]).await?;
        let (port, log) = (Port::take()?, cluster.nodes[0].root().join("proxy.log"));
        let line = format!(
            "{command} start --endpoints={} --listen-addr={}",
            cluster.endpoints(),
            port.url()
        );
        let arguments: Vec<String> =
            line.replace("http://", "").split(' ').map(str::to_owned).collect();
        let proxy = Process::start(&oracle::server(Kind::Real37)?, &arguments, &[], &log)?;
        let through =
            |line: &str| ctl::ok(Version::V35, &port.url(), &line.split(' ').collect::<Vec<_>>());
        wait::until_blocking(READY, "the proxy serves", || through("put k first"))
            .with_context(|| proxy.log_tail())?;

        let watch = ctl::Running::start(Version::V35, &port.url(), &["watch", "k", "--rev=1"])?;
        let granted = through("lease grant 600")?;
        let lease = granted.split(' ').nth(1).context("a lease")?;
        ensure!(through(&format!("lease keep-alive --once {lease}"))?.contains("TTL(600)"));
        ensure!(through("lock name echo held")?.contains("held"));

        let leader = cluster.leader().await?;
        cluster.nodes[leader].kill();
        wait::until_blocking(READY, "a write after the failure", || {
            through(&format!("put k second --lease={lease}"))
        })?;
        ensure!(through("get k")?.contains("second"));
        through(&format!("lease revoke {lease}"))?;
        wait::until_blocking(READY, "the watch has every event", || {
            let events = watch.out();
            ensure!(["first", "second", "DELETE"].iter().all(|it| events.contains(it)), "{events}");
            Ok(())
        })?;
    }
    Ok(())
}
