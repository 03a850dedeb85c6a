//! Compares the copies of each row: refuses files from different histories, and picks the best copy.

use std::{
    cell::Cell,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use wire::walpb::Metadata;

use crate::{
    anchors::Puts,
    database::{Condition, Tree},
    error::RescueError,
    log::Log,
    rows::{Proof, Row},
};

/// More differing rows than this are not explained by damage.
const CONFLICTS_MAX: u64 = 8;

/// A database file.
#[derive(Debug)]
pub(crate) struct File {
    pub(crate) path: PathBuf,
    /// Its copy in bbolt's format, if it needs one.
    pub(crate) plain: PathBuf,
    /// From the log beside it.
    pub(crate) identity: Option<Metadata>,
    pub(crate) members: BTreeSet<Vec<u8>>,
    /// The highest revision that it shows. Zero if nothing was readable.
    pub(crate) revision: i64,
    /// Comparisons can reveal that a file is worse than it looked.
    pub(crate) condition: Cell<Condition>,
}

impl File {
    pub(crate) fn is_sound(&self) -> bool {
        self.condition.get() <= Condition::Sound
    }

    pub(crate) fn expose(&self) {
        if self.condition.get() != Condition::Checksummed {
            self.condition.set(Condition::Mixed);
        }
    }
}

/// Files by their numbers in the pool.
pub(crate) type Files = BTreeMap<usize, File>;

/// The most trustworthy copy that each file has of one row.
fn per_file(copies: &[Row]) -> impl Iterator<Item = &Row> + Clone {
    let files = copies.chunk_by(|a, b| a.file == b.file);
    files.filter_map(|it| it.iter().max_by_key(|it| (it.is_reachable, it.proof)))
}

/// A restored cluster can have its predecessor's ID, so the rows decide. `rows` is sorted by
/// revision and file.
pub(crate) fn require_one(rows: &[Row], files: &Files) -> Result<(), RescueError> {
    // For each pair of files: how many rows differ, and where, unless they agree again afterwards.
    let mut pairs: BTreeMap<(usize, usize), (u64, Option<i64>)> = BTreeMap::new();
    for copies in rows.chunk_by(|a, b| a.rev == b.rev).map(per_file) {
        for (a, b) in copies.clone().flat_map(|a| copies.clone().map(move |b| (a, b))) {
            let shape = |it: &Row| (it.is_put().then_some(it.content.key), it.bytes, it.version);
            let is_firm = |it: &Row| {
                it.proof >= Proof::OneBlock
                    || (it.proof == Proof::Spanning
                        && it.is_reachable
                        && files[&it.file].is_sound())
            };
            let may_be_torn = shape(a) == shape(b) && !(is_firm(a) && is_firm(b));
            if a.file < b.file && (a.equals(b) || !may_be_torn) {
                let (count, since) = pairs.entry((a.file, b.file)).or_default();
                *count += u64::from(!a.equals(b));
                if *count <= CONFLICTS_MAX || since.is_none() {
                    *since = since.or(Some(a.rev.main)).filter(|_| !a.equals(b));
                }
            }
        }
    }
    for ((a, one), (b, other)) in files.iter().flat_map(|a| files.iter().map(move |b| (a, b))) {
        let are_strangers = a < b
            && one.identity.and(other.identity).is_none()
            && !(one.members.is_empty() || other.members.is_empty())
            && one.members.is_disjoint(&other.members);
        let why = match pairs.get(&(*a, *b)) {
            Some((_, Some(revision))) => format!("their keys differ at revision {revision}"),
            None if are_strangers => "they have no member and no revision in common".to_owned(),
            _ => continue,
        };
        return Err(RescueError::Unrelated {
            one: one.path.clone(),
            other: other.path.clone(),
            why,
        });
    }
    Ok(())
}

/// Refuses a lone file that would displace the other sources, although it shares no write with any
/// of them. A file that may precede the log is accepted, and the result is then partial.
pub(crate) fn require_link(
    rows: &[Row],
    files: &Files,
    trees: &[Tree],
    log: &Log,
    puts: &Puts<'_>,
) -> Result<(), RescueError> {
    let Some((number, file)) = files.iter().max_by_key(|it| it.1.revision) else { return Ok(()) };
    let is_lone = |it: &&Tree| it.file == *number && !it.matches_log && file.is_sound();
    let Some(tree) = trees.iter().find(is_lone).filter(|_| file.revision > 1) else {
        return Ok(());
    };
    let is_linked = rows.chunk_by(|a, b| a.rev == b.rev).any(|copies| {
        per_file(copies).filter(|it| it.file == *number).any(|own| {
            (own.content.bytes > 0 && !puts.matching(own).is_empty())
                || copies.iter().any(|it| it.file != own.file && it.equals(own))
        })
    });
    let cannot_precede =
        log.begins_empty() || (log.restored_at.is_none() && tree.index > log.last());
    let other = files.iter().find(|it| it.0 != number && it.1.revision > 1).map(|it| &it.1.path);
    let other = other.or_else(|| (cannot_precede && log.has_writes()).then_some(&log.dir));
    other.filter(|_| !is_linked).map_or(Ok(()), |other| {
        let why = "they have no write in common".to_owned();
        Err(RescueError::Unrelated { one: file.path.clone(), other: other.clone(), why })
    })
}

/// Chooses among the copies of one row, and exposes the files whose trees have a wrong one.
pub(crate) fn best(copies: &[Row], files: &Files, puts: &Puts<'_>) -> Row {
    let witnesses: Vec<_> = per_file(copies).collect();
    let member = |it: &Row| files[&it.file].identity.map(|it| it.node_id);
    // Two copies of one damaged file would confirm each other's damage.
    let are_independent = |a: &Row, b: &Row| {
        a.file != b.file
            && (a.offset != b.offset || member(a).zip(member(b)).is_some_and(|(a, b)| a != b))
    };
    let proof = |it: &Row| {
        let is_confirmed = it.proof > Proof::Damaged
            && witnesses.iter().any(|other| other.equals(it) && are_independent(it, other));
        if is_confirmed { Proof::Confirmed } else { it.proof }
    };
    let rank = |it: &&Row| {
        let (proof, is_logged) = (proof(it), !puts.matching(it).is_empty());
        let condition = it.is_reachable.then(|| files[&it.file].condition.get());
        let condition = Reverse(condition.unwrap_or(Condition::Mixed));
        (proof == Proof::Confirmed, is_logged, proof, condition, it.support, it.is_reachable)
    };
    let chosen = copies.iter().max_by_key(rank).expect("a row has a copy");
    let mut best = Row { proof: proof(chosen), ..*chosen };
    for other in copies.iter().filter(|it| !it.equals(chosen)) {
        if other.is_reachable {
            files[&other.file].expose();
        }
        if other.proof >= best.proof && (other.is_reachable || other.proof == Proof::OneBlock) {
            best.proof = Proof::Damaged;
        }
    }
    best
}
