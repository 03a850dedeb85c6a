//! Merges the surviving entries of several members' logs. Their payloads stay on disk.

use std::{
    cell::RefCell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use bytes::Bytes;
use wal::tolerant::{Found, Segment};
use wire::{raftpb::Entry, walpb::Metadata};

use crate::{
    effects::{Comparison, Effect, Effects, Operand},
    error::RescueError,
    ranges::END,
    report::{Damage, DamageKind},
    rows::{Content, Pool},
    workspace::Workspace,
};

/// A higher number in a request stands for "any revision".
const NAMED_REVISION_MAX: i64 = 1 << 53;

/// Whether etcd permitted a request. Where databases disagree, the later variant wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permission {
    Unknown,
    /// The users and roles of another moment forbid it.
    Unlikely,
    /// The users and roles of another moment permit it.
    Likely,
    Refused,
    Granted,
}

impl Permission {
    pub(crate) fn is_certain(self) -> bool {
        self >= Self::Refused
    }

    pub(crate) const fn is_denied(self) -> bool {
        matches!(self, Self::Unlikely | Self::Refused)
    }
}

#[derive(Debug)]
pub(crate) struct Logged {
    pub(crate) index: u64,
    pub(crate) term: u64,
    pub(crate) effects: Box<[Effect]>,
    pub(crate) is_anonymous: bool,
    /// The auth revision at which it was proposed. Zero if it is anonymous.
    pub(crate) auth_revision: u64,
    /// Set once all sources are read.
    pub(crate) permission: Permission,
    pub(crate) bytes: u64,
    checksum: u32,
    segment: usize,
    offset: u64,
}

impl Logged {
    pub(crate) fn changes_access(&self) -> bool {
        matches!(*self.effects, [Effect::Account | Effect::Auth])
    }

    pub(crate) fn switches_auth(&self) -> bool {
        matches!(*self.effects, [Effect::Auth])
    }

    /// Whether it asks for a change that can create a revision.
    pub(crate) fn may_write(&self) -> bool {
        self.effects.iter().any(|it| {
            matches!(it, Effect::Put(..) | Effect::Delete(..) | Effect::Keeps(_))
                || it.revoked_lease().is_some()
        })
    }

    pub(crate) fn comparisons(&self) -> impl Iterator<Item = &Comparison> {
        self.effects
            .iter()
            .filter_map(|it| if let Effect::Compare(it) = it { Some(it) } else { None })
    }

    pub(crate) fn changes_v2_store(&self) -> bool {
        matches!(*self.effects, [Effect::Cluster | Effect::V2])
    }
}

/// The log of one member.
#[derive(Debug, Default)]
pub(crate) struct MemberLog {
    pub(crate) dir: PathBuf,
    pub(crate) identity: Option<Metadata>,
    /// The index of the last snapshot that it records.
    pub(crate) snapshot: u64,
    entries: Vec<Logged>,
    commit: u64,
    restored_at: Option<u64>,
    /// Whether damage follows the last entry.
    is_interrupted: bool,
}

impl MemberLog {
    /// The last term and index.
    pub(crate) fn end(&self) -> (u64, u64) {
        let (term, index) = self.entries.last().map_or((0, 0), |it| (it.term, it.index));
        (term, index.max(self.snapshot))
    }

    fn keep_until(&mut self, index: u64) {
        self.entries.truncate(self.entries.partition_point(|it| it.index <= index));
    }

    /// Lost records of a later term may have replaced the uncommitted entries.
    fn resume(&mut self, term: u64) {
        if term > self.end().0 {
            self.keep_until(self.commit);
        }
    }

