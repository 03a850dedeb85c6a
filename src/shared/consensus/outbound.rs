//! Drops redundant outgoing messages and translates the rest to etcd's format.

use raft::eraftpb::{Message, MessageType};
use wire::raftpb;

use crate::translate::wire_message;

/// Filters a member's outgoing messages. Raft tolerates the loss of any message, so this can affect
/// only its speed.
#[derive(Debug, Default)]
pub(crate) struct Outbound {
    /// The recipient, term and index of the last acknowledgement since the last heartbeat.
    acknowledged: Option<(u64, u64, u64)>,
}

impl Outbound {
    /// Translates a batch of messages, preserving their order. Only the last append
    /// response to each member is sent. An empty append, which only carries the commit index, is
    /// dropped if another append follows.
    pub(crate) fn translate(&mut self, mut messages: Vec<Message>) -> Vec<raftpb::Message> {
        if messages.len() > 1 {
            drop_superseded(&mut messages);
        }
        messages.into_iter().filter(|message| self.is_news(message)).map(wire_message).collect()
    }

    /// Raft acknowledges each new commit index with the log index that it acknowledged already,
    /// which wakes the leader for nothing. If the first acknowledgement was lost, the leader repeats
    /// its append after the next heartbeat, and that one is answered.
    fn is_news(&mut self, message: &Message) -> bool {
        match message.msg_type {
            MessageType::MsgAppendResponse if !message.reject => {
                let acknowledged = (message.to, message.term, message.index);
                self.acknowledged.replace(acknowledged) != Some(acknowledged)
            }
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse => {
                self.acknowledged = None;
                true
            }
            _ => true,
        }
    }
}

fn drop_superseded(messages: &mut Vec<Message>) {
    let (mut answered, mut appended): (Vec<u64>, Vec<u64>) = (Vec::new(), Vec::new());
    let mut superseded = vec![false; messages.len()];
    for (message, superseded) in messages.iter().zip(&mut superseded).rev() {
        let later = match message.msg_type {
            MessageType::MsgAppendResponse => &mut answered,
            MessageType::MsgAppend => &mut appended,
            _ => continue,
        };
        if later.contains(&message.to) {
            *superseded = match message.msg_type {
                MessageType::MsgAppend => message.entries.is_empty(),
                _ => true,
            };
        } else {
            later.push(message.to);
        }
    }
    let mut superseded = superseded.into_iter();
    messages.retain(|_| !superseded.next().unwrap_or(false));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(kind: MessageType, to: u64, index: u64, entries: usize) -> Message {
        let entries = vec![raft::eraftpb::Entry::default(); entries].into();
        Message { msg_type: kind, to, index, entries, ..Message::default() }
    }

    #[test]
    fn an_acknowledgement_is_repeated_only_after_a_heartbeat_or_a_rejection() {
        let acknowledge = |index| message(MessageType::MsgAppendResponse, 2, index, 0);
        let mut outbound = Outbound::default();
        for (step, (message, is_sent)) in [
            (acknowledge(5), true),
            (acknowledge(5), false),
            (acknowledge(6), true),
            (message(MessageType::MsgHeartbeatResponse, 2, 0, 0), true),
            (acknowledge(6), true),
            (Message { reject: true, ..acknowledge(6) }, true),
            (acknowledge(6), true),
            (Message { term: 1, ..acknowledge(6) }, true),
            (Message { term: 1, to: 3, ..acknowledge(6) }, true),
        ]
        .into_iter()
        .enumerate()
        {
            assert_eq!(outbound.translate(vec![message]).len(), usize::from(is_sent), "{step}");
        }
    }

    #[test]
    fn superseded_acknowledgements_and_empty_appends_are_dropped() {
        use MessageType::{MsgAppend, MsgAppendResponse, MsgHeartbeat};
        let sent = Outbound::default().translate(vec![
            message(MsgAppendResponse, 2, 1, 0),
            message(MsgAppend, 2, 2, 0),
            message(MsgAppend, 3, 3, 0),
            message(MsgHeartbeat, 2, 4, 0),
            message(MsgAppend, 2, 5, 1),
            message(MsgAppend, 2, 6, 1),
            message(MsgAppendResponse, 2, 7, 0),
            message(MsgAppendResponse, 3, 8, 0),
        ]);
        let indexes: Vec<u64> = sent.iter().map(|message| message.index).collect();
        assert_eq!(indexes, [3, 4, 5, 6, 7, 8]);
    }
}
