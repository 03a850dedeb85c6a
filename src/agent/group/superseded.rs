//! Whether the cluster went on without this host, which was confirmed to be off for good and runs again: with another group of agents,
//! and in most cases as a later lineage. Several such hosts together would be a quorum of the old one
//! (docs/decisions/0028-the-earlier-of-two-clusters-gives-way.md).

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
use wire::agentpb::{GreetResponse, greet_response::Standing};

use crate::group::transport::RaftTransport;

const FINDINGS_VERSION: u32 = 1;
/// Their file, below the state dir.
const FILE: &str = "control/superseded";

/// What the others said last, and what this agent makes of it.
#[derive(Debug)]
pub(crate) struct Superseded {
    control: Control,
    transport: Arc<RaftTransport>,
    disk: Arc<dyn Disk>,
    /// Of the findings.
    file: PathBuf,
    pub(crate) told: Told,
    pub(crate) heard: LastHeard,
    findings: Mutex<Findings>,
    /// Whether nodes ran here before a successor was known.
    pub(crate) runs_on: AtomicBool,
    pub(crate) has_asked: watch::Sender<bool>,
}

/// What each host said last.
#[derive(Debug, Default)]
pub(crate) struct Told(Mutex<BTreeMap<String, GreetResponse>>);

/// When each host was last heard in this agent's group, or first missed, and how much of the group's log it had.
#[derive(Debug, Default)]
pub(crate) struct LastHeard(Mutex<BTreeMap<String, Heard>>);

#[derive(Debug, Clone, Copy)]
pub(crate) struct Heard {
    pub(crate) at: Instant,
    /// Index of its last entry.
    pub(crate) log: u64,
}

/// What outlives the agent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Findings {
    version: u32,
    /// The highest epoch that this cluster has reached elsewhere: no recovery here uses it again.
    pub(crate) epoch: u64,
    /// Hosts that were silent while nodes here went on serving: what they have may lack what was written here.
    pub(crate) served_without: BTreeSet<String>,
    /// Hosts that were silent while the agents here went on deciding.
    #[serde(default)]
    pub(crate) decided_without: BTreeSet<String>,
    /// One of them has a successor: a person says which side ends.
    pub(crate) must_choose: bool,
}

/// What another agent has, beside what this one has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Successor {
    /// The same nodes, with a group of agents that took the place of this one.
    Agents,
    /// A later lineage, of which this agent will read in the log of its own group.
    Ahead,
    /// A later lineage, in another group.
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
    pub(crate) fn note(&self, host: &str, heard: Heard) {
        self.0.lock().insert(host.to_owned(), heard);
    }

    /// Whether this side has answered a read since a silent host was heard, and whether it has applied what that host may lack. A host that was
    /// never heard counts as heard at `first`.
    pub(crate) fn went_on_without(
        &self,
        host: &str,
        first: Heard,
        read_at: Option<Instant>,
        applied: u64,
    ) -> (bool, bool) {
        let heard = *self.0.lock().entry(host.to_owned()).or_insert(first);
        (read_at.is_some_and(|read_at| read_at > heard.at), applied > heard.log)
    }
}

impl Told {
    /// Takes in what an agent says. One that has just started may not have read all of its log again.
    pub(crate) fn hear(&self, told: GreetResponse) {
        let mut known = self.0.lock();
        match known.get_mut(&told.host) {
            Some(before) if before.group == told.group && before.lineage > told.lineage => {
                before.serves = told.serves;
            }
            _ => drop(known.insert(told.host.clone(), told)),
        }
    }

    /// Who is silent may not serve any more.
    pub(crate) fn miss(&self, silent: &BTreeSet<String>) {
        let mut known = self.0.lock();
        known.iter_mut().filter(|(host, _)| silent.contains(*host)).for_each(|(_, it)| {
            it.serves = false;
        });
    }

    /// What the others have that takes this side's place.
    fn successors(&self, own: &Own<'_>) -> Vec<(Successor, GreetResponse)> {
        let told = self.0.lock();
        told.values().filter_map(|told| Some((own.successor(told)?, told.clone()))).collect()
    }
}

/// Where this agent is.
struct Own<'a> {
    group: u64,
    /// Whether the others of its group do not know it any more.
    is_turned_away: bool,
    lineage: &'a Lineage,
}

impl Own<'_> {
    fn successor(&self, told: &GreetResponse) -> Option<Successor> {
        if told.standing() != Standing::Seated || told.cluster != self.lineage.uuid.to_string() {
            return None;
        }
        let is_elsewhere = told.group != self.group || self.is_turned_away;
        let (epoch, cluster_id) = (self.lineage.epoch.get(), self.lineage.cluster_id().get());
        // Two of the same epoch took the place of the same one, and one of them has to give way.
        let is_later = (told.lineage, told.cluster_id) > (epoch, cluster_id);
        match told.lineage {
            _ if is_later && is_elsewhere => Some(Successor::Lineage),
            later if later > epoch => Some(Successor::Ahead),
            same if same == epoch && told.former.contains(&self.group) => Some(Successor::Agents),
            _ => None,
        }
    }
}

