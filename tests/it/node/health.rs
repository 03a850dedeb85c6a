//! Compares the gRPC health service with stock etcd's.

use std::time::Duration;

use anyhow::{Context, Result};
use tonic::transport::Endpoint;
use wire::healthpb::{HealthCheckRequest, health_client::HealthClient};

use crate::harness::{cluster::Cluster, oracle::Kind, reference};

/// The result of Check for a service, and the first status from Watch.
async fn requested(cluster: &Cluster, service: &str) -> Result<String> {
    let channel = Endpoint::from_shared(cluster.nodes[0].url())?.connect().await?;
    let mut health = HealthClient::new(channel);
    let request = HealthCheckRequest { service: service.to_owned() };
    let check = match health.check(request.clone()).await {
        Ok(answer) => format!("{:?}", answer.into_inner().status()),
        Err(status) => format!("{:?} {}", status.code(), status.message()),
    };
    let mut watch = health.watch(request).await?.into_inner();
    let first = tokio::time::timeout(Duration::from_secs(10), watch.message()).await??;
    Ok(format!("{check}, {:?}", first.context("a status")?.status()))
}

#[tokio::test]
async fn the_server_as_a_whole_serves_and_no_other_service_is_known() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    for kind in [Kind::Real34, reference::kind()] {
        let real = Cluster::start(kind, 1, &[]).await?;
        for service in ["", "etcdserverpb.KV", "grpc.health.v1.Health"] {
            let (mine, theirs) =
                (requested(&ours, service).await?, requested(&real, service).await?);
            assert_eq!(mine, theirs, "{kind:?} {service:?}");
        }
    }
    Ok(())
}
