//! `--force-new-cluster`: turns this member's data into a single-member cluster, as etcd does. The
//! log is truncated at the commit index, and entries that remove all other members are appended as
//! committed. See docs/internals/etcd-behaviour.md, "A forced new cluster".
//!
//! The operator must ensure that the old cluster cannot return (R1). The flag is rejected earlier
//! for a managed directory.

use std::collections::BTreeSet;

use base::{Index, MemberId};
use prost::Message;
use state::Member;
use wal::{Replay, Wal};
use wire::raftpb::{ConfChange, ConfChangeType, Entry, EntryType, SnapshotMetadata};

use super::StartupError;

/// The state that is kept from the old cluster.
#[derive(Debug)]
pub(super) struct Kept<'a> {
    pub(super) member: MemberId,
    /// The snapshot that the log starts after.
    pub(super) snapshot: Option<&'a SnapshotMetadata>,
    /// The store's applied index. It is committed even if the log does not record that yet.
    pub(super) applied: Index,
}

/// Truncates the log and appends the changes that leave only this member. Repeating it after a
/// crash gives the same result.
///
/// # Errors
/// If the log cannot be written or has an unreadable configuration change.
pub(super) fn force(
    wal: &mut Wal,
    replay: &mut Replay,
    kept: &Kept<'_>,
) -> Result<(), StartupError> {
    let begins = kept.snapshot.map_or(0, |snapshot| snapshot.index);
    let commit = replay.hard_state.commit.max(kept.applied.get()).max(begins);
    let whole = replay.entries.len();
    replay.entries.retain(|entry| entry.index <= commit);
    let ids = ids(kept.snapshot, &replay.entries)?;
    let changes = changes(&ids, kept.member);
    let added: Vec<Entry> = (commit + 1..)
        .zip(&changes)
        .map(|(index, change)| Entry {
            r#type: EntryType::EntryConfChange.into(),
            term: replay.hard_state.term,
            index,
            data: Some(change.encode_to_vec().into()),
        })
        .collect();
    wal.append(&added, None, true).map_err(StartupError::log("force a new cluster in"))?;
    tracing::warn!(
        member = %kept.member,
        commit,
        dropped = whole - replay.entries.len(),
        removed = ids.iter().filter(|id| **id != kept.member.get()).count(),
        "forcing a new cluster with only this member"
    );
    replay.hard_state.commit = added.last().map_or(commit, |entry| entry.index);
    replay.entries.extend(added);
    Ok(())
}

/// Returns the members according to the snapshot and the log.
fn ids(
    snapshot: Option<&SnapshotMetadata>,
    entries: &[Entry],
) -> Result<BTreeSet<u64>, StartupError> {
    let members = snapshot.map(|it| it.conf_state.voters.iter().chain(&it.conf_state.learners));
    let mut ids: BTreeSet<u64> = members.into_iter().flatten().copied().collect();
    for entry in entries.iter().filter(|entry| entry.r#type == EntryType::EntryConfChange as i32) {
        let change = ConfChange::decode(entry.data.clone().unwrap_or_default());
        let change = change.map_err(|error| {
            let text = format!("the configuration change in entry {}: {error}", entry.index);
            StartupError::Inconsistent(text)
        })?;
        match ConfChangeType::try_from(change.r#type) {
            Ok(ConfChangeType::ConfChangeAddNode | ConfChangeType::ConfChangeAddLearnerNode) => {
                ids.insert(change.node_id);
            }
            Ok(ConfChangeType::ConfChangeRemoveNode) => {
                ids.remove(&change.node_id);
            }
            Ok(ConfChangeType::ConfChangeUpdateNode) => {}
            Err(_) => {
                let text = format!("entry {} holds an unknown configuration change", entry.index);
                return Err(StartupError::Inconsistent(text));
            }
        }
    }
    Ok(ids)
}

/// Builds the changes. If this member is missing, as after `etcdctl backup`, it is added first,
/// because raft cannot run without a voter. It gets etcd's default peer URL only at the end, because
/// an old member may have that URL.
fn changes(ids: &BTreeSet<u64>, member: MemberId) -> Vec<ConfChange> {
    let own = |kind: ConfChangeType, url: &str| {
        let peer_urls = vec![url.to_owned()];
        let context = Member { id: member, peer_urls, ..Member::default() }.to_json();
        (!ids.contains(&member.get())).then(|| ConfChange {
            r#type: kind.into(),
            node_id: member.get(),
            context: Some(context.into()),
            ..ConfChange::default()
        })
    };
    let others = ids.iter().filter(|id| **id != member.get()).map(|id| ConfChange {
        r#type: ConfChangeType::ConfChangeRemoveNode.into(),
        node_id: *id,
        ..ConfChange::default()
    });
    let add = own(ConfChangeType::ConfChangeAddNode, "http://forced.invalid:2380");
    let update = own(ConfChangeType::ConfChangeUpdateNode, "http://localhost:2380");
    add.into_iter().chain(others).chain(update).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(index: u64, kind: ConfChangeType, id: u64) -> Entry {
        let change = ConfChange { r#type: kind.into(), node_id: id, ..ConfChange::default() };
        let data = Some(change.encode_to_vec().into());
        Entry { r#type: EntryType::EntryConfChange.into(), term: 2, index, data }
    }

    #[test]
    fn members_are_those_of_the_snapshot_and_of_the_changes_behind_it() {
        use ConfChangeType::{
            ConfChangeAddLearnerNode as Learn, ConfChangeAddNode as Add,
            ConfChangeRemoveNode as Remove, ConfChangeUpdateNode as Update,
        };
        let mut snapshot = SnapshotMetadata::default();
        snapshot.conf_state.voters = vec![7, 3];
        snapshot.conf_state.learners = vec![9];
        let entries =
            [change(5, Add, 4), change(6, Learn, 5), change(7, Remove, 3), change(8, Update, 8)];
        let ids = ids(Some(&snapshot), &entries).unwrap();
        assert_eq!(ids.iter().copied().collect::<Vec<_>>(), [4, 5, 7, 9]);
        let kinds = |member| -> Vec<(i32, u64)> {
            let changes = changes(&ids, MemberId::new(member));
            changes.iter().map(|change| (change.r#type, change.node_id)).collect()
        };
        let (add, remove) = (Add as i32, Remove as i32);
        assert_eq!(kinds(5), [(remove, 4), (remove, 7), (remove, 9)]);
        let added =
            [(add, 3), (remove, 4), (remove, 5), (remove, 7), (remove, 9), (Update as i32, 3)];
        assert_eq!(kinds(3), added, "itself first");
        let unknown = Entry {
            data: Some(ConfChange { r#type: 77, ..ConfChange::default() }.encode_to_vec().into()),
            ..change(9, Add, 1)
        };
        assert!(super::ids(None, &[unknown]).unwrap_err().to_string().contains("entry 9"));
    }
}
