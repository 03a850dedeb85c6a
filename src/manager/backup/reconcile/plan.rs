//! Decides which files a location gets and loses. The same rules hold for directories and object
//! stores. Pure.
//!
//! A location should have every file that any source offers and its own retention keeps. Nothing is
//! deleted because a source lacks it.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use spec::BackupSpec;

use super::task::{Action, BackupCopy, Kind, Step};
use crate::{
    catalog::Catalog,
    chain::{SMALL_BYTES, runs, to_merge},
    delta::DeltaId,
    id::BackupId,
    inventory::{FileId, Inventory, ListedLocation},
    manifest::{Manifest, Verified},
    retention::{evaluate, expiring},
    store::{Backup, Store},
};

/// The most deltas that one action copies or prunes, so that other actions get their turn.
const DELTAS_AT_ONCE: usize = 20;
/// An action copies no further delta after this many bytes, because new writes wait for it.
const BYTES_AT_ONCE: u64 = 1 << 20;

/// What earlier actions in a location have shown, and no listing does.
#[derive(Debug, Default)]
pub(super) struct Memory {
    /// The copies of backups that have started, and whether each file is complete.
    pub(super) sending: BTreeMap<Kind, (BackupCopy, bool)>,
    /// Each failed copy of a backup makes the next attempt use another source.
    pub(super) failed_copies: usize,
    /// Backups that were pruned or are archived. A copy's size can differ from the original's, so
    /// a size limit could otherwise prune and fetch the same file for ever.
    pub(super) declined: BTreeSet<BackupId>,
    /// Deltas up to this state were pruned.
    pub(super) pruned: Option<BackupId>,
    /// Revisions that could not be copied at the last attempt.
    pub(super) skipped: Vec<DeltaId>,
    pub(super) unmergeable: BTreeSet<DeltaId>,
    /// The set-aside deltas of the sources whose revisions were removed from this object store.
    pub(super) withdrawn: BTreeSet<DeltaId>,
    /// Deltas of this object store that a backup contradicts, each with its first wrong revision.
    pub(super) contradicted: Vec<(DeltaId, i64)>,
}

/// The inputs of the plan for one location.
#[derive(Debug, Clone, Copy)]
pub(super) struct Situation<'a> {
    pub(super) own: &'a ListedLocation,
    /// Until an object store is listed, `own` has only the files that were written or looked up.
    pub(super) is_listed: bool,
    /// In order of preference.
    pub(super) sources: &'a [Arc<ListedLocation>],
    pub(super) rules: &'a BackupSpec,
    pub(super) memory: &'a Memory,
    pub(super) prunes: bool,
    /// The bytes of older history that may be copied.
    pub(super) room: u64,
    /// The disk space that any copy of a backup must leave free.
    pub(super) floor: u64,
    pub(super) now_s: u64,
}

/// A backup that the location lacks, and the copies that it may come from.
struct Offer {
    backup: Backup,
    copies: Vec<(Store, Manifest)>,
}

/// What the location lacks.
struct Shortfall {
    /// The latest first.
    backups: Vec<Offer>,
    /// Parts of the sources' deltas, in order, with the sizes of their files.
    deltas: Vec<(DeltaId, u64)>,
    /// What the retention would delete after all copies; `None` if they cannot change that.
    expired: Option<BTreeSet<FileId>>,
    /// The backup from which the latest state is restored. It and its deltas come before older history.
    base: Option<BackupId>,
    /// The deltas up to this backup are older than `keep-deltas`, and are left out of the plan.
    horizon: Option<BackupId>,
}

