//! Compares the effect of small limits with stock etcd.

use anyhow::{Context, Result, ensure};
use tonic::Code;

use crate::{
    harness::{
        cluster::{Cluster, READY},
        http,
        oracle::Kind,
        reference, wait,
    },
    node::gateway::streams::Lines,
};

#[tokio::test]
async fn gateway_calls_beyond_max_concurrent_streams_wait() -> Result<()> {
    for kind in [Kind::Ours, reference::kind()] {
        let cluster = Cluster::start(kind, 1, &["--max-concurrent-streams=2"]).await?;
        let read = |timeout: &str| {
            let rest = format!("Grpc-Timeout: {timeout}\r\n\r\n{{\"key\":\"YQ==\"}}");
            http::request_with("POST", &cluster.nodes[0].url(), "/v3/kv/range", &rest)
        };
        let mut watches = Vec::new();
        for _ in 0..2 {
            assert_eq!(read("8S")?.code, 200, "{kind:?}");
            let create = r#"{"create_request":{"key":"YQ=="}}"#;
            let mut watch = Lines::begin_as(&cluster, None, "/v3/watch", create)?;
            ensure!(watch.next()?.contains("created"));
            watches.push(watch);
        }
        assert_eq!(read("300m")?.code, 504, "{kind:?}");
        drop(watches.pop());
        assert_eq!(read("8S")?.code, 200, "{kind:?}");
    }
    Ok(())
}

#[tokio::test]
async fn a_tiny_quota_admits_the_first_puts_and_is_still_enforced() -> Result<()> {
    for kind in [Kind::Ours, reference::kind()] {
        let cluster = Cluster::start(kind, 1, &["--quota-backend-bytes=65536"]).await?;
        let mut api = cluster.nodes[0].api()?;
        for _ in 0..3 {
            api.put("small", "1").await.with_context(|| format!("{kind:?}"))?;
        }
        let refusal = wait::until(READY, "the quota is reached", || {
            let mut api = api.clone();
            async move { api.put("large", &"v".repeat(4000)).await.err().context("accepted") }
        })
        .await?;
        assert_eq!(refusal.code(), Code::ResourceExhausted, "{kind:?}: {refusal}");
    }
    Ok(())
}
