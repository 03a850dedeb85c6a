//! The history checker. With a single writer, a register's history is linearizable if no read and
//! no revision goes backwards.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

use super::{Account, Call, Declared, History, Key, Outcome, What};
use crate::harness::safety::broken;

impl History {
    /// Checks the history against the declared loss of each recovery, in order.
    ///
    /// # Errors
    /// The safety violation.
    pub(crate) fn check(&self, declared: &[Declared]) -> Result<Outcome> {
        self.outcome(declared).map_err(|error| broken(&error.to_string()))
    }

    fn outcome(&self, declared: &[Declared]) -> Result<Outcome> {
        let openings = openings(&self.calls);
        let recoveries = openings.len().saturating_sub(1);
        ensure!(
            recoveries <= declared.len(),
            "found {recoveries} new cluster IDs, but the declared recoveries are {declared:?}"
        );
        let lineage = |call: &Call| openings.iter().position(|(id, _)| *id == call.cluster);
        for call in &self.calls {
            let next = lineage(call).and_then(|at| openings.get(at + 1));
            ensure!(
                next.is_none_or(|(_, opened)| call.started < *opened),
                "the old generation answered a call that started after the new one opened: {call:?}, {openings:?}"
            );
        }
        never_back(&self.calls, |call| Some(call.revision), |call| Some(call.revision))?;
        // A lossy recovery may roll the register back, so a new history starts there.
        let mut parts: Vec<Vec<Call>> = vec![Vec::new()];
        for (at, (id, _)) in openings.iter().enumerate() {
            if at > 0 && declared[at - 1] != Declared::Nothing {
                parts.push(Vec::new());
            }
            let own = self.calls.iter().filter(|call| call.cluster == *id);
            parts.last_mut().expect("at least one exists").extend(own);
        }
        for part in &parts {
            never_back(part, register, register)?;
        }
        for call in &self.calls {
            if let What::Got { number, started, .. } = call.what {
                ensure!(number <= started, "{number} was read before it was written: {call:?}");
            }
        }
        let mut lost = 0;
        for (at, (id, _)) in openings.iter().enumerate() {
            let own = self.calls.iter().filter(|call| call.cluster == *id);
            lost += self.lost(own, declared.get(at).filter(|_| at < recoveries).copied())?;
        }
        let written = self.calls.iter().filter(|call| !matches!(call.what, What::Got { .. }));
        Ok(Outcome { written: written.count(), lost, recoveries })
    }

    /// Counts the lost writes of one cluster generation. Only a suffix of them may be lost.
    fn lost<'a>(
        &self,
        calls: impl Iterator<Item = &'a Call>,
        declared: Option<Declared>,
    ) -> Result<usize> {
        let added = calls.filter_map(|call| match call.what {
            What::Added(key) => Some((call.revision, key)),
            _ => None,
        });
        let added: BTreeMap<i64, Key> = added.collect();
        let mut lost = 0;
        for (at, found) in self.found.iter().enumerate() {
            let is_there = |(revision, key): &(&i64, &Key)| found.get(key) == Some(revision);
            let gone = added.iter().filter(|one| !is_there(one)).count();
            let kept_to = added.iter().rfind(is_there).map_or(0, |(revision, _)| *revision);
            let first_gone = added.iter().find(|one| !is_there(one));
            ensure!(
                first_gone.is_none_or(|(revision, _)| *revision > kept_to),
                "member {at} lacks {first_gone:?} but has later writes, up to {kept_to}"
            );
            let allowed = match declared {
                None | Some(Declared::Nothing) => 0,
                Some(Declared::AtMost(entries)) => usize::try_from(entries)?,
                Some(Declared::Unknown) => usize::MAX,
                Some(Declared::Itemized(account)) => account.allowance(&added, found)?,
            };
            ensure!(
                gone <= allowed,
                "member {at} lacks {gone} acknowledged writes from {first_gone:?} on; declared: {declared:?}"
            );
            lost = lost.max(gone);
        }
        Ok(lost)
    }
}

impl Account {
    /// Checks the reported revisions, and returns how many of these writes may be missing.
    fn allowance(self, added: &BTreeMap<i64, Key>, found: &BTreeMap<Key, i64>) -> Result<usize> {
        ensure!(
            self.recovered >= self.restorable,
            "the recovered revision is older than the backups and deltas allow: {self:?}"
        );
        let mut known_lost = 0_usize;
        for (revision, key) in added {
            let is_kept = found.get(key) == Some(revision);
            ensure!(
                is_kept || *revision > self.recovered,
                "revision {revision} is missing: {self:?}"
            );
            ensure!(
                !is_kept || *revision <= self.recovered,
                "revision {revision} should have been lost: {self:?}"
            );
            known_lost += usize::from(!is_kept && *revision <= self.known_lost_until);
        }
        Ok(known_lost.saturating_add(self.possibly_lost.map_or(Ok(usize::MAX), usize::try_from)?))
    }
}

/// Each cluster ID with the time of its first response, in time order.
fn openings(calls: &[Call]) -> Vec<(u64, u64)> {
    let mut first: BTreeMap<u64, u64> = BTreeMap::new();
    for call in calls {
        let ended = first.entry(call.cluster).or_insert(call.ended);
        *ended = call.ended.min(*ended);
    }
    let mut openings: Vec<(u64, u64)> = first.into_iter().collect();
    openings.sort_by_key(|(_, ended)| *ended);
    openings
}

