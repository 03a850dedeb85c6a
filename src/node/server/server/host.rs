//! The raft owner's outputs: messages go to the transport, committed entries to the apply thread,
//! and read states to the readers. This code runs on the owner thread or on a runtime's worker,
//! so it must not block, except on a full apply queue.

use std::sync::{Arc, OnceLock};

use base::ErrorChain;
use consensus::{Apply, ConsensusError, ExternalRecord, Host, ReadState};
use crossbeam_channel::Sender;
use peer::Transport;
use tokio::sync::watch;
use wire::raftpb;

use super::{
    appends::Appends, applier::Input, heartbeats::Heartbeats, read::Readers, stop::StopReason,
};
use crate::managed::RecordWriter;

/// The parts of the server that the owner thread uses.
#[derive(Debug)]
pub(super) struct Outlets {
    pub(super) transport: Arc<OnceLock<Transport>>,
    pub(super) apply: Sender<Input>,
    pub(super) readers: Arc<Readers>,
    pub(super) stop: watch::Sender<Option<StopReason>>,
    pub(super) heartbeats: Heartbeats,
    pub(super) appends: Option<Arc<Appends>>,
    /// In a managed data directory, records log positions before they are acknowledged.
    pub(super) record_writer: Option<RecordWriter>,
}

impl Host for Outlets {
    fn send(&mut self, messages: Vec<raftpb::Message>) {
        self.heartbeats.inspect(&messages);
        if let Some(appends) = &self.appends {
            appends.count_sent(&messages);
        }
        if let Some(transport) = self.transport.get() {
            transport.send(messages);
        }
    }

    fn apply(&mut self, work: Apply) {
        if self.apply.send(Input::Work(work)).is_err() {
            StopReason::failed(&self.stop, "the apply thread has exited".to_owned());
        }
    }

    fn can_apply(&self) -> bool {
        !self.apply.is_full()
    }

    /// An empty queue has space for a borrower's entries, whoever else sends to it.
    fn accepts_any_thread(&self) -> bool {
        self.apply.is_empty()
    }

    fn external_record(&mut self) -> Option<&mut dyn ExternalRecord> {
        self.record_writer.as_mut().map(|record_writer| {
            let external_record: &mut dyn ExternalRecord = record_writer;
            external_record
        })
    }

    fn reads(&mut self, reads: Vec<ReadState>) {
        for read in reads {
            self.readers.answer(&read);
        }
    }

    fn stopped(&mut self, reason: Result<(), ConsensusError>) {
        if let Err(error) = reason {
            let text = ErrorChain(&error).to_string();
            StopReason::failed(&self.stop, format!("raft stopped after a fatal error: {text}"));
        }
    }
}
