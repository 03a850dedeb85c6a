//! Records what is written between two backups: a node tells what has changed, and every few seconds that is added to the folders of this
//! host. Each host does so for itself, so none has a gap when another is lost. Where a gap is, the next backup ends it.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use backup::{BackupId, Delta, Position, Recording, Store, has_room};
use base::Revision;
use client::{Client, ClientError, ClientOptions};
use futures::{StreamExt as _, future::join_all, stream};
use tokio::time::{Instant, timeout};
use wire::leasepb::Lease;

use super::{
    PACE, RETRY_MIN,
    places::Places,
    sources::{NO_SOURCE, sources},
};
use crate::cluster::{Cluster, DeltaState};

const ANSWER_MAX: Duration = Duration::from_secs(20);
/// More is not held in memory.
const BYTES_MAX: usize = 4 << 20;
/// A node that is behind a quorum for longer is left for another one.
const BEHIND_MAX: Duration = Duration::from_secs(30);
/// So often a folder is looked at that cannot be used.
const LOOKS_AGAIN: Duration = Duration::from_secs(5);
/// From one try to the next.
const RETRY: Duration = Duration::from_secs(3);
/// Longest wait for what was written until now.
const NOW_MAX: Duration = Duration::from_secs(5);
const LOOK: Duration = Duration::from_millis(100);
/// What fails for longer is told.
const FAILS_MAX: Duration = Duration::from_secs(20);
/// So many leases are asked for at a time, and so many are remembered.
const LEASES_AT_ONCE: usize = 16;
const LEASES_KNOWN: usize = 100_000;
/// For how many seconds a lease counts as granted that was over before it was asked for: what it holds goes soon.
const OVER: i64 = 1;
/// The same if no member answers.
const UNKNOWN: i64 = 60;

