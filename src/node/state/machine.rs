//! The apply thread's interface to the state machine: opening it, applying committed entries and
//! taking snapshots. Reads use the shared components directly.

mod apply;
mod auth;
mod configuration;
mod deep_txn;
mod offline;
mod stock;
mod versions;

use std::sync::Arc;

use backend::{Backend, Bucket};
use base::{ClusterId, Index, MemberId, Term, versions::Release};
use bytes::Bytes;
use wire::{
    etcdserverpb::{
        AlarmResponse, AlarmType, CompactionResponse, DeleteRangeResponse, LeaseCheckpointResponse,
        LeaseGrantResponse, LeaseRevokeResponse, PutResponse, RangeResponse, ResponseHeader,
        TxnResponse,
    },
    raftpb::Entry,
};

pub use self::stock::StockMembers;
use crate::{
    alarm::Alarms,
    auth::{Auth, AuthEvent},
    error::{ApiError, StateError},
    kv::{Kv, LoadedKeys, Store, write::Writer},
    lease::{LeaseChange, LeaseOptions, Lessor},
    membership::{Membership, Roster},
    quota::Quota,
    v2::{self, V2Error},
};

/// The meta row that holds the index of the last entry applied to the backend.
const CONSISTENT_INDEX: &[u8] = b"consistent_index";
/// The meta row that holds the term of the last entry applied to the backend.
const TERM: &[u8] = b"term";

/// The state machine's settings.
#[derive(Debug, Clone)]
pub struct MachineOptions {
    /// This member, for response headers.
    pub member: MemberId,
    /// The cluster, for response headers.
    pub cluster: ClusterId,
    /// `--quota-backend-bytes`: zero means the default, and a negative value disables the quota.
    pub quota_bytes: i64,
    pub leases: LeaseOptions,
    /// `--bcrypt-cost`, for plain-text passwords in entries from etcd 3.4.
    pub bcrypt_cost: u32,
}

/// The replicated state and the logic that applies entries to it.
#[derive(Debug)]
pub struct Machine {
    pub kv: Arc<Kv>,
    pub membership: Arc<Membership>,
    pub alarms: Arc<Alarms>,
    pub lessor: Arc<Lessor>,
    pub auth: Arc<Auth>,
    pub v2: Arc<v2::V2Store>,
    options: MachineOptions,
    quota: Quota,
    backend: Backend,
    writer: Writer,
    /// The membership as of the last applied entry.
    roster: Roster,
    /// The membership in the backend's buckets when it was opened.
    stored_roster: Roster,
    /// Last entry whose effect is in the backend or in the batch.
    consistent: Index,
    term: Term,
    /// Last entry applied since the machine was opened.
    applied: Index,
    /// The lease changes of the entry being applied.
    lease_changes: Vec<LeaseChange>,
    /// Whether the consistent index has to be written.
    moved: bool,
    /// Size of the backend when the batch began.
    size_bytes: u64,
    /// See [`Machine::with_learners_max`].
    learners_max: usize,
    stock_members: Box<dyn StockMembers>,
    obsolete: versions::Obsolete,
    /// See [`Machine::needs_alignment`].
    is_aligned: bool,
}

/// Returns whether a client on this member is waiting for the request with the given ID. If not,
/// building the response is skipped.
pub type Interest<'a> = &'a dyn Fn(u64) -> bool;

/// The result of applying an entry. Send it to the client only after [`Machine::finish_batch`] has
/// returned.
#[derive(Debug)]
pub struct Applied {
    /// The id under which the proposer waits; zero if there is none.
    pub request_id: u64,
    /// The API version and operation name for metrics, such as `v3` and `Put`; `None` for an empty
    /// entry.
    pub op: Option<(&'static str, &'static str)>,
    pub response: Result<Response, ApiError>,
    /// An alarm that this member should propose before it responds to the client.
    pub raise_alarm: Option<AlarmType>,
    /// Whether a compaction was scheduled, so that [`Kv::compact_step`] has work.
    pub compaction: bool,
    /// The changes to leases, even if `response` is an error. The leader uses them to track expiry.
    pub leases: Vec<LeaseChange>,
}

