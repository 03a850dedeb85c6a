//! Implements `control recover`. When most agents are permanently lost, the survivor with the
//! newest control log starts a new group, and the others join it. The nodes keep running.

use std::{collections::BTreeMap, io::ErrorKind, sync::Arc, time::Duration};

use base::ErrorChain;
use control::{
    AbandonedGroup, ControlError, Leadership,
    majority::{GroupAction, Voter, evaluate},
};
use futures::future::join_all;
use serde::Serialize;
use tonic::{Code, Status};
use wire::agentpb::{MajorityRequest, MajorityResponse, greet_response::AgentMembership};

use crate::{
    cluster::AgentContext,
    group::{AgentGroup, connection::Target, refusal::GroupRefusal},
    group_membership::{authorize, form_group, superseded_check},
};

/// Timeout for probing a host, and for checking that the group has a leader.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// The control group was not re-formed, or this agent did not leave it.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReformError {
    #[error("this cluster has a single embedded agent, so there is no control group to recover")]
    Embedded,
    #[error("{0} is not lost: its agent is reachable")]
    AgentReachable(String),
    #[error(
        "{host} is not lost: it responds at {address}. Start its agent. If it was reinstalled, follow docs/operations/recovery.md#if-most-hosts-were-reinstalled"
    )]
    HostReachable { host: String, address: String },
    #[error("another agent has a newer control log; run the command there")]
    NewerLogElsewhere,
    #[error("the control group still has a quorum")]
    HasQuorum,
    #[error("{}", .0.join("; "))]
    Blocked(Vec<String>),
    #[error(
        "this side has changes that the other side lacks, so an operator must choose one; see \
         `etcd-manager status`"
    )]
    OperatorMustChoose,
    #[error(transparent)]
    Control(#[from] ControlError),
}

impl From<ReformError> for Status {
    fn from(error: ReformError) -> Self {
        Self::failed_precondition(ErrorChain(&error).to_string())
    }
}

/// The result of polling all agents.
#[derive(Debug)]
pub(crate) struct AgentPoll {
    own: u64,
    group: u64,
    /// `HOST:PORT` by host name, including agents that only the client's spec lists.
    addresses: BTreeMap<String, String>,
    voters: BTreeMap<u64, (String, Voter)>,
    verdict: GroupAction,
    awaited: Vec<String>,
}

/// Polls all agents and determines whether the group can be re-formed.
///
/// # Errors
/// This agent is in no group, or the request names an unknown host.
pub(crate) async fn observe(
    cluster: &AgentContext,
    request: &MajorityRequest,
) -> Result<AgentPoll, Status> {
    let group = cluster.group.as_ref().ok_or(ReformError::Embedded)?;
    if let Some(refusal) = group.clones.refusal() {
        return Err(Status::failed_precondition(refusal));
    }
    let none = || GroupRefusal::NoGroup.status(Code::FailedPrecondition, str::to_owned);
    let (own, number) = cluster.control.membership().ok_or_else(none)?;
    if let Some(verdict) = action_if_superseded(cluster).await {
        let (addresses, voters) = (BTreeMap::new(), BTreeMap::new());
        return Ok(AgentPoll {
            own,
            group: number,
            addresses,
            voters,
            verdict,
            awaited: Vec::new(),
        });
    }
    let members = authorize::members(cluster, group);
    let by_spec = request
        .agents
        .iter()
        .filter_map(|it| Some((it.rsplit_once(':')?.0.to_owned(), it.clone())));
    let mut addresses: BTreeMap<String, String> = by_spec.collect();
    addresses.extend(members.iter().map(|it| (it.host.clone(), it.address.clone())));
    if let Some(unknown) = request.confirm_lost.iter().find(|host| !addresses.contains_key(*host)) {
        let hosts = Vec::from_iter(addresses.keys().map(String::as_str)).join(", ");
        return Err(Status::not_found(format!(
            "unknown host {unknown:?}; the agents are on: {hosts}"
        )));
    }
    let state = cluster.control.state();
    let lineage = state.lineage().map(|it| (it.uuid.to_string(), it.epoch.get()));
    let lineage = &lineage.unwrap_or_default();
    let recorded = state.group.voters.clone();
    let votes = |member: &u64| recorded.is_empty() || recorded.contains(member);
    let is_lost = |host: &str| request.confirm_lost.iter().any(|lost| lost == host);
    let evaluated = |host: &str, voter: Voter| match voter {
        Voter::Unreachable { .. } if is_lost(host) => Voter::Lost,
        voter => voter,
    };
    let voters =
        members.iter().filter(|contact| votes(&contact.member)).map(|contact| async move {
            let voter = if contact.member == own {
                Voter::Answers { last: cluster.control.log_end().unwrap_or_default() }
            } else {
                ask(group, Target::of(contact), number, Some(contact.member), lineage).await
            };
            (contact.member, (contact.host.clone(), evaluated(&contact.host, voter)))
        });
    let is_known = |host: &str| members.iter().any(|contact| contact.host == host);
    let further = addresses.iter().filter(|(host, _)| !is_known(host));
    let further = further.map(|(host, address)| async move {
        let voter = ask(group, Target { host, address }, number, None, lineage).await;
        (host.clone(), evaluated(host, voter))
    });
    let (voters, further) = tokio::join!(join_all(voters), join_all(further));
    let voters: BTreeMap<u64, (String, Voter)> = voters.into_iter().collect();
    let verdict =
        if is_led(cluster).await { GroupAction::Majority } else { evaluate(&voters, &further) };
    let spec = cluster.spec().ok().flatten();
    let mut awaited: Vec<String> =
        spec.map_or_default(|spec| form_group::hosts(&spec).into_iter().collect());
    awaited.retain(|host| !voters.values().any(|(known, _)| known == host));
    Ok(AgentPoll { own, group: number, addresses, voters, verdict, awaited })
}

