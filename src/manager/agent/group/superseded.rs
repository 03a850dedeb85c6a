//! Tracks whether the cluster was recovered without this host. That happens when a host that was
//! confirmed as lost comes back: the others then have a new control group, and usually a later
//! epoch. Several such hosts could form a quorum of the old cluster
//! (docs/internals/decisions/0028-the-earlier-of-two-clusters-gives-way.md).
//!
//! `group_membership::superseded_check` polls the other hosts and updates this state.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use base::ErrorChain;
use control::Control;
use disk::Disk;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use spec::Lineage;
use tokio::{sync::watch, time::Instant};
use wire::agentpb::{GreetResponse, greet_response::AgentMembership};

use crate::group::transport::RaftTransport;

const FINDINGS_VERSION: u32 = 1;
/// The file that stores the [`Findings`], relative to the state directory.
const FILE: &str = "control/superseded";

/// The latest greetings of the other hosts, and the conclusions from them.
#[derive(Debug)]
pub(crate) struct Superseded {
    control: Control,
    transport: Arc<RaftTransport>,
    disk: Arc<dyn Disk>,
    /// The full path of [`FILE`].
    file: PathBuf,
    pub(crate) reported: Reported,
    pub(crate) heard: LastHeard,
    findings: Mutex<Findings>,
    /// Whether nodes were running here before a newer group or generation was discovered.
    pub(crate) runs_on: AtomicBool,
    pub(crate) has_asked: watch::Sender<bool>,
}

/// The latest greeting of each host.
#[derive(Debug, Default)]
pub(crate) struct Reported(Mutex<BTreeMap<String, GreetResponse>>);

/// For each host, what is known from its last response as a member of this group.
#[derive(Debug, Default)]
pub(crate) struct LastHeard(Mutex<BTreeMap<String, Heard>>);

#[derive(Debug, Clone, Copy)]
struct Heard {
    /// The start of the first poll that the host has missed since then.
    missed_at: Option<Instant>,
    /// The index of the last entry in the host's control log.
    log: u64,
}

/// The start of a poll.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Poll {
    pub(crate) at: Instant,
    /// The index of the last control entry that this agent had applied.
    pub(crate) log: u64,
}

/// The conclusions that must survive a restart of the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Findings {
    version: u32,
    /// The highest epoch that the cluster has reached elsewhere. No recovery here may reuse it.
    pub(crate) epoch: u64,
    /// Hosts that were unreachable while the nodes here served clients, and so may lack writes.
    pub(crate) served_without: BTreeSet<String>,
    /// Hosts that were unreachable while this group committed entries.
    #[serde(default)]
    pub(crate) decided_without: BTreeSet<String>,
    /// One of those hosts has a newer group or generation, so an operator must choose a side.
    pub(crate) must_choose: bool,
}

/// How another agent's cluster supersedes this agent's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Successor {
    /// The same etcd cluster, with a control group that replaced this one.
    Agents,
    /// A later epoch in the same group. This agent will learn of it from the control log.
    Ahead,
    /// A later epoch in another group.
    Lineage,
}

impl Default for Findings {
    fn default() -> Self {
        Self {
            version: FINDINGS_VERSION,
            epoch: 0,
            served_without: BTreeSet::new(),
            decided_without: BTreeSet::new(),
            must_choose: false,
        }
    }
}

impl LastHeard {
    pub(crate) fn note(&self, host: &str, log: u64) {
        self.0.lock().insert(host.to_owned(), Heard { missed_at: None, log });
    }

    /// Records that `host` missed `poll`. Returns whether this side has served a read without it,
    /// and whether it has applied entries that the host may lack.
    ///
    /// A read before the first missed poll does not count: the host may still have been reachable,
    /// and even a member that is cut off alone has usually served one.
    pub(crate) fn went_on_without(
        &self,
        host: &str,
        poll: Poll,
        read_at: Option<Instant>,
        applied: u64,
    ) -> (bool, bool) {
        let mut all = self.0.lock();
        let heard = all.entry(host.to_owned()).or_insert(Heard { missed_at: None, log: poll.log });
        let missed_at = *heard.missed_at.get_or_insert(poll.at);
        (read_at.is_some_and(|read_at| read_at > missed_at), applied > heard.log)
    }
}

