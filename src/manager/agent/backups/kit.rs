//! Keeps the rebuild kit current in every backup destination.
//!
//! Every agent checks every destination, so the kit does not depend on one host's access. An agent
//! writes only after it has caught up with the leader agent, and only if the stored kit differs.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use backup::{
    Depth, Directory, FileId, KIT_VERSION, KITS_KEPT, Keyring, RebuildKit, is_unusable_kit,
};
use control::ControlState;
use disk::Disk;
use host::KitReport;
use host::problem::ProblemCode;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use spec::{BackupSpec, ClusterSpec, StoreUrl};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::{
    POLL_INTERVAL, binaries, destination::Destination, dirs, error::BackupError,
    files::measure::device, remote,
};
use crate::{
    admission::Operation,
    background::{Periodic, Round},
    certificate_dirs,
    cluster::{AgentContext, backup_files::Request},
    group_membership::catch_up::catch_up,
};

/// The interval at which an unchanged kit is read again.
const RECHECK: Duration = Duration::from_secs(60);
/// The time that `doctor` waits for an object store.
const READ_MAX: Duration = Duration::from_secs(10);
/// An older kit is rewritten, so that a bucket's lifecycle rules do not delete it.
const AGE_MAX_MS: u64 = 24 * 60 * 60 * 1000;
/// More than one, because a host that has not seen a change yet may write last.
const REWRITES_MAX: u32 = 3;
const DISPUTED: &str = "its kit keeps being replaced by one with other backup keys or CA certificates. Give every host the same key file and CA bundle";
const PAUSE_MAX: Duration = Duration::from_secs(60);
const WRITE_MAX: Duration = Duration::from_secs(2 * 60);
/// A follower agent leaves an object store to the leader agent for this long.
const FOLLOWER_DELAY: Duration = Duration::from_secs(3);

/// Keeps one task running for each destination, so that a slow one does not delay the others.
#[derive(Debug, Default)]
pub(crate) struct Kits(BTreeMap<Destination, oneshot::Receiver<()>>);

impl Periodic for Kits {
    const NAME: &'static str = "rebuild kit";
    const PROBLEM: ProblemCode = ProblemCode::BackupTaskFailing;
    const PERIOD: Duration = POLL_INTERVAL;
    const ADMISSION: Option<Operation> = Some(Operation::Upload);

    async fn activate(&mut self, cluster: &Arc<AgentContext>) -> Round {
        let desired = cluster.spec().ok().flatten().and_then(|spec| spec.backup.clone());
        let Some(desired) = desired.filter(|it| it.key_file.is_some()) else {
            self.suspend(cluster);
            return Round::Done;
        };
        let all = Destination::all(&desired);
        self.0.retain(|to, _| all.contains(to));
        cluster.backups.kits.lock().retain(|name, _| all.iter().any(|to| to.name() == *name));
        for to in all {
            self.0.entry(to.clone()).or_insert_with(|| {
                let cluster = cluster.clone();
                host::spawn_owned(async move {
                    let kit = Box::pin(maintain(cluster.clone(), to.clone()));
                    tokio::join!(kit, binaries::maintain(&cluster, &to));
                })
            });
        }
        // The backup schedule reports an unreadable key file.
        let own = host_keys(cluster, &desired).await.unwrap_or_default();
        let state = cluster.control.state();
        let exposed =
            state.trust.ca.iter().flat_map(|ca| &ca.recipients).find(|it| own.contains(it));
        cluster.tasks.set_warning(Self::NAME, Self::PROBLEM, exposed.map(|key| format!(
            "this host can decrypt the stored CA, because its backup key file has the offline key {key}. Remove that key from the file"
        )));
        let is_failing = cluster.backups.kits.lock().values().any(|it| it.failure.is_some());
        Round::Reported { is_failing }
    }

    fn suspend(&mut self, cluster: &AgentContext) {
        self.0.clear();
        cluster.backups.kits.lock().clear();
    }
}

/// Identifies the part of the control state that a kit is made from.
pub(crate) fn stamp(state: &ControlState) -> String {
    let trust = &state.trust;
    let content = (
        state.lineage().map(|it| it.uuid),
        (state.spec_revision(), state.reached_revision),
        (&trust.issuers, &trust.revoked, trust.issued.keys().collect::<Vec<_>>()),
        trust.ca.as_ref().map(|ca| (&ca.digest, &ca.recipients)),
    );
    base::hex(&Sha256::digest(serde_json::to_vec(&content).unwrap_or_default())[..16])
}