/// The action for a group that a recovery on other hosts has superseded.
async fn action_if_superseded(cluster: &AgentContext) -> Option<GroupAction> {
    let group = cluster.group.as_ref()?;
    let (why, host) = group.superseded.choice()?;
    let address = cluster.host.address_of(&host, cluster.spec().ok().flatten().as_deref());
    let address = address.unwrap_or_default();
    let answer = group.peers.handshake(Target { host: &host, address: &address }).await;
    Some(match answer {
        Ok(_) => GroupAction::Join(why),
        Err(unreachable) => GroupAction::Wait(vec![format!(
            "the agent on {host}, which has the recovered cluster, is unreachable \
                 ({unreachable}). Start it to join that side. To keep this side instead, keep {host} \
                 powered off and restart the agents here"
        )]),
    })
}

/// Classifies one agent. `number` is this group, `known` is the agent's recorded member ID, and
/// `lineage` is the local cluster UUID and epoch.
async fn ask(
    group: &AgentGroup,
    target: Target<'_>,
    number: u64,
    known: Option<u64>,
    lineage: &(String, u64),
) -> Voter {
    let reported = match group.peers.handshake(target).await {
        Ok(reported) => reported,
        Err(error) => return Voter::Unreachable { reason: error.to_string() },
    };
    let is_it = known == Some(reported.member);
    if !is_it && reported.host != target.host {
        return Voter::Unreachable {
            reason: format!("the agent at that address has the host name {:?}", reported.host),
        };
    }
    match reported.membership() {
        _ if reported.entry_version < control::ENTRY_VERSION_LEAST => {
            Voter::Outdated { build: reported.version }
        }
        AgentMembership::Seated if reported.group != number => {
            let is_later = reported.cluster == lineage.0 && reported.lineage > lineage.1;
            Voter::InGroup { group: reported.group, is_later }
        }
        _ if is_it => Voter::Answers { last: (reported.log_term, reported.log_index) },
        AgentMembership::Seated => Voter::Readmitted,
        AgentMembership::Blank | AgentMembership::Promised => Voter::Replaced,
    }
}

/// Whether the group has a quorum now. A leader and its followers notice its loss only when they
/// make a request, so this makes one.
async fn is_led(cluster: &AgentContext) -> bool {
    if matches!(cluster.control.leadership(), Leadership::Nobody | Leadership::NoGroup) {
        return false;
    }
    let request = tokio::time::timeout(ANSWER_MAX, cluster.control.catch_up()).await;
    matches!(request, Ok(Ok(())))
}

/// Rejects a host that was confirmed as lost but responds. A refused connection counts as a
/// response.
pub(crate) async fn check_lost_hosts(
    found: &AgentPoll,
    request: &MajorityRequest,
) -> Result<(), ReformError> {
    let is_unreachable = |(_, voter): &(String, Voter)| matches!(voter, Voter::Lost);
    let answers =
        |host: &String| found.voters.values().any(|it| it.0 == *host && !is_unreachable(it));
    if let Some(host) = request.confirm_lost.iter().find(|host| answers(host)) {
        return Err(ReformError::AgentReachable(host.clone()));
    }
    let probes = request.confirm_lost.iter().map(|host| async move {
        let address = found.addresses.get(host)?;
        is_up(address)
            .await
            .then(|| ReformError::HostReachable { host: host.clone(), address: address.clone() })
    });
    join_all(probes).await.into_iter().flatten().next().map_or(Ok(()), Err)
}

