//! `backup create --endpoints`: takes a snapshot, restores it as a test, stores it, and only then prunes.

use std::{
    io,
    path::{Path, PathBuf},
};

use backup::{BackupId, Keyring, Manifest, Store, Verified};
use base::VerificationLevel;
use disk::Disk;
use serde::Serialize;
use spec::Retention;

use super::{
    destination::{WriterState, prune, unusable},
    snapshot::take,
};
use crate::{
    drill,
    endpoints::EndpointOptions,
    environment::Environment,
    outcome::{Failure, REFUSED, USAGE},
    private_dir,
};

#[derive(Debug)]
pub struct CreateRequest {
    pub endpoints: EndpointOptions,
    /// A directory, or the URL of an object store.
    pub to: PathBuf,
    /// The cluster's name in the backups. It must be valid as a file name.
    pub name: String,
    pub state_dir: PathBuf,
    pub key_file: Option<PathBuf>,
    pub credentials_file: Option<PathBuf>,
    /// `None` prunes nothing.
    pub keep: Option<Retention>,
}

/// A stored backup, as `--output json` prints it.
#[derive(Debug, Serialize)]
pub struct Created {
    pub id: BackupId,
    pub location: String,
    pub keys: u64,
    pub bytes: u64,
    pub encrypted: bool,
    /// `None` if the backup passed its test restore, but no second member confirmed it.
    pub verification_level: Option<VerificationLevel>,
    /// Whether the backup does not continue the previous one, so that data may have been lost.
    pub starts_epoch: bool,
    pub pruned: Vec<BackupId>,
    pub warnings: Vec<String>,
}

pub async fn create(request: CreateRequest, environment: &Environment) -> Result<Created, Failure> {
    let writer = WriterState::lock(&*environment.disk, &request.state_dir, &request.name)?;
    let writer = std::sync::Arc::new(writer);
    // The lock must also cover the removal of the temporary files.
    let shared = writer.clone();
    let work = move |scratch: &Path, environment: &Environment| {
        run(&request, &shared, scratch, environment)
    };
    private_dir::run(&writer.scratch, "backup", environment, work).await
}

fn run(
    request: &CreateRequest,
    writer: &WriterState,
    scratch: &Path,
    environment: &Environment,
) -> Result<Created, Failure> {
    let disk = &*environment.disk;
    let keyring = keyring(request, disk)?;
    let store = writer.store(&request.to, request.credentials_file.as_deref(), environment)?;
    let store = store.with_keyring(keyring);
    let failed = |error: io::Error| unusable(store.dir(), &error);
    let last = store.list_ids().map_err(failed)?.pop_last();
    let previous = previous(&store, writer)?.filter(|it| Some(it.id) == last);

    let snapshot = scratch.join("snapshot.db");
    let (draft, mut warnings) = take(&request.endpoints, &snapshot, environment)?;
    backup::require_free_space(disk, scratch, base::limits::rebuild_bytes(draft.snapshot.bytes))
        .map_err(|error| {
            Failure::failed(format!(
                "cannot test the snapshot: {error}. Free some space, or move --state-dir"
            ))
        })?;
    let restored = drill::test_restore(&snapshot, draft.id.revision, scratch, environment)?;
    let (keys, hash_compared) = drill::compare(&draft, draft.id.revision, restored)?;
    let (cluster, uuid) = (writer.name.clone(), writer.uuid.clone());
    let mut draft = Manifest { cluster, uuid, keys: Some(keys), ..draft };

    warnings.extend(plaintext_warning(request, previous.as_ref()));
    if let Some(last) = last {
        let cause = discontinuity(previous.as_ref(), &draft, disk, &snapshot)?;
        draft.id.epoch = last.epoch + u64::from(cause.is_some());
        if draft.id <= last {
            draft.id.at_s = last.at_s + 1;
        }
        warnings.extend(cause.map(|cause| format!(
            "this backup does not continue {last}: {cause}. It starts epoch {}, and the earlier backups are kept until you delete them",
            draft.id.epoch
        )));
    }
    let manifest = writer.put(&store, &snapshot, draft, scratch, environment).map_err(failed)?;
    let (id, location) = (manifest.id, store.dir().display().to_string());
    let level = if hash_compared { VerificationLevel::Data } else { VerificationLevel::Checksums };
    let is_confirmed = manifest.confirmed_by.is_some_and(|others| !others.is_empty());
    if is_confirmed {
        let result = Verified { level, ..Verified::new(base::unix_ms(environment.clock.wall())) };
        store.note_verified(id, &result).map_err(failed)?;
    }
    let pruned = request.keep.as_ref().map(|rules| prune(&store, id, rules)).transpose();
    let pruned = pruned.map_err(|error| {
        let warnings: String = warnings.iter().map(|it| format!("warning: {it}\n")).collect();
        Failure::failed(format!("{warnings}backup {id} is stored, but {location} cannot be pruned: {error}. Allow deletion there, or remove the --keep options"))
    })?;
    Ok(Created {
        id,
        location,
        keys,
        bytes: manifest.stored.bytes,
        encrypted: !manifest.recipients.is_empty(),
        verification_level: is_confirmed.then_some(level),
        starts_epoch: last.is_some_and(|last| last.epoch != id.epoch),
        pruned: pruned.unwrap_or_default(),
        warnings,
    })
}

