//! `pki rotate` without a phase: replaces the CA through the agents. Progress is derived from the
//! PKI directory and from the hosts' answers, so running the command again resumes it. No phase
//! starts before every host has confirmed the previous one.

use std::{path::PathBuf, time::Duration};

use ops::{
    ca_archive::send,
    outcome::{Failure, HELD, Outcome, REFUSED},
    own_certificate::OwnCertificate,
    reporter::{Output, Reporter},
};
use pki::{
    issuers::has_issuer,
    rotate::{RotationPhase, RotationState},
    store::{Store, is_keyless, leaf},
};
use spec::{
    ClusterSpec,
    tls::{HOSTS_DIR, bare},
};
use tls::authority::parse_all;
use wire::agentpb::{CertificatesRequest, RestartRequest};

use crate::{
    certificates::{agents::Agents, records},
    ui::Session,
};

/// Agents close the connections of a dropped CA within two seconds. A restart that is requested
/// earlier could lose its connection.
const RECONNECTED: Duration = Duration::from_secs(3);

pub(crate) struct Rotation<'a> {
    /// A store that leaves the hosts' directories alone.
    pub(crate) store: &'a Store,
    pub(crate) agents: &'a Agents,
    /// The spec file, if the cluster stores its CA.
    pub(crate) spec: Option<&'a ClusterSpec>,
    /// Whether the operator confirms that the clients have their new files.
    pub(crate) distributed: bool,
    /// The time limit for each restart.
    pub(crate) timeout: Duration,
    pub(crate) session: &'a mut Session,
}

/// The spec that says to whom a new CA is encrypted, or `None` if its key stays on disk.
pub(super) fn spec_for_key_in_memory<'a>(
    store: &Store,
    spec: Option<&'a ClusterSpec>,
) -> Result<Option<&'a ClusterSpec>, Failure> {
    if !is_keyless(&store.dir) {
        return Ok(None);
    }
    store.authority()?;
    let text = "the new CA could not be stored, because the spec file lacks `include-ca`";
    let spec = spec.filter(|it| send::is_enabled(it));
    spec.map(Some).ok_or_else(|| Failure::new(REFUSED, text))
}

