//! Tests of the owner on its real thread, with a separate apply thread.

use std::{
    path::Path,
    sync::Arc,
    thread::{self, JoinHandle, ThreadId},
    time::{Duration, Instant},
};

use base::{Clock as _, MemberId, SystemClock};
use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender};
use disk::sim::{Fault, SimDisk};
use prost::Message as _;
use wal::{Wal, WalConfig, snap::SnapDir};
use wire::{raftpb, raftpb::EntryType, walpb};

use super::cluster::config;
use crate::{
    Apply, Busy, ConsensusError, Durable, Host, Raft, ReadState, Role, bootstrap_entries,
    shared::INBOX_BYTES_MAX,
};

const TIMEOUT: Duration = Duration::from_secs(20);
/// The context of a read that makes the host panic on a borrower's thread.
const FATAL: &str = "fatal";

/// An output of the owner thread.
#[derive(Debug)]
enum Event {
    Applied(raftpb::Entry),
    Read(ReadState, ThreadId),
    Stopped(Result<(), ConsensusError>),
}

#[derive(Debug)]
struct Outlets {
    apply: Sender<Apply>,
    events: Sender<Event>,
}

impl Host for Outlets {
    fn send(&mut self, _messages: Vec<raftpb::Message>) {}

    fn apply(&mut self, work: Apply) {
        // The apply thread may have exited.
        drop(self.apply.send(work));
    }

    fn can_apply(&self) -> bool {
        !self.apply.is_full()
    }

    fn accepts_any_thread(&self) -> bool {
        self.apply.is_empty()
    }

    fn reads(&mut self, reads: Vec<ReadState>) {
        for read in reads {
            let is_borrowed = thread::current().name() != Some("raft");
            assert!(!is_borrowed || read.context != FATAL, "the host has a bug");
            self.events.send(Event::Read(read, thread::current().id())).expect("the test listens");
        }
    }

    fn stopped(&mut self, reason: Result<(), ConsensusError>) {
        self.events.send(Event::Stopped(reason)).expect("the test listens");
    }
}

struct Node {
    raft: Raft,
    thread: JoinHandle<()>,
    applier: JoinHandle<()>,
    events: Receiver<Event>,
    disk: SimDisk,
}

impl Node {
    fn start() -> Self {
        let disk = SimDisk::new();
        let shared: Arc<dyn disk::Disk> = Arc::new(disk.clone());
        let metadata = walpb::Metadata { node_id: 1, cluster_id: 7 };
        let config_of_log = WalConfig { segment_bytes: 64 * 1024, ..WalConfig::default() };
        let mut wal = Wal::create(Arc::clone(&shared), Path::new("/wal"), metadata, config_of_log)
            .expect("a log");
        let member = (MemberId::new(1), Bytes::from_static(b"{}"));
        let (entries, hard_state) = bootstrap_entries(&[member]);
        wal.append(&entries, Some(&hard_state), true).expect("the first entry");
        let durable = Durable {
            wal,
            snaps: SnapDir::new(shared, Path::new("/snap")),
            snapshot: raftpb::SnapshotMetadata::default(),
            hard_state,
            entries,
            applied: 0.into(),
        };
        let (apply, work) = crossbeam_channel::bounded(4);
        let (events, seen) = crossbeam_channel::bounded(100_000);
        let outlets = Outlets { apply, events: events.clone() };
        let (raft, thread) = Raft::start(config(1, true), durable, outlets).expect("it starts");
        let handle = raft.clone();
        let applier = thread::spawn(move || apply_all(&handle, &work, &events));
        Self { raft, thread, applier, events: seen, disk }
    }

    fn next(&self) -> Event {
        self.events.recv_timeout(TIMEOUT).expect("something happens")
    }

    fn wait_applied(&self, payload: &[u8]) -> raftpb::Entry {
        loop {
            if let Event::Applied(entry) = self.next()
                && entry.data.as_deref() == Some(payload)
            {
                return entry;
            }
        }
    }

    fn end(self) {
        self.thread.join().expect("the owner does not panic");
        let Self { raft, applier, .. } = self;
        assert_eq!(raft.propose(Bytes::new()), Err(Busy::Stopped));
        assert_eq!(raft.conf_change_applied(None), Err(Busy::Stopped));
        drop(raft);
        applier.join().expect("the apply thread does not panic");
    }
}

fn apply_all(raft: &Raft, work: &Receiver<Apply>, events: &Sender<Event>) {
    for batch in work {
        let Apply::Entries(entries) = batch else { continue };
        for entry in entries {
            if entry.r#type() == EntryType::EntryConfChange {
                let bytes = entry.data.clone().unwrap_or_default();
                let change = raftpb::ConfChange::decode(bytes).expect("a change");
                if raft.conf_change_applied(Some(change)).is_err() {
                    return;
                }
            }
            raft.applied(entry.index.into());
            events.send(Event::Applied(entry)).expect("the test listens");
        }
    }
}

