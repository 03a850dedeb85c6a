//! Admits and records the commands that write keys themselves: `restore --prefix` and `migrate-v2`.

use std::sync::Arc;

use tonic::{Request, Status};
use wire::agentpb::{AdmitWritesRequest, AdmitWritesResponse};

use crate::{
    admission::Operation, cluster::AgentContext, group_membership::catch_up,
    progress::precondition, requests::requester,
};

/// These commands need only etcd's quorum, so without one of agents the last known state decides.
pub(crate) async fn admit(
    cluster: &Arc<AgentContext>,
    request: &Request<AdmitWritesRequest>,
) -> Result<AdmitWritesResponse, Status> {
    let is_current = catch_up::catch_up(cluster).await.is_ok();
    cluster.admit(Operation::KeyWrites).map_err(precondition)?;
    let (requester, event) =
        (requester::of(cluster, request), requester::printable(&request.get_ref().event));
    match (event.is_empty(), is_current) {
        (true, _) => {}
        (false, true) => requester::record(cluster, &requester, event).await,
        (false, false) => requester::record_later(cluster, requester, event),
    }
    Ok(AdmitWritesResponse {})
}
