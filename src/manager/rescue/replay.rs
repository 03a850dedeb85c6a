//! Replays the log with the real state machine, from before the first lost revision. The replay must
//! reproduce every surviving row. Where it does not, or the log has a gap, another one starts later.

mod start;

use backend::Bucket;
use datadir::ReplayedAuth;
use state::StateError;

use crate::{
    access::as_root,
    anchors::Position,
    buckets::{AUTH, Table},
    database::Condition,
    draft::Draft,
    effects::Effect,
    error::RescueError,
    leases,
    log::{Logged, effects},
    ranges::END,
    report::{Doubt, Uncertainty},
    rows::{Origin, Proof, Rev, Row},
    workspace::Simulation,
};

/// Each replay loads all keys, so their number is limited.
const REPLAYS_MAX: usize = 16;

/// Fills lost revisions, and sets the draft's end and its small buckets.
pub(crate) fn all(draft: &mut Draft<'_>) -> Result<(), RescueError> {
    let evidence = draft.evidence;
    let mut from = 0;
    for remaining in (0..REPLAYS_MAX).rev() {
        let Some(start) = next_start(draft, from, remaining <= 1) else { break };
        let mut replay = Replay::new(draft, start)?;
        let agrees = replay.run(draft)?;
        let Position { index, revision } = replay.at;
        if agrees && index >= draft.end.index && revision >= draft.end.revision {
            return replay.finish(draft);
        }
        from = index + 1;
    }
    // No log leads to the end, so the newest tree has to show it.
    let tree = draft.newest;
    let is_confirmed = evidence.is_sound(tree)
        || draft.trees.iter().any(|it| {
            it.file != tree.file && (it.index, it.revision) == (tree.index, tree.revision)
        });
    let is_unlinked = evidence.is_unlinked(tree);
    draft.uncertain.extend(is_unlinked.then_some(Uncertainty::Unlinked));
    if tree.revision != Some(draft.end.revision) || !is_confirmed || is_unlinked {
        draft.uncertain.insert(Uncertainty::End);
        draft.end.index = draft.end.index.max(evidence.log.last());
    }
    set_small_buckets(draft)
}

/// Derives the users, roles and leases at the draft's end, without replaying any write.
pub(crate) fn set_small_buckets(draft: &mut Draft<'_>) -> Result<(), RescueError> {
    Replay::new(draft, draft.end)?.finish(draft)
}

/// The latest known position before the next revision that needs the log, at or after entry `from`.
fn next_start(draft: &Draft<'_>, from: u64, skips_holes: bool) -> Option<Position> {
    let (evidence, tree) = (draft.evidence, draft.newest);
    let own = tree.revision.map(|revision| Position { index: tree.index, revision });
    let own =
        own.filter(|it| tree.matches_log && it.index >= from && it.revision >= draft.compacted);
    if own.is_some() && evidence.condition(tree) == Condition::Checksummed {
        return own;
    }
    let anchors = &evidence.anchors.0;
    let anchors =
        &anchors[anchors.partition_point(|it| it.index < from || it.revision < draft.compacted)..];
    let own = own.filter(|_| evidence.is_sound(tree) || evidence.log.last() > tree.index);
    let Some(first) = anchors.first().filter(|it| own.is_none_or(|own| it.index <= own.index))
    else {
        return own;
    };
    let mut later = draft.rows.range(Rev::first(first.revision + 1)..).map(|it| it.1);
    let damaged = later.find(|it| it.proof == Proof::Damaged).map(|it| it.rev.main);
    // The tree's last revision is replayed too, in case the tree has only a part of it.
    let last = tree.revision.filter(|it| *it > first.revision);
    let needed = [draft.lost.first_in(first.revision + 1, END), damaged, last];
    let needed = needed.into_iter().flatten().min().filter(|_| !skips_holes).unwrap_or(END);
    anchors[..anchors.partition_point(|it| it.revision < needed)].last().copied()
}

