//! What an agent among others has besides: its `agent.toml`, its place in the group, and the ways to the others.

pub(crate) mod clocks;
pub(crate) mod clone_state;
pub mod connection;
pub(crate) mod peers;
pub(crate) mod refusal;
pub(crate) mod superseded;
pub(crate) mod transport;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use control::{Contact, Control, ControlError, ControlState, LocalAgent};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture};
use host::{ImagePieces, OtherHosts};
use spec::agent_file::AgentFile;
use tokio::{
    sync::{Mutex, Notify},
    time::Instant,
};
use wire::agentpb::ImageRequest;

use crate::group::{
    clone_state::Clones,
    connection::Target,
    peers::Peers,
    superseded::Superseded,
    transport::{RaftTransport, TransportThread},
};

/// How long one agent's word about another counts. Shorter for a refusal: the others may not have applied it yet either.
const VOUCHED: Duration = Duration::from_secs(30);
const REFUSED: Duration = Duration::from_secs(1);
/// Words kept; more of them are a flood of numbers that somebody made up.
const WORDS_MAX: usize = 64;

/// A host, and the control member as which its agent speaks, if it does.
pub(crate) type VouchedAgent = (String, Option<u64>);

/// What was said of agents that the log does not name here.
#[derive(Debug, Default)]
pub(crate) struct Vouchers(parking_lot::Mutex<BTreeMap<VouchedAgent, (Instant, bool)>>);

impl Vouchers {
    pub(crate) fn word(&self, subject: &VouchedAgent, now: Instant) -> Option<bool> {
        let mut words = self.0.lock();
        words.retain(|_, (said, word)| {
            now.duration_since(*said) < if *word { VOUCHED } else { REFUSED }
        });
        // So many at once are made up: nobody is asked about more of them.
        let flood = (words.len() >= WORDS_MAX).then_some(false);
        words.get(subject).map(|(_, word)| *word).or(flood)
    }

    pub(crate) fn keep(&self, subject: VouchedAgent, now: Instant, word: bool) {
        self.0.lock().insert(subject, (now, word));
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

/// The part of the agent that knows of others.
#[derive(Debug)]
pub(crate) struct AgentGroup {
    pub(crate) file: Arc<AgentFile>,
    pub(crate) transport: TransportThread,
    pub(crate) peers: Arc<Peers>,
    raft_transport: Arc<RaftTransport>,
    /// One change at a time: each is durable before it is answered.
    local_agent: Mutex<LocalAgent>,
    /// Whom the record named with which it joined.
    contacts: parking_lot::Mutex<Vec<Contact>>,
    pub(crate) vouchers: Vouchers,
    pub(crate) superseded: Superseded,
    pub(crate) clones: Clones,
    /// What is to be said of hosts whose agents are in a group that was given up.
    pub(crate) returned: parking_lot::Mutex<BTreeMap<String, String>>,
    /// Told when this agent has to start again, by what was written down for it.
    pub(crate) begins_anew: Notify,
    /// Told when its port is served, or is waited for.
    pub(crate) has_tried_port: Notify,
    /// Why its port is not served.
    pub(crate) unserved: parking_lot::Mutex<Option<String>>,
    /// Why an edit of this host's spec file was not applied.
    pub(crate) refused_edit: parking_lot::Mutex<Option<String>>,
    /// The last one that was seen.
    pub(crate) watched_edit: parking_lot::Mutex<Option<WatchedEdit>>,
}

/// An edit of this host's spec file.
#[derive(Debug, Clone)]
pub(crate) struct WatchedEdit {
    pub(crate) content: String,
    /// What the file was before; none if it never was what was in force.
    pub(crate) revision: Option<u64>,
}

impl AgentGroup {
    pub(crate) fn new(
        file: AgentFile,
        local_agent: LocalAgent,
        transport: TransportThread,
        peers: Arc<Peers>,
        raft_transport: Arc<RaftTransport>,
        superseded: Superseded,
    ) -> Self {
        raft_transport.learn(local_agent.contacts().iter().cloned());
        let contacts = parking_lot::Mutex::new(local_agent.contacts().to_vec());
        let vouchers = Vouchers::default();
        Self {
            file: Arc::new(file),
            transport,
            peers,
            raft_transport,
            local_agent: Mutex::new(local_agent),
            contacts,
            vouchers,
            superseded,
            clones: Clones::default(),
            returned: parking_lot::Mutex::default(),
            begins_anew: Notify::new(),
            has_tried_port: Notify::new(),
            unserved: parking_lot::Mutex::default(),
            refused_edit: parking_lot::Mutex::default(),
            watched_edit: parking_lot::Mutex::default(),
        }
    }

    /// Whom the record named with which it joined.
    pub(crate) fn first_contacts(&self) -> Vec<Contact> {
        self.contacts.lock().clone()
    }

    /// Whether the others answer that this agent is none of theirs.
    pub(crate) fn is_turned_away(&self) -> bool {
        self.raft_transport.is_turned_away()
    }

    /// Stops sending raft messages, permanently.
    pub(crate) fn mute(&self) {
        self.raft_transport.mute();
    }

    /// Where other agents reach this one: by its host, whatever it listens on.
    pub(crate) fn address(&self) -> String {
        format!("{}:{}", self.file.host, self.file.listen.port())
    }

    /// This agent in the group, now.
    pub(crate) async fn local_agent(&self) -> LocalAgent {
        self.local_agent.lock().await.clone()
    }

    /// Changes this agent's record, durably, and takes part in the group if it is in one now.
    ///
    /// # Errors
    /// Why it was not changed, for the one who asked.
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
        control.join_group(&changed, self.raft_transport.clone())?;
        *local = changed;
        Ok(())
    }

    /// Follows the state for the addresses of agents.
    pub(crate) async fn follow_addresses(self: Arc<Self>, control: Control) {
        let mut states = control.watch();
        loop {
            let contacts = contacts(&states.borrow_and_update());
            self.raft_transport.learn(contacts);
            if states.changed().await.is_err() {
                return;
            }
        }
    }
}

impl OtherHosts for AgentGroup {
    fn asked(&self) -> BoxFuture<'_, ()> {
        self.superseded.asked().boxed()
    }

