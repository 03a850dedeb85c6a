//! `backup create --endpoints`: takes a snapshot, restores it as a test, stores it, and only then prunes.

use std::path::{Path, PathBuf};

use backup::{
    BackupId, JobRecord, KeySample, Keyring, LiveKeys, Manifest, Scratch, SnapshotUse, Store,
    Verified,
};
use base::VerificationLevel;
use disk::{Disk, Open};
use serde::Serialize;
use spec::Retention;
use verdict::Pass;

use super::{
    destination::{Destination, WriterState},
    epoch::{Continuity, Earlier},
    service::Runner,
    snapshot::{Omissions, Taken, take},
};
use crate::{
    catalog::{included::Files, loss},
    drill,
    endpoints::EndpointOptions,
    environment::Environment,
    outcome::{Failure, REFUSED, USAGE},
    private_dir,
};

const KUBERNETES: &str = "it holds the data of Kubernetes, including its Secrets";

#[derive(Debug)]
pub struct CreateRequest {
    pub endpoints: EndpointOptions,
    /// A directory, or the URL of an object store.
    pub to: PathBuf,
    /// The cluster's name in the backups. It must be valid as a file name.
    pub name: String,
    /// Identifies the job in place of `state_dir` and `keep`. It must be valid as a file name.
    pub job: Option<String>,
    pub runner: Runner,
    pub state_dir: PathBuf,
    pub key_file: Option<PathBuf>,
    /// Public keys.
    pub recipients: Vec<String>,
    /// Whether a backup may be stored without a key, wherever it goes and whatever it holds.
    pub no_encryption: bool,
    pub omissions: Omissions,
    pub include: Vec<PathBuf>,
    pub credentials_file: Option<PathBuf>,
    /// `None` prunes nothing.
    pub keep: Option<Retention>,
    /// The command for a shell, which a refusal repeats.
    pub command_line: String,
}

/// A stored backup, as `--output json` prints it.
#[derive(Debug, Serialize)]
pub struct Created {
    pub id: BackupId,
    pub location: String,
    /// `None` only for an untested backup.
    pub keys: Option<u64>,
    /// The keys and directories of API v2.
    pub v2_keys: u64,
    pub included_files: usize,
    pub bytes: u64,
    pub encrypted: bool,
    /// `None` if the backup is untested, or if no second member confirmed it.
    pub verification_level: Option<VerificationLevel>,
    /// Whether the backup does not continue the previous one.
    pub starts_epoch: bool,
    pub pruned: Vec<BackupId>,
    pub warnings: Vec<String>,
    /// The reasons why the run fails although the backup is stored.
    pub problems: Vec<String>,
}

pub async fn create(request: CreateRequest, environment: &Environment) -> Result<Created, Failure> {
    let writer = WriterState::lock(
        &*environment.disk,
        &request.state_dir,
        &request.name,
        request.job.as_deref(),
    )?;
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
    let (to, credentials) = (&request.to, request.credentials_file.as_deref());
    let mut destination =
        Destination::open(writer, to, credentials, keyring.clone(), request.runner, environment)?;
    let earlier = destination.earlier()?;
    require_key(request, &keyring, reason_to_encrypt(&destination, &earlier.manifests))?;

    let snapshot = scratch.join("snapshot.db");
    let had_v2_keys = earlier.previous().is_some_and(|it| it.facts.v2.is_some());
    let Taken { draft, mut warnings, mut problems } =
        take(&request.endpoints, request.omissions, had_v2_keys, &snapshot, environment)?;
    let mut draft = Manifest { cluster: writer.name.clone(), uuid: writer.uuid.clone(), ..draft };
    // The test restore reports a snapshot that cannot be read.
    let is_kubernetes = SnapshotUse::read(disk, &snapshot).is_ok_and(|it| it.is_kubernetes);
    require_key(request, &keyring, is_kubernetes.then_some(KUBERNETES))?;
    let mut job = JobRecord { is_kubernetes, ..job_record(request) };
    let pass = test(&snapshot, &mut draft, &mut job, scratch, environment).map_err(|failure| {
        problems.push(format!("the backup is stored, but could not be tested, so nothing was pruned. `etcd-manager backup export` can return it. The cause: {}", failure.text));
    });
    let archive = include(request, &keyring, &mut job, &mut problems)?;
    warnings.extend(setup_warnings(request, &job, &earlier, &destination));
    if let Some(cluster) = &mut draft.unmanaged {
        cluster.job = Some(job);
    }
    let has_writes = |old: &Manifest| {
        let file = disk.open(&snapshot, Open::Read)?;
        Ok(backup::has_writes(file, old.position().as_slice())?.pop().flatten())
    };
    let continuity = earlier.number(&mut draft, request.omissions.confirmation, has_writes)?;
    report(continuity, &earlier, &draft, &mut warnings, &mut problems);

    let now_ms = base::unix_ms(environment.clock.wall());
    let verified = draft.confirmed(false).ok().zip(pass.ok());
    let verified = verified.map(|(source, pass)| Verified::passed(now_ms, source, pass));
    let manifest =
        destination.put(&snapshot, draft, archive.as_deref(), verified.as_ref(), environment);
    let manifest = manifest.map_err(|error| destination.failure(&error))?;
    let (id, location) = (manifest.id, destination.store.dir().display().to_string());
    let rules = request.keep.as_ref().filter(|_| problems.is_empty());
    let pruned = rules.map(|rules| destination.prune(&manifest, rules)).transpose().unwrap_or_else(|error| {
        problems.push(format!("backup {id} is stored, but {location} cannot be pruned: {error}. Allow deletion there, or remove the --keep options"));
        None
    });
    Ok(Created {
        id,
        location,
        keys: manifest.keys,
        v2_keys: manifest.facts.v2.map_or(0, |it| it.keys),
        included_files: manifest.included().map_or(0, |it| it.count),
        bytes: manifest.stored.bytes,
        encrypted: !manifest.recipients.is_empty(),
        verification_level: verified.map(|it| it.level),
        starts_epoch: matches!(continuity, Continuity::Breaks(_)),
        pruned: pruned.unwrap_or_default(),
        warnings,
        problems,
    })
}