struct Replay {
    simulation: Simulation,
    auth: ReplayedAuth,
    start: Position,
    at: Position,
    /// Where the replay last reproduced a surviving put.
    confirmed: Position,
    /// The rows after `confirmed`.
    pending: Vec<Row>,
    /// Permissions before this entry are unknown, because changes to them cannot be undone.
    permissions_since: u64,
    /// Whether the state at the start is known completely.
    is_exact: bool,
    /// Whether the simulation knows the users and roles from `permissions_since` on.
    has_users: bool,
    /// The last entry that was left out because `permissions` found it forbidden.
    skipped: u64,
    /// The last entry that ran, although it may have been refused.
    unchecked: u64,
}

impl Replay {
    fn new(draft: &Draft<'_>, start: Position) -> Result<Self, RescueError> {
        let (simulation, auth) = start::open(draft, start)?;
        let (log, stored) = (&draft.evidence.log, draft.auth);
        let change = log.between(start.index, stored.index).iter().rfind(|it| it.changes_access());
        let may_hide_change = !log.is_whole(start.index, stored.index)
            && !stored.buckets.tables[Bucket::AuthUsers].is_empty();
        let permissions_since =
            if may_hide_change { stored.index } else { change.map_or(0, |it| it.index) };
        let has_users = stored.has_whole(&AUTH) && log.is_whole(stored.index, start.index);
        let is_exact = draft.lost.first_in(0, start.revision).is_none()
            && stored.has_whole(&AUTH)
            && draft.leases.has_whole(&leases::BUCKETS);
        let (at, confirmed, pending) = (start, start, Vec::new());
        Ok(Self {
            simulation,
            auth,
            start,
            at,
            confirmed,
            pending,
            permissions_since,
            is_exact,
            has_users,
            skipped: 0,
            unchecked: 0,
        })
    }

    /// Runs to the next gap in the log. Returns false if a surviving row disagrees first.
    fn run(&mut self, draft: &mut Draft<'_>) -> Result<bool, RescueError> {
        let (evidence, tree) = (draft.evidence, draft.newest);
        let entries = evidence.log.run_after(self.start.index);
        let (total, mut done) = (entries.iter().map(|it| it.bytes).sum(), 0);
        let mut agrees = true;
        for logged in entries {
            done += logged.bytes;
            (evidence.workspace.progress)("replaying the log", done, total);
            let Some(rows) = self.apply(draft, logged)? else { break };
            let next =
                Position { index: logged.index, revision: self.simulation.machine.kv.revision() };
            agrees = self.compare(draft, next, &rows)?;
            if !agrees {
                break;
            }
            self.at = next;
            if self.is_sure()
                && next.index == tree.index
                && tree.revision.is_some_and(|it| it != next.revision)
            {
                evidence.expose(tree.file);
            }
        }
        if agrees {
            if !self.is_sure() {
                self.doubt_unconfirmed(draft);
            }
            self.confirm(draft, self.at);
        } else if self.is_sure() {
            draft.uncertain.insert(Uncertainty::Replay);
        }
        draft.lost = draft.lost.without([(self.start.revision + 1, self.confirmed.revision)]);
        draft.replayed.push((self.start.index, self.confirmed.index));
        Ok(agrees)
    }

    /// Whether the entries since the last confirmation ran as they did in the cluster.
    fn is_sure(&self) -> bool {
        self.is_exact && self.confirmed.index >= self.permissions_since.max(self.skipped)
    }

    /// Returns the new rows, or `None` if this build cannot apply the entry.
    fn apply(&mut self, draft: &Draft<'_>, logged: &Logged) -> Result<Option<Table>, RescueError> {
        if logged.changes_v2_store()
            || (logged.changes_access() && logged.index <= draft.auth.index)
        {
            return Ok(Some(Table::new()));
        }
        if logged.index <= self.permissions_since || !self.has_users {
            if logged.permission.is_denied() {
                self.skipped = logged.index;
                return Ok(Some(Table::new()));
            }
            if !logged.permission.is_certain() {
                self.unchecked = logged.index;
            }
        }
        let entry = draft.evidence.log.read(logged)?;
        let entry = if logged.index <= self.permissions_since { as_root(entry) } else { entry };
        match self.auth.apply(&mut self.simulation.machine, &entry) {
            Ok(()) => {
                let from = Rev::first(self.at.revision + 1).encode(false);
                self.simulation.rows(Bucket::Key, &from).map(Some)
            }
            Err(StateError::Backend(error)) => Err(error.into()),
            Err(_) => Ok(None),
        }
    }

