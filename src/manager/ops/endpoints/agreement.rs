//! Decides from the members' replies whether they form one cluster, with one history. Pure.

use std::collections::BTreeSet;

use base::{
    MemberId,
    versions::{Capability, Release},
};
use client::{Member, MemberStatus};

/// The replies of one member at one URL.
#[derive(Debug, Clone)]
pub(super) struct Replies {
    pub(super) first: MemberStatus,
    /// In the order in which they were requested.
    pub(super) later: Vec<MemberStatus>,
    /// Absent unless the member has a quorum, because its list may be stale otherwise.
    pub(super) members: Option<Vec<Member>>,
    /// The start of its process. Read only if another URL has the same member ID.
    pub(super) started_s: Option<f64>,
}

impl Replies {
    /// Whether the two cannot be members of one Raft group.
    pub(super) fn is_split_from(&self, other: &Self) -> bool {
        let (own, theirs) = (self.latest(), other.latest());
        let lists = self.members.as_ref().zip(other.members.as_ref());
        let ids = |all: &[Member]| BTreeSet::from_iter(all.iter().map(|it| it.id));
        // Copies of one snapshot have the same IDs, but are separate processes.
        let is_copy = own.member == theirs.member
            && (lists.is_some_and(|(a, b)| a.iter().any(|it| !b.contains(it)))
                || self.started_s.zip(other.started_s).is_some_and(|(a, b)| (a - b).abs() > 0.0)
                || self.diverges_from(other));
        is_copy
            || own.cluster != theirs.cluster
            || own.term == theirs.term && own.leader.zip(theirs.leader).is_some_and(|(a, b)| a != b)
            || lists.is_some_and(|(a, b)| ids(a) != ids(b))
    }

    /// Whether one has a lower revision than the other, although it has applied as much of the log.
    pub(super) fn diverges_from(&self, other: &Self) -> bool {
        self.lacks_writes_of(other) || other.lacks_writes_of(self)
    }

    /// The fields of a reply are read at different moments. Of two consecutive replies, though, the
    /// later revision includes the earlier applied index, and the later commit index includes the
    /// earlier revision.
    fn lacks_writes_of(&self, other: &Self) -> bool {
        self.pairs().any(|(a, b)| {
            other.pairs().any(|(c, d)| {
                a.applied.min(b.applied) >= c.commit.max(d.commit)
                    && a.revision.max(b.revision) < c.revision.min(d.revision)
            })
        })
    }

    fn pairs(&self) -> impl Iterator<Item = (&MemberStatus, &MemberStatus)> {
        let release = Release::parse(&self.first.version);
        let has_applied = release.is_some_and(|it| it.can(Capability::DetailedStatus));
        // A member that has just started reports indexes of 0.
        let is_usable =
            move |it: &MemberStatus| has_applied && it.commit >= it.applied && it.applied.get() > 0;
        let all = std::iter::once(&self.first).chain(&self.later).zip(&self.later);
        all.filter(move |(a, b)| is_usable(a) && is_usable(b))
    }

    fn latest(&self) -> &MemberStatus {
        self.later.last().unwrap_or(&self.first)
    }
}

/// The members whose data must not be used.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Suspects {
    pub(crate) members: BTreeSet<MemberId>,
    /// Whether a majority of the voters contradicts each of them.
    pub(crate) are_outvoted: bool,
}

impl Suspects {
    /// `conflicts` has each pair of diverged members in both orders.
    pub(super) fn of(conflicts: &BTreeSet<(MemberId, MemberId)>, voters: &[MemberId]) -> Self {
        let all = BTreeSet::from_iter(conflicts.iter().map(|it| it.0));
        let against =
            |id: MemberId| voters.iter().filter(move |it| conflicts.contains(&(id, **it)));
        let mut minority = all.clone();
        minority.retain(|id| against(*id).count() > voters.len() / 2);
        let are_outvoted = voters.iter().filter(|it| !minority.contains(it)).count()
            > voters.len() / 2
            && conflicts.iter().all(|(a, b)| minority.contains(a) || minority.contains(b));
        Self { members: if are_outvoted { minority } else { all }, are_outvoted }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each reply is a log index and a revision.
    fn replies(member: u64, positions: [(u64, i64); 2]) -> Replies {
        let [first, second] = positions.map(|(index, revision)| MemberStatus {
            member: member.into(),
            cluster: 1.into(),
            leader: Some(1.into()),
            term: 2.into(),
            commit: index.into(),
            applied: index.into(),
            revision: revision.into(),
            version: "3.5.37".to_owned(),
            db_bytes: 0,
            db_in_use_bytes: 0,
            quota_bytes: None,
            is_learner: false,
            errors: Vec::new(),
            storage_version: None,
            downgrade_to: None,
        });
        Replies { first, later: vec![second], members: None, started_s: Some(1.0) }
    }

    #[test]
    fn lag_and_torn_replies_are_no_divergence() {
        let differs = |other| replies(1, [(9, 9); 2]).diverges_from(&replies(2, other));
        assert!(differs([(9, 8); 2]) && differs([(20, 5), (22, 7)]) && differs([(8, 10); 2]));
        assert!(!differs([(5, 5); 2]) && !differs([(9, 8), (9, 9)]) && !differs([(0, 12); 2]));
    }

    #[test]
    fn two_urls_of_one_member_are_no_split() {
        let own = replies(1, [(9, 9); 2]);
        assert!(!own.is_split_from(&replies(1, [(9, 9), (10, 10)])));
        assert!(own.is_split_from(&Replies { started_s: Some(2.0), ..own.clone() }));
        let mut rival = replies(2, [(9, 9); 2]);
        rival.later[0].leader = Some(2.into());
        assert!(own.is_split_from(&rival));
        rival.later[0].term = 3.into();
        assert!(!own.is_split_from(&rival), "an election");
    }

    #[test]
    fn only_a_majority_of_all_voters_outvotes_a_member() {
        let suspects = |pairs: &[(u64, u64)]| {
            let both =
                pairs.iter().flat_map(|&(a, b)| [(a.into(), b.into()), (b.into(), a.into())]);
            let found = Suspects::of(&both.collect(), &[1, 2, 3].map(MemberId::new));
            (Vec::from_iter(found.members.iter().map(|it| it.get())), found.are_outvoted)
        };
        assert_eq!(suspects(&[(1, 3), (2, 3)]), (vec![3], true));
        assert_eq!(suspects(&[(1, 3)]), (vec![1, 3], false));
        assert_eq!(suspects(&[(1, 2), (1, 3), (2, 3)]), (vec![1, 2, 3], false));
    }
}
