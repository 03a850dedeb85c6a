//! Verifies a backup: restores it into an isolated test member, and compares that member's data
//! with the values recorded from the cluster. The cluster's own server then has to serve it too.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backup::{
    BackupId, Content, Depth, Directory, History, Manifest, Store, V2Facts, Verified,
    require_free_space,
};
use base::{Revision, VerificationLevel};
use control::BackupEntry;
use host::{ExpectedState, Restored};
use tokio::time::Instant;
use verdict::{Expected, NotPassed, Observed, V2Content};

use super::{
    POLL_INTERVAL,
    dirs::BackupDirs,
    error::{BackupError, Failure, Refusal, Transient},
    metered, note, note_failure, remote,
};
use crate::{
    cluster::{AgentContext, backup_files::Request, lane::LaneWork},
    maintenance::comparison::confirm,
    progress::ProgressSender,
};

/// The longest wait for the deltas up to a new backup.
const RECORDED_MAX: Duration = Duration::from_secs(30);

/// The compaction revision that etcd reports with the hash of a store that was never compacted.
const NOT_COMPACTED: i64 = -1;

/// Which copies of a backup are verified.
#[derive(Debug, Clone, Copy)]
pub(super) enum Copies {
    /// This host's copies. Uploads are checked by reading them back.
    Local,
    /// The copies in object stores too.
    All,
}

impl Copies {
    /// The object stores to check, and the errors of those that cannot be opened.
    async fn remote(self, dirs: &BackupDirs) -> (Vec<Directory>, Vec<String>) {
        match self {
            Self::Local => Default::default(),
            Self::All => remote::stores(dirs).await,
        }
    }
}

/// Verifies this host's copies of a backup, and logs the result.
pub(super) async fn verify_and_log(cluster: &Arc<AgentContext>, id: BackupId) {
    if let Err(error) = verify(cluster, id, Copies::Local, &ProgressSender::to_log()).await {
        tracing::warn!("backups: {error}");
    }
}

/// Verifies a backup and the deltas that lead to it. Returns a summary of the checks.
///
/// # Errors
/// [`Failure::Unrestorable`] if a copy is damaged, [`BackupError::Inconclusive`] if the test could
/// not run.
pub(super) async fn verify(
    cluster: &Arc<AgentContext>,
    id: BackupId,
    copies: Copies,
    progress: &ProgressSender,
) -> Result<String, BackupError> {
    let _guard = cluster.backups.lane.enter(LaneWork::Verification).await;
    let dirs = BackupDirs::of(cluster).await?;
    let at_ms = base::unix_ms(cluster.host.settings.clock.wall());
    let (mut served, mut damage) = (None::<(Content, Verified)>, Vec::new());
    let (remote, mut faults) = copies.remote(&dirs).await;
    let (mut needs_new_backup, mut has_intact) = (false, false);
    for store in dirs.stores.iter().chain(&remote) {
        let dir = store.dir();
        let (found, known_damage) = match dirs.on(store, move |it| it.find(id)).await {
            Ok(None) => {
                progress.note(format!("{} has no copy of the backup", dir.display())).await;
                continue;
            }
            Ok(Some(found)) => (found.manifest.map_err(Fault::damaged), found.fault),
            Err(why) => (Err(Fault::OfHost(why)), None),
        };
        let text = format!("verifying backup {id} in {}", dir.display());
        let tried = match (found, &served) {
            // This snapshot has already passed the test restore, so check only the copy's
            // checksums.
            (Ok(manifest), Some((snapshot, result))) if *snapshot == manifest.snapshot => {
                let (read, bytes) = (store.clone(), manifest.snapshot.bytes);
                let checked = dirs.work_on(dir, bytes, move || Ok(read.check(&manifest)));
                let checked = metered::step(progress, text, &dirs.meter, checked).await;
                classify(checked).map(|()| result.clone())
            }
            (Ok(manifest), _) => {
                let done = test(&dirs, store, &manifest, at_ms, progress);
                let done = metered::step(progress, text, &dirs.meter, done).await;
                let done = cleared(&dirs, done).await;
                done.inspect(|result| served = Some((manifest.snapshot, result.clone())))
            }
            (Err(fault), _) => Err(fault),
        };
        let tried = match tried {
            Ok(result) => mark_verified(&dirs, store, id, result, known_damage).await,
            Err(fault) => Err(fault),
        };
        match tried {
            Ok(()) => has_intact |= store.is_local(),
            Err(Fault::OfBackup { reason, differs_from_cluster }) => {
                damage.push(format!("{}: {reason}", dirs.location(store)));
                let failed =
                    if differs_from_cluster { Verified::differs } else { Verified::damaged };
                let noted = mark_damaged(&dirs, store, id, failed(at_ms, reason)).await;
                faults.extend(noted.err().map(|why| format!("{}: {why}", dir.display())));
            }
            Err(Fault::OfHost(fault)) => {
                needs_new_backup = matches!(fault, BackupError::Refused(Refusal::Unconfirmed(_)));
                faults.push(format!("{}: {fault}", dir.display()));
            }
        }
    }
    if !damage.is_empty() {
        cluster.backups.files.request(Request::Relist(Depth::All));
        return Err(
            recorded_failure(cluster, Some(id), damaged(id, damage, has_intact).into()).await
        );
    }
    let Some((_, Verified { level, .. })) = served.filter(|_| faults.is_empty()) else {
        let missing =
            || format!("{} has no copy of it", cluster.host.name().unwrap_or("this host"));
        let why = if faults.is_empty() { missing() } else { faults.join("; ") };
        return Err(note_inconclusive(cluster, id, why, needs_new_backup).await);
    };
    note_verified(cluster, id, level).await?;
    verify_deltas(&dirs, id, progress).await?;
    Ok(summary(id, level))
}

