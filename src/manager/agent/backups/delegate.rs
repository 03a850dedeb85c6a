//! Passes a backup or a verification on to another host when this one cannot do it, for example because its disk is full.

use tonic::{Status, Streaming};
use wire::agentpb::{
    CreateBackupRequest, Progress, VerifyBackupRequest,
    progress::{Kind, Outcome},
};

use super::{
    catalog::other_hosts,
    error::{BackupError, Failure},
    take::BackupKind,
};
use crate::{
    cluster::AgentContext,
    forward::agent_of,
    group::connection,
    progress::{ProgressSender, forwarded},
};

#[derive(Debug, Clone, Copy)]
pub(super) enum Job<'a> {
    Create(BackupKind),
    /// The backup's ID, or a prefix of it.
    Verify(&'a str),
}

/// Tries the other hosts in turn after this one has failed with `cause`. Returns the last line of
/// the first that succeeds, or the errors of all hosts.
pub(super) async fn delegate(
    cluster: &AgentContext,
    job: Job<'_>,
    cause: BackupError,
    progress: &ProgressSender,
) -> Result<String, BackupError> {
    let mut causes = vec![cause.to_string()];
    let mut is_alike = true;
    for host in other_hosts(cluster) {
        let last = causes.last().map_or("", String::as_str);
        progress.note(format!("warning: {last}; trying {host}")).await;
        let lines = async {
            let mut agent = agent_of(cluster, &host)?;
            let lines = match job {
                Job::Create(kind) => {
                    agent
                        .create_backup(forwarded(CreateBackupRequest {
                            pin: kind == BackupKind::Pinned,
                        }))
                        .await
                }
                Job::Verify(id) => {
                    agent.verify_backup(forwarded(VerifyBackupRequest { id: id.to_owned() })).await
                }
            };
            relay(lines?.into_inner(), progress).await
        };
        match lines.await {
            Ok(end) if end.outcome() == Outcome::Converged => return Ok(end.text),
            Ok(end) => causes.push(end.text),
            Err(status) => causes.push(format!("{host}: {}", connection::reason(&status))),
        }
        is_alike &= causes.last() == Some(&format!("{host}: {cause}"));
    }
    if is_alike && causes.len() > 1 {
        causes = vec![format!("on every host: {cause}")];
    }
    causes.dedup();
    Err(Failure::AllHosts(causes).into())
}

/// Forwards progress lines, and returns the final one.
async fn relay(
    mut lines: Streaming<Progress>,
    progress: &ProgressSender,
) -> Result<Progress, Status> {
    while let Some(line) = lines.message().await? {
        match line.kind() {
            Kind::End => return Ok(line),
            Kind::Step => progress.step(line.text).await,
            Kind::Waiting => progress.waiting(line.text),
            _ => progress.note(line.text).await,
        }
    }
    Err(Status::unavailable("its agent has closed the connection"))
}
