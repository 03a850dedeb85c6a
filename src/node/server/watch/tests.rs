//! Runs random writes, compactions and watchers on a real store, and compares each watcher's events
//! with the history.

mod previous_values;

use std::{
    collections::{BTreeMap, BTreeSet},
    task::{Context, Poll, Waker},
};

use proptest::{collection::vec, prelude::*, sample::select};
use prost::Message;
use state::{CompactStep, Machine};
use wire::{
    etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, InternalRaftRequest, PutRequest, RequestOp,
        TxnRequest, WatchResponse, request_op::Request,
    },
    mvccpb::{Event, event::EventType},
};

use super::*;
use crate::expiry::tests::{entry, machine};

const KEYS: [&str; 5] = ["a", "ab", "b", "c", "d"];
const ENDS: [&str; 6] = ["", "", "\0", "b", "c", "e"];
const STREAMS: usize = 2;

/// A state machine, its watch hub, and a model of the expected history.
struct Bench {
    machine: Machine,
    hub: Hub,
    index: u64,
    /// Keys that exist, as of the last entry.
    existing: BTreeSet<String>,
    /// Every event so far: revision, whether it is a put, key and value.
    history: Vec<(i64, bool, String, String)>,
    revision: i64,
    streams: Vec<StreamHandle>,
    watchers: BTreeMap<(usize, i64), Observed>,
    next_id: i64,
}

/// A watcher as its client sees it.
#[derive(Debug, Default)]
struct Observed {
    request: WatchCreateRequest,
    start: Option<i64>,
    events: Vec<(i64, bool, String, String)>,
    compacted: Option<i64>,
    canceled: bool,
    progress: i64,
}

