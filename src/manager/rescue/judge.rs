//! Lists what a draft leaves unproven, and gives the verdict. It reads no file.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use backend::Bucket;

use crate::{
    cluster::Cluster,
    database::{Condition, Tree},
    draft::{Draft, unaccounted},
    effects::Effect,
    log::effects,
    ranges::END,
    report::{Access, DamageKind, Doubt, DoubtfulKey, Later, Report, Uncertainty, Verdict},
    rows::{KeyId, Origin, Proof, Rev, Row},
};

pub(crate) fn report(draft: &Draft<'_>, access: Access) -> Report {
    let (evidence, log, end) = (draft.evidence, &draft.evidence.log, draft.end);
    let lost_revisions: Vec<_> = draft.lost.without([(end.revision + 1, END)]).iter().collect();
    let mut uncertain = draft.uncertain.clone();
    if lost_revisions.is_empty() && !has_unbroken_versions(draft) {
        draft.trees.iter().for_each(|it| evidence.expose(it.file));
        uncertain.insert(Uncertainty::OldPages);
    }
    let live = draft.live(END);
    let doubts = doubts(draft, &live, lost_revisions.last().map_or(0, |it| it.1));
    let doubtful =
        sorted(doubts.into_iter().map(|(key, it)| (evidence.pool.name(key).to_vec(), it)));
    uncertain.extend(relies_on_mixed_file(draft).then_some(Uncertainty::OldPages));
    let is_proven = lost_revisions.is_empty() && doubtful.is_empty() && uncertain.is_empty();
    let committed = log.commit.max(draft.newest.index);
    Report {
        verdict: match (is_proven && access == Access::Intact, live.is_empty()) {
            (true, _) => Verdict::Complete,
            (false, false) => Verdict::Partial,
            (false, true) => Verdict::Failed,
        },
        damage: evidence.damage.clone(),
        revision: end.revision,
        highest_revision: end.revision.max(log.named_revision().unwrap_or(0)),
        keys: live.len() as u64,
        unchecked_values: live.iter().filter(|it| it.proof < Proof::Confirmed).count() as u64,
        leases: draft.tables[Bucket::Lease].len(),
        users: draft.tables[Bucket::AuthUsers].len(),
        v2_keys: false,
        auth_enabled: draft.tables.is_auth_enabled(),
        access,
        lost_revisions,
        doubtful,
        uncommitted_entries: log.between(committed, end.index).len() as u64,
        later_writes: if log.last().max(log.commit) > end.index {
            Later::Lost
        } else if log.witnesses.is_empty()
            || (draft.gap.is_none() && draft.replayed.last().map(|it| it.1) != Some(log.last()))
            || evidence.trees.iter().any(|it| it.index > log.last())
            || uncertain.contains(&Uncertainty::End)
        {
            Later::Possible
        } else {
            Later::NoSign
        },
        writes_after_gap: log.writes_after(draft.gap.unwrap_or(end).index),
        files_without_term: files_without_term(draft),
        uncertain,
        etcd_version: None,
        voters: Vec::new(),
    }
}

fn sorted(doubts: impl IntoIterator<Item = (Vec<u8>, BTreeSet<Doubt>)>) -> Vec<DoubtfulKey> {
    let mut all: Vec<_> =
        doubts.into_iter().map(|(key, reasons)| DoubtfulKey { key, reasons }).collect();
    let rank = |it: &DoubtfulKey| (!it.reasons.iter().any(|it| it.is_probable()), it.reason());
    all.sort_unstable_by(|a, b| (rank(a), &a.key).cmp(&(rank(b), &b.key)));
    all
}

fn files_without_term(draft: &Draft<'_>) -> Vec<String> {
    let trees = [draft.newest, draft.auth, draft.leases].into_iter().filter(|it| it.lacks_term);
    let files = BTreeSet::from_iter(trees.map(|it| &draft.evidence.files[&it.file].path));
    files.into_iter().map(|it| it.display().to_string()).collect()
}

