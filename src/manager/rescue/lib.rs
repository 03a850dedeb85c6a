//! Builds a snapshot from what is left of damaged databases and logs. See docs/internals/rescue.md.
//!
//! A row of etcd's `key` bucket never changes, so every copy of it is a fact, wherever it is found.
//! The work lies in proving that no row is missing, obsolete or torn. `evidence` gathers the facts,
//! `draft` selects rows, `replay` and `infer` fill holes from the log, and `judge` states what
//! remains unproven. Values stay in their files until the snapshot is written.
//!
//! No agent imports this crate, so a rescue never runs automatically (R7). All calls block.

mod access;
mod anchors;
mod buckets;
mod cluster;
mod database;
mod draft;
mod effects;
mod error;
mod evidence;
mod guesses;
mod history;
mod infer;
mod judge;
mod leases;
mod log;
mod pages;
mod permissions;
mod placement;
mod ranges;
mod replay;
mod report;
mod rows;
mod sources;
#[cfg(test)]
mod tests;
mod workspace;
mod write;

use std::path::{Path, PathBuf};

pub use bolt::tolerant::RESCUE_ADVICE;

use self::{database::Tree, draft::Draft, evidence::Evidence};
pub use self::{
    error::RescueError,
    report::{Access, Damage, DamageKind, Doubt, DoubtfulKey, Later, Report, Uncertainty, Verdict},
    workspace::Workspace,
};

/// What to do with the writes that survive behind a gap in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AfterGap {
    /// Keep the last consistent state.
    Ignore,
    Merge,
}

/// Examines the sources, and writes a snapshot to `to` unless the verdict is `Failed`.
pub fn rescue(
    sources: &[PathBuf],
    to: Option<&Path>,
    after_gap: AfterGap,
    workspace: &Workspace<'_>,
) -> Result<Report, RescueError> {
    let mut evidence = Evidence::gather(sources, workspace)?;
    permissions::check(&mut evidence)?;
    let (empty, unknown) = (Tree::of_new_cluster(), Tree::unknown());
    let mut trees: Vec<&Tree> = evidence.trees.iter().collect();
    if trees.is_empty() {
        trees.push(&unknown);
    }
    let suspects = evidence.suspects();
    let mut best = attempt(&evidence, &trees)?;
    if evidence.suspects() != suspects {
        // The log has exposed a file that looked sound, so its tree proves less than was assumed.
        best = attempt(&evidence, &trees)?;
    }
    // An intact older state is better than a damaged newer one, if the log leads on from it.
    let bases = trees.iter().copied().filter(|it| trees.len() > 1 && evidence.is_sound(it));
    for base in bases.chain(evidence.log.begins_empty().then_some(&empty)) {
        if best.1.verdict == Verdict::Complete {
            break;
        }
        let other = attempt(&evidence, &[base])?;
        if other.1.verdict == Verdict::Complete {
            best = other;
        }
    }
    let (mut draft, mut report) = best;
    if after_gap == AfterGap::Merge && report.writes_after_gap > 0 {
        report = merge(&mut draft)?;
    }
    let cluster = cluster::read(&draft)?;
    judge::add_cluster(&mut report, &cluster, &draft);
    if let Some(to) = to.filter(|_| report.verdict != Verdict::Failed) {
        write::snapshot(&draft, &cluster, to)?;
    }
    Ok(report)
}

/// Builds the latest state from `trees`, of which the first is the newest.
fn attempt<'a>(
    evidence: &'a Evidence<'a>,
    trees: &[&'a Tree],
) -> Result<(Draft<'a>, Report), RescueError> {
    let mut draft = Draft::new(evidence, trees);
    infer::before_replay(&mut draft)?;
    replay::all(&mut draft)?;
    infer::after_replay(&mut draft)?;
    let report = assess(&mut draft)?;
    Ok((draft, report))
}

/// Continues a finished draft to the end of the log, by guessing.
fn merge(draft: &mut Draft<'_>) -> Result<Report, RescueError> {
    let gap = *draft.gap.insert(draft.end);
    draft.end.index = draft.evidence.log.last();
    draft.uncertain.insert(Uncertainty::Merged);
    replay::set_small_buckets(draft)?;
    infer::after_gap(draft, gap.revision)?;
    assess(draft)
}

fn assess(draft: &mut Draft<'_>) -> Result<Report, RescueError> {
    leases::check(draft);
    let access = access::check(draft)?;
    Ok(judge::report(draft, access))
}
