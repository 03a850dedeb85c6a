//! `rescue`: builds a snapshot from damaged files, restores it as a test, and only then gives it its name.

pub mod text;

use std::{
    collections::BTreeMap,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::Arc,
};

use backup::SnapshotUse;
use base::ErrorChain;
pub use rescue::Verdict;
use rescue::{AfterGap, Doubt, Report, RescueError, Uncertainty, Workspace};
use serde::Serialize;
use verdict::{Expected, NotPassed};

use crate::{
    catalog::history::REVISION_BUMP,
    drill,
    environment::Environment,
    outcome::{Failure, REFUSED, USAGE},
    private_dir,
    unmanaged::export::{RestoreFacts, restore_commands},
};

/// Any supported etcd reads the data, so the commands can name this one if the version is lost.
const ASSUMED_VERSION: &str = "3.5";

#[derive(Debug, Clone)]
pub struct RescueRequest {
    pub sources: Vec<PathBuf>,
    pub to: Option<PathBuf>,
    pub allow_weaker_auth: bool,
    pub merge_later: bool,
}

/// The result, as `--output json` prints it.
#[derive(Debug, Serialize)]
pub struct Rescued {
    #[serde(flatten)]
    pub report: Report,
    /// The number of doubtful keys by their most serious reason.
    pub doubtful_keys: BTreeMap<Doubt, u64>,
    /// The snapshot, if one was written and tested.
    pub file: Option<String>,
    /// The list of lost revisions and doubtful keys.
    pub doubtful_file: Option<String>,
    pub commands: Vec<String>,
}

pub async fn run(request: &RescueRequest, environment: &Environment) -> Result<Rescued, Failure> {
    let parent = work_dir(request)?;
    let request = request.clone();
    let work =
        move |scratch: &Path, environment: &Environment| build(&request, scratch, environment);
    private_dir::run(&parent, "rescue", environment, work).await
}

fn list_path(snapshot: &Path) -> PathBuf {
    let mut name = snapshot.as_os_str().to_owned();
    name.push(".doubtful.txt");
    name.into()
}

fn require_new(snapshot: &Path) -> Result<(), Failure> {
    let taken = [snapshot.to_owned(), list_path(snapshot)]
        .into_iter()
        .find(|it| it.symlink_metadata().is_ok());
    taken.map_or(Ok(()), |path| {
        Err(Failure::new(
            USAGE,
            format!("{} already exists. Pass a new file name to --to", path.display()),
        ))
    })
}

/// The directory for the snapshot and for temporary files. It must be outside every source.
fn work_dir(request: &RescueRequest) -> Result<PathBuf, Failure> {
    let (dir, setting) = match &request.to {
        Some(to) => {
            if to.as_os_str().as_encoded_bytes().ends_with(b"/") {
                return Err(Failure::new(USAGE, "--to takes the name of a file, not a directory"));
            }
            require_new(to)?;
            (std::path::absolute(to)?.with_file_name(""), "--to")
        }
        None => (std::env::temp_dir(), "TMPDIR"),
    };
    let refuse = |why: String| {
        Failure::new(
            USAGE,
            format!(
                "cannot write in {}: {why}. Choose another directory with {setting}",
                dir.display()
            ),
        )
    };
    let real = dir.canonicalize().map_err(|error| refuse(error.to_string()))?;
    match request.sources.iter().find(|it| it.canonicalize().is_ok_and(|it| real.starts_with(it))) {
        Some(source) => Err(refuse(format!("it is part of the source {}", source.display()))),
        None => Ok(real),
    }
}

