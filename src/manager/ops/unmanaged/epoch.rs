//! Decides whether a new backup continues its job's earlier ones, and so may displace them. Pure.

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

impl Earlier {
    /// The latest readable backup of the current epoch.
    pub(super) fn previous(&self) -> Option<&Manifest> {
        self.manifests.first().filter(|it| Some(it.id.epoch) == self.last.map(|it| it.epoch))
    }

    /// Sets the epoch of `new`, and returns the cause if it starts one. `has_writes` is whether its
    /// snapshot has the last writes of the previous backup, if that is known.
    pub(super) fn number(
        &self,
        new: &mut Manifest,
        has_writes: Option<bool>,
    ) -> Option<EpochCause> {
        let last = self.last?;
        let cause = self.discontinuity(last, new, has_writes);
        new.id.epoch = last.epoch + u64::from(cause.is_some());
        // Readers order losses and their acceptance by time.
        if (new.id.at_s..new.id.at_s + CLOCK_TOLERANCE_S).contains(&last.at_s) {
            new.id.at_s = last.at_s + u64::from(cause.is_some());
        }
        if new.id <= last {
            new.id.at_s = last.at_s + 1;
        }
        let mut of_epoch = self.manifests.iter().filter(|it| it.id.epoch == last.epoch);
        if let Some(job) = new.unmanaged.as_mut().and_then(|it| it.job.as_mut()) {
            job.epoch_cause = cause.or_else(|| of_epoch.find_map(|it| it.job()?.epoch_cause));
        }
        cause
    }

    fn discontinuity(
        &self,
        last: BackupId,
        new: &Manifest,
        has_writes: Option<bool>,
    ) -> Option<EpochCause> {
        let went_back = new.id.revision < last.revision;
        let Some(previous) = self.previous() else {
            return Some(if went_back { EpochCause::OtherHistory } else { EpochCause::Unreadable });
        };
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