/// The one by which this side goes: a later lineage comes before agents alone, and what serves before what does not.
fn decisive(successors: Vec<(Successor, GreetResponse)>) -> Option<(Successor, GreetResponse)> {
    successors.into_iter().max_by_key(|(successor, told)| (*successor, told.serves))
}

impl Findings {
    /// Whether a host that went on lacks something that this side has. Where only the agents went on the nodes are the same ones, whoever
    /// they served.
    pub(crate) fn has_more_than(&self, hosts: &BTreeSet<String>, successor: Successor) -> bool {
        match successor {
            Successor::Agents => !self.decided_without.is_disjoint(hosts),
            Successor::Lineage => !self.served_without.is_disjoint(hosts),
            Successor::Ahead => false,
        }
    }

    /// R13: what cannot be read may say that a person must choose.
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
            told: Told::default(),
            heard: LastHeard::default(),
            runs_on: AtomicBool::new(false),
            has_asked: watch::Sender::new(false),
        }
    }

    /// Returns when the others were asked once.
    pub(crate) async fn asked(&self) {
        // Fails only if this is gone.
        drop(self.has_asked.subscribe().wait_for(|has_asked| *has_asked).await);
    }

    /// What the others have that takes this side's place.
    fn successors(&self) -> Vec<(Successor, GreetResponse)> {
        let state = self.control.state();
        let (Some((_, group)), Some(lineage)) = (self.control.membership(), state.lineage()) else {
            return Vec::new();
        };
        let is_turned_away = self.transport.is_turned_away();
        self.told.successors(&Own { group, is_turned_away, lineage })
    }

    /// The one by which this side goes, and the host that has it.
    pub(crate) fn successor(&self) -> Option<(Successor, GreetResponse)> {
        decisive(self.successors())
    }

    /// The hosts that went on without this one; not those that joined them since, if that can be told: whoever begins a group keeps its
    /// number.
    pub(crate) fn went_on(&self) -> BTreeSet<String> {
        let (state, all) = (self.control.state(), self.successors());
        let began = |told: &GreetResponse| state.group.agents.contains_key(&told.member);
        let is_known = all.iter().any(|(_, told)| began(told));
        all.into_iter().filter(|it| !is_known || began(&it.1)).map(|(_, told)| told.host).collect()
    }

    /// Whether nodes here served clients while a host that went on was silent.
    pub(crate) fn has_served_alone(&self) -> bool {
        let hosts = self.went_on();
        self.findings.lock().has_more_than(&hosts, Successor::Lineage)
    }

    /// Nothing joins by itself from here on.
    pub(crate) fn leave_choice(&self) {
        self.keep(|findings| findings.must_choose = true);
    }

    /// Why this agent decides nothing any more: its cluster went on without it.
    pub(crate) fn is_over(&self) -> Option<String> {
        let (successor, told) = self.successor()?;
        let is_over = match successor {
            Successor::Agents => true,
            Successor::Ahead => false,
            Successor::Lineage => self.gives_way_to(&told),
        };
        is_over.then(|| self.explain(successor, &told))
    }

    /// Why no node of this host may run: there is a later lineage.
    pub(crate) fn keeps_nodes_down(&self) -> Option<String> {
        let (successor, told) = self.successor()?;
        let is_over = successor != Successor::Agents && self.gives_way_to(&told);
        is_over.then(|| self.explain(successor, &told))
    }

    /// Nodes that run may be all that clients have, as long as the later lineage does not serve.
    fn gives_way_to(&self, later: &GreetResponse) -> bool {
        later.serves || !self.runs_on.load(Ordering::Acquire)
    }

    /// Whether this side has something that the other lacks, so that a person says which one ends; and the host that has the other.
    pub(crate) fn choice(&self) -> Option<(String, String)> {
        let why = self.is_over()?;
        let (_, told) = self.successor()?;
        self.must_choose().then_some((why, told.host))
    }

    /// Whether a person says which side ends.
    pub(crate) fn must_choose(&self) -> bool {
        self.findings.lock().must_choose
    }

    /// For the status, also where nothing follows from it yet.
    pub(crate) fn note(&self) -> Option<String> {
        let (successor, told) = self.successor().filter(|(it, _)| *it != Successor::Ahead)?;
        Some(self.explain(successor, &told))
    }

    /// The highest epoch that the cluster has reached elsewhere, as far as this host has heard; 0 if it did not.
    pub(crate) fn epoch_elsewhere(&self) -> u64 {
        self.findings.lock().epoch
    }

    fn explain(&self, successor: Successor, told: &GreetResponse) -> String {
        let GreetResponse { host, group, cluster_id, .. } = told;
        let must_choose = self.must_choose();
        let joins = format!("This host joins automatically if the spec on {host} lists it");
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
            Successor::Lineage if !self.gives_way_to(told) => format!(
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

    /// Durable before anything follows from it, if the disk takes it.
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
        let golden = "../cli/testdata/e3bad29/control/split-earlier/superseded";
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(golden);
        let findings = Findings::read(&disk::RealDisk, &file);
        assert_eq!(findings.epoch, 2);
        assert_eq!(findings.served_without, ["10.0.34.15".to_owned()].into());
        let stored = disk::read_checked(&disk::RealDisk, &file).unwrap();
        assert_eq!(serde_json::to_vec(&findings).ok(), stored);
    }

    /// As recovered for the `epoch`th time, with so many members.
    fn lineage(epoch: u64, members: usize) -> Lineage {
        let spec = crate::fixture::spec(members, "");
        Lineage { epoch: epoch.into(), ..Lineage::first(&spec, Uuid::from_u128(1)) }
    }

    fn told(group: u64, lineage: &Lineage) -> GreetResponse {
        GreetResponse {
            host: format!("h{group}"),
            standing: Standing::Seated.into(),
            group,
            cluster: lineage.uuid.to_string(),
            lineage: lineage.epoch.get(),
            cluster_id: lineage.cluster_id().get(),
            ..GreetResponse::default()
        }
    }

    #[test]
    fn a_later_lineage_of_the_same_cluster_comes_first_wherever_it_is() {
        let lineage_2 = lineage(2, 3);
        let own = Own { group: 1, is_turned_away: false, lineage: &lineage_2 };
        let let_go = Own { is_turned_away: true, ..own };
        assert_eq!(own.successor(&told(2, &lineage(3, 1))), Some(Successor::Lineage));
        assert_eq!(own.successor(&told(1, &lineage(3, 1))), Some(Successor::Ahead));
        assert_eq!(let_go.successor(&told(1, &lineage(3, 1))), Some(Successor::Lineage));
        assert_eq!(own.successor(&told(2, &lineage(1, 3))), None, "the earlier one gives way");
        let same_epoch = lineage(2, 1);
        let other = Own { group: 2, lineage: &same_epoch, ..own };
        let give_way =
            [own.successor(&told(2, &same_epoch)), other.successor(&told(1, &lineage_2))];
        assert_eq!(give_way.into_iter().flatten().collect::<Vec<_>>(), [Successor::Lineage]);
        let another = Lineage { uuid: Uuid::from_u128(2), ..lineage(3, 1) };
        assert_eq!(own.successor(&told(2, &another)), None, "another cluster");
        let blank = GreetResponse { standing: 0, ..told(2, &lineage(3, 1)) };
        assert_eq!(own.successor(&blank), None);
    }

    #[test]
    fn agents_that_went_on_with_the_same_nodes_say_in_whose_place() {
        let lineage = lineage(1, 3);
        let own = Own { group: 1, is_turned_away: false, lineage: &lineage };
        let other = told(2, &lineage);
        assert_eq!(own.successor(&other), None);
        let next = GreetResponse { former: vec![1], ..other };
        assert_eq!(own.successor(&next), Some(Successor::Agents));
    }

    #[test]
    fn what_decides_counts_until_that_host_says_otherwise() {
        let (known, lineage_1) = (Told::default(), lineage(1, 3));
        let own = Own { group: 1, is_turned_away: false, lineage: &lineage_1 };
        let hear = |told| known.hear(told);
        let found = || decisive(known.successors(&own)).map(|(it, told)| (it, told.host));
        hear(GreetResponse { former: vec![1], ..told(2, &lineage_1) });
        hear(told(3, &lineage(2, 1)));
        assert_eq!(found(), Some((Successor::Lineage, "h3".to_owned())));
        hear(GreetResponse { cluster: String::new(), lineage: 0, ..told(3, &lineage(2, 1)) });
        assert_eq!(found(), Some((Successor::Lineage, "h3".to_owned())), "it has just started");
        hear(GreetResponse { host: "h3".to_owned(), ..GreetResponse::default() });
        assert_eq!(found(), Some((Successor::Agents, "h2".to_owned())), "h3 was wiped");
    }

    #[test]
    fn a_silent_host_lacks_what_was_done_here_since_it_was_heard() {
        let (last_heard, start) = (LastHeard::default(), Instant::now());
        let after = |seconds| start + Duration::from_secs(seconds);
        let heard_at = |seconds, log| Heard { at: after(seconds), log };
        last_heard.note("h2", heard_at(5, 40));
        let lacks =
            |host, read, applied| last_heard.went_on_without(host, heard_at(10, 40), read, applied);
        assert_eq!(lacks("h2", Some(after(4)), 40), (false, false), "it answered after that");
        assert_eq!(lacks("h2", Some(after(6)), 40), (true, false));
        assert_eq!(lacks("h2", None, 41), (false, true));
        assert_eq!(lacks("h3", Some(after(9)), 40), (false, false), "missed for the first time");
        assert_eq!(lacks("h3", Some(after(11)), 41), (true, true));
    }

    #[test]
    fn what_nodes_served_counts_against_a_lineage_and_what_agents_decided_against_a_group() {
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