    fn add(&mut self, found: Found, (segment, offset): (usize, u64), pool: &Pool) {
        let is_valid = |index: u64| index < END.unsigned_abs();
        match found {
            Found::Identity(identity) => self.identity = self.identity.or(Some(identity)),
            Found::State(state) if is_valid(state.commit) => {
                if self.is_interrupted {
                    self.resume(state.term);
                }
                self.commit = state.commit;
            }
            Found::Mark(mark) if is_valid(mark.index) => {
                self.resume(mark.term);
                self.snapshot = mark.index;
                // No leader is elected in term 1, so only a restore takes a snapshot then.
                self.restored_at = (mark.term == 1).then_some(mark.index).or(self.restored_at);
            }
            Found::Entry(entry) if entry.index > 0 && is_valid(entry.index) => {
                if std::mem::take(&mut self.is_interrupted) || entry.index > self.end().1 + 1 {
                    self.resume(entry.term);
                }
                self.keep_until(entry.index - 1);
                let Effects { list, is_anonymous, auth_revision, .. } = Effects::of(&entry, pool);
                let payload = entry.data.unwrap_or_default();
                self.entries.push(Logged {
                    index: entry.index,
                    term: entry.term,
                    effects: list.into(),
                    is_anonymous,
                    auth_revision,
                    permission: Permission::Unknown,
                    bytes: payload.len() as u64,
                    checksum: crc32c::crc32c(&payload),
                    segment,
                    offset,
                });
            }
            _ => {
                // The lost record may be the one that marks a restore.
                if let (..=1, index) = self.end() {
                    self.restored_at.get_or_insert(index);
                }
                self.is_interrupted = true;
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Log {
    /// Sorted by index, possibly with gaps.
    pub(crate) entries: Vec<Logged>,
    pub(crate) commit: u64,
    /// The index of the last snapshot that any member recorded.
    pub(crate) snapshot: u64,
    /// The index at which the cluster started from a snapshot.
    pub(crate) restored_at: Option<u64>,
    /// The members whose logs have an undamaged end.
    pub(crate) witnesses: BTreeSet<u64>,
    /// For each member, the last term and index of its log.
    ends: BTreeMap<u64, (u64, u64)>,
    /// The directory of the most recent log.
    pub(crate) dir: PathBuf,
    segments: RefCell<Vec<Segment>>,
}

impl Log {
    pub(crate) fn read_member(
        &mut self,
        dir: &Path,
        pool: &Pool,
        workspace: &Workspace<'_>,
        damage: &mut Vec<Damage>,
    ) -> Result<MemberLog, RescueError> {
        let segments = wal::tolerant::segments(&*workspace.disk, dir).map_err(|error| {
            RescueError::Source { path: dir.to_owned(), source: io::Error::other(error) }
        })?;
        let mut log = MemberLog { dir: dir.to_owned(), ..MemberLog::default() };
        let (total, mut done) = (segments.iter().map(Segment::bytes).sum(), 0);
        damage.extend((total == 0).then(|| DamageKind::LogMissing.at(dir)));
        for mut segment in segments {
            let (number, mut first) = (self.segments.get_mut().len(), None);
            segment.scan(&mut |offset, found| {
                (workspace.progress)("reading the log", done + offset, total);
                let end = log.end().1;
                let skips = matches!(&found, Found::Entry(it) if end > 0 && it.index > end + 1);
                if skips || matches!(found, Found::Damage) {
                    first.get_or_insert(DamageKind::LogRecords { offset });
                }
                log.add(found, (number, offset), pool);
            });
            if segment.bytes() == 0 && total > 0 {
                (first, log.is_interrupted) = (Some(DamageKind::LogRecords { offset: 0 }), true);
            }
            damage.extend(first.map(|it| it.at(&segment.path)));
            done += segment.bytes();
            self.segments.get_mut().push(segment);
        }
        self.witnesses.extend(log.identity.filter(|_| !log.is_interrupted).map(|it| it.node_id));
        Ok(log)
    }

    /// Takes the log that raft would elect, and fills its gaps from the others.
    pub(crate) fn merge(&mut self, mut logs: Vec<MemberLog>) -> Result<(), RescueError> {
        logs.sort_by_key(|it| Reverse(it.end()));
        self.dir = logs.first().map_or_default(|it| it.dir.clone());
        self.ends =
            logs.iter().rev().filter_map(|it| Some((it.identity?.node_id, it.end()))).collect();
        let mut merged: BTreeMap<u64, (Logged, usize)> = BTreeMap::new();
        for position in 0..logs.len() {
            for entry in std::mem::take(&mut logs[position].entries).into_iter().rev() {
                let is_committed = entry.index <= logs[position].commit;
                match merged.range(entry.index..).next().map(|it| it.1) {
                    Some((known, owner)) if known.index == entry.index => {
                        // Each member writes the entries of term 1 itself.
                        let must_agree =
                            entry.term > 1 && (known.term == entry.term || is_committed);
                        if must_agree && known.checksum != entry.checksum {
                            let [one, other] = [*owner, position].map(|it| logs[it].dir.clone());
                            let why = format!("their logs differ at entry {}", entry.index);
                            return Err(RescueError::Unrelated { one, other, why });
                        }
                    }
                    next if position == 0
                        || is_committed
                        || next.is_some_and(|it| it.0.term == entry.term) =>
                    {
                        merged.insert(entry.index, (entry, position));
                    }
                    _ => {}
                }
            }
        }
        self.commit = logs.iter().map(|it| it.commit.max(it.snapshot)).max().unwrap_or(0);
        self.snapshot = logs.iter().map(|it| it.snapshot).max().unwrap_or(0);
        self.restored_at = logs.iter().find_map(|it| it.restored_at);
        self.entries = merged.into_values().map(|it| it.0).collect();
        Ok(())
    }

    /// Whether the log reaches back to the cluster's first, empty state.
    pub(crate) fn begins_empty(&self) -> bool {
        let run = self.run_after(0);
        self.restored_at.is_none()
            && run.last().is_some_and(|it| it.term > 1 && it.index == self.last())
    }

    pub(crate) fn has_writes(&self) -> bool {
        effects(&self.entries)
            .any(|it| matches!(it.1, Effect::Put(..) | Effect::Delete(..) | Effect::Keeps(_)))
    }

    /// The number of write requests after `index` that etcd is not known to have refused.
    pub(crate) fn writes_after(&self, index: u64) -> u64 {
        let later = self.between(index, u64::MAX).iter();
        later.filter(|it| it.may_write() && it.permission != Permission::Refused).count() as u64
    }

    /// The highest revision that a comparison or a compaction names.
    pub(crate) fn named_revision(&self) -> Option<i64> {
        let named = effects(&self.entries).filter_map(|it| match *it.1 {
            Effect::Compact(it)
            | Effect::Compare(Comparison {
                operand: Operand::Modified(it) | Operand::Created(it),
                ..
            }) => Some(it),
            _ => None,
        });
        named.filter(|it| (1..NAMED_REVISION_MAX).contains(it)).max()
    }

    /// Whether the entry at `index` can have this term, judged by its neighbours if it is lost.
    pub(crate) fn allows_term(&self, index: u64, term: u64) -> bool {
        let (before, after) =
            (self.between(0, index), self.between(index.saturating_sub(1), u64::MAX));
        before.last().is_none_or(|it| it.term <= term)
            && after.first().is_none_or(|it| it.term >= term)
    }

    /// The last entry that no later leader can have replaced.
    pub(crate) fn committed(&self, voters: &[u64]) -> u64 {
        let term = self.entries.last().map_or(0, |it| it.term);
        let ends = voters.iter().filter_map(|it| self.ends.get(it)).filter(|it| it.0 == term);
        let mut indexes: Vec<_> = ends.map(|it| it.1).collect();
        indexes.sort_unstable_by_key(|it| Reverse(*it));
        self.commit.max(indexes.get(voters.len() / 2).copied().unwrap_or(0))
    }

    pub(crate) fn last(&self) -> u64 {
        self.entries.last().map_or(0, |it| it.index)
    }

    /// The surviving entries after `after`, up to and including `last`.
    pub(crate) fn between(&self, after: u64, last: u64) -> &[Logged] {
        let position = |index| self.entries.partition_point(|it| it.index <= index);
        &self.entries[position(after)..position(last.max(after))]
    }

    pub(crate) fn is_whole(&self, after: u64, last: u64) -> bool {
        self.between(after, last).len() as u64 == last.saturating_sub(after)
    }

    /// The entries that follow `index` without a gap.
    pub(crate) fn run_after(&self, index: u64) -> &[Logged] {
        let rest = self.between(index, u64::MAX);
        &rest[..rest.partition_point(|it| self.is_whole(index, it.index))]
    }

    /// The entries that lead up to `index` without a gap.
    pub(crate) fn run_until(&self, index: u64) -> &[Logged] {
        let start = self.between(0, index);
        &start[start.partition_point(|it| !self.is_whole(it.index - 1, index))..]
    }

    pub(crate) fn read(&self, logged: &Logged) -> io::Result<Entry> {
        let entry = self.segments.borrow_mut()[logged.segment].entry_at(logged.offset)?;
        if crc32c::crc32c(entry.data.as_deref().unwrap_or_default()) != logged.checksum {
            return Err(io::Error::other("a log gave different data when it was read again"));
        }
        Ok(entry)
    }

    /// The value of one of an entry's puts.
    pub(crate) fn value(&self, logged: &Logged, put: Content, pool: &Pool) -> io::Result<Bytes> {
        let values = Effects::of(&self.read(logged)?, pool).values;
        Ok(values.into_iter().find(|it| it.0 == put).expect("the entry has this put").1)
    }
}

/// Every effect of `entries`, in order, except those of refused requests.
pub(crate) fn effects(entries: &[Logged]) -> impl DoubleEndedIterator<Item = (&Logged, &Effect)> {
    let entries = entries.iter().filter(|it| it.permission != Permission::Refused);
    entries.flat_map(|entry| entry.effects.iter().map(move |effect| (entry, effect)))
}