/// The public keys whose private keys are in this host's key file.
pub(crate) async fn host_keys(
    cluster: &AgentContext,
    desired: &BackupSpec,
) -> Result<Vec<String>, BackupError> {
    Ok(dirs::keyring(cluster, desired).await?.public_keys().to_vec())
}

async fn maintain(cluster: Arc<AgentContext>, to: Destination) {
    let (mut checked, mut due, mut pause) = (None, Instant::now(), None);
    let rewrites = Arc::new(Mutex::new(Rewrites::default()));
    loop {
        let state = cluster.control.state();
        let spec = cluster.spec().ok().flatten();
        let bundle = spec.map(|spec| certificate_dirs::bundle(&cluster, &spec));
        // A new backup also causes a check, so that `backup create` replaces a deleted kit.
        let emptied = cluster.backups.files.view().emptied;
        let inputs = Some((stamp(&state), bundle, state.backup.clone(), emptied));
        if inputs != checked || Instant::now() >= due {
            if matches!(to, Destination::Store(_)) && cluster.leader_term().is_none() {
                sleep(FOLLOWER_DELAY).await;
            }
            if catch_up(&cluster).await.is_ok() {
                let report = update(&cluster, &to, rewrites.clone()).await;
                let report = report.unwrap_or_else(|error| KitReport {
                    failure: Some(error.to_string()),
                    ..KitReport::default()
                });
                let backoff = base::Backoff::new(POLL_INTERVAL, PAUSE_MAX);
                pause = report.stamp.is_none().then(|| backoff.after(pause));
                (checked, due) = (inputs, Instant::now() + pause.unwrap_or(RECHECK));
                let mut kits = cluster.backups.kits.lock();
                let binaries = kits.remove(&to.name()).map_or_default(|it| it.binaries);
                kits.insert(to.name(), KitReport { binaries, ..report });
            }
        }
        sleep(cluster.cadence.pause(POLL_INTERVAL)).await;
    }
}

/// Returns an empty report if there is nothing to write yet, or another task reports the obstacle.
async fn update(
    cluster: &Arc<AgentContext>,
    to: &Destination,
    rewrites: Arc<Mutex<Rewrites>>,
) -> Result<KitReport, BackupError> {
    let state = cluster.control.state();
    let spec = cluster.spec().map_err(BackupError::invalid_spec)?;
    let found =
        spec.as_deref().and_then(|spec| Some((spec, spec.backup.as_ref()?, kit_of(&state, spec)?)));
    let Some((spec, desired, kit)) = found else { return Ok(KitReport::default()) };
    let keyring: Keyring = dirs::keyring(cluster, desired).await.unwrap_or_default();
    if keyring.recipients().is_empty() {
        return Ok(KitReport::default());
    }
    if let Destination::Directory(dir) = to
        && dirs::is_usable(cluster, dir).await.is_err()
    {
        return Ok(KitReport::default());
    }
    let store = to.open(cluster, desired, (&kit.cluster, &kit.uuid)).await?;
    let ca_bundle = certificate_dirs::bundle(cluster, spec);
    if ca_bundle.is_empty() && kit.ca.is_some() {
        return Err(io::Error::other("this host's CA bundle cannot be read").into());
    }
    let kit = RebuildKit { ca_bundle, written_ms: cluster.now_ms(), ..kit };
    let (dir, host) = (store.dir().to_owned(), cluster.host.name().unwrap_or("local").to_owned());
    let is_on_host = match to {
        Destination::Directory(to) => {
            let mut own: Vec<PathBuf> = spec.nodes.iter().map(|it| it.data_dir.clone()).collect();
            own.extend(["/".into(), cluster.host.settings.state_dir.clone()]);
            let (disk, path) = (cluster.host.settings.disk.clone(), to.clone());
            dirs::in_dir(cluster, &dir, WRITE_MAX, move || {
                Ok(shares_file_system(&*disk, &path, &own))
            })
            .await?
        }
        Destination::Store(_) => false,
    };
    rewrites.lock().track(&kit, keyring.recipients());
    let work = move || refresh(&store.with_keyring(keyring), &kit, &host, &rewrites);
    let is_stored = match to {
        Destination::Directory(_) => dirs::in_dir(cluster, &dir, WRITE_MAX, work).await?,
        Destination::Store(_) => {
            let work = timeout(WRITE_MAX, remote::blocking(move || Ok(work()?)));
            work.await.map_err(io::Error::from)??
        }
    };
    let location = dir.display().to_string();
    Ok(KitReport {
        location,
        stamp: is_stored.then(|| stamp(&state)),
        checked_ms: cluster.now_ms(),
        is_on_host,
        ..KitReport::default()
    })
}

