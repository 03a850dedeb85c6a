//! `recover` and `report`, as the agents answer them: what is known, what would follow, and a recovery by hand.

pub(crate) mod boot_check;
pub(crate) mod driver;
pub(crate) mod flush;
pub(crate) mod outcome;
pub(crate) mod outlook;
pub(crate) mod preview;
pub(crate) mod restore;
pub(crate) mod salvage;
mod sources;
pub(crate) mod suspicion;
pub(crate) mod view;

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, path::Path, sync::Arc, time::Duration};

use base::MemberId;
use client::ClientOptions;
use control::{
    ControlState, Leadership,
    recovery::{Asked, Phase, Recovery, RecoveryRequest},
};
use futures::future::join_all;
use hyper::Uri;
use lineage::VoterReport;
use spec::ClusterSpec;
use tonic::Status;
use wire::agentpb::{
    EvidenceRequest, EvidenceResponse, RecoverRequest, ReportResponse, progress::Outcome,
};

use crate::{
    backups,
    cluster::Cluster,
    group_membership::{keep_group, succession::is_up},
    hosts,
    progress::{ProgressSender, ProgressStream, commit_failure, in_task},
    recovery::{
        driver::monitor,
        outlook::{Outlook, Seed},
        preview::{Preview, Snapshot},
        view::View,
    },
};

/// Longest wait for a host that is said to be off.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// Between two looks at how far it is.
const LOOK_PAUSE: Duration = Duration::from_millis(100);
/// So many times in a row the agent of a host must have been silent before it is not waited for.
const LOOKS: u32 = 20;

/// What the hosts would tell, and what would follow. Any agent says it, with a quorum of agents or without.
///
/// # Errors
/// If there is nothing to recover, or no node is on a host that is named.
pub(crate) async fn evidence(
    cluster: &Arc<Cluster>,
    request: &EvidenceRequest,
) -> Result<EvidenceResponse, Status> {
    let confirmed = request.confirm_lost.as_slice();
    let spec = cluster.spec().map_err(Status::failed_precondition)?;
    let spec = spec.ok_or_else(|| Status::failed_precondition("no spec was applied"))?;
    let preview = preview::ask_all_hosts(cluster, &spec).await;
    let preview = preview.map_err(Status::failed_precondition)?;
    if let Some(unknown) = unknown_host(&spec, &preview.question, confirmed) {
        return Err(Status::not_found(unknown));
    }
    let observation = hosts::observe(cluster, &spec).await;
    let under_way = cluster.control.state().recovery.as_ref().map_or(0, |recovery| recovery.id);
    // Where a quorum answers, or all is decided, no word is needed.
    let is_needed = under_way == 0 && observation.members.known().is_none();
    let confirmed = if is_needed { confirmed } else { &[] };
    let (preview, mut refused) = match confirm(cluster, &spec, preview.clone(), confirmed).await {
        Ok(confirmed) => (confirmed, String::new()),
        Err(refused) => (preview, refused),
    };
    let file = Path::new(&request.snapshot);
    if !request.snapshot.is_empty() && !cluster.host.settings.disk.exists(file).unwrap_or(true) {
        return Err(Status::not_found(format!("{} is not there", file.display())));
    }
    let host = cluster.host.name().unwrap_or_default().to_owned();
    let snapshot = Snapshot {
        host: &host,
        path: &request.snapshot,
        restores: request.restores,
        bytes: request.snapshot_bytes,
    };
    let preview = preview.with_snapshot(snapshot).map_err(Status::not_found)?;
    let mut view = View::of_look(&preview, &observation);
    if !request.restores && view.verdict != "serves" {
        let seed = view.seed.as_deref().zip(view.seed_end).map(|(node, end)| Seed { node, end });
        view.outlook = Box::pin(Outlook::of_look(cluster, &preview, seed)).await;
    }
    if request.restores {
        let known = cluster.control.all_understand(restore::entry_version(true)).await;
        refused = known
            .err()
            .map(|error| error.to_string())
            .or_else(|| restore::refusal(&view))
            .unwrap_or_default();
    }
    let json = serde_json::to_string(&view).map_err(|error| Status::internal(error.to_string()))?;
    let leadership = cluster.control.leadership();
    let has_majority = matches!(leadership, Leadership::Own(_) | Leadership::Other(_));
    let verdict = view.verdict.to_owned();
    let auth = match request.restores {
        true => backups::auth_state(cluster, &observation).await,
        false => None,
    };
    Ok(EvidenceResponse {
        auth_enabled: auth.map(|auth| auth.enabled),
        auth_revision: auth.and_then(|auth| auth.revision),
        text: view.text(),
        json,
        verdict,
        refused,
        under_way,
        has_majority,
        host,
        restores: request.restores,
        serves: observation.members.known().is_some(),
    })
}

