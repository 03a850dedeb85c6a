//! The backups that agents list and serve: those of other hosts, and on a workstation those of the object stores too.

use std::{io, sync::OnceLock};

use agent::{AgentFiles, connection::patiently};
use backup::ListedLocation;
use host::{is_local, remote_hosts};
use spec::ClusterSpec;
use tokio::runtime::{Builder, Runtime};
use tonic::transport::Channel;
use wire::agentpb::{
    BackupDirectories, BackupLocation, ListBackupsRequest, agent_client::AgentClient,
};

use super::Listing;
use crate::{
    connect::{self, options::AgentOptions},
    environment::Environment,
    outcome::Failure,
};

/// Drives the connection, because the command's own thread blocks while it reads files.
fn runtime() -> io::Result<&'static Runtime> {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    if let Some(runtime) = RUNTIME.get() {
        return Ok(runtime);
    }
    let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    Ok(RUNTIME.get_or_init(|| runtime))
}

/// The agent that is named, else that of this machine, else the first of the spec's hosts that answers.
pub(super) async fn connect(
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
) -> Result<AgentClient<Channel>, Failure> {
    if crate::workstation::is_replaced() {
        return connect::require_agent(spec, agent_options).await;
    }
    let (spec, agent_options) = (spec.clone(), agent_options.clone());
    let connected = runtime()?.spawn(async move {
        patiently(Box::pin(connect::require_agent(&spec, &agent_options))).await
    });
    connected.await.map_err(|error| Failure::failed(error.to_string()))?
}

/// A location that an agent has listed.
pub(crate) fn read_through(
    agent: &AgentClient<Channel>,
    listed: &BackupLocation,
    directories: Option<BackupDirectories>,
    Environment { disk, .. }: &Environment,
) -> Result<ListedLocation, Failure> {
    let BackupLocation { host, location, .. } = listed;
    let invalid = |error| {
        Failure::failed(format!("cannot parse the listing of {location} on {host}: {error}"))
    };
    if let Some(files) = crate::workstation::ask(|it| it.files(listed)) {
        let store = backup::Store::through_agent(disk.clone(), location, files);
        return Ok(ListedLocation {
            store,
            inventory: serde_json::from_str(&listed.inventory).map_err(invalid)?,
        });
    }
    let runtime = runtime()?.handle().clone();
    AgentFiles::source(agent.clone(), runtime, disk.clone(), listed, directories).map_err(invalid)
}

/// Adds the agent's sources to those that this process reads itself.
pub(super) async fn extend(
    listing: &mut Listing,
    agent: &mut AgentClient<Channel>,
    request: ListBackupsRequest,
    environment: &Environment,
) -> Result<(), Failure> {
    let directories = request.directories.clone();
    let answer = agent.list_backups(request).await?.into_inner();
    for listed in &answer.locations {
        match read_through(agent, listed, directories.clone(), environment) {
            Ok(source) => {
                let is_here = listed.host.is_empty() || is_local(&listed.host);
                let is_same = |own: &&mut ListedLocation| {
                    is_here && own.store.is_local() && *own.store.dir() == *listed.location
                };
                // The agent's listing is newer, and includes what its recorder has stored.
                match listing.sources.iter_mut().find(is_same) {
                    Some(own) => own.inventory = source.inventory,
                    None => listing.sources.push(source),
                }
            }
            Err(failure) => listing.problems.push(failure),
        }
    }
    listing.problems.extend(answer.problems.into_iter().map(Failure::failed));
    listing.clock_warnings = answer.clock_warnings;
    Ok(())
}

/// Asks each other host for the spec's directories. Agents that have no spec do not know each other.
pub(super) async fn extend_without_group(
    listing: &mut Listing,
    spec: &ClusterSpec,
    agent_options: &AgentOptions,
    environment: &Environment,
) {
    let paths = spec
        .backup
        .iter()
        .flat_map(|backup_spec| &backup_spec.to)
        .map(|to| to.display().to_string());
    let directories = BackupDirectories { cluster: spec.name.clone(), paths: paths.collect() };
    for host in remote_hosts(spec) {
        let address = format!("{host}:{}", spec.agent.port);
        let agent_options = AgentOptions { agent: Some(address), tls: agent_options.tls.clone() };
        let (named, directories) = (Some(host.clone()), Some(directories.clone()));
        let request = ListBackupsRequest { host: named, directories, ..Default::default() };
        let listed_by_agents = async {
            extend(listing, &mut connect(spec, &agent_options).await?, request, environment).await
        };
        if let Err(Failure { code, text, .. }) = listed_by_agents.await {
            let text = format!("cannot list the backups on {host}: {text}");
            listing.problems.push(Failure::new(code, text));
        }
    }
}
