//! Reports a cluster that runs again after a rebuild has replaced it. The two clusters share only
//! their backup destinations, where the rebuild kits show which one replaced the other.
//!
//! The new cluster knows that the old one runs because its files change between two checks, so no
//! clocks are compared (R15). Anyone who can write there can forge this evidence, so nothing is stopped.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

use backup::{BackupId, Directory, RebuildKit, Store};
use futures::future::join_all;
use host::problem::{Problem, ProblemCode, Subject};
use spec::BackupSpec;
use tokio::time::{Duration, Instant, timeout};

use super::{destination::Destination, dirs, error::BackupError, remote};
use crate::{
    admission::Operation,
    background::{Periodic, Round},
    cluster::AgentContext,
};

/// Requests to an object store are billed, so only the leader agent checks one, and less often.
const STORE_INTERVAL: Duration = Duration::from_secs(60);
/// A listing takes one request for this many files. Longer listings are repeated less often.
const PAGE_FILES: usize = 1000;
const CHECK_MAX: Duration = Duration::from_secs(4 * 60);
/// A replaced cluster is reported for this long after it has written.
const QUIET_MINUTES: u64 = 10;
/// A store that refuses overwrites keeps every kit, so it gets one only this often.
const NEW_KIT_INTERVAL_MS: u64 = QUIET_MINUTES * 60_000 / 2;

/// The periodic check of all destinations.
#[derive(Debug, Default)]
pub(crate) struct ReplacementCheck(BTreeMap<Destination, Watch>);

#[derive(Debug, Default)]
struct Watch {
    due: Option<Instant>,
    relatives: Relatives,
}

/// By the location of their backups.
type Relatives = BTreeMap<PathBuf, Relative>;

/// A cluster on the other side of a rebuild.
#[derive(Debug, Clone, Copy)]
enum Relative {
    Successor,
    Predecessor(Files),
}

/// The last observation of a replaced cluster's files.
#[derive(Debug, Clone, Copy)]
struct Files {
    kit_written_ms: u64,
    /// The highest state ever listed, so that a deletion is not taken for a write.
    last: Option<BackupId>,
    checks_until_listing: usize,
    changed: Option<Instant>,
}

impl Periodic for ReplacementCheck {
    const NAME: &'static str = "replaced clusters";
    const PERIOD: Duration = Duration::from_secs(15);
    const ADMISSION: Option<Operation> = Some(Operation::Upload);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let Some((own, desired)) = own_kit(cluster) else {
            self.0.clear();
            return Round::Done;
        };
        let is_leader = cluster.leader_term().is_some();
        let mut all = Destination::all(&desired);
        all.retain(|to| is_leader || matches!(to, Destination::Directory(_)));
        let (own, desired, mut checks) = (&own, &desired, Vec::new());
        for to in all {
            let mut watch = self.0.remove(&to).unwrap_or_default();
            checks.push(async move {
                if watch.due.is_none_or(|due| due <= Instant::now()) {
                    let is_store = matches!(to, Destination::Store(_));
                    watch.due = is_store.then(|| Instant::now() + STORE_INTERVAL);
                    let before = watch.relatives.clone();
                    match Box::pin(check(cluster, desired, &to, own.clone(), before)).await {
                        Ok(relatives) => watch.relatives = relatives,
                        // The tasks that write to a destination report its failures.
                        Err(error) => tracing::debug!("cannot check {}: {error}", to.name()),
                    }
                }
                (to, watch)
            });
        }
        self.0 = join_all(checks).await.into_iter().collect();
        let now = Instant::now();
        let found = self.0.iter().flat_map(|(to, it)| problems(&to.name(), &it.relatives, now));
        let first = found.min_by_key(|it| it.code != ProblemCode::ClusterReplaced);
        cluster.tasks.set_problem(Self::NAME, first);
        Round::Reported { is_failing: false }
    }
}

/// The part of this cluster's kit that the check needs. `None` if it cannot take part in a rebuild.
fn own_kit(cluster: &AgentContext) -> Option<(RebuildKit, BackupSpec)> {
    let (state, spec) = (cluster.control.state(), cluster.spec().ok()??);
    let desired = spec.backup.clone().filter(|it| it.key_file.is_some())?;
    let kit = RebuildKit {
        cluster: spec.name.clone(),
        uuid: state.lineage()?.uuid.to_string(),
        written_ms: cluster.now_ms(),
        issuers: state.trust.issuers.clone(),
        revoked: state.trust.revoked.clone(),
        ..RebuildKit::default()
    };
    (!kit.issuers.is_empty()).then_some((kit, desired))
}

