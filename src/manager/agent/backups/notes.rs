//! Warnings for `plan`, `apply` and `adopt`: about backups that a new cluster would ignore, and data that deltas omit.

use std::{collections::BTreeMap, sync::Arc};

use backup::{Catalog, ListedLocation, stores_at, stores_in};
use base::flags::parse_bool;
use bucket::Bucket;
use disk::Disk;
use plan::{Observation, Process};
use spec::ClusterSpec;

/// Returns one warning line for each earlier cluster with this name that has backups, to show
/// before an empty cluster is created, and one for each destination that cannot be listed. Blocks.
#[must_use]
pub fn earlier_backups(disk: &Arc<dyn Disk>, spec: &ClusterSpec, buckets: &[Bucket]) -> String {
    let directories = spec.backup.iter().flat_map(|desired| &desired.to).map(|to| {
        // A directory that cannot be opened at all is created or reported by the check of `[backup]`.
        (to.display().to_string(), stores_in(disk, to, Some(&spec.name)).unwrap_or_default())
    });
    let buckets = buckets.iter().map(|bucket| {
        let found = stores_at(disk, bucket).map(|it| it.0.into_iter().map(Ok).collect());
        (bucket.url().to_string(), found.unwrap_or_else(|error| vec![Err(error)]))
    });
    let (mut clusters, mut unreadable) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    for (to, mut stores) in directories.chain(buckets) {
        stores.retain(|store| !store.as_ref().is_ok_and(|it| !it.is_named(&spec.name)));
        for listed in stores.into_iter().map(|store| ListedLocation::list(store?)) {
            match listed {
                Ok(it) => clusters.entry(it.store.directory_name().to_owned()).or_default().push(it),
                Err(error) => unreadable.push(format!("warning: cannot list {to}: {error}. It may have backups of an earlier cluster, and `apply` creates an EMPTY one\n")),
            }
        }
    }
    let lines = clusters.into_iter().filter_map(|(name, sources)| {
        let location = sources.first()?.store.dir().display().to_string();
        let latest = Catalog::new(sources).ranges().pop()?.last;
        let time = humantime::format_rfc3339_seconds(latest.taken());
        Some(format!(
            "warning: {location} has backups of an earlier cluster named {}, at least up to revision {} at {time}. `apply` creates an EMPTY cluster. To get the keys back, run `etcd-manager restore --from {name}`\n",
            spec.name, latest.revision
        ))
    });
    lines.chain(unreadable).collect()
}

/// A warning if any node serves API v2, according to the spec or its running configuration.
#[must_use]
pub fn v2_warning(spec: &ClusterSpec, observation: Option<&Observation>) -> Option<String> {
    let serving = spec.nodes.iter().filter(|node| {
        let observed = observation.and_then(|it| it.nodes.iter().find(|it| it.name == node.name));
        let running = match observed.and_then(|it| it.process.known()) {
            Some(Process::Running(run)) => run.launch.environment.get("ETCD_ENABLE_V2"),
            _ => None,
        };
        let settings = [running, node.flags.get("enable-v2")].map(|it| parse_bool(it?).ok());
        // etcd 3.3 serves it by default.
        let version = observed.and_then(|it| it.status.known()).map(|it| &it.version);
        let is_default = version.is_some_and(|version| version.starts_with("3.3."));
        settings.contains(&Some(true)) || is_default && !settings.contains(&Some(false))
    });
    let names: Vec<&str> = serving.map(|node| node.name.as_str()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "API v2 is enabled on {}, and its keys are only in full backups, not in deltas. A restore loses the v2 writes since the backup. `etcd-manager migrate-v2` moves the keys to API v3",
            names.join(", ")
        )
    })
}
