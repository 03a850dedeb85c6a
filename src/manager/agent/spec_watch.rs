//! Watches this host's spec file. Once a writer has closed it, the edit is validated, its plan is
//! logged, and it is applied if `auto-apply` is set and it has no risks. An edit applies only to the
//! revision that the file last matched, so it cannot overwrite a newer spec from another host.

pub(crate) mod equal_specs;
mod observed;

use std::{
    fs::File,
    io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use control::ControlState;
use notify::{
    EventKind, RecursiveMode, Watcher,
    event::{AccessKind, AccessMode},
};
use plan::view::PlanView;
use spec::{Ancestry, ApplyOptions, ClusterSpec, Goal, Loaded, NodeSpec, SpecErrors};
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::StreamExt;
use wire::agentpb::{
    ApplyRequest,
    progress::{Kind, Outcome},
};

use crate::{
    accounts::{self, read::Purpose},
    cluster::AgentContext,
    group::WatchedEdit,
    hosts,
    progress::{Origin, ProgressStream},
    reconcile::requests::plan_draft,
    requests::{Call, RequestRouter, accepts, protection},
    spec_watch::observed::{SpecFileState, is_in_force},
};

/// Quiet time after which an edit counts as finished.
const DEBOUNCE: Duration = Duration::from_millis(200);
/// The timeout for applying an edit.
const TIMEOUT: Duration = Duration::from_secs(600);
/// Interval for polling the file's metadata. Changes behind a symlink or on a network file system
/// cause no event.
const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The reason to read an unchanged file again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Again {
    /// It was open for writing.
    Unfinished,
    /// No leader agent received the edit.
    Undelivered,
    /// The edit was refused for a reason that may be temporary.
    Refused,
}

impl Again {
    const fn pause(self) -> Duration {
        match self {
            Self::Unfinished => Duration::from_millis(200),
            Self::Undelivered => Duration::from_secs(20),
            Self::Refused => Duration::from_secs(60),
        }
    }
}

/// Watches the file until the control group shuts down.
pub(crate) async fn run(router: RequestRouter) {
    let cluster = router.cluster.clone();
    let mut states = cluster.control.watch();
    let own = cluster.group.as_ref().map(|group| group.file.spec.clone());
    let source_of = |state: &ControlState| match &own {
        Some(own) => own.clone().filter(|_| state.spec.is_some()),
        None => state.spec.as_ref().map(|spec| PathBuf::from(&spec.source)),
    };
    loop {
        let source = source_of(&states.borrow_and_update());
        let Some(source) = source else {
            if states.changed().await.is_err() {
                return;
            }
            continue;
        };
        let (touched, mut touches) = mpsc::channel(1);
        let _watcher = match watcher(&source, touched) {
            Ok(watcher) => Some(watcher),
            Err(error) => {
                tracing::warn!("cannot watch {} for changes: {error}", source.display());
                None
            }
        };
        let mut last_seen = SpecFileState::begin(&cluster, &source);
        let mut again = None;
        let mut metadata = fingerprint(&source);
        let mut next_check = Instant::now() + POLL_INTERVAL;
        let mut is_due = cluster.group.is_some();
        while source_of(&states.borrow_and_update()).as_ref() == Some(&source) {
            if is_due {
                metadata = fingerprint(&source);
                again = on_touch(&router, &source, &mut last_seen).await;
                next_check = Instant::now() + again.map_or(POLL_INTERVAL, Again::pause);
            }
            is_due = tokio::select! {
                Some(()) = touches.recv() => {
                    settle(&mut touches, &cluster, &mut last_seen).await;
                    true
                }
                () = tokio::time::sleep_until(next_check) => {
                    next_check = Instant::now() + cluster.cadence.pause(POLL_INTERVAL);
                    again.is_some() || fingerprint(&source) != metadata
                }
                changed = states.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    if last_seen.note_applied(&cluster) {
                        warn(&cluster, None);
                    }
                    false
                }
            };
        }
    }
}

