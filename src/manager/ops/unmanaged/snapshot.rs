//! Takes a snapshot from a healthy voter, for a backup or to measure the key space.

use std::{future::ready, path::Path};

use agent::member_snapshot::SnapshotError;
use backup::{Content, Manifest, SnapshotFacts, UnmanagedCluster, UsageQuery};
use base::v2::V2Keys;
use client::Confirmation;
use disk::Open;
use verdict::Source;

use crate::{
    catalog::usage::{
        measure_snapshot,
        report::{Database, UsageReport},
    },
    endpoints::{
        EndpointOptions, answer::MemberAnswer, describe, login_problem, missing_role,
        view::ClusterView,
    },
    environment::Environment,
    outcome::{Failure, REFUSED},
    private_dir, scratch,
    session::Session,
};

const DOCTOR: &str = "Run `etcd-manager doctor --endpoints URLS --cluster`";

/// Measures the key space in a temporary snapshot.
pub async fn usage(
    options: EndpointOptions,
    query: &UsageQuery,
    session: &mut Session,
) -> Result<UsageReport, Failure> {
    let environment = &*session.environment();
    session.step("Reading a snapshot".to_owned());
    let at_ms = base::unix_ms(environment.clock.wall());
    let download = move |dir: &Path, environment: &Environment| {
        let (disk, path) = (&*environment.disk, dir.join("snapshot.db"));
        block_on(Box::pin(async {
            let view = ClusterView::survey(&options).await?;
            let (facts, _) =
                from_any(&view, async |source| receive(source, environment, &path).await).await?.0;
            // The open file outlasts its directory.
            Ok((disk.open(&path, Open::Read)?, facts, largest_database(&view).await))
        }))
    };
    let parent = std::env::temp_dir();
    let download = private_dir::run(&parent, "download", environment, download);
    let (file, facts, database) = crate::reporter::polling(
        &environment.meter,
        |it| session.update(&|| it.to_owned()),
        download,
    )
    .await?;
    let scratch = scratch::choose(None, file.len()?, environment)?;
    let mut report = measure_snapshot(
        file,
        Path::new("the snapshot"),
        facts.revision,
        query,
        &scratch,
        session,
    )?;
    if let Some(database) = database {
        report.set_database(database, facts.revision);
    }
    report.until.at_ms = Some(at_ms);
    report.age_ms = Some(base::unix_ms(environment.clock.wall()).saturating_sub(at_ms));
    Ok(report)
}

async fn largest_database(view: &ClusterView) -> Option<Database> {
    let reader = &view.answers.iter().max_by_key(|it| it.status.db_bytes)?.reader;
    let status = reader.status().await.ok()?;
    Some(Database {
        member: view.name_of(status.member),
        bytes: status.db_bytes,
        quota_bytes: reader
            .counters()
            .await
            .quota_bytes
            .filter(|bytes| *bytes > 0)
            .or(status.quota_bytes),
        free_bytes: status.db_bytes.checked_sub(status.db_in_use_bytes),
    })
}

/// The parts of a backup that the operator does without.
#[derive(Debug, Clone, Copy)]
pub struct Omissions {
    /// A second member need not confirm the data.
    pub confirmation: bool,
    pub v2_keys: bool,
}

/// A snapshot for a backup.
pub(super) struct Taken {
    /// It lacks the epoch and the writer's identity.
    pub(super) draft: Manifest,
    pub(super) warnings: Vec<String>,
    /// Why the snapshot must not displace earlier backups.
    pub(super) problems: Vec<String>,
}

/// Writes a snapshot with the keys of API v2 to `path`. Blocks.
pub(super) fn take(
    options: &EndpointOptions,
    omissions: Omissions,
    had_v2_keys: bool,
    path: &Path,
    environment: &Environment,
) -> Result<Taken, Failure> {
    block_on(Box::pin(async {
        let view = Box::pin(survey_two_voters(options)).await?;
        let attempt = async |source: &MemberAnswer| {
            take_from(&view, source, omissions, path, environment).await
        };
        let (mut taken, mut warnings) = from_any(&view, attempt).await?;
        warnings.append(&mut taken.warnings);
        if !omissions.v2_keys {
            let keys = Box::pin(list_v2_keys(&view, had_v2_keys)).await;
            let added =
                keys.and_then(|keys| add_v2_keys(&keys, path, &mut taken.draft, environment));
            taken.problems.extend(added.err().map(|cause| format!(
                "the backup is stored without the keys of API v2, and nothing was pruned: {cause}. If you do not need those keys, pass --discard-v2-keys"
            )));
        }
        Ok(Taken { warnings, ..taken })
    }))
}