impl Rotation<'_> {
    pub(crate) async fn run(&mut self) -> Result<Outcome, Failure> {
        for host in &self.agents.hosts {
            self.agents.ask(host).await?;
        }
        self.phases().await.map_err(|failure| match failure.code {
            code if code == HELD || self.session.is_step => failure,
            code => {
                let distributed = if self.distributed { " --distributed" } else { "" };
                let advice = format!("To resume, run `etcd-manager pki rotate{distributed}`");
                Failure::new(code, format!("{}\n{advice}", failure.text))
            }
        })
    }

    async fn phases(&mut self) -> Result<Outcome, Failure> {
        let store = self.store;
        // Fails before any change if the CA's key is not available.
        store.authority()?;
        spec_for_key_in_memory(store, self.spec)?;
        records::exchange(self.agents, store).await?;
        store.archive_revoked()?;
        if store.state()? != RotationState::Reissuing {
            // No client can have files that do not exist yet.
            self.distributed = false;
            self.session.line("phase 1 of 3: trust both CAs");
            store.rotate(RotationPhase::Trust, true)?;
            self.save().await?;
            self.distribute(&store.trusted()?).await?;
        } else if !self.all_trust_signer().await? {
            self.distribute(&store.trusted()?).await?;
        }
        let reissued = store.rotate(RotationPhase::Reissue, true)?;
        self.save().await?;
        let gap = records::exchange(self.agents, store).await?;
        self.await_clients(&reissued, gap.as_deref())?;
        self.session.line("phase 2 of 3: replace each host's issuer and certificates");
        for host in &self.agents.hosts {
            self.replace_issuer(host).await?;
        }
        self.session.line("phase 3 of 3: drop the old CA");
        self.distribute(store.authority()?.certificate()).await?;
        // Last, because this marks the rotation as finished.
        store.rotate(RotationPhase::Drop, true)?;
        self.save().await?;
        self.session.line(&format!(
            "the CA is replaced. Copies of {} must be replaced too; clients can now use the \
             ca.pem without the old CA",
            self.agents.operator.display()
        ));
        Ok(Outcome::Done)
    }

    /// A host may have lost the new CA since the first phase, as after a rollback of its disk.
    async fn all_trust_signer(&self) -> Result<bool, Failure> {
        let signer = leaf(&self.store.authority_file())?;
        for host in &self.agents.hosts {
            if !parse_all(&self.agents.ask(host).await?.bundle).contains(&signer) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Updates the caller's own files and the stored CA. If the key is only in memory, no host may
    /// depend on a phase before this has succeeded.
    async fn save(&mut self) -> Result<(), Failure> {
        let (store, agents) = (self.store, self.agents);
        OwnCertificate::of(agents.credentials.clone())
            .iter()
            .try_for_each(|it| it.update(store))?;
        let Some(spec) = self.spec else { return Ok(()) };
        let mut agent = agents.client(&agents.hosts[0])?;
        match Box::pin(send::send_from(&mut agent, store, spec, self.session)).await {
            // An outdated directory must not replace another workstation's rotation.
            Err(error) if is_keyless(&store.dir) || error.is_outdated() => {
                return Err(Failure::new(
                    REFUSED,
                    format!("cannot store the CA in the cluster: {error}"),
                ));
            }
            Err(error) => self.session.error(&error.warning()),
            Ok(()) => records::await_kit(&mut agent, self.session).await,
        }
        Ok(())
    }

    /// Installs a bundle on every host, then restarts the nodes that cannot reload it.
    async fn distribute(&mut self, bundle: &str) -> Result<(), Failure> {
        let mut stale = Vec::new();
        for host in &self.agents.hosts {
            let request =
                CertificatesRequest { bundle: bundle.to_owned(), ..CertificatesRequest::default() };
            let answer = self.agents.call(host, request).await?;
            if answer.bundle != bundle {
                return Err(Failure::failed(format!("{host} has not stored the CA bundle")));
            }
            self.session.line(&format!("  {host} has the CA bundle"));
            stale.extend(answer.stale_nodes.into_iter().map(|node| (host, node)));
        }
        if !stale.is_empty() {
            tokio::time::sleep(RECONNECTED).await;
        }
        for (host, node) in stale {
            self.session
                .line(&format!("  restarting {node}: etcd reads the bundle only at startup"));
            let request =
                RestartRequest { node: node.clone(), timeout_ms: base::millis(self.timeout) };
            // Dropping the client would close its connection, and with it the stream.
            let mut agent = self.agents.client(host)?;
            let lines = agent.restart(request).await?.into_inner();
            let interrupted = if self.session.is_step {
                "interrupted"
            } else {
                "interrupted; run `etcd-manager pki rotate` to resume"
            };
            let outcome =
                self.session.follow_with_message(interrupted, lines, Output::Text).await?;
            if outcome.code() != 0 || self.agents.ask(host).await?.stale_nodes.contains(&node) {
                let text = format!(
                    "the restart of {node} is not confirmed, so it may lack the new CA bundle"
                );
                return Err(Failure::new(outcome.code().max(1), text));
            }
        }
        Ok(())
    }

    /// Stops the rotation until the operator confirms that the clients trust the new CA. The next
    /// phase would otherwise cut them off. `gap` is the reason why some clients may be unknown.
    fn await_clients(&mut self, reissued: &[PathBuf], gap: Option<&str>) -> Result<(), Failure> {
        let mut clients = self.store.people()?;
        let own = OwnCertificate::of(self.agents.credentials.clone());
        clients.retain(|dir| own.as_ref().is_none_or(|own| *dir != own.dir_in(self.store)));
        let spec = &self.agents.spec;
        // The nodes of an adopted cluster do not use this CA.
        let admits_anyone = spec.pki.is_some()
            && spec.nodes.iter().any(|node| !node.flags.contains_key("trusted-ca-file"));
        let is_new = |dir: &PathBuf| reissued.iter().any(|file| file.starts_with(dir));
        let is_alone = clients.is_empty() && !admits_anyone && gap.is_none();
        let is_confirmed = self.distributed && !clients.iter().any(is_new);
        if self.session.is_step && !self.distributed {
            return Err(Failure::new(HELD, "the rotation is waiting for the clients"));
        }
        let has_missing = records::print_missing(self.store, gap, self.session)?;
        if !has_missing && (is_alone || is_confirmed) {
            return Ok(());
        }
        for dir in &clients {
            let name = dir.file_name().unwrap_or_default().to_string_lossy();
            self.session.line(&format!("copy     {}/ to {name}", dir.display()));
        }
        if admits_anyone {
            let bundle = self.store.authority_file();
            self.session.line(&format!("copy     {} to every client", bundle.display()));
        }
        let reissue = if has_missing {
            "Reissue each missing holder, or run `etcd-manager pki revoke NAME`. "
        } else {
            ""
        };
        let text = format!(
            "the rotation is waiting for the clients; their old and new files both work for now. \
             {reissue}Copy the new files and reload each client, then run `etcd-manager pki rotate \
             --distributed`"
        );
        Err(Failure::new(HELD, text))
    }

    async fn replace_issuer(&mut self, host: &str) -> Result<(), Failure> {
        let store = self.store;
        let recorded = leaf(&store.issuer_file(host)).ok();
        let signer = leaf(&store.authority_file())?.subject;
        let own = parse_all(&self.agents.ask(host).await?.issuer).pop();
        if !own.is_some_and(|own| own.issuer == signer && Some(&own) == recorded.as_ref()) {
            self.agents.replace_issuer(store, host, &[]).await?;
        }
        self.agents.await_issuer(host).await?;
        // A directory that was once copied to the host is obsolete, unless it is the host's own.
        let copy = format!("{HOSTS_DIR}/{}", bare(host));
        let dir = store.dir.join(&copy);
        let is_in_use = has_issuer(&dir)
            && tls::is_signed_by(
                &dir.join("agent.pem"),
                store.authority()?.certificate(),
                store.now,
            )
            .unwrap_or(true);
        if dir.exists() && !is_in_use {
            store.move_to_archive(&copy, &copy.replace('/', "-"))?;
        }
        self.session.line(&format!("  {host} uses its new issuer"));
        Ok(())
    }
}