fn shares_file_system(disk: &dyn Disk, dir: &Path, others: &[PathBuf]) -> bool {
    let own = device(disk, dir);
    others.iter().any(|other| disk.attributes(other).ok().map(|it| it.device) == own)
}

/// Reads the kit and the newest manifest from each object store now, and lists its deltas. Returns the
/// faults.
pub(crate) async fn check_stores(cluster: &AgentContext) -> Vec<String> {
    let uuid = cluster.control.state().serving_lineage().map(|it| it.uuid.to_string());
    let (Some(uuid), Ok(Some(spec))) = (uuid, cluster.spec()) else { return Vec::new() };
    let Some(desired) = &spec.backup else { return Vec::new() };
    let (name, uuid) = (&spec.name, &uuid);
    let checks = desired.stores.iter().map(|url| async move {
        let read = async {
            let loss = find_loss(cluster, url).await?;
            if !desired.include_ca {
                return Ok((true, loss));
            }
            let store =
                Destination::Store(url.clone()).open(cluster, desired, (name, uuid)).await?;
            let store = store.with_keyring(dirs::keyring(cluster, desired).await?);
            let has_kit = remote::blocking(move || Ok(store.read_kit()?.is_some())).await?;
            Ok::<_, BackupError>((has_kit, loss))
        };
        let cause = match timeout(READ_MAX, Box::pin(read)).await {
            Ok(Ok((true, None))) => return None,
            Ok(Ok((false, _))) => "its rebuild kit is missing".to_owned(),
            Ok(Ok((true, Some(loss)))) => loss,
            Ok(Err(error)) => error.to_string(),
            Err(_elapsed) => format!("no answer within {READ_MAX:?}"),
        };
        let purpose = if desired.include_ca { "rebuild" } else { "restore" };
        Some(format!("cannot confirm a {purpose} from {url}: {cause}"))
    });
    futures::future::join_all(checks).await.into_iter().flatten().collect()
}

/// Why the latest state cannot be restored from a store to which this agent uploads.
async fn find_loss(cluster: &AgentContext, url: &StoreUrl) -> Result<Option<String>, BackupError> {
    let Some(known) = cluster.backups.files.view().stores.get(url).cloned() else {
        return Ok(None);
    };
    let gap = known.inventory.gap_after();
    let lost =
        remote::blocking(move || Ok(backup::first_loss(&known.store, &known.inventory)?)).await?;
    // The reconciler repairs that, and reports any loss of older history.
    let depth = if lost.is_some() { Depth::Latest } else { Depth::Names };
    cluster.backups.files.request(Request::Relist(depth));
    let after = match lost {
        Some(FileId::Backup(_)) => {
            return Ok(Some("its latest backup is missing or damaged".to_owned()));
        }
        Some(FileId::Delta(id)) => Some(id.after),
        None => gap,
    };
    Ok(after.map(|after| format!("it lacks deltas after revision {after}")))
}

/// The kit of a serving cluster, without its time and CA bundle.
fn kit_of(state: &ControlState, spec: &ClusterSpec) -> Option<RebuildKit> {
    let (recorded, trust) = (state.spec.as_ref()?, &state.trust);
    // The recorded spec may have been refused or rolled back. Its [backup] is in force regardless.
    let reached = state.earlier_specs.iter().find(|it| it.revision == state.reached_revision);
    let reached = reached.filter(|it| {
        spec::parse(&spec.source, &it.text).is_ok_and(|it| it.spec.backup == spec.backup)
    });
    let (spec_revision, text) =
        reached.map_or((recorded.revision, &recorded.text), |it| (it.revision, &it.text));
    Some(RebuildKit {
        version: KIT_VERSION,
        cluster: spec.name.clone(),
        uuid: state.serving_lineage()?.uuid.to_string(),
        spec: text.clone(),
        spec_source: recorded.source.clone(),
        spec_revision,
        issuers: trust.issuers.clone(),
        revoked: trust.revoked.clone(),
        issued: trust.issued.values().cloned().collect(),
        ca: trust.ca.clone().filter(|_| spec.backup.as_ref().is_some_and(|it| it.include_ca)),
        ..RebuildKit::default()
    })
}

