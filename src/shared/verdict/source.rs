//! Decides whether other members confirm the data that one member sent for a backup. A test restore
//! only shows that a backup matches its source, which may itself be corrupt.

use crate::hashes::{Answers, HashResponse, HashVerdict};

/// What the voters' hashes say about the source of a snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// These other members have its hash. The only voter of a cluster confirms itself.
    Confirmed(Vec<String>),
    /// No other member is known to have its hash, and none contradicts another.
    Unconfirmed,
    /// Some voters contradict each other, and no hash has a majority.
    Disputed,
    /// A majority agrees without it, so its snapshot must be discarded.
    Outvoted,
}

impl Source {
    /// The members to record in the manifest.
    #[must_use]
    pub fn confirmed_by(&self) -> Vec<String> {
        match self {
            Self::Confirmed(others) => others.clone(),
            Self::Unconfirmed | Self::Disputed | Self::Outvoted => Vec::new(),
        }
    }
}

/// The verdict on `node`. `voters` counts all voters, including those that did not answer (R8). One
/// witness is enough, unless any member contradicts another; then it takes a majority.
#[must_use]
pub fn source(voters: usize, answers: &Answers, node: &str) -> Source {
    if voters == 1 {
        return Source::Confirmed(vec![node.to_owned()]);
    }
    match HashVerdict::of(voters, answers) {
        HashVerdict::Majority(it) if !it.agreeing.iter().any(|it| it == node) => Source::Outvoted,
        HashVerdict::Disputed => Source::Disputed,
        HashVerdict::Majority(_) | HashVerdict::Inconclusive => {
            let own = answers.get(node).filter(|it| matches!(it, HashResponse::Hash(_)));
            let same = answers.iter().filter(|(it, answer)| *it != node && Some(*answer) == own);
            let same = Vec::from_iter(same.map(|(other, _)| other.clone()));
            if same.is_empty() { Source::Unconfirmed } else { Source::Confirmed(same) }
        }
    }
}

/// Proof that the source of a stored backup is not in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Confirmed(());

/// Why a stored backup can never be verified, whatever a test restore shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Doubt {
    #[error("no second member confirmed its data")]
    NoWitness,
    #[error("its data differs from the majority's")]
    Divergent,
}

/// The verdict on a manifest's `confirmed_by`. Builds that did not compare recorded none; their
/// backups are trusted unless the source `is_divergent` now.
pub fn confirmed(confirmed_by: Option<&[String]>, is_divergent: bool) -> Result<Confirmed, Doubt> {
    match confirmed_by {
        Some([]) => Err(Doubt::NoWitness),
        None if is_divergent => Err(Doubt::Divergent),
        Some(_) | None => Ok(Confirmed(())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::comparison::tests::answers;

    #[test]
    fn a_source_needs_a_witness_and_a_majority_against_any_dissent() {
        let by = |names: &[&str]| Source::Confirmed(names.iter().map(|it| (*it).into()).collect());
        for (voters, hashes, expected) in [
            (1, &[][..], by(&["n0"])),
            (3, &[1, 2, 1], by(&["n2"])),
            (5, &[1, 1], by(&["n1"])),
            (5, &[1, 1, 2, 1], by(&["n1", "n3"])),
            (3, &[2, 1, 1], Source::Outvoted),
            (3, &[0, 1, 1], Source::Outvoted),
            (3, &[1, 2, 0], Source::Disputed),
            (4, &[1, 1, 2], Source::Disputed),
            (5, &[1, 1, 2], Source::Disputed),
            (5, &[1, 0], Source::Unconfirmed),
            (5, &[0, 0], Source::Unconfirmed),
            (0, &[], Source::Unconfirmed),
        ] {
            let found = source(voters, &answers(hashes), "n0");
            assert_eq!(found, expected, "{hashes:?} of {voters}");
            let is_confirmed = confirmed(Some(&found.confirmed_by()), false).is_ok();
            assert_eq!(is_confirmed, matches!(expected, Source::Confirmed(_)));
        }
    }

    #[test]
    fn a_later_divergence_counts_only_against_a_backup_that_was_never_compared() {
        assert!(confirmed(None, false).is_ok() && confirmed(Some(&["n1".into()]), true).is_ok());
        assert_eq!(confirmed(None, true), Err(Doubt::Divergent));
    }
}
