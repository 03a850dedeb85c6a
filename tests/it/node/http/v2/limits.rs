//! The cases in which `etcd-node` refuses API v2 requests or ends waits.

use anyhow::{Context, Result, ensure};
use base::flags::CLIENT_MEMORY;

use super::{Wait, call, get, send, start};
use crate::harness::{
    cluster::{Cluster, Node, READY},
    http,
    oracle::Kind,
    wait,
};

/// Returns the `errorCode` and `cause` of a request that must fail.
fn refusal(node: &Node, line: &str) -> Result<(u64, String)> {
    let error: serde_json::Value = serde_json::from_str(&send(node, line)?.body)?;
    let code = error["errorCode"].as_u64().with_context(|| format!("{line:.100} succeeded"))?;
    Ok((code, error["cause"].to_string()))
}

fn await_watchers(node: &Node, count: u64) -> Result<()> {
    wait::until_blocking(READY, "the number of waits is as expected", || {
        let stats = get(node, "/v2/stats/store")?;
        ensure!(stats["watchers"] == count, "{stats}");
        Ok(())
    })
}

#[tokio::test]
async fn keys_are_served_only_with_the_flag_at_3_5() -> Result<()> {
    let mut cluster = start(&[Kind::Ours], &[]).await?;
    call(&cluster.nodes[0], "PUT k value=1&ttl=2")?;
    let paths = ["/v2/keys/k", "/v2/machines", "/v2/stats/self"];
    let codes =
        |node: &Node| paths.map(|it| http::request("GET", &node.url(), it).ok().map(|it| it.body));
    for (flag, value) in
        [("--enable-v2", "false"), ("--etcd-version", "3.6"), ("--enable-v2", "true")]
    {
        let node = &mut cluster.nodes[0];
        node.stop()?;
        node.drop_flag("--etcd-version");
        node.set_flag(flag, value);
        node.start()?;
        cluster.ready().await?;
        let node = &cluster.nodes[0];
        assert_eq!(codes(node), paths.map(|_| Some("404 page not found\n".to_owned())), "{flag}");
        // The key would prevent the upgrade, but it expires although it is not served.
        let settled = if value == "false" { r#"op="SYNC""# } else { r#"cluster_version="3.6"# };
        wait::until_blocking(READY, settled, || {
            let metrics = send(node, "GET /metrics")?.body;
            ensure!(metrics.lines().any(|line| line.contains(settled) && !line.ends_with(" 0")));
            Ok(())
        })?;
    }
    Ok(())
}

#[tokio::test]
async fn authentication_of_either_api_closes_the_keys() -> Result<()> {
    let cluster = start(&[Kind::Ours, Kind::Real35], &[]).await?;
    let (ours, stock) = (&cluster.nodes[0], &cluster.nodes[1]);
    let json = |method, path, body: &str| {
        // root:x
        let head = "Authorization: Basic cm9vdDp4\r\nContent-Type: application/json";
        let answer =
            http::request_with(method, &stock.url(), path, &format!("{head}\r\n\r\n{body}"))?;
        ensure!(answer.code < 300, "{path}: {answer:?}");
        Ok(())
    };
    let ensure_closed = |api: &str| {
        wait::until_blocking(READY, "the keys are refused", || refusal(ours, "GET k"))?;
        for line in ["GET k", "PUT k value=2", "DELETE k", "GET k?wait=true"] {
            let (code, cause) = refusal(ours, line)?;
            ensure!(code == 110 && cause.contains(&format!("{api} authentication")), "{cause}");
        }
        Ok(())
    };
    call(ours, "PUT k value=1")?;
    json("PUT", "/v2/auth/users/root", r#"{"user":"root","password":"x"}"#)?;
    json("PUT", "/v2/auth/enable", "")?;
    ensure_closed("v2")?;
    json("DELETE", "/v2/auth/enable", "")?;
    wait::until_blocking(READY, "the keys are served again", || get(ours, "k"))?;

    let mut earlier = Wait::open(ours, "k", "")?;
    call(stock, r#"POST /v3/auth/user/add {"name":"root","password":"x"}"#)?;
    call(stock, r#"POST /v3/auth/user/grant {"user":"root","role":"root"}"#)?;
    call(stock, "POST /v3/auth/enable {}")?;
    ensure_closed("v3")?;
    call(stock, "PUT k value=secret")?;
    assert_eq!(earlier.event()?, None);
    Ok(())
}

#[tokio::test]
async fn requests_that_could_harm_the_cluster_are_refused() -> Result<()> {
    let flags =
        ["--snapshot-count=2", "--quota-backend-bytes=1000000", "--max-request-bytes=150000"];
    let mut cluster = start(&[Kind::Ours], &flags).await?;
    let node = &cluster.nodes[0];
    let deepest = ["d"; 499].join("/");
    call(node, &format!("POST {deepest} value=1"))?;
    assert_eq!(refusal(node, &format!("PUT {deepest}/d value=1"))?.0, 209);
    assert_eq!(refusal(node, "PUT x/0/members/ab/attributes value=1")?.0, 209);
    assert_eq!(call(node, "PUT %2e%2e/0/version value=9")?["node"]["key"], "/0/version");
    assert_eq!(get(node, "/version")?["etcdcluster"], "3.5.0");

    let put = |key: usize, bytes| format!("PUT {key} value={}", "v".repeat(bytes));
    assert_eq!(refusal(node, &put(1, 160_000))?.0, 300);
    assert_eq!(refusal(node, &put(1, 450_000))?.0, 210);
    let stored = (1..12).take_while(|key| call(node, &put(*key, 100_000)).is_ok()).count();
    // The paths of the deep key's directories take about 590,000 bytes.
    assert_eq!(stored, 4);
    let (code, cause) = refusal(node, &put(20, 100_000))?;
    ensure!(code == 300 && cause.contains("1000000 bytes"), "{cause}");
    call(node, &put(1, 100_000))?;
    call(node, "DELETE 2")?;
    call(node, &put(20, 100_000))?;

    let before = send(node, "GET ?recursive=true")?.body;
    ensure!(before.contains(&deepest));
    cluster.nodes[0].kill();
    cluster.nodes[0].start()?;
    cluster.ready().await?;
    ensure!(send(&cluster.nodes[0], "GET ?recursive=true")?.body == before);
    assert_eq!(refusal(&cluster.nodes[0], &put(21, 100_000))?.0, 300);
    Ok(())
}

#[tokio::test]
async fn waits_end_with_the_client_and_with_the_member() -> Result<()> {
    let mut cluster = start(&[Kind::Ours], &[]).await?;
    let node = &cluster.nodes[0];
    let mut idle = Wait::open(node, "other", "")?;
    let waits = (0..20).map(|_| Wait::open(node, "k", "")).collect::<Result<Vec<_>>>()?;
    await_watchers(node, 21)?;
    drop(waits);
    await_watchers(node, 1)?;
    cluster.nodes[0].stop()?;
    assert_eq!(idle.event()?, None);
    Ok(())
}

#[tokio::test]
async fn soak_unread_events_count_against_the_memory_limit() -> Result<()> {
    let mut cluster = Cluster::prepare(&[Kind::Ours], &["--enable-v2=true"])?;
    cluster.nodes[0].start_in(&[(CLIENT_MEMORY.to_owned(), "32".to_owned())])?;
    cluster.ready().await?;
    let node = &cluster.nodes[0];
    let (_stalled, _idle) = (Wait::open(node, "k", "stream=true")?, Wait::open(node, "other", "")?);
    await_watchers(node, 2)?;
    // Each event holds the new and the previous value.
    let line = format!("PUT k?noValueOnSuccess=true value={}", "v".repeat(500_000));
    for _ in 0..60 {
        call(node, &line)?;
    }
    await_watchers(node, 1)
}