/// The response to a logged request. Headers have the cluster, member and revision; the caller
/// fills in the term.
#[derive(Debug)]
pub enum Response {
    None,
    Range(RangeResponse),
    Put(PutResponse),
    DeleteRange(DeleteRangeResponse),
    Txn(TxnResponse),
    Compaction(CompactionResponse),
    LeaseGrant(LeaseGrantResponse),
    LeaseRevoke(LeaseRevokeResponse),
    LeaseCheckpoint(LeaseCheckpointResponse),
    Alarm(AlarmResponse),
    /// The response to an auth request. Every member must handle the event.
    Auth {
        header: ResponseHeader,
        event: Option<AuthEvent>,
    },
    /// The cluster version was set.
    Version(String),
    /// A member published its attributes.
    Attributes(MemberId),
    /// A downgrade to this version was started, or canceled if `None`.
    Downgrade(Option<String>),
    /// An API v2 request; SYNC has no event.
    V2(Result<Option<Box<v2::Event>>, V2Error>),
}

/// The state read from a backend when it is opened.
struct Opened {
    store: Arc<Store>,
    roster: Roster,
    storage_version: Option<Release>,
    consistent: Index,
    term: Term,
}

impl Opened {
    fn read(
        backend: &Backend,
        lessor: &Lessor,
        alarms: &Alarms,
        auth: &Auth,
        keys: Option<LoadedKeys>,
    ) -> Result<Self, StateError> {
        lessor.load(backend)?;
        alarms.load(backend)?;
        auth.load(backend)?;
        let store = Arc::new(Store::load(backend.clone(), lessor, keys)?);
        Ok(Self {
            store,
            roster: Roster::from_backend(backend)?,
            storage_version: versions::stored_version(backend)?,
            consistent: Index::new(meta_number(backend, CONSISTENT_INDEX)?),
            term: Term::new(meta_number(backend, TERM)?),
        })
    }
}

fn meta_number(backend: &Backend, name: &'static [u8]) -> Result<u64, StateError> {
    match backend.get(Bucket::Meta, name)? {
        None => Ok(0),
        Some(bytes) => match <[u8; 8]>::try_from(bytes.as_ref()) {
            Ok(bytes) => Ok(u64::from_be_bytes(bytes)),
            Err(_) => Err(StateError::Damaged(format!(
                "meta row {} has {} bytes",
                String::from_utf8_lossy(name),
                bytes.len()
            ))),
        },
    }
}

impl Machine {
    /// Loads the state from the backend. The v2 store, which holds the authoritative membership,
    /// comes from [`Machine::restore`] and the entries after it.
    ///
    /// # Errors
    /// A backend error, or `Damaged`.
    pub fn open(backend: Backend, options: MachineOptions) -> Result<Self, StateError> {
        Self::open_with(backend, options, None)
    }

    /// Like [`Machine::open`], but does not read the `key` bucket if `keys` has its content.
    ///
    /// # Errors
    /// As [`Machine::open`].
    pub fn open_with(
        backend: Backend,
        options: MachineOptions,
        keys: Option<LoadedKeys>,
    ) -> Result<Self, StateError> {
        let (lessor, alarms, auth) = (Lessor::default(), Alarms::default(), Auth::default());
        let opened = Opened::read(&backend, &lessor, &alarms, &auth, keys)?;
        let membership = Membership::default();
        membership.publish(opened.roster.clone());
        membership.publish_storage_version(opened.storage_version);
        Ok(Self {
            kv: Arc::new(Kv::new(Arc::clone(&opened.store))),
            membership: Arc::new(membership),
            alarms: Arc::new(alarms),
            lessor: Arc::new(lessor),
            auth: Arc::new(auth),
            quota: Quota::new(options.quota_bytes),
            options,
            size_bytes: backend.sizes().total_bytes,
            backend,
            writer: Writer::new(opened.store),
            v2: Arc::default(),
            roster: Roster::default(),
            stored_roster: opened.roster,
            consistent: opened.consistent,
            term: opened.term,
            applied: Index::new(0),
            lease_changes: Vec::new(),
            moved: false,
            learners_max: usize::MAX,
            stock_members: Box::new(Vec::new()),
            obsolete: versions::Obsolete::default(),
            is_aligned: false,
        })
    }

    /// Returns the index of the last entry applied to `backend`. Unlike [`Machine::open`], this
    /// reads no keys.
    ///
    /// # Errors
    /// A backend error, or `Damaged`.
    pub fn stored_index(backend: &Backend) -> Result<Index, StateError> {
        meta_number(backend, CONSISTENT_INDEX).map(Index::new)
    }