const fn damaged(id: BackupId, damage: Vec<String>, has_intact: bool) -> Failure {
    if has_intact {
        Failure::DamagedCopy { id, damage }
    } else {
        Failure::Unrestorable { id, damage }
    }
}

/// Stores a successful result, unless a scrub has found new damage since the copy was read.
async fn mark_verified(
    dirs: &BackupDirs,
    store: &Directory,
    id: BackupId,
    result: Verified,
    known_damage: Option<String>,
) -> Result<(), Fault> {
    let mark = move |marked: &Directory| match marked.find(id)?.and_then(|backup| backup.fault) {
        Some(damage) if Some(&damage) != known_damage.as_ref() => Ok(Err(Fault::damaged(damage))),
        _ => marked.note_verified(id, &result).map(Ok),
    };
    dirs.on(store, mark).await.map_err(Fault::OfHost)?
}

/// Stores a failed result, unless the copy was pruned during the verification.
async fn mark_damaged(
    dirs: &BackupDirs,
    store: &Directory,
    id: BackupId,
    result: Verified,
) -> Result<(), BackupError> {
    let mark = move |marked: &Directory| {
        marked.find(id)?.map_or(Ok(()), |_| marked.note_verified(id, &result))
    };
    dirs.on(store, mark).await
}

/// Records an error in the control log, and returns it.
async fn recorded_failure(
    cluster: &AgentContext,
    id: Option<BackupId>,
    error: BackupError,
) -> BackupError {
    note_failure(cluster, id, &error).await;
    error
}

fn summary(id: BackupId, level: VerificationLevel) -> String {
    let checked = if level >= VerificationLevel::Data {
        "a member restored from it has the same keys as the cluster had"
    } else {
        "its checksums match and a member starts from it, but the hash of its keys was not compared with the cluster's"
    };
    format!("backup {id} is verified: {checked} (level: {level})")
}

/// Returns the error of a verification that could not run. For the latest backup it is also recorded
/// as a failure, unless that backup was verified before.
async fn note_inconclusive(
    cluster: &AgentContext,
    id: BackupId,
    cause: String,
    needs_new_backup: bool,
) -> BackupError {
    let name = id.to_string();
    let record = cluster.control.state().backup.clone().unwrap_or_default();
    let is_latest = record.taken.is_some_and(|(taken, _)| taken.id == name);
    let is_verified = record.verified.is_some_and(|(verified, _)| verified == name);
    if is_latest && !is_verified {
        // `status` adds its own advice.
        let error = BackupError::Inconclusive { id, cause: cause.clone() };
        note_failure(cluster, Some(id), &error).await;
    }
    let cause = if needs_new_backup {
        cause
    } else {
        format!("{cause}. Fix the cause, then run `etcd-manager backup verify --id {id}`")
    };
    BackupError::Inconclusive { id, cause }
}