/// Describes a backup that does not continue the previous one.
fn report(
    continuity: Continuity,
    earlier: &Earlier,
    draft: &Manifest,
    warnings: &mut Vec<String>,
    problems: &mut Vec<String>,
) {
    let Some(last) = earlier.last else { return };
    if let Continuity::Resumes(confirmed) = continuity {
        warnings.push(format!("this backup continues {confirmed}, but not the unconfirmed {last}, which may be of a corrupt member. Run `etcd-manager doctor --endpoints URLS --cluster`"));
    } else if let Continuity::Breaks(cause) = continuity {
        let (reason, epoch) = (loss::describe(cause), draft.id.epoch);
        warnings.push(format!("this backup does not continue {last}: {reason}. It starts epoch {epoch}, and the earlier backups are kept until you delete them"));
        let doubts = earlier.previous().map(|it| loss::doubts(it, draft, cause));
        problems.extend(loss::is_loss(cause).then(|| format!(
            "the backup is stored, but the cluster may have lost data. If it has, restore with `--id {last}` (docs/start/any-etcd.md). `backup verify --from` fails until you accept the new state{}",
            doubts.unwrap_or_default()
        )));
    }
}

fn keyring(request: &CreateRequest, disk: &dyn Disk) -> Result<Keyring, Failure> {
    let keyring = match &request.key_file {
        Some(file) => Keyring::load(disk, file, &request.recipients).map_err(|error| {
            let text = format!("{error}. Pass a file from `etcd-manager backup keygen` to --key-file, or its public key to --recipient");
            Failure::new(USAGE, text)
        })?,
        None => Keyring::for_recipients(&request.recipients),
    };
    // The text may be a private key, which must not reach a log.
    if request.recipients.iter().any(|it| !it.starts_with("age1")) {
        return Err(Failure::new(
            USAGE,
            "--recipient takes the public key (age1…) that `etcd-manager backup keygen` prints",
        ));
    }
    keyring.check().map_err(|error| Failure::new(USAGE, format!("--recipient: {error}")))?;
    if keyring.recipients().is_empty() && !request.include.is_empty() {
        return Err(Failure::new(
            USAGE,
            "--include stores files only encrypted. Run `etcd-manager backup keygen FILE`, and pass the public key to --recipient",
        ));
    }
    Ok(keyring)
}

