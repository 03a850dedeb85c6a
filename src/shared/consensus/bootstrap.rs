//! The first log entries of a new cluster, which are identical on all members and in Go etcd.

use base::MemberId;
use bytes::Bytes;
use prost::Message as _;
use wire::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, HardState};

/// Builds entries 1..=n of term 1, each adding one member, and a hard state that marks them
/// committed. Write both to the log before starting raft.
///
/// The entries follow the order of `members`, and each carries its member's bytes as context. etcd
/// orders members by ID and uses their JSON.
#[must_use]
pub fn bootstrap_entries(members: &[(MemberId, Bytes)]) -> (Vec<Entry>, HardState) {
    let entries: Vec<Entry> =
        (1..).zip(members).map(|(index, member)| entry(index, member)).collect();
    let commit = entries.last().map_or(0, |entry| entry.index);
    (entries, HardState { term: 1, vote: 0, commit })
}

fn entry(index: u64, (id, context): &(MemberId, Bytes)) -> Entry {
    let change = ConfChange {
        id: 0,
        r#type: ConfChangeType::ConfChangeAddNode.into(),
        node_id: id.get(),
        context: Some(context.clone()),
    };
    Entry {
        r#type: EntryType::EntryConfChange.into(),
        term: 1,
        index,
        data: Some(change.encode_to_vec().into()),
    }
}
