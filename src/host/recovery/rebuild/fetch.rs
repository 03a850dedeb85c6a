//! Transfers the recovery image from the seed's agent. The file gets its final name only after its
//! length and digest are verified.

use std::{collections::BTreeMap, io, path::PathBuf, sync::Arc};

use control::recovery::Phase;
use disk::{Disk, DiskFile, Open};
use lineage::{Attempt, Choice};
use wire::agentpb::ImageRequest;

use crate::{
    error::PathError,
    host::Host,
    recovery::{
        error::RecoveryError,
        rebuild::{RebuildPaths, is_accepted},
    },
    storage::transfer::{Chunks, TransferError, digest, read_chunks, write_chunks},
};

/// Suffix of an incomplete file.
pub(crate) const PART: &str = ".part";

/// The parameters of `Task::Stage`.
#[derive(Debug, Clone)]
pub(crate) struct StageRequest {
    /// The host that has the image.
    pub(crate) from_host: String,
    /// The image's digest.
    pub(crate) sha256: String,
    /// The image's length.
    pub(crate) bytes: u64,
    /// The members of the new generation, with their peer URLs.
    pub(crate) members: BTreeMap<String, Vec<String>>,
}

/// Streams the image of `attempt` to another agent.
///
/// # Errors
/// The attempt is not in progress, this host is not the seed's, or the file cannot be opened.
pub fn image_chunks(host: &Host, attempt: Attempt) -> Result<Chunks, RecoveryError> {
    open(host, attempt).map(read_chunks)
}

fn open(host: &Host, attempt: Attempt) -> Result<Box<dyn DiskFile>, RecoveryError> {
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
    let image = RebuildPaths::of(host, &location.node, choice)?.image;
    Ok(host.settings.disk.open(&image, Open::Read).map_err(PathError::at(&image))?)
}

/// Returns the path of a verified local copy of the image, downloading it if necessary.
pub(crate) async fn fetch(
    host: &Arc<Host>,
    name: &str,
    rebuild: &RebuildPaths,
    attempt: Attempt,
    choice: &Choice,
    desired: &StageRequest,
) -> Result<PathBuf, RecoveryError> {
    let disk = host.settings.disk.clone();
    let own = host.name().unwrap_or_default();
    if desired.from_host == own {
        let state = host.control.state();
        let voters = state.recovery.as_ref().map(|recovery| &recovery.request.voters);
        let seed = voters.and_then(|voters| voters.get(&choice.seed));
        let seed = seed.ok_or(RecoveryError::SeedNotVoter)?;
        let image = RebuildPaths::of(host, &seed.node, choice)?.image;
        // The generation opens only after the seed's task has checked the digest of this file.
        // Every restore also verifies the checksum at its end.
        if name != seed.node && desired.members.contains_key(&seed.node) && image.exists() {
            return Ok(image);
        }
        return existing_image(disk, image, desired).await?.ok_or(RecoveryError::ImageMissing);
    }
    if let Some(image) = existing_image(disk.clone(), rebuild.image.clone(), desired).await? {
        return Ok(image);
    }
    let others = host.others.as_ref().ok_or(RecoveryError::NoPeers)?;
    let from = &desired.from_host;
    let spec = host.spec()?;
    let address =
        host.address_of(from, spec.as_deref()).ok_or(RecoveryError::SeedAddressUnknown)?;
    let request = ImageRequest {
        group: host.control.membership().map_or(0, |(_, group)| group),
        min_index: host.control.state().applied,
        attempt: serde_json::to_string(&attempt)?,
    };
    let failed = |error| RecoveryError::Fetch { host: from.clone(), error };
    let incoming = others.image(from.clone(), address, request).await;
    let incoming = incoming.map_err(|error| failed(TransferError::Interrupted(error)))?;
    let mut part = rebuild.image.clone().into_os_string();
    part.push(PART);
    let part = PathBuf::from(part);
    let expected = (desired.sha256.clone(), desired.bytes);
    write_chunks(disk.clone(), part.clone(), incoming, Some(expected)).await.map_err(failed)?;
    let image = rebuild.image.clone();
    let named = tokio::task::spawn_blocking(move || disk.rename(&part, &image)).await;
    named?.map_err(|error| failed(error.into()))?;
    Ok(rebuild.image.clone())
}

/// Returns `path` if the file exists and has the expected length and digest.
async fn existing_image(
    disk: Arc<dyn Disk>,
    path: PathBuf,
    desired: &StageRequest,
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
