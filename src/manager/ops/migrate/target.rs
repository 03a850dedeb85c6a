//! The new cluster: checks that it is empty and able to receive the copy.

use std::path::Path;

use base::{ClusterId, versions::Release};
use client::{Client, ClientOptions};
use host::ConnectError;
use spec::{ClusterSpec, Launch};
use tls::CertificateFiles;
use tonic::transport::Channel;
use wire::agentpb::{RecoverRequest, agent_client::AgentClient};

use super::survey::Survey;
use crate::{
    connect,
    outcome::{Failure, REFUSED},
    restore::{
        admission::{Earlier, may_begin},
        destination::Destination,
        last_recovery,
        snapshot::Owner,
        staging::{Staged, Staging},
        upload,
    },
    session::Session,
};

/// The revision of a key space, and of an auth store, that was never written.
const UNWRITTEN: u8 = 1;
const IS_SOURCE: &str = "Write a spec with other hosts or ports. To manage the source in place, use `etcd-manager adopt`";

pub(super) struct Target<'a> {
    destination: Destination<'a>,
    agent: AgentClient<Channel>,
    source: ClusterId,
}

impl<'a> Target<'a> {
    pub(super) const fn new(
        destination: Destination<'a>,
        agent: AgentClient<Channel>,
        source: ClusterId,
    ) -> Self {
        Self { destination, agent, source }
    }

    /// Checks the cluster for the surveyed data, and shows the warnings.
    pub(super) async fn review(
        &mut self,
        survey: &Survey,
        session: &mut Session,
    ) -> Result<(), Failure> {
        for warning in Box::pin(self.check(survey.data_bytes, survey)).await? {
            session.aside(&warning);
        }
        Ok(())
    }

    /// Checks that the cluster is empty, and that the agents can restore a snapshot of this size. Returns warnings.
    pub(super) async fn check(
        &mut self,
        bytes: u64,
        survey: &Survey,
    ) -> Result<Vec<String>, Failure> {
        let source_version = &survey.version;
        let status = self.check_empty().await?;
        let found = may_begin(&mut self.agent, bytes, survey.v2_content.is_some(), None).await?;
        if found.auth_enabled == Some(true) || found.auth_revision > Some(UNWRITTEN.into()) {
            return Err(holds_data(&status.cluster, "users or roles"));
        }
        let mut warnings = Vec::new();
        if !status.awaits_restore {
            warnings.push("note: the new cluster is empty but already serves. Keep clients away from it until the migration has finished".to_owned());
            if let Err(reason) = Box::pin(self.leases()).await {
                warnings.push(format!(
                    "warning: cannot list the new cluster's leases, which the migration would remove: {reason}"
                ));
            }
        }
        let versions = status.members.iter().filter_map(|member| member.version.as_deref());
        let oldest = versions.min_by_key(|version| Release::parse(version));
        if let Some(version) =
            oldest.filter(|version| Release::parse(version) < Release::parse(source_version))
        {
            warnings.push(format!(
                "warning: the new cluster serves the API of etcd {version}, and the source that of {source_version}. Check that the clients need no newer feature"
            ));
        }
        Ok(warnings)
    }

    /// Refuses a cluster that is the source, has been written to, or has a member that does not answer.
    pub(super) async fn check_empty(&mut self) -> Result<agent::StatusReport, Failure> {
        let status = connect::status(&mut self.agent).await?;
        let name = &status.cluster;
        if status.cluster_id.as_deref().and_then(|id| id.parse::<ClusterId>().ok())
            == Some(self.source)
        {
            return Err(Failure::new(
                REFUSED,
                format!("cluster {name} is the source. {IS_SOURCE}"),
            ));
        }
        let revision = status.members.iter().filter_map(|member| member.revision).max();
        if let Some(revision) = revision.filter(|revision| *revision > i64::from(UNWRITTEN)) {
            return Err(holds_data(name, &format!("data (revision {revision})")));
        }
        // A cluster that awaits a restore has never served clients.
        let is_ready = |member: &&host::MemberReport| {
            member.revision.is_some() || status.awaits_restore && member.pid.is_some()
        };
        if let Some(member) = status.members.iter().find(|member| !is_ready(member)) {
            let text = format!(
                "cannot migrate into cluster {name}: node {} does not answer. Check `etcd-manager status`, then run the same command",
                member.name
            );
            return Err(Failure::new(REFUSED, text));
        }
        if !status.awaits_restore && Box::pin(self.leases()).await.is_ok_and(|count| count > 0) {
            return Err(holds_data(name, "leases"));
        }
        Ok(status)
    }