    fn keeps_nodes_down(&self) -> Option<String> {
        self.clones.refusal().or_else(|| self.superseded.keeps_nodes_down())
    }

    fn epoch_elsewhere(&self) -> u64 {
        self.superseded.epoch_elsewhere()
    }

    fn image(
        &self,
        host: String,
        address: String,
        request: ImageRequest,
    ) -> BoxFuture<'_, Result<ImagePieces, host::BoxError>> {
        let begin = async move {
            let target = Target { host: &host, address: &address };
            let chunks = self.peers.image(target, request).await?;
            let pieces = chunks.map(|chunk| match chunk {
                Ok(chunk) => Ok(chunk.content),
                Err(status) => Err(status.message().into()),
            });
            Ok(pieces.boxed())
        };
        begin.boxed()
    }
}

/// The agents of a group as the log says.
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
    fn a_word_counts_for_a_while_and_a_refusal_for_less() {
        let vouchers = Vouchers::default();
        let (now, subject) = (Instant::now(), ("h4".to_owned(), Some(4)));
        assert_eq!(vouchers.word(&subject, now), None);
        vouchers.keep(subject.clone(), now, true);
        assert_eq!(vouchers.word(&subject, now + REFUSED), Some(true));
        assert_eq!(vouchers.word(&subject, now + VOUCHED), None);
        vouchers.keep(subject.clone(), now, false);
        assert_eq!(vouchers.word(&subject, now), Some(false));
        assert_eq!(vouchers.word(&subject, now + REFUSED), None);
        assert_eq!(vouchers.word(&("h4".to_owned(), Some(5)), now), None, "of that member only");
    }

    #[test]
    fn made_up_numbers_do_not_fill_the_memory() {
        let vouchers = Vouchers::default();
        let now = Instant::now();
        let of = |member| ("h4".to_owned(), Some(member));
        let mut asked = 0;
        for member in 0..1000 {
            if vouchers.word(&of(member), now).is_none() {
                asked += 1;
                vouchers.keep(of(member), now, false);
            }
        }
        assert_eq!(asked, WORDS_MAX);
        assert_eq!(vouchers.word(&of(5000), now + REFUSED), None, "and later they are again");
    }
}