/// Completes the report of the chosen draft.
pub(crate) fn add_cluster(report: &mut Report, cluster: &Cluster, draft: &Draft<'_>) {
    let evidence = draft.evidence;
    let mixed = evidence.files.values().filter(|it| it.condition.get() == Condition::Mixed);
    report.damage.extend(mixed.map(|it| DamageKind::Inconsistent.at(&it.path)));
    let live = draft.live(END);
    for (number, file) in &evidence.files {
        let damaged = live.iter().filter(|it| it.file == *number && it.proof == Proof::Damaged);
        let count = damaged.count() as u64;
        report.damage.extend((count > 0).then(|| DamageKind::Values { count }.at(&file.path)));
    }
    report.damage.extend(cluster.damage.iter().cloned());
    report.damage.sort_by(|a, b| a.path.cmp(&b.path));
    let voters: Vec<_> = cluster.members.iter().filter(|it| !it.is_learner).collect();
    let unread = voters.iter().filter(|it| !evidence.log.witnesses.contains(&it.id.get())).count();
    if report.later_writes == Later::NoSign && unread > voters.len() / 2 {
        report.later_writes = Later::OnOtherMembers;
    }
    if voters.len() > 1 {
        doubt_uncommitted(report, draft, &Vec::from_iter(voters.iter().map(|it| it.id.get())));
    }
    let name =
        |it: &state::Member| if it.name.is_empty() { it.id.to_string() } else { it.name.clone() };
    report.voters = voters.into_iter().map(|it| (name(it), it.peer_urls.clone())).collect();
    report.voters.sort();
    report.etcd_version.clone_from(&cluster.version);
    report.v2_keys = !cluster.v2.is_empty();
    report.uncertain.extend(cluster.lacks_v2_changes.then_some(Uncertainty::V2Keys));
    report.verdict = match report.verdict {
        Verdict::Complete if cluster.lacks_v2_changes => Verdict::Partial,
        Verdict::Failed if report.v2_keys => Verdict::Partial,
        verdict => verdict,
    };
}

/// Without a majority of the logs, the last entries may be those of a deposed leader.
fn doubt_uncommitted(report: &mut Report, draft: &Draft<'_>, voters: &[u64]) {
    let (log, pool) = (&draft.evidence.log, &draft.evidence.pool);
    let entries = log.between(log.committed(voters).max(draft.newest.index), draft.end.index);
    report.uncommitted_entries = entries.len() as u64;
    if effects(entries).all(|it| matches!(it.1, Effect::Cluster | Effect::Compact(_))) {
        return;
    }
    report.uncertain.insert(Uncertainty::Uncommitted);
    if report.verdict == Verdict::Complete {
        report.verdict = Verdict::Partial;
    }
    // An entry creates at most one revision.
    let first = draft.end.revision - report.uncommitted_entries.cast_signed() + 1;
    let rows = draft.rows.range(Rev::first(first)..).map(|it| it.1).filter(|it| !it.is_reachable);
    let mut doubts: BTreeMap<_, _> =
        report.doubtful.drain(..).map(|it| (it.key, it.reasons)).collect();
    for row in rows {
        doubts.entry(pool.name(row.content.key).to_vec()).or_default().insert(Doubt::Inferred);
    }
    report.doubtful = sorted(doubts);
}

