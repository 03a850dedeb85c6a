//! Flags of the HTTP listeners.

use anyhow::Result;

use crate::harness::{cluster::Cluster, http, oracle::Kind, ports::Port};

#[tokio::test]
async fn the_content_type_of_grpc_does_not_bypass_the_host_whitelist() -> Result<()> {
    let cluster = Cluster::start(Kind::Ours, 1, &["--host-whitelist=other"]).await?;
    let put = "Content-Type: application/grpc\r\n\r\n{\"key\":\"aw==\"}";
    assert_eq!(http::request_with("POST", &cluster.nodes[0].url(), "/v3/kv/put", put)?.code, 421);
    Ok(())
}

#[tokio::test]
async fn a_member_starts_with_tls_on_its_http_listener_alone() -> Result<()> {
    let port = Port::take()?;
    let listener = format!("--listen-client-http-urls=https://127.0.0.1:{}", port.number());
    let cluster = Cluster::start(Kind::Ours, 1, &[&listener, "--auto-tls"]).await?;
    assert!(cluster.nodes[0].data_dir().join("fixtures/client/cert.pem").exists());
    Ok(())
}
