//! Decides whether a new backup continues its job's earlier ones, and so may displace them. Pure.

use std::io;

use backup::{BackupId, EpochCause, Manifest};

use crate::catalog::history::{
    CLOCK_TOLERANCE_S, Relation, has_lost_keys, relation_in_order, unleased_keys,
};

/// The content of a job's directory.
pub(super) struct Earlier {
    pub(super) last: Option<BackupId>,
    /// The readable ones, the latest first.
    pub(super) manifests: Vec<Manifest>,
}

/// How a new backup relates to the earlier ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuity {
    Continues,
    /// The new backup continues this confirmed one, and contradicts an unconfirmed one in between.
    Resumes(BackupId),
    /// The new backup starts an epoch.
    Breaks(EpochCause),
}

impl Earlier {
    /// The latest readable backup of the current epoch.
    pub(super) fn previous(&self) -> Option<&Manifest> {
        self.manifests.first().filter(|it| Some(it.id.epoch) == self.last.map(|it| it.epoch))
    }

    /// Sets the epoch of `new`. `has_writes` is whether its snapshot has the last writes of an earlier
    /// backup, if that is known.
    pub(super) fn number(
        &self,
        new: &mut Manifest,
        trusts_unconfirmed: bool,
        has_writes: impl Fn(&Manifest) -> io::Result<Option<bool>>,
    ) -> io::Result<Continuity> {
        let Some(last) = self.last else { return Ok(Continuity::Continues) };
        let compare = |old| has_writes(old).map(|it| self.discontinuity(old, new, it));
        let mut cause = match self.previous() {
            Some(previous) => compare(previous)?,
            None if new.id.revision < last.revision => Some(EpochCause::OtherHistory),
            None => Some(EpochCause::Unreadable),
        };
        let mut of_epoch = self.manifests.iter().filter(|it| it.id.epoch == last.epoch);
        let mut inherited = of_epoch.find_map(Manifest::job).and_then(|it| it.epoch_cause);
        let mut continuity = cause.map_or(Continuity::Continues, Continuity::Breaks);
        if cause == Some(EpochCause::OtherHistory)
            && !trusts_unconfirmed
            && let Some(confirmed) = self.before_unconfirmed(last, new)
            && compare(confirmed)?.is_none()
        {
            (cause, continuity) = (None, Continuity::Resumes(confirmed.id));
            // Readers take the cause from an epoch's latest backup, so this withdraws a reported loss.
            inherited.take_if(|_| confirmed.id.epoch < last.epoch);
        }
        new.id.epoch = last.epoch + u64::from(cause.is_some());
        // Readers order losses and their acceptance by time.
        if (new.id.at_s..new.id.at_s + CLOCK_TOLERANCE_S).contains(&last.at_s) {
            new.id.at_s = last.at_s + u64::from(cause.is_some());
        }
        if new.id <= last {
            new.id.at_s = last.at_s + 1;
        }
        if let Some(job) = new.unmanaged.as_mut().and_then(|it| it.job.as_mut()) {
            job.epoch_cause = cause.or(inherited);
        }
        Ok(continuity)
    }

    /// The latest confirmed backup, if unconfirmed ones follow it up to `last`. None if `new` is
    /// behind one of those that may be sound, because the cluster may then have been rolled back.
    fn before_unconfirmed(&self, last: BackupId, new: &Manifest) -> Option<&Manifest> {
        let at = self.manifests.iter().position(|it| it.confirmed(false).is_ok())?;
        let (later, confirmed) = (&self.manifests[..at], &self.manifests[at]);
        let is_ahead = |it: &Manifest| {
            it.id.revision > new.id.revision
                && relation_in_order(confirmed, it) != Relation::Differs
        };
        (later.first()?.id == last && !later.iter().any(is_ahead)).then_some(confirmed)
    }

