//! Keeps a copy of the stock etcd that this host runs in each off-host destination, for a rebuild.
//!
//! Every agent checks that the copy exists. The leader agent stores a missing one at once, and each
//! other agent only after its own delay, so that one upload is the rule. Copies that no host runs are
//! deleted eventually.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use backup::{BINARY_BYTES_MAX, Store, binary_digest};
use bucket::Refusal;
use control::Entry;
use host::{BinaryDigest, BinaryReport};
use spec::{BackupSpec, Binary, ClusterSpec};
use supervise::process::FileStamp;
use tokio::time::{Instant, sleep};

use super::{POLL_INTERVAL, destination::Destination, dirs, error::BackupError, remote};
use crate::{cluster::AgentContext, hosts};

const RECHECK: Duration = Duration::from_secs(60);
/// The time that each agent leaves to those before it in the spec.
const TURN: Duration = Duration::from_secs(60);
/// A failed upload may have sent the whole file, so the pause grows to this.
const PAUSE_MAX: Duration = Duration::from_secs(30 * 60);
const PRUNE_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
const WRITE_MAX: Duration = Duration::from_secs(5 * 60);

/// The state of one binary in one destination.
#[derive(Default)]
struct StoredCopy {
    /// The host's file when it was read, with its digest and length.
    file: Option<(FileStamp, String, u64)>,
    missing_since: Option<Instant>,
    /// After a failed upload: the pause, its end, and the cause.
    failed: Option<(Duration, Instant, String)>,
}

/// Adds its results to the destination's `KitReport`. Runs apart from the kit, so that a slow upload
/// never delays a revocation.
pub(super) async fn maintain(cluster: &Arc<AgentContext>, to: &Destination) {
    let mut copies: BTreeMap<PathBuf, StoredCopy> = BTreeMap::new();
    let (mut checked, mut due) = (None, Instant::now());
    let mut pruned: Option<Instant> = None;
    loop {
        sleep(cluster.cadence.pause(POLL_INTERVAL)).await;
        let Ok(Some(spec)) = cluster.spec() else { continue };
        let has_stock = spec.nodes.iter().any(|it| it.binary != Binary::InTree);
        let Some(desired) = &spec.backup else { continue };
        if copies.is_empty() && !has_stock || !is_wanted(cluster, desired, to) {
            continue;
        }
        // A new backup also causes a check, so that `backup create` replaces a deleted copy.
        let state = cluster.control.state();
        let inputs = Some((state.spec_revision(), state.backup.clone(), cluster.leader_term()));
        if inputs == checked && Instant::now() < due {
            continue;
        }
        let (paths, mut reports) = (own_binaries(cluster, &spec), Vec::new());
        copies.retain(|path, _| paths.contains(path));
        for path in paths {
            let copy = copies.entry(path.clone()).or_default();
            let result = Box::pin(copy.update(cluster, &spec, to, &path)).await;
            let sha256 = copy.file.as_ref().map_or_default(|it| it.1.clone());
            reports.push(BinaryReport {
                digest: BinaryDigest { path, architecture: architecture().to_owned(), sha256 },
                is_stored: matches!(result, Ok(true)),
                failure: result.err().map(|error| error.to_string()),
            });
        }
        (checked, due) = (inputs, Instant::now() + RECHECK);
        if let Some(kit) = cluster.backups.kits.lock().get_mut(&to.name()) {
            pruned.take_if(|at| at.elapsed() >= PRUNE_INTERVAL || kit.binaries != reports);
            kit.binaries = reports;
        }
        if pruned.is_none() && !copies.is_empty() {
            match Box::pin(prune(cluster, &spec, to)).await {
                Ok(is_done) => pruned = is_done.then(Instant::now),
                Err(error) => tracing::warn!("cannot prune the binaries in {}: {error}", to.name()),
            }
        }
    }
}

/// Returns false if it is not known yet which binaries the hosts run.
async fn prune(
    cluster: &Arc<AgentContext>,
    spec: &ClusterSpec,
    to: &Destination,
) -> Result<bool, BackupError> {
    let state = cluster.control.state();
    let (Some(lineage), Some(desired), false) =
        (state.serving_lineage(), &spec.backup, state.has_pending_spec())
    else {
        return Ok(false);
    };
    let (answers, mut in_use) = (hosts::ask_all_hosts(cluster, spec, None).await, Vec::new());
    for node in &spec.nodes {
        let Binary::Path(path) = &node.binary else { continue };
        let answer = answers.iter().find(|it| it.host.is_empty() || it.host == node.host);
        let kit = answer.and_then(|it| it.facts.as_ref().ok()?.kits.get(&to.name()));
        let report = kit.and_then(|it| it.binaries.iter().find(|it| it.digest.path == *path));
        let Some(report) = report.filter(|it| it.is_stored) else { return Ok(false) };
        in_use.push((path.clone(), report.digest.sha256.clone()));
    }
    let store = to.open(cluster, desired, (&spec.name, &lineage.uuid.to_string())).await?;
    let (there, now_s) = (store.clone(), cluster.now_ms() / 1000);
    let host = cluster.host.name().unwrap_or("local").to_owned();
    let deleted = run(cluster, &store, move || match there.prune_binaries(&in_use, now_s, &host) {
        // The hosts' credentials need not allow deletions.
        Err(error) if Refusal::of(&error) == Some(Refusal::Denied) => Ok(Vec::new()),
        result => result,
    });
    for name in deleted.await? {
        let text = format!(
            "deleted {name} from {}, because no host has run that etcd for 90 days",
            to.name()
        );
        tracing::info!("{text}");
        // The log has it, and no data is affected.
        drop(cluster.control.commit(Entry::event(text)).await);
    }
    Ok(true)
}