/// Whether a machine responds at this address, even by refusing the connection.
pub(crate) async fn is_up(address: &str) -> bool {
    match tls::resolver::connect_within(address, ANSWER_MAX).await {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::ConnectionRefused,
    }
}

impl AgentPoll {
    /// The response for the command line.
    ///
    /// # Errors
    /// JSON serialization failed, which is a bug.
    pub(crate) fn answer(&self, refused: String) -> Result<MajorityResponse, Status> {
        let view = self.view();
        let json =
            serde_json::to_string(&view).map_err(|error| Status::internal(error.to_string()))?;
        let successor = match &self.verdict {
            GroupAction::Successor(member) => Some(*member),
            GroupAction::Majority | GroupAction::Join(_) | GroupAction::Wait(_) => None,
        };
        let successor_host = successor.and_then(|member| self.host_of(member)).unwrap_or_default();
        let successor_address = self.addresses.get(&successor_host).cloned().unwrap_or_default();
        Ok(MajorityResponse {
            text: view.text(&self.verdict),
            json,
            verdict: host::serde_name(&view.verdict),
            refused,
            group: self.group,
            successor_host,
            successor_address,
            is_successor: successor == Some(self.own),
            awaited: self.awaited.clone(),
        })
    }

    fn host_of(&self, member: u64) -> Option<String> {
        self.voters.get(&member).map(|(host, _)| host.clone())
    }

    fn view(&self) -> View {
        let agents = self.voters.values().map(|(host, voter)| {
            let (state, reason) = match voter {
                Voter::Answers { last: (term, index) } => {
                    (VoterState::Answers, format!("control log ends at term {term}, index {index}"))
                }
                Voter::Replaced => (VoterState::Replaced, "has lost its control state".to_owned()),
                Voter::Readmitted => (
                    VoterState::Elsewhere,
                    "has rejoined this group under a new identity".to_owned(),
                ),
                Voter::Outdated { build } => {
                    (VoterState::Outdated, format!("runs version {build}, which is too old"))
                }
                Voter::InGroup { group, .. } => {
                    (VoterState::Elsewhere, format!("belongs to group {group:x}"))
                }
                Voter::Unreachable { reason } => (VoterState::Silent, reason.clone()),
                Voter::Lost => (VoterState::Lost, "confirmed as permanently lost".to_owned()),
            };
            AgentView { host: host.clone(), state, reason }
        });
        let mut agents: Vec<AgentView> = agents.collect();
        agents.sort_by(|one, other| one.host.cmp(&other.host));
        let (verdict, successor, unblocked_by) = match &self.verdict {
            GroupAction::Majority => (GroupVerdict::Majority, None, Vec::new()),
            GroupAction::Successor(member) => {
                (GroupVerdict::Successor, self.host_of(*member), Vec::new())
            }
            GroupAction::Join(why) => (GroupVerdict::Join, None, vec![why.clone()]),
            GroupAction::Wait(obstacles) => (GroupVerdict::Wait, None, obstacles.clone()),
        };
        View {
            schema: 1,
            group: format!("{:x}", self.group),
            agents,
            verdict,
            successor,
            unblocked_by,
        }
    }
}

/// The `verdict` of the JSON document.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum GroupVerdict {
    /// The group has a quorum.
    Majority,
    /// A new group can start.
    Successor,
    /// A newer group exists.
    Join,
    Wait,
}

impl GroupVerdict {
    /// Whether an agent of any build means this verdict by `name`.
    #[must_use]
    pub fn is(self, name: &str) -> bool {
        host::serde_name(&self) == name
    }
}

base::open_enum! {
    /// The `state` of an agent in the JSON document.
    pub enum VoterState {
        Answers = "answers",
        Replaced = "replaced",
        Elsewhere = "elsewhere",
        Outdated = "outdated",
        Silent = "silent",
        Lost = "lost",
    }
}

/// The JSON document of `control recover`.
#[derive(Debug, Serialize)]
struct View {
    schema: u32,
    group: String,
    agents: Vec<AgentView>,
    verdict: GroupVerdict,
    successor: Option<String>,
    unblocked_by: Vec<String>,
}

#[derive(Debug, Serialize)]
struct AgentView {
    host: String,
    state: VoterState,
    reason: String,
}