impl Reported {
    /// Stores a greeting. A lower epoch from the same group is ignored, because a restarted agent
    /// may still be replaying its log.
    pub(crate) fn hear(&self, reported: GreetResponse) {
        let mut known = self.0.lock();
        match known.get_mut(&reported.host) {
            Some(before) if before.group == reported.group && before.lineage > reported.lineage => {
                before.serves = reported.serves;
            }
            _ => drop(known.insert(reported.host.clone(), reported)),
        }
    }

    /// Marks unreachable hosts as no longer known to serve.
    pub(crate) fn miss(&self, unreachable: &BTreeSet<String>) {
        let mut known = self.0.lock();
        known.iter_mut().filter(|(host, _)| unreachable.contains(*host)).for_each(|(_, it)| {
            it.serves = false;
        });
    }

    /// The greetings that show a newer group or generation than this side's.
    fn successors(&self, own: &LocalGeneration<'_>) -> Vec<(Successor, GreetResponse)> {
        let reported = self.0.lock();
        reported
            .values()
            .filter_map(|reported| Some((own.successor(reported)?, reported.clone())))
            .collect()
    }
}

/// This agent's group and cluster generation.
struct LocalGeneration<'a> {
    group: u64,
    /// Whether the group rejects this agent as a non-member.
    is_turned_away: bool,
    lineage: &'a Lineage,
}

impl LocalGeneration<'_> {
    fn successor(&self, reported: &GreetResponse) -> Option<Successor> {
        if reported.membership() != AgentMembership::Seated
            || reported.cluster != self.lineage.uuid.to_string()
        {
            return None;
        }
        let is_elsewhere = reported.group != self.group || self.is_turned_away;
        let (epoch, cluster_id) = (self.lineage.epoch.get(), self.lineage.cluster_id().get());
        // Two recoveries can produce the same epoch. The cluster ID breaks the tie.
        let is_later = (reported.lineage, reported.cluster_id) > (epoch, cluster_id);
        match reported.lineage {
            _ if is_later && is_elsewhere => Some(Successor::Lineage),
            later if later > epoch => Some(Successor::Ahead),
            same if same == epoch && reported.former.contains(&self.group) => {
                Some(Successor::Agents)
            }
            _ => None,
        }
    }
}

/// Chooses the side to join. A later epoch outranks a new group alone, and a serving side outranks
/// one that does not.
fn decisive(successors: Vec<(Successor, GreetResponse)>) -> Option<(Successor, GreetResponse)> {
    successors.into_iter().max_by_key(|(successor, reported)| (*successor, reported.serves))
}

impl Findings {
    /// Whether any of `hosts` lacks changes that this side has. If only the group was replaced,
    /// both sides have the same nodes, so served clients do not matter.
    pub(crate) fn has_more_than(&self, hosts: &BTreeSet<String>, successor: Successor) -> bool {
        match successor {
            Successor::Agents => !self.decided_without.is_disjoint(hosts),
            Successor::Lineage => !self.served_without.is_disjoint(hosts),
            Successor::Ahead => false,
        }
    }

    /// R13: an unreadable file may have demanded an operator's choice, so assume that it did.
    fn read(disk: &dyn Disk, file: &Path) -> Self {
        let found = match disk::read_checked(disk, file) {
            Ok(None) => return Self::default(),
            Ok(Some(bytes)) => serde_json::from_slice(&bytes).map_err(|error| error.to_string()),
            Err(error) => Err(ErrorChain(&error).to_string()),
        };
        found.unwrap_or_else(|error| {
            tracing::error!("cannot read {FILE}: {error}");
            Self { must_choose: true, ..Self::default() }
        })
    }
}

