//! Makes the image of a recovery on the seed's host: compares the log with the backups and deltas of all hosts and object stores, has
//! [`lineage::combine`] decide, and commits the result.

use std::{
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use backup::{Catalog, History, LogTail, Manifest, if_found, read_snapshot};
use control::{
    Entry,
    recovery::{Recovery, RecoveryEntry},
    salvage::Salvage,
};
use disk::Disk;
use futures::future::BoxFuture;
use host::{ImageFacts, LogImage, Salvager, SeedLog};
use lineage::{Access, Attempt, BackupCoverage, Base, Objection, Recorded, SeedState, combine};

use crate::{
    backups::flush,
    cluster::AgentContext,
    recovery::{
        snapshot,
        sources::{Sources, point_of},
        v2_keys,
    },
};

/// Each failed attempt to write the image shows the catalog at least one unusable file.
const TRIES_MAX: usize = 5;

/// The agent's [`Salvager`].
pub(crate) struct FromBackups(pub(crate) Arc<AgentContext>);

impl Salvager for FromBackups {
    fn salvage<'a>(
        &'a self,
        attempt: Attempt,
        log: &'a dyn SeedLog,
    ) -> BoxFuture<'a, Result<ImageFacts, host::BoxError>> {
        Box::pin(async move {
            let made = make_image(&self.0, attempt, log).await;
            Ok(made?)
        })
    }

    fn unpack<'a>(
        &'a self,
        recipe: &'a str,
        to: &'a Path,
    ) -> BoxFuture<'a, Result<(), host::BoxError>> {
        Box::pin(async move { Ok(snapshot::from_own_copies(&self.0, recipe, to).await?) })
    }
}

#[derive(Debug, thiserror::Error)]
enum SalvageError {
    #[error("that recovery is no longer in progress")]
    Over,
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("cannot record the content of the recovered database")]
    Commit(#[from] control::ControlError),
}

async fn make_image(
    cluster: &Arc<AgentContext>,
    attempt: Attempt,
    log: &dyn SeedLog,
) -> Result<ImageFacts, SalvageError> {
    let recovery = cluster.control.state().recovery.clone().filter(|it| it.attempt == attempt);
    let recovery = recovery.ok_or(SalvageError::Over)?;
    let epoch = recovery.request.replaces;
    let gathered = async {
        let warnings = flush::wait(cluster, attempt).await;
        (warnings, Sources::gather(cluster, epoch).await)
    };
    let (image, (warnings, sources)) = tokio::join!(log.image(None), gathered);
    let LogImage { file, log: seed } = image?;
    let work = Arc::new(Work {
        disk: cluster.host.settings.disk.clone(),
        draft: log.draft().to_owned(),
        observed: flush::observed_access(&cluster.control.state(), epoch),
        sources,
        seed,
    });
    let (mut salvage, mut made) = work.run(&recovery, log, file).await?;
    if let Ok(image) = &mut made {
        let note = work.update_v2_keys(&recovery, &salvage, image).await;
        salvage.warnings.extend(note);
    }
    salvage.warnings.extend(warnings);
    let entry = RecoveryEntry::Salvaged { attempt, salvage: Box::new(salvage) };
    cluster.control.commit(Entry::Recovery(entry)).await?;
    made.map_err(SalvageError::Refused)
}

/// The inputs of one image.
struct Work {
    disk: Arc<dyn Disk>,
    draft: PathBuf,
    observed: Vec<Access>,
    sources: Sources,
    seed: SeedState,
}

/// The facts for a decision, and the backup that they refer to.
#[derive(Clone)]
struct Comparison {
    recorded: Recorded,
    backup: Option<Manifest>,
}

impl Work {
    /// Returns the record, and the image or the reason why an operator must decide first. The draft starts as `whole`, the whole log.
    async fn run(
        self: &Arc<Self>,
        recovery: &Recovery,
        log: &dyn SeedLog,
        whole: ImageFacts,
    ) -> io::Result<(Salvage, Result<ImageFacts, String>)> {
        let listed = self.sources.estimate(self.seed.committed.revision).revision;
        let tail = Arc::new(self.blocking(Self::read_tail).await?);
        let (mut draft, mut failure, mut tries) = (whole, None::<String>, 0);
        loop {
            let tail = tail.clone();
            let mut found = self.blocking(move |work| Ok(work.compare((*tail).as_ref()))).await?;
            if failure.is_some() {
                (found.recorded.chain_end, found.recorded.backup) =
                    (self.seed.committed.revision, None);
            }
            let (base, mut salvage) = self.decide(&found);
            let unusable = failure.clone().or_else(|| self.shortfall(&salvage, listed));
            salvage.objections.extend(unusable.map(|reason| Objection::Unusable { reason }));
            if let Some(reason) = recovery.refusal(&salvage) {
                return Ok((salvage, Err(reason)));
            }
            if let Base::Log { until } = base {
                if until != draft.revision {
                    draft = log.image(Some(until)).await?.file;
                }
                if until == salvage.revision {
                    return Ok((salvage, Ok(draft)));
                }
            }
            let (revision, findings) = (salvage.revision, self.sources.catalog.findings_count());
            let backup = found.backup.filter(|_| base == Base::Backup);
            match self.blocking(move |work| work.extend(backup.as_ref(), revision)).await {
                Ok(image) => return Ok((self.with_faults(salvage), Ok(image))),
                Err(_) if self.sources.catalog.findings_count() > findings && tries < TRIES_MAX => {
                    tries += 1;
                }
                Err(error) => failure = Some(error.to_string()),
            }
        }
    }

