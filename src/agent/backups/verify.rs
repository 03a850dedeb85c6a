//! Verifies a backup: restores it into an isolated test member, and compares that member's data
//! with the values recorded from the cluster. The cluster's own server then has to serve it too.

use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use backup::{
    BackupId, Directory, History, Manifest, Store, V2Facts, Verified, require_free_space,
};
use base::{Revision, VerificationLevel};
use client::KvHash;
use control::BackupEntry;
use host::{ExpectedState, Restored};
use tokio::time::Instant;

use super::{
    POLL_INTERVAL,
    dirs::BackupDirs,
    error::{BackupError, Failure, Refusal, Transient},
    metered, note, note_failure, remote,
};
use crate::{cluster::AgentContext, maintenance::comparison::confirm, progress::ProgressSender};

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
    let _guard = cluster.backups.lock.lock().await;
    let dirs = BackupDirs::of(cluster).await?;
    let at_ms = base::unix_ms(cluster.host.settings.clock.wall());
    let (mut served, mut damage) = (None, Vec::new());
    let (remote, mut faults) = copies.remote(&dirs).await;
    let (mut level, mut needs_new_backup) = (VerificationLevel::Unknown, false);
    for store in dirs.stores.iter().chain(&remote) {
        let (dir, owned) = (store.dir(), store.clone());
        let (found, known_damage) = match dirs.work(dir, move || owned.find(id)).await {
            Ok(None) => {
                progress.note(format!("{} has no copy of the backup", dir.display())).await;
                continue;
            }
            Ok(Some(found)) => (found.manifest.map_err(Fault::damaged), found.fault),
            Err(why) => (Err(Fault::OfHost(why)), None),
        };
        let text = format!("verifying backup {id} in {}", dir.display());
        let tried = match found {
            // This snapshot has already passed the test restore, so check only the copy's
            // checksums.
            Ok(manifest) if served.as_ref() == Some(&manifest.snapshot) => {
                let (read, bytes) = (store.clone(), manifest.snapshot.bytes);
                let checked = dirs.work_on(dir, bytes, move || Ok(read.check(&manifest)));
                classify(metered::step(progress, text, &dirs.meter, checked).await)
            }
            Ok(manifest) => {
                let done = compare(&dirs, store, &manifest, progress);
                let done = metered::step(progress, text, &dirs.meter, done).await;
                cleared(&dirs, done).await.map(|reached| {
                    level = reached;
                    served = Some(manifest.snapshot);
                })
            }
            Err(fault) => Err(fault),
        };
        let result = Verified { level, ..Verified::new(at_ms) };
        let tried = match tried {
            Ok(()) => mark_verified(&dirs, store, id, result, known_damage).await,
            failed => failed,
        };
        match tried {
            Ok(()) => {}
            Err(Fault::OfBackup { reason, differs_from_cluster }) => {
                damage.push(format!("{}: {reason}", dir.display()));
                let result = Verified { differs_from_cluster, ..Verified::damaged(at_ms, reason) };
                let noted = mark_damaged(&dirs, store, id, result).await;
                faults.extend(noted.err().map(|why| format!("{}: {why}", dir.display())));
            }
            Err(Fault::OfHost(fault)) => {
                needs_new_backup = matches!(fault, BackupError::Refused(Refusal::Unconfirmed(_)));
                faults.push(format!("{}: {fault}", dir.display()));
            }
        }
    }
    if !damage.is_empty() {
        let error = Failure::Unrestorable { id, damage }.into();
        return Err(recorded_failure(cluster, Some(id), error).await);
    }
    if served.is_none() || !faults.is_empty() {
        let why =
            if faults.is_empty() { "this host has no copy of it" } else { &faults.join("; ") };
        return Err(note_inconclusive(cluster, id, why, needs_new_backup).await);
    }
    note_verified(cluster, id, level).await?;
    verify_deltas(&dirs, id, progress).await?;
    Ok(verdict(id, level))
}

/// Stores a successful result, unless a scrub has found new damage since the copy was read.
async fn mark_verified(
    dirs: &BackupDirs,
    store: &Directory,
    id: BackupId,
    result: Verified,
    known_damage: Option<String>,
) -> Result<(), Fault> {
    let marked = store.clone();
    let mark = move || match marked.find(id)?.and_then(|backup| backup.fault) {
        Some(damage) if Some(&damage) != known_damage.as_ref() => Ok(Err(Fault::damaged(damage))),
        _ => marked.note_verified(id, &result).map(Ok),
    };
    dirs.work(store.dir(), mark).await.map_err(Fault::OfHost)?
}

