//! Keeps writes valid when changes to users and roles are applied a second time.
//!
//! etcd 3.3 and early 3.4 save the consistent index only together with a change of keys. Later
//! changes to users and roles may already be in the database, and applying them again raises the
//! auth revision again. Every following write would then be rejected for its old auth revision,
//! although the cluster acknowledged it.

use backend::{Bucket, WriteBatch};
use prost::Message;
use state::{Envelope, Machine, StateError};
use wire::raftpb::Entry;

/// Tracks how far repeated changes have raised the auth revision.
#[derive(Debug, Default)]
pub struct ReplayedAuth {
    /// The database's auth revision. Zero if its consistent index is exact.
    stored: u64,
    drift: u64,
}

impl ReplayedAuth {
    /// Must be called before any entry is applied.
    pub fn new(machine: &Machine) -> Self {
        // The versions that record the term also record every applied index.
        let is_exact = machine.consistent_term().get() > 0;
        Self { stored: if is_exact { 0 } else { machine.auth.revision() }, drift: 0 }
    }

    /// Returns the change that undoes the drift in the store. A member that stays in its cluster
    /// needs the auth revision that the other members have.
    pub fn correction(&self, machine: &Machine) -> WriteBatch {
        let mut batch = WriteBatch::default();
        if self.drift > 0 {
            let revision = machine.auth.revision().saturating_sub(self.drift);
            batch.put(Bucket::Auth, "authRevision".as_bytes(), revision.to_be_bytes().to_vec());
        }
        batch
    }

    /// Applies a normal entry.
    pub fn apply(&mut self, machine: &mut Machine, entry: &Entry) -> Result<(), StateError> {
        let payload = entry.data.clone().filter(|_| self.stored > 0).unwrap_or_default();
        let envelope = Envelope::decode(payload.clone()).ok();
        let Some(envelope) = envelope.filter(|it| !payload.is_empty() && it.v2.is_empty()) else {
            return machine.apply(entry, &|_| false).map(drop);
        };
        let mut header = envelope.header.unwrap_or_default();
        let proposed_at = header.auth_revision;
        let mut entry = entry.clone();
        if proposed_at > 0 && self.drift > 0 {
            header.auth_revision = proposed_at.saturating_add(self.drift);
            // In protobuf, a field that is appended overrides the earlier one.
            let corrected = Envelope { header: Some(header), ..Envelope::default() };
            entry.data = Some([&payload[..], &corrected.encode_to_vec()].concat().into());
        }
        let before = machine.auth.revision();
        machine.apply(&entry, &|_| false)?;
        // A change that was proposed at the stored revision or later cannot be in the database.
        if proposed_at < self.stored {
            self.drift += machine.auth.revision().saturating_sub(before);
        }
        Ok(())
    }
}