impl View {
    fn text(&self, verdict: &GroupAction) -> String {
        if matches!(verdict, GroupAction::Join(_)) {
            return self.unblocked_by.join("\n");
        }
        let agents = self
            .agents
            .iter()
            .map(|AgentView { host, state, reason }| format!("{host:<30}{state}: {reason}\n"));
        let verdict = match &self.successor {
            Some(host) => format!(
                "Plan: the agent on {host} starts a new control group from its log, and the \
                 other reachable agents join it."
            ),
            None if matches!(verdict, GroupAction::Majority) => {
                "The control group has a quorum; there is nothing to recover.".to_owned()
            }
            None => format!(
                "The control group cannot be recovered yet:\n  {}",
                self.unblocked_by.join("\n  ")
            ),
        };
        let agents: String = agents.collect();
        format!("Control group {}\n\n{agents}\n{verdict}\n", self.group)
    }
}

/// Abandons the group and has this agent, which must have the newest log, start the next one.
/// Returns the new group's ID, or 0 if the agent joins an existing group instead. The agent then
/// restarts. The new leader notifies the remaining agents (`keep_group`).
///
/// # Errors
/// The reason for the refusal.
pub(crate) async fn begin(
    cluster: &Arc<AgentContext>,
    request: &MajorityRequest,
) -> Result<u64, Status> {
    let found = observe(cluster, request).await?;
    check_lost_hosts(&found, request).await?;
    let group = cluster.group.as_ref().ok_or(ReformError::Embedded)?;
    match &found.verdict {
        GroupAction::Join(_) => {
            let reason = "an operator chose to join the recovered control group".to_owned();
            let others = authorize::members(cluster, group);
            let others = others.iter().filter(|other| other.member != found.own);
            // An agent that misses this call needs its own `control recover`. Agents in another
            // group are skipped.
            let reported = others.map(|other| async {
                let target = Target::of(other);
                match group.peers.handshake(target).await {
                    Ok(reported) if reported.group != found.group => Ok(()),
                    _ => group.peers.give_up(target, found.group, &reason, true).await,
                }
            });
            for refused in join_all(reported).await.into_iter().filter_map(Result::err) {
                tracing::warn!(
                    "cannot ask another agent to join the recovered control group: {refused}"
                );
            }
            return decide(cluster, group, found.group, false, reason).map_err(Status::from);
        }
        GroupAction::Successor(member) if *member == found.own => {}
        GroupAction::Successor(_) => {
            return Err(ReformError::NewerLogElsewhere.into());
        }
        GroupAction::Majority => return Err(ReformError::HasQuorum.into()),
        GroupAction::Wait(obstacles) => return Err(ReformError::Blocked(obstacles.clone()).into()),
    }
    let reason = match request.confirm_lost.as_slice() {
        [] => "most of its agents have lost their control state".to_owned(),
        hosts => format!("{} confirmed as permanently lost", hosts.join(", ")),
    };
    decide(cluster, group, found.group, true, reason).map_err(Status::from)
}

/// Abandons this agent's group at the request of another agent. `is_chosen` means that an operator
/// has decided so.
///
/// # Errors
/// The group still has a quorum, or this side has changes that would be lost.
pub(crate) async fn leave(
    cluster: &Arc<AgentContext>,
    group: &AgentGroup,
    number: u64,
    reason: String,
    is_chosen: bool,
) -> Result<(), ReformError> {
    superseded_check::check_again(cluster, group).await;
    // If this host were cut off again, its nodes could keep serving with no group to record it. An
    // operator must choose a side.
    if !is_chosen && group.superseded.has_served_alone() && is_led(cluster).await {
        group.superseded.leave_choice();
    }
    if !is_chosen && group.superseded.must_choose() {
        return Err(ReformError::OperatorMustChoose);
    }
    if group.superseded.is_over().is_none() && is_led(cluster).await {
        return Err(ReformError::HasQuorum);
    }
    decide(cluster, group, number, false, reason).map(drop)
}

/// Durably records that the group is abandoned, then triggers a restart. An existing record for
/// this group is kept. Returns the ID of the next group if this agent starts it, or 0.
fn decide(
    cluster: &AgentContext,
    group: &AgentGroup,
    number: u64,
    begins_next: bool,
    reason: String,
) -> Result<u64, ReformError> {
    let settings = &cluster.host.settings;
    let control = settings.state_dir.join("control");

    let decided = AbandonedGroup::read(&*settings.disk, &control)?;
    let abandoned = if let Some(decided) = decided.filter(|decided| decided.group == number) {
        decided
    } else {
        let successor = begins_next.then(|| rand::random_range(1..=u64::MAX));
        let abandoned =
            AbandonedGroup::new(number, successor, reason, base::unix_ms(settings.clock.wall()));
        abandoned.write(&*settings.disk, &control)?;
        abandoned
    };
    group.requires_restart.notify_one();
    Ok(abandoned.successor.unwrap_or_default())
}