    /// Counts the cluster's leases, which change no revision. The agents do not report them, so this asks a member.
    async fn leases(&mut self) -> Result<usize, String> {
        let lineage = connect::lineage(&mut self.agent).await.map_err(|it| it.text)?;
        let applied = connect::applied_spec(&mut self.agent, "").await.map_err(|it| it.text)?;
        let (Some(lineage), Some(applied)) = (lineage, applied) else { return Ok(0) };
        let loaded = spec::parse(applied.source.as_ref(), &applied.text);
        let spec = loaded.map_err(|it| it.to_string())?.spec;
        let launch =
            |node| spec::launch(&spec, node, &lineage, &self.destination.environment.manager);
        let launches: Vec<Launch> = spec.nodes.iter().map(launch).collect();
        let client = match host::cluster_client(&launches, ClientOptions::default()) {
            // A workstation lacks the hosts' files.
            Err(error @ ConnectError::Tls(_)) => {
                self.operator_client(&spec).ok_or_else(|| error.to_string())?
            }
            client => client.map_err(|it| it.to_string())?,
        };
        // A member lists leases from its own state, which this read brings up to date.
        client.revision().await.map_err(|it| it.to_string())?;
        client.leases().await.map(|leases| leases.len()).map_err(|it| it.to_string())
    }

    /// A client with the certificate that this command presents to the agents.
    fn operator_client(&self, spec: &ClusterSpec) -> Option<Client> {
        let credentials = connect::credentials(spec, self.destination.agent_options).ok()?;
        let identity = CertificateFiles { certificate: credentials.cert?, key: credentials.key? };
        let tls = client::tls(&credentials.cacert?, Some(identity)).ok()?;
        let urls = spec.nodes.iter().flat_map(|node| &node.advertise_client_urls);
        let urls: Vec<&String> = urls.filter(|url| url.starts_with("https://")).collect();
        Client::with_tls(&urls, ClientOptions::default(), Some(&tls)).ok()
    }

    pub(super) async fn check_upload(&mut self, bytes: u64) -> Result<(), Failure> {
        upload::check(&mut self.agent, bytes).await
    }

    /// Sends the copy, for a restore without a backup of the empty cluster.
    pub(super) async fn send(
        &mut self,
        file: &Path,
        bytes: u64,
        staging: &mut Staging,
    ) -> Result<Staged, Failure> {
        let environment = self.destination.environment;
        let has_v2_keys = backup::read_v2_keys(&*environment.disk, file)?.is_some();
        let request = RecoverRequest {
            snapshot_host: may_begin(&mut self.agent, bytes, has_v2_keys, None).await?.host,
            snapshot_bytes: bytes,
            no_backup: true,
            ..RecoverRequest::default()
        };
        staging.send((file, Owner::Operator), request, environment, |_| ()).await
    }
}

/// The restore of the snapshot at `path`, if it is in progress or has produced the cluster's present data.
pub(super) async fn earlier_restore(
    mut agent: AgentClient<Channel>,
    path: &str,
) -> Result<Option<Earlier>, Failure> {
    let last = last_recovery(&mut agent).await?;
    let lineage = connect::lineage(&mut agent).await?;
    let last = last.filter(|last| {
        let is_present = lineage
            .is_some_and(|it| it.uuid == last.request.cluster && it.epoch == last.attempt.epoch);
        last.request.snapshot.as_ref().is_some_and(|it| it.path == path)
            && (last.ended_ms.is_none() || is_present)
    });
    Ok(last.map(|restore| Earlier { agent, restore }))
}

/// Refuses a spec whose nodes would serve at one of the source's URLs.
pub(super) fn refuse_shared_urls(spec: &ClusterSpec, source: &[&str]) -> Result<(), Failure> {
    let mut urls = spec.nodes.iter().flat_map(|node| &node.advertise_client_urls);
    let Some(url) = urls.find(|url| source.contains(&url.as_str())) else { return Ok(()) };
    let text = format!("{url} is both the source and a node of the new cluster. {IS_SOURCE}");
    Err(Failure::new(REFUSED, text))
}

fn holds_data(cluster: &str, content: &str) -> Failure {
    let text = format!(
        "cluster {cluster} already holds {content}, which a migration would replace. Use the spec of a new cluster, or archive this one with `etcd-manager destroy` first"
    );
    Failure::new(REFUSED, text)
}
