//! Identifies who made a request, for the event history. The description is never used to authorize
//! anything.

use std::sync::Arc;

use base::ErrorChain;
use control::{ControlError, ControlState, Entry};
use nix::unistd::{Uid, User};
use tonic::{Request, metadata::MetadataValue, transport::server::UdsConnectInfo};

use crate::{cluster::AgentContext, group_membership::authorize::Caller, progress::forwarded};

/// The metadata key under which a forwarding agent names the original requester.
const REQUESTER: &str = "etcd-manager-requester-bin";
/// Longer descriptions are cut, because every event is kept in each snapshot.
const LENGTH_MAX: usize = 200;

/// Describes the sender of a request.
pub(crate) fn of<T>(cluster: &AgentContext, request: &Request<T>) -> String {
    let socket = request.extensions().get::<UdsConnectInfo>();
    let text = if let Some(peer) = socket.and_then(|socket| socket.peer_cred) {
        let user = User::from_uid(Uid::from_raw(peer.uid())).ok().flatten();
        let user = user.map_or_else(|| peer.uid().to_string(), |user| user.name);
        let claim = peer.pid().and_then(sudo_user);
        let claim = claim.map_or_default(|name| format!(" (claimed: sudo by {name})"));
        format!("user {user}{}{claim}", on_host(cluster))
    } else {
        let named = request.metadata().get_bin(REQUESTER).and_then(|value| value.to_bytes().ok());
        let named = named.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        over_tcp(Caller::of_request(request).as_ref(), named)
    };
    printable(&text)
}

/// Makes a client's text fit for an event.
pub(super) fn printable(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(LENGTH_MAX).collect()
}

/// The requester of a change that this agent derives from a spec file on its host.
pub(crate) fn own(cluster: &AgentContext) -> String {
    format!("the agent{}", on_host(cluster))
}

/// With TLS, only an agent may name another requester.
fn over_tcp(caller: Option<&Caller>, named: Option<String>) -> String {
    match caller {
        Some(caller) if caller.host().is_ok() => {
            named.unwrap_or_else(|| format!("agent certificate {}", caller.name()))
        }
        Some(caller) => format!("certificate {}", caller.name()),
        None => named.unwrap_or_else(|| "unauthenticated client".to_owned()),
    }
}

fn on_host(cluster: &AgentContext) -> String {
    cluster.host.name().map_or_default(|host| format!(" on {host}"))
}

/// `SUDO_USER` of a process. Any process can set it, so it is only a claim.
fn sudo_user(pid: i32) -> Option<String> {
    let variables = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let name = variables.split(|byte| *byte == 0).find_map(|it| it.strip_prefix(b"SUDO_USER="))?;
    Some(String::from_utf8_lossy(name).into_owned()).filter(|name| !name.is_empty())
}

/// Wraps a message in a forwarded request that names its original requester.
pub(crate) fn forwarded_for<T>(requester: &str, message: T) -> Request<T> {
    let mut request = forwarded(message);
    request.metadata_mut().insert_bin(REQUESTER, MetadataValue::from_bytes(requester.as_bytes()));
    request
}

/// Like [`AgentContext::commit_as_leader`], and names the requester in the entry's event.
pub(crate) async fn commit(
    cluster: &AgentContext,
    requester: &str,
    entry: Entry,
) -> Result<Arc<ControlState>, ControlError> {
    let term = cluster.leader_term().ok_or(ControlError::NotLeading)?;
    cluster.control.commit_for(requester, Some(term), entry).await
}

/// Records a request that has no control entry of its own. A failure does not stop the request.
pub(crate) async fn record(cluster: &AgentContext, requester: &str, what: String) {
    tracing::info!("{requester} requests: {what}");
    if let Err(error) = cluster.control.commit_for(requester, None, Entry::event(what)).await {
        tracing::warn!("cannot record the request as an event: {}", ErrorChain(&error));
    }
}

/// Like [`record`], for a request that must not wait for a quorum of agents.
pub(crate) fn record_later(cluster: &Arc<AgentContext>, requester: String, what: String) {
    let cluster = cluster.clone();
    tokio::spawn(async move { record(&cluster, &requester, what).await });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_names_the_original_requester_or_is_named_itself() {
        let agent = Caller::agent_of("h1");
        let alice = "certificate CN=alice".to_owned();
        assert_eq!(over_tcp(Some(&agent), Some(alice.clone())), alice);
        assert_eq!(over_tcp(Some(&agent), None), "agent certificate CN=h1");
        assert_eq!(over_tcp(None, None), "unauthenticated client");
    }
}
