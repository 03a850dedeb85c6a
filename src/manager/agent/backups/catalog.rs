//! Lists the backups of all hosts and object stores, for the [`Catalog`] that decides which states can be restored.

mod local;
mod remote;

use std::{sync::Arc, time::Duration};

use backup::{Catalog, ListedLocation};
use tokio::time::timeout;
use tonic::{Request, Response, Status, metadata::MetadataValue, transport::Channel};
use wire::agentpb::{
    BackupLocation, DescribeDeltasRequest, DescribeDeltasResponse, ListBackupsRequest,
    ListBackupsResponse, ReadBackupFileRequest, ReadBackupFileResponse, StoreListing,
    agent_client::AgentClient,
};

pub(crate) use self::local::Detail;
pub use self::remote::AgentFiles;
use super::{dirs::keyring, zones::are_near};
use crate::{
    cluster::AgentContext,
    forward::{Hosts, agent_of, ask_all},
    group::clocks::Reading,
    hosts,
    progress::forwarded,
};

/// The longest wait for another host's listing. Its own wait for a directory is shorter.
const LIST_MAX: Duration = Duration::from_secs(7);

/// The header that asks `ListBackups` for a summary.
const SUMMARY: &str = "etcd-manager-summary";
/// The header of a listing that has problems. A command of 1.3 relies on it.
const UNREADABLE: &str = "etcd-manager-unreadable";

/// The listings of this cluster's backups.
#[derive(Debug)]
pub(crate) struct Gathered {
    /// This host's directories come first, then those in its zone, and object stores last.
    pub(crate) catalog: Catalog,
    /// One sentence for each host, directory or store that could not be listed.
    pub(crate) problems: Vec<String>,
}

/// Marks a request whose caller needs only the restorable ranges. Its listings have one entry for
/// each unbroken run of deltas, so no delta can be read through them.
#[must_use]
pub fn for_summary(mut request: Request<ListBackupsRequest>) -> Request<ListBackupsRequest> {
    request.metadata_mut().insert(SUMMARY, MetadataValue::from_static("1"));
    request
}

fn respond(listing: ListBackupsResponse) -> Response<ListBackupsResponse> {
    let mut response = Response::new(listing);
    if !response.get_ref().problems.is_empty() {
        response.metadata_mut().insert(UNREADABLE, MetadataValue::from_static("1"));
    }
    response
}

/// A request to another agent.
fn with_detail(request: ListBackupsRequest, detail: Detail) -> Request<ListBackupsRequest> {
    match detail {
        Detail::Files => forwarded(request),
        Detail::Summary => for_summary(forwarded(request)),
    }
}

/// Lists all hosts. `StoreListing::Fresh` queries the object stores directly, which may be slow.
pub(crate) async fn gather(cluster: &AgentContext, stores: StoreListing) -> Gathered {
    gather_from(cluster, &other_hosts(cluster), stores, Detail::Files).await
}

/// Lists this host and the named others.
pub(crate) async fn gather_from(
    cluster: &AgentContext,
    hosts: &[String],
    stores: StoreListing,
    detail: Detail,
) -> Gathered {
    let (own, others) = tokio::join!(
        local::list(cluster, stores, detail, None),
        ask(cluster, hosts, stores, detail)
    );
    let local::Listed { mut sources, mut problems } = own;
    others.into_iter().for_each(|it| it.add_to(cluster, None, &mut sources, &mut problems));
    sources.retain(|it| is_own(cluster, it));
    sources.sort_by_key(|source| (!source.store.is_local(), source.store.host().is_none()));
    ListedLocation::merge_shared(&mut sources);
    Gathered { catalog: Catalog::new(with_keys(cluster, sources).await), problems }
}

/// The locations that another host lists, and why it lists no others. Their files are read at no more than `rate`.
pub(super) async fn list_other(
    cluster: &AgentContext,
    host: &str,
    rate: Option<u64>,
) -> (Vec<ListedLocation>, Vec<String>) {
    let (mut sources, mut problems) = (Vec::new(), Vec::new());
    let answers = ask(cluster, &[host.to_owned()], StoreListing::Cached, Detail::Files).await;
    answers.into_iter().for_each(|it| it.add_to(cluster, rate, &mut sources, &mut problems));
    sources.retain(|it| is_own(cluster, it));
    (with_keys(cluster, sources).await, problems)
}