/// Watches the parent directory, because editors replace files.
fn watcher(source: &Path, touched: mpsc::Sender<()>) -> notify::Result<notify::RecommendedWatcher> {
    let name = source.file_name().map(ToOwned::to_owned);
    let mut watcher = notify::recommended_watcher(move |event: notify::Result<notify::Event>| {
        let Ok(event) = event else { return };
        let is_closed = event.kind == EventKind::Access(AccessKind::Close(AccessMode::Write));
        if (is_closed || !event.kind.is_access())
            && event.paths.iter().any(|path| path.file_name() == name.as_deref())
        {
            // A full queue already holds a notification.
            touched.try_send(()).unwrap_or_default();
        }
    })?;
    let dir = source.parent().unwrap_or_else(|| Path::new("/"));
    watcher.watch(dir, RecursiveMode::NonRecursive)?;
    Ok(watcher)
}

/// Metadata that changes whenever the file is written or replaced; `None` if it does not exist.
fn fingerprint(file: &Path) -> Option<(u64, u64, i64, i64)> {
    let found = std::fs::metadata(file).ok()?;
    Some((found.ino(), found.len(), found.ctime(), found.ctime_nsec()))
}

/// Waits until the events stop. Checks the file in between, because the current spec may be copied
/// over it and edited right away.
async fn settle(
    touches: &mut mpsc::Receiver<()>,
    cluster: &AgentContext,
    last_seen: &mut SpecFileState,
) {
    loop {
        if last_seen.note_copy(cluster) {
            warn(cluster, None);
        }
        if !matches!(tokio::time::timeout(DEBOUNCE, touches.recv()).await, Ok(Some(()))) {
            return;
        }
    }
}

/// Loads a spec file, or returns `None` while it is open for writing.
pub(crate) fn load_unwritten(file: &Path) -> Option<Result<Loaded, SpecErrors>> {
    let held = disk::open_unwritten(file);
    let loaded = spec::load(file);
    // Check again, because the file may have been replaced during the read.
    let is_written = |held: &io::Result<File>| {
        held.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
    };
    (!is_written(&held) && !is_written(&disk::open_unwritten(file))).then_some(loaded)
}

/// Loads the file. The error shows whether and why to retry.
fn read(
    cluster: &AgentContext,
    source: &Path,
    last_seen: &mut SpecFileState,
) -> Result<Loaded, Option<Again>> {
    let Some(loaded) = load_unwritten(source) else {
        if let Some(warning) = last_seen.note_open(cluster) {
            warn(cluster, Some(warning));
        }
        return Err(Some(Again::Unfinished));
    };
    last_seen.note_closed();
    loaded.map_err(|errors| {
        let file = source.display();
        let warning = if source.exists() {
            tracing::warn!("rejected the edit of {file}; the cluster is unchanged:\n{errors}");
            let errors = errors.to_string();
            let first = errors.lines().next().unwrap_or_default();
            let check = format!("run `etcd-manager check {file}` to see all errors");
            Some(format!("rejected the edit of {file}: {first}; {check}"))
        } else {
            tracing::info!("{file} does not exist; the cluster is unchanged");
            None
        };
        warn(cluster, warning);
        last_seen.forget(cluster);
        None
    })
}

async fn on_touch(
    router: &RequestRouter,
    source: &Path,
    last_seen: &mut SpecFileState,
) -> Option<Again> {
    let cluster = &router.cluster;
    let loaded = match read(cluster, source, last_seen) {
        Ok(loaded) => loaded,
        Err(again) => return again,
    };
    if !last_seen.note_content(cluster, &loaded.digest) {
        return None;
    }
    warn(cluster, None);
    if last_seen.note_applied(cluster) || last_seen.is_as_before() {
        return None;
    }
    if let Err(reason) = accepts(cluster, &loaded.spec) {
        let warning = format!("rejected the edit of {}: {reason}", source.display());
        tracing::warn!("{warning}");
        warn(cluster, Some(warning));
        last_seen.forget(cluster);
        return None;
    }
    if last_seen.is_unshown(&loaded.digest) {
        show(cluster, &loaded, source).await;
    }
    let state = cluster.control.state();
    let is_of_newest = last_seen.revision() == Some(state.spec_revision());
    if let Some(group) = &cluster.group {
        let content = loaded.text.clone();
        let revision = last_seen.revision();
        *group.watched_edit.lock() = Some(WatchedEdit { content, revision });
    }
    if !loaded.spec.agent.auto_apply {
        tracing::info!(
            "`auto-apply` is off; run `etcd-manager apply {}` to apply the edit",
            source.display()
        );
        return None;
    }
    if cluster.group.is_some() && !is_of_newest {
        if !last_seen.note_applied(cluster) {
            let warning = outdated(source, last_seen.revision(), &state);
            tracing::warn!("{warning}");
            warn(cluster, Some(warning));
        }
        return None;
    }
    if let Some(warning) = Box::pin(needs_operator(cluster, &state, &loaded)).await {
        tracing::warn!("{warning}");
        warn(cluster, Some(warning));
        return None;
    }
    offer(router, source, state.spec_revision(), loaded, last_seen).await
}