#[test]
fn a_single_member_serves_proposals_reads_and_changes_until_stopped() {
    let node = Node::start();
    node.raft.propose(Bytes::from_static(b"first")).expect("the queue has capacity");
    let entry = node.wait_applied(b"first");
    assert!(node.raft.commit().get() >= entry.index);
    node.raft.read_index(Bytes::from_static(b"context1")).expect("the queue has capacity");
    let read = loop {
        if let Event::Read(read, _) = node.next() {
            break read;
        }
    };
    assert!(read.index.get() >= entry.index);
    let change = raftpb::ConfChange {
        r#type: raftpb::ConfChangeType::ConfChangeAddLearnerNode.into(),
        node_id: 2,
        ..raftpb::ConfChange::default()
    };
    node.raft.propose_conf_change(change.clone()).expect("the queue has capacity");
    node.wait_applied(&change.encode_to_vec());
    let status = node.raft.status().borrow().clone();
    assert_eq!((status.role, status.leader), (Role::Leader, Some(MemberId::new(1))));
    node.raft.stop();
    while !matches!(node.next(), Event::Stopped(Ok(()))) {}
    node.end();
}

#[test]
fn thousands_of_proposals_share_syncs_and_come_out_in_order() {
    let node = Node::start();
    let started = SystemClock.now();
    let mut sent: u32 = 0;
    while sent < 5000 {
        match node.raft.propose(Bytes::copy_from_slice(&sent.to_be_bytes())) {
            Ok(()) => sent += 1,
            Err(Busy::Full) => thread::yield_now(),
            Err(Busy::Stopped) => panic!("it stopped"),
        }
    }
    let mut expected: u32 = 0;
    while expected < 5000 {
        assert!(within(started), "stuck at {expected}");
        if let Event::Applied(entry) = node.next()
            && let Some(payload) = entry.data.filter(|payload| payload.len() == 4)
        {
            assert_eq!(payload, expected.to_be_bytes().as_slice());
            expected += 1;
        }
    }
    node.raft.stop();
    while !matches!(node.next(), Event::Stopped(Ok(()))) {}
    node.end();
}

#[test]
fn a_failed_sync_stops_the_thread_with_the_error() {
    let node = Node::start();
    node.raft.propose(Bytes::from_static(b"first")).expect("the queue has capacity");
    node.wait_applied(b"first");
    node.disk.fail_sync(1, Fault::Eio);
    node.raft.propose(Bytes::from_static(b"lost")).expect("the queue has capacity");
    loop {
        match node.next() {
            Event::Applied(entry) => assert_ne!(entry.data.as_deref(), Some(b"lost".as_slice())),
            Event::Read(..) => {}
            Event::Stopped(reason) => {
                assert!(matches!(reason, Err(ConsensusError::Log(_))), "{reason:?}");
                break;
            }
        }
    }
    node.end();
}

#[test]
fn a_caller_handles_its_read_while_the_owner_sleeps_and_its_panic_stops_raft() {
    let node = Node::start();
    node.raft.propose(Bytes::from_static(b"first")).expect("the queue has capacity");
    node.wait_applied(b"first");
    let started = SystemClock.now();
    let read = |context: &'static str| {
        assert!(within(started), "the owner thread handles every read");
        node.raft.read_index(context.into()).expect("the queue has capacity");
        node.next()
    };
    while !matches!(read("harmless"), Event::Read(_, by) if by == thread::current().id()) {}
    while !matches!(read(FATAL), Event::Stopped(Err(ConsensusError::Panicked(_)))) {}
    node.end();
}

fn within(started: Instant) -> bool {
    SystemClock.now().duration_since(started) < TIMEOUT
}

#[test]
fn waiting_messages_are_limited_by_size_and_handled_ones_do_not_count() {
    let node = Node::start();
    let entry = raftpb::Entry { data: Some(vec![0; 1 << 20].into()), ..Default::default() };
    let large = raftpb::Message { entries: vec![entry], ..Default::default() };
    let fitting = INBOX_BYTES_MAX / large.encoded_len();

    let (inbox, _unread) = crossbeam_channel::bounded(2 * fitting);
    let stalled = Raft { inbox, shared: Arc::default(), ..node.raft.clone() };
    assert_eq!((0..).take_while(|_| stalled.step(large.clone()).is_ok()).count(), fitting);
    drop(stalled);

    let started = SystemClock.now();
    for _ in 0..3 * fitting {
        while node.raft.step(large.clone()).is_err() {
            assert!(SystemClock.now() - started < TIMEOUT, "the owner does not free the inbox");
            thread::yield_now();
        }
    }
    node.raft.stop();
    node.end();
}
