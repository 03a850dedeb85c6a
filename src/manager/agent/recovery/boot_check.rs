//! After a boot, asks the other agents whether this host has missed a recovery, and keeps its nodes
//! stopped until that is ruled out (`[recovery] boot-check`).

use std::{sync::Arc, time::Duration};

use base::ErrorChain;
use control::ControlError;
use futures::future::join_all;

use crate::{cluster::AgentContext, hosts, quorum_loss::misses_nothing};

/// Delay between attempts.
const PAUSE: Duration = Duration::from_secs(1);

/// The check cannot rule out a missed recovery yet, and is repeated.
#[derive(Debug, thiserror::Error)]
enum Undecided {
    #[error("{0}")]
    Spec(host::InvalidSpec),
    #[error("no spec has been applied yet")]
    NoSpec,
    #[error(transparent)]
    CatchUp(#[from] ControlError),
    #[error("the cluster was formed during the check")]
    JustFormed,
    #[error("another host knows of a recovery that this host has missed")]
    LaterRecovery,
    #[error("the cluster has no quorum, and the agents on {0} are unreachable")]
    Unreachable(String),
}

/// Repeats the check until it passes.
pub(crate) async fn run(cluster: Arc<AgentContext>) {
    while cluster.host.held_back().is_some() {
        match ask(&cluster).await {
            Ok(()) => {
                tracing::info!(
                    "boot check passed: this host has missed no recovery, so its nodes may start"
                );
                cluster.host.boot_check.pass();
                cluster.host.keep_nodes(cluster.spec().ok().flatten().as_deref()).await;
                cluster.host.touch();
            }
            Err(error) => {
                let why = ErrorChain(&error).to_string();
                let before = cluster.host.boot_check.note_obstacle(why.clone());
                if before != why {
                    tracing::warn!("boot check: not starting this host's nodes yet: {why}");
                }
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn ask(cluster: &Arc<AgentContext>) -> Result<(), Undecided> {
    let spec = cluster.spec().map_err(Undecided::Spec)?.ok_or(Undecided::NoSpec)?;
    let Ok(request) = host::recovery_request(&cluster.host, &spec) else {
        // An unfinished bootstrap cannot have been recovered, unless this agent's log is behind.
        cluster.control.catch_up().await?;
        return match host::recovery_request(&cluster.host, &spec) {
            Ok(_) => Err(Undecided::JustFormed),
            Err(_) => Ok(()),
        };
    };
    let own = cluster.host.name().unwrap_or_default();
    let here = request.voters.values().filter(|location| location.host == own).count();
    let others = request.voters.values().filter(|location| location.host != own);
    let others: Vec<&str> = others.map(|location| location.host.as_str()).collect();
    let reported = join_all(others.iter().map(|host| cluster.handshake_host(host, &spec))).await;
    let known = cluster.host.known_epoch();
    let uuid = request.cluster.to_string();
    if reported.iter().flatten().any(|reported| reported.cluster == uuid && reported.epoch > known)
    {
        return Err(Undecided::LaterRecovery);
    }
    let unreachable = others.iter().zip(&reported).filter(|(_, reported)| reported.is_none());
    let unreachable: Vec<&str> = unreachable.map(|(host, _)| *host).collect();
    if unreachable.is_empty() || hosts::observe(cluster, &spec).await.members.known().is_some() {
        return Ok(());
    }
    // Another host that has just booted may also have been restored from an old image.
    let vouches = reported.iter().flatten().filter(|reported| reported.has_run_since_boot).count();
    if misses_nothing(request.voters.len(), here, others.len() - vouches) {
        return Ok(());
    }
    Err(Undecided::Unreachable(unreachable.join(", ")))
}