impl Superseded {
    pub(crate) fn new(
        control: Control,
        transport: Arc<RaftTransport>,
        disk: Arc<dyn Disk>,
        state_dir: &Path,
    ) -> Self {
        let file = state_dir.join(FILE);
        Self {
            control,
            transport,
            findings: Mutex::new(Findings::read(&*disk, &file)),
            disk,
            file,
            reported: Reported::default(),
            heard: LastHeard::default(),
            runs_on: AtomicBool::new(false),
            has_asked: watch::Sender::new(false),
        }
    }

    /// Returns once the other hosts have been polled for the first time.
    pub(crate) async fn requested(&self) {
        // Fails only if the sender is dropped, and `self` owns it.
        drop(self.has_asked.subscribe().wait_for(|has_asked| *has_asked).await);
    }

    /// The greetings that show a newer group or generation than this side's.
    fn successors(&self) -> Vec<(Successor, GreetResponse)> {
        let state = self.control.state();
        let (Some((_, group)), Some(lineage)) = (self.control.membership(), state.lineage()) else {
            return Vec::new();
        };
        let is_turned_away = self.transport.is_turned_away();
        self.reported.successors(&LocalGeneration { group, is_turned_away, lineage })
    }

    /// The side to join, and the greeting that showed it.
    pub(crate) fn successor(&self) -> Option<(Successor, GreetResponse)> {
        decisive(self.successors())
    }

    /// The hosts that recovered without this one. Hosts that joined them later are left out where
    /// possible: the founder of a group keeps its member ID.
    pub(crate) fn went_on(&self) -> BTreeSet<String> {
        let (state, all) = (self.control.state(), self.successors());
        let began = |reported: &GreetResponse| state.group.agents.contains_key(&reported.member);
        let is_known = all.iter().any(|(_, reported)| began(reported));
        all.into_iter()
            .filter(|it| !is_known || began(&it.1))
            .map(|(_, reported)| reported.host)
            .collect()
    }

    /// Whether the nodes here served clients while a host of the other side was unreachable.
    pub(crate) fn has_served_alone(&self) -> bool {
        let hosts = self.went_on();
        self.findings.lock().has_more_than(&hosts, Successor::Lineage)
    }

    /// Prevents this host from joining the other side automatically.
    pub(crate) fn leave_choice(&self) {
        self.keep(|findings| findings.must_choose = true);
    }

    /// The reason why this agent must not make decisions, if the cluster was recovered without it.
    pub(crate) fn is_over(&self) -> Option<String> {
        let (successor, reported) = self.successor()?;
        let is_over = match successor {
            Successor::Agents => true,
            Successor::Ahead => false,
            Successor::Lineage => self.gives_way_to(&reported),
        };
        is_over.then(|| self.explain(successor, &reported))
    }

    /// The reason why this host's nodes must not run, if a later epoch exists.
    pub(crate) fn keeps_nodes_down(&self) -> Option<String> {
        let (successor, reported) = self.successor()?;
        let is_over = successor != Successor::Agents && self.gives_way_to(&reported);
        is_over.then(|| self.explain(successor, &reported))
    }

    /// Whether this side yields. Running nodes may be all that clients have, so they keep running
    /// until the later epoch serves.
    fn gives_way_to(&self, later: &GreetResponse) -> bool {
        later.serves || !self.runs_on.load(Ordering::Acquire)
    }

    /// If an operator must choose a side, the explanation and a host of the other side.
    pub(crate) fn choice(&self) -> Option<(String, String)> {
        let why = self.is_over()?;
        let (_, reported) = self.successor()?;
        self.must_choose().then_some((why, reported.host))
    }

    /// Whether an operator must choose which side to keep.
    pub(crate) fn must_choose(&self) -> bool {
        self.findings.lock().must_choose
    }

    /// The explanation for `status`, even if this side does not yield yet.
    pub(crate) fn note(&self) -> Option<String> {
        let (successor, reported) = self.successor().filter(|(it, _)| *it != Successor::Ahead)?;
        Some(self.explain(successor, &reported))
    }

    /// The highest epoch that the cluster is known to have reached elsewhere, or 0.
    pub(crate) fn epoch_elsewhere(&self) -> u64 {
        self.findings.lock().epoch
    }

