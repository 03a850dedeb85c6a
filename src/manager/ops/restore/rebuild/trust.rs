//! The steps of a rebuild that depend on certificates: the search for the lost cluster, and its revocation.

use std::time::Duration;

use futures::future::try_join_all;
use pki::{
    ledger::Ledger,
    store::{AUTHORITY, Store},
};
use spec::tls::{BUNDLE_FILE, bare};
use tonic::transport::Channel;
use wire::agentpb::{CertificatesRequest, agent_client::AgentClient};

use super::Rebuild;
use crate::{
    certificates::{self, Contact},
    connect::{self, options::AgentOptions},
    environment::Environment,
    outcome::Failure,
    rebuild::{hosts::hosts_of, survivors, workstation::merge_records},
};

/// How long a new agent may take to confirm the revocations or the certificate records.
const TRUST_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The most serial numbers in one call, and so in one control entry.
const BATCH_MAX: usize = 1000;
/// Stands for the holders of the revoked certificates in the event log.
const HOLDER: &str = "the-lost-cluster";

impl Rebuild<'_> {
    /// Fails if a server of the lost cluster answers.
    pub(super) async fn check_lost(&self) -> Result<(), Failure> {
        if crate::workstation::is_replaced() {
            return Ok(());
        }
        let (disk, kit) = (&*self.environment.disk, &self.kit);
        let bundle = disk::read(disk, &self.pending.pki.join(AUTHORITY).join(BUNDLE_FILE))?;
        let authorities = tls::authority::parse_all(&String::from_utf8_lossy(&bundle));
        let (new, hosts): (Vec<_>, Vec<_>) = self.pending.new_issuers(disk)?.into_iter().unzip();
        let addresses = &self.pending.addresses | &survivors::addresses(self.spec);
        let credentials = connect::credentials(self.spec, &self.arguments.source.agent_options)?;
        survivors::check(&self.spec.name, &addresses, &authorities, &new, credentials).await?;
        let old = spec::parse(kit.spec_source.as_ref(), &kit.spec)?.spec;
        if old.pki.is_some() {
            return Ok(());
        }
        let own = survivors::peers(self.spec, |host| hosts.iter().any(|it| it == bare(host)));
        survivors::check_closed(&self.spec.name, &(&survivors::peers(&old, |_| true) - &own)).await
    }

    /// Has every host of the closed cluster confirm the revocations, and registers the certificates.
    pub(in crate::restore) async fn restore_trust(
        &self,
        agent: AgentClient<Channel>,
    ) -> Result<(), Failure> {
        if crate::workstation::is_replaced() {
            return Ok(());
        }
        let (pki, Environment { disk, clock, .. }) = (&self.pending.pki, self.environment);
        merge_records(&Store::open(disk.clone(), pki, &**clock)?, &self.kit)?;
        let (hosts, serials) = (hosts_of(self.spec), Vec::from_iter(self.pending.revoked.clone()));
        for batch in serials.chunks(BATCH_MAX) {
            let calls = hosts.iter().map(|host| {
                retry(format!("revoke the old certificates on {host}"), move || {
                    self.revoke(host, batch)
                })
            });
            try_join_all(calls).await?;
        }
        let register = || async {
            let (mut agent, mut ledger) = (agent.clone(), Ledger::read(&**disk, pki)?);
            let now_ms = base::unix_ms(clock.wall());
            let exchanged =
                certificates::exchange(&mut agent, pki, &mut ledger, now_ms, Contact::Changing);
            exchanged.await.map_err(|error| Failure::failed(error.to_string()))
        };
        retry("register the certificates".to_owned(), register).await
    }

    async fn revoke(&self, host: &str, serials: &[String]) -> Result<(), Failure> {
        let agent = Some(format!("{host}:{}", self.spec.agent.port));
        let options = AgentOptions { agent, tls: self.arguments.source.agent_options.tls.clone() };
        let (revoke, holder) = (serials.to_vec(), HOLDER.to_owned());
        let request = CertificatesRequest { revoke, holder, ..CertificatesRequest::default() };
        let mut agent = connect::require_agent(self.spec, &options).await?;
        let listed = agent.certificates(request).await?.into_inner().revoked;
        match serials.iter().find(|serial| !listed.contains(serial)) {
            Some(serial) => Err(Failure::failed(format!("its revocation list lacks {serial}"))),
            None => Ok(()),
        }
    }
}

/// Repeats `attempt` until it succeeds, because an agent may still be joining the control group.
async fn retry<F: Future<Output = Result<(), Failure>>>(
    action: String,
    attempt: impl Fn() -> F,
) -> Result<(), Failure> {
    let mut cause = "no answer".to_owned();
    let attempts = async {
        while let Err(failure) = Box::pin(attempt()).await {
            cause = failure.text;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let result = tokio::time::timeout(TRUST_MAX, attempts).await;
    result.map_err(|_elapsed| Failure::failed(format!(
        "cannot {action}: {cause}. The cluster stays closed to clients. Check `etcd-manager status`, then run the same command to resume"
    )))
}