/// The warning for an edit that needs a confirmation, which a file cannot give.
async fn needs_operator(
    cluster: &AgentContext,
    state: &ControlState,
    loaded: &Loaded,
) -> Option<String> {
    let current = cluster.spec().ok().flatten()?;
    let copy = state.earlier_specs.iter().rfind(|it| it.text == loaded.text);
    let effect = if let Some(copy) = copy.filter(|_| current.running.protect) {
        format!("undoes the changes since revision {}", copy.revision)
    } else {
        let goal = Goal::Converge(ApplyOptions::default());
        let (plan, observation) = plan_draft(cluster, &goal, loaded, true).await;
        let mut view = PlanView::of(&plan);
        view.risks = protection::review(state, loaded, &plan, &observation).risks;
        plan::review::unconfirmed(&current, &loaded.spec, view).into_iter().next()?
    };
    // Only this agent knows that the file is based on the current revision.
    let (file, revision) = (loaded.spec.source.display(), state.spec_revision());
    Some(format!(
        "the edit of {file} is not applied, because it {effect}. To confirm it, run \
         `etcd-manager apply {file} --expect {revision} --revert --yes`"
    ))
}

/// If the watched file holds `text`, waits until it is known as a copy of `revision`. An edit that
/// follows is then based on that revision.
pub(crate) async fn await_copy(cluster: &AgentContext, text: &str, revision: u64) {
    let Some(file) = cluster.group.as_ref().and_then(|group| group.file.spec.as_ref()) else {
        return;
    };
    let deadline = Instant::now() + 2 * POLL_INTERVAL;
    while disk::read_small_text(file).is_ok_and(|found| found == text)
        && !observed::kept(cluster)
            .is_some_and(|it| it.is_as_before() && it.revision() == Some(revision))
        && Instant::now() < deadline
    {
        tokio::time::sleep(DEBOUNCE / 4).await;
    }
}

/// Whether `text` is based on the current spec revision. With an embedded agent it always counts as
/// such: there are no other copies, so an older revision was restored on purpose.
pub(crate) fn ancestry(cluster: &AgentContext, text: &str) -> Ancestry {
    let Some(group) = &cluster.group else { return Ancestry::Newest };
    let watched = group.watched_edit.lock().clone().filter(|edit| edit.content == text);
    let state = cluster.control.state();
    if watched.as_ref().is_some_and(|edit| edit.revision == Some(state.spec_revision())) {
        return Ancestry::Newest;
    }
    let found = state.ancestry(text);
    if found != Ancestry::Newest {
        return found;
    }
    if watched.is_some() && !text.is_empty() {
        return Ancestry::Outdated("it was edited from an earlier revision".to_owned());
    }
    // The earlier revisions may be unknown, so treat a missing node as a sign of an outdated file.
    let current = cluster.spec().ok().flatten();
    let given = spec::parse(Path::new("/cluster.toml"), text).ok();
    let leaving = current.zip(given).and_then(|(current, given)| leaving(&current, &given.spec));
    leaving.map_or(Ancestry::Newest, |node| {
        Ancestry::Outdated(format!("it does not list {node}, which would be removed"))
    })
}

/// The first node of `current` that `next` does not list.
fn leaving(current: &ClusterSpec, next: &ClusterSpec) -> Option<String> {
    let leaves = |node: &&NodeSpec| next.node(&node.name).is_none();
    current.nodes.iter().find(leaves).map(|node| node.name.clone())
}