/// Names a host that is neither in the spec nor a voter's.
fn unknown_host(
    spec: &ClusterSpec,
    question: &RecoveryRequest,
    named: &[String],
) -> Option<String> {
    let voters = question.voters.values().map(|asked| asked.host.as_str());
    let hosts: BTreeSet<&str> =
        spec.nodes.iter().map(|node| node.host.as_str()).chain(voters).collect();
    let unknown = named.iter().find(|host| !hosts.contains(host.as_str()))?;
    let hosts = Vec::from_iter(hosts).join(", ");
    Some(format!("no node is on host {unknown:?}; they are on: {hosts}"))
}

/// Takes the word of a person, or of the fence program, that these hosts are off for good: refused for one that answers.
pub(crate) async fn confirm(
    cluster: &Cluster,
    spec: &ClusterSpec,
    preview: Preview,
    hosts: &[String],
) -> Result<Preview, String> {
    // All at once: each look waits for an answer that does not come.
    let looks = hosts.iter().map(|host| sign_of_life(cluster, spec, &preview, host));
    if let Some(answers) = join_all(looks).await.into_iter().flatten().next() {
        return Err(format!("{answers}, so it is not off"));
    }
    Ok(hosts.iter().fold(preview, |preview, host| preview.without(host)))
}

/// How a host that is said to be off answers, if it does.
async fn sign_of_life(
    cluster: &Cluster,
    spec: &ClusterSpec,
    preview: &Preview,
    host: &str,
) -> Option<String> {
    if cluster.group.is_none() {
        return Some(format!("{host} is this machine"));
    }
    // Its agent leaves the others, so it must be off even if no voter is there.
    if cluster.host.name() == Some(host) {
        return Some(format!("{host} is the host of the agent that answers"));
    }
    let voters = preview.question.voters.iter().filter(|(_, asked)| asked.host == host);
    let voters: Vec<(MemberId, &Asked)> = voters.map(|(member, asked)| (*member, asked)).collect();
    if voters
        .iter()
        .any(|(member, _)| matches!(preview.words.get(member), Some(VoterReport::Attested(_))))
    {
        return Some(format!("the agent of {host} answers"));
    }
    let at_agent = async {
        let address = cluster.host.address_of(host, Some(spec))?;
        is_up(&address).await.then(|| format!("{host} answers at {address}"))
    };
    let at_voters = join_all(voters.into_iter().map(|(member, asked)| async move {
        let (address, serves) =
            tokio::join!(answering(asked), serves(cluster, spec, &asked.node, member));
        let serves = serves.then(|| format!("{} on {host} serves clients", asked.node));
        address.map(|address| format!("{host} answers at {address}")).or(serves)
    }));
    let (at_agent, at_voters) = tokio::join!(at_agent, at_voters);
    at_agent.or_else(|| at_voters.into_iter().flatten().next())
}

/// The first peer URL of a voter at which a machine answers (R1): a node serves it without a quorum too. A refused connection is an
/// answer: whoever refuses it is not off.
async fn answering(asked: &Asked) -> Option<String> {
    let authority = |url: &String| Some(url.parse::<Uri>().ok()?.authority()?.to_string());
    let addresses = asked.peer_urls.iter().filter_map(authority);
    let tries = addresses.map(|address| async move { is_up(&address).await.then_some(address) });
    join_all(tries).await.into_iter().flatten().next()
}