fn keyring(request: &CreateRequest, disk: &dyn Disk) -> Result<Keyring, Failure> {
    let Some(file) = request.key_file.as_deref() else { return Ok(Keyring::default()) };
    Keyring::load(disk, file, &[]).map_err(|error| {
        let text = format!("{error}. Pass a file from `etcd-manager backup keygen` to --key-file");
        Failure::new(USAGE, text)
    })
}

fn plaintext_warning(request: &CreateRequest, previous: Option<&Manifest>) -> Option<String> {
    let id = previous.filter(|it| request.key_file.is_none() && !it.recipients.is_empty())?.id;
    Some(format!(
        "this backup is not encrypted, but {id} is. If that is a mistake, delete this backup's files and pass --key-file"
    ))
}

/// The latest readable manifest. Refuses a subdirectory with the backups of another writer.
fn previous(store: &Store, writer: &WriterState) -> Result<Option<Manifest>, Failure> {
    let backups = store.list().map_err(|error| unusable(store.dir(), &error))?;
    let mut manifests = backups.iter().filter_map(|it| it.manifest.as_ref().ok());
    if manifests.clone().any(|it| it.unmanaged.is_none() || it.uuid != writer.uuid) {
        let text = format!(
            "{} has the backups of an agent or another writer. Use another --name",
            store.dir().display()
        );
        return Err(Failure::new(REFUSED, text));
    }
    Ok(manifests.next().cloned())
}

/// Why a new backup must not displace the earlier ones. The cluster ID does not suffice, because
/// the same URLs and token produce it again.
fn discontinuity(
    previous: Option<&Manifest>,
    new: &Manifest,
    disk: &dyn Disk,
    snapshot: &Path,
) -> io::Result<Option<&'static str>> {
    let Some((previous, position)) = previous.and_then(|it| Some((it, it.position()?))) else {
        return Ok(Some("that backup cannot be read"));
    };
    let id = |manifest: &Manifest| manifest.unmanaged.as_ref().map(|it| it.id);
    Ok(if id(previous) != id(new) {
        Some("the cluster ID differs (each cluster needs its own --name)")
    } else if new.id.revision < position.revision || backup::contradicts(disk, snapshot, position)?
    {
        Some("the cluster was restored or created again")
    } else if new.keys.map(|keys| keys.saturating_mul(2)) < previous.keys {
        Some("more than half of the keys are gone")
    } else {
        None
    })
}