#[derive(Debug, Clone)]
enum Step {
    Put(&'static str, u8),
    Delete(&'static str, &'static str),
    Txn(Vec<(&'static str, bool)>),
    Publish,
    Compact(i64),
    RemoveRows,
    Watch { stream: usize, key: &'static str, end: &'static str, back: i64, filters: u8 },
    Cancel(usize),
    Progress(usize),
    Read(usize, usize),
    Round,
}

fn step() -> impl Strategy<Value = Step> {
    let key = || select(KEYS.to_vec());
    let end = || select(ENDS.to_vec());
    prop_oneof![
        8 => (key(), any::<u8>()).prop_map(|(key, value)| Step::Put(key, value)),
        3 => (key(), end()).prop_map(|(key, end)| Step::Delete(key, end)),
        4 => vec((key(), any::<bool>()), 1..5).prop_map(Step::Txn),
        6 => Just(Step::Publish),
        1 => (0_i64..6).prop_map(Step::Compact),
        3 => Just(Step::RemoveRows),
        6 => (0..STREAMS, key(), end(), -4_i64..20, 0_u8..6).prop_map(
            |(stream, key, end, back, filters)| Step::Watch { stream, key, end, back, filters }
        ),
        1 => (0_usize..8).prop_map(Step::Cancel),
        1 => (0..STREAMS).prop_map(Step::Progress),
        6 => (0..STREAMS, 1_usize..8).prop_map(|(stream, count)| Step::Read(stream, count)),
        6 => Just(Step::Round),
    ]
}

fn put_request(key: &str, value: &str) -> PutRequest {
    let (key, value) = (key.to_owned().into(), value.to_owned().into());
    PutRequest { key, value, ..Default::default() }
}

fn delete_request(key: &str, end: &str) -> DeleteRangeRequest {
    let (key, range_end) = (key.to_owned().into(), end.to_owned().into());
    DeleteRangeRequest { key, range_end, ..Default::default() }
}

impl Bench {
    fn new(outbox_bytes: usize) -> Self {
        let machine = machine();
        let hub = Hub::new(Arc::clone(&machine.kv), Arc::clone(&machine.auth), outbox_bytes);
        let streams = (0..STREAMS).map(|_| hub.open(None)).collect();
        Self {
            machine,
            hub,
            index: 0,
            existing: BTreeSet::new(),
            history: Vec::new(),
            revision: 1,
            streams,
            watchers: BTreeMap::new(),
            next_id: 1,
        }
    }

    fn apply(&mut self, request: &InternalRaftRequest) {
        self.index += 1;
        self.machine.apply(&entry(self.index, request), &|_| true).unwrap();
    }

    fn note_put(&mut self, revision: i64, key: &str, value: &str) {
        self.existing.insert(key.to_owned());
        self.history.push((revision, true, key.to_owned(), value.to_owned()));
    }

    fn note_delete(&mut self, revision: i64, key: &str, end: &str) {
        let span = Span::new(key.as_bytes(), end.as_bytes());
        let gone: Vec<String> = self
            .existing
            .iter()
            .filter(|key| span.as_ref().is_some_and(|span| span.contains(key.as_bytes())))
            .cloned()
            .collect();
        for key in gone {
            self.existing.remove(&key);
            self.history.push((revision, false, key, String::new()));
        }
    }

    fn put(&mut self, key: &str, value: &str) {
        let put = Some(put_request(key, value));
        self.apply(&InternalRaftRequest { put, ..Default::default() });
        self.revision += 1;
        self.note_put(self.revision, key, value);
    }

    fn txn(&mut self, ops: &[(&'static str, bool)]) {
        let mut seen = BTreeSet::new();
        let mut success = Vec::new();
        let before = self.history.len();
        for (key, puts) in ops.iter().filter(|(key, _)| seen.insert(*key)) {
            let request = if *puts {
                self.note_put(self.revision + 1, key, "t");
                Request::RequestPut(put_request(key, "t"))
            } else {
                self.note_delete(self.revision + 1, key, "");
                Request::RequestDeleteRange(delete_request(key, ""))
            };
            success.push(RequestOp { request: Some(request) });
        }
        let txn = Some(TxnRequest { success, ..Default::default() });
        self.apply(&InternalRaftRequest { txn, ..Default::default() });
        self.revision += i64::from(self.history.len() > before);
    }

    fn step(&mut self, step: &Step) {
        match step {
            Step::Put(key, value) => self.put(key, &value.to_string()),
            Step::Delete(key, end) => {
                let before = self.history.len();
                self.note_delete(self.revision + 1, key, end);
                let delete_range = Some(delete_request(key, end));
                self.apply(&InternalRaftRequest { delete_range, ..Default::default() });
                self.revision += i64::from(self.history.len() > before);
            }
            Step::Txn(ops) => self.txn(ops),
            Step::Publish => self.machine.finish_batch().unwrap(),
            Step::Compact(back) => {
                let revision = self.revision - back;
                let compaction = Some(CompactionRequest { revision, physical: false });
                self.apply(&InternalRaftRequest { compaction, ..Default::default() });
            }
            Step::RemoveRows => {
                let delivered = self.hub.deliver().unwrap();
                while self.machine.kv.compact_step(3, delivered).unwrap() == CompactStep::More
                    && self.machine.kv.compacted() <= delivered
                {}
            }
            Step::Watch { stream, key, end, back, filters } => {
                self.watch(*stream, key, end, *back, *filters);
            }
            Step::Cancel(nth) => {
                let key = self.watchers.keys().nth(*nth).copied();
                if let Some((stream, id)) = key {
                    self.hub.cancel(&self.streams[stream], id);
                }
            }
            Step::Progress(stream) => self.hub.request_progress(&self.streams[*stream]),
            Step::Read(stream, count) => {
                for _ in 0..*count {
                    self.read(*stream);
                }
            }
            Step::Round => {
                self.hub.run_round().unwrap();
            }
        }
    }

    fn watch(&mut self, stream: usize, key: &str, end: &str, back: i64, filters: u8) {
        let now = self.machine.kv.revision();
        let request = WatchCreateRequest {
            key: key.to_owned().into(),
            range_end: end.to_owned().into(),
            start_revision: if back == 0 { 0 } else { (now - back).max(1) },
            filters: match filters {
                4 => vec![FilterType::Noput.into()],
                5 => vec![FilterType::Nodelete.into()],
                _ => Vec::new(),
            },
            prev_kv: filters % 2 == 1,
            watch_id: self.next_id,
            ..Default::default()
        };
        if Span::new(&request.key, &request.range_end).is_none() {
            return;
        }
        self.hub.create(&self.streams[stream], &request, Owner::User("ann".into()));
        self.watchers.insert((stream, self.next_id), Observed { request, ..Observed::default() });
        self.next_id += 1;
    }

    /// Takes one reply, as the client of a stream would. False if there is none.
    fn read(&mut self, stream: usize) -> bool {
        let handle = self.streams[stream].clone();
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(Some((reply, freed))) = handle.outbox.pop(&mut context) else {
            return false;
        };
        if freed {
            self.hub.resume(&handle);
        }
        match reply {
            Reply::Created { watch_id, revision } => {
                let seen = self.seen(stream, watch_id);
                let start = seen.request.start_revision;
                assert_eq!(seen.start, None, "created once, before all else");
                seen.start = Some(if start == 0 { revision + 1 } else { start });
            }
            Reply::Canceled { watch_id, .. } => self.seen(stream, watch_id).canceled = true,
            Reply::Compacted { watch_id, compact_revision } => {
                self.seen(stream, watch_id).compacted = Some(compact_revision);
            }
            Reply::Progress { watch_id: -1, revision } => {
                for ((at, _), seen) in &mut self.watchers {
                    if *at == stream && seen.start.is_some() {
                        seen.progress = revision;
                    }
                }
            }
            Reply::Progress { .. } | Reply::Refused { .. } | Reply::Denied { .. } => {
                panic!("{reply:?}")
            }
            Reply::Events(events) => self.seen(stream, events.watch_id).take(&events),
        }
        true
    }

    fn seen(&mut self, stream: usize, id: i64) -> &mut Observed {
        self.watchers.get_mut(&(stream, id)).expect("a known watcher")
    }

    /// Runs rounds and reads replies until nothing is pending.
    fn settle(&mut self) {
        self.machine.finish_batch().unwrap();
        loop {
            let more = self.hub.run_round().unwrap();
            let read = (0..STREAMS).filter(|stream| self.read(*stream)).count();
            if !more && read == 0 {
                return;
            }
        }
    }

    fn check(&self) {
        for (key, seen) in &self.watchers {
            seen.check(&self.history, &format!("watcher {key:?}"));
        }
    }
}

fn decode(content: &content::Content) -> Vec<Event> {
    WatchResponse::decode(content.encoded.clone()).unwrap().events
}

fn plain(event: &Event) -> (i64, bool, String, String) {
    let kv = event.kv.clone().unwrap_or_default();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let put = event.r#type == i32::from(EventType::Put);
    (kv.mod_revision, put, text(&kv.key), text(&kv.value))
}

impl Observed {
    fn take(&mut self, events: &Events) {
        assert!(self.start.is_some() && !self.canceled && self.compacted.is_none());
        let received = decode(&events.content);
        let first = plain(&received[0]);
        let last = self.events.last().map_or(0, |(revision, ..)| *revision);
        assert!(first.0 > last, "a revision is never split");
        assert!(first.0 > self.progress, "no event at or below an earlier header");
        self.events.extend(received.iter().map(plain));
        assert!(self.events.last().is_some_and(|(last, ..)| *last <= events.revision));
        self.progress = self.progress.max(events.revision);
    }

    /// Checks that the watcher received every matching event since its start, or a prefix of them
    /// if it was cancelled.
    fn check(&self, history: &[(i64, bool, String, String)], name: &str) {
        let span = Span::new(&self.request.key, &self.request.range_end).unwrap();
        let start = self.start.expect("every watcher was created");
        let filtered = |put: bool| self.request.filters.contains(&(if put { 0 } else { 1 }));
        let expected: Vec<_> = history
            .iter()
            .filter(|(revision, put, key, _)| {
                *revision >= start && span.contains(key.as_bytes()) && !filtered(*put)
            })
            .cloned()
            .collect();
        if self.canceled || self.compacted.is_some() {
            assert!(expected.starts_with(&self.events), "{name}: {self:?}, history {expected:?}");
            assert!(self.compacted.is_none_or(|compacted| compacted > start), "{name}: {self:?}");
        } else {
            assert_eq!(self.events, expected, "{name}: {:?}", self.request);
        }
    }
}

proptest! {
    #[test]
    fn every_watcher_gets_the_history_of_its_keys(
        steps in vec(step(), 1..120),
        outbox_bytes in select(vec![1_usize, 400, 2000, 1_000_000]),
    ) {
        let mut bench = Bench::new(outbox_bytes);
        for step in &steps {
            bench.step(step);
        }
        bench.settle();
        bench.check();
        prop_assert_eq!(bench.hub.census().slow, 0);
        prop_assert_eq!(bench.hub.events().0, 0);
    }
}

#[test]
fn a_synced_watcher_loses_nothing_to_a_compaction() {
    let mut bench = Bench::new(1_000_000);
    bench.watch(0, "a", "", 0, 0);
    for value in 0..20 {
        bench.step(&Step::Put("a", value));
    }
    bench.step(&Step::Compact(0));
    bench.step(&Step::Publish);
    bench.step(&Step::RemoveRows);
    bench.settle();
    bench.check();
    let seen = &bench.watchers[&(0, 1)];
    assert_eq!((seen.events.len(), seen.compacted), (20, None));
}

#[test]
fn compacted_watcher_is_created_then_cancelled_with_the_compact_revision() {
    let mut bench = Bench::new(1_000_000);
    for value in 0..20 {
        bench.step(&Step::Put("a", value));
    }
    bench.step(&Step::Compact(5));
    bench.step(&Step::Publish);
    bench.watch(0, "a", "", 6, 0);
    bench.watch(0, "a", "", 5, 0);
    bench.settle();
    bench.check();
    assert_eq!(bench.watchers[&(0, 1)].compacted, Some(16));
    // The compacted revision itself can still be read.
    assert_eq!(
        (bench.watchers[&(0, 2)].compacted, bench.watchers[&(0, 2)].events.len()),
        (None, 6)
    );
}

#[test]
fn unread_stream_uses_bounded_memory() {
    let mut bench = Bench::new(4000);
    bench.watch(0, "a", "\0", 0, 0);
    bench.watch(1, "a", "\0", 0, 0);
    for round in 0..2000_u32 {
        bench.put("b", &round.to_string());
        bench.machine.finish_batch().unwrap();
        bench.hub.run_round().unwrap();
        while bench.read(1) {}
    }
    assert!(bench.hub.events().0 < 100, "{:?}", bench.hub.events());
    assert_eq!(bench.hub.census(), Census { streams: 2, watchers: 2, slow: 1 });
    assert_eq!(bench.watchers[&(1, 2)].events.len(), 2000, "other watchers continue");
    bench.settle();
    bench.check();
}

#[test]
fn progress_is_sent_once_all_watchers_are_synced() {
    let mut bench = Bench::new(1_000_000);
    bench.hub.request_progress(&bench.streams[0]);
    bench.put("a", "1");
    bench.machine.finish_batch().unwrap();
    bench.settle();
    bench.watch(0, "a", "", 0, 0);
    bench.watch(0, "b", "", 1, 0);
    bench.hub.request_progress(&bench.streams[0]);
    assert!(bench.read(0) && bench.read(0) && !bench.read(0), "created, created, nothing yet");
    bench.settle();
    assert_eq!(bench.watchers[&(0, 1)].progress, 2);
}

#[test]
fn progress_never_takes_a_watcher_back_before_its_start() {
    let mut bench = Bench::new(1_000_000);
    bench.watch(0, "a", "", -3, 0);
    bench.hub.request_progress(&bench.streams[0]);
    for expected in [0, 3] {
        bench.put("a", "1");
        bench.machine.finish_batch().unwrap();
        bench.settle();
        assert_eq!(bench.watchers[&(0, 1)].progress, expected);
    }
}

#[test]
fn ids_are_chosen_and_refused_as_upstream() {
    let bench = Bench::new(1_000_000);
    let stream = &bench.streams[0];
    let mut replies = Vec::new();
    let create = |id: i64, key: &'static str, end: &'static str| {
        let (key, range_end) = (key.into(), end.into());
        bench.hub.create(
            stream,
            &WatchCreateRequest { key, range_end, watch_id: id, ..Default::default() },
            Owner::User("ann".into()),
        );
    };
    create(0, "a", "");
    create(1, "a", "");
    create(0, "a", "");
    create(1, "a", "");
    create(0, "b", "a");
    create(0, "a", "");
    bench.hub.cancel(stream, 1);
    bench.hub.cancel(stream, 1);
    create(1, "a", "");
    let mut context = Context::from_waker(Waker::noop());
    while let Poll::Ready(Some((reply, _))) = stream.outbox.pop(&mut context) {
        replies.push(reply);
    }
    let created = |watch_id| Reply::Created { watch_id, revision: 1 };
    let refused = |reason| Reply::Refused { reason, revision: 1 };
    assert_eq!(
        replies,
        [
            created(0),
            created(1),
            created(2),
            refused("mvcc: duplicate watch ID provided on the WatchStream"),
            refused("mvcc: watcher range is empty"),
            created(3),
            Reply::Canceled { watch_id: 1, revision: 1 },
            created(1),
        ]
    );
}