fn build(
    request: &RescueRequest,
    scratch: &Path,
    environment: &Environment,
) -> Result<Rescued, Failure> {
    let (disk, meter) = (&*environment.disk, &environment.meter);
    let (work, snapshot) = (scratch.join("work"), scratch.join("snapshot.db"));
    disk.create_dir_all(&work)?;
    let progress = &|name, bytes, total| meter.set(name, bytes, total);
    let workspace =
        Workspace { disk: Arc::new(environment.watched_disk()), scratch: &work, progress };
    let after_gap = if request.merge_later { AfterGap::Merge } else { AfterGap::Ignore };
    let report = rescue::rescue(
        &request.sources,
        request.to.as_ref().map(|_| &*snapshot),
        after_gap,
        &workspace,
    )
    .map_err(|error| failure(&error, request))?;
    private_dir::remove(&work)?;
    let mut doubtful_keys = BTreeMap::new();
    report.doubtful.iter().for_each(|it| *doubtful_keys.entry(it.reason()).or_default() += 1);
    let mut rescued =
        Rescued { report, doubtful_keys, file: None, doubtful_file: None, commands: Vec::new() };
    let report = &rescued.report;
    let is_allowed = request.allow_weaker_auth || !report.access.may_be_weaker();
    let Some(to) = request.to.as_ref().filter(|_| is_allowed && report.verdict != Verdict::Failed)
    else {
        return Ok(rescued);
    };
    meter.set_notice(Some("restoring the snapshot as a test".to_owned()));
    test(&snapshot, report, scratch, environment)?;
    let SnapshotUse { is_kubernetes, alarms } = SnapshotUse::read(disk, &snapshot)?;
    require_new(to)?;
    if report.verdict == Verdict::Partial {
        disk::replace(disk, &list_path(to), text::list(report).as_bytes())?;
        pki::gitignore::add_if_near(&list_path(to));
        rescued.doubtful_file = Some(list_path(to).display().to_string());
    }
    disk.rename(&snapshot, to)?;
    pki::gitignore::add_if_near(to);
    let version = report.etcd_version.as_deref().unwrap_or(ASSUMED_VERSION);
    // An earlier restore may have raised the revision, without a trace in the log.
    let is_unknown = report.uncertain.contains(&Uncertainty::Unlinked)
        || report.uncertain.contains(&Uncertainty::Revision);
    let lag =
        report.highest_revision - report.revision + if is_unknown { REVISION_BUMP } else { 0 };
    let voters = &report.voters;
    let facts = RestoreFacts { version, voters, lag, is_kubernetes, alarms: &alarms };
    let file = rescued.file.insert(to.display().to_string());
    rescued.commands = restore_commands(facts, file, base::unix_ms(environment.clock.wall()));
    Ok(rescued)
}

fn test(
    snapshot: &Path,
    report: &Report,
    scratch: &Path,
    environment: &Environment,
) -> Result<(), Failure> {
    let bytes = base::limits::rebuild_bytes(snapshot.metadata()?.len());
    backup::require_free_space(&*environment.disk, scratch, bytes).map_err(|error| {
        Failure::failed(format!("cannot test the snapshot: {error}. Free some space, or choose another directory with --to"))
    })?;
    let observed = drill::test_restore(snapshot, report.revision, scratch, environment)?;
    let expected =
        Expected { revision: report.revision, keys: Some(report.keys), ..Expected::default() };
    verdict::restored(&expected, &observed).map(drop).map_err(|verdict| {
        Failure::failed(match verdict {
            NotPassed::Differs(difference) => format!(
                "the test restore differs from the rescued data, so no file was written: {difference}. Keep the sources, and report this as a bug"
            ),
            NotPassed::NotTested(_) => verdict.to_string(),
        })
    })
}

fn failure(error: &RescueError, request: &RescueRequest) -> Failure {
    let (code, advice) = match error {
        RescueError::Source { source, .. } if source.kind() == ErrorKind::NotFound => {
            (USAGE, "Check the path")
        }
        RescueError::Source { source, .. } if is_denied(source) => {
            (USAGE, "Run the command as the owner of the files, or on a copy that you can read")
        }
        RescueError::Source { .. } => (USAGE, "Correct that, or leave this source out"),
        RescueError::NoMember(_) => (
            USAGE,
            "Pass etcd's data directory, which contains `member`, or a snapshot file. `etcd-manager backup export` turns a backup into one",
        ),
        RescueError::InUse(_) => (
            REFUSED,
            "Stop it, and whatever restarts it. If it serves clients, take a snapshot with `etcdctl snapshot save` instead",
        ),
        RescueError::Unrelated { .. } => {
            (REFUSED, "Rescue each one alone, and compare the results")
        }
        RescueError::TooNew { .. } => (REFUSED, "Upgrade etcd-manager"),
        _ => {
            let place = if request.to.is_some() { "the directory of --to" } else { "TMPDIR" };
            return Failure::failed(format!(
                "the rescue stopped: {}. The sources are unchanged. Check that they are on a working disk, and that {place} has free space",
                ErrorChain(error)
            ));
        }
    };
    Failure::new(code, format!("{}. {advice}", ErrorChain(error)))
}

fn is_denied(error: &io::Error) -> bool {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source());
    causes
        .filter_map(|it| it.downcast_ref::<io::Error>())
        .any(|it| it.kind() == ErrorKind::PermissionDenied)
}
