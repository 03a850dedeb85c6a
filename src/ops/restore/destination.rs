//! The steps of a restore, for a command that produces the snapshot itself and decides when the cluster opens.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use spec::{ClusterSpec, Loaded};
use tokio::signal::unix::{SignalKind, signal};
use tonic::transport::Channel;
use wire::agentpb::{EvidenceResponse, agent_client::AgentClient};

use super::{RestoreRequest, Staged, form, may_begin, run_restore, upload};
use crate::{
    catalog::{discover::BackupSource, restore_point::RestorePointSelector},
    connect::options::AgentOptions,
    environment::Environment,
    outcome::{Failure, Outcome},
    provision::{pending_rebuild, ssh::SshOptions},
    reporter::{Output, Reporter},
};

/// The cluster that receives a snapshot. Its present data is not backed up.
pub(crate) struct Destination(RestoreRequest);

/// A snapshot that has been sent to an agent.
pub(crate) struct Uploaded(Box<Staged>);

impl Uploaded {
    /// The path on the agent's host, which also appears in the recovery's report.
    pub(crate) fn path(&self) -> &str {
        &self.0.path
    }
}

impl Destination {
    pub(crate) fn new(
        file: PathBuf,
        agent_options: &AgentOptions,
        dry_run: bool,
        timeout: Duration,
        output: Output,
    ) -> Self {
        let mut source = BackupSource::of_spec(file, agent_options.tls.clone());
        source.agent_options = agent_options.clone();
        Self(RestoreRequest {
            selector: RestorePointSelector::default(),
            from_snapshot: None,
            prefix: None,
            overwrite: false,
            skip_hash_check: false,
            discard_v2_keys: false,
            v2_only: false,
            unknown_lease_ttl: None,
            no_backup: true,
            trust_records: false,
            skip_space_check: false,
            again: false,
            allow_weaker_auth: false,
            dry_run,
            confirm: None,
            confirm_lost: false,
            ssh: SshOptions::default(),
            timeout,
            output,
            source,
        })
    }

    pub(crate) const fn agent_option(&self) -> &AgentOptions {
        &self.0.source.agent_options
    }

    /// Enrols the hosts that have joined. Returns false if a dry run therefore has no agent to ask.
    pub(crate) async fn enrol(
        &self,
        spec: &ClusterSpec,
        environment: &Environment,
        reporter: &mut dyn Reporter,
    ) -> Result<bool, Failure> {
        pending_rebuild::check_none(spec, &*environment.disk)?;
        Box::pin(form::enrol(spec, &self.0, environment, reporter)).await
    }

    /// Whether no cluster has served clients yet. Refuses a new cluster that cannot be formed.
    pub(crate) async fn is_new(
        &self,
        loaded: &Loaded,
        environment: &Environment,
    ) -> Result<bool, Failure> {
        Box::pin(form::is_new_and_formable(
            loaded,
            &self.0.source.agent_options,
            &self.0,
            environment,
        ))
        .await
    }

    /// Refuses a new cluster that cannot hold API v2 keys.
    pub(crate) async fn check_v2_keys(
        &self,
        loaded: &Loaded,
        environment: &Environment,
    ) -> Result<(), Failure> {
        form::check_v2_keys(loaded, &self.0.source.agent_options, environment).await
    }

    /// Connects to an agent. A dry run starts none, and may return `None`.
    pub(crate) async fn agent(
        &self,
        spec: &ClusterSpec,
        environment: &Environment,
    ) -> Result<Option<AgentClient<Channel>>, Failure> {
        Box::pin(form::find_agent(spec, &self.0.source.agent_options, self.0.dry_run, environment))
            .await
    }

    /// Creates the cluster, closed to clients.
    pub(crate) async fn form(
        &self,
        agent: &mut AgentClient<Channel>,
        loaded: Loaded,
        environment: &Environment,
        reporter: &mut dyn Reporter,
    ) -> Result<Outcome, Failure> {
        form::check_agents(agent, &loaded.spec).await?;
        Box::pin(form::form(
            agent,
            &self.0.source.agent_options,
            loaded,
            &self.0,
            environment,
            reporter,
        ))
        .await
    }

    /// Asks the agents whether they can restore a snapshot of this size.
    pub(crate) async fn check(
        agent: &mut AgentClient<Channel>,
        bytes: u64,
        has_v2_keys: bool,
    ) -> Result<EvidenceResponse, Failure> {
        may_begin(agent, bytes, has_v2_keys, None).await
    }

    /// Checks that the agent accepts an upload of this size.
    pub(crate) async fn check_upload(
        agent: &mut AgentClient<Channel>,
        bytes: u64,
    ) -> Result<(), Failure> {
        upload::check(agent, bytes).await
    }

    /// Sends a snapshot to the agent, even on this machine: the agent may be unable to read the operator's files.
    pub(crate) async fn upload(
        agent: &mut AgentClient<Channel>,
        file: &Path,
        bytes: u64,
        number: u64,
        environment: &Environment,
    ) -> Result<Uploaded, Failure> {
        let has_v2_keys = backup::read_v2_keys(&*environment.disk, file)?.is_some();
        let host = may_begin(agent, bytes, has_v2_keys, None).await?.host;
        let path = upload::upload(agent, &*environment.disk, file, number, |_| ()).await?;
        Ok(Uploaded(Box::new(Staged {
            host,
            path,
            bytes,
            id: number,
            recipe: String::new(),
            is_temporary: true,
        })))
    }

    /// Removes the upload with this number, and abandoned ones. The agent refuses while a restore may need it.
    pub(crate) async fn clear(
        agent: &mut AgentClient<Channel>,
        own: Option<u64>,
    ) -> Result<(), Failure> {
        upload::clear(agent, own).await
    }

    /// Restores the snapshot, which opens the cluster to clients.
    pub(crate) async fn restore(
        &self,
        agent: &mut AgentClient<Channel>,
        snapshot: &Uploaded,
        reporter: &mut dyn Reporter,
    ) -> Result<Outcome, Failure> {
        let interrupts = signal(SignalKind::interrupt())?;
        Box::pin(run_restore(agent, &snapshot.0, &self.0, interrupts, reporter)).await
    }
}
