//! Compares the client port's HTTP endpoints with stock etcd 3.5 with the v2 API enabled.

mod listeners;
mod v2;

use anyhow::{Result, ensure};

use crate::harness::{cluster::Cluster, http, oracle::Kind};

#[tokio::test]
async fn http_endpoints_match_stock_etcd() -> Result<()> {
    let ours = Cluster::start(Kind::Ours, 1, &[]).await?;
    let real = Cluster::start(Kind::Real35, 1, &["--enable-v2=true"]).await?;
    for (method, path) in [
        ("GET", "/health"),
        ("GET", "/health?exclude=NOSPACE"),
        ("POST", "/health"),
        ("GET", "/nowhere"),
        ("OPTIONS", "/version"),
        ("GET", "/v2/members/other"),
    ] {
        let mine = http::request(method, &ours.nodes[0].url(), path)?;
        let expected = http::request(method, &real.nodes[0].url(), path)?;
        assert_eq!((mine.code, &mine.body), (expected.code, &expected.body), "{method} {path}");
        for name in ["allow", "access-control-allow-origin", "access-control-allow-methods"] {
            assert_eq!(mine.header(name), expected.header(name), "{method} {path}: {name}");
        }
    }
    for path in ["/v2/members", "/v2/members/leader"] {
        let mine = http::request("GET", &ours.nodes[0].url(), path)?;
        let expected = http::request("GET", &real.nodes[0].url(), path)?;
        assert_eq!(
            (mine.code, shape(&mine.body)),
            (expected.code, shape(&expected.body)),
            "{path}"
        );
        ensure!(!mine.header("x-etcd-cluster-id").is_empty(), "{path}: cluster id");
    }
    let version = http::request("GET", &ours.nodes[0].url(), "/version")?;
    assert_eq!(version.body, r#"{"etcdserver":"3.5.37","etcdcluster":"3.5.0","storage":"3.5.0"}"#);
    Ok(())
}

/// Masks every run of hex digits, and so all IDs and ports.
fn shape(text: &str) -> String {
    let mut shape = String::new();
    for letter in text.chars() {
        let letter = if letter.is_ascii_hexdigit() { '#' } else { letter };
        if letter != '#' || !shape.ends_with('#') {
            shape.push(letter);
        }
    }
    shape
}
