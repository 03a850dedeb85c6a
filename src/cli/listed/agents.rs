//! The backups that agents list and serve: those of other hosts, and on a workstation those of the object stores too.

use std::{io, sync::OnceLock};

use agent::AgentFiles;
use backup::Source;
use host::is_local;
use spec::ClusterSpec;
use tokio::runtime::{Builder, Runtime};
use tonic::{Code, transport::Channel};
use wire::agentpb::{ListBackupsRequest, StoreListing, agent_client::AgentClient};

use super::Listing;
use crate::{
    connect,
    options::{AgentOption, Environment},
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
    reach: &AgentOption,
) -> Result<AgentClient<Channel>, Failure> {
    let (spec, reach) = (spec.clone(), reach.clone());
    let connected = runtime()?.spawn(async move { connect::require_agent(&spec, &reach).await });
    connected.await.map_err(|error| Failure::failed(error.to_string()))?
}

/// Adds the agent's sources to those that this process reads itself.
pub(super) async fn extend(
    listing: &mut Listing,
    agent: &mut AgentClient<Channel>,
    stores: StoreListing,
    environment: &Environment,
) -> Result<(), Failure> {
    let request = ListBackupsRequest { host: None, stores: stores.into() };
    let answer = agent.list_backups(request).await.map_err(|status| match status.code() {
        Code::Unimplemented => Failure::failed("the agent is of an earlier build; upgrade it"),
        _ => status.into(),
    })?;
    let answer = answer.into_inner();
    for listed in &answer.locations {
        let is_same =
            |own: &Source| own.store.is_local() && *own.store.folder() == *listed.location;
        if listing.sources.iter().any(is_same) && (listed.host.is_empty() || is_local(&listed.host))
        {
            continue;
        }
        let (runtime, disk) = (runtime()?.handle().clone(), environment.disk.clone());
        match AgentFiles::source(agent.clone(), runtime, disk, listed) {
            Ok(source) => listing.sources.push(source),
            Err(error) => listing.problems.push(Failure::failed(format!(
                "cannot parse the listing of {} on {}: {error}",
                listed.location, listed.host
            ))),
        }
    }
    listing.problems.extend(answer.problems.into_iter().map(Failure::failed));
    listing.clock_warnings = answer.clock_warnings;
    Ok(())
}
