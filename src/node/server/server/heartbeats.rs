//! Detects late heartbeats, which mean that the leader's disk or CPU is overloaded and followers
//! may start an election. The raft owner thread passes every outgoing message through here.

use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};

use base::{Clock, metrics::Counter};
use wire::raftpb::{self, MessageType};

use super::metrics::Metrics;

/// The last heartbeat to each member.
#[derive(Debug)]
pub(super) struct Heartbeats {
    clock: Arc<dyn Clock>,
    late: Arc<Counter>,
    interval: Duration,
    /// The term and send time, by member.
    last: BTreeMap<u64, (u64, Instant)>,
}

impl Heartbeats {
    pub(super) fn new(clock: &Arc<dyn Clock>, metrics: &Metrics, interval: Duration) -> Self {
        let late = Arc::clone(&metrics.late_heartbeats);
        Self { clock: Arc::clone(clock), late, interval, last: BTreeMap::new() }
    }

    /// Checks a batch of outgoing messages.
    pub(super) fn inspect(&mut self, messages: &[raftpb::Message]) {
        let heartbeat = i32::from(MessageType::MsgHeartbeat);
        for message in messages.iter().filter(|message| message.r#type == heartbeat) {
            self.left(message, self.clock.now());
        }
    }

    fn left(&mut self, message: &raftpb::Message, now: Instant) {
        let last = self.last.insert(message.to, (message.term, now));
        // Intervals are only comparable within one term.
        let Some((_, last)) = last.filter(|(term, _)| *term == message.term) else { return };
        let took = now.saturating_duration_since(last);
        let limit = 2 * self.interval;
        if took > limit {
            self.late.add(1);
            tracing::warn!(
                to = format!("{:x}", message.to),
                heartbeat_interval = ?self.interval,
                exceeded = ?took.saturating_sub(limit),
                "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from slow disk"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use base::SystemClock;

    use super::*;

    #[test]
    fn a_heartbeat_is_late_after_two_intervals_within_a_term() {
        let late = Arc::new(Counter::default());
        let mut heartbeats = Heartbeats {
            clock: Arc::new(SystemClock),
            late: Arc::clone(&late),
            interval: Duration::from_millis(100),
            last: BTreeMap::new(),
        };
        let begin = SystemClock.now();
        let mut left = |to, term, after_ms| {
            let message = raftpb::Message { to, term, ..Default::default() };
            heartbeats.left(&message, begin + Duration::from_millis(after_ms));
            late.get()
        };
        assert_eq!(left(2, 5, 0), 0);
        assert_eq!(left(3, 5, 100), 0);
        assert_eq!(left(2, 5, 200), 0);
        assert_eq!(left(2, 5, 401), 1);
        assert_eq!(left(3, 6, 500), 1, "the last one was of another leadership");
    }
}
