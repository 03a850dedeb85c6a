//! The `Certificates` call, through which `etcd-manager pki` distributes a CA bundle, replaces this
//! host's issuer and registers or revokes certificates. The response reports the state that the
//! files have.

use std::{path::Path, sync::Arc};

use control::TrustEntry;
use host::ObservationTarget;
use plan::{Fact, Process};
use spec::tls::{BUNDLE_FILE, bare};
use tls::{TlsError, authority, issuer};
use tonic::{Request, Status};
use wire::agentpb::{CertificatesRequest, CertificatesResponse};

use crate::{
    background::Periodic,
    certificate_dirs,
    certificates::{registry, renewal},
    cluster::AgentContext,
    group_membership::{authorize::Caller, catch_up::catch_up},
    hosts,
    progress::precondition,
    requests::requester,
};

pub(crate) async fn answer(
    cluster: &Arc<AgentContext>,
    request: Request<CertificatesRequest>,
) -> Result<CertificatesResponse, Status> {
    // A stolen host could otherwise install a CA of its own, and outlast its revocation.
    if Caller::of_request(&request).is_some_and(|caller| caller.host().is_ok()) {
        return Err(Status::permission_denied(
            "changing certificates requires an operator's certificate, not an agent's",
        ));
    }
    let requester = requester::of(cluster, &request);
    if !request.get_ref().issued.is_empty() {
        return registry::exchange(cluster, &requester, request.get_ref()).await;
    }
    let file = cluster.group.as_ref().map(|group| &*group.file);
    let Some((file, dir)) = file.and_then(|file| Some((file, certificate_dirs::of_file(file)?)))
    else {
        return Err(Status::failed_precondition(
            "this agent has no agent.toml with `dir` under [tls], so it cannot change certificates",
        ));
    };
    let (call, host) = (request.into_inner(), bare(&file.host));
    let refused = |error: TlsError| Status::failed_precondition(error.to_string());
    if let Some(new) = authority::parse_all(&call.issuer).first() {
        *cluster.issuer_request.lock() = Some((base::hex(&new.serial), requester.clone()));
    }
    let request = change_files(cluster, dir, host, &call).map_err(refused)?;
    if !call.revoke.is_empty() {
        revoke(cluster, &requester, &call).await?;
    }
    let state = cluster.control.state();
    cluster.tasks.set_warning(
        renewal::Renewal::NAME,
        renewal::Renewal::PROBLEM,
        renewal::check_now(cluster).await,
    );
    let own = issuer::installed(dir).map_err(refused)?;
    let is_issuer_in_use = own.as_ref().is_some_and(|own| {
        // `agent.pem` is issued last.
        let chain = authority::inspect(&dir.join("agent.pem")).unwrap_or_default();
        chain.get(1) == Some(own) && state.trust.has_issuer(host, &base::hex(&own.serial))
    });
    let read = |name: &str| {
        let content = disk::read(&*cluster.host.settings.disk, &dir.join(name));
        String::from_utf8_lossy(&content.unwrap_or_default()).into_owned()
    };
    Ok(CertificatesResponse {
        bundle: read(BUNDLE_FILE),
        issuer: read(issuer::ISSUER_FILE),
        request,
        is_issuer_in_use,
        stale_nodes: stale_nodes(cluster).await?,
        revoked: issuer::revoked_serials(dir),
        issued: String::new(),
    })
}

/// Commits the revocations that the log lacks. The command line sends the same request to every host.
async fn revoke(
    cluster: &AgentContext,
    requester: &str,
    call: &CertificatesRequest,
) -> Result<(), Status> {
    call.revoke.iter().try_for_each(|serial| registry::check_serial(serial))?;
    let holder = Some(call.holder.clone()).filter(|holder| !holder.is_empty());
    holder.as_deref().map(registry::check_holder).transpose()?;
    // A stale state costs only a repeated event.
    drop(catch_up(cluster).await);
    let state = cluster.control.state();
    let mut serials: Vec<String> = call.revoke.iter().map(|it| it.to_lowercase()).collect();
    serials.retain(|serial| !state.trust.revoked.contains(serial));
    let entries = match holder {
        Some(holder) if !serials.is_empty() => vec![TrustEntry::HolderRevoked { holder, serials }],
        _ => serials.into_iter().map(|serial| TrustEntry::Revoked { serial }).collect(),
    };
    for entry in entries.into_iter().map(control::Entry::Trust) {
        cluster.control.commit_for(requester, None, entry).await.map_err(precondition)?;
    }
    Ok(())
}

/// Returns the signing request, or an empty string if none is wanted.
fn change_files(
    cluster: &AgentContext,
    dir: &Path,
    host: &str,
    request: &CertificatesRequest,
) -> Result<String, TlsError> {
    let (disk, now) = (&*cluster.host.settings.disk, cluster.host.settings.clock.wall());
    if !request.issuer.is_empty() {
        let lifetime = cluster.spec().ok().flatten().and_then(|spec| spec.renewal);
        let lifetime = lifetime.unwrap_or(issuer::DEFAULT_LIFETIME);
        issuer::install(disk, dir, host, &request.issuer, &request.bundle, lifetime, now)?;
        tracing::info!("installed a new issuer in {}", dir.display());
    } else if !request.bundle.is_empty() {
        issuer::trust(disk, dir, &request.bundle, now)?;
        tracing::info!("installed a new CA bundle in {}", dir.display());
    }
    if request.wants_request { issuer::request(disk, dir) } else { Ok(String::new()) }
}

/// The nodes of this host that still trust the bundle that they started with.
async fn stale_nodes(cluster: &AgentContext) -> Result<Vec<String>, Status> {
    let Some(spec) = cluster.spec().map_err(precondition)? else { return Ok(Vec::new()) };
    let mut stale = Vec::new();
    for node in hosts::observe_here(cluster, &spec, ObservationTarget::Desired).await.nodes {
        match &node.process {
            Fact::Known(Process::Running(run) | Process::Starting(run))
                if run.is_trust_replaced =>
            {
                stale.push(node.name);
            }
            Fact::Known(_) => {}
            Fact::Unknown(reason) => {
                let text = format!("the state of node {} is unknown: {reason}", node.name);
                return Err(Status::unavailable(text));
            }
        }
    }
    Ok(stale)
}