fn register(call: &Call) -> Option<i64> {
    match call.what {
        What::Added(_) => None,
        What::Set => Some(call.revision),
        What::Got { written, .. } => Some(written),
    }
}

/// Checks that no call returns a lower value than a call that finished before it started.
fn never_back(
    calls: &[Call],
    reported: impl Fn(&Call) -> Option<i64>,
    reports: impl Fn(&Call) -> Option<i64>,
) -> Result<()> {
    let mut by_end: Vec<(&Call, i64)> =
        calls.iter().filter_map(|call| Some((call, reported(call)?))).collect();
    by_end.sort_unstable_by_key(|(call, _)| call.ended);
    let mut by_begin: Vec<&Call> = calls.iter().collect();
    by_begin.sort_unstable_by_key(|call| call.started);
    let (mut next, mut floor, mut teller) = (0, 0, None);
    for call in by_begin {
        while by_end.get(next).is_some_and(|(earlier, _)| earlier.ended < call.started) {
            let (earlier, value) = by_end[next];
            if value > floor {
                (floor, teller) = (value, Some(earlier));
            }
            next += 1;
        }
        let Some(value) = reports(call) else { continue };
        ensure!(value >= floor, "{value} after {floor}: {call:?} after {teller:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(time: u64, cluster: u64, revision: i64, what: What) -> Call {
        Call { started: time * 2, ended: time * 2 + 1, cluster, revision, what }
    }

    fn got(written: i64) -> What {
        What::Got { written, number: 4, started: 100 }
    }

    /// A history across one recovery. The second write before the recovery may be lost.
    fn history(found: &[(Key, i64)], more: &[Call]) -> History {
        let mut calls = vec![
            call(1, 1, 10, What::Added((0, 1))),
            call(2, 1, 11, What::Added((0, 2))),
            call(3, 1, 12, What::Set),
            call(5, 2, 1010, What::Added((0, 3))),
            call(6, 2, 1010, got(8)),
        ];
        calls.extend(more);
        History { calls, found: vec![found.iter().copied().collect()] }
    }

    #[test]
    fn only_a_declared_suffix_may_be_lost() {
        let whole = [((0, 1), 10), ((0, 2), 11), ((0, 3), 1010)];
        let outcome = history(&whole, &[]).outcome(&[Declared::AtMost(1)]).unwrap();
        assert_eq!(outcome, Outcome { written: 4, lost: 0, recoveries: 1 });
        let end = [((0, 1), 10), ((0, 3), 1010)];
        assert_eq!(history(&end, &[]).outcome(&[Declared::AtMost(1)]).unwrap().lost, 1);
        for (found, declared) in [
            (&end[..], Declared::AtMost(0)),
            (&end, Declared::Nothing),
            (&[((0, 2), 11), ((0, 3), 1010)], Declared::Unknown),
            (&[((0, 1), 10), ((0, 2), 11)], Declared::Unknown),
            (&[((0, 1), 10), ((0, 2), 12), ((0, 3), 1010)], Declared::AtMost(0)),
        ] {
            assert!(history(found, &[]).outcome(&[declared]).is_err(), "{found:?} {declared:?}");
        }
        assert!(
            history(&whole, &[]).outcome(&[]).is_err(),
            "an undeclared recovery must be rejected"
        );
    }

    #[test]
    fn each_part_of_a_report_is_checked() {
        let account = |recovered, known_lost_until, possibly_lost, restorable| {
            Declared::Itemized(Account { recovered, known_lost_until, possibly_lost, restorable })
        };
        let (whole, end) =
            ([((0, 1), 10), ((0, 2), 11), ((0, 3), 1010)], [((0, 1), 10), ((0, 3), 1010)]);
        for (found, declared, is_right) in [
            (&whole[..], account(12, 12, Some(0), 12), true),
            (&whole, account(10, 12, None, 0), false),
            (&end, account(10, 11, Some(0), 10), true),
            (&end, account(10, 10, Some(1), 10), true),
            (&end, account(10, 10, Some(0), 10), false),
            (&end, account(11, 11, None, 10), false),
            (&end, account(10, 11, None, 11), false),
        ] {
            assert_eq!(history(found, &[]).outcome(&[declared]).is_ok(), is_right, "{declared:?}");
        }
    }

    #[test]
    fn stale_responses_and_a_surviving_old_cluster_are_detected() {
        let whole = [((0, 1), 10), ((0, 2), 11), ((0, 3), 1010)];
        for (bad, declared) in [
            (call(7, 1, 13, What::Set), Declared::Unknown),
            (call(7, 2, 1009, got(8)), Declared::Unknown),
            (call(7, 2, 1010, got(7)), Declared::Unknown),
            (call(7, 2, 1010, What::Got { written: 9, number: 9, started: 8 }), Declared::Unknown),
            (call(4, 1, 12, got(11)), Declared::Unknown),
            (call(7, 2, 1010, got(11)), Declared::Nothing),
        ] {
            assert!(history(&whole, &[bad]).outcome(&[declared]).is_err(), "{bad:?}");
        }
        let good = call(7, 2, 1011, got(9));
        history(&whole, &[good]).outcome(&[Declared::Unknown]).unwrap();
    }
}