/// Whether that very member answers where clients are told to go, which may be another network.
async fn serves(cluster: &Cluster, spec: &ClusterSpec, node: &str, member: MemberId) -> bool {
    let state = cluster.control.state();
    let (Some(node), Some(lineage)) = (spec.node(node), state.lineage()) else { return false };
    let launch = spec::launch(spec, node, lineage, &cluster.host.settings.manager);
    let options = ClientOptions { request_timeout: ANSWER_MAX, ..ClientOptions::default() };
    let Ok(client) = host::cluster_client(&[launch], options) else { return false };
    let status = client.with_credential(cluster.host.wanted.credential()).status().await;
    status.is_ok_and(|status| status.member == member)
}

/// The report of a recovery; of the last one if none is named.
///
/// # Errors
/// If there is none.
pub(crate) fn report(state: &ControlState, id: u64) -> Result<ReportResponse, String> {
    #[derive(serde::Serialize)]
    struct Document<'a> {
        #[serde(flatten)]
        recovery: &'a Recovery,
        outcome: Option<outcome::Outcome>,
    }
    let newest = || state.recovery.as_ref().or_else(|| state.recoveries.last());
    let found = if id == 0 { newest() } else { state.recovery_of(id) };
    let recovery = found.ok_or_else(|| match id {
        0 => "there was no recovery".to_owned(),
        _ => format!("there is no recovery {id} on record"),
    })?;
    let document = Document { recovery, outcome: outcome::Outcome::of(recovery) };
    let json = serde_json::to_string(&document).map_err(|error| error.to_string())?;
    Ok(ReportResponse { text: view::report(recovery), json })
}

/// Begins a recovery by hand, here where the leading agent is, and tells how it goes.
pub(crate) fn begin(
    cluster: &Arc<Cluster>,
    request: RecoverRequest,
    timeout: Duration,
) -> ProgressStream {
    let cluster = cluster.clone();
    in_task(|progress| async move {
        let (outcome, text) = match carry_out(&cluster, request, &progress).await {
            Ok(id) => follow(&cluster, id, timeout, &progress).await,
            Err(over) => over,
        };
        progress.end(outcome, text).await;
    })
}

/// BEGIN; returns the recovery's number.
async fn carry_out(
    cluster: &Arc<Cluster>,
    request: RecoverRequest,
    progress: &ProgressSender,
) -> Result<u64, (Outcome, String)> {
    let refused = |text: String| (Outcome::Refused, text);
    if request.follow != 0 {
        return Ok(request.follow);
    }
    if let Some(recovery) = &cluster.control.state().recovery {
        return Err(refused(format!(
            "recovery {} has just begun: `etcd-manager recover` follows it",
            recovery.id
        )));
    }
    let spec = cluster
        .spec()
        .map_err(refused)?
        .ok_or_else(|| refused("no spec was applied".to_owned()))?;
    let mut agents = cluster.control.state().group.clone();
    agents.agents.retain(|_, agent| !request.confirm_lost.contains(&agent.host));
    if !agents.understands(restore::entry_version(request.restores)) {
        let text = "an agent of an earlier build does not know of this: upgrade all agents first";
        return Err(refused(text.to_owned()));
    }
    if let Some(pause) = &cluster.control.state().paused {
        return Err(refused(format!("{pause}: etcd-manager resume first")));
    }
    let hosts = &request.confirm_lost;
    progress.note("looks at all hosts".to_owned()).await;
    let mut preview = look(cluster, &spec, &request).await?;
    if request.restores && !request.no_backup {
        backups::take_first(cluster, progress).await.map_err(|why| {
            refused(format!("nothing was touched: what is there now has no backup: {why}; `--no-backup` restores without one"))
        })?;
        // That takes its time.
        preview = look(cluster, &spec, &request).await?;
        // The backup's file may go with who has unpacked it.
        if progress.has_hung_up() {
            return Err(refused("interrupted before anything was stopped".to_owned()));
        }
    }
    let why = match hosts.as_slice() {
        [] if request.restores => "back to a backup".to_owned(),
        [] => "asked for".to_owned(),
        hosts => format!("asked for; {} confirmed to be off for good", hosts.join(", ")),
    };
    let question = RecoveryRequest {
        why,
        by_hand: true,
        loss_max: request.max_loss,
        ..preview.question.clone()
    };
    keep_group::dismiss(cluster, hosts).await.map_err(refused)?;
    let begun = monitor::begin(cluster, question, &preview).await;
    begun.map_err(|error| commit_failure(&error))?;
    cluster.host.touch();
    Ok(cluster.control.state().recovery_number)
}

