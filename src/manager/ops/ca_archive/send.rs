//! Sends the encrypted CA archive to the agents, which store it with the backups.

use std::{path::Path, time::Duration};

use base::certificates::EncryptedCa;
use host::problem::{ProblemCode, Subject};
use pki::store::{PkiError, Store, is_keyless};
use spec::ClusterSpec;
use tonic::transport::Channel;
use wire::agentpb::{StoreCaRequest, StoreCaResponse, agent_client::AgentClient};

use super::{
    ArchiveError, CaArchive, KEY, has_unknown_secrets, hosts_keyring, issuers, known_secrets,
    last_copy,
};
use crate::{
    certificates::{self, Contact},
    connect,
    environment::Environment,
    host_files::{self, HostFiles},
    outcome::Failure,
    provision::{enrol::ledger::Ledger, lost_cluster},
    session::Session,
};

const ANSWER_MAX: Duration = Duration::from_secs(20);
/// The agents check a destination again after each change or backup, so a warning may be outdated
/// for this long.
const WARNING_MAX: Duration = Duration::from_secs(20);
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
    #[error(
        "another workstation has stored secrets that this one lacks\nTo fetch them, run `etcd-manager apply --offline-key FILE`"
    )]
    UnknownSecrets,
    #[error(
        "the applied spec names secrets that your spec file lacks\nRun `etcd-manager spec --write`, then `etcd-manager apply`"
    )]
    OutdatedSpec,
    #[error(
        "`recipients` under [backup] differs from the applied spec\nUpdate your spec file, for example with `git pull`. If the change is your own, apply it"
    )]
    OtherRecipients,
}

impl SendError {
    /// Whether this directory lacks the changes of another workstation.
    pub const fn is_outdated(&self) -> bool {
        matches!(self, Self::UnknownSecrets | Self::OutdatedSpec | Self::OtherRecipients)
    }

    pub fn warning(&self) -> String {
        let retry = ". To try again, run `etcd-manager apply` on this machine";
        let advice = if self.is_outdated() { "" } else { retry };
        format!("warning: cannot update the CA that is stored with the backups: {self}{advice}")
    }
}

pub fn is_enabled(spec: &ClusterSpec) -> bool {
    spec.backup.as_ref().is_some_and(|backup| backup.include_ca)
}

