//! Measures raft's append messages for `/v2/stats`. The raft thread reports the messages that it
//! sends, and the transport those that it receives.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use base::{Clock, MemberId};
use parking_lot::Mutex;
use prost::Message;
use serde::Serialize;
use wire::raftpb::{self, MessageType};

/// The number of recent messages from which a rate is computed, as in etcd.
const WINDOW: usize = 200;
/// A rate is zero after this long without a message.
const IDLE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct Appends {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    sent: Flow,
    received: Flow,
    /// The term in which `followers` were measured.
    term: u64,
    followers: BTreeMap<u64, Follower>,
}

#[derive(Debug, Default)]
struct Flow {
    count: u64,
    /// The times and sizes of the latest messages.
    recent: VecDeque<(Instant, u32)>,
}

/// The append messages in one direction.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Traffic {
    pub(crate) count: u64,
    /// Messages and bytes per second, unless the member is idle.
    pub(crate) rates: Option<(f64, f64)>,
}

/// A follower in `/v2/stats/leader`.
#[derive(Debug, Clone, Copy, Default, Serialize)]
pub(crate) struct Follower {
    latency: Latency,
    counts: Counts,
    /// The last index and the send time of the one message that is being timed.
    #[serde(skip)]
    timed: Option<(u64, Instant)>,
}

/// The milliseconds from an append to its acknowledgement.
#[derive(Debug, Clone, Copy, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Latency {
    current: f64,
    average: f64,
    standard_deviation: f64,
    minimum: f64,
    maximum: f64,
    #[serde(skip)]
    samples: f64,
    #[serde(skip)]
    average_square: f64,
}

#[derive(Debug, Clone, Copy, Default, Serialize)]
struct Counts {
    fail: u64,
    success: u64,
}

impl Appends {
    pub(super) fn new(clock: &Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self { clock: Arc::clone(clock), state: Mutex::default() })
    }

    /// The sent and the received messages.
    pub(crate) fn traffic(&self) -> (Traffic, Traffic) {
        let (state, now) = (self.state.lock(), self.clock.now());
        (state.sent.traffic(now), state.received.traffic(now))
    }

    pub(crate) fn follower(&self, id: MemberId) -> Follower {
        self.state.lock().followers.get(&id.get()).copied().unwrap_or_default()
    }

    pub(super) fn count_sent(&self, messages: &[raftpb::Message]) {
        let append = i32::from(MessageType::MsgApp);
        for message in messages.iter().filter(|message| message.r#type == append) {
            let (mut state, now) = (self.state.lock(), self.clock.now());
            if std::mem::replace(&mut state.term, message.term) != message.term {
                state.followers.clear();
            }
            state.sent.add(now, message);
            let follower = state.followers.entry(message.to).or_default();
            follower.timed = follower.timed.or_else(|| Some((message.entries.last()?.index, now)));
        }
    }

    pub(super) fn count_received(&self, message: &raftpb::Message) {
        if message.r#type == i32::from(MessageType::MsgApp) {
            self.state.lock().received.add(self.clock.now(), message);
        } else if message.r#type == i32::from(MessageType::MsgAppResp)
            && !message.reject
            && let Some(follower) = self.state.lock().followers.get_mut(&message.from)
        {
            follower.counts.success += 1;
            if let Some((_, sent)) = follower.timed.take_if(|(last, _)| *last <= message.index) {
                follower.latency.add(self.clock.now().saturating_duration_since(sent));
            }
        }
    }

    pub(super) fn count_failure(&self, id: MemberId) {
        if let Some(follower) = self.state.lock().followers.get_mut(&id.get()) {
            follower.counts.fail += 1;
            follower.timed = None;
        }
    }
}

impl Flow {
    fn add(&mut self, now: Instant, message: &raftpb::Message) {
        self.count += 1;
        if self.recent.len() == WINDOW {
            self.recent.pop_front();
        }
        self.recent.push_back((now, u32::try_from(message.encoded_len()).unwrap_or(u32::MAX)));
    }

    fn traffic(&self, now: Instant) -> Traffic {
        let rates = || {
            let (first, last) = (self.recent.front()?.0, self.recent.back()?.0);
            let is_active = first < last && now.saturating_duration_since(last) <= IDLE;
            let seconds = is_active.then(|| (last - first).as_secs_f64())?;
            let bytes: f64 = self.recent.iter().map(|(_, bytes)| f64::from(*bytes)).sum();
            Some((f64::from(u32::try_from(self.recent.len()).ok()?) / seconds, bytes / seconds))
        };
        Traffic { count: self.count, rates: rates() }
    }
}

impl Latency {
    fn add(&mut self, took: Duration) {
        let current = took.as_secs_f64() * 1000.0;
        self.minimum = if self.samples > 0.0 { self.minimum.min(current) } else { current };
        self.maximum = self.maximum.max(current);
        self.current = current;
        self.samples += 1.0;
        self.average += (current - self.average) / self.samples;
        self.average_square += (current * current - self.average_square) / self.samples;
        let variance = self.average_square - self.average * self.average;
        self.standard_deviation = variance.max(0.0).sqrt();
    }
}