    fn discontinuity(
        &self,
        previous: &Manifest,
        new: &Manifest,
        has_writes: Option<bool>,
    ) -> Option<EpochCause> {
        // An unreadable backup may be later than `previous`.
        let is_previous = self.previous().is_some_and(|it| it.id == previous.id);
        let last = self.last.filter(|_| is_previous).unwrap_or(previous.id);
        let went_back = new.id.revision < last.revision;
        let id = |manifest: &Manifest| manifest.unmanaged.as_ref().map(|it| it.id);
        let (is_other, relation) = (id(previous) != id(new), relation_in_order(previous, new));
        let restores = |it| {
            relation_in_order(it, new) == Relation::Restores && has_lost_keys(it, new) != Some(true)
        };
        if (is_other || relation == Relation::Restores) && self.manifests.iter().any(restores) {
            return Some(EpochCause::Restored);
        }
        // Release 1.1.0 stored no evidence, and keys with a lease leave none.
        let is_unproven = relation == Relation::Unknown
            && has_writes.is_none()
            && previous.job().is_some()
            && unleased_keys(previous) != Some(0);
        match has_lost_keys(previous, new) {
            _ if is_other => Some(EpochCause::OtherCluster),
            _ if went_back || relation == Relation::Differs || has_writes == Some(false) => {
                Some(EpochCause::OtherHistory)
            }
            Some(true) => Some(EpochCause::KeysGone),
            None => Some(EpochCause::Uncounted),
            Some(false) => is_unproven.then_some(EpochCause::Unproven),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::history::tests::backup;

    const BREAKS: Continuity = Continuity::Breaks(EpochCause::OtherHistory);

    /// Runs a job. Each step has the revisions of the keys, and whether a second member confirms them.
    fn job(trusts_unconfirmed: bool, steps: &[(&[i64], bool)]) -> (Continuity, Manifest) {
        let (mut earlier, mut found) = (Earlier { last: None, manifests: Vec::new() }, BREAKS);
        for (hour, (revisions, is_confirmed)) in (1..).zip(steps) {
            let entries = Vec::from_iter(revisions.iter().map(|it| (*it, 0)));
            let mut new = backup(hour, revisions[revisions.len() - 1], "etcd", Some(&entries));
            new.confirmed_by = Some(Vec::from_iter(is_confirmed.then(String::new)));
            found = earlier.number(&mut new, trusts_unconfirmed, |_| Ok(None)).unwrap();
            earlier.last = Some(new.id);
            earlier.manifests.insert(0, new);
        }
        (found, earlier.manifests.remove(0))
    }

    #[test]
    fn a_backup_of_a_corrupt_member_does_not_make_the_next_one_a_loss() {
        let steps = [(&[2, 5][..], true), (&[2, 5, 7], false), (&[2, 5, 6, 9], true)];
        let (found, last) = job(false, &steps);
        assert!(matches!(found, Continuity::Resumes(_)) && last.id.epoch == 1, "{found:?}");
        assert_eq!(job(true, &steps).0, BREAKS);
    }

    #[test]
    fn a_loss_that_only_an_unconfirmed_backup_shows_lasts_until_it_is_refuted() {
        let (first, doubted) = ((&[2, 5][..], true), (&[2, 4, 8][..], false));
        assert_eq!(job(false, &[first, doubted]).0, BREAKS);
        let (sound, lost) = ((&[2, 5, 6][..], true), (&[2, 4, 8, 9][..], true));
        for (next, cause) in [(sound, None), (lost, Some(EpochCause::OtherHistory))] {
            let last = job(false, &[first, doubted, next, next]).1;
            assert_eq!((last.id.epoch, last.job().unwrap().epoch_cause), (2, cause));
        }
    }

    #[test]
    fn a_rollback_is_a_loss_after_an_unconfirmed_backup_too() {
        for after in [&[2, 5][..], &[2, 4, 9]] {
            assert_eq!(
                job(false, &[(&[2, 5], true), (&[2, 5, 7], false), (after, true)]).0,
                BREAKS
            );
        }
    }
}