async fn check(
    cluster: &Arc<AgentContext>,
    desired: &BackupSpec,
    to: &Destination,
    own: RebuildKit,
    before: Relatives,
) -> Result<Relatives, BackupError> {
    let keyring = dirs::keyring(cluster, desired).await?;
    let (disk, now) = (cluster.host.settings.disk.clone(), Instant::now());
    // The kit's own task uses the host's name for its draft.
    let writer = format!("{}.replaced", cluster.host.name().unwrap_or("local"));
    let directory = to.open(cluster, desired, (&own.cluster, &own.uuid)).await?;
    let directory = directory.with_keyring(keyring.clone());
    let work = move |stores: Vec<Store>| {
        let stores = Vec::from_iter(stores.into_iter().map(|it| it.with_keyring(keyring.clone())));
        examine(&stores, (&directory, &own), &before, &writer, now)
    };
    match to {
        Destination::Directory(dir) => {
            dirs::is_usable(cluster, dir).await?;
            let path = dir.clone();
            let work = move || backup::stores_below(&disk, &path).map(work);
            dirs::in_dir(cluster, dir, CHECK_MAX, work).await
        }
        Destination::Store(url) => {
            let (bucket, _) = remote::open(cluster, desired, url).await?;
            let work = remote::blocking(move || Ok(work(backup::stores_at(&disk, &bucket)?.0)));
            timeout(CHECK_MAX, work).await.map_err(io::Error::from)?
        }
    }
}

/// Finds the relatives among the stores of one destination. Blocks.
fn examine(
    stores: &[Store],
    (directory, own): (&Directory, &RebuildKit),
    before: &Relatives,
    writer: &str,
    now: Instant,
) -> Relatives {
    let is_own = |store: &Store| store.is_of(&own.cluster, &own.uuid);
    let mut relatives = Relatives::new();
    for store in stores.iter().filter(|it| it.is_named(&own.cluster) && !is_own(it)) {
        let known = before.get(store.dir()).copied();
        // A failed read is no evidence either way.
        let found = relative(store, own, known, now).unwrap_or(known);
        relatives.extend(found.map(|it| (store.dir().to_owned(), it)));
    }
    if relatives.values().any(|it| matches!(it, Relative::Successor))
        && let Err(error) = touch_kit(directory, own.written_ms, writer)
    {
        tracing::debug!("cannot rewrite the rebuild kit in {}: {error}", directory.dir().display());
    }
    relatives
}

/// Shows the successor that this cluster runs, even if no client writes to it.
fn touch_kit(store: &Directory, written_ms: u64, writer: &str) -> io::Result<()> {
    let Some(kit) = store.read_kit()? else { return Ok(()) };
    let is_due = kit.written_ms.abs_diff(written_ms) >= NEW_KIT_INTERVAL_MS;
    let kit = RebuildKit { written_ms, ..kit };
    match store.overwrite_kit(&kit, writer) {
        Err(_) if is_due => store.write_kit(&kit, writer),
        written => written,
    }
}

fn relative(
    store: &Store,
    own: &RebuildKit,
    known: Option<Relative>,
    now: Instant,
) -> io::Result<Option<Relative>> {
    let Some(kit) = store.read_kit()? else { return Ok(None) };
    if !own.replaces(&kit) {
        return Ok(kit.replaces(own).then_some(Relative::Successor));
    }
    let before = if let Some(Relative::Predecessor(files)) = known { Some(files) } else { None };
    let remaining = before.and_then(|it| it.checks_until_listing.checked_sub(1));
    let states = if remaining.is_none() { store.list_states()? } else { Vec::new() };
    let found = Files {
        kit_written_ms: kit.written_ms,
        checks_until_listing: remaining.unwrap_or(states.len() / PAGE_FILES),
        last: states.into_iter().max(),
        changed: None,
    };
    Ok(Some(Relative::Predecessor(before.map_or(found, |it| found.after(it, now)))))
}

impl Files {
    fn after(self, before: Self, now: Instant) -> Self {
        let has_written = self.kit_written_ms != before.kit_written_ms || self.last > before.last;
        let changed = if has_written { Some(now) } else { before.changed };
        Self { last: self.last.max(before.last), changed, ..self }
    }
}

