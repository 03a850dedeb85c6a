//! Builds the data directories of a restore while the nodes still serve
//! (docs/internals/decisions/0042-a-restore-prepares-before-it-stops.md). It changes no node, record
//! or fence. Its files have the names of epoch 0, which no generation has (R23).

use std::{path::PathBuf, sync::Arc};

use control::recovery::{Image, Phase};
use disk::{Disk, RealDisk};
use futures::future::join_all;
use lineage::Blueprint;
use parking_lot::Mutex;
use tokio::time::{Duration, Instant, sleep};

use crate::{
    error::PathError,
    host::{
        Host,
        preparation::{Preparation, PreparationReport, PreparationRequest},
    },
    recovery::{
        error::RecoveryError,
        rebuild::{
            PREPARED, RebuildPaths,
            fetch::{self, ImageSource},
            image::take,
            import_cache, leftovers,
            member::{NewMember, can_be_replaced},
            seed_log::{ImageFacts, Salvager},
        },
        scratch_member::{ScratchMember, stock::StockEtcd},
    },
};

/// A preparation is discarded if the leader agent has not repeated its request for this long.
pub const PREPARATION_LEASE: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The time for a starting agent to replay its log, which names the data directories.
const STARTUP_DELAY: Duration = Duration::from_secs(1);

/// Starts, renews or replaces this host's preparation. Without a request, it only reports the activity.
pub fn prepare(host: &Host, request: Option<PreparationRequest>) -> PreparationReport {
    let idle = PreparationReport { activity: host.activities.current(), ..Default::default() };
    let Some(mut request) = request.filter(|_| host.control.state().recovery.is_none()) else {
        return idle;
    };
    let target = request.target.take();
    let is_same = |it: &Arc<Preparation>| {
        it.request == request
            && !it.cancellation.is_cancelled()
            && it.target.get().zip(target.as_ref()).is_none_or(|(old, new)| old == new)
    };
    let current = host.preparation.borrow().clone().filter(is_same);
    let job = current.unwrap_or_else(|| {
        let job = Arc::new(Preparation {
            request,
            target: Default::default(),
            renewed: Mutex::new(Instant::now()),
            cancellation: Default::default(),
            report: Mutex::default(),
            members: Mutex::default(),
        });
        if let Some(replaced) = host.preparation.send_replace(Some(job.clone())) {
            replaced.cancellation.cancel();
        }
        job
    });
    if let Some(target) = target {
        job.target.get_or_init(|| target);
    }
    *job.renewed.lock() = Instant::now();
    let report = job.report.lock().clone();
    PreparationReport { activity: idle.activity, ..report }
}

/// Stops a preparation and removes its files, without waiting for either.
pub fn cancel_preparation(host: &Host, id: u64) {
    if let Some(job) = host.preparation.borrow().as_ref().filter(|it| it.request.id == id) {
        job.cancellation.cancel();
    }
}

/// Runs one preparation at a time, and removes the files that no restore has taken. Never returns.
pub async fn run_preparations(host: Arc<Host>, salvager: Arc<dyn Salvager>) {
    let mut jobs = host.preparation.subscribe();
    // A previous process may have left files.
    let has_started = async {
        drop(host.control.watch().wait_for(|it| it.formed_lineage().is_some()).await);
        sleep(STARTUP_DELAY).await;
    };
    tokio::select! {
        biased;
        () = async { drop(jobs.wait_for(Option::is_some).await) } => {}
        () = has_started => {}
    }
    loop {
        discard(&host).await;
        let next = jobs.wait_for(|it| it.iter().any(|job| !job.cancellation.is_cancelled()));
        let Some(job) = next.await.ok().and_then(|it| it.clone()) else { return };
        let work = async {
            let result = Box::pin(work(&host, &job, &*salvager)).await;
            job.report.lock().result = Some(result.map_err(|error| error.to_string()));
        };
        let expiry = async {
            while is_needed(&host, &job) {
                sleep(POLL_INTERVAL).await;
            }
            job.cancellation.cancel();
        };
        futures::future::join(work, expiry).await;
    }
}

fn is_needed(host: &Host, job: &Preparation) -> bool {
    let state = host.control.state();
    let is_awaited = match &state.recovery {
        Some(recovery) => {
            recovery.phase <= Phase::Chosen
                && recovery.request.prepared.is_some_and(|it| it.id == job.request.id)
        }
        None => {
            job.renewed.lock().elapsed() < PREPARATION_LEASE
                && state.next_epoch() <= job.request.choice.lineage.epoch
        }
    };
    is_awaited && !job.cancellation.is_cancelled()
}

async fn discard(host: &Arc<Host>) {
    if let Some(machine) = host.machine.get() {
        return machine.build_prepared(None).await;
    }
    let state = host.control.state();
    for node in state.nodes.keys().filter(|node| host.keeps(node)) {
        if let Err(error) = leftovers::remove_prepared(host, node).await {
            tracing::warn!(node, "cannot remove the prepared files of a restore: {error}");
        }
    }
}