/// What all hosts would tell, if a recovery can follow from it.
async fn look(
    cluster: &Arc<Cluster>,
    spec: &ClusterSpec,
    request: &RecoverRequest,
) -> Result<Preview, (Outcome, String)> {
    let refused = |text: String| (Outcome::Refused, text);
    let hosts = &request.confirm_lost;
    let preview = preview::ask_all_hosts(cluster, spec).await.map_err(refused)?;
    if let Some(unknown) = unknown_host(spec, &preview.question, hosts) {
        return Err(refused(unknown));
    }
    let preview = confirm(cluster, spec, preview, hosts).await.map_err(refused)?;
    let snapshot = Snapshot {
        host: &request.snapshot_host,
        path: &request.snapshot,
        restores: request.restores,
        bytes: request.snapshot_bytes,
    };
    let preview = preview.with_snapshot(snapshot).map_err(refused)?;
    let observation = hosts::observe(cluster, spec).await;
    let view = View::of_look(&preview, &observation);
    if request.restores {
        restore::await_settled(cluster, &observation).await.map_err(refused)?;
        return restore::refusal(&view).map_or(Ok(preview), |why| Err(refused(why)));
    }
    // R1: nothing is stopped to find out whether a quorum may exist.
    match view.verdict {
        "serves" => {
            let text = "a quorum answers: there is nothing to recover".to_owned();
            Err((Outcome::Converged, text))
        }
        "restart" => {
            let text = "the intact logs are a quorum, or may be: start the nodes"; // R1
            Err(refused(text.to_owned()))
        }
        "wait" => {
            let reasons: BTreeSet<String> = view.missing.into_iter().collect();
            Err(refused(Vec::from_iter(reasons).join("; ")))
        }
        _ => Ok(preview),
    }
}