/// A directory on the host gets a copy only if there is no other kind, because it may be copied
/// elsewhere by other means.
fn is_wanted(cluster: &AgentContext, desired: &BackupSpec, to: &Destination) -> bool {
    let kits = cluster.backups.kits.lock();
    let is_on_host = |to: &Destination| kits.get(&to.name()).is_some_and(|it| it.is_on_host);
    desired.include_ca
        && kits.get(&to.name()).is_some_and(|it| it.stamp.is_some())
        && (!is_on_host(to) || Destination::all(desired).iter().all(is_on_host))
}

/// Only those that `agent.toml` allows, because a spec could otherwise publish any file.
fn own_binaries(cluster: &AgentContext, spec: &ClusterSpec) -> Vec<PathBuf> {
    let rules = cluster.host.desired.rules();
    let own = spec.nodes.iter().filter(|node| rules.is_none_or(|(_, host)| node.host == host));
    let mut paths = Vec::new();
    for node in own {
        if let Binary::Path(path) = &node.binary
            && rules.is_none_or(|(allow, _)| allow.permits_binary(path))
            && !paths.contains(path)
        {
            paths.push(path.clone());
        }
    }
    paths
}

/// As `uname -m` names it.
fn architecture() -> &'static str {
    if cfg!(target_arch = "powerpc64") { "ppc64le" } else { std::env::consts::ARCH }
}

impl StoredCopy {
    /// Returns whether the destination has the copy.
    async fn update(
        &mut self,
        cluster: &Arc<AgentContext>,
        spec: &ClusterSpec,
        to: &Destination,
        path: &Path,
    ) -> Result<bool, BackupError> {
        let (sha256, bytes) = self.identify(path).await?;
        let uuid = cluster.control.state().serving_lineage().map(|it| it.uuid.to_string());
        let Some((desired, uuid)) = spec.backup.as_ref().zip(uuid) else { return Ok(false) };
        let store = to.open(cluster, desired, (&spec.name, &uuid)).await?;
        let (file, there) = (path.to_owned(), store.clone());
        if run(cluster, &store, move || there.has_binary(&file, &sha256, bytes)).await? {
            (self.missing_since, self.failed) = (None, None);
            return Ok(true);
        }
        let host = cluster.host.name().unwrap_or("local").to_owned();
        let before = spec.nodes.iter().take_while(|node| node.host != host).count();
        let delay = TURN * u32::try_from(before + 1).unwrap_or(1);
        let missing_for = self.missing_since.get_or_insert_with(Instant::now).elapsed();
        if cluster.leader_term().is_none() && missing_for < delay {
            return Ok(false);
        }
        if let Some((.., cause)) = self.failed.as_ref().filter(|it| Instant::now() < it.1) {
            return Err(io::Error::other(cause.clone()).into());
        }
        let (file, there) = (path.to_owned(), store.watched());
        let written = run(cluster, &store, move || there.write_binary(&file, read(&file)?, &host));
        if let Err(error) = written.await {
            let last = self.failed.as_ref().map(|it| it.0);
            let pause = base::Backoff::new(POLL_INTERVAL, PAUSE_MAX).after(last);
            self.failed = Some((pause, Instant::now() + pause, error.to_string()));
            return Err(error);
        }
        (self.missing_since, self.failed) = (None, None);
        Ok(true)
    }

    /// The digest and length of the host's file, which is read again only if it has changed.
    async fn identify(&mut self, path: &Path) -> Result<(String, u64), BackupError> {
        let (path, known) = (path.to_owned(), self.file.take());
        let file = remote::blocking(move || {
            let stamp =
                FileStamp::of(&path).ok_or_else(|| io::Error::other("the host lacks it"))?;
            if let Some(known) = known.filter(|it| it.0 == stamp) {
                return Ok(known);
            }
            let content = read(&path)?;
            Ok((stamp, binary_digest(&content), content.len() as u64))
        });
        let (_, sha256, bytes) = self.file.insert(file.await?);
        Ok((sha256.clone(), *bytes))
    }
}

/// The copy is not encrypted, so anything but a program is refused.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    if fs::metadata(path)?.is_file() {
        fs::File::open(path)?.take(BINARY_BYTES_MAX + 1).read_to_end(&mut content)?;
    }
    if !content.starts_with(b"\x7fELF") || content.len() as u64 > BINARY_BYTES_MAX {
        return Err(io::Error::other(
            "it is not a Linux executable of at most 512 MiB. Set `binary` to etcd itself",
        ));
    }
    Ok(content)
}

/// An object store has its own timeouts, which depend on the progress.
async fn run<T: Send + 'static>(
    cluster: &AgentContext,
    store: &Store,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, BackupError> {
    if store.is_local() {
        return dirs::in_dir(cluster, store.dir(), WRITE_MAX, work).await;
    }
    remote::blocking(move || Ok(work()?)).await
}