/// Counts how often this host has written one kit over that of a host with other keys or CA
/// certificates. Such hosts would otherwise take turns forever, and fill a write-once bucket.
#[derive(Debug, Default)]
struct Rewrites {
    kit: RebuildKit,
    recipients: Vec<String>,
    count: u32,
}

impl Rewrites {
    /// Restarts the count daily and at any change, so that the limit never delays new content.
    fn track(&mut self, kit: &RebuildKit, recipients: &[String]) {
        if self.recipients != recipients || !is_current(self.kit.clone(), kit) {
            *self = Self { kit: kit.clone(), recipients: recipients.to_vec(), count: 0 };
        }
    }
}

/// Writes the kit unless the store has a recent, equal one. Returns whether it was read from the
/// store afterwards. Another host may have replaced it in between. Blocks.
fn refresh(
    store: &Directory,
    kit: &RebuildKit,
    host: &str,
    rewrites: &Mutex<Rewrites>,
) -> io::Result<bool> {
    // Only a backup creates the directory, because its absence reveals an unmounted disk.
    if store.is_local() && !store.exists().unwrap_or(false) {
        return Ok(false);
    }
    let stored = store.kits()?;
    let (newest, mut is_disputed) = match stored.newest() {
        Err(error) if is_unusable_kit(&error) => {
            (None, error.kind() == io::ErrorKind::InvalidInput)
        }
        read => (read?, false),
    };
    // After `control recover` or a stale apply, the stored kits may be the only record of a
    // revocation or of the CA.
    let mut kit = kit.clone();
    if let Some(newest) = newest {
        kit.merge(&newest, &[]);
        is_disputed = newest.ca_bundle != kit.ca_bundle
            && newest.revoked == kit.revoked
            && newest.ca == kit.ca;
        if is_current(newest, &kit) && !stored.lacks_copy() {
            return Ok(true);
        }
    }
    if is_disputed && rewrites.lock().count >= REWRITES_MAX {
        return Err(io::Error::other(DISPUTED));
    }
    for older in stored.history(None, 2 * KITS_KEPT)?.kits {
        kit.merge(&older, &[]);
    }
    store.write_kit(&kit, host)?;
    rewrites.lock().count += u32::from(is_disputed);
    let is_stored = store.read_kit()?.is_some_and(|found| is_current(found, &kit));
    let trusted = tls::authority::fingerprints(&kit.ca_bundle);
    if is_stored && let Err(error) = store.prune_kits(&kit, &trusted) {
        // The pruning of backups reports a destination that does not delete.
        tracing::debug!("cannot prune the rebuild kits in {}: {error}", store.dir().display());
    }
    Ok(is_stored)
}

fn is_current(found: RebuildKit, kit: &RebuildKit) -> bool {
    found.written_ms.abs_diff(kit.written_ms) < AGE_MAX_MS
        && RebuildKit { written_ms: kit.written_ms, ..found } == *kit
}

#[cfg(test)]
mod tests {
    use backup::Store;
    use disk::RealDisk;

    use super::*;

    fn refresh(store: &Store, kit: &RebuildKit, host: &str) -> io::Result<bool> {
        super::refresh(&Directory::claim(store.clone()), kit, host, &Mutex::default())
    }

