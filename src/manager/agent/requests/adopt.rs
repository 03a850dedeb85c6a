//! Adopts a running cluster that the manager did not create, or releases one. Its members and
//! processes are unchanged.

mod identity;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use base::{ClusterId, Epoch, MemberId};
use control::{ControlError, ControlState, Entry};
use plan::{DataDir, Fact, History, Member, NoteKind, Observation};
use spec::{ClusterSpec, Goal, Lineage, Loaded, tls::MANAGER_TRUSTS};
use uuid::Uuid;
use wire::agentpb::AdoptRequest;

use crate::{
    certificate_dirs,
    cluster::AgentContext,
    group_membership::form_group::{self, FormError},
    hosts::{self, Draft},
    requests::{adopt::identity::IdentityError, pause::commit_soon},
};

/// A cluster was not adopted or released. Nothing has been recorded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdoptError {
    #[error(
        "cannot adopt: this manager has already created its own cluster ({0}). If most of its \
         agents have lost their state, run `etcd-manager control recover`"
    )]
    HasOwnCluster(Uuid),
    #[error(
        "the cluster is already adopted with a different spec; use `etcd-manager apply` to \
         change it"
    )]
    AdoptedWithOtherSpec,
    #[error(
        "cannot adopt: this agent manages cluster {0:?}, and each cluster needs its own agents. \
         Give the spec its own `dir` under [cluster] and, on several hosts, its own `port` under \
         [agent] (docs/start/adopt.md)"
    )]
    OtherCluster(String),
    #[error("cluster changes are paused; run `etcd-manager resume` first")]
    Paused,
    #[error("this manager has no cluster to release")]
    NothingToRelease,
    #[error("{0}")]
    Spec(host::InvalidSpec),
    #[error("{}", .0.join("; "))]
    DataDirs(Vec<String>),
    #[error("the data directories belong to different clusters: {}", .0.join(", "))]
    MixedClusters(Vec<String>),
    #[error("no member of the cluster is running on {host}, the leader agent's host; start it first. \
         {}", problems.join("; "))]
    NoLocalMember { host: String, problems: Vec<String> },
    #[error("{0}")]
    MemberList(String),
    #[error("cannot take over the members' revocation list: {0}")]
    Revocations(String),
    #[error("cannot log in to the cluster: {0}")]
    Login(#[from] host::MemberListError),
    #[error("{}", .0.join("; "))]
    MembersDiffer(Vec<String>),
    /// The plan to start the adopted nodes is refused or blocked.
    #[error("{0}")]
    CannotStart(String),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Form(#[from] FormError),
    #[error(transparent)]
    Commit(#[from] ControlError),
}

/// Records the cluster as managed, provided that the spec lists exactly its members. Records
/// nothing in a dry run, or if the cluster is already adopted.
pub(crate) async fn record(
    cluster: &AgentContext,
    loaded: &Loaded,
    request: &AdoptRequest,
) -> Result<(), AdoptError> {
    let state = cluster.control.state();
    if let Some(lineage) = state.lineage() {
        let applied = cluster.spec().ok().flatten();
        if let Some(other) = applied.filter(|applied| applied.name != loaded.spec.name) {
            return Err(AdoptError::OtherCluster(other.name.clone()));
        }
        lineage.adopted.ok_or(AdoptError::HasOwnCluster(lineage.uuid))?;
        let differs = state.spec.as_ref().is_some_and(|in_force| in_force.text != loaded.text);
        return if differs { Err(AdoptError::AdoptedWithOtherSpec) } else { Ok(()) };
    }
    if state.paused.is_some() {
        return Err(AdoptError::Paused);
    }
    let spec = &loaded.spec;
    if let Some(group) = &cluster.group {
        form_group::check(cluster, group, spec).await?;
    }
    let draft = Draft { text: &loaded.text, asks_programs: true };
    let answers = hosts::ask_all_hosts(cluster, spec, Some(draft)).await;
    let observation = hosts::merge_answers(&answers, &cluster.host.settings.manager, spec);
    let held = held(spec, &observation)?;
    if request.stopped {
        identity::check_programs(&answers)?;
    }
    let (members, revoked) = match members(cluster, spec, held.id).await {
        Err(_) if request.stopped => (held.members(spec), Vec::new()),
        listed => listed?,
    };
    compare(&held, &members)?;
    let members: Vec<(String, MemberId, Vec<String>, bool)> = members
        .into_iter()
        .map(|member| (member.name, member.id, member.peer_urls, !member.learner))
        .collect();
    let before = epoch_before(&state);
    let mut lineage = Lineage::adopted(spec, Uuid::new_v4(), before, held.id, &members);
    if let Some(identity) = identity::common(&answers, before)? {
        lineage = lineage.with_identity(identity);
    }
    check_start(spec, &observation, &state, &lineage)?;
    if request.dry_run {
        return Ok(());
    }
    // An ejected member has its own copy of the list. The agents share what this host's list gains.
    if spec.renewal.is_some() && !revoked.is_empty() {
        let settings = &cluster.host.settings;
        for dir in certificate_dirs::all(cluster, Some(spec)) {
            tls::issuer::revoke(&*settings.disk, &dir, &revoked, settings.clock.wall())
                .map_err(|error| AdoptError::Revocations(error.to_string()))?;
        }
    }
    commit_soon(cluster, Entry::Adopted { lineage }).await?;
    Ok(())
}

/// Plans the start that follows the adoption, so that a dry run reports its obstacles and a real run records nothing in vain.
fn check_start(
    spec: &ClusterSpec,
    observation: &Observation,
    state: &ControlState,
    lineage: &Lineage,
) -> Result<(), AdoptError> {
    let mut history =
        History { lineage: Fact::Known(Some(lineage.clone())), ..host::history(state) };
    history.stopped.clear();
    let nodes = spec.nodes.iter().map(|node| node.name.clone()).collect();
    let plan = plan::plan(&Goal::Start { nodes }, spec, observation, &history);
    let obstacle = [NoteKind::Refused, NoteKind::Blocked].into_iter().find(|kind| plan.has(*kind));
    obstacle.map_or(Ok(()), |kind| Err(AdoptError::CannotStart(plan.notes_of(kind))))
}

/// Stops managing the cluster. Its processes keep running, and each host restores what started them
/// at boot.
pub(crate) async fn release(cluster: &AgentContext) -> Result<(), AdoptError> {
    let state = cluster.control.state();
    let last = state.destroyed.as_ref().filter(|last| last.is_released && state.lineage.is_none());
    let entry = if let Some(last) = last {
        // A repeated release makes each host retry what it could not restore.
        Entry::event(format!("restoring the previous startup configuration of {}", last.cluster))
    } else {
        let spec = cluster.spec().map_err(AdoptError::Spec)?.ok_or(AdoptError::NothingToRelease)?;
        Entry::Released { cluster: spec.name.clone() }
    };
    commit_soon(cluster, entry).await?;
    Ok(())
}

/// The highest epoch that these agents have used.
fn epoch_before(state: &ControlState) -> Epoch {
    let destroyed = state.destroyed.as_ref().map_or(0, |destroyed| destroyed.epoch);
    Epoch::new(destroyed.max(state.recovery_epoch))
}

/// The cluster ID and the member IDs in the nodes' data directories.
struct Held {
    id: ClusterId,
    nodes: BTreeMap<String, MemberId>,
}

impl Held {
    /// The member list according to the spec and the data directories, for a cluster that cannot be asked.
    fn members(&self, spec: &ClusterSpec) -> Vec<Member> {
        let members = spec.nodes.iter().filter_map(|node| {
            Some(Member {
                id: *self.nodes.get(&node.name)?,
                name: node.name.clone(),
                peer_urls: node.advertise_peer_urls.clone(),
                client_urls: node.advertise_client_urls.clone(),
                learner: false,
            })
        });
        members.collect()
    }
}

fn held(spec: &ClusterSpec, observation: &Observation) -> Result<Held, AdoptError> {
    let (mut nodes, mut clusters, mut warnings) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
    for node in &spec.nodes {
        match observation.node(&node.name).map(|observed| &observed.data_dir) {
            Some(Fact::Known(DataDir::Formed { cluster, member })) => {
                clusters.insert(*cluster);
                nodes.insert(node.name.clone(), *member);
            }
            Some(Fact::Unknown(reason)) => warnings.push(format!("{}: {reason}", node.name)),
            _ => {
                warnings.push(format!(
                    "{}: {} contains no etcd member",
                    node.name,
                    node.data_dir.display()
                ));
            }
        }
    }
    if nodes.values().collect::<BTreeSet<_>>().len() < nodes.len() {
        warnings.push("two data directories hold the same member: one is a copy".to_owned());
    }
    let ids: Vec<String> = clusters.iter().map(ToString::to_string).collect();
    match (clusters.first(), clusters.len()) {
        _ if !warnings.is_empty() => Err(AdoptError::DataDirs(warnings)),
        (Some(id), 1) => Ok(Held { id: *id, nodes }),
        _ => Err(AdoptError::MixedClusters(ids)),
    }
}

/// Fetches the member list from a member on this host. Also returns the serial numbers that it
/// rejects, if its revocation list is from a manager.
async fn members(
    cluster: &AgentContext,
    spec: &ClusterSpec,
    id: ClusterId,
) -> Result<(Vec<Member>, Vec<String>), AdoptError> {
    let trusted = spec.nodes.iter().find_map(|node| node.environment.get(MANAGER_TRUSTS));
    let disk = &*cluster.host.settings.disk;
    let host = &cluster.host;
    let trusted = trusted.map(PathBuf::from);
    let (found, warnings) =
        host::find_members(disk, Some(host), trusted.clone(), host::Scope::Cluster(id.get())).await;
    let member = found.into_iter().find(|member| member.ids.0 == id.get());
    let Some(member) = member else {
        let host = host.name().unwrap_or("this host").to_owned();
        return Err(AdoptError::NoLocalMember { host, problems: warnings });
    };
    if member.needs_login {
        host::check_login(host, &member.node, trusted.as_ref(), spec.auth.as_ref()).await?;
    }
    let dir = member.node.flags.get("peer-crl-file").and_then(|file| Path::new(file).parent());
    let revoked = dir.map_or_default(tls::issuer::revoked_serials);
    Ok((member.members.map_err(AdoptError::MemberList)?, revoked))
}

/// Checks that the spec and the member list agree on every name and ID.
fn compare(held: &Held, members: &[Member]) -> Result<(), AdoptError> {
    let unnamed = members.iter().filter(|member| held.nodes.get(&member.name) != Some(&member.id));
    let unnamed = unnamed.map(|member| {
        let name = if member.name.is_empty() { "never started" } else { &member.name };
        format!("member {} ({name}, {}) is not in the spec", member.id, member.peer_urls.join(","))
    });
    let is_listed = |id: &MemberId| members.iter().any(|member| member.id == *id);
    let gone = held.nodes.iter().filter(|(_, id)| !is_listed(id));
    let gone = gone.map(|(name, id)| {
        format!(
            "the data directory of {name} belongs to member {id}, which the cluster does not list"
        )
    });
    let warnings: Vec<String> = unnamed.chain(gone).collect();
    if warnings.is_empty() { Ok(()) } else { Err(AdoptError::MembersDiffer(warnings)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, name: &str) -> Member {
        let peer_urls = vec![format!("http://10.0.0.{id}:2380")];
        Member {
            id: id.into(),
            name: name.to_owned(),
            peer_urls,
            client_urls: Vec::new(),
            learner: false,
        }
    }

    #[test]
    fn a_spec_of_an_adopted_cluster_names_its_members_and_no_others() {
        let nodes = [("n1".to_owned(), 1.into()), ("n2".to_owned(), 2.into())];
        let held = Held { id: 9.into(), nodes: nodes.into() };
        compare(&held, &[member(1, "n1"), member(2, "n2")]).unwrap();
        let more = compare(&held, &[member(1, "n1"), member(2, "n2"), member(3, "")])
            .unwrap_err()
            .to_string();
        assert!(
            more.contains("member 3 (never started, http://10.0.0.3:2380) is not in the spec"),
            "{more}"
        );
        let fewer = compare(&held, &[member(1, "n1")]).unwrap_err().to_string();
        assert!(
            fewer.contains("n2 belongs to member 2, which the cluster does not list"),
            "{fewer}"
        );
        assert!(compare(&held, &[member(2, "n1"), member(1, "n2")]).is_err(), "names are crossed");
    }
}
