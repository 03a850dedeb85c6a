//! Counts the backups and deltas that a change of the retention would delete, for `plan` and `apply`.

use std::{collections::BTreeSet, path::Path};

use backup::{FileId, Inventory, ListedLocation, expiring, rules_for};
use plan::{review::lowers_retention, view::Risk};
use spec::{BackupSpec, ClusterSpec};
use wire::agentpb::StoreListing;

use super::catalog::{self, Gathered};
use crate::cluster::AgentContext;

/// One risk for each destination that loses files or cannot be listed; `None` unless the retention
/// is lowered.
pub(crate) async fn retention_risks(
    cluster: &AgentContext,
    next: &ClusterSpec,
) -> Option<Vec<Risk>> {
    let current = cluster.spec().ok()??;
    let (old, new) = (current.backup.as_ref()?, next.backup.as_ref()?);
    if !lowers_retention(old, new) {
        return None;
    }
    let Gathered { catalog, mut problems } =
        Box::pin(catalog::gather(cluster, StoreListing::Cached)).await;
    let (mut texts, mut listed, now_s) = (Vec::new(), BTreeSet::new(), cluster.now_ms() / 1000);
    for ListedLocation { store, inventory } in catalog.sources() {
        let location = store.dir().display().to_string();
        // Several agents may have listed an object store.
        if store.dir().parent().is_some_and(|it| !listed.insert(it)) && !store.is_local() {
            continue;
        }
        let Some((old, new)) = rules_for(old, store).zip(rules_for(new, store)) else { continue };
        let rules = [old, new];
        let host = cluster.host.name().filter(|_| store.is_local()).map(|it| format!("{it}:"));
        let host = host.unwrap_or_default();
        texts.extend(
            losses(inventory, &rules, now_s).map(|it| format!("deletes {it} in {host}{location}")),
        );
    }
    let unlisted = new.stores.iter().filter(|url| {
        old.keep != new.keep
            && old.stores.contains(url)
            && !listed.contains(Path::new(&url.to_string()))
    });
    problems.extend(unlisted.map(|url| format!("no agent has listed {url}")));
    texts.extend(
        problems.iter().map(|it| format!("may delete backups that were not counted: {it}")),
    );
    Some(texts.into_iter().map(Risk::irreversible).collect())
}

/// Describes what the second rules delete and the first ones keep.
fn losses(files: &Inventory, rules: &[BackupSpec; 2], now_s: u64) -> Option<String> {
    let [old, new] = rules.each_ref().map(|it| expiring(files, it, now_s));
    let goes = |file| new.contains(&file) && !old.contains(&file);
    let count = files.backups.iter().filter(|it| goes(FileId::Backup(it.id))).count();
    let backups = format!("{count} of the {} backups", files.backups.len());
    match files.deltas.iter().rfind(|(id, _)| goes(FileId::Delta(*id))) {
        Some((last, _)) => {
            let until = humantime::format_rfc3339_seconds(last.end.taken());
            let backups = if count > 0 { format!("{backups} and ") } else { String::new() };
            Some(format!("{backups}the deltas up to {until}"))
        }
        None => (count > 0).then_some(backups),
    }
}