    fn explain(&self, successor: Successor, reported: &GreetResponse) -> String {
        let GreetResponse { host, group, cluster_id, .. } = reported;
        let must_choose = self.must_choose();
        let joins = format!("This host stays out unless the spec on {host} still lists it");
        match successor {
            Successor::Ahead => {
                format!(
                    "{host} has a later epoch of this cluster; this agent has not received it \
                     through the control log yet"
                )
            }
            Successor::Agents if must_choose => format!(
                "split control group: {host} belongs to a newer group ({group:x}), but this \
                 host's group has also been in use. To join the newer group, run `etcd-manager \
                 control recover` here. This discards the local group's decisions"
            ),
            Successor::Agents => {
                format!(
                    "the control group was re-formed without this host (group {group:x} on \
                     {host}). {joins}"
                )
            }
            Successor::Lineage if !self.gives_way_to(reported) => format!(
                "{host} has a recovered copy of this cluster (cluster ID {cluster_id:x}) that is \
                 not serving clients. If it starts serving, the nodes here will stop. To prevent \
                 that, wipe {host} or keep it powered off"
            ),
            Successor::Lineage if must_choose => format!(
                "split cluster: the cluster was recovered without this host (cluster ID \
                 {cluster_id:x} on {host}), and both sides have served clients. The nodes here \
                 are stopped. To keep the other side, run `etcd-manager control recover` here: \
                 this host's data is archived, and it joins if the spec on {host} lists it. To \
                 keep this side, wipe or power off the other side's hosts and restart the agents \
                 here"
            ),
            Successor::Lineage => format!(
                "the cluster was recovered without this host (cluster ID {cluster_id:x} on \
                 {host}), so the nodes here stay stopped. {joins}"
            ),
        }
    }

