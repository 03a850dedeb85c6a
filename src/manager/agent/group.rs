//! The state of an agent that works with other agents: its `agent.toml`, its membership record and
//! its connections. An embedded agent has none of it.

pub(crate) mod blockage;
pub(crate) mod clocks;
pub(crate) mod clone_state;
pub mod connection;
pub(crate) mod heartbeats;
pub(crate) mod joining;
pub(crate) mod peers;
pub(crate) mod readdressing;
pub(crate) mod refusal;
pub(crate) mod superseded;
pub(crate) mod transport;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use control::{Contact, Control, ControlError, ControlState, LocalAgent};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture};
use host::{ImageChunks, OtherHosts};
use spec::agent_file::AgentFile;
use tokio::{
    sync::{Mutex, Notify},
    time::Instant,
};
use wire::agentpb::ImageRequest;

use crate::{
    group::{
        clone_state::Clones, connection::Target, joining::Joining, peers::Peers,
        readdressing::Readdressing, superseded::Superseded, transport::RaftTransport,
    },
    runtime_thread::RuntimeThread,
};

/// How long a positive answer about an unknown agent is cached. A negative one expires sooner,
/// because the others may not have applied its admission yet.
const VOUCHED: Duration = Duration::from_secs(30);
const REFUSED: Duration = Duration::from_secs(1);
/// Capacity of the cache. More unknown agents than this indicate forged member IDs.
const CACHE_MAX: usize = 64;

/// A host, and the control member ID that its agent claims, if any.
pub(crate) type VouchedAgent = (String, Option<u64>);

/// Caches whether other agents vouch for an agent that the local control log does not list.
#[derive(Debug, Default)]
pub(crate) struct Vouchers(parking_lot::Mutex<BTreeMap<VouchedAgent, (Instant, bool)>>);

impl Vouchers {
    pub(crate) fn verdict(&self, subject: &VouchedAgent, now: Instant) -> Option<bool> {
        let mut verdicts = self.0.lock();
        verdicts.retain(|_, (said, verdict)| {
            now.duration_since(*said) < if *verdict { VOUCHED } else { REFUSED }
        });
        // While the cache is full, further agents are refused without asking.
        let flood = (verdicts.len() >= CACHE_MAX).then_some(false);
        verdicts.get(subject).map(|(_, verdict)| *verdict).or(flood)
    }

    pub(crate) fn keep(&self, subject: VouchedAgent, now: Instant, verdict: bool) {
        self.0.lock().insert(subject, (now, verdict));
    }
}

/// This agent did not change its membership record.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JoinError {
    /// The record does not allow the change.
    #[error("{0}")]
    Refused(String),
    /// The agent has promised to a later proposal; forming the group can be tried again.
    #[error("another agent is forming a control group at the same time; try again")]
    Outbid,
    #[error(transparent)]
    Control(#[from] ControlError),
}

/// This agent's part in a control group of several agents.
#[derive(Debug)]
pub(crate) struct AgentGroup {
    pub(crate) file: Arc<AgentFile>,
    pub(crate) transport: RuntimeThread,
    /// Whether the main thread is blocked.
    pub(crate) blocked: tokio::sync::watch::Sender<bool>,
    pub(crate) peers: Arc<Peers>,
    raft_transport: Arc<RaftTransport>,
    /// The membership record. Changes are serialized, and durable before they are acknowledged.
    local_agent: Mutex<LocalAgent>,
    /// The members at the time when this agent joined.
    contacts: parking_lot::Mutex<Vec<Contact>>,
    joining: Joining,
    pub(crate) vouchers: Vouchers,
    pub(crate) superseded: Superseded,
    pub(crate) clones: Clones,
    pub(crate) readdressing: Readdressing,
    /// A warning for each host whose agent is still in an abandoned group.
    pub(crate) returned: parking_lot::Mutex<BTreeMap<String, String>>,
    /// Notified when this agent has abandoned its group or changed its address, and must restart.
    pub(crate) requires_restart: Notify,
    /// Notified after an attempt to bind the agent port, successful or not.
    pub(crate) has_tried_port: Notify,
    /// Why the agent port is not served.
    pub(crate) unserved: parking_lot::Mutex<Option<String>>,
    /// Why an edit of this host's spec file was not applied.
    pub(crate) refused_edit: parking_lot::Mutex<Option<String>>,
    /// Why the metrics port is not served.
    pub(crate) metrics_error: parking_lot::Mutex<Option<String>>,
    /// The latest edit of that file.
    pub(crate) watched_edit: parking_lot::Mutex<Option<WatchedEdit>>,
}

/// An edit of this host's spec file.
#[derive(Debug, Clone)]
pub(crate) struct WatchedEdit {
    pub(crate) content: String,
    /// The spec revision on which the edit is based, or `None` if the file never matched one.
    pub(crate) revision: Option<u64>,
}

impl AgentGroup {
    pub(crate) fn new(
        file: AgentFile,
        local_agent: LocalAgent,
        transport: RuntimeThread,
        peers: Arc<Peers>,
        raft_transport: Arc<RaftTransport>,
        superseded: Superseded,
        joining: Joining,
    ) -> Self {
        raft_transport.learn(local_agent.contacts().iter().cloned());
        let contacts = parking_lot::Mutex::new(local_agent.contacts().to_vec());
        let vouchers = Vouchers::default();
        Self {
            file: Arc::new(file),
            transport,
            blocked: tokio::sync::watch::Sender::default(),
            peers,
            raft_transport,
            local_agent: Mutex::new(local_agent),
            contacts,
            joining,
            vouchers,
            superseded,
            clones: Clones::default(),
            readdressing: Readdressing::default(),
            returned: parking_lot::Mutex::default(),
            requires_restart: Notify::new(),
            has_tried_port: Notify::new(),
            unserved: parking_lot::Mutex::default(),
            refused_edit: parking_lot::Mutex::default(),
            metrics_error: parking_lot::Mutex::default(),
            watched_edit: parking_lot::Mutex::default(),
        }
    }

