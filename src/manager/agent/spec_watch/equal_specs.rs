//! Makes the first apply automatically, once the agents on all hosts have the same spec file
//! (`spec` in `agent.toml`) and no spec was ever applied.

use std::time::Duration;

use control::Leadership;
use futures::future::join_all;
use spec::Loaded;
use tokio_stream::StreamExt;
use wire::agentpb::{ApplyRequest, progress::Kind};

use crate::{
    group::{AgentGroup, connection::Target, peers::PeerError},
    group_membership::form_group,
    progress::Origin,
    requests::{Call, RequestRouter},
    spec_watch::load_unwritten,
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Another host is not known to have the same spec file.
#[derive(Debug, thiserror::Error)]
enum Mismatch {
    #[error("the agent on {0} has no readable spec file")]
    NoFile(String),
    #[error("the spec file on {0} differs")]
    Differs(String),
    #[error("the agent on {0} is unreachable: {1}")]
    Unreachable(String, PeerError),
}

/// Runs until any spec is committed.
pub(crate) async fn run(router: RequestRouter, group: std::sync::Arc<AgentGroup>) {
    let Some(path) = group.file.spec.clone() else { return };
    let mut reported = String::new();
    // The revision survives `destroy`, so a leftover file does not recreate the cluster.
    while router.cluster.control.state().spec_revision() == 0 {
        tokio::time::sleep(POLL_INTERVAL).await;
        let Some(Ok(loaded)) = load_unwritten(&path) else { continue };
        if !is_its_turn(&router, &group, &loaded) {
            continue;
        }
        if let Err(mismatch) = all_have_it(&group, &loaded).await {
            let reason = mismatch.to_string();
            if reason != reported {
                tracing::info!("not applying {} automatically: {reason}", path.display());
                reported = reason;
            }
            continue;
        }
        let ended = apply(&router, loaded).await;
        if ended != reported {
            tracing::info!(
                "all hosts have the same {}; result of the first apply: {ended}",
                path.display()
            );
            reported = ended;
        }
    }
}

/// Only one agent acts: the one on the first host or, once the group exists, the leader.
fn is_its_turn(router: &RequestRouter, group: &AgentGroup, loaded: &Loaded) -> bool {
    match router.cluster.control.leadership() {
        Leadership::NoGroup => {
            form_group::hosts(&loaded.spec).first().is_some_and(|first| *first == group.file.host)
        }
        Leadership::Own(_) => router.cluster.leader_term().is_some(),
        Leadership::Other(_) | Leadership::Nobody => false,
    }
}

async fn all_have_it(group: &AgentGroup, loaded: &Loaded) -> Result<(), Mismatch> {
    let calls = form_group::hosts(&loaded.spec).into_iter().map(|host| async move {
        if host == group.file.host {
            return Ok(());
        }
        let address = format!("{host}:{}", loaded.spec.agent.port);
        let handshake = group.peers.handshake(Target { host: &host, address: &address }).await;
        match handshake {
            Ok(handshake) if handshake.spec_digest == loaded.digest => Ok(()),
            Ok(handshake) if handshake.spec_digest.is_empty() => Err(Mismatch::NoFile(host)),
            Ok(_) => Err(Mismatch::Differs(host)),
            Err(error) => Err(Mismatch::Unreachable(host, error)),
        }
    });
    join_all(calls).await.into_iter().collect()
}

/// Applies the spec and returns the final line. Dropping the stream earlier would interrupt the
/// request. The caller retries after a refusal.
async fn apply(router: &RequestRouter, loaded: Loaded) -> String {
    let request = ApplyRequest {
        text: loaded.text,
        source: loaded.spec.source.to_string_lossy().into_owned(),
        timeout_ms: 0,
        // Succeeds only if no other apply came first.
        expect: Some(0),
        ..ApplyRequest::default()
    };
    let mut lines = match router.route(Call::Apply(request), Origin::Operator).await {
        Ok(lines) => lines.into_inner(),
        Err(status) => return status.message().to_owned(),
    };
    let mut ended = String::new();
    while let Some(Ok(line)) = lines.next().await {
        if line.kind() == Kind::End {
            ended = line.text;
        }
    }
    ended
}