    /// Changes the findings and stores them before they are used. A failed write is only logged.
    pub(crate) fn keep(&self, change: impl FnOnce(&mut Findings)) {
        let mut findings = self.findings.lock();
        let before = findings.clone();
        change(&mut findings);
        if *findings == before {
            return;
        }
        let written = serde_json::to_vec(&*findings)
            .map_err(io::Error::other)
            .and_then(|bytes| disk::replace_checked(&*self.disk, &self.file, &bytes));
        if let Err(error) = written {
            tracing::error!("cannot write {FILE}: {error}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use uuid::Uuid;

    use super::*;

    #[test]
    fn findings_of_release_e3bad29_are_read() {
        let golden = "../../../tests/compat/testdata/e3bad29/control/split-earlier/superseded";
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(golden);
        let findings = Findings::read(&disk::RealDisk, &file);
        assert_eq!(findings.epoch, 2);
        assert_eq!(findings.served_without, ["10.0.34.15".to_owned()].into());
        let stored = disk::read_checked(&disk::RealDisk, &file).unwrap();
        assert_eq!(serde_json::to_vec(&findings).ok(), stored);
    }

    /// A cluster generation with the given epoch and number of members.
    fn lineage(epoch: u64, members: usize) -> Lineage {
        let spec = plan::fixture::spec(members, "");
        Lineage { epoch: epoch.into(), ..Lineage::first(&spec, Uuid::from_u128(1)) }
    }

    fn reported(group: u64, lineage: &Lineage) -> GreetResponse {
        GreetResponse {
            host: format!("h{group}"),
            membership: AgentMembership::Seated.into(),
            group,
            cluster: lineage.uuid.to_string(),
            lineage: lineage.epoch.get(),
            cluster_id: lineage.cluster_id().get(),
            ..GreetResponse::default()
        }
    }

    #[test]
    fn a_later_epoch_of_the_same_cluster_supersedes_this_one() {
        let lineage_2 = lineage(2, 3);
        let own = LocalGeneration { group: 1, is_turned_away: false, lineage: &lineage_2 };
        let let_go = LocalGeneration { is_turned_away: true, ..own };
        assert_eq!(own.successor(&reported(2, &lineage(3, 1))), Some(Successor::Lineage));
        assert_eq!(own.successor(&reported(1, &lineage(3, 1))), Some(Successor::Ahead));
        assert_eq!(let_go.successor(&reported(1, &lineage(3, 1))), Some(Successor::Lineage));
        assert_eq!(
            own.successor(&reported(2, &lineage(1, 3))),
            None,
            "an earlier epoch never wins"
        );
        let same_epoch = lineage(2, 1);
        let other = LocalGeneration { group: 2, lineage: &same_epoch, ..own };
        let give_way =
            [own.successor(&reported(2, &same_epoch)), other.successor(&reported(1, &lineage_2))];
        assert_eq!(give_way.into_iter().flatten().collect::<Vec<_>>(), [Successor::Lineage]);
        let another = Lineage { uuid: Uuid::from_u128(2), ..lineage(3, 1) };
        assert_eq!(own.successor(&reported(2, &another)), None, "another cluster");
        let blank = GreetResponse { membership: 0, ..reported(2, &lineage(3, 1)) };
        assert_eq!(own.successor(&blank), None);
    }

    #[test]
    fn a_group_supersedes_the_groups_that_it_lists_as_former() {
        let lineage = lineage(1, 3);
        let own = LocalGeneration { group: 1, is_turned_away: false, lineage: &lineage };
        let other = reported(2, &lineage);
        assert_eq!(own.successor(&other), None);
        let next = GreetResponse { former: vec![1], ..other };
        assert_eq!(own.successor(&next), Some(Successor::Agents));
    }

    #[test]
    fn a_newer_group_is_remembered_until_its_host_is_wiped() {
        let (known, lineage_1) = (Reported::default(), lineage(1, 3));
        let own = LocalGeneration { group: 1, is_turned_away: false, lineage: &lineage_1 };
        let hear = |reported| known.hear(reported);
        let found = || decisive(known.successors(&own)).map(|(it, reported)| (it, reported.host));
        hear(GreetResponse { former: vec![1], ..reported(2, &lineage_1) });
        hear(reported(3, &lineage(2, 1)));
        assert_eq!(found(), Some((Successor::Lineage, "h3".to_owned())));
        hear(GreetResponse { cluster: String::new(), lineage: 0, ..reported(3, &lineage(2, 1)) });
        assert_eq!(found(), Some((Successor::Lineage, "h3".to_owned())), "it has just started");
        hear(GreetResponse { host: "h3".to_owned(), ..GreetResponse::default() });
        assert_eq!(found(), Some((Successor::Agents, "h2".to_owned())), "h3 was wiped");
    }

    #[test]
    fn an_unreachable_host_lacks_the_changes_since_its_last_response() {
        let (last_heard, start) = (LastHeard::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        let lacks = |host, polled, read, applied| {
            let poll = Poll { at: after(polled), log: 40 };
            last_heard.went_on_without(host, poll, Some(after(read)), applied)
        };
        last_heard.note("h2", 40);
        assert_eq!(lacks("h2", 10, 9, 40), (false, false), "it may have been reachable");
        assert_eq!(lacks("h2", 12, 11, 40), (true, false));
        last_heard.note("h2", 39);
        assert_eq!(lacks("h2", 20, 11, 40), (false, true), "it answered after that read");
        assert_eq!(lacks("h3", 10, 9, 40), (false, false), "it never answered");
        assert_eq!(lacks("h3", 12, 11, 41), (true, true));
    }

    #[test]
    fn served_clients_conflict_with_a_new_epoch_and_decisions_with_a_new_group() {
        let hosts = |names: &[&str]| names.iter().map(|&name| name.to_owned()).collect();
        let findings = Findings {
            served_without: hosts(&["h2"]),
            decided_without: hosts(&["h3"]),
            ..Findings::default()
        };
        let has_more = |name, successor| findings.has_more_than(&hosts(&[name]), successor);
        assert!(has_more("h2", Successor::Lineage) && !has_more("h2", Successor::Agents));
        assert!(has_more("h3", Successor::Agents) && !has_more("h3", Successor::Lineage));
        assert!(!has_more("h2", Successor::Ahead) && !has_more("h4", Successor::Lineage));
    }
}
