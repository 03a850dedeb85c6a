//! One poll of the voters' hashes, and the decision whether `doctor` must repeat it.

use crate::{
    hashes::{Answers, HashVerdict},
    source::{Source, source},
};

/// The result of one poll.
#[derive(Debug, Clone)]
pub struct Comparison {
    /// All voters, including those that were not asked.
    pub voters: usize,
    pub revision: i64,
    pub answers: Answers,
    /// Inconclusive despite different answers if a running compaction may explain them.
    pub verdict: HashVerdict,
    /// Whether all voters that answered were at the same revision.
    pub is_level: bool,
}

/// A final result of repeated comparisons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Agreement {
    /// Every voter has the same hash.
    All(Vec<String>),
    /// These voters have the same hash, and the others could not be asked.
    Reachable(Vec<String>),
    /// Two comparisons have found the same difference: these outvoted members, or a dispute.
    Differs(Option<Vec<String>>),
}

impl Comparison {
    #[must_use]
    pub fn new(voters: usize, revision: i64, answers: Answers) -> Self {
        let verdict = HashVerdict::of(voters, &answers);
        Self { voters, revision, answers, verdict, is_level: true }
    }

    /// Each answer as `NODE: ANSWER`.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.answers.iter().map(|(node, answer)| format!("{node}: {answer}")).collect()
    }

    /// The verdict on `node` as the source of a backup. A difference that a compaction may explain
    /// blames no member, but it confirms none without a majority either.
    #[must_use]
    pub fn source(&self, node: &str) -> Source {
        let is_spoiled = self.verdict == HashVerdict::Inconclusive;
        match source(self.voters, &self.answers, node) {
            Source::Disputed | Source::Outvoted if is_spoiled => Source::Unconfirmed,
            other => other,
        }
    }

    /// `None` if another comparison is needed: a compaction can spoil one, and a difference must
    /// show in two. `reachable` counts the voters that could be asked.
    #[must_use]
    pub fn agreement(&self, earlier: &[Self], reachable: usize) -> Option<Agreement> {
        let outvoted = |it: &Self| {
            let names = it.verdict.majority().map(|it| it.outvoted.clone());
            it.verdict.has_disagreement().then_some(names)
        };
        if let Some(now) = outvoted(self) {
            let is_repeated = earlier.iter().rev().find_map(outvoted).as_ref() == Some(&now);
            return is_repeated.then_some(Agreement::Differs(now));
        }
        let agreeing = self.verdict.majority()?.agreeing.clone();
        if agreeing.len() >= self.voters {
            return Some(Agreement::All(agreeing));
        }
        (agreeing.len() >= reachable).then_some(Agreement::Reachable(agreeing))
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::hashes::{Digest, HashResponse};

    /// A hash of 0 stands for no answer.
    pub(crate) fn answers(hashes: &[u32]) -> Answers {
        let answer = |hash| match hash {
            0 => HashResponse::Unavailable(String::new()),
            hash => HashResponse::Hash(Digest { compacted: 0, hash }),
        };
        hashes.iter().enumerate().map(|(at, it)| (format!("n{at}"), answer(*it))).collect()
    }

    fn of_three(hashes: [u32; 3]) -> Comparison {
        Comparison::new(3, 9, answers(&hashes))
    }

    #[test]
    fn only_all_voters_pass_and_only_a_repeated_difference_fails() {
        let after = |earlier: &[[u32; 3]], hashes, reachable| {
            let earlier = Vec::from_iter(earlier.iter().copied().map(of_three));
            of_three(hashes).agreement(&earlier, reachable)
        };
        assert!(matches!(after(&[[1, 1, 2]], [1, 1, 1], 3), Some(Agreement::All(_))));
        assert!(matches!(after(&[], [1, 1, 0], 2), Some(Agreement::Reachable(_))));
        assert_eq!(after(&[], [1, 1, 0], 3), None);
        assert_eq!(after(&[], [1, 0, 0], 1), None);
        assert_eq!(after(&[], [1, 1, 2], 3), None);
        assert_eq!(after(&[[1, 2, 1]], [1, 1, 2], 3), None);
        let outvoted = Agreement::Differs(Some(vec!["n2".to_owned()]));
        assert_eq!(after(&[[1, 1, 2], [1, 0, 0]], [3, 3, 4], 3), Some(outvoted));
        assert_eq!(after(&[[1, 2, 0]], [1, 2, 0], 2), Some(Agreement::Differs(None)));
    }

    #[test]
    fn a_comparison_that_a_compaction_may_have_spoiled_confirms_only_a_majority() {
        let spoiled = |voters, hashes: &[u32]| {
            let comparison = Comparison::new(voters, 9, answers(hashes));
            Comparison { verdict: HashVerdict::Inconclusive, ..comparison }.source("n0")
        };
        assert_eq!(spoiled(5, &[1, 1, 2]), Source::Unconfirmed);
        assert_eq!(spoiled(3, &[2, 1, 1]), Source::Unconfirmed);
        assert!(matches!(spoiled(3, &[1, 2, 1]), Source::Confirmed(_)));
    }
}