/// Submits an edit of `revision`, and waits until it is committed or rejected.
async fn offer(
    router: &RequestRouter,
    source: &Path,
    revision: u64,
    loaded: Loaded,
    last_seen: &mut SpecFileState,
) -> Option<Again> {
    let cluster = &router.cluster;
    let request = ApplyRequest {
        text: loaded.text,
        source: loaded.spec.source.to_string_lossy().into_owned(),
        timeout_ms: base::millis(TIMEOUT),
        // Another spec may have been applied since the file was read.
        expect: Some(revision),
        ..ApplyRequest::default()
    };
    let again = match router.route(Call::Apply(request), Origin::Operator).await {
        Ok(lines) => {
            let (source, digest) = (source.to_owned(), loaded.digest.clone());
            let reported =
                tokio::spawn(notify(cluster.clone(), source, digest, lines.into_inner()));
            // Wait for the commit, because the next edit is based on it.
            let mut states = cluster.control.watch();
            let on_record = states.wait_for(|state| is_in_force(state, &loaded.digest));
            let outcome = tokio::select! {
                _ = on_record => None,
                ended = reported => ended.ok().flatten(),
            };
            if last_seen.note_applied(cluster) {
                return None;
            }
            match outcome {
                Some(Outcome::NoQuorum) => Again::Undelivered,
                Some(Outcome::Refused) => Again::Refused,
                _ => return None,
            }
        }
        Err(status) => {
            let reason = status.message();
            let warning = format!("the edit of {} is not applied yet: {reason}", source.display());
            tracing::warn!("{warning}");
            warn(cluster, Some(warning));
            Again::Undelivered
        }
    };
    last_seen.forget(cluster);
    Some(again)
}

/// The warning for an edit that is based on an outdated revision.
fn outdated(source: &Path, before: Option<u64>, state: &ControlState) -> String {
    let file = source.display();
    let newest = state.spec_revision();
    let before = before.map_or_else(
        || format!("the file is not based on the current revision {newest}"),
        |before| {
            format!("the file is based on revision {before}, but the current revision is {newest}")
        },
    );
    format!(
        "the edit of {file} is not applied because it may undo newer changes: {before}. Run \
         `etcd-manager spec --write {file}` and edit it again, or review \
         `etcd-manager plan {file}` and apply it"
    )
}

/// Sets or clears the warning about this host's spec file in `status`.
fn warn(cluster: &AgentContext, warning: Option<String>) {
    if let Some(group) = &cluster.group {
        *group.refused_edit.lock() = warning;
    }
}

/// Reads the progress to its end, because dropping the stream would interrupt the request. An edit
/// that was not committed becomes a warning in `status`.
async fn notify(
    cluster: Arc<AgentContext>,
    source: PathBuf,
    digest: String,
    mut lines: ProgressStream,
) -> Option<Outcome> {
    let mut outcome = None;
    while let Some(Ok(line)) = lines.next().await {
        if line.kind() == Kind::End {
            outcome = Some(line.outcome());
            let is_lost = [Outcome::Refused, Outcome::NoQuorum, Outcome::BadSpec];
            let is_lost = is_lost.contains(&line.outcome())
                && !is_in_force(&cluster.control.state(), &digest);
            let what = if is_lost { " is not applied" } else { "" };
            let text = format!("the edit of {}{what}: {}", source.display(), line.text);
            tracing::info!("{text}");
            if is_lost {
                warn(&cluster, Some(text));
            }
        }
    }
    outcome
}

async fn show(cluster: &Arc<AgentContext>, loaded: &Loaded, source: &Path) {
    for warning in &loaded.warnings {
        tracing::warn!("{warning}");
    }
    // An agent that has just started may not have found its nodes yet.
    cluster.host.keep_nodes(cluster.spec().ok().flatten().as_deref()).await;
    let observation = hosts::observe_draft(cluster, loaded, true).await;
    let history = host::history_for(&cluster.control.state(), loaded);
    let goal = Goal::Converge(ApplyOptions::default());
    let (plan, _) =
        accounts::plan(cluster, &goal, &loaded.spec, &observation, &history, Purpose::Change).await;
    tracing::info!("{} was edited; plan:\n{}", source.display(), plan::render::text(&plan));
}
