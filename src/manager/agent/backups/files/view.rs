//! Turns the reconciler's knowledge into problems and reports.

use std::{collections::BTreeMap, path::PathBuf, sync::atomic::Ordering};

use backup::{
    BackupId,
    reconcile::{Effect, Reconciler, Uploaded},
};
use host::{
    UploadReport,
    problem::{Problem, ProblemCode, Subject},
};

use super::{
    setup::{Basis, Setup},
    space_report::{Assessment, assess},
};
use crate::{
    backups::error::BackupError,
    cluster::{AgentContext, backup_files::View},
};

const LOSS_REMEDY: &str = "Put the files back if a copy exists, and find out what deleted or damaged them. `etcd-manager backup list` shows the states that remain";

/// What the reconciler's effects have shown.
#[derive(Debug, Default)]
pub(super) struct Findings {
    /// By the first directory of each file system.
    volumes: BTreeMap<PathBuf, Assessment>,
    reliefs: u64,
    emptied: u64,
}

impl Findings {
    pub(super) fn note(
        &mut self,
        cluster: &AgentContext,
        effect: Effect,
        setup: Option<&Setup>,
        reconciler: &Reconciler,
    ) {
        match (effect, setup) {
            (Effect::Event(text), _) => tracing::warn!("{text}"),
            (Effect::Measured(volume, measured), Some(Setup { dirs, volumes, .. })) => {
                let assessment =
                    assess(dirs, &volume, &measured, &reconciler.saved().trimmed, volumes);
                self.volumes.insert(volume.directories[0].clone(), assessment);
            }
            (Effect::Relieved, _) => self.reliefs += 1,
            (Effect::Emptied, _) => self.emptied += 1,
            // The next regular comparison of the members may be hours away.
            (Effect::Disagreement, _) => {
                cluster.comparison.is_requested.store(true, Ordering::Relaxed);
            }
            _ => {}
        }
    }

    /// `latest` is the backup for which the reconciler has planned.
    pub(super) fn view(
        &mut self,
        cluster: &AgentContext,
        reconciler: &Reconciler,
        basis: &Basis,
        setup: &Result<Setup, BackupError>,
        latest: Option<BackupId>,
    ) -> View {
        let budgets =
            BTreeMap::from_iter(reconciler.budgets().map(|(dir, it)| (dir.to_owned(), it)));
        self.volumes.retain(|dir, _| budgets.contains_key(dir));
        let failures = reconciler
            .warnings()
            .into_iter()
            .map(|it| Problem::of_own_host(ProblemCode::BackupTaskFailing, it));
        let of_space = self.volumes.values().flat_map(|it| it.problems.clone());
        let (earlier, mut uploads, mut stores) =
            (cluster.backups.files.view(), Vec::new(), BTreeMap::new());
        for url in &basis.rules.stores {
            let opened = setup
                .as_ref()
                .map_err(ToString::to_string)
                .and_then(|it| it.stores[url].as_ref().map_err(Clone::clone));
            let uploaded = opened.map_or_else(
                |why| Uploaded { failure: Some(why), ..Uploaded::default() },
                |it| reconciler.uploaded(it.directory.dir()),
            );
            stores.extend(uploaded.listing.clone().map(|it| (url.clone(), it)));
            let report = upload_report(cluster, reconciler, url.to_string(), uploaded);
            log(earlier.uploads.iter().find(|it| it.url == report.url), &report);
            uploads.push(report);
        }
        View {
            uploads,
            stores,
            problems: of_space.chain(failures).chain(losses(reconciler)).collect(),
            dispute: reconciler.dispute(),
            forecasts: self.volumes.values().filter_map(|it| it.forecast.clone()).collect(),
            fetched: (!budgets.is_empty() && !reconciler.is_fetching()).then_some(latest),
            budgets,
            copied: reconciler.copied(),
            is_repairing: !reconciler.is_settled(),
            has_other_keys: reconciler.has_other_keys(),
            outgrown: self.volumes.values().filter_map(|it| it.outgrown).max(),
            awaited: reconciler.awaited_backup(),
            reliefs: self.reliefs,
            emptied: self.emptied,
        }
    }
}

fn upload_report(
    cluster: &AgentContext,
    reconciler: &Reconciler,
    url: String,
    uploaded: Uploaded,
) -> UploadReport {
    let Uploaded {
        listing,
        backup,
        verified,
        until_ms,
        progress,
        failure,
        warning,
        is_deletion_denied,
    } = uploaded;
    let unstored = cluster.backups.deltas.lock().unstored.clone();
    let is_uploader = listing.is_some() || cluster.leader_term().is_some();
    UploadReport {
        url,
        backup: backup.map(String::from),
        verified: verified.map(String::from),
        uploaded_ms: until_ms,
        progress,
        failure,
        source_failure: unstored.or_else(|| reconciler.uncopied()).filter(|_| is_uploader),
        warning,
        deletion_denied: is_deletion_denied,
    }
}

fn log(earlier: Option<&UploadReport>, UploadReport { url, failure, backup, .. }: &UploadReport) {
    if let Some(why) = failure.as_ref().filter(|_| earlier.is_none_or(|it| it.failure != *failure))
    {
        tracing::warn!("backups: {url}: {why}");
    }
    if let Some(id) = backup.as_ref().filter(|_| earlier.is_none_or(|it| it.backup != *backup)) {
        tracing::info!("backup {id} uploaded to {url}");
    }
}

/// `status` shows one problem for each code and subject.
fn losses(reconciler: &Reconciler) -> impl Iterator<Item = Problem> {
    let mut texts = BTreeMap::<_, Vec<_>>::new();
    for loss in reconciler.saved().lost {
        texts.entry(loss.location.clone()).or_default().push(loss.to_string());
    }
    texts.into_iter().map(|(location, texts)| {
        Problem::new(ProblemCode::HistoryLost, Subject::Destination(location), texts.join("; "))
            .advising(LOSS_REMEDY)
    })
}
