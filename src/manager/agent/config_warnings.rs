//! Warns about problems that will cause an outage later: expiring or unusable certificates, and an
//! `agent.toml` that would fail at the next start. The warnings go to the log and to `status`; they
//! do not affect the nodes.

pub(crate) mod outdated;

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base::ErrorChain;
use host::CertificateReport;
use spec::{agent_file::AgentFile, tls::bare};
use tls::{Role, TlsError, Usage};

use crate::{
    background::{Periodic, Round},
    cluster::AgentContext,
    error::AgentError,
    group::{
        AgentGroup,
        connection::{Dialer, pair},
    },
};

/// Interval between certificate checks.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Checks that the certificates in an `agent.toml` allow connections with other agents.
///
/// # Errors
/// The problem and the affected file.
pub fn check_agent_file(file: &AgentFile, now: SystemTime) -> Result<(), AgentError> {
    evaluate(file, now)?;
    if let Some(dialer) = Dialer::of(file) {
        dialer.tls()?;
    }
    Ok(())
}

/// Checks that the certificate is valid and belongs to this host's agent.
fn evaluate(file: &AgentFile, now: SystemTime) -> Result<(), AgentError> {
    let Some(tls) = &file.tls else { return Ok(()) };
    let found = tls::check(&pair(tls), &tls.trusted, Usage::Both, &[], now)?;
    if found.role() == Some(Role::Agent) && found.host() == Some(bare(&file.host)) {
        return Ok(());
    }
    Err(AgentError::WrongCertificate {
        file: tls.certificate.clone(),
        host: file.host.clone(),
        found: found.subject,
    })
}

/// The report on the agent's own certificate, or `None` without TLS.
pub(crate) fn certificate(group: &AgentGroup, now: SystemTime) -> Option<CertificateReport> {
    let file = &group.file;
    let tls = file.tls.as_ref()?;
    let report = host::read_certificate(&tls.certificate, Some(&tls.trusted), now);
    let fault = evaluate(file, now).err().or_else(|| group.peers.obstacle().map(AgentError::from));
    let warning = fault.map(|fault| {
        let again = match &fault {
            // `pki issue` would have to reach this agent.
            AgentError::Tls(TlsError::Expired { .. } | TlsError::Unreadable { .. })
                if tls.certificate.with_file_name(tls::issuer::ISSUER_FILE).exists() =>
            {
                " (fix the cause of the failed renewal, or enrol this host again with \
                 `etcd-manager join --again`)"
                    .to_owned()
            }
            AgentError::Tls(TlsError::Expired { .. } | TlsError::Unreadable { .. }) => {
                format!(" (`etcd-manager pki issue {} --renew`, docs/pki.md)", file.host)
            }
            _ => String::new(),
        };
        format!("{}{again}", ErrorChain(&fault))
    });
    Some(CertificateReport { warning: warning.or(report.warning), ..report })
}

/// The agent's other current warnings.
pub(crate) fn group_warnings(group: &AgentGroup) -> Vec<String> {
    let unused = group.peers.fault();
    let unused = unused
        .map(|why| format!("cannot use the new certificates, so the old ones stay in use: {why}"));
    let unserved = group.unserved.lock().clone();
    let unserved = unserved.map(|why| format!("other agents cannot reach this one: {why}"));
    let lost =
        group.file.fault().map(|why| format!("the agent would fail at its next start: {why}"));
    let refused = group.refused_edit.lock().clone();
    let metrics = group.metrics_error.lock().clone();
    let returned = group.returned.lock().clone().into_values();
    let clones = group.clones.suspects.lock().clone().into_values();
    [unused, unserved, lost, metrics, refused]
        .into_iter()
        .flatten()
        .chain(returned)
        .chain(clones)
        .collect()
}

/// Logs certificate warnings when they change, and again once a day.
#[derive(Debug, Default)]
pub(crate) struct CertificateLog {
    logged: BTreeMap<String, String>,
    day: Option<u64>,
}

impl Periodic for CertificateLog {
    const NAME: &'static str = "certificate warnings";
    const PERIOD: Duration = POLL_INTERVAL;

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let since =
            cluster.host.settings.clock.wall().duration_since(UNIX_EPOCH).unwrap_or_default();
        if self.day.replace(since.as_secs() / DAY.as_secs()) != self.day {
            self.logged.clear();
        }
        let found = warnings(cluster);
        for (whose, warning) in &found {
            if self.logged.get(whose) != Some(warning) {
                tracing::warn!("{whose}: {warning}");
            }
        }
        self.logged = found;
        Round::Done
    }

    /// The first round runs at once.
    async fn wake(&mut self, _cluster: &AgentContext) {
        if self.day.is_some() {
            std::future::pending::<()>().await;
        }
    }
}

/// The certificate warnings of this agent and its running nodes, by name.
fn warnings(cluster: &AgentContext) -> BTreeMap<String, String> {
    let now = cluster.host.settings.clock.wall();
    let own = cluster.group.as_ref().and_then(|group| certificate(group, now));
    let own = own.map(|found| ("this agent".to_owned(), found));
    let nodes = cluster.host.nodes().into_iter().filter_map(|(name, node)| {
        let launch = node.state.borrow().phase.running()?.launch.clone();
        Some((name, host::first_certificate_to_expire(&launch, now)?))
    });
    let all = own.into_iter().chain(nodes);
    all.filter_map(|(whose, found)| Some((whose, found.warning?))).collect()
}
