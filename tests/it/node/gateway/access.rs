//! Compares `--cors`, `--host-whitelist` and `--enable-grpc-gateway` with stock etcd.

use anyhow::Result;

use super::same;
use crate::harness::{cluster::Cluster, http, oracle::Kind, reference};

#[tokio::test]
async fn cors_and_host_whitelist_match_stock_etcd() -> Result<()> {
    let flags =
        ["--cors=http://a.example:80,http://b.example:81", "--host-whitelist=here,127.0.0.1"];
    let ours = Cluster::start(Kind::Ours, 1, &flags).await?;
    let real = Cluster::start(reference::kind(), 1, &flags).await?;
    for lines in [
        "Origin: http://a.example:80",
        "Origin: http://c.example:80",
        "X-None: 1",
        "Host: here:1\r\nOrigin: http://b.example:81",
        "Host: there",
        "Host: [::1]:80",
    ] {
        for (method, path) in [("GET", "/health"), ("OPTIONS", "/v3/kv/range"), ("GET", "/nowhere")]
        {
            let ask =
                |cluster: &Cluster| http::request_as(method, &cluster.nodes[0].url(), path, lines);
            same(
                &ask(&ours)?,
                &ask(&real)?,
                reference::kind(),
                &format!("{method} {path} {lines}"),
            )?;
        }
    }
    // gRPC ignores the host whitelist.
    ours.nodes[0].api()?.put("a", "1").await?;
    Ok(())
}

#[tokio::test]
async fn without_the_gateway_its_paths_are_unknown() -> Result<()> {
    let flag = ["--enable-grpc-gateway=false"];
    let ours = Cluster::start(Kind::Ours, 1, &flag).await?;
    let real = Cluster::start(reference::kind(), 1, &flag).await?;
    for path in ["/v3/kv/range", "/v3beta/kv/range", "/v3/", "/v3"] {
        let ask = |cluster: &Cluster| {
            http::request_with("POST", &cluster.nodes[0].url(), path, "X: y\r\n\r\n{}")
        };
        same(&ask(&ours)?, &ask(&real)?, reference::kind(), path)?;
    }
    Ok(())
}