/// A confirmation takes two healthy voters. If the given URLs have fewer, the member list supplies
/// the others, unless they would keep the backup from being taken.
async fn survey_two_voters(options: &EndpointOptions) -> Result<ClusterView, Failure> {
    let given = ClusterView::survey(options).await?;
    let is_enough = given.healthy_voters().count() >= given.voters().count().min(2);
    if is_enough || options.discovers_members || given.split.is_some() {
        return Ok(given);
    }
    let options = EndpointOptions { discovers_members: true, ..options.clone() };
    let all = ClusterView::survey(&options).await.ok().filter(|all| {
        let is_kept =
            |own: &MemberAnswer| all.answers.iter().any(|it| it.reader.url == own.reader.url);
        all.healthy_voters().next().is_some()
            && all.split.as_ref().is_none_or(|it| it.has_majority)
            && given.answers.iter().all(is_kept)
    });
    Ok(all.unwrap_or(given))
}

/// Asks the healthy voters that serve API v2. After a backup with such keys, a voter that does not
/// answer is no proof that the API is off.
async fn list_v2_keys(view: &ClusterView, had_keys: bool) -> Result<V2Keys, String> {
    let mut causes = Vec::new();
    for MemberAnswer { reader, .. } in view.healthy_voters() {
        if had_keys || reader.serves_v2().await {
            match reader.v2_keys().await {
                Ok(Some(keys)) => return Ok(keys),
                Ok(None) => {}
                Err(error) => causes.push(format!("cannot list them at {}: {error}", reader.url)),
            }
        }
    }
    if causes.is_empty() { Ok(V2Keys::default()) } else { Err(causes.join("; ")) }
}

fn add_v2_keys(
    keys: &V2Keys,
    path: &Path,
    draft: &mut Manifest,
    environment: &Environment,
) -> Result<(), String> {
    if !keys.is_empty() {
        let disk = environment.watched_disk();
        (draft.facts, draft.snapshot) = backup::set_v2_keys(&disk, path, keys)
            .and_then(|()| backup::read_snapshot(&disk, path))
            .map_err(|error| format!("cannot add them to the snapshot in --state-dir: {error}"))?;
    }
    Ok(())
}

fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(work);
    runtime.shutdown_background();
    result
}

/// Tries each healthy voter, the leader last. Also returns the errors of other members.
async fn from_any<T>(
    view: &ClusterView,
    attempt: impl AsyncFn(&MemberAnswer) -> Result<T, Failure>,
) -> Result<(T, Vec<String>), Failure> {
    if let Some(split) = view.split.as_ref().filter(|it| !it.has_majority) {
        return Err(split.refusal());
    }
    let mut sources: Vec<&MemberAnswer> = view.healthy_voters().collect();
    sources.sort_by_key(|it| it.status.leader == Some(it.status.member));
    let mut errors: Vec<String> = view.unreachable.iter().map(|it| it.1.clone()).collect();
    errors.extend(view.answers.iter().filter_map(|it| it.fault.clone()));
    let doctor = "run `etcd-manager doctor --endpoints URLS --cluster`";
    errors.extend(view.disagreements().into_iter().map(|it| it.advising(doctor).to_string()));
    if sources.is_empty() && !view.suspects.members.is_empty() {
        errors.push(
            "To save one member's data regardless, pass only its URL, without --cluster".to_owned(),
        );
    } else if sources.is_empty() {
        errors.push("Start or reconnect the missing members. `etcd-manager status --endpoints URLS --cluster` lists them".to_owned());
        errors.push("`etcdctl snapshot save` needs no quorum, unless it must log in with a password. Its file may lack the latest writes".to_owned());
        return Err(Failure::failed(format!(
            "cannot take a snapshot: no voter that answered has a quorum\n{}",
            errors.join("\n")
        )));
    }
    for source in sources {
        match Box::pin(attempt(source)).await {
            Ok(taken) => return Ok((taken, errors)),
            // Every member would reject this user.
            Err(Failure { code: REFUSED, text, .. }) => {
                return Err(Failure::failed(format!(
                    "cannot take a snapshot of the cluster: {text}"
                )));
            }
            Err(failure) if failure.text.contains(&source.reader.url) => errors.push(failure.text),
            Err(failure) => errors.push(format!("{}: {}", source.reader.url, failure.text)),
        }
    }
    Err(Failure::failed(format!(
        "cannot take a snapshot from a healthy voter:\n{}",
        errors.join("\n")
    )))
}