/// The destination from which the cluster would be rebuilt. `backup setup` appends a directory.
pub fn destination(spec: &ClusterSpec) -> Option<String> {
    let backup = spec.backup.as_ref().filter(|it| it.include_ca)?;
    let dir = || Some(backup.to.last()?.display().to_string());
    backup.stores.first().map(ToString::to_string).or_else(dir)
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
pub async fn update(agent: &mut AgentClient<Channel>, spec: &ClusterSpec, session: &mut Session) {
    // `spec` may have come from the agents, which must not choose the recipients.
    if !is_enabled(spec) || !spec.source.is_file() {
        return;
    }
    let own = spec::load(&spec.source).ok().map(|loaded| loaded.spec);
    let Some(own) = own.filter(|own| own.name == spec.name && is_enabled(own)) else { return };
    let Ok(Some(Ledger { pki })) = Ledger::find(&own) else { return };
    if let Err(error) = Box::pin(send(agent, &pki, &own, session)).await {
        session.error(&error.warning());
    }
}

/// Sends the archive unless the agents have it. `spec` must come from a file on this machine, and
/// `pki` must not be locked.
pub async fn send(
    agent: &mut AgentClient<Channel>,
    pki: &Path,
    spec: &ClusterSpec,
    session: &mut Session,
) -> Result<(), SendError> {
    let environment = &*session.environment();
    let Environment { disk, clock, .. } = environment;
    // Without the key, a command changes only records that the agents put in the kit themselves.
    if is_keyless(pki) && disk::read(&**disk, &pki.join(KEY)).is_err() {
        return Ok(());
    }
    let store = Store::open(disk.clone(), pki, &**clock)?;
    Box::pin(send_from(agent, &store, spec, session)).await
}

/// Like [`send`], for a directory that is locked and has the CA's key.
pub async fn send_from(
    agent: &mut AgentClient<Channel>,
    store: &Store,
    spec: &ClusterSpec,
    session: &mut Session,
) -> Result<(), SendError> {
    let Store { disk, dir: pki, .. } = store;
    lost_cluster::mark_created(pki, &**disk).map_err(ArchiveError::from)?;
    let (mut ledger, now_ms) = (store.ledger()?, base::unix_ms(store.now));
    // Adds the records of other workstations. After a failure, the rest of the kit still has them.
    drop(Box::pin(certificates::exchange(agent, pki, &mut ledger, now_ms, Contact::Reading)).await);
    store.save_ledger(&ledger)?;
    Box::pin(issuers::refresh(agent, store, spec, session)).await;
    let archive = CaArchive::collect(store, spec)?;
    archive.mark_known(store).map_err(ArchiveError::from)?;
    let known = known_secrets(store);
    let recipients = spec.backup.as_ref().map_or(&[][..], |backup| &backup.recipients);
    let hosts_keys = hosts_keyring(&**disk, pki, spec);
    // An outdated spec names a key of the hosts that is no longer stored.
    if hosts_keys.is_err()
        && let Some(applied) = Box::pin(issuers::applied(agent, spec)).await
        && applied.backup.is_some_and(|it| it.recipients != recipients)
    {
        return Err(SendError::OtherRecipients);
    }
    let encrypted = archive.encrypt(recipients, &hosts_keys?)?;
    for path in archive.missing_files(spec) {
        session.warning(&format!(
            "a rebuild needs {}, but this machine has no copy to store with the backups. Copy it from a host to {}, and run `etcd-manager apply`",
            path.display(),
            HostFiles::of(pki).source(spec, path).display()
        ));
    }
    let stored = call(agent, StoreCaRequest::default()).await?;
    if stored.digest == encrypted.digest && encrypted.is_encrypted_to(&stored.recipients) {
        return Ok(());
    }
    let applied = Box::pin(issuers::applied(agent, spec)).await;
    let backup = applied.as_ref().and_then(|it| it.backup.as_ref());
    if backup.is_some_and(|it| !encrypted.is_encrypted_to(&it.recipients)) {
        return Err(SendError::OtherRecipients);
    }
    if has_unknown_secrets(&stored.digest, &known) {
        // A lost offline key or a dropped CA must not block its own replacement.
        if encrypted.is_encrypted_to(&stored.recipients) && !Box::pin(is_dropped(agent)).await {
            return Err(SendError::UnknownSecrets);
        }
        session.warning("this machine's copies of the hosts' secrets replace those that another workstation stored\nTo compare them with the hosts' files, run `etcd-manager apply --ssh root`");
    }
    if applied.is_some_and(|it| !host_files::secrets(&it).is_subset(&host_files::secrets(spec))) {
        return Err(SendError::OutdatedSpec);
    }
    let EncryptedCa { fingerprint, recipients, digest, data: content } = encrypted.clone();
    let request = StoreCaRequest {
        fingerprint,
        recipients,
        digest,
        data: content.into(),
        wants_stored: false,
        replaces: Some(stored.digest),
    };
    call(agent, request).await?;
    if is_keyless(pki)
        && let Err(failure) = last_copy::write(&**disk, pki, &encrypted)
    {
        session.warning(&failure.text);
    }
    Ok(())
}

/// Encrypts the archive into its directory, for a CA that was replaced while no agent can be reached.
/// The next [`send`] that reaches one stores it.
pub fn keep_for_later(store: &Store, spec: &ClusterSpec) -> Result<(), Failure> {
    let recipients = spec.backup.as_ref().map_or(&[][..], |backup| &backup.recipients);
    let hosts_keys = hosts_keyring(&*store.disk, &store.dir, spec)?;
    let encrypted = CaArchive::collect(store, spec)?.encrypt(recipients, &hosts_keys)?;
    last_copy::write(&*store.disk, &store.dir, &encrypted)
}

/// Returns the stored archive, and the CA bundle that the agent trusts.
pub(super) async fn fetch(
    agent: &mut AgentClient<Channel>,
) -> Result<(Option<EncryptedCa>, String), SendError> {
    let request = StoreCaRequest { wants_stored: true, ..StoreCaRequest::default() };
    let StoreCaResponse { fingerprint, recipients, digest, data: file, bundle, .. } =
        call(agent, request).await?;
    let stored = EncryptedCa { fingerprint, recipients, digest, data: file.to_vec() };
    Ok((Some(stored).filter(|it| !it.data.is_empty()), bundle))
}

/// Whether the stored archive holds a CA that the cluster no longer trusts.
async fn is_dropped(agent: &mut AgentClient<Channel>) -> bool {
    let Ok((Some(stored), bundle)) = fetch(agent).await else { return false };
    !tls::authority::fingerprints(&bundle).contains(&stored.fingerprint)
}

/// Waits until the agents confirm that the backups have the current rebuild kit. Returns their summary,
/// or `None` without `include-ca`. It does not wait for a cause that only the operator can remove.
pub async fn await_kit(
    agent: &mut AgentClient<Channel>,
    limit: Duration,
) -> Result<Option<String>, Failure> {
    let start = tokio::time::Instant::now();
    while let status = connect::status(agent).await?
        && let Some(report) = status.backup.as_ref().and_then(|it| it.rebuild.as_ref())
        && report.configured
    {
        if report.ready {
            return Ok(Some(report.summary.clone()));
        }
        if let Some(remedy) = report.remedy.as_ref().filter(|_| report.blocked) {
            return Ok(Some(format!("is {}. {remedy}", report.summary)));
        }
        let mut problems = status.problems().into_iter();
        let has_warning = problems
            .any(|it| it.code == ProblemCode::RebuildNotReady && it.subject == Subject::Cluster);
        if start.elapsed() >= if has_warning { WARNING_MAX } else { limit } {
            let remedy = report.remedy.as_deref().filter(|_| has_warning);
            let remedy = remedy.unwrap_or("See `etcd-manager status`");
            let text = format!("the cluster is {}. {remedy}", report.summary);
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