    /// Compares the rows of one entry with those that survive. The log wins where only bytes differ.
    fn compare(
        &mut self,
        draft: &mut Draft<'_>,
        next: Position,
        rows: &Table,
    ) -> Result<bool, RescueError> {
        let (evidence, pool) = (draft.evidence, &draft.evidence.pool);
        if rows.is_empty() {
            if self.pending.is_empty() && self.skipped <= self.confirmed.index {
                self.confirmed = if self.is_exact { next } else { self.confirmed };
            }
            return Ok(self.is_sure() || evidence.anchors.allow(next));
        }
        let count = i64::try_from(rows.len()).unwrap_or(END);
        let mut surplus = draft
            .rows
            .range(Rev { main: next.revision, sub: count }..Rev::first(next.revision + 1));
        let mut reproduces_put = false;
        if surplus.next().is_some() {
            return Ok(false);
        }
        for (name, bytes) in rows {
            let Some(new) = pool.parse(name, bytes) else { return Ok(false) };
            let shape = |it: &Row| (it.is_put().then_some(it.content.key), it.content.bytes);
            let row = match draft.rows.get(&new.rev) {
                Some(old) if old.content == new.content && old.is_put() == new.is_put() => {
                    reproduces_put |= new.is_put();
                    Some(Row { proof: Proof::Confirmed, origin: Origin::Vouched, ..*old })
                }
                Some(old) if old.proof >= Proof::OneBlock && !(old.is_put() && self.is_sure()) => {
                    None
                }
                Some(old) if old.proof == Proof::Confirmed || shape(old) != shape(&new) => None,
                old => {
                    old.iter().filter(|it| it.is_reachable).for_each(|it| evidence.expose(it.file));
                    let origin = if self.is_sure() { Origin::Vouched } else { Origin::Inferred };
                    pool.spill(name, bytes)?.map(|it| Row { origin, ..it })
                }
            };
            let Some(row) = row else { return Ok(false) };
            self.pending.push(row);
        }
        let is_known = self.pending.len() == rows.len()
            && self
                .pending
                .iter()
                .all(|it| draft.rows.get(&it.rev).is_some_and(|old| old.equals(it)));
        if reproduces_put || is_known {
            self.confirm(draft, next);
        }
        Ok(true)
    }

    fn confirm(&mut self, draft: &mut Draft<'_>, position: Position) {
        let is_guessed = self.pending.iter().any(|it| !draft.rows.contains_key(&it.rev));
        if is_guessed && self.unchecked > self.confirmed.index {
            draft.uncertain.insert(Uncertainty::Refused);
        }
        for row in self.pending.drain(..) {
            if row.origin == Origin::Inferred && row.is_tombstone {
                draft.doubt(row.content.key, Doubt::Inferred);
            }
            draft.rows.insert(row.rev, row);
        }
        self.confirmed = position;
    }

    fn doubt_unconfirmed(&self, draft: &mut Draft<'_>) {
        let entries = draft.evidence.log.between(self.confirmed.index, self.at.index);
        let requested = effects(entries).filter_map(|it| match it.1 {
            Effect::Put(put, _) => Some(put.key),
            Effect::Delete(key, end, _) if end.is_empty() => Some(*key),
            _ => None,
        });
        for key in requested.chain(self.pending.iter().map(|it| it.content.key)) {
            draft.doubt(key, Doubt::Inferred);
        }
    }

    fn finish(mut self, draft: &mut Draft<'_>) -> Result<(), RescueError> {
        // Without a replay, only the tree says that its index and its revision belong together.
        let is_assumed = self.start.index == draft.newest.index
            && !draft.evidence.anchors.0.contains(&self.start);
        if is_assumed && draft.evidence.condition(draft.newest) == Condition::Mixed {
            draft.uncertain.insert(Uncertainty::End);
        }
        self.simulation.machine.finish_batch()?;
        self.simulation.backend.write(self.auth.correction(&self.simulation.machine))?;
        for bucket in AUTH.into_iter().chain(leases::BUCKETS) {
            draft.tables[bucket] = self.simulation.rows(bucket, b"")?;
        }
        draft.end = self.at;
        Ok(())
    }
}