    /// Switches to the backend from a leader's snapshot. [`Machine::restore`] must follow. Existing
    /// handles to the shared components see the new content at once.
    ///
    /// # Errors
    /// A backend error, or `Damaged`. The machine is then unusable.
    pub fn reopen(&mut self, backend: Backend) -> Result<(), StateError> {
        let opened = Opened::read(&backend, &self.lessor, &self.alarms, &self.auth, None)?;
        self.kv.replace(Arc::clone(&opened.store));
        self.writer = Writer::new(opened.store);
        self.size_bytes = backend.sizes().total_bytes;
        self.backend = backend;
        self.roster = Roster::default();
        self.stored_roster = opened.roster;
        (self.consistent, self.term) = (opened.consistent, opened.term);
        (self.applied, self.moved) = (Index::new(0), false);
        self.membership.publish_storage_version(opened.storage_version);
        self.is_aligned = false;
        Ok(())
    }

    /// Loads the v2 store from the JSON in a `.snap` file or a leader's snapshot.
    ///
    /// # Errors
    /// `Snapshot`, or `Damaged` if the membership in it cannot be read.
    pub fn restore(&mut self, snapshot_data: &[u8]) -> Result<(), StateError> {
        let store = v2::Store::recover(snapshot_data)?;
        self.roster = Roster::from_v2(&store)?;
        self.roster.downgrade.clone_from(&self.stored_roster.downgrade);
        self.v2.replace(store);
        self.adopt_stored_version()?;
        let mut visible = self.stored_roster.clone();
        if visible.members.is_empty() {
            visible = self.roster.clone();
        } else {
            visible.complete_from(&self.roster);
        }
        visible.removed.extend(&self.roster.removed);
        self.membership.publish(visible);
        Ok(())
    }

    /// Returns the index of the last entry applied to the backend, flushed or not.
    #[must_use]
    pub fn consistent_index(&self) -> Index {
        self.consistent
    }

    /// Term of that entry; zero if an etcd 3.4 wrote the backend.
    #[must_use]
    pub fn consistent_term(&self) -> Term {
        self.term
    }

    /// Marks an entry as applied without executing it. Used to build a copy of the state with
    /// different members.
    ///
    /// # Errors
    /// `Entry` if the entry is out of order.
    pub fn pass_over(&mut self, entry: &Entry) -> Result<(), StateError> {
        self.begin(entry)?;
        self.end(entry, false);
        Ok(())
    }

    /// Writes all changes since the last call and the consistent index in one batch, then makes
    /// them visible to readers.
    ///
    /// # Errors
    /// A backend error, after which the node must stop.
    pub fn finish_batch(&mut self) -> Result<(), StateError> {
        if self.moved {
            let index = self.consistent.get().to_be_bytes();
            let term = self.term.get().to_be_bytes();
            let batch = &mut self.writer.batch;
            batch.put(Bucket::Meta, CONSISTENT_INDEX, Bytes::copy_from_slice(&index));
            batch.put(Bucket::Meta, TERM, Bytes::copy_from_slice(&term));
            self.moved = false;
        }
        self.writer.publish()?;
        self.size_bytes = self.backend.sizes().total_bytes;
        Ok(())
    }

    /// The v2 store as of the last applied entry, as JSON for a `.snap` file.
    ///
    /// # Errors
    /// `Snapshot`.
    pub fn v2_snapshot(&self) -> Result<Vec<u8>, StateError> {
        self.v2.read().save()
    }

    /// Checks that `entry` is in order. Returns true if it has not been applied to the backend yet.
    fn begin(&mut self, entry: &Entry) -> Result<bool, StateError> {
        let index = Index::new(entry.index);
        if index <= self.applied {
            let reason = format!("it comes after entry {}", self.applied);
            return Err(StateError::Entry { index, reason });
        }
        Ok(index > self.consistent)
    }

    /// Records that an entry was applied, and publishes the membership if needed.
    fn end(&mut self, entry: &Entry, membership_changed: bool) {
        let index = Index::new(entry.index);
        // During replay, readers saw the backend's membership, which is newer than that of old
        // entries.
        let caught_up = self.applied < self.consistent && index >= self.consistent;
        self.applied = index;
        if index > self.consistent {
            (self.consistent, self.term) = (index, Term::new(entry.term));
            self.moved = true;
        }
        if caught_up || (membership_changed && index >= self.consistent) {
            let mut visible = self.roster.clone();
            visible.removed.extend(&self.stored_roster.removed);
            self.membership.publish(visible);
        }
    }

    fn header(&self) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.options.cluster.get(),
            member_id: self.options.member.get(),
            revision: self.writer.revision(),
            raft_term: 0,
        }
    }
}

#[cfg(test)]
mod tests;
