//! `Task::Stage`: fetches the image and restores it into a directory next to the current one. The
//! old data is untouched, and the new directory is not started until it is installed.

use std::{collections::BTreeMap, io, sync::Arc};

use base::limits::rebuild_bytes;
use control::{
    Entry,
    recovery::{Phase, RecoveryEntry},
};
use disk::{Disk, RealDisk};
use lineage::{Attempt, Choice};

use crate::{
    host::Host,
    recovery::{
        error::RecoveryError,
        promise,
        rebuild::{
            RebuildPaths,
            bump::blueprint,
            fetch::fetch,
            import_cache, is_accepted,
            member::{
                NewMember, can_be_replaced, check_replaceable, check_space, runs_as_seed, serve,
            },
            prepared,
            seed_log::Salvager,
        },
        scratch_member::{ScratchMember, stock::StockEtcd},
    },
};

/// Builds the staged directory, replacing leftovers of an earlier attempt. The seed's host also
/// verifies the image, if that is still pending.
pub(crate) async fn stage(
    host: &Arc<Host>,
    name: &str,
    attempt: Attempt,
    choice: &Choice,
    members: &BTreeMap<String, Vec<String>>,
    salvager: &dyn Salvager,
) -> Result<String, RecoveryError> {
    let (member, _) = promise::requested(host, name, attempt, Phase::Chosen)?;
    is_accepted(host, name, attempt, choice)?;
    let rebuild = RebuildPaths::of(host, name, choice)?;
    rebuild.is_allowed(host)?;
    let state = host.control.state();
    let recovery = state.recovery.as_ref().filter(|it| it.attempt == attempt);
    let recovery = recovery.ok_or(RecoveryError::AttemptOver)?;
    let image = recovery.image.as_ref().ok_or(RecoveryError::ImageMissing)?;
    let blueprint = blueprint(&state, recovery, choice, image, members);
    check_replaceable(&rebuild)?;
    if let Some(output) = prepared::take_member(host, name, choice, &blueprint).await? {
        return Ok(output);
    }
    if recovery.request.prepared.is_some() {
        let text = format!("the prepared data of {name} is missing or outdated; building it again");
        host.control
            .commit(Entry::Recovery(RecoveryEntry::TimelineEvent { attempt, text }))
            .await?;
    }
    let seed = recovery.request.voters.get(&choice.seed).map(|it| &*it.node);
    let is_only_restore =
        member != choice.seed && host.nodes().len() == 1 && runs_as_seed(host, name, seed)?;
    let cache = import_cache::flag(host, choice, image.bytes).filter(|_| !is_only_restore);
    let new = NewMember {
        name,
        rebuild: rebuild.clone(),
        blueprint: &blueprint,
        seed,
        source_member: (!choice.is_of_snapshot()).then_some(choice.seed),
        cache_flag: cache.clone(),
        cancellation: None,
    };
    let built = Box::pin(async {
        can_be_replaced(&rebuild, image.bytes)?;
        let file = fetch(host, name, recovery, image, &blueprint, salvager).await?;
        Ok(new.build(host, &file, image.bytes).await?.output)
    });
    if member != choice.seed || !image.is_unverified {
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
    if check_space(&rebuild, rebuild_bytes(image.bytes.saturating_mul(at_once))).is_err() {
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
    serve(member.in_recovery(cache_flag), rebuild.image.clone()).await?;
    host.control.commit(Entry::Recovery(RecoveryEntry::Verified { attempt })).await?;
    Ok(())
}
