//! Publishes this member's name and client URLs through the log. The client port opens only
//! afterwards.

use std::{sync::Arc, time::Duration};

use base::versions::{NodeVersion, Release};
use state::{ApiError, Response, membership::Attributes};
use wire::{etcdserverpb::InternalRaftRequest, membershippb};

use super::Server;

const RETRY: Duration = Duration::from_millis(100);
/// A proposal can be lost on its way to the leader, and the request timeout grows with the election
/// timeout. Publishing twice is harmless.
const ATTEMPT_MAX: Duration = Duration::from_secs(10);
/// Timeout for another member's version. It delays the start, so it is short.
const VERSION_LIMIT: Duration = Duration::from_millis(500);

/// Retries until the member is published or the server stops.
pub(super) async fn run(server: Arc<Server>) {
    let attributes = Attributes {
        name: server.settings.name.clone(),
        client_urls: server.settings.client_urls.clone(),
    };
    let mut stop = server.stop.subscribe();
    loop {
        let tried = tokio::select! {
            tried = publish(&server, &attributes) => tried,
            () = published_by_snapshot(&server, &attributes) => break,
            () = tokio::time::sleep(ATTEMPT_MAX) => Err(ApiError::Timeout),
            _ = stop.wait_for(Option::is_some) => return,
        };
        match tried {
            Ok(_) => break,
            Err(error) => {
                tracing::warn!(%error, "failed to publish local member; retrying");
                tokio::time::sleep(RETRY).await;
            }
        }
    }
    tracing::info!(
        member = %server.member,
        name = server.settings.name,
        "published local member to cluster through raft"
    );
    server.ready.send_replace(true);
}

async fn publish(server: &Server, attributes: &Attributes) -> Result<Response, ApiError> {
    if !takes_v3_entry(server).await? {
        let path = format!("/0/members/{}/attributes", server.member);
        return server.propose_v2(path, attributes.to_json()).await;
    }
    let Attributes { name, client_urls } = attributes.clone();
    let cluster_member_attr_set = Some(membershippb::ClusterMemberAttrSetRequest {
        member_id: server.member.get(),
        member_attributes: Some(membershippb::Attributes { name, client_urls }),
    });
    server.propose_own(InternalRaftRequest { cluster_member_attr_set, ..Default::default() }).await
}

/// Whether no member is older than 3.5. Otherwise the v2 format is used, which 3.3 to 3.6 apply.
async fn takes_v3_entry(server: &Server) -> Result<bool, ApiError> {
    let is_certain = || {
        let lowest = server.downgrade_release().or_else(|| server.membership.cluster_release());
        server.version() > NodeVersion::V3_5 || lowest >= Some(Release::V3_5)
    };
    if is_certain() {
        return Ok(true);
    }
    let leader = tokio::time::timeout(server.settings.request_timeout(), server.wait_for_leader(0));
    leader.await.map_err(|_elapsed| ApiError::Timeout)??;
    // A joining member knows neither the cluster version nor the members until it has caught up.
    server.linearizable_read().await?;
    if is_certain() {
        return Ok(true);
    }
    // Once a leader has decided on 3.3 or 3.4, any member may return to that version.
    let is_undecided = server.membership.cluster_release() < Some(Release::V3_3);
    Ok(is_undecided && server.poll_versions(VERSION_LIMIT).await.take_v3_entries())
}

/// Resolves when a newly installed leader snapshot contains these attributes. The snapshot then
/// covers the proposal's entry, so its waiter never completes. This is common when a member joins a
/// cluster with a short log.
async fn published_by_snapshot(server: &Server, attributes: &Attributes) {
    let mut taken = server.snapshot_taken.subscribe();
    while taken.changed().await.is_ok() {
        let member = server.membership.member(server.member);
        let published = member.is_some_and(|member| {
            member.name == attributes.name && member.client_urls == attributes.client_urls
        });
        if published {
            return;
        }
    }
    std::future::pending::<()>().await;
}