fn problems(destination: &str, relatives: &Relatives, now: Instant) -> Vec<Problem> {
    let is_recent = |changed: Instant| (now - changed).as_secs() < QUIET_MINUTES * 60;
    let found = relatives.iter().filter_map(|(location, relative)| {
        let location = location.display();
        let (code, text, remedy) = match relative {
            Relative::Successor => (
                ProblemCode::ClusterReplaced,
                format!("a rebuild has replaced this cluster, according to {location}. Writes to this cluster do not reach the new one"),
                "move the clients to the new cluster, then power off and wipe this cluster's hosts. To keep this one instead, see docs/operations/rebuild.md",
            ),
            Relative::Predecessor(files) if files.changed.is_some_and(is_recent) => (
                ProblemCode::ReplacedClusterRuns,
                format!("the cluster that this one replaced has written to {location} in the last {QUIET_MINUTES} minutes, so two clusters may accept writes"),
                "move its clients to this cluster, then power off and wipe the old hosts",
            ),
            Relative::Predecessor(_) => return None,
        };
        Some(Problem::new(code, Subject::Destination(destination.to_owned()), text).advising(remedy))
    });
    found.collect()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use backup::Keyring;
    use disk::RealDisk;

    use super::*;

    struct Cluster {
        store: Store,
        kit: RebuildKit,
        relatives: Relatives,
        started: Instant,
    }

    impl Cluster {
        fn check(&mut self, other: &Self, minute: u64) -> Option<ProblemCode> {
            let now = self.started + Duration::from_secs(minute * 60);
            // The wall clock runs backwards.
            self.kit.written_ms = 1000 - minute;
            let stores = [self.store.clone(), other.store.clone()];
            self.relatives = examine(
                &stores,
                (&Directory::claim(self.store.clone()), &self.kit),
                &self.relatives,
                "h",
                now,
            );
            problems("to", &self.relatives, now).pop().map(|it| it.code)
        }
    }

    /// A cluster, its successor and a copy.
    fn clusters(root: &Path) -> [Cluster; 3] {
        let key = root.join("key");
        disk::replace(&RealDisk, &key, backup::generate_key().0.as_bytes()).unwrap();
        [("0a", "00"), ("0b", "0a"), ("0c", "00")].map(|(issuer, revoked)| {
            let issuers = BTreeMap::from([("ca".to_owned(), issuer.to_owned())]);
            let kit = RebuildKit {
                cluster: "c".to_owned(),
                uuid: issuer.repeat(4),
                issuers: [("h".to_owned(), issuers)].into(),
                revoked: [revoked.to_owned()].into(),
                ..RebuildKit::default()
            };
            let store = Store::new(Arc::new(RealDisk), root, "c", &kit.uuid)
                .with_keyring(Keyring::for_reading(&RealDisk, &key));
            std::fs::create_dir_all(store.dir()).unwrap();
            Directory::claim(store.clone()).write_kit(&kit, "h").unwrap();
            Cluster { store, kit, relatives: Relatives::new(), started: Instant::now() }
        })
    }

    #[test]
    fn both_clusters_report_an_idle_predecessor_until_one_is_gone_r15() {
        let root = tempfile::tempdir().unwrap();
        let [mut old, mut new, _] = clusters(root.path());
        assert_eq!([new.check(&old, 0), new.check(&old, 1)], [None, None]);
        assert_eq!(old.check(&new, 2), Some(ProblemCode::ClusterReplaced));
        for minute in [3, 12] {
            assert_eq!(new.check(&old, minute), Some(ProblemCode::ReplacedClusterRuns));
        }
        assert_eq!(new.check(&old, 13), None);
        let kit = new.store.dir().join(backup::KIT_FILE);
        disk::replace(&RealDisk, &kit, b"damage").unwrap();
        assert_eq!(old.check(&new, 14), Some(ProblemCode::ClusterReplaced));
        assert_eq!(std::fs::read_dir(old.store.dir().join("kits")).unwrap().count(), 1);
        disk::Disk::rename(&RealDisk, new.store.dir(), &root.path().join("moved")).unwrap();
        assert_eq!(old.check(&new, 15), None);
    }

    #[test]
    fn a_new_backup_counts_only_for_the_successor_and_a_deletion_never() {
        let root = tempfile::tempdir().unwrap();
        let [mut old, mut new, mut copy] = clusters(root.path());
        let [first, second] = [1, 2].map(|revision| {
            old.store.dir().join(format!("{}.json", BackupId { epoch: 1, revision, at_s: 0 }))
        });
        disk::replace(&RealDisk, &first, b"{}").unwrap();
        assert_eq!([new.check(&old, 0), copy.check(&old, 0)], [None, None]);
        std::fs::remove_file(first).unwrap();
        assert_eq!(new.check(&old, 1), None);
        disk::replace(&RealDisk, &second, b"{}").unwrap();
        assert_eq!(new.check(&old, 2), Some(ProblemCode::ReplacedClusterRuns));
        assert_eq!([copy.check(&old, 2), old.check(&copy, 2)], [None, None]);
    }
}