/// Records that a backup is verified. An earlier backup does not replace a later one, except to
/// clear a verification failure.
async fn note_verified(
    cluster: &Arc<AgentContext>,
    id: BackupId,
    level: VerificationLevel,
) -> Result<(), BackupError> {
    let record = cluster.control.state().backup.clone().unwrap_or_default();
    let last = record.verified.and_then(|(last, _)| last.parse::<BackupId>().ok());
    if last.is_some_and(|last| last > id) && record.failure.is_none_or(|it| it.id.is_none()) {
        return Ok(());
    }
    let noted = note(cluster, BackupEntry::Verified { id: id.to_string(), level }).await;
    noted.map_err(|cause| Transient::VerificationNotRecorded { id, cause }.into())
}

/// Checks that the previous backup and the deltas in between reproduce this backup. Deltas that do
/// not are set aside.
async fn verify_deltas(
    dirs: &BackupDirs,
    id: BackupId,
    progress: &ProgressSender,
) -> Result<(), BackupError> {
    let (cluster, mut found) = (&dirs.cluster, None);
    if dirs.spec.deltas.is_none() {
        return Ok(());
    }
    recorded(cluster, id.revision).await;
    for store in &dirs.stores {
        let pair = dirs.on(store, move |owned| {
            let deltas: Vec<_> = owned.deltas()?.into_iter().map(|(id, _)| id).collect();
            let this = owned.find(id)?.and_then(|backup| backup.manifest.ok());
            let mut earlier = owned.list()?.into_iter().filter(|it| {
                it.id.epoch == id.epoch && it.id.revision < id.revision && it.verified.is_some()
            });
            let before =
                earlier.next().filter(|it| it.restorable_to(&deltas).revision >= id.revision);
            let before = before.and_then(|before| before.manifest.ok());
            Ok(this.zip(before.filter(|it| owned.keyring().opens(&it.recipients).is_ok())))
        });
        if let Some(pair) = pair.await? {
            found = Some((store, pair));
            break;
        }
    }
    let Some((store, (this, base))) = found else { return Ok(()) };
    let text = format!("verifying the deltas from backup {} to {id}", base.id);
    let compared = replayed_difference(dirs, store, &base, &this);
    let compared = metered::step(progress, text, &dirs.meter, compared).await;
    let cause = match cleared(dirs, compared).await {
        Ok(None) => return Ok(()),
        Ok(Some(why)) => {
            // The deltas may come from a corrupt member, and the next regular comparison may be hours away.
            cluster.comparison.is_requested.store(true, Ordering::Relaxed);
            for store in &dirs.stores {
                let base = base.id;
                dirs.on(store, move |it| it.set_deltas_aside(base, id)).await?;
            }
            // Other hosts may have the right ones.
            cluster.backups.files.request(Request::Suspect(id));
            why
        }
        Err(Fault::OfBackup { reason, .. }) => reason,
        Err(Fault::OfHost(cause)) => {
            let error = cause.context(format!("cannot verify the deltas before backup {id}"));
            return Err(recorded_failure(cluster, None, error).await);
        }
    };
    let error = Failure::DeltasDiffer { id, base: base.id, cause };
    Err(recorded_failure(cluster, None, error.into()).await)
}

/// Describes how `base` and the deltas after it differ from the verified backup `next`.
async fn replayed_difference(
    dirs: &BackupDirs,
    store: &Store,
    base: &Manifest,
    next: &Manifest,
) -> Result<Option<String>, Fault> {
    unpack(dirs, store, base, next.id.revision).await?;
    let compacted = next.hash.map_or(NOT_COMPACTED, |hash| hash.compact_revision);
    // Deltas do not lead from one backup's v2 keys to the next one's.
    let expected = Expected { v2: None, ..next.expected().replayed_to(next.id.revision) };
    match verdict::restored(&expected, &serve(dirs, next.id.revision, compacted).await?) {
        Ok(_) => Ok(None),
        Err(NotPassed::Differs(difference)) => Ok(Some(difference.to_string())),
        Err(other) => Err(other.into()),
    }
}