/// Why a backup needs a key, as far as that is known without its snapshot.
fn reason_to_encrypt(destination: &Destination<'_>, earlier: &[Manifest]) -> Option<&'static str> {
    let is_encrypted = |it: &Manifest| !it.recipients.is_empty();
    if earlier.iter().any(is_encrypted) {
        Some("earlier backups of this job are encrypted")
    } else if earlier.first().and_then(Manifest::job).is_some_and(|it| it.is_kubernetes) {
        Some(KUBERNETES)
    } else if !destination.store.is_local() {
        Some("it goes to an object store")
    } else {
        // A job that has lost its state directory cannot tell which subdirectory was its own.
        let mut others = destination.siblings.iter().flat_map(Store::list).flatten();
        (earlier.is_empty() && others.any(|it| it.manifest.as_ref().is_ok_and(is_encrypted)))
            .then_some("other backups with this --name in the destination are encrypted")
    }
}

fn require_key(
    request: &CreateRequest,
    keyring: &Keyring,
    reason: Option<&str>,
) -> Result<(), Failure> {
    let is_decided = request.no_encryption || !keyring.recipients().is_empty();
    let Some(reason) = reason.filter(|_| !is_decided) else { return Ok(()) };
    let command = &request.command_line;
    let text = format!(
        "no backup was stored: it needs encryption, because {reason}.\n\
         Pass a key from `etcd-manager backup keygen FILE`, and keep a copy of it on another machine:\n  \
         {command} --key-file FILE\n\
         Or store the backup in clear text:\n  \
         {command} --no-encryption"
    );
    Err(Failure::new(REFUSED, text))
}

fn job_record(request: &CreateRequest) -> JobRecord {
    let rules = request.keep.iter().flat_map(|it| {
        [
            ("last", it.last),
            ("hourly", it.hourly),
            ("daily", it.daily),
            ("weekly", it.weekly),
            ("monthly", it.monthly),
        ]
    });
    let options = rules.filter(|it| it.1 > 0).map(|(name, count)| format!("--keep-{name} {count}"));
    JobRecord {
        version: JobRecord::VERSION,
        owner: request.job.clone().unwrap_or_else(|| Vec::from_iter(options).join(" ")),
        host: nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned(),
        endpoints: request.endpoints.urls.clone(),
        ..JobRecord::default()
    }
}

/// Reads the snapshot's keys and restores it. `draft` and `job` keep the findings up to an error.
fn test(
    snapshot: &Path,
    draft: &mut Manifest,
    job: &mut JobRecord,
    scratch: &Path,
    environment: &Environment,
) -> Result<Pass, Failure> {
    let (disk, revision) = (&*environment.disk, draft.id.revision);
    let sorting =
        Scratch::new(std::sync::Arc::new(environment.watched_disk()), scratch.to_owned())?;
    job.sample = Some(KeySample::of(LiveKeys::of(disk, snapshot, sorting)?)?);
    backup::check_storage_version(disk, snapshot)?;
    backup::require_free_space(disk, scratch, base::limits::rebuild_bytes(draft.snapshot.bytes))
        .map_err(|error| {
            Failure::failed(format!("{error}. Free some space, or move --state-dir"))
        })?;
    let observed = drill::test_restore(snapshot, revision, scratch, environment)?;
    let pass = verdict::restored(&draft.expected(), &observed)
        .map_err(|verdict| Failure::failed(verdict.to_string()))?;
    draft.keys = Some(pass.keys());
    Ok(pass)
}

/// The encrypted archive of `--include`. An unreadable path does not cost the snapshot.
fn include(
    request: &CreateRequest,
    keyring: &Keyring,
    job: &mut JobRecord,
    problems: &mut Vec<String>,
) -> Result<Option<Vec<u8>>, Failure> {
    if request.include.is_empty() {
        return Ok(None);
    }
    let (files, errors) = Files::collect(&request.include);
    for error in &errors {
        let advice = request.runner.read_advice(error);
        let advice = advice.as_deref().unwrap_or("Check the path and this user's access to it");
        problems.push(format!("the backup is stored without some files of --include, so nothing was pruned: {error}. {advice}"));
    }
    let (archive, description) = files.pack(keyring, errors.is_empty())?;
    job.files = Some(description);
    Ok(Some(archive))
}

/// Warnings about a job's options. Each appears only in the first run to which it applies.
fn setup_warnings(
    request: &CreateRequest,
    job: &JobRecord,
    earlier: &Earlier,
    destination: &Destination<'_>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    // A script may remove the directory after each run, so the backup is stored regardless.
    if destination.has_vanished {
        warnings.push(format!("{} has disappeared with this job's earlier backups, and was created again. Check that its disk is mounted", destination.store.dir().display()));
    }
    let recipients = destination.store.keyring().recipients();
    if let Some(Manifest { id, recipients: old, .. }) = earlier.previous()
        && !(old.is_empty() || recipients.is_empty())
        && old.iter().all(|it| !recipients.contains(it))
    {
        warnings.push(format!("this backup has another key than {id}. Check that you have its private key with `etcd-manager backup verify --from`"));
    }
    let jobs = || earlier.manifests.iter().filter_map(Manifest::job);
    let previous = jobs().find(|it| it.owner == job.owner);
    if job.files.is_none() && previous.is_some_and(|it| it.files.is_some()) {
        warnings.push("this backup has no included files, but the previous one has. The last backup with all its files is not pruned. If that is a mistake, add --include again".to_owned());
    }
    let lacks_files = |it: &JobRecord| it.is_kubernetes && it.files.is_none();
    if lacks_files(job) && !previous.is_some_and(lacks_files) {
        warnings.push("Kubernetes cannot return from this backup alone: it also needs its certificates and encryption configuration, or the token of k3s. Add them with --include (docs/backups/recipes.md)".to_owned());
    }
    if let Some(other) = jobs()
        .find(|it| !it.owner.is_empty())
        .filter(|_| previous.is_none() && request.keep.is_some())
    {
        warnings.push(format!("the backups made with `{}` belong to another job, and this one does not prune them. If that job no longer runs, delete their files", other.owner.escape_debug()));
    }
    if earlier.last.is_none() && !destination.siblings.is_empty() {
        let advice = if request.job.is_some() {
            ""
        } else {
            ". If --state-dir does not last between runs, pass --job NAME"
        };
        warnings.push(format!("this job starts a new subdirectory. It neither prunes the other backups named {:?}, nor compares with them{advice}", request.name));
    }
    warnings
}
