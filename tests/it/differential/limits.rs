//! Compares the effect of small limits with stock etcd.

use anyhow::{Result, ensure};

use crate::{
    gateway::streams::Lines,
    harness::{cluster::Cluster, http, oracle::Kind, reference},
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
        watches.pop();
        assert_eq!(read("8S")?.code, 200, "{kind:?}");
    }
    Ok(())
}