/// Whether a host answers that it is taking, verifying or copying a backup.
pub(super) async fn is_busy(cluster: &AgentContext, host: &str) -> bool {
    let Ok(Some(spec)) = cluster.spec() else { return false };
    let answers = Box::pin(hosts::ask_all_hosts(cluster, &spec, None)).await;
    answers.iter().any(|it| it.host == host && it.facts.as_ref().is_ok_and(|it| it.takes_backup))
}

/// The named locations in the object stores, whichever cluster of this name has written them.
pub(crate) async fn gather_stores(cluster: &AgentContext, locations: &[String]) -> Catalog {
    let mut sources = local::list(cluster, StoreListing::Fresh, Detail::Files, None).await.sources;
    sources.retain(|it| !it.store.is_local() && locations.iter().any(|at| it.store.dir() == at));
    Catalog::new(with_keys(cluster, sources).await)
}

async fn with_keys(cluster: &AgentContext, sources: Vec<ListedLocation>) -> Vec<ListedLocation> {
    let spec = cluster.spec().ok().flatten();
    let keys = match spec.as_ref().and_then(|spec| spec.backup.as_ref()) {
        // A missing key is reported when a file is read.
        Some(desired) => keyring(cluster, desired).await.unwrap_or_default(),
        None => backup::Keyring::default(),
    };
    let with_keys =
        |it: ListedLocation| ListedLocation { store: it.store.with_keyring(keys.clone()), ..it };
    sources.into_iter().map(with_keys).collect()
}

/// Other clusters may have this one's name.
fn is_own(cluster: &AgentContext, source: &ListedLocation) -> bool {
    let uuid = cluster.control.state().formed_lineage().map(|lineage| lineage.uuid.to_string());
    cluster
        .spec()
        .ok()
        .flatten()
        .zip(uuid)
        .is_some_and(|(spec, uuid)| source.store.is_of(&spec.name, &uuid))
}

/// Answers `ListBackups`, with the backups of all clusters that have this cluster's name.
pub(crate) async fn list(
    cluster: &AgentContext,
    request: Request<ListBackupsRequest>,
) -> Result<Response<ListBackupsResponse>, Status> {
    let detail =
        if request.metadata().contains_key(SUMMARY) { Detail::Summary } else { Detail::Files };
    let request = request.into_inner();
    let (received_ms, stores) = (cluster.now_ms(), request.stores());
    let own_name = cluster.host.name().unwrap_or_default();
    let hosts = match request.host.clone() {
        Some(host) if host != own_name => {
            let request =
                with_detail(ListBackupsRequest { host: Some(host.clone()), ..request }, detail);
            let response = agent_of(cluster, &host)?.list_backups(request).await?;
            return Ok(respond(response.into_inner()));
        }
        Some(_) => Vec::new(),
        None => other_hosts(cluster),
    };
    let (own, others) = tokio::join!(
        local::list(cluster, stores, detail, request.directories.as_ref()),
        ask(cluster, &hosts, stores, detail)
    );
    let local::Listed { sources, mut problems } = own;
    let mut locations = Vec::new();
    for ListedLocation { store, inventory } in &sources {
        locations.push(BackupLocation {
            host: own_name.to_owned(),
            location: store.dir().display().to_string(),
            is_store: !store.is_local(),
            inventory: serde_json::to_string(inventory)
                .map_err(|error| Status::internal(error.to_string()))?,
        });
    }
    for answer in others {
        locations.extend(answer.listing.locations);
        problems.extend(answer.listing.problems);
    }
    let clock_warnings = cluster.clock_warnings();
    let answered_ms = cluster.now_ms();
    let listing =
        ListBackupsResponse { locations, problems, clock_warnings, received_ms, answered_ms };
    Ok(respond(listing))
}

