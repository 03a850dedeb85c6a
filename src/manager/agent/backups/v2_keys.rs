//! Reads the cluster's current API v2 keys from the files of a healthy member, on this host or another.

use std::time::Duration;

use base::{
    v2::V2Keys,
    versions::{Capability, Release},
};
use bytes::Bytes;
use client::ClientOptions;
use futures::{StreamExt as _, stream::BoxStream};
use spec::Launch;
use tokio::time::timeout;
use tonic::{Status, transport::Channel};
use wire::agentpb::{V2KeysChunk, V2KeysRequest, agent_client::AgentClient};

use super::{
    dirs::BackupDirs,
    error::{BackupError, Failure, Transient},
    notes::v2_warning,
    sources::sources,
};
use crate::{
    cluster::AgentContext, forward::agent_of, group::connection, hosts, progress::forwarded,
};

/// The timeout for one member. Its log may hold gigabytes.
const READ_MAX: Duration = Duration::from_secs(5 * 60);
const CHUNK_BYTES: usize = 1 << 20;

pub(crate) type V2KeysStream = BoxStream<'static, Result<V2KeysChunk, Status>>;

/// Asks an agent for the cluster's API v2 keys. They include every write that was acknowledged before the call.
///
/// # Errors
/// `FailedPrecondition` if no member's files can be read.
pub async fn read_v2_keys(agent: &mut AgentClient<Channel>) -> Result<V2Keys, Status> {
    receive(agent, tonic::Request::new(V2KeysRequest::default())).await
}

async fn receive(
    agent: &mut AgentClient<Channel>,
    request: tonic::Request<V2KeysRequest>,
) -> Result<V2Keys, Status> {
    let (mut chunks, mut json) = (agent.read_v2_keys(request).await?.into_inner(), Vec::new());
    while let Some(chunk) = chunks.message().await? {
        json.extend_from_slice(&chunk.json);
    }
    serde_json::from_slice(&json)
        .map_err(|error| Status::internal(format!("cannot parse the v2 keys: {error}")))
}

/// Answers `ReadV2Keys`.
pub(crate) async fn answer(cluster: &AgentContext, node: &str) -> Result<V2KeysStream, Status> {
    let only = Some(node).filter(|node| !node.is_empty());
    let keys = Box::pin(read(cluster, only)).await?;
    let json = serde_json::to_vec(&keys).map_err(|error| Status::internal(error.to_string()))?;
    let chunk = |part: &[u8]| V2KeysChunk { json: Bytes::copy_from_slice(part) };
    let chunks: Vec<V2KeysChunk> = json.chunks(CHUNK_BYTES).map(chunk).collect();
    Ok(futures::stream::iter(chunks).map(Ok).boxed())
}

/// Tries each healthy voter, this host's first. With `only`, reads just that node of this host.
pub(super) async fn read(
    cluster: &AgentContext,
    only: Option<&str>,
) -> Result<V2Keys, BackupError> {
    let mut nodes = sources(cluster).await?;
    nodes.retain(|(node, _)| only.is_none_or(|only| only == node && cluster.host.keeps(node)));
    nodes.sort_by_key(|(node, _)| !cluster.host.keeps(node));
    let mut causes = Vec::new();
    for (node, launch) in &nodes {
        match timeout(READ_MAX, read_node(cluster, node, launch)).await {
            Ok(Ok(keys)) => return Ok(keys),
            Ok(Err(error)) if only.is_some() => return Err(error),
            Ok(Err(error)) => causes.push(format!("{node}: {}", error.to_string().trim_end())),
            Err(_elapsed) => causes.push(format!("{node}: no result within {READ_MAX:?}")),
        }
    }
    Err(if causes.is_empty() {
        Transient::NoHealthyNode.into()
    } else {
        Failure::AllHosts(causes).into()
    })
}

/// The fault of a backup whose v2 keys could not be read. It is only logged if the cluster does not serve API v2 and its last backup
/// had no such keys.
pub(super) async fn fault(dirs: &BackupDirs, cause: &BackupError) -> Option<String> {
    let fault = format!("it lacks any API v2 keys, because they cannot be read: {cause}");
    let had_keys = dirs.manifests().await.first().is_some_and(|last| last.facts.v2.is_some());
    let serves = match dirs.cluster.spec() {
        Ok(Some(spec)) => {
            v2_warning(&spec, Some(&hosts::observe(&dirs.cluster, &spec).await)).is_some()
        }
        _ => false,
    };
    if had_keys || serves {
        return Some(fault);
    }
    tracing::warn!("new backup: {fault}");
    None
}

async fn read_node(
    cluster: &AgentContext,
    node: &str,
    launch: &Launch,
) -> Result<V2Keys, BackupError> {
    if !cluster.host.keeps(node) {
        let spec = cluster.spec().map_err(BackupError::invalid_spec)?;
        let host = cluster.host.host_of(node, spec.as_deref());
        let request = forwarded(V2KeysRequest { node: node.to_owned() });
        let keys = async { receive(&mut agent_of(cluster, &host)?, request).await };
        return keys.await.map_err(|status| BackupError::peer(connection::reason(&status)));
    }
    let client =
        host::client_of(&cluster.host, std::slice::from_ref(launch), ClientOptions::default())
            .map_err(BackupError::member)?;
    // A member that answers a linearizable read has applied all earlier writes.
    client.health().await.map_err(BackupError::member)?;
    let status = client.status().await.map_err(BackupError::member)?;
    if Release::parse(&status.version).is_some_and(|release| !release.can(Capability::V2Keys)) {
        return Ok(V2Keys::default());
    }
    Ok(host::node_v2_keys(&cluster.host, node, &status).await?)
}