/// Waits up to `RECORDED_MAX` for the recorder to store a revision.
async fn recorded(cluster: &AgentContext, revision: i64) {
    let limit = Instant::now() + RECORDED_MAX;
    let is_awaited = || {
        let state = cluster.backups.deltas.lock();
        state.until_ms.is_some() && state.revision < revision
    };
    while is_awaited() && Instant::now() < limit {
        cluster.backups.next_delta.notify_one();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Why a copy did not pass its verification.
enum Fault {
    /// The copy is damaged, or its snapshot does not match the cluster.
    OfBackup { reason: String, differs_from_cluster: bool },
    /// The test could not run.
    OfHost(BackupError),
}

impl Fault {
    const fn damaged(reason: String) -> Self {
        Self::OfBackup { reason, differs_from_cluster: false }
    }
}

impl From<NotPassed> for Fault {
    fn from(verdict: NotPassed) -> Self {
        match verdict {
            NotPassed::Differs(difference) => {
                Self::OfBackup { reason: difference.to_string(), differs_from_cluster: true }
            }
            NotPassed::NotTested(_) => Self::OfHost(BackupError::member(verdict)),
        }
    }
}

/// Blames invalid data on the backup, and every other error on the host.
fn classify(read: Result<io::Result<()>, BackupError>) -> Result<(), Fault> {
    read.map_err(Fault::OfHost)?.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => Fault::damaged(error.to_string()),
        _ => Fault::OfHost(error.into()),
    })
}

/// Compares a member restored from the backup with its manifest.
async fn test(
    dirs: &BackupDirs,
    store: &Store,
    manifest: &Manifest,
    at_ms: u64,
    progress: &ProgressSender,
) -> Result<Verified, Fault> {
    let source = confirm::confirmed(manifest, &dirs.cluster.control.state())
        .map_err(|doubt| Fault::OfHost(Refusal::Unconfirmed(doubt).into()))?;
    let Manifest { id, facts, keys, .. } = *manifest;
    unpack(dirs, store, manifest, facts.revision).await?;
    let observed = serve(dirs, facts.revision, NOT_COMPACTED).await?;
    let mut pass = verdict::restored(&manifest.expected(), &observed)?;
    if pass.has_compared_hash() {
        let revision = Revision::from(facts.revision);
        let expected = ExpectedState { revision, keys, auth_enabled: facts.auth_enabled };
        let (file, dir) = (dirs.temporary("verified.db"), dirs.temporary("verified"));
        let result = host::try_own_server(&dirs.cluster.host, file, dir, expected).await;
        pass = pass.with_own_server(&result);
        if let Err(cause) = result {
            let warning = format!(
                "warning: the test of backup {id} with the cluster's server, user and access control failed, so a restore may fail too: {cause}"
            );
            progress.note(warning).await;
        }
    }
    Ok(Verified::passed(at_ms, source, pass))
}

/// Removes the files of a test restore, and returns its result.
async fn cleared<T>(dirs: &BackupDirs, result: Result<T, Fault>) -> Result<T, Fault> {
    let removed = dirs.clear_temporary().await.map_err(Fault::OfHost);
    result.and_then(|value| removed.map(|()| value))
}

/// Writes the snapshot of a backup and its deltas up to `revision`. It stays until [`cleared`].
async fn unpack(
    dirs: &BackupDirs,
    store: &Store,
    manifest: &Manifest,
    revision: i64,
) -> Result<(), Fault> {
    dirs.clear_temporary().await.map_err(Fault::OfHost)?;
    dirs.create_scratch().await.map_err(Fault::OfHost)?;
    let (packed, what, to) = (store.watched(), manifest.clone(), dirs.temporary("verified.db"));
    let (disk, scratch) = (dirs.disk(), dirs.scratch.clone());
    let unpack = dirs.work_on(&dirs.scratch, manifest.snapshot.bytes, move || {
        // The size of the rest is not known yet, so its writers watch the free space.
        require_free_space(&*disk, &scratch, what.snapshot.bytes)?;
        Ok(packed.unpack_at(&what, revision, History::Kept, &to))
    });
    classify(unpack.await)
}

/// Restores the unpacked snapshot into a test member. The member's keys are hashed with `compacted`
/// as the compaction revision.
async fn serve(dirs: &BackupDirs, revision: i64, compacted: i64) -> Result<Observed, Fault> {
    let (file, dir) = (dirs.temporary("verified.db"), dirs.temporary("verified"));
    let revision = Revision::from(revision);
    let restored = host::try_backup(&dirs.cluster.host, file, dir, revision, compacted).await;
    // The snapshot has passed its checksums, so a node that fails on it is no evidence of damage.
    restored.map(observed).map_err(|error| Fault::OfHost(BackupError::member(error)))
}

/// The content of a test member, in the form that [`verdict::restored`] compares.
#[must_use]
pub fn observed(Restored { store, keys, v2 }: Restored) -> Observed {
    let v2 = V2Content(V2Facts::of(&v2).map(|it| it.hash));
    Observed { store, keys: keys.map_err(|it| it.to_string()), v2 }
}
