//! The part of a recovery's evidence that concerns backups and deltas: how far they reach, and what they are expected to add.

use control::{
    recovery::{Phase, Recovery, evidence},
    salvage::SourceCoverage,
};
use lineage::{Class, Objection, Point, VoterReport};
use serde::Serialize;

use crate::{
    cluster::AgentContext,
    hosts::HostAnswer,
    recovery::{preview::Preview, sources::Sources},
};

/// The seed that a recovery would choose.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Seed<'a> {
    pub(crate) node: &'a str,
    /// The index at which its log ends.
    pub(crate) end: u64,
    /// Why its host cannot decrypt backups and deltas.
    pub(crate) key_error: Option<&'a str>,
}

impl<'a> Seed<'a> {
    pub(crate) fn find(
        node: Option<&'a str>,
        end: Option<u64>,
        answers: &'a [HostAnswer],
    ) -> Option<Self> {
        let (node, end) = node.zip(end)?;
        let answer = answers.iter().find(|it| it.reports().any(|report| report.name == node));
        let key_error = answer.and_then(|it| it.facts.as_ref().ok()?.backup_key_error.as_deref());
        Some(Self { node, end, key_error })
    }
}

/// Backups and deltas as evidence.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Outlook {
    /// The backup directories and object stores that were listed.
    pub(crate) sources: Vec<SourceCoverage>,
    /// The hosts, directories and stores that could not be listed, and why.
    pub(crate) unread_sources: Vec<String>,
    /// The revision that the seed's log and the sources are expected to lead to.
    pub(crate) expected_revision: Option<i64>,
    /// The revision that the seed is known to have reached. Its log may hold more.
    pub(crate) seed_revision: Option<i64>,
    /// The highest revision that a file or a lost member's high-water mark shows to have been committed.
    pub(crate) highest_revision: Option<i64>,
    /// The reasons for which an automatic recovery stops.
    pub(crate) objections: Vec<Objection>,
    /// The last attempt, if it stopped at an objection that only reading the files can confirm or clear.
    pub(crate) stopped_attempt: Option<u64>,
    /// A documented field of the JSON, which is always null.
    pub(crate) sources_unused: (),
    /// Data that the recovered cluster will lack, whatever its source.
    pub(crate) warnings: Vec<String>,
}

impl Outlook {
    /// Estimates from the listings and from the seed's high-water mark, which may be a second old.
    /// Only the recovery itself reads the files.
    pub(crate) async fn of_preview(
        cluster: &AgentContext,
        preview: &Preview,
        seed: Option<Seed<'_>>,
    ) -> Self {
        let sources = Sources::gather(cluster, preview.request.replaces).await;
        let state = cluster.control.state();
        let seed_revision = seed.and_then(|seed| marked_revision(preview, seed));
        let seed = seed.filter(|_| !sources.reaches.is_empty());
        let estimate =
            seed.and_then(|seed| Some(sources.estimate(marked_revision(preview, seed)?)));
        let mut expected_revision = estimate.as_ref().map(|it| it.revision);
        let mut objections = estimate.map_or_default(|it| it.objections);
        if let Some(seed @ Seed { node, key_error: Some(error), .. }) = seed
            && marked_revision(preview, seed) < expected_revision
        {
            expected_revision = marked_revision(preview, seed);
            let reason = format!("the host of {node} cannot decrypt them: {error}");
            objections.push(Objection::Unusable { reason });
        }
        // An earlier attempt with the same log has read the files, and knows more.
        let is_same_log = |recovery: &&Recovery| {
            let end = recovery.choice().map(|choice| choice.image_end.index.get());
            recovery.phase == Phase::Aborted
                && recovery.request.replaces == preview.request.replaces
                && seed.is_some_and(|seed| end >= Some(seed.end))
        };
        let earlier = state.recoveries.last().filter(is_same_log);
        let salvage = earlier.and_then(|it| it.salvage.as_ref());
        let mut stopped_attempt = None;
        for objection in salvage.into_iter().flat_map(|salvage| &salvage.objections) {
            match objection {
                Objection::Gap { .. } => {}
                // A backup that holds the change may have come back since.
                Objection::AccessControl { recovered, observed } => {
                    let revision = salvage.map_or(0, |salvage| salvage.log_revision);
                    let point = Point { revision, access: *recovered };
                    let current = sources.estimate_from(point, vec![*observed]).objections;
                    let is_access = |it: &Objection| matches!(it, Objection::AccessControl { .. });
                    objections.extend(current.into_iter().filter(is_access));
                }
                Objection::Conflict { .. } | Objection::Unusable { .. } => {
                    stopped_attempt = earlier.map(|it| it.id);
                }
            }
        }
        let in_files = sources.reaches.iter().filter_map(|source| source.highest).max();
        Self {
            seed_revision,
            highest_revision: in_files.max(lost_revision(preview)).max(seed_revision),
            stopped_attempt,
            sources: sources.reaches,
            unread_sources: sources.unread,
            expected_revision,
            objections,
            sources_unused: (),
            warnings: Vec::new(),
        }
    }

    /// The findings that a recovery has recorded.
    pub(crate) fn of(recovery: &Recovery) -> Self {
        let Some(salvage) = &recovery.salvage else { return Self::default() };
        Self {
            sources: salvage.sources.clone(),
            unread_sources: salvage.unread_sources.clone(),
            objections: salvage.objections.clone(),
            ..Self::default()
        }
    }

    /// One line for each source.
    pub(crate) fn source_lines(&self) -> Vec<String> {
        let unread = self.unread_sources.iter().map(|problem| format!("unavailable: {problem}"));
        self.sources.iter().map(ToString::to_string).chain(unread).collect()
    }

    /// The lines that follow the verdict.
    pub(crate) fn remarks(&self) -> impl Iterator<Item = String> {
        let highest = self.sources.iter().filter_map(|source| source.highest).max();
        let expected = self.expected_revision.map(|revision| {
            let first = revision + 1;
            let lost = match highest.max(self.highest_revision).filter(|last| *last > revision) {
                Some(last) if Some(last) == highest => format!("Recorded revisions {first} to {last} would be lost"),
                Some(last) => format!("Committed revisions {first} to {last} would be lost, unless the end of the surviving log holds them"),
                None => "No recorded write would be lost".to_owned(),
            };
            format!("With backups and deltas, the recovery is expected to reach at least revision {revision}. {lost}.")
        });
        let objections = self.objections.iter().map(|it| format!("Needs a decision: {it}"));
        let stopped = self.stopped_attempt.map(|id| {
            format!("Recovery {id} stopped at a problem in the backups, which only a new attempt can check again. See `etcd-manager report {id}`.")
        });
        expected.into_iter().chain(objections).chain(stopped)
    }
}

/// The highest high-water mark of a voter whose log is lost.
fn lost_revision(preview: &Preview) -> Option<i64> {
    let evidence = evidence(&preview.request, preview.attempt, preview.reports.clone());
    let marks = preview.reports.iter().filter_map(|(member, report)| {
        match (evidence.class(*member), report) {
            (Class::Lost(_), VoterReport::Attested(report)) => Some(report.mark?.revision.get()),
            _ => None,
        }
    });
    marks.max()
}

fn marked_revision(preview: &Preview, seed: Seed<'_>) -> Option<i64> {
    let mut voters = preview.request.voters.iter();
    let (member, _) = voters.find(|(_, location)| location.node == seed.node)?;
    let VoterReport::Attested(report) = preview.reports.get(member)? else { return None };
    Some(report.mark?.revision.get())
}