    /// Replaces the image's API v2 keys if a backup of the same history has later ones. Returns a note if it did, or could not.
    async fn update_v2_keys(
        self: &Arc<Self>,
        recovery: &Recovery,
        salvage: &Salvage,
        image: &mut ImageFacts,
    ) -> Option<String> {
        if salvage.objections.iter().any(|it| matches!(it, Objection::Conflict { .. })) {
            return None;
        }
        let end = recovery.choice()?.image_end.index.get();
        let taken = self.blocking(move |work| {
            v2_keys::take_from_backup(&*work.disk, &work.sources, end, &work.draft)
        });
        match taken.await {
            Ok(taken) => {
                let (content, note) = taken?;
                (image.sha256, image.bytes) = (content.sha256, content.bytes);
                Some(note)
            }
            Err(error) => Some(format!("cannot use the API v2 keys of the last backup: {error}")),
        }
    }

    /// Why the result ends before the revision that the listings, and so a dry run, promised.
    fn shortfall(&self, salvage: &Salvage, listed: i64) -> Option<String> {
        let faults = self.sources.catalog.faults();
        let fault = faults.first().filter(|_| salvage.revision < listed)?;
        Some(format!(
            "they were expected to reach revision {listed}, but are usable only up to {}: {fault}",
            salvage.revision
        ))
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        task: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let work = self.clone();
        host::blocking(move || task(&work)).await?
    }

    /// The rows of the log's tail. `None` if no file adds to the committed log, which saves a pass over the image.
    fn read_tail(&self) -> io::Result<Option<LogTail>> {
        let SeedState { committed, end } = self.seed;
        let adds = self.sources.highest() > committed.revision
            || self.sources.backup_access().any(|access| access.is_later_than(committed.access));
        let revisions = committed.revision..=end.revision;
        adds.then(|| LogTail::read(&*self.disk, &self.draft, revisions)).transpose()
    }

    /// Reads the deltas that could be used, and compares them and the newest backup with the log.
    fn compare(&self, tail: Option<&LogTail>) -> Comparison {
        let (Sources { catalog, epoch, .. }, SeedState { committed, end }) =
            (&self.sources, self.seed);
        let mut recorded = Recorded {
            chain_end: committed.revision,
            highest: self.sources.highest(),
            access: self.observed.iter().copied().chain(self.sources.backup_access()).collect(),
            ..Recorded::default()
        };
        let Some(tail) = tail else { return Comparison { recorded, backup: None } };
        let backup =
            self.sources.newest_backup(committed.revision).map(|route| route.manifest.clone());
        // A later backup replaces the log. The deltas before it then only show whether both are of one history.
        let is_replaced = backup.as_ref().is_some_and(|it| it.id.revision > end.revision);
        let from_log =
            catalog.follow_log(*epoch, tail, if is_replaced { end.revision + 1 } else { i64::MAX });
        (recorded.chain_end, recorded.contradicted) = (from_log.end, from_log.contradicted);
        if let Some(manifest) = &backup {
            let chain = catalog.follow_backup(manifest, tail);
            recorded.contradicted =
                recorded.contradicted.into_iter().chain(chain.contradicted).min();
            recorded.backup =
                Some(BackupCoverage { point: point_of(manifest), restorable_to: chain.end });
        }
        Comparison { recorded, backup }
    }

    fn decide(&self, Comparison { recorded, backup }: &Comparison) -> (Base, Salvage) {
        let combination = combine(self.seed, recorded);
        let is_conflict =
            combination.objections.iter().any(|it| matches!(it, Objection::Conflict { .. }));
        let salvage = Salvage {
            sources: self.sources.reaches.clone(),
            unread_sources: self.sources.unread.clone(),
            log_revision: self.seed.end.revision,
            discarded_from: recorded.contradicted.filter(|_| !is_conflict),
            backup: backup
                .as_ref()
                .filter(|_| combination.base == Base::Backup)
                .map(|it| it.id.to_string()),
            revision: combination.revision,
            dated: self.sources.dated(combination.revision).filter(|_| !is_conflict),
            objections: combination.objections,
            warnings: Vec::new(),
        };
        (combination.base, self.with_faults(salvage))
    }

    fn with_faults(&self, salvage: Salvage) -> Salvage {
        /// The record is part of the control state, which must stay small.
        const LISTED_MAX: usize = 20;
        Salvage { warnings: self.sources.catalog.fault_lines(LISTED_MAX, None), ..salvage }
    }

    /// Replaces the draft with the state at a revision, starting from the backup or else from the draft. A failure leaves the draft.
    fn extend(&self, backup: Option<&Manifest>, revision: i64) -> io::Result<ImageFacts> {
        let (disk, next) = (&*self.disk, self.draft.with_extension("next"));
        if_found(disk.remove_file(&next))?;
        let written = self.write(&self.sources.catalog, backup, revision, &next).and_then(|()| {
            let (facts, content) = read_snapshot(disk, &next)?;
            if facts.revision != revision {
                let text = format!("the result has revision {}, not {revision}", facts.revision);
                return Err(io::Error::new(ErrorKind::InvalidData, text));
            }
            disk.rename(&next, &self.draft)?;
            Ok(ImageFacts {
                sha256: content.sha256,
                bytes: content.bytes,
                revision,
                is_unverified: true,
            })
        });
        if_found(disk.remove_file(&next)).and(written)
    }

    fn write(
        &self,
        catalog: &Catalog,
        backup: Option<&Manifest>,
        revision: i64,
        to: &Path,
    ) -> io::Result<()> {
        if let Some(manifest) = backup {
            return catalog.unpack_at(&*self.disk, manifest, revision, History::Kept, to);
        }
        let base = backup::Base::read(&*self.disk, &self.draft, self.sources.epoch)?;
        catalog.advance(&*self.disk, base, revision, History::Kept, to)
    }
}
