//! `Task::Stage`: fetches the image and restores it into a directory next to the current one. The
//! old data is untouched, and the new directory is not started until it is installed.

use std::{io, path::PathBuf, sync::Arc};

use base::limits::rebuild_bytes;
use control::{
    ControlState, Entry,
    recovery::{Phase, RecoveryEntry},
};
use disk::{Disk, RealDisk};
use lineage::{Attempt, Choice, VoterReport};
use spec::{Binary, DataPaths};
use supervise::{
    child::Account,
    dirs::{give, make_parents},
};

use crate::{
    error::PathError,
    host::Host,
    recovery::{
        error::RecoveryError,
        promise,
        rebuild::{
            RebuildPaths,
            fetch::{StageRequest, fetch},
            import_cache, is_accepted,
            numbering::{self, BUMP},
        },
        scratch_member::{
            DISCARD_V2_KEYS, ScratchMember, abandons_v2_keys, has_earlier_node, stock::StockEtcd,
        },
        watched_tool::{self, RECOVERY_RESERVE},
    },
    storage::scratch::clear,
};

/// Range of raft indexes reserved per epoch in a cluster that has stock members.
const LINEAGE_INDEXES: u64 = 1_000_000_000_000;

/// Builds the staged directory, replacing leftovers of an earlier attempt. The seed's host also
/// verifies the image, if that is still pending.
pub(crate) async fn stage(
    host: &Arc<Host>,
    name: &str,
    attempt: Attempt,
    choice: &Choice,
    desired: &StageRequest,
) -> Result<String, RecoveryError> {
    let (member, _) = promise::requested(host, name, attempt, Phase::Chosen)?;
    is_accepted(host, name, attempt, choice)?;
    let rebuild = RebuildPaths::of(host, name, choice)?;
    rebuild.is_allowed(host)?;
    let state = host.control.state();
    let image = state.recovery.as_ref().and_then(|recovery| recovery.image.as_ref());
    let is_only_restore =
        member != choice.seed && host.nodes().len() == 1 && runs_as_seed(host, name, choice)?;
    let cache = import_cache::flag(host, choice, desired.bytes).filter(|_| !is_only_restore);
    let built =
        Box::pin(build(host, name, rebuild.clone(), attempt, choice, desired, cache.clone()));
    if member != choice.seed || image.is_none_or(|image| !image.is_unverified) {
        let built = built.await;
        let is_full =
            matches!(&built, Err(RecoveryError::Io(it)) if it.kind() == io::ErrorKind::StorageFull);
        if is_full && member != choice.seed {
            // If the node is left out, it needs this space to join as a new member.
            RealDisk.remove_file(&rebuild.image).unwrap_or_default();
        }
        return built;
    }
    let verified = verify(host, name, &rebuild, attempt, cache);
    // Every member of this host may be built at the same time.
    let at_once = u64::try_from(host.nodes().len()).unwrap_or(u64::MAX).saturating_add(1);
    if check_space(&rebuild, rebuild_bytes(desired.bytes.saturating_mul(at_once))).is_err() {
        verified.await?;
        return built.await;
    }
    let (verified, built) = tokio::join!(verified, built);
    verified.and(built)
}

/// Verifies the image by serving it from a temporary member, and commits the result.
async fn verify(
    host: &Host,
    name: &str,
    rebuild: &RebuildPaths,
    attempt: Attempt,
    cache_flag: Option<String>,
) -> Result<(), RecoveryError> {
    let stock = StockEtcd::of(host, name).await?;
    let member = ScratchMember::new(host, rebuild.verified.clone(), "image").run_by(stock);
    serve(member.in_recovery(host, cache_flag).await, rebuild.image.clone()).await?;
    host.control.commit(Entry::Recovery(RecoveryEntry::Verified { attempt })).await?;
    Ok(())
}

async fn serve(member: ScratchMember, image: PathBuf) -> Result<(), RecoveryError> {
    Ok(tokio::task::spawn_blocking(move || member.verify(&image)).await??)
}

/// Whether the node's binary is the seed's, with which the seed's host verifies the image.
fn runs_as_seed(host: &Host, name: &str, choice: &Choice) -> Result<bool, RecoveryError> {
    let (state, spec) = (host.control.state(), host.spec()?.ok_or(RecoveryError::NoSpec)?);
    let seed = state.recovery.as_ref().and_then(|it| it.request.voters.get(&choice.seed));
    let binary = |name: &str| spec.node(name).map(|node| node.binary.clone());
    Ok(seed.is_some_and(|seed| binary(&seed.node) == binary(name)))
}