/// Stores a failed result, unless the copy was pruned during the verification.
async fn mark_damaged(
    dirs: &BackupDirs,
    store: &Directory,
    id: BackupId,
    result: Verified,
) -> Result<(), BackupError> {
    let marked = store.clone();
    let mark = move || marked.find(id)?.map_or(Ok(()), |_| marked.note_verified(id, &result));
    dirs.work(store.dir(), mark).await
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

fn verdict(id: BackupId, level: VerificationLevel) -> String {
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
    cause: &str,
    needs_new_backup: bool,
) -> BackupError {
    let name = id.to_string();
    let cause = if needs_new_backup {
        cause.to_owned()
    } else {
        format!("{cause}. Fix the cause, then run `etcd-manager backup verify --id {id}`")
    };
    let error = BackupError::Inconclusive { id, cause };
    let record = cluster.control.state().backup.clone().unwrap_or_default();
    let is_latest = record.taken.is_some_and(|(taken, _)| taken.id == name);
    let is_verified = record.verified.is_some_and(|(verified, _)| verified == name);
    if is_latest && !is_verified {
        note_failure(cluster, Some(id), &error).await;
    }
    error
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
        let owned = store.clone();
        let pair = dirs.work(store.dir(), move || {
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
                let (wrong, base) = (store.clone(), base.id);
                dirs.work(store.dir(), move || wrong.set_deltas_aside(base, id)).await?;
            }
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
    Ok(difference(next, &serve(dirs, next.id.revision, compacted).await?, false))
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

/// Blames invalid data on the backup, and every other error on the host.
fn classify(read: Result<io::Result<()>, BackupError>) -> Result<(), Fault> {
    read.map_err(Fault::OfHost)?.map_err(|error| match error.kind() {
        io::ErrorKind::InvalidData => Fault::damaged(error.to_string()),
        _ => Fault::OfHost(error.into()),
    })
}

/// Compares a member restored from the backup with its manifest. Returns the level that was reached.
async fn compare(
    dirs: &BackupDirs,
    store: &Store,
    manifest: &Manifest,
    progress: &ProgressSender,
) -> Result<VerificationLevel, Fault> {
    // A test restore only shows that a backup matches its source, which may itself be corrupt.
    if let Some(doubt) = confirm::doubt(manifest, &dirs.cluster.control.state()) {
        return Err(Fault::OfHost(Refusal::Unconfirmed(doubt).into()));
    }
    unpack(dirs, store, manifest, manifest.facts.revision).await?;
    let restored = serve(dirs, manifest.facts.revision, NOT_COMPACTED).await?;
    if let Err(error) = &restored.keys {
        progress.note(format!("cannot compare the backup's keys: {error}")).await;
    }
    if let Some(reason) = difference(manifest, &restored, true) {
        return Err(Fault::OfBackup { reason, differs_from_cluster: true });
    }
    if !restored.keys.is_ok_and(|(_, hash)| is_comparable(manifest, &hash)) {
        return Ok(VerificationLevel::Checksums);
    }
    let Manifest { id, facts, keys, .. } = *manifest;
    let revision = Revision::from(facts.revision);
    let expected = ExpectedState { revision, keys, auth_enabled: facts.auth_enabled };
    let (file, dir) = (dirs.temporary("verified.db"), dirs.temporary("verified"));
    let Err(cause) = host::try_own_server(&dirs.cluster.host, file, dir, expected).await else {
        return Ok(VerificationLevel::Full);
    };
    // The data is intact, so the backup stays eligible for a restore.
    let warning = format!(
        "warning: the test of backup {id} with the cluster's server, user and access control failed, so a restore may fail too: {cause}"
    );
    progress.note(warning).await;
    Ok(VerificationLevel::Data)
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
async fn serve(dirs: &BackupDirs, revision: i64, compacted: i64) -> Result<Restored, Fault> {
    let (file, dir) = (dirs.temporary("verified.db"), dirs.temporary("verified"));
    let revision = Revision::from(revision);
    let restored = host::try_backup(&dirs.cluster.host, file, dir, revision, compacted).await;
    // The snapshot has passed its checksums, so a node that fails on it is no evidence of damage.
    restored.map_err(|error| Fault::OfHost(BackupError::member(error)))
}

/// The same keys have different hashes after different compactions.
fn is_comparable(manifest: &Manifest, hash: &KvHash) -> bool {
    manifest.hash.is_some_and(|then| then.compact_revision == hash.compact_revision)
}

/// Describes the first difference between a restored member and the manifest. `is_same` means that
/// the member was restored from that exact snapshot, so its version and lease counts must match
/// too.
fn difference(manifest: &Manifest, restored: &Restored, is_same: bool) -> Option<String> {
    let (facts, store) = (&manifest.facts, &restored.store);
    let (keys, hash) = match &restored.keys {
        Ok((keys, hash)) => (Some(*keys), Some(hash)),
        Err(_) => (None, None),
    };
    let hash = hash.filter(|hash| is_comparable(manifest, hash)).map(|hash| u64::from(hash.hash));
    let then = manifest.hash.map(|then| u64::from(then.hash));
    let number = |number: i64| u64::try_from(number).unwrap_or_default();
    let pairs = [
        ("revision", Some(number(facts.revision)), Some(number(store.revision))),
        ("number of versions", is_same.then_some(facts.rows), Some(store.key_rows)),
        ("number of leases", is_same.then_some(facts.leases), Some(store.leases)),
        ("number of keys", manifest.keys, keys),
        ("hash of the keys", then, hash),
    ];
    let found = pairs.into_iter().find_map(|(what, then, now)| {
        let (then, now) = (then?, now?);
        (then != now).then(|| format!("its {what} is {now}, and the cluster's was {then}"))
    });
    // Deltas do not lead from one backup's v2 keys to the next one's.
    let v2 = V2Facts::of(&restored.v2).map(|it| it.hash);
    let has_other_v2 = is_same && v2 != facts.v2.map(|it| it.hash);
    found.or_else(|| has_other_v2.then(|| "its API v2 keys differ from the cluster's".to_owned()))
}

#[cfg(test)]
mod tests {
    use backup::{Content, KeysHash, SnapshotFacts};
    use base::v2::V2Keys;
    use client::ClientError;
    use host::StoreFacts;

    use super::*;

    #[test]
    fn differences_are_named_and_unknown_values_are_skipped() {
        let manifest = Manifest {
            schema: 1,
            id: BackupId { epoch: 1, revision: 9, at_s: 0 },
            cluster: String::new(),
            uuid: String::new(),
            node: String::new(),
            facts: SnapshotFacts { revision: 9, rows: 8, leases: 2, ..SnapshotFacts::default() },
            keys: Some(5),
            hash: Some(KeysHash { hash: 77, compact_revision: 3 }),
            confirmed_by: None,
            snapshot: Content::default(),
            stored: Content::default(),
            build: String::new(),
            manual: false,
            pinned: false,
            unmanaged: None,
            recipients: Vec::new(),
        };
        let store = StoreFacts { revision: 9, key_rows: 8, leases: 2 };
        let hash = KvHash { hash: 77, compact_revision: 3, current: Revision::from(10) };
        let with = |store, keys| {
            difference(&manifest, &Restored { store, keys, v2: V2Keys::default() }, true)
        };
        assert_eq!(with(store, Ok((5, hash))), None);
        assert_eq!(with(store, Err(ClientError::NoUser)), None);
        assert_eq!(with(store, Ok((5, KvHash { hash: 1, compact_revision: 4, ..hash }))), None);
        let found = [
            with(StoreFacts { revision: 8, ..store }, Ok((5, hash))),
            with(StoreFacts { key_rows: 7, ..store }, Ok((5, hash))),
            with(StoreFacts { leases: 0, ..store }, Err(ClientError::NoUser)),
            with(store, Ok((4, hash))),
            with(store, Ok((5, KvHash { hash: 1, ..hash }))),
        ];
        let words =
            ["revision is 8", "versions is 7", "leases is 0", "keys is 4", "hash of the keys"];
        for (found, word) in found.into_iter().zip(words) {
            assert!(found.as_ref().is_some_and(|found| found.contains(word)), "{word}: {found:?}");
        }
        let v2 = Some(V2Facts { keys: 1, has_users: false, raft_index: 4, hash: 1 });
        let with_v2 = Manifest { facts: SnapshotFacts { v2, ..manifest.facts }, ..manifest };
        let restored = Restored { store, keys: Ok((5, hash)), v2: V2Keys::default() };
        assert!(difference(&with_v2, &restored, true).unwrap().contains("API v2"));
        assert_eq!(difference(&with_v2, &restored, false), None);
    }
}
