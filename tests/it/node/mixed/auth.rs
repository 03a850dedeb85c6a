//! A period with authentication enabled. Every member accepts the tokens of every other, and
//! enforces the same permissions, also after a crash.

use anyhow::{Result, ensure};
use tonic::{Code, Request};
use wire::etcdserverpb::{AuthDisableRequest, AuthenticateRequest, PutRequest};

use crate::harness::{
    cluster::{Node, READY},
    ctl,
    oracle::Version,
    safety::ensure_safety,
    wait,
};

const PASSWORD: &str = "secret";

/// Creates `root`, and the user `ann`, who may write only the key `allowed`.
pub(super) fn create_users(node: &Node) -> Result<()> {
    for command in [
        format!("user add root:{PASSWORD}"),
        "role add root".to_owned(),
        "user grant-role root root".to_owned(),
        format!("user add ann:{PASSWORD}"),
        "role add writer".to_owned(),
        "role grant-permission writer write allowed".to_owned(),
        "user grant-role ann writer".to_owned(),
    ] {
        ctl::ok(Version::V35, &node.url(), &command.split(' ').collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Enables authentication through `victim`, crashes that member, and disables it through another.
pub(super) async fn exercise(nodes: &mut [Node], victim: usize) -> Result<()> {
    ctl::ok(Version::V35, &nodes[victim].url(), &["auth", "enable"])?;
    check_tokens(nodes).await?;
    nodes[victim].kill();
    nodes[victim].start()?;
    check_tokens(nodes).await?;
    let other = &nodes[(victim + 1) % nodes.len()];
    let disable = signed(AuthDisableRequest {}, &log_in(other, "root").await?)?;
    other.api()?.auth.auth_disable(disable).await?;
    Ok(())
}

async fn check_tokens(nodes: &[Node]) -> Result<()> {
    // A member forgets the tokens from before its restart, so all must be serving first.
    for node in nodes {
        log_in(node, "ann").await?;
    }
    for issuer in nodes {
        let token = log_in(issuer, "ann").await?;
        for node in nodes {
            let put = async |key: &'static str| {
                let request = signed(PutRequest { key: key.into(), ..Default::default() }, &token)?;
                anyhow::Ok(node.api()?.kv.put(request).await.map(drop))
            };
            let what = format!("{} accepts the token of {}", node.name, issuer.name);
            wait::until(READY, &what, async || anyhow::Ok(put("allowed").await??)).await?;
            let refusal = put("forbidden").await?.err().map(|status| status.code());
            let is_refused = refusal.is_some();
            ensure_safety!(is_refused, "{} ignored a permission", node.name);
            ensure!(refusal == Some(Code::PermissionDenied), "{}: {refusal:?}", node.name);
        }
    }
    Ok(())
}

async fn log_in(node: &Node, name: &str) -> Result<String> {
    wait::until(READY, "the login succeeds", async || {
        let login = AuthenticateRequest { name: name.to_owned(), password: PASSWORD.to_owned() };
        anyhow::Ok(node.api()?.auth.authenticate(login).await?.into_inner().token)
    })
    .await
}

fn signed<T>(message: T, token: &str) -> Result<Request<T>> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse()?);
    Ok(request)
}