async fn build(
    host: &Arc<Host>,
    name: &str,
    rebuild: RebuildPaths,
    attempt: Attempt,
    choice: &Choice,
    desired: &StageRequest,
    cache_flag: Option<String>,
) -> Result<String, RecoveryError> {
    let own = desired.members.get(name).ok_or(RecoveryError::NotNewMember)?;
    let user = host.spec()?.and_then(|spec| spec.user.clone());
    let account = user.as_deref().map(Account::find).transpose()?;
    can_be_replaced(&rebuild, desired.bytes)?;
    let stock = StockEtcd::of(host, name).await?;
    let image = fetch(host, name, &rebuild, attempt, choice, desired).await?;
    if !runs_as_seed(host, name, choice)? {
        let member = ScratchMember::new(host, rebuild.verified.clone(), &format!("image-{name}"));
        let member = member.run_by(stock.clone()).in_recovery(host, cache_flag.clone()).await;
        serve(member, image.clone()).await?;
    }
    let urls: Vec<String> = desired
        .members
        .iter()
        .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")))
        .collect();
    let state = host.control.state();
    let image_made = state.recovery.as_ref().and_then(|recovery| recovery.image.as_ref());
    let revision = image_made.map_or(0, |image| image.revision);
    let least = numbering::least_revision(choice, revision, numbering::earlier(&state));
    let raise = bump(choice, revision, observed(host, choice, revision))
        .max(least.saturating_sub(revision.unsigned_abs()));
    let mut arguments = vec![
        "restore".to_owned(),
        format!("--name={name}"),
        format!("--data-dir={}", rebuild.staged.data_dir.display()),
        format!("--initial-cluster={}", urls.join(",")),
        format!("--initial-cluster-token={}", choice.lineage.token),
        format!("--initial-advertise-peer-urls={}", own.join(",")),
        format!("--bump-revision={raise}"),
        "--mark-compacted".to_owned(),
    ];
    arguments
        .extend(rebuild.staged.wal_dir.iter().map(|dir| format!("--wal-dir={}", dir.display())));
    arguments.extend(version_flag(&state, stock.as_ref()));
    arguments.extend(index_bump(host, choice, least).map(|bump| format!("--bump-index={bump}")));
    if image_made.is_some_and(|image| image.clears_alarms) {
        arguments.push("--clear-alarms".to_owned());
        let seed = Some(choice.seed).filter(|_| !choice.is_of_snapshot());
        arguments.extend(seed.map(|seed| format!("--source-member={seed}"))); // R5
    }
    arguments.extend(abandons_v2_keys(host).then(|| DISCARD_V2_KEYS.to_owned()));
    if !has_earlier_node(host).await {
        arguments.push(format!("--store-format-of={}", rebuild.paths.data_dir.display()));
        arguments.extend(cache_flag);
    }
    arguments.push(image.display().to_string());
    let program = Binary::InTree.resolve(&host.settings.manager);
    let made = tokio::task::spawn_blocking(move || {
        clear(&rebuild.staged)?;
        let output =
            watched_tool::run(&program, &arguments, &rebuild.staged.data_dir, RECOVERY_RESERVE);
        let output = output.inspect_err(|_| clear(&rebuild.staged).unwrap_or_default())?;
        give_staged(&rebuild.staged, account.as_ref())?;
        Ok::<_, io::Error>(output)
    });
    let output = made.await??;
    Ok(String::from_utf8_lossy(&output).trim().to_owned())
}

/// The flag that sets the version of the staged directory. Without one, it is `etcd-node` as 3.5.
fn version_flag(state: &ControlState, stock: Option<&StockEtcd>) -> Option<String> {
    let kept = state.recovery.as_ref().and_then(|it| it.request.etcd_version.as_ref());
    let ours = || kept.map(|version| format!("--etcd-version={version}"));
    stock.map(StockEtcd::restore_flag).or_else(ours)
}

/// How far to raise the raft index of a cluster that has stock members.
///
/// An auth token names the index of its login. Stock etcd waits for that index before it checks the
/// token, so a client of the old cluster would hang instead of logging in again. All hosts decide
/// alike, because the evidence is committed. The index follows `least_revision`, which stays above
/// the generations that came from another cluster's image.
fn index_bump(host: &Host, choice: &Choice, least_revision: u64) -> Option<u64> {
    let state = host.control.state();
    let mut reports = state.recovery.as_ref()?.reports.values();
    let has_stock =
        reports.any(|report| matches!(report, VoterReport::Attested(it) if it.is_stock()));
    has_stock
        .then(|| choice.lineage.epoch.get().saturating_mul(LINEAGE_INDEXES).max(least_revision))
}

/// The highest revision that clients may have seen, if the bump has to take it into account. Every host must compute the same value,
/// and agents of earlier builds count it only in a restore.
fn observed(host: &Host, choice: &Choice, revision: i64) -> i64 {
    match &host.control.state().recovery {
        Some(recovery) if recovery.request.restores() => recovery.highest_revision(),
        Some(recovery) if recovery.salvage.is_some() => {
            unreached(choice, revision, recovery.highest_revision())
        }
        _ => 0,
    }
}

