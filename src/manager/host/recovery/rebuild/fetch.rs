//! Gives a host its copy of the recovery image, from its own backups or from the seed's agent. The
//! file gets its final name only after its length and digest are verified.

use std::{
    future::ready,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use control::recovery::{Image, Phase, Recovery};
use disk::{Disk, Open};
use futures::{FutureExt as _, StreamExt as _};
use lineage::{Attempt, Blueprint};
use wire::agentpb::ImageRequest;

use crate::{
    error::PathError,
    host::{
        Host,
        preparation::{Cancellation, Preparation},
    },
    recovery::{
        error::RecoveryError,
        rebuild::{PREPARED, RebuildPaths, is_accepted, seed_log::Salvager},
    },
    storage::{
        resume::{compress_chunk, image_content, resuming},
        transfer::{
            Chunks, STALL_MAX, TransferError, digest, read_chunks, read_encoded, write_chunks,
        },
    },
};

/// Suffix of an incomplete file.
pub(crate) const PART: &str = ".part";

/// The operation whose image is needed.
#[derive(Clone, Copy)]
pub(super) enum ImageSource<'a> {
    Recovery(Attempt),
    Preparation(&'a Preparation),
}

/// Streams an image to another agent. The chunks are compressed if the request has an offset.
///
/// # Errors
/// The attempt is not in progress, this host is not the seed's, or the file cannot be opened.
pub fn image_chunks(host: &Host, request: &ImageRequest) -> Result<Chunks, RecoveryError> {
    let image = match request.preparation {
        Some(id) => of_preparation(host, id)?,
        None => of_attempt(host, serde_json::from_str(&request.attempt)?)?,
    };
    let file = host.settings.disk.open(&image, Open::Read).map_err(PathError::at(&image))?;
    Ok(match request.offset {
        Some(offset) => read_encoded(file, offset, |chunk| compress_chunk(&chunk)),
        None => read_chunks(file, 0),
    })
}

fn of_preparation(host: &Host, id: u64) -> Result<PathBuf, RecoveryError> {
    let job = host.preparation.borrow().clone();
    let job = job.filter(|it| it.request.id == id && it.report.lock().image.is_some());
    let request = &job.as_ref().ok_or(RecoveryError::ImageMissing)?.request;
    let seed = request.voters.get(&request.choice.seed).ok_or(RecoveryError::SeedNotVoter)?;
    Ok(RebuildPaths::in_epoch(host, &seed.node, PREPARED)?.image)
}

fn of_attempt(host: &Host, attempt: Attempt) -> Result<PathBuf, RecoveryError> {
    let state = host.control.state();
    let recovery = state.recovery.as_ref().filter(|it| it.attempt == attempt);
    let recovery = recovery.filter(|it| it.phase == Phase::Chosen);
    let recovery = recovery.ok_or(RecoveryError::AttemptOver)?;
    let choice = recovery.choice().ok_or(RecoveryError::NoSeed)?;
    let location = recovery.request.voters.get(&choice.seed).ok_or(RecoveryError::SeedNotVoter)?;
    if location.host != host.name().unwrap_or_default() {
        return Err(RecoveryError::SeedElsewhere { host: location.host.clone() });
    }
    is_accepted(host, &location.node, attempt, choice)?;
    Ok(RebuildPaths::of(host, &location.node, choice)?.image)
}

/// Returns the path of a verified local copy of the image, making one if necessary.
pub(super) async fn fetch(
    host: &Host,
    name: &str,
    recovery: &Recovery,
    desired: &Image,
    blueprint: &Blueprint,
    salvager: &dyn Salvager,
) -> Result<PathBuf, RecoveryError> {
    let disk = host.settings.disk.clone();
    let choice = recovery.choice().ok_or(RecoveryError::NoSeed)?;
    if desired.host == host.name().unwrap_or_default() {
        let seed = recovery.request.voters.get(&choice.seed).ok_or(RecoveryError::SeedNotVoter)?;
        let image = RebuildPaths::of(host, &seed.node, choice)?.image;
        // The generation opens only after the seed's host has checked the digest of this file.
        // Every restore also verifies the checksum at its end.
        if name != seed.node && blueprint.members.contains_key(&seed.node) && image.exists() {
            return Ok(image);
        }
        return existing_image(disk, image, desired).await?.ok_or(RecoveryError::ImageMissing);
    }
    let rebuild = RebuildPaths::of(host, name, choice)?;
    if existing_image(disk, rebuild.image.clone(), desired).await?.is_none() {
        let recipe = recovery.request.snapshot.as_ref().map_or("", |it| &it.recipe);
        let source = ImageSource::Recovery(recovery.attempt);
        obtain(host, &rebuild, desired, source, recipe, salvager).await?;
    }
    Ok(rebuild.image)
}

/// Writes the image. It is downloaded unless this host's backups yield exactly the same file.
pub(super) async fn obtain(
    host: &Host,
    rebuild: &RebuildPaths,
    desired: &Image,
    source: ImageSource<'_>,
    recipe: &str,
    salvager: &dyn Salvager,
) -> Result<(), RecoveryError> {
    let disk = host.settings.disk.clone();
    let mut part = rebuild.image.clone().into_os_string();
    part.push(PART);
    let part = PathBuf::from(part);
    let mut has_copy = false;
    if !recipe.is_empty() {
        let _activity = host.activities.start("unpacking its backup", &part, desired.bytes);
        disk.remove_file(&part).unwrap_or_default();
        match salvager.unpack(recipe, &part).await {
            Ok(()) => {
                has_copy = existing_image(disk.clone(), part.clone(), desired).await?.is_some();
            }
            Err(error) => tracing::info!("cannot restore from this host's backups: {error}"),
        }
    }
    if !has_copy {
        Box::pin(download(host, &part, desired, source)).await?;
    }
    let image = rebuild.image.clone();
    Ok(tokio::task::spawn_blocking(move || disk.rename(&part, &image)).await??)
}

async fn download(
    host: &Host,
    to: &Path,
    desired: &Image,
    source: ImageSource<'_>,
) -> Result<(), RecoveryError> {
    let others = host.others.as_ref().ok_or(RecoveryError::NoPeers)?;
    let (from, spec) = (&desired.host, host.spec()?);
    let address =
        host.address_of(from, spec.as_deref()).ok_or(RecoveryError::SeedAddressUnknown)?;
    let (attempt, preparation, cancellation) = match source {
        ImageSource::Recovery(it) => (serde_json::to_string(&it)?, None, Cancellation::default()),
        ImageSource::Preparation(it) => {
            (String::new(), Some(it.request.id), it.cancellation.clone())
        }
    };
    let open = |offset| {
        let request = ImageRequest {
            group: host.control.membership().map_or(0, |(_, group)| group),
            min_index: host.control.state().applied,
            attempt: attempt.clone(),
            offset: Some(offset),
            preparation,
        };
        if cancellation.is_cancelled() {
            return ready(Ok(futures::stream::empty().boxed())).boxed();
        }
        others.image(from.clone(), address.clone(), request)
    };
    let failed = |error| RecoveryError::Fetch { host: from.clone(), error };
    // While the nodes are stopped, the leader agent decides whether to wait for an absent seed.
    let first = match open(0).await {
        Err(error) if preparation.is_none() => {
            return Err(failed(TransferError::Interrupted(error)));
        }
        first => first.ok(),
    };
    let _activity = host.activities.start("downloading the snapshot", to, desired.bytes);
    let incoming = resuming(first, open, image_content)
        .take_while(|_| ready(!cancellation.is_cancelled()))
        .boxed();
    let expected = Some((desired.sha256.clone(), desired.bytes));
    write_chunks(host.settings.disk.clone(), to.to_owned(), incoming, expected, STALL_MAX)
        .boxed()
        .await
        .map_err(failed)
}

/// Returns `path` if the file exists and has the expected length and digest.
async fn existing_image(
    disk: Arc<dyn Disk>,
    path: PathBuf,
    desired: &Image,
) -> Result<Option<PathBuf>, RecoveryError> {
    let (sha256, bytes) = (desired.sha256.clone(), desired.bytes);
    let inspected = tokio::task::spawn_blocking(move || {
        let file = match disk.open(&path, Open::Read) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let right = file.len()? == bytes && digest(&*file)? == sha256;
        Ok::<_, io::Error>(right.then_some(path))
    });
    inspected.await?.map_err(RecoveryError::ImageUnreadable)
}