impl Situation<'_> {
    /// The next action of each kind, the most urgent first.
    pub(super) fn plan(&self) -> Vec<Action> {
        let lacking = self.shortfall();
        let actions = [
            self.mark(),
            self.withdraw(),
            self.copy_backup(Kind::Backup, &lacking),
            self.copy_deltas(&lacking),
            self.copy_backup(Kind::History, &lacking),
            self.prune(&lacking),
            self.discard(),
            self.merge(),
        ];
        actions.into_iter().flatten().collect()
    }

    fn is_store(&self) -> bool {
        self.own.store.is_object_store()
    }

    fn oldest_s(&self) -> u64 {
        self.now_s.saturating_sub(self.rules.keep.deltas.as_secs())
    }

    fn intact(&self) -> impl Iterator<Item = BackupId> {
        self.own.inventory.backups.iter().filter_map(|it| Some(it.whole()?.id))
    }

    fn shortfall(&self) -> Shortfall {
        let (mut backups, mut all) = (self.offered_backups(), self.own.inventory.clone());
        all.backups.retain(|own| backups.iter().all(|it| it.backup.id != own.id));
        all.backups.extend(backups.iter().map(|it| it.backup.clone()));
        all.backups.sort_by_key(|it| Reverse(it.id));
        let trusted = all.backups.iter().filter(|it| it.is_trusted(self.rules.verify));
        let base = trusted.map(|it| it.id).max();
        let mut intact = all.backups.iter().filter_map(|it| Some(it.whole()?.id));
        let horizon = intact.find(|id| id.at_s <= self.oldest_s() && Some(*id) <= base);
        // A store that denies deletion has hundreds of thousands of these.
        all.deltas.retain(|(id, _)| !id.ends_by(horizon));
        let mut deltas = self.offered_deltas(&all, horizon);
        let latest = self.intact().next();
        let is_open = !backups.is_empty() || deltas.iter().any(|(id, _)| id.ends_by(latest));
        let expired = is_open.then(|| {
            all.deltas.extend(&deltas);
            all.deltas.sort_unstable();
            expiring(&all, self.rules, self.now_s)
        });
        if let Some(expired) = &expired {
            backups.retain(|it| !expired.contains(&FileId::Backup(it.backup.id)));
            deltas.retain(|(id, _)| !expired.contains(&FileId::Delta(*id)));
        }
        Shortfall { backups, deltas, expired, base, horizon }
    }

    fn offered_backups(&self) -> Vec<Offer> {
        let (own, held) = (&self.own.inventory, BTreeSet::from_iter(self.intact()));
        let lacks = |id: &BackupId| !held.contains(id) && !self.memory.declined.contains(id);
        let all = std::iter::once(self.own).chain(self.sources.iter().map(|it| &**it));
        let lacking = all.map(|ListedLocation { store, inventory }| {
            let backups = inventory.backups.iter().filter(|it| lacks(&it.id)).cloned().collect();
            let inventory = Inventory { backups, ..Inventory::default() };
            ListedLocation { store: store.clone(), inventory }
        });
        let catalog = Catalog::new(lacking.collect());
        let offers = catalog.routes().into_iter().filter_map(|route| {
            let id = route.manifest.id;
            let replaces = own.backups.iter().any(|it| it.id == id) && !self.is_store();
            let copies = catalog.copies(id).into_iter().filter_map(|(index, copy)| {
                let manifest =
                    copy.whole().filter(|it| replaces || self.own.store.accepts_copy(it))?;
                Some((catalog.sources()[index].store.clone(), manifest.clone()))
            });
            let copies = Vec::from_iter(copies);
            let manifest = copies.first()?.1.clone();
            let verified = self.verification_of(&manifest);
            Some(Offer { backup: Backup { verified, ..Backup::unverified(manifest) }, copies })
        });
        offers.collect()
    }

    /// The parts of the holes in `all` that the sources have. Deltas are matched by revision, because
    /// each host splits them differently.
    fn offered_deltas(&self, all: &Inventory, horizon: Option<BackupId>) -> Vec<(DeltaId, u64)> {
        let offered = self.sources.iter().flat_map(|it| &it.inventory.deltas);
        let offered = Vec::from_iter(offered.filter(|it| it.1 > 0 && !it.0.ends_by(horizon)));
        let offered = || offered.iter().copied();
        // A directory leaves the latest revisions to its recorder.
        let ends = self.is_store().then(|| runs(&Vec::from_iter(offered().map(|it| it.0))));
        let mut chunks = Vec::new();
        for mut gap in all.gaps(ends.into_iter().flatten().map(|run| run.end)) {
            if let Some(horizon) = horizon.filter(|it| it.epoch == gap.end.epoch) {
                gap.after = gap.after.max(horizon.revision);
            }
            // Deltas that were set aside did not lead to the next backup. Other copies may be no better.
            if all.set_aside.iter().any(|it| it.overlaps(&gap)) {
                continue;
            }
            let mut near = Vec::from_iter(offered().filter(|(id, _)| id.overlaps(&gap)));
            near.sort_by_key(|(id, _)| (id.after, Reverse(id.end.revision)));
            let mut reached = gap.after;
            for (id, bytes) in near {
                let end = BackupId { revision: id.end.revision.min(gap.end.revision), ..id.end };
                if end.revision > reached {
                    chunks.push((DeltaId { end, after: id.after.max(reached), ..*id }, *bytes));
                    reached = end.revision;
                }
            }
        }
        chunks.retain(|(id, _)| Some(id.end) > self.memory.pruned);
        chunks
    }

    /// The sources' copies of the same snapshot. Two hosts may take different ones with one ID, and
    /// only one of those may be confirmed.
    fn same_snapshots(&self, own: &Manifest) -> impl Iterator<Item = &Backup> {
        let all = self.sources.iter().flat_map(|it| &it.inventory.backups);
        all.filter(|it| {
            it.manifest.as_ref().is_ok_and(|other| {
                (other.id, &other.snapshot) == (own.id, &own.snapshot)
                    && own.confirmed(false).is_ok() >= other.confirmed(false).is_ok()
            })
        })
    }

    fn verification_of(&self, own: &Manifest) -> Option<Verified> {
        self.same_snapshots(own).find_map(|it| it.verified.clone())
    }

    /// A test restore's result holds for every copy of the snapshot. An object store must know of a
    /// failed one too, because it may be all that a rebuild reads.
    fn mark(&self) -> Option<Action> {
        let unverified = self.own.inventory.backups.iter().filter(|it| it.verified.is_none());
        unverified.filter_map(Backup::whole).find_map(|own| {
            let differs = || {
                let other = self.same_snapshots(own).find(|it| it.differs_from_cluster);
                let fault = other.filter(|_| self.is_store())?.fault.clone()?;
                Some(Verified::differs(self.now_s * 1000, fault))
            };
            let result = self.verification_of(own).or_else(differs)?;
            Some(Action::Mark { id: own.id, snapshot: own.snapshot.clone(), result })
        })
    }

    fn withdraw(&self) -> Option<Action> {
        let ids = || self.own.inventory.deltas.iter().map(|(id, _)| *id);
        let mut contradicted = self.memory.contradicted.iter();
        if let Some(&(id, first)) = contradicted.find(|(id, _)| ids().any(|it| it == *id)) {
            let wrong = DeltaId { after: first - 1, ..id };
            return Some(Action::Withdraw { wrong, stored: vec![id], set_aside: None });
        }
        self.sources.iter().filter(|_| self.is_store() && self.is_listed).find_map(|source| {
            let mut new = source.inventory.set_aside.iter();
            new.find_map(|wrong| {
                let is_new = !self.memory.withdrawn.contains(wrong);
                let stored = Vec::from_iter(ids().filter(|it| is_new && it.overlaps(wrong)));
                let set_aside = Some(source.store.clone());
                (!stored.is_empty()).then_some(Action::Withdraw {
                    wrong: *wrong,
                    stored,
                    set_aside,
                })
            })
        })
    }

    /// The deltas after the latest backup come first.
    fn copy_deltas(&self, lacking: &Shortfall) -> Option<Action> {
        let (own, intact) = (&self.own.inventory, Vec::from_iter(self.intact()));
        let history = lacking.deltas.iter().filter(|(id, _)| id.ends_by(lacking.base));
        let has_room = history.map(|(_, bytes)| bytes).sum::<u64>() <= self.room;
        let due = lacking.deltas.iter().filter_map(|(id, bytes)| {
            let precedes =
                |it: &BackupId| it.epoch == id.end.epoch && it.revision < id.end.revision;
            // Before the first listing any delta may be a duplicate, so only the latest state counts.
            let age = intact.iter().position(precedes).filter(|age| self.is_listed || *age == 0)?;
            let replaces = own.quarantined.iter().any(|it| it.overlaps(id));
            let is_skipped = self.memory.skipped.iter().any(|it| it.overlaps(id));
            (!is_skipped && (has_room || replaces || !id.ends_by(lacking.base)))
                .then_some((age, *id, *bytes))
        });
        let mut due = Vec::from_iter(due);
        due.sort_unstable();
        let base = intact[due.first()?.0];
        let batch = due.into_iter().take(DELTAS_AT_ONCE).scan(0, |before, (_, id, bytes)| {
            (std::mem::replace(before, *before + bytes) < BYTES_AT_ONCE).then_some(id)
        });
        let ids = Vec::from_iter(batch);
        Some(Action::CopyDeltas { runs: runs(&ids), base })
    }

    fn copy_backup(&self, kind: Kind, lacking: &Shortfall) -> Option<Action> {
        let latest = self.intact().next();
        // A transfer is finished first, or a slow link would never deliver one of many backups.
        if let Some((transfer, is_complete)) = self.memory.sending.get(&kind) {
            let id = transfer.manifest.id;
            let is_needless = self.intact().any(|it| it == id)
                || kind == Kind::Backup && !self.is_store() && latest > Some(id)
                || kind == Kind::History && lacking.backups.iter().all(|it| it.backup.id != id);
            let step = match (is_needless, is_complete) {
                (true, _) => Step::Abandon,
                (false, true) => Step::Install(self.verification_of(&transfer.manifest)),
                (false, false) => Step::Send,
            };
            return Some(Action::Copy { transfer: Box::new(transfer.clone()), step });
        }
        // The recorder continues from the first backup that arrives, so older ones must wait.
        let first = lacking.backups.first()?;
        let is_urgent = self.is_store() || Some(first.backup.id) > latest;
        let offer = match kind {
            Kind::Backup => is_urgent.then_some(first)?,
            _ => lacking.backups.iter().find(|it| !is_urgent && self.fits(&it.backup, lacking))?,
        };
        let (from, manifest) = offer.copies[self.memory.failed_copies % offer.copies.len()].clone();
        let transfer = Box::new(BackupCopy { kind, from, manifest, floor: self.floor });
        Some(Action::Copy { transfer, step: Step::Send })
    }

    fn fits(&self, backup: &Backup, lacking: &Shortfall) -> bool {
        backup.whole().is_some_and(|it| it.stored.bytes <= self.room)
            || lacking.base == Some(backup.id)
            || self.own.inventory.backups.iter().any(|damaged| damaged.id == backup.id)
    }

    /// A backup may be kept only as the base of deltas that have yet to arrive.
    fn prune(&self, lacking: &Shortfall) -> Option<Action> {
        let Inventory { backups, deltas, .. } = &self.own.inventory;
        let evaluated = self.prunes.then(|| evaluate(backups, deltas, self.rules, self.now_s))?;
        let is_expired = |file| {
            matches!(file, FileId::Delta(id) if id.ends_by(lacking.horizon))
                || lacking.expired.as_ref().is_none_or(|it| it.contains(&file))
        };
        let deletions = evaluated.deletions().filter(|it| is_expired(it.file));
        let most = if self.is_store() { DELTAS_AT_ONCE } else { usize::MAX };
        let deletions = Vec::from_iter(deletions.take(most));
        (!deletions.is_empty()).then_some(Action::Prune(deletions))
    }

    /// A damaged delta stays as evidence while its revisions are missing and would be kept.
    fn discard(&self) -> Option<Action> {
        let own = &self.own.inventory;
        own.quarantined.first()?;
        let gaps = Inventory { recorded: None, ..own.clone() }.gaps([]);
        let is_needed =
            |id: &DeltaId| id.end.at_s >= self.oldest_s() && gaps.iter().any(|it| it.overlaps(id));
        let obsolete = Vec::from_iter(own.quarantined.iter().copied().filter(|id| !is_needed(id)));
        (!obsolete.is_empty()).then_some(Action::Discard(obsolete))
    }

    fn merge(&self) -> Option<Action> {
        // Without a key, encrypted deltas cannot be read and must stay encrypted.
        let has_key = self.own.store.keyring().encrypts();
        let deltas = self.own.inventory.deltas.iter().map(|&(id, bytes)| {
            let stays = id.is_encrypted && !has_key || self.memory.unmergeable.contains(&id);
            (id, if stays { SMALL_BYTES } else { bytes })
        });
        let ids = Vec::from_iter(to_merge(&Vec::from_iter(deltas)).iter().map(|(id, _)| *id));
        (!ids.is_empty()).then_some(Action::Merge(ids))
    }
}