/// `highest` if the usual bump would not lead well beyond it, else 0. The bump thus rarely depends on which sources answer.
fn unreached(choice: &Choice, revision: i64, highest: i64) -> i64 {
    let usual = revision.saturating_add_unsigned(bump(choice, revision, 0));
    if highest.saturating_add_unsigned(BUMP / 2) > usual { highest } else { 0 }
}

/// Computes the revision bump, which must lead above the revision that clients may have `observed`. The
/// target grows with the epoch, because an aborted generation may lie in between, and a backup may
/// predate recoveries that bumped too.
fn bump(choice: &Choice, revision: i64, observed: i64) -> u64 {
    let from = choice.lineage.epoch.get().saturating_mul(numbering::stride(choice));
    let above = u64::try_from(observed).unwrap_or(0).saturating_add(BUMP);
    from.max(above).saturating_sub(u64::try_from(revision).unwrap_or(0)).max(BUMP)
}

/// Detects a full disk, or a directory that cannot be archived, while the recovery can still be
/// aborted.
fn can_be_replaced(rebuild: &RebuildPaths, bytes: u64) -> Result<(), RecoveryError> {
    for dir in std::iter::once(&rebuild.home).chain(&rebuild.log) {
        let paths = dir.path();
        if let Some(reason) = dir.blocker().map_err(PathError::at(paths))? {
            return Err(RecoveryError::CannotArchive { path: paths.to_owned(), reason });
        }
        if let Some(reason) = dir.obstacle().map_err(PathError::at(paths))? {
            return Err(RecoveryError::CannotCreate { reason });
        }
        make_parents(&RealDisk, paths).map_err(PathError::at(paths))?;
    }
    check_space(rebuild, bytes.saturating_add(RECOVERY_RESERVE))
}

/// Checks the free space next to the image.
pub(crate) fn check_space(rebuild: &RebuildPaths, needed: u64) -> Result<(), RecoveryError> {
    let above = rebuild.image.parent().unwrap_or(&rebuild.image);
    let free = RealDisk.free_bytes(above).map_err(PathError::at(above))?;
    if free < needed {
        return Err(RecoveryError::NoSpace { path: above.to_owned(), free, needed });
    }
    Ok(())
}

/// Transfers the staged directories to the node's user.
fn give_staged(staged: &DataPaths, account: Option<&Account>) -> io::Result<()> {
    let may_give = nix::unistd::Uid::effective().is_root();
    let Some(account) = account.filter(|account| may_give && !account.is_own()) else {
        return Ok(());
    };
    for dir in std::iter::once(&staged.data_dir).chain(&staged.wal_dir) {
        if !give(dir, account)? {
            let text = format!(
                "cannot change the owner of {}: the path contains a symlink that a non-root user could have created",
                dir.display()
            );
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn revisions_never_decrease_whichever_backup_is_restored() {
        let choice = |epoch, index| {
            let lineage = lineage::Identity {
                cluster: uuid::Uuid::nil(),
                epoch: base::Epoch::new(epoch),
                token: String::new(),
                cluster_id: None,
            };
            let image_end =
                lineage::EntryId { index: base::Index::new(index), ..Default::default() };
            Choice { lineage, seed: base::MemberId::new(1), image_end }
        };
        let after = |revision: i64, choice: &Choice| {
            revision + i64::try_from(bump(choice, revision, 0)).unwrap()
        };
        // If two generations are built from the same log, the later one starts above the earlier one.
        assert!(after(8, &choice(4, 100)) >= after(8, &choice(3, 100)) + 1_000_000_000);
        // Restore an old backup, then a backup of the result, then a log, then the old backup
        // again.
        let mut highest = 5_000;
        let first = after(20, &choice(2, 0));
        let second = after(first + 7, &choice(3, 0));
        let third = after(second + 9, &choice(4, 100));
        for next in [first, second, third, after(20, &choice(5, 0))] {
            assert!(next > highest + 1000, "{next} after {highest}");
            highest = next;
        }
        // A cluster with very high revisions, as after a manual restore with a bump.
        let observed = 9_000_000_000_000;
        assert!(bump(&choice(2, 0), 20, observed) > observed.unsigned_abs());
        // Revisions that are recorded but not recovered.
        let log = choice(2, 100);
        assert_eq!(
            unreached(&log, 20, 5_000),
            0,
            "an attempt that adopts the image computes the same bump"
        );
        assert!(bump(&log, 20, unreached(&log, 20, observed)) > observed.unsigned_abs());
    }
}