/// Answers `ReadBackupFile`, for this host or by asking another.
pub(crate) async fn read(
    cluster: &Arc<AgentContext>,
    request: ReadBackupFileRequest,
) -> Result<ReadBackupFileResponse, Status> {
    if request.host == cluster.host.name().unwrap_or_default() {
        return local::read(cluster, request)
            .await
            .map(|content| ReadBackupFileResponse { content });
    }
    let mut agent = agent_of(cluster, &request.host)?;
    Ok(agent.read_backup_file(forwarded(request)).await?.into_inner())
}

/// Answers `DescribeDeltas`, for this host or by asking another.
pub(crate) async fn describe_deltas(
    cluster: &AgentContext,
    request: Request<DescribeDeltasRequest>,
) -> Result<DescribeDeltasResponse, Status> {
    let request = request.into_inner();
    if request.host == cluster.host.name().unwrap_or_default() {
        return local::describe_deltas(cluster, request).await;
    }
    let mut agent = agent_of(cluster, &request.host)?;
    Ok(agent.describe_deltas(forwarded(request)).await?.into_inner())
}

/// The other hosts of the cluster, those in this host's zone first.
pub(super) fn other_hosts(cluster: &AgentContext) -> Vec<String> {
    let own = cluster.host.name().unwrap_or_default();
    let spec = cluster.spec().ok().flatten().filter(|spec| spec.backup.is_some());
    let Some(spec) = spec else { return Vec::new() };
    let mut hosts = cluster.hosts(&spec);
    hosts.retain(|host| host != own);
    hosts.sort_by_key(|host| !are_near(&spec, own, host));
    hosts
}

struct Answer {
    /// `None` if the host did not answer.
    agent: Option<AgentClient<Channel>>,
    listing: ListBackupsResponse,
}

impl Answer {
    fn add_to(
        self,
        cluster: &AgentContext,
        rate: Option<u64>,
        sources: &mut Vec<ListedLocation>,
        problems: &mut Vec<String>,
    ) {
        problems.extend(self.listing.problems);
        let Some(agent) = self.agent else { return };
        for location in &self.listing.locations {
            match AgentFiles::of_other_host(cluster, agent.clone(), location, rate) {
                Ok(source) => sources.push(source),
                Err(error) => problems.push(format!("{}: {error}", location.location)),
            }
        }
    }
}

async fn ask(
    cluster: &AgentContext,
    hosts: &[String],
    stores: StoreListing,
    detail: Detail,
) -> Vec<Answer> {
    // Only the agent that received the request queries the object stores.
    let stores = if stores == StoreListing::Cached { stores } else { StoreListing::Omitted };
    let call = |agent, host| ask_one(cluster, agent, host, stores, detail);
    let answers = ask_all(cluster, Hosts::Named(hosts), None, call).await;
    let answers = answers.into_iter().map(|(host, answer)| {
        answer.unwrap_or_else(|reason| {
            let problems = vec![format!("cannot list the backups on {host}: {reason}")];
            Answer { agent: None, listing: ListBackupsResponse { problems, ..Default::default() } }
        })
    });
    answers.collect()
}

async fn ask_one(
    cluster: &AgentContext,
    mut agent: AgentClient<Channel>,
    host: String,
    stores: StoreListing,
    detail: Detail,
) -> Result<Answer, Status> {
    let request =
        ListBackupsRequest { host: Some(host.clone()), stores: stores.into(), directories: None };
    let clock = &cluster.host.settings.clock;
    let (requested_ms, started) = (cluster.now_ms(), clock.now());
    let late = |_elapsed| Status::deadline_exceeded(format!("no answer within {LIST_MAX:?}"));
    let listing = timeout(LIST_MAX, agent.list_backups(with_detail(request, detail)))
        .await
        .map_err(late)??;
    let listing = listing.into_inner();
    let ListBackupsResponse { received_ms, answered_ms, .. } = listing;
    let took = clock.now().saturating_duration_since(started);
    let reading = Reading { requested_ms, took, received_ms, answered_ms };
    cluster.clocks.note(&host, clock.now(), reading.ahead_ms());
    Ok(Answer { agent: Some(agent), listing })
}