async fn work(
    host: &Arc<Host>,
    job: &Preparation,
    salvager: &dyn Salvager,
) -> Result<(), RecoveryError> {
    let PreparationRequest { choice, voters, file, .. } = &job.request;
    let own = host.name().unwrap_or_default();
    let seed = voters.get(&choice.seed).ok_or(RecoveryError::SeedNotVoter)?;
    let mut nodes = Vec::from_iter(voters.values().filter(|it| it.host == own).map(|it| &*it.node));
    // The first node's directory has the image.
    nodes.sort_by_key(|node| *node != seed.node);
    let first = *nodes.first().ok_or(RecoveryError::NotVoter)?;
    if seed.host == own {
        if job.request.is_temporary && !host.settings.disk.exists(file.path.as_ref())? {
            return Err(RecoveryError::SnapshotRemoved);
        }
        let ImageFacts { sha256, bytes, revision, is_unverified } = test(host, job, first).await?;
        let host = own.to_owned();
        job.report.lock().image =
            Some(Image { host, sha256, bytes, revision, is_unverified, clears_alarms: true });
    }
    let (image, blueprint) = loop {
        match job.target.get() {
            _ if job.cancellation.is_cancelled() => return Err(RecoveryError::AttemptOver),
            Some(target) => break target,
            None => sleep(POLL_INTERVAL).await,
        }
    };
    // This agent may have restarted, and have found another file under the same name.
    if job.report.lock().image.as_ref().is_some_and(|tested| tested != image) {
        return Err(RecoveryError::ImageMissing);
    }
    if let Some(machine) = host.machine.get() {
        machine.build_prepared(Some(blueprint)).await;
        job.members.lock().entry(first.to_owned()).or_default();
        return Ok(());
    }
    let home = paths(host, first, image.bytes)?;
    if seed.host != own {
        let source = ImageSource::Preparation(job);
        fetch::obtain(host, &home, image, source, &file.recipe, salvager).await?;
    }
    let builds = nodes.iter().map(|node| build(host, job, node, &home, image, blueprint));
    join_all(builds).await.into_iter().collect::<Result<(), _>>()?;
    // The backup before the switch needs the space. If the image is needed again, the seed has it.
    import_cache::remove(&import_cache::next_to(&home));
    if seed.host != own {
        tokio::task::spawn_blocking(move || RealDisk.remove_file(&home.image)).await??;
    }
    Ok(())
}

fn paths(host: &Host, node: &str, bytes: u64) -> Result<RebuildPaths, RecoveryError> {
    let rebuild = RebuildPaths::in_epoch(host, node, PREPARED)?;
    rebuild.is_allowed(host)?;
    can_be_replaced(&rebuild, bytes)?;
    Ok(rebuild)
}

/// A host with one node imports twice instead, which needs less space and delays no client.
fn cache_flag(host: &Host, home: &RebuildPaths, bytes: u64) -> Option<String> {
    import_cache::flag_for(host, &import_cache::next_to(home), bytes)
        .filter(|_| host.nodes().len() > 1)
}

/// Serves the snapshot from a temporary member, and makes it the image.
async fn test(host: &Host, job: &Preparation, node: &str) -> Result<ImageFacts, RecoveryError> {
    if let Some(machine) = host.machine.get() {
        machine.build_prepared(None).await;
        return Ok(machine.image_facts(job.request.file.path.as_ref()));
    }
    let (file, may_link) = (PathBuf::from(&job.request.file.path), job.request.is_temporary);
    let bytes = file.metadata().map_err(PathError::at(&file))?.len();
    let rebuild = paths(host, node, bytes)?;
    let member = ScratchMember::new(host, rebuild.verified.clone(), "prepare");
    let member = member.run_by(StockEtcd::of(host, node).await?);
    let member = member.in_preparation(cache_flag(host, &rebuild, bytes), &job.cancellation);
    let _activity = host.activities.start("testing the snapshot", &rebuild.verified, bytes);
    let taken = tokio::task::spawn_blocking(move || {
        take(&file, &rebuild, &member, may_link).map_err(|error| PathError { path: file, error })
    });
    Ok(taken.await??)
}

async fn build(
    host: &Arc<Host>,
    job: &Preparation,
    name: &str,
    home: &RebuildPaths,
    image: &Image,
    blueprint: &Blueprint,
) -> Result<(), RecoveryError> {
    let PreparationRequest { choice, voters, .. } = &job.request;
    let member = NewMember {
        name,
        rebuild: paths(host, name, 0)?,
        blueprint,
        seed: voters.get(&choice.seed).map(|it| &*it.node),
        source_member: None,
        cache_flag: cache_flag(host, home, image.bytes),
        cancellation: Some(&job.cancellation),
    };
    let built = member.build(host, &home.image, image.bytes).await?;
    job.members.lock().insert(name.to_owned(), built);
    Ok(())
}