    /// The members at the time when this agent joined.
    pub(crate) fn first_contacts(&self) -> Vec<Contact> {
        self.contacts.lock().clone()
    }

    /// The members that admitted this agent, while they are newer than those in its control log. Otherwise empty.
    pub(crate) fn admitting_members(&self) -> Vec<Contact> {
        if self.joining.is_set() { self.first_contacts() } else { Vec::new() }
    }

    /// Whether the other agents reject this one as a non-member.
    pub(crate) fn is_turned_away(&self) -> bool {
        self.raft_transport.is_turned_away()
    }

    /// As [`RaftTransport::session`].
    pub(crate) fn session(&self, member: u64) -> Option<u64> {
        self.raft_transport.session(member)
    }

    /// Stops sending raft messages, permanently.
    pub(crate) fn mute(&self) {
        self.raft_transport.mute();
    }

    /// The address at which other agents reach this one: its host name, not its listen address.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.file.host, self.file.listen.port())
    }

    /// A copy of the membership record.
    pub(crate) async fn local_agent(&self) -> LocalAgent {
        self.local_agent.lock().await.clone()
    }

    /// Changes the membership record durably, and joins the group if the record now names one.
    pub(crate) async fn change_local_agent(
        &self,
        control: &Control,
        change: impl FnOnce(&mut LocalAgent) -> Result<(), JoinError>,
    ) -> Result<(), JoinError> {
        let mut local = self.local_agent.lock().await;
        let mut changed = local.clone();
        change(&mut changed)?;
        if changed == *local {
            return Ok(());
        }
        self.raft_transport.learn(changed.contacts().iter().cloned());
        *self.contacts.lock() = changed.contacts().to_vec();
        if local.group().is_none() && changed.group().is_some() {
            self.joining.begin();
        }
        control.join_group(&changed, self.raft_transport.clone())?;
        *local = changed;
        Ok(())
    }

    /// Keeps the Raft transport's addresses in line with the control log, and notices this agent's admission in it.
    pub(crate) async fn follow_addresses(self: Arc<Self>, control: Control) {
        let mut states = control.watch();
        loop {
            let state = states.borrow_and_update().clone();
            let contacts = self.readdressing.redirect(&state, contacts(&state));
            let own = control.membership().map(|(own, _)| own);
            if contacts.iter().any(|contact| Some(contact.member) == own) {
                self.joining.end();
            }
            self.raft_transport.learn(contacts);
            if states.changed().await.is_err() {
                return;
            }
        }
    }
}

impl OtherHosts for AgentGroup {
    fn requested(&self) -> BoxFuture<'_, ()> {
        self.superseded.requested().boxed()
    }

    fn keeps_nodes_down(&self) -> Option<String> {
        let moved =
            || self.readdressing.is_unfinished().then(|| readdressing::UNFINISHED.to_owned());
        self.clones.refusal().or_else(|| self.superseded.keeps_nodes_down()).or_else(moved)
    }

    fn epoch_elsewhere(&self) -> u64 {
        self.superseded.epoch_elsewhere()
    }

    fn image(
        &self,
        host: String,
        address: String,
        request: ImageRequest,
    ) -> BoxFuture<'_, Result<ImageChunks, host::BoxError>> {
        let begin = async move {
            let target = Target { host: &host, address: &address };
            let chunks = self.peers.image(target, request).await?;
            Ok(chunks.map(|chunk| chunk.map_err(|status| status.message().into())).boxed())
        };
        begin.boxed()
    }
}

/// The agents that the control log lists.
pub(crate) fn contacts(state: &ControlState) -> Vec<Contact> {
    let agents = state.group.agents.iter();
    agents
        .map(|(member, agent)| Contact {
            member: *member,
            host: agent.host.clone(),
            address: agent.address.clone(),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cached_refusal_expires_sooner_than_a_confirmation() {
        let vouchers = Vouchers::default();
        let (now, subject) = (Instant::now(), ("h4".to_owned(), Some(4)));
        assert_eq!(vouchers.verdict(&subject, now), None);
        vouchers.keep(subject.clone(), now, true);
        assert_eq!(vouchers.verdict(&subject, now + REFUSED), Some(true));
        assert_eq!(vouchers.verdict(&subject, now + VOUCHED), None);
        vouchers.keep(subject.clone(), now, false);
        assert_eq!(vouchers.verdict(&subject, now), Some(false));
        assert_eq!(vouchers.verdict(&subject, now + REFUSED), None);
        assert_eq!(vouchers.verdict(&("h4".to_owned(), Some(5)), now), None, "of that member only");
    }

    #[test]
    fn forged_member_ids_do_not_grow_the_cache() {
        let vouchers = Vouchers::default();
        let now = Instant::now();
        let of = |member| ("h4".to_owned(), Some(member));
        let mut requested = 0;
        for member in 0..1000 {
            if vouchers.verdict(&of(member), now).is_none() {
                requested += 1;
                vouchers.keep(of(member), now, false);
            }
        }
        assert_eq!(requested, CACHE_MAX);
        assert_eq!(vouchers.verdict(&of(5000), now + REFUSED), None, "and later they are again");
    }
}