    #[test]
    fn hosts_with_different_keys_stop_taking_turns_until_the_kit_changes() {
        let root = tempfile::tempdir().unwrap();
        let hosts = ["a", "b"].map(|name| {
            let key = root.path().join(name);
            disk::replace(&RealDisk, &key, backup::generate_key().0.as_bytes()).unwrap();
            let store = Store::new(Arc::new(RealDisk), root.path(), "c", "01234567");
            std::fs::create_dir_all(store.dir()).unwrap();
            let keyring = Keyring::for_reading(&RealDisk, &key);
            (Directory::claim(store.with_keyring(keyring)), Mutex::new(Rewrites::default()))
        });
        let kits_after = |kit: &RebuildKit| {
            for (store, rewrites) in hosts.iter().cycle().take(12) {
                rewrites.lock().track(kit, &[]);
                drop(super::refresh(store, kit, "h", rewrites));
            }
            hosts[0].0.kits().unwrap().history(None, usize::MAX).unwrap().kits
        };
        let mut kit = RebuildKit { version: KIT_VERSION, ..RebuildKit::default() };
        let settled = kits_after(&kit);
        kit.written_ms = 60_000;
        assert_eq!(kits_after(&kit), settled);
        assert!(super::refresh(&hosts[1].0, &kit, "h", &hosts[1].1).is_err());
        kit.revoked.insert("0a".to_owned());
        assert_eq!(kits_after(&kit)[0], kit);
        kit.written_ms += AGE_MAX_MS;
        assert_eq!(kits_after(&kit)[0], kit);
    }

    #[test]
    fn a_kit_is_rewritten_if_it_differs_is_damaged_or_is_a_day_old() {
        let root = tempfile::tempdir().unwrap();
        let key = root.path().join("key");
        disk::replace(&RealDisk, &key, backup::generate_key().0.as_bytes()).unwrap();
        let plain = Store::new(Arc::new(RealDisk), root.path(), "c", "01234567");
        let store =
            Directory::claim(plain.clone().with_keyring(Keyring::for_reading(&RealDisk, &key)));
        let mut kit = RebuildKit { version: KIT_VERSION, ..RebuildKit::default() };
        assert!(!refresh(&store, &kit, "h").unwrap() && !store.dir().exists());
        std::fs::DirBuilder::new().create(store.dir()).unwrap();
        assert!(refresh(&plain, &kit, "h").is_err(), "a kit is never written unencrypted");
        let written = |kit: &RebuildKit, written_ms| {
            assert!(refresh(&store, &RebuildKit { written_ms, ..kit.clone() }, "h").unwrap());
            store.read_kit().unwrap().unwrap().written_ms
        };
        assert_eq!([written(&kit, 1), written(&kit, 2)], [1, 1]);
        assert_eq!(plain.read_kit().unwrap_err().kind(), io::ErrorKind::InvalidInput);
        kit.revoked.insert("0a".to_owned());
        kit.ca = Some(base::certificates::EncryptedCa {
            fingerprint: "f".to_owned(),
            recipients: Vec::new(),
            digest: "d".to_owned(),
            data: vec![0, 255],
        });
        assert_eq!(written(&kit, 3), 3);
        let stale = RebuildKit { version: KIT_VERSION, spec_revision: 1, ..RebuildKit::default() };
        assert_eq!(written(&stale, 9), 9);
        let merged = store.read_kit().unwrap().unwrap();
        assert_eq!((&merged.ca, &merged.revoked), (&kit.ca, &kit.revoked));
        assert!(!is_unusable_kit(&io::ErrorKind::TimedOut.into()));
        disk::replace(&RealDisk, &store.dir().join(backup::KIT_FILE), b"age").unwrap();
        assert_eq!(store.read_kit().unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!([written(&kit, 4), written(&kit, AGE_MAX_MS + 4)], [4, AGE_MAX_MS + 4]);
        let count = || std::fs::read_dir(store.dir().join("kits")).unwrap().count();
        // An earlier build has written an equal kit.
        store.overwrite_kit(&kit, "h").unwrap();
        assert_eq!((written(&kit, 5), count()), (0, 5));
        for written_ms in AGE_MAX_MS..AGE_MAX_MS + 7 {
            std::fs::remove_file(store.dir().join(backup::KIT_FILE)).unwrap();
            assert_eq!(written(&kit, written_ms), written_ms);
        }
        assert_eq!(count(), KITS_KEPT);
        store.write_kit(&RebuildKit { version: KIT_VERSION + 1, ..kit.clone() }, "h").unwrap();
        assert_eq!(refresh(&store, &kit, "h").unwrap_err().kind(), io::ErrorKind::Unsupported);
    }
}
