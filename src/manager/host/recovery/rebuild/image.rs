//! `Task::Image`: builds the snapshot file from which all new members are restored. It comes from
//! the seed's log and database, extended by backups and deltas, or from a backup alone.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use control::recovery::Phase;
use disk::{Disk, Open, RealDisk};
use lineage::{Attempt, Choice};
use spec::Binary;
use supervise::dirs::make_parents;

use crate::{
    error::PathError,
    host::Host,
    recovery::{
        error::RecoveryError,
        promise,
        rebuild::{
            RebuildPaths,
            fetch::PART,
            import_cache, is_accepted,
            member::check_space,
            prepared,
            seed_log::{ImageFacts, Salvager, SeedLog as _, StoredLog},
        },
        scratch_member::{ScratchMember, stock::StockEtcd},
        watched_tool::RECOVERY_RESERVE,
    },
    storage::transfer::digest,
};

/// Builds the image and returns its [`ImageFacts`] as JSON.
///
/// # Errors
/// The attempt is over, the seed's log has changed since it was chosen, or the disk fails.
pub(crate) async fn image(
    host: &Arc<Host>,
    name: &str,
    attempt: Attempt,
    choice: &Choice,
    salvager: &dyn Salvager,
) -> Result<String, RecoveryError> {
    let (member, _) = promise::requested(host, name, attempt, Phase::Chosen)?;
    if member != choice.seed {
        return Err(RecoveryError::NotSeed { node: name.to_owned(), member, seed: choice.seed });
    }
    is_accepted(host, name, attempt, choice)?;
    let rebuild = RebuildPaths::of(host, name, choice)?;
    rebuild.is_allowed(host)?;
    if let Some(facts) = prepared::take_image(host, name, choice) {
        return Ok(serde_json::to_string(&facts)?);
    }
    let stock = StockEtcd::of(host, name).await?;
    let _activity;
    let made = match source(host, &rebuild, choice) {
        StoppedMember::Snapshot(path) => {
            // `take` reports an unreadable file.
            let bytes = RealDisk.open(&path, Open::Read).and_then(|file| file.len()).ok();
            let total = bytes.unwrap_or(0);
            _activity = host.activities.start("testing the snapshot", &rebuild.verified, total);
            let cache = bytes.and_then(|it| import_cache::flag(host, choice, it));
            let member = ScratchMember::new(host, rebuild.verified.clone(), "image").run_by(stock);
            let member = member.in_recovery(cache);
            tokio::task::spawn_blocking(move || {
                take(&path, &rebuild, &member, false)
                    .map_err(|error| RecoveryError::Path(PathError { path: path.clone(), error }))
            })
        }
        StoppedMember::Log(log) => {
            let total = disk::dir_bytes(&rebuild.paths.data_dir).unwrap_or(0);
            _activity = host.activities.start("writing the recovered database", log.draft(), total);
            let facts = salvager.salvage(attempt, &log).await.map_err(RecoveryError::Salvage);
            tokio::task::spawn_blocking(move || {
                let facts = facts.inspect_err(|_| {
                    // The draft may not exist, and the first error is the one to report.
                    RealDisk.remove_file(log.draft()).unwrap_or_default();
                })?;
                RealDisk.rename(log.draft(), &rebuild.image)?;
                Ok(ImageFacts { is_unverified: true, ..facts })
            })
        }
    };
    Ok(serde_json::to_string(&made.await??)?)
}

/// The source of an image.
enum StoppedMember {
    /// The seed's log, converted by `etcd-node image`.
    Log(StoredLog),
    /// A snapshot file.
    Snapshot(PathBuf),
}

/// Verifies a snapshot file and copies or links it to the image's path.
pub(super) fn take(
    path: &Path,
    rebuild: &RebuildPaths,
    member: &ScratchMember,
    may_link: bool,
) -> io::Result<ImageFacts> {
    let bytes = RealDisk.open(path, Open::Read)?.len()?;
    // A replaced disk lacks the parent directories too.
    make_parents(&RealDisk, &rebuild.image)?;
    check_space(rebuild, bytes.saturating_add(RECOVERY_RESERVE)).map_err(io::Error::other)?;
    let revision = member.carry_out(path, async |_| ())?.0.revision;
    if may_link && std::fs::hard_link(path, &rebuild.image).is_ok() {
        RealDisk.open(&rebuild.image, Open::Read)?.sync()?;
    } else if path != rebuild.image {
        let mut part = rebuild.image.clone().into_os_string();
        part.push(PART);
        disk::copy(&RealDisk, path, Path::new(&part))?;
        RealDisk.rename(Path::new(&part), &rebuild.image)?;
    }
    let sha256 = digest(&*RealDisk.open(&rebuild.image, Open::Read)?)?;
    Ok(ImageFacts { sha256, bytes, revision, is_unverified: false })
}

fn source(host: &Host, rebuild: &RebuildPaths, choice: &Choice) -> StoppedMember {
    let state = host.control.state();
    if choice.is_of_snapshot() {
        // An attempt that adopted the choice uses the copy that the original attempt made.
        let own = state
            .recovery
            .as_ref()
            .filter(|recovery| recovery.chosen.as_ref().is_some_and(|chosen| !chosen.is_adopted));
        let file = own.and_then(|recovery| recovery.request.snapshot.as_ref());
        let file = file.map(|file| PathBuf::from(&file.path));
        // The task may run twice. If the file is gone by then, its copy exists.
        let file = file.filter(|file| file.exists() || !rebuild.image.exists());
        return StoppedMember::Snapshot(file.unwrap_or_else(|| rebuild.image.clone()));
    }
    // The earlier attempt may have installed its image somewhere. Other deltas may be reachable now, and all members must start equal.
    let chosen = state.recovery.as_ref().and_then(|recovery| recovery.chosen.as_ref());
    if chosen.is_some_and(|chosen| chosen.is_adopted) && rebuild.image.exists() {
        return StoppedMember::Snapshot(rebuild.image.clone());
    }
    let end = choice.image_end;
    let mut arguments = vec![
        "image".to_owned(),
        format!("--data-dir={}", rebuild.paths.data_dir.display()),
        format!("--end={}/{}", end.term, end.index),
    ];
    arguments
        .extend(rebuild.paths.wal_dir.iter().map(|dir| format!("--wal-dir={}", dir.display())));
    let mut draft = rebuild.image.clone().into_os_string();
    draft.push(PART);
    let program = Binary::InTree.resolve(&host.settings.manager);
    StoppedMember::Log(StoredLog { program, arguments, draft: draft.into() })
}
