//! Sends the encrypted CA archive to the agents, which store it with the backups.

use std::{path::Path, time::Duration};

use base::certificates::EncryptedCa;
use pki::store::{PkiError, Store};
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::{StoreCaRequest, StoreCaResponse, agent_client::AgentClient};

use super::{ArchiveError, CaArchive, hosts_keyring};
use crate::{
    connect,
    environment::Environment,
    host_files::HostFiles,
    outcome::Failure,
    provision::{enrol::ledger::Ledger, lost_cluster},
    reporter::Reporter,
};

const ANSWER_MAX: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(250);

#[derive(Debug, thiserror::Error)]
pub enum SendError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Pki(#[from] PkiError),
    #[error("no agent answers")]
    NoAnswer,
    #[error("{0}")]
    Refused(String),
}

impl SendError {
    pub fn warning(&self) -> String {
        format!(
            "warning: cannot update the CA that is stored with the backups: {self}. To try again, run `etcd-manager apply` on this machine"
        )
    }
}

pub fn is_enabled(spec: &ClusterSpec) -> bool {
    spec.backup.as_ref().is_some_and(|backup| backup.include_ca)
}

/// A key that `new` would have the CA encrypted to, and `old` would not. A spec from the agents that
/// adds one must not replace the spec file automatically, because a host could then obtain the CA.
pub fn added_recipient<'a>(old: &ClusterSpec, new: &'a ClusterSpec) -> Option<&'a String> {
    let known = old.backup.as_ref().filter(|it| it.include_ca);
    let mut keys = new.backup.iter().filter(|it| it.include_ca).flat_map(|it| &it.recipients);
    keys.find(|key| known.is_none_or(|it| !it.recipients.contains(key)))
}

/// Updates the stored archive after `spec` was applied, if this machine has the spec file and the CA. A
/// failure is only a warning, because the command's own work is done.
pub async fn update(
    agent: &mut AgentClient<Channel>,
    spec: &ClusterSpec,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) {
    // `spec` may have come from the agents, which must not choose the recipients.
    if !is_enabled(spec) || !spec.source.is_file() {
        return;
    }
    let own = spec::load(&spec.source).ok().map(|loaded| loaded.spec);
    let Some(own) = own.filter(|own| own.name == spec.name && is_enabled(own)) else { return };
    let Ok(Some(Ledger { pki })) = Ledger::find(&own) else { return };
    if let Err(error) = Box::pin(send(agent, &pki, &own, environment, reporter)).await {
        reporter.error(&error.warning());
    }
}

/// Sends the archive unless the agents have it. `spec` must come from a file on this machine, and
/// `pki` must not be locked.
pub async fn send(
    agent: &mut AgentClient<Channel>,
    pki: &Path,
    spec: &ClusterSpec,
    environment: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<(), SendError> {
    let Environment { disk, clock, .. } = environment;
    lost_cluster::mark_created(pki, &**disk).map_err(ArchiveError::from)?;
    let archive = CaArchive::collect(&Store::open(disk.clone(), pki, &**clock)?, spec)?;
    let recipients = spec.backup.as_ref().map_or(&[][..], |backup| &backup.recipients);
    let encrypted = archive.encrypt(recipients, &hosts_keyring(&**disk, pki, spec)?)?;
    for path in archive.missing_files(spec) {
        reporter.error(&format!(
            "warning: a rebuild needs {}, but this machine has no copy to store with the backups. Copy it from a host to {}, and run `etcd-manager apply`",
            path.display(),
            HostFiles::of(pki).source(spec, path).display()
        ));
    }
    let stored = call(agent, StoreCaRequest::default()).await?;
    if stored.digest == encrypted.digest && encrypted.is_encrypted_to(&stored.recipients) {
        return Ok(());
    }
    let EncryptedCa { fingerprint, recipients, digest, data: content } = encrypted;
    let request = StoreCaRequest { fingerprint, recipients, digest, data: content.into() };
    call(agent, request).await.map(drop)
}

/// Waits until the agents confirm that the backups have the current rebuild kit. Returns their summary,
/// or `None` without `include-ca`.
pub async fn await_kit(
    agent: &mut AgentClient<Channel>,
    limit: Duration,
) -> Result<Option<String>, Failure> {
    let deadline = tokio::time::Instant::now() + limit;
    while let Some(report) = connect::status(agent).await?.backup.and_then(|it| it.rebuild)
        && report.configured
    {
        if report.ready {
            return Ok(Some(report.summary));
        }
        if tokio::time::Instant::now() >= deadline {
            let text = format!("the cluster is {}. See `etcd-manager status`", report.summary);
            return Err(Failure::failed(text));
        }
        tokio::time::sleep(POLL).await;
    }
    Ok(None)
}

async fn call(
    agent: &mut AgentClient<Channel>,
    request: StoreCaRequest,
) -> Result<StoreCaResponse, SendError> {
    match tokio::time::timeout(ANSWER_MAX, agent.store_ca(request)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(SendError::Refused(agent::connection::reason(&status))),
        Err(_elapsed) => Err(SendError::NoAnswer),
    }
}
