//! Decides whether a destination has the stock etcd that a rebuild needs. Pure.

use std::{collections::BTreeSet, path::Path};

use host::{BinaryDigest, BinaryReport};
use spec::ClusterSpec;

use crate::hosts::HostAnswer;

const WAIT: &str = "Check again in a few minutes. The agents store it automatically once they are upgraded. Until then, a rebuild needs `--copy FILE`";
const FIX: &str = "Fix that cause. Until then, a rebuild needs `--copy FILE`";

#[derive(Debug, Default)]
pub(super) struct StoredBinaries<'a> {
    /// The binaries of the spec.
    paths: BTreeSet<&'a Path>,
    /// The hosts' reports about them, each with its destination.
    reports: Vec<(&'a str, &'a BinaryReport)>,
}

impl<'a> StoredBinaries<'a> {
    pub(super) fn of(spec: &'a ClusterSpec, answers: &'a [HostAnswer]) -> Self {
        let kits = answers.iter().flat_map(|it| &it.facts).flat_map(|facts| &facts.kits);
        let all = kits.flat_map(|(to, kit)| kit.binaries.iter().map(move |it| (to.as_str(), it)));
        let paths = spec.stock_binaries();
        Self { reports: all.filter(|it| paths.contains(&*it.1.digest.path)).collect(), paths }
    }

    /// The reports whose binary no host of that architecture confirms in `to`.
    fn unconfirmed(&self, to: &str) -> impl Iterator<Item = &'a BinaryReport> {
        let there = move || self.reports.iter().filter(move |it| it.0 == to).map(|it| it.1);
        there().filter(move |BinaryReport { digest, .. }| {
            !there().any(|it| {
                it.is_stored
                    && it.digest.path == digest.path
                    && it.digest.architecture == digest.architecture
            })
        })
    }

    /// Why a binary cannot be stored in `to`, and the remedy.
    pub(super) fn failure(&self, to: &str) -> Option<(String, &'static str)> {
        self.unconfirmed(to).find_map(|it| {
            let (path, cause) = (it.digest.path.display(), it.failure.as_ref()?);
            Some((format!("{path} cannot be stored in {to}: {cause}"), FIX))
        })
    }

    /// Like [`Self::failure`], but also for a binary that is not stored yet.
    pub(super) fn fault(&self, to: &str) -> Option<(String, &'static str)> {
        let is_reported =
            |path: &Path| self.reports.iter().any(|it| it.0 == to && it.1.digest.path == path);
        let unreported = self.paths.iter().copied().find(|it| !is_reported(it));
        let path = unreported.or_else(|| Some(&self.unconfirmed(to).next()?.digest.path))?;
        let text = format!("no copy of {} is confirmed in {to}", path.display());
        self.failure(to).or(Some((text, WAIT)))
    }

    /// The digests of the hosts' own files.
    pub(super) fn digests(&self) -> BTreeSet<BinaryDigest> {
        let all = self.reports.iter().map(|it| &it.1.digest);
        all.filter(|it| !it.sha256.is_empty()).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_architecture_needs_a_confirmed_copy_of_the_current_binary() {
        let report = |path: &str, architecture: &str, is_stored| BinaryReport {
            digest: BinaryDigest {
                path: path.into(),
                architecture: architecture.to_owned(),
                sha256: "0a".to_owned(),
            },
            is_stored,
            failure: None,
        };
        let failed = BinaryReport { failure: Some("denied".into()), ..report("/new", "a", false) };
        for (binaries, remedy) in [
            (vec![], Some(WAIT)),
            (vec![report("/old", "a", true)], Some(WAIT)),
            (vec![report("/new", "a", true), report("/new", "b", false)], Some(WAIT)),
            (vec![failed.clone()], Some(FIX)),
            (vec![failed, report("/new", "a", true)], None),
        ] {
            let reports = binaries.iter().map(|it| ("to", it)).collect();
            let stored = StoredBinaries { paths: [Path::new("/new")].into(), reports };
            assert_eq!(stored.fault("to").map(|it| it.1), remedy, "{binaries:?}");
            assert_eq!(stored.fault("other").map(|it| it.1), Some(WAIT));
        }
    }
}