fn doubts(draft: &Draft<'_>, live: &[&Row], last_lost: i64) -> BTreeMap<KeyId, BTreeSet<Doubt>> {
    let evidence = draft.evidence;
    let firm = evidence.rows.iter().filter(|it| it.is_put() || it.proof >= Proof::OneBlock);
    let newest: HashMap<KeyId, i64> = firm.map(|it| (it.content.key, it.rev.main)).collect();
    let holes: Vec<_> = draft
        .trees
        .iter()
        .filter(|it| !it.is_abandoned)
        .map(|it| (it, unaccounted(evidence, &[it])))
        .collect();
    // A finished compaction has already removed every row that an earlier revision replaced.
    let settled = draft.trees.iter().map(|it| it.finished()).min().unwrap_or(0);
    let mut doubts = draft.doubts.clone();
    for row in live {
        let (key, revision) = (row.content.key, row.rev.main);
        let is_disputed = newest.get(&key) > Some(&revision)
            || holes.iter().any(|(tree, holes)| !holes.contains(revision) && !tree.has(row.rev));
        let is_in_sound_tree = row.is_reachable && evidence.files[&row.file].is_sound();
        let reasons = [
            (row.proof == Proof::Damaged, Doubt::Damaged),
            (row.origin == Origin::Inferred, Doubt::Inferred),
            (row.origin == Origin::Loose || is_disputed, Doubt::MaybeDeleted),
            (row.proof == Proof::Spanning && !is_in_sound_tree, Doubt::MaybeTorn),
            (last_lost > settled.max(revision), Doubt::MaybeOutdated),
        ];
        for (_, doubt) in reasons.into_iter().filter(|it| it.0) {
            doubts.entry(key).or_default().insert(doubt);
        }
    }
    for key in lost_keys(draft) {
        doubts.entry(key).or_default().insert(Doubt::Lost);
    }
    doubts
}

/// The keys for which the log names a lost revision, and has no later write.
fn lost_keys(draft: &Draft<'_>) -> Vec<KeyId> {
    let mut named: BTreeMap<KeyId, i64> = BTreeMap::new();
    for (_, effect) in effects(draft.evidence.log.between(0, draft.end.index)) {
        if let Effect::Compare(it) = effect {
            let revision = it.expected_revision().filter(|it| *it <= draft.end.revision);
            named.extend(revision.filter(|it| draft.lost.contains(*it)).map(|rev| (it.key, rev)));
        } else if let Some(key) = effect.written_key() {
            named.remove(&key);
        }
    }
    for row in draft.rows.values() {
        let is_recent = |it: &i64| row.rev.main >= *it || row.origin == Origin::Inferred;
        if named.get(&row.content.key).is_some_and(is_recent) {
            named.remove(&row.content.key);
        }
    }
    named.into_keys().filter(|it| !draft.doubts.contains_key(it)).collect()
}

/// Whether each row after the compaction continues the previous row of its key.
fn has_unbroken_versions(draft: &Draft<'_>) -> bool {
    let is_checksummed = |it: &&&Tree| draft.evidence.condition(it) == Condition::Checksummed;
    let trusted = draft.trees.iter().filter(is_checksummed).filter_map(|it| it.revision);
    let trusted = trusted.max().unwrap_or(0).max(draft.compacted);
    let mut previous: HashMap<KeyId, &Row> = HashMap::new();
    draft.rows.values().all(|row| {
        match previous.insert(row.content.key, row).filter(|it| it.is_put()) {
            _ if row.rev.main <= trusted => true,
            Some(it) => {
                row.is_tombstone || (row.created, row.version) == (it.created, it.version + 1)
            }
            None => (row.created, row.version) == (row.rev.main, 1),
        }
    })
}

/// Among compacted revisions, an outdated page can fit into the tree. A file with such pages
/// therefore needs a second source for each of them.
fn relies_on_mixed_file(draft: &Draft<'_>) -> bool {
    let mut mixed =
        draft.trees.iter().filter(|it| draft.evidence.condition(it) == Condition::Mixed);
    mixed.any(|suspect| {
        let others: Vec<_> = draft
            .trees
            .iter()
            .copied()
            .filter(|it| {
                it.file != suspect.file || draft.evidence.condition(it) != Condition::Mixed
            })
            .collect();
        unaccounted(draft.evidence, &others).first_in(0, draft.compacted).is_some()
    })
}