async fn receive(
    source: &MemberAnswer,
    environment: &Environment,
    path: &Path,
) -> Result<(SnapshotFacts, Content), Failure> {
    source.reader.snapshot(path.to_owned(), environment).await.map_err(|error| {
        let (rejection, text) = match error {
            SnapshotError::Client(error) => (login_problem(&error), describe(&error)),
            SnapshotError::Stream(message) => (missing_role(&message), message),
            SnapshotError::Disk(error) => (None, format!("cannot write the snapshot: {error}")),
        };
        rejection.map_or_else(|| Failure::failed(text), |it| Failure::new(REFUSED, it))
    })?;
    Ok(backup::read_snapshot(&*environment.disk, path)?)
}

async fn take_from(
    view: &ClusterView,
    source: &MemberAnswer,
    omissions: Omissions,
    path: &Path,
    environment: &Environment,
) -> Result<Taken, Failure> {
    let at_s = base::unix_ms(environment.clock.wall()) / 1000;
    let snapshot = receive(source, environment, path).await?;
    let (node, poll) = (view.unique_name_of(source.status.member), || ready(view.hash_poll()));
    let (draft, confirmation) =
        source.reader.describe((&node, source.status.member, at_s), snapshot, poll).await;
    let draft =
        draft.map_err(|outvoted| Failure::failed(format!("{node}: {outvoted}. {DOCTOR}")))?;
    let (warning, problem) = remarks(&confirmation, &node, omissions);
    let voters = view.voters().map(|it| (view.name_of(it.id), it.peer_urls.clone())).collect();
    let cluster =
        UnmanagedCluster { id: view.id, version: source.status.version.clone(), voters, job: None };
    let draft = Manifest { unmanaged: Some(Box::new(cluster)), ..draft };
    Ok(Taken { draft, warnings: Vec::from_iter(warning), problems: Vec::from_iter(problem) })
}

/// The warning and the problem that follow from the comparison.
fn remarks(
    Confirmation { source, comparison, .. }: &Confirmation,
    node: &str,
    omissions: Omissions,
) -> (Option<String>, Option<String>) {
    let answers = comparison.lines().join("; ");
    let evidence = format!("at revision {}, {answers}). {DOCTOR}", comparison.revision);
    let outvoted = comparison.verdict.majority().map(|it| it.outvoted.join(", "));
    let unconfirmed = |cause: String| {
        Some(format!(
            "the backup of {node} is stored as unconfirmed, and nothing was pruned: {cause}"
        ))
    };
    let accept = "or accept such backups with --allow-unconfirmed";
    match source {
        Source::Confirmed(_) => {
            let names = outvoted.filter(|names| !names.is_empty());
            (
                names.map(|it| format!("the data of {it} differs from the majority's ({evidence}")),
                None,
            )
        }
        Source::Unconfirmed if omissions.confirmation => (None, None),
        Source::Unconfirmed if comparison.voters == 0 => (
            None,
            unconfirmed(format!(
                "a grpc-proxy hides the members. Pass their own URLs to --endpoints, {accept}"
            )),
        ),
        Source::Unconfirmed if comparison.answers.is_empty() => (
            None,
            unconfirmed(format!(
                "no second voter could be asked. Pass the URLs of two healthy voters to --endpoints, {accept}"
            )),
        ),
        Source::Unconfirmed => {
            (None, unconfirmed(format!("no second member confirmed its data ({evidence}")))
        }
        Source::Disputed | Source::Outvoted => (
            None,
            unconfirmed(format!(
                "the members' data differs, and no hash has a majority of the voters ({evidence}, after starting any voter that is down"
            )),
        ),
    }
}
