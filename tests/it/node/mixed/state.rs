//! Compares the replicated state of a cluster's members.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use prost::Message;
use wire::etcdserverpb::{
    AuthRoleGetRequest, AuthStatusRequest, AuthUserGetRequest, LeaseLeasesRequest,
};

use crate::harness::{
    api::Api,
    cluster::{Cluster, Node, READY},
    safety::ensure_safety,
    wait,
};

/// Checks that all running members hold the same state. Authentication must be disabled.
pub(super) async fn agree(cluster: &Cluster) -> Result<()> {
    let running: Vec<&Node> = cluster.nodes.iter().filter(|node| node.process.is_some()).collect();
    // A lease may expire, or a call that timed out may be applied, between two readings.
    let states = wait::until(READY, "the members agree", async || {
        let header = running[0].api()?.get("health").await?.header;
        let revision = header.context("no header")?.revision;
        let mut states = Vec::new();
        for node in &running {
            states.push(State::read(node, revision).await.context(node.name.clone())?);
        }
        ensure!(states.iter().all(|it| it.1 == states[0].1), "{states:#?}");
        anyhow::Ok(states)
    });
    let hashes: Vec<u32> = states.await?.iter().map(|(hash, _)| *hash).collect();
    ensure_safety!(hashes.iter().all(|hash| *hash == hashes[0]), "HashKV differs: {hashes:?}");
    Ok(())
}

/// A member's replicated state, apart from its keys.
#[derive(Debug, PartialEq, Eq)]
struct State {
    compacted: i64,
    leases: Vec<i64>,
    auth_revision: u64,
    /// Users with their roles, roles with their permissions, and members.
    rows: Vec<String>,
}

impl State {
    /// Returns the hash of the keys up to `revision`, and the rest of the state.
    async fn read(node: &Node, revision: i64) -> Result<(u32, Self)> {
        let mut api = node.api()?;
        let mut rows: Vec<String> =
            api.members().await?.iter().map(|member| format!("{member:?}")).collect();
        let (hash, compacted) = api.hash_kv(revision).await?;
        let leases = api.lease.lease_leases(LeaseLeasesRequest {}).await?.into_inner().leases;
        let mut leases: Vec<i64> = leases.iter().map(|lease| lease.id).collect();
        leases.sort_unstable();
        let (users, roles) =
            (names(&mut api, "UserList", ()).await?, names(&mut api, "RoleList", ()).await?);
        rows.push(format!("{users:?} {roles:?}"));
        for name in users.into_iter().filter(|name| name.is_ascii()) {
            rows.push(format!(
                "{:?}",
                names(&mut api, "UserGet", AuthUserGetRequest { name }).await?
            ));
        }
        // From 3.6 on, the role `root` is reported with a permission that is not stored.
        for role in roles.into_iter().filter(|role| role.is_ascii() && role != "root") {
            rows.push(format!(
                "{:?}",
                api.auth.role_get(AuthRoleGetRequest { role }).await?.into_inner().perm
            ));
        }
        let auth = api.auth.auth_status(AuthStatusRequest {}).await?.into_inner();
        Ok((hash, Self { compacted, leases, auth_revision: auth.auth_revision, rows }))
    }
}

/// A response with names of users or roles, which need not be UTF-8.
#[derive(Message)]
struct Names {
    #[prost(bytes = "bytes", repeated, tag = "2")]
    names: Vec<Bytes>,
}

async fn names(api: &mut Api, method: &str, request: impl Message) -> Result<Vec<String>> {
    let (path, request) =
        (format!("/etcdserverpb.Auth/{method}"), Bytes::from(request.encode_to_vec()));
    let response = Names::decode(api.call_encoded(&path, request).await?)?;
    Ok(response.names.iter().map(|name| String::from_utf8_lossy(name).into_owned()).collect())
}