/// Records while the spec wants it, for the agent's life.
pub(crate) async fn record_deltas(cluster: Arc<Cluster>) {
    let mut tries = 0;
    loop {
        tokio::time::sleep(PACE).await;
        let Some(places) = wanted(&cluster).await else {
            *cluster.backups.deltas.lock() = DeltaState::default();
            continue;
        };
        let ended = match places {
            Ok(places) => record(&places, tries).await,
            Err(reason) => Err(reason),
        };
        tries += 1;
        if let Err(reason) = ended {
            has_failed(&cluster, &reason);
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// Has what was written until now recorded at once, if anything is.
pub(crate) async fn record_now(cluster: &Cluster) {
    let (now_ms, limit) = (now_ms(cluster), Instant::now() + NOW_MAX);
    let is_behind = || cluster.backups.deltas.lock().until_ms.is_some_and(|until| until < now_ms);
    while is_behind() && Instant::now() < limit {
        cluster.backups.next_delta.notify_one();
        tokio::time::sleep(LOOK).await;
    }
}

/// Has it told, unless it lasts no longer than the restart of a node.
fn has_failed(cluster: &Cluster, reason: &str) {
    let now_ms = now_ms(cluster);
    let mut state = cluster.backups.deltas.lock();
    if state.until_ms.is_some_and(|until| now_ms < until + base::millis(FAILS_MAX)) {
        return;
    }
    let reason = format!("what is written between two backups is not recorded: {reason}");
    if state.trouble.as_ref() != Some(&reason) {
        tracing::warn!("{reason}");
    }
    state.trouble = Some(reason);
}

/// Where deltas go; none if the spec wants none, or the cluster is not there or in a recovery.
async fn wanted(cluster: &Arc<Cluster>) -> Option<Result<Places, String>> {
    let spec = cluster.spec().ok().flatten()?;
    spec.backup.as_ref()?.deltas?;
    let state = cluster.control.state();
    let is_free = state.recovery.is_none() && cluster.superseded().is_none();
    state.serving_lineage().filter(|_| is_free)?;
    Some(Places::of(cluster).await)
}

/// Records from where the folders end, until that has to begin anew.
async fn record(places: &Places, tries: usize) -> Result<(), String> {
    let cluster = &places.cluster;
    let ends = ends(places).await?;
    // After a recovery the first backup comes at once.
    let Some(epoch) = ends.last().map(|(id, _)| id.epoch).filter(|epoch| *epoch >= places.epoch)
    else {
        wants_backup(cluster, "there is none that they can follow");
        return Ok(());
    };
    let mut nodes = sources(cluster).await?;
    nodes.sort_by_key(|(node, _)| !cluster.host.keeps(node));
    let (node, launch) = nodes.get(tries % nodes.len().max(1)).ok_or(NO_SOURCE)?;
    let options = ClientOptions { request_timeout: ANSWER_MAX, ..ClientOptions::default() };
    let client = host::client_of(&cluster.host, std::slice::from_ref(launch), options)?;
    even_out(places, epoch).await;
    let mut gap = String::new();
    for (id, end) in ends {
        // It logs in, too: a watch cannot.
        let now = client.revision().await.map_err(|error| error.to_string())?;
        if now.get() < end.revision {
            gap = format!("the cluster is at revision {now}, and {} was recorded", end.revision);
            continue;
        }
        let (epoch, recording) = (id.epoch, Recording::new(end, base::unix_ms(id.taken())));
        let (client, leases) = (client.clone(), BTreeMap::new());
        let mut recorder = Recorder { epoch, recording, client, leases };
        match recorder.run(places).await {
            Ok(()) => return Ok(()),
            Err(Ended::Failed(reason)) => return Err(format!("{node}: {reason}")),
            Err(Ended::Gap(reason)) => gap = reason,
        }
    }
    wants_backup(cluster, &gap);
    tokio::time::sleep(RETRY).await;
    Ok(())
}

/// Has it known that nothing is recorded before there is another backup.
fn wants_backup(cluster: &Cluster, why: &str) {
    let before = {
        let mut state = cluster.backups.deltas.lock();
        state.until_ms = None;
        state.wants_backup.replace(why.to_owned())
    };
    if before.as_deref() != Some(why) {
        tracing::info!("what is written is recorded from the next backup on: {why}");
    }
}

/// Where what was recorded ends, in the folder that has the most.
async fn ends(places: &Places) -> Result<Vec<(BackupId, Position)>, String> {
    let looks = places.stores.iter().map(|store| {
        let looked = store.clone();
        places.work(store.folder(), move || looked.ends())
    });
    let (known, faults): (Vec<_>, Vec<_>) =
        join_all(looks).await.into_iter().partition(Result::is_ok);
    let furthest = known.into_iter().flatten().max_by_key(|ends| ends.last().map(|(id, _)| *id));
    furthest
        .ok_or_else(|| faults.into_iter().filter_map(Result::err).collect::<Vec<_>>().join("; "))
}

/// Gives each folder what others have beyond it: it may have been away.
async fn even_out(places: &Places, epoch: u64) {
    for store in &places.stores {
        let (cleared, host) = (store.clone(), places.host.clone());
        let cleared = places.work(store.folder(), move || cleared.clear_deltas(&host)).await;
        if let Err(why) = cleared.and(fill(places, store, (epoch, i64::MAX)).await) {
            tracing::info!("{} lacks deltas: {why}", store.folder().display());
        }
    }
}

/// Copies what other folders have and this one lacks. One of them that hangs holds up itself alone.
async fn fill(places: &Places, store: &Store, until: (u64, i64)) -> Result<(), String> {
    for other in places.stores.iter().filter(|it| it.folder() != store.folder()) {
        let (from, to, host) = (other.clone(), store.clone(), places.host.clone());
        let filled = places.work(other.folder(), move || to.fill_from(&from, until, &host));
        filled.await?;
    }
    Ok(())
}

/// Adds a delta to a folder, after those that it lacks.
async fn add(places: &Places, store: &Store, delta: &Delta, epoch: u64) -> Result<(), String> {
    let (looked, before) = (store.clone(), (epoch, delta.after.revision));
    if places.work(store.folder(), move || looked.lacks_deltas(before)).await? {
        fill(places, store, before).await?;
    }
    let (to, new, host, disk) = (store.clone(), delta.clone(), places.host.clone(), places.disk());
    // The next backup must find room, too: without it no delta may go.
    let record = places.cluster.control.state().backup.clone().and_then(|record| record.taken);
    let next = record.map_or(0, |(last, _)| last.bytes);
    let work = move || {
        if !disk.exists(to.folder())? {
            return Err(io::Error::new(io::ErrorKind::NotFound, "it has no backup"));
        }
        has_room(&*disk, to.folder(), new.bytes() + next)?;
        to.add_delta(new, epoch, &host)?;
        if let Err(error) = to.merge_deltas(&host) {
            tracing::debug!("{}: deltas stay as they are: {error}", to.folder().display());
        }
        Ok(())
    };
    places.work(store.folder(), work).await
}

/// The last state that is in a delta of this host.
pub(super) async fn last_recorded(places: &Places) -> Option<BackupId> {
    let mut last = None;
    for store in &places.stores {
        let looked = store.clone();
        let deltas = places.work(store.folder(), move || looked.deltas()).await;
        last = last.max(deltas.ok().and_then(|deltas| Some(deltas.last()?.0.end)));
    }
    last
}

/// Why nothing more is recorded.
enum Ended {
    /// What comes does not follow what is there: a backup is needed.
    Gap(String),
    /// The node or a folder failed.
    Failed(String),
}

struct Recorder {
    epoch: u64,
    recording: Recording,
    client: Client,
    /// For how long each was granted.
    leases: BTreeMap<i64, i64>,
}

impl Recorder {
    /// Records until that ends, and adds what came last: the node may have ended for good.
    async fn run(&mut self, places: &Places) -> Result<(), Ended> {
        let ended = self.follow(places).await;
        match (self.store(places).await, ended) {
            (Err(why), Ok(())) => Err(Ended::Failed(why)),
            (_, ended) => ended,
        }
    }

    /// Asks for what is new once a second: a watch that stays would get each change by itself, which costs both sides much more.
    async fn follow(&mut self, places: &Places) -> Result<(), Ended> {
        let cluster = &places.cluster;
        let every = places.spec.deltas.unwrap_or(RETRY_MIN);
        let (mut next, mut looked) = (Instant::now(), Instant::now());
        loop {
            if !is_current(places) {
                return Ok(());
            }
            let may_change = !places.faults.is_empty() || places.spec.key_file.is_some();
            if may_change && looked.elapsed() > LOOKS_AGAIN {
                // A folder that could not be used may have come back, or a key may have been added.
                let differs =
                    |now: Places| now.faults != places.faults || now.keyring != places.keyring;
                if Places::of(cluster).await.is_ok_and(differs) {
                    return Ok(());
                }
                looked = Instant::now();
            }
            if Instant::now() < next {
                let at_ms = now_ms(cluster);
                let now = self.client.status().await?.revision;
                self.fetch(places, now).await?;
                self.recording.looked(at_ms);
            } else {
                next = Instant::now() + every;
                let until_ms = now_ms(cluster);
                // As a quorum knows it: a member may be behind.
                let now = self.client.revision().await?;
                let recorded = self.recording.revision();
                if now.get() < recorded {
                    return Err(Ended::Gap(format!(
                        "it is at revision {now}, and {recorded} was recorded"
                    )));
                }
                self.fetch(places, now).await?;
                self.recording.looked(until_ms);
                let faults = self.store(places).await.map_err(Ended::Failed)?;
                let wants_backup = self.users(places).await;
                *cluster.backups.deltas.lock() = DeltaState {
                    until_ms: Some(until_ms),
                    revision: self.recording.revision(),
                    wants_backup,
                    trouble: faults.map(|why| format!("some folders lack deltas: {why}")),
                };
            }
            if timeout(PACE, cluster.backups.next_delta.notified()).await.is_ok() {
                next = Instant::now();
            }
        }
    }

    /// Takes all that was written up to a revision, at least.
    async fn fetch(&mut self, places: &Places, until: Revision) -> Result<(), Ended> {
        if self.recording.revision() >= until.get() {
            return Ok(());
        }
        let from = Revision::from(self.recording.resume());
        let mut watch = self.client.watch_all(from).await?;
        while self.recording.revision() < until.get() {
            let told = timeout(BEHIND_MAX, watch.next()).await;
            let told =
                told.map_err(|_elapsed| Ended::Failed("it is behind the others".to_owned()))?;
            let told = told.map_err(|status| Ended::Failed(status.message().to_owned()))?;
            if told.compact_revision != 0 {
                let compacted = told.compact_revision;
                return Err(Ended::Gap(format!("all before revision {compacted} is compacted")));
            }
            if told.canceled {
                let why = format!("it ended the watch: {}", told.cancel_reason);
                return Err(Ended::Failed(why));
            }
            let at_ms = now_ms(&places.cluster);
            self.recording.add(told.events, told.fragment, at_ms).map_err(Ended::Gap)?;
            if self.recording.bytes() > BYTES_MAX {
                self.store(places).await.map_err(Ended::Failed)?;
            }
        }
        Ok(())
    }

    /// Adds what came to every folder; one that fails gets it later from another. Returns why some have not got it.
    async fn store(&mut self, places: &Places) -> Result<Option<String>, String> {
        let Some(mut delta) = self.recording.take() else { return Ok(None) };
        self.add_leases(&mut delta).await;
        let added = places.stores.iter().map(|store| {
            let (delta, epoch) = (&delta, self.epoch);
            async move {
                let added = add(places, store, delta, epoch).await;
                added.map_err(|why| format!("{}: {why}", store.folder().display()))
            }
        });
        let faults: Vec<String> =
            join_all(added).await.into_iter().filter_map(Result::err).collect();
        let all = faults.len() == places.stores.len();
        let text = (!faults.is_empty()).then(|| faults.join("; "));
        if all { Err(text.unwrap_or_default()) } else { Ok(text) }
    }

    /// Tells for how long the leases were granted that keys are attached to.
    async fn add_leases(&mut self, delta: &mut Delta) {
        if self.leases.len() > LEASES_KNOWN {
            self.leases.clear();
        }
        let of = |part: &wire::backuppb::Part| {
            let mut ids: Vec<i64> =
                part.events.iter().filter_map(|event| Some(event.kv.as_ref()?.lease)).collect();
            ids.sort_unstable();
            ids.dedup();
            ids.retain(|id| *id != 0);
            ids
        };
        let new = delta.parts.iter().flat_map(of).filter(|id| !self.leases.contains_key(id));
        let new: BTreeSet<i64> = new.collect();
        let client = &self.client;
        let mut terms = stream::iter(new)
            .map(|id| async move { (id, client.lease_ttl(id).await) })
            .buffer_unordered(LEASES_AT_ONCE);
        while let Some((id, ttl)) = terms.next().await {
            if let Ok(ttl) = ttl {
                self.leases.insert(id, ttl.unwrap_or(OVER));
            }
        }
        for part in &mut delta.parts {
            let leases = of(part).into_iter().map(|id| {
                let ttl = self.leases.get(&id).copied().unwrap_or(UNKNOWN);
                Lease { id, ttl, remaining_ttl: 0 }
            });
            part.leases = leases.collect();
        }
    }

    /// Whether users or roles have changed since the last backup: deltas do not tell of them.
    async fn users(&self, places: &Places) -> Option<String> {
        let now = self.client.auth_revision().await.ok().flatten()?;
        let store = places.stores.first()?.clone();
        let folder = store.folder().to_owned();
        let last = places.work(&folder, move || {
            let last = store.list_ids()?.last().copied();
            last.map(|id| store.find(id)).transpose()
        });
        let facts = last.await.ok()???.manifest.ok()?.facts;
        (now > facts.auth_revision).then(|| "users or roles have changed".to_owned())
    }
}

/// Whether the spec and the lineage are those that it began with.
fn is_current(places: &Places) -> bool {
    let cluster = &places.cluster;
    let state = cluster.control.state();
    let is_same = state.formed_lineage().is_some_and(|lineage| lineage.epoch.get() == places.epoch);
    let spec = cluster.spec().ok().flatten();
    is_same
        && state.recovery.is_none()
        && cluster.superseded().is_none()
        && spec.is_some_and(|spec| spec.backup.as_ref() == Some(&places.spec))
}

impl From<ClientError> for Ended {
    fn from(error: ClientError) -> Self {
        Self::Failed(error.to_string())
    }
}

fn now_ms(cluster: &Cluster) -> u64 {
    base::unix_ms(cluster.host.settings.clock.wall())
}