/// Tells each line of the timeline once, until every node is healthy or only hosts that do not answer are missing.
async fn follow(
    cluster: &Cluster,
    id: u64,
    timeout: Duration,
    progress: &ProgressSender,
) -> (Outcome, String) {
    let mut told = 0;
    let mut looks_without_a_host = 0;
    let ended = async {
        loop {
            let state = cluster.control.state();
            let Some(recovery) = state.recovery_of(id) else {
                return (Outcome::Failed, "it is not on record any more".to_owned());
            };
            for line in recovery.timeline.iter().skip(told) {
                progress.note(line.text.clone()).await;
            }
            told = recovery.timeline.len();
            match recovery.phase {
                Phase::Gathering | Phase::Chosen => {}
                Phase::Aborted => return (Outcome::Failed, given_up(recovery)),
                Phase::Opened | Phase::Closed => match served(cluster, recovery).await {
                    Served::NotYet => looks_without_a_host = 0,
                    Served::ByAll(text) => return (Outcome::Converged, text),
                    Served::Without(text) if looks_without_a_host >= LOOKS => {
                        return (Outcome::Held, text);
                    }
                    Served::Without(_) => looks_without_a_host += 1,
                },
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    };
    match tokio::time::timeout(timeout, ended).await {
        Ok(end) => end,
        Err(_elapsed) => (Outcome::Failed, late(cluster, id, timeout)),
    }
}

/// How far the new lineage serves.
enum Served {
    NotYet,
    /// Every node of the spec is healthy.
    ByAll(String),
    /// All are whose hosts answer.
    Without(String),
}

async fn served(cluster: &Cluster, recovery: &Recovery) -> Served {
    let Ok(Some(spec)) = cluster.spec() else { return Served::NotYet };
    let observation = hosts::observe(cluster, &spec).await;
    // Not by the list of members: a backup may bring users with it, of whom the manager is none.
    if !observation.nodes.iter().any(plan::NodeObservation::is_healthy) {
        return Served::NotYet;
    }
    let state = cluster.control.state();
    let mut silent = BTreeSet::new();
    for node in spec.nodes.iter().filter(|node| state.is_wanted(&node.name)) {
        match observation.node(&node.name) {
            Some(seen) if is_healthy_voter(seen) => {}
            Some(seen) if seen.process.known().is_some() => return Served::NotYet,
            _ => {
                silent.insert(node.host.as_str());
            }
        }
    }
    let Recovery { id, attempt, phase, .. } = recovery;
    let report = format!("etcd-manager report {id}");
    if !silent.is_empty() {
        let hosts = Vec::from_iter(silent).join(", ");
        return Served::Without(format!(
            "lineage {} serves, and waits for {hosts}: what is there joins by itself when the agent answers; {report}",
            attempt.epoch
        ));
    }
    if *phase != Phase::Closed {
        return Served::NotYet;
    }
    let lost = recovery.question.confirmed.iter();
    let lost = lost.filter_map(|member| recovery.question.voters.get(member));
    let lost: Vec<&str> = lost.map(|asked| asked.node.as_str()).collect();
    let is_back = |name: &str| observation.node(name).is_some_and(is_healthy_voter);
    let names = spec.nodes.iter().map(|node| node.name.as_str());
    let absent: Vec<&str> = names.filter(|name| !is_back(name) && !lost.contains(name)).collect();
    if !absent.is_empty() {
        let absent = absent.join(", ");
        return Served::ByAll(format!(
            "the cluster serves without {absent}: see etcd-manager status; {report}"
        ));
    }
    if lost.is_empty() {
        return Served::ByAll(format!("every node is healthy; {report}"));
    }
    Served::ByAll(format!(
        "every node that is left is healthy; {report}. For {}: `etcd-manager member move NODE --host HOST` begins it anew on another \
         machine, `member remove` takes it out",
        lost.join(", ")
    ))
}

/// A learner answers reads, but adds no fault tolerance. The role is unknown if a restored backup locks the manager out.
fn is_healthy_voter(node: &plan::NodeObservation) -> bool {
    node.is_healthy() && node.status.known().is_none_or(|it| it.role != plan::Role::Learner)
}

fn given_up(recovery: &Recovery) -> String {
    let why = recovery.timeline.last().map(|told| told.text.as_str()).unwrap_or_default();
    format!("{why}; the nodes may run again as they were, and `etcd-manager recover` tries anew")
}

fn late(cluster: &Cluster, id: u64, timeout: Duration) -> String {
    let state = cluster.control.state();
    let Some(recovery) = state.recovery_of(id) else { return "out of time".to_owned() };
    let attested = |member| matches!(recovery.words.get(member), Some(VoterReport::Attested(_)));
    let held = recovery.question.voters.iter().filter(|(member, _)| attested(*member));
    let held: Vec<&str> = held.map(|(_, asked)| asked.node.as_str()).collect();
    match recovery.phase {
        Phase::Closed => format!(
            "the new lineage serves, and after {timeout:?} not every node is healthy: etcd-manager status says why"
        ),
        Phase::Opened => format!(
            "recovery {id} is not over after {timeout:?}: it goes on, and the same command follows it"
        ),
        _ => format!(
            "recovery {id} is not over after {timeout:?}: {} stay stopped meanwhile; it goes on, and the same command follows it",
            held.join(", ")
        ),
    }
}
