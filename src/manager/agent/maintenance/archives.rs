//! Lists and purges archived data directories (R4) for a remote command line. Each agent inspects
//! its own host, and the agent that received the request merges the results. Only the operator
//! purges, and only archives that an agent has listed.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use host::archives::{self, Archive};
use spec::ClusterSpec;
use tonic::{Request, Status};
use wire::agentpb::{ArchivesRequest, ArchivesResponse, PurgeArchiveRequest, UnreachableHost};

use crate::{
    cluster::AgentContext,
    forward::{self, Hosts, ask_all},
    group::connection::{self, Target},
    progress::{forwarded, precondition},
};

/// The timeout for listing a host, which reads the sizes of all files.
const LIST_MAX: Duration = Duration::from_secs(30);
/// The timeout for a deletion.
const PURGE_MAX: Duration = Duration::from_secs(120);

/// Lists the archives of all hosts, or only the local ones for a forwarded request. Hosts that fail
/// are listed in the response.
///
/// # Errors
/// For a forwarded request: `InvalidArgument` if the spec cannot be parsed, `PermissionDenied` if a
/// directory is not allowed.
pub(crate) async fn list(
    cluster: &AgentContext,
    request: ArchivesRequest,
    is_forwarded: bool,
) -> Result<ArchivesResponse, Status> {
    let own = cluster.host.name().unwrap_or_default().to_owned();
    let mut found = Vec::new();
    let mut unreachable = Vec::new();
    match here(cluster, &request).await {
        Ok(archives) => found.extend(archives),
        Err(status) if is_forwarded => return Err(status),
        Err(status) => {
            unreachable
                .push(UnreachableHost { host: own.clone(), reason: connection::reason(&status) });
        }
    }
    if !is_forwarded {
        let answers = ask_all(cluster, Hosts::Group, None, |mut agent, _| {
            let request = limited(forwarded(request.clone()), LIST_MAX);
            async move {
                forward::parse::<Vec<Archive>>(&agent.archives(request).await?.into_inner().json)
            }
        });
        for (host, answer) in answers.await {
            match answer {
                Ok(archives) => {
                    found.extend(
                        archives.into_iter().map(|it| Archive { host: host.clone(), ..it }),
                    );
                }
                Err(reason) => unreachable.push(UnreachableHost { host, reason }),
            }
        }
    }
    found.sort_by(|a, b| (a.at_ms, &a.host, &a.path).cmp(&(b.at_ms, &b.host, &b.path)));
    let json = serde_json::to_string(&found).map_err(|e| Status::internal(e.to_string()))?;
    Ok(ArchivesResponse { json, unreachable })
}

/// Deletes an archive, forwarding the request to its host if necessary.
///
/// # Errors
/// `NotFound` if no archive matches the path and time, `FailedPrecondition` if it must be kept.
pub(crate) async fn purge(
    cluster: &AgentContext,
    request: PurgeArchiveRequest,
    is_forwarded: bool,
) -> Result<(), Status> {
    let own = cluster.host.name().unwrap_or_default();
    if request.host != own {
        if is_forwarded {
            return Err(Status::not_found(format!("this host is {own}, not {}", request.host)));
        }
        let state = cluster.control.state();
        let unknown = || Status::not_found(format!("there is no agent on host {:?}", request.host));
        let (_, agent) = state.group.of_host(&request.host).ok_or_else(unknown)?;
        let mut agent = forward::agent_at(cluster, Target::of_record(agent))?;
        let call = agent.purge_archive(limited(forwarded(request), PURGE_MAX));
        return call.await.map(drop);
    }
    let among = request.among.clone().unwrap_or_default();
    let found = here(cluster, &among)
        .await?
        .into_iter()
        .find(|archive| archive.path == Path::new(&request.path) && archive.at_ms == request.at_ms);
    let gone = || Status::not_found(format!("archive {} no longer exists", request.path));
    let archive = found.ok_or_else(gone)?;
    if let Some(why) = archive.stays {
        return Err(Status::failed_precondition(why));
    }
    tracing::info!("deleting archive {} at the operator's request", archive.path.display());
    blocking(move || archives::purge(&archive)).await
}

/// The archives on this host.
async fn here(cluster: &AgentContext, request: &ArchivesRequest) -> Result<Vec<Archive>, Status> {
    let (dirs, specs) = dirs(cluster, request)?;
    let host = cluster.host.name().unwrap_or_default().to_owned();
    let state_dir = cluster.host.settings.state_dir.clone();
    blocking(move || {
        let mut found = archives::list_with_databases(&dirs, &specs)?;
        for archive in &mut found {
            archive.host.clone_from(&host);
            archive.stays = specs
                .iter()
                .find_map(|spec| archives::in_use(archive, spec))
                .or_else(|| archives::holds(archive, &state_dir));
        }
        Ok(found)
    })
    .await
}

/// The archive directories to search, and the specs whose paths must not be purged.
fn dirs(
    cluster: &AgentContext,
    request: &ArchivesRequest,
) -> Result<(BTreeSet<PathBuf>, Vec<ClusterSpec>), Status> {
    let mut specs = Vec::new();
    if let Some(spec) = cluster.spec().map_err(precondition)? {
        specs.push((*spec).clone());
    }
    if !request.text.is_empty() {
        let draft = spec::parse(request.source.as_ref(), &request.text);
        specs.push(draft.map_err(|errors| Status::invalid_argument(errors.to_string()))?.spec);
    }
    let own = |mut spec: ClusterSpec| {
        if let Some(host) = cluster.host.name() {
            spec.nodes.retain(|node| node.host == host);
        }
        spec
    };
    let own: Vec<ClusterSpec> = specs.into_iter().map(own).collect();
    let mut dirs: BTreeSet<PathBuf> = own.iter().flat_map(archives::dirs).collect();
    let further: BTreeSet<PathBuf> = request.dirs.iter().map(PathBuf::from).collect();
    if let Some(group) = &cluster.group {
        let evaluate = |dir: &PathBuf| group.file.allow.permits_archive_dir(dir, &group.file.host);
        // Nothing can have been archived in a directory that the host does not allow.
        dirs.retain(|dir| evaluate(dir).is_ok());
        further.iter().try_for_each(evaluate).map_err(Status::permission_denied)?;
    }
    if let Some(relative) = further.iter().find(|dir| dir.is_relative()) {
        let text = format!("{} is not an absolute path", relative.display());
        return Err(Status::permission_denied(text));
    }
    dirs.extend(further);
    Ok((dirs, own))
}

fn limited<T>(mut request: Request<T>, limit: Duration) -> Request<T> {
    request.set_timeout(limit);
    request
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Status> {
    use std::io::ErrorKind;
    let done = tokio::task::spawn_blocking(work).await;
    let done = done.map_err(|error| Status::internal(error.to_string()))?;
    done.map_err(|error| match error.kind() {
        ErrorKind::WouldBlock | ErrorKind::CrossesDevices => {
            Status::failed_precondition(error.to_string())
        }
        _ => Status::unknown(error.to_string()),
    })
}
