//! Exchanges the records of issued certificates between a PKI directory and its cluster.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use agent::{ClientCertificateReport, StatusReport, connection};
use base::certificates::IssuedCertificate;
use pki::{ledger::Ledger, store::AUTHORITY};
use spec::tls::BUNDLE_FILE;
use tls::authority;
use tonic::transport::Channel;
use wire::agentpb::{CertificatesRequest, CertificatesResponse, agent_client::AgentClient};

use crate::{connect::context, session::Session};

const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The most records in one call, and so in one control entry.
const BATCH_MAX: usize = 500;

/// The kind of command that contacts the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Contact {
    /// It registers nothing if the agents could no longer be downgraded afterwards.
    Reading,
    Changing,
}

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    #[error("no agent answers")]
    NoAnswer,
    #[error("the agent does not trust this CA")]
    OtherAuthority,
    #[error("{0}")]
    Refused(String),
    #[error("invalid certificate list: {0}")]
    Format(#[from] serde_json::Error),
}

/// Adds the cluster's records to the ledger of `dir`, and registers those that the cluster lacks.
/// The ledger may have gained records even after an error.
pub async fn exchange(
    agent: &mut AgentClient<Channel>,
    dir: &Path,
    ledger: &mut Ledger,
    now_ms: u64,
    contact: Contact,
) -> Result<(), ExchangeError> {
    let answer = call(agent, &[], contact).await?;
    if !is_trusted(dir, &answer) {
        return Err(ExchangeError::OtherAuthority);
    }
    merge(agent, answer, ledger, now_ms, contact).await
}

/// Registers the certificates in the cluster's PKI directory, and returns the combined records.
/// Does nothing unless that directory is on this machine and the caller is an operator. It neither
/// locks nor changes the directory, so it cannot disturb a `pki` command.
pub async fn register(
    agent: &mut AgentClient<Channel>,
    spec_file: &Path,
    contact: Contact,
    session: &mut Session,
) -> Option<Ledger> {
    let dirs = local_dirs(spec_file);
    if dirs.is_empty() {
        return None;
    }
    let answer = call(agent, &[], contact).await.ok()?;
    let dir = dirs.iter().find(|dir| is_trusted(dir, &answer))?;
    let environment = session.environment();
    let mut note = |error: &dyn std::error::Error| {
        session.note(&format!("cannot register the certificates in {}: {error}", dir.display()));
    };
    let mut ledger = Ledger::read(&*environment.disk, dir).inspect_err(|error| note(error)).ok()?;
    let now_ms = base::unix_ms(environment.clock.wall());
    if let Err(error) = merge(agent, answer, &mut ledger, now_ms, contact).await {
        note(&error);
    }
    Some(ledger)
}

/// Like [`register`], and updates a report that was made before the registration.
pub async fn register_and_update(
    agent: &mut AgentClient<Channel>,
    report: &mut StatusReport,
    spec_file: &Path,
    session: &mut Session,
) {
    if report.members.is_empty() || report.control_quorum_lost {
        return;
    }
    let Some(ledger) = Box::pin(register(agent, spec_file, Contact::Reading, session)).await else {
        return;
    };
    let now_ms = base::unix_ms(session.environment.clock.wall());
    let mut all = ClientCertificateReport::list(ledger.unrevoked(), now_ms);
    // An old copy of the PKI directory does not know the certificates of a newer CA.
    for reported in &report.client_certificates {
        // Only the agent knows which long-expired certificates belong to users of the spec.
        let is_lapsed = all.iter().all(|it| it.holder != reported.holder);
        if is_lapsed || !ledger.unrevoked().any(|it| it.serial == reported.serial) {
            all.retain(|it| it.holder != reported.holder);
            all.push(reported.clone());
        }
    }
    report.set_client_certificates(all);
}

/// The cluster's recorded certificates, and its revoked serial numbers.
pub async fn recorded(
    agent: &mut AgentClient<Channel>,
) -> Result<(Vec<IssuedCertificate>, Vec<String>), ExchangeError> {
    let answer = call(agent, &[], Contact::Reading).await?;
    Ok((serde_json::from_str(&answer.issued)?, answer.revoked))
}

async fn merge(
    agent: &mut AgentClient<Channel>,
    answer: CertificatesResponse,
    ledger: &mut Ledger,
    now_ms: u64,
    contact: Contact,
) -> Result<(), ExchangeError> {
    ledger.merge([], answer.revoked);
    let recorded: Vec<IssuedCertificate> = serde_json::from_str(&answer.issued)?;
    let known: BTreeSet<String> = recorded.iter().map(|it| it.serial.clone()).collect();
    ledger.merge(recorded, []);
    // The agent keeps the last certificate of a declared user, however old.
    let last = base::certificates::newest(ledger.unrevoked(), 0);
    let is_missing = |it: &&IssuedCertificate| {
        (it.is_tracked(now_ms) || last.contains(it)) && !known.contains(&it.serial)
    };
    for batch in Vec::from_iter(ledger.unrevoked().filter(is_missing)).chunks(BATCH_MAX) {
        call(agent, batch, contact).await?;
    }
    Ok(())
}

async fn call(
    agent: &mut AgentClient<Channel>,
    offered: &[&IssuedCertificate],
    contact: Contact,
) -> Result<CertificatesResponse, ExchangeError> {
    let issued = serde_json::to_string(offered)?;
    let request = CertificatesRequest {
        issued,
        keeps_log_version: contact == Contact::Reading,
        ..CertificatesRequest::default()
    };
    match tokio::time::timeout(ANSWER_MAX, agent.certificates(request)).await {
        Ok(Ok(answer)) => Ok(answer.into_inner()),
        Ok(Err(status)) => Err(ExchangeError::Refused(connection::reason(&status))),
        Err(_elapsed) => Err(ExchangeError::NoAnswer),
    }
}

/// Whether the agent trusts the signing CA of this PKI directory.
fn is_trusted(dir: &Path, answer: &CertificatesResponse) -> bool {
    let own = pki::store::leaf(&dir.join(AUTHORITY).join(BUNDLE_FILE));
    own.is_ok_and(|own| authority::parse_all(&answer.bundle).contains(&own))
}

/// The PKI directories with a CA that this machine knows, of any cluster.
fn local_dirs(spec_file: &Path) -> Vec<PathBuf> {
    let mut dirs = vec![PathBuf::from("pki"), spec_file.with_file_name("pki")];
    dirs.extend(context::load().into_iter().flat_map(|it| it.all).filter_map(|it| it.pki));
    // A pipe cannot be read a second time.
    if spec_file.is_file() {
        dirs.extend(spec::load_despite_errors(spec_file).ok().and_then(|spec| spec.pki));
    }
    dirs.retain(|dir| dir.join(AUTHORITY).exists());
    dirs
}
