//! Clients that write continuously and record their acknowledged writes.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Result;
use parking_lot::Mutex;
use tokio::{task::JoinHandle, time::Instant};
use wire::{etcdserverpb::RangeRequest, mvccpb::KeyValue};

use crate::harness::{
    api::Api,
    safety::{broken, ensure_safety},
    wait,
};

/// Pause between a client's writes, which leaves CPU time for restarting members.
const PAUSE: Duration = Duration::from_millis(5);

/// Key -> (value, revision) of acknowledged writes.
pub(crate) type Acknowledged = BTreeMap<String, (String, i64)>;

/// Running writers.
#[derive(Debug)]
pub(crate) struct Writers {
    urls: Vec<String>,
    tasks: Vec<JoinHandle<Result<()>>>,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    count: AtomicU64,
    /// Greatest acknowledged revision.
    revision: AtomicI64,
    acknowledged: Mutex<Acknowledged>,
    pace: Mutex<Pace>,
}

/// The time of the last acknowledged write, and the longest gap since the last query.
#[derive(Debug, Default)]
struct Pace {
    last: Option<Instant>,
    longest: Duration,
}

impl Pace {
    fn beat(&mut self) {
        let now = Instant::now();
        let pause = self.last.replace(now).map_or(Duration::ZERO, |last| now.duration_since(last));
        self.longest = self.longest.max(pause);
    }
}

/// See [`Writers::progress`].
#[derive(Debug)]
pub(crate) struct Progress(Arc<Shared>);

impl Progress {
    /// Waits until `more` further writes were acknowledged.
    pub(crate) async fn acknowledged_more(&self, more: u64) -> Result<()> {
        let desired = self.0.count.load(Ordering::Relaxed) + more;
        wait::until(Duration::from_secs(60), "writes are acknowledged", || async {
            let now = self.0.count.load(Ordering::Relaxed);
            if now >= desired || self.0.stop.load(Ordering::Relaxed) {
                Ok(())
            } else {
                Err(format!("{now} of {desired}"))
            }
        })
        .await
    }

    /// The longest gap between acknowledged writes since the last call, including the current gap.
    pub(crate) fn longest_gap(&self) -> Duration {
        let mut pace = self.0.pace.lock();
        let open = pace.last.map_or(Duration::ZERO, |last| last.elapsed());
        std::mem::take(&mut pace.longest).max(open)
    }

    /// Whether the writers were stopped.
    pub(crate) fn is_over(&self) -> bool {
        self.0.stop.load(Ordering::Relaxed)
    }
}

impl Writers {
    /// Starts `count` writers over all members.
    pub(crate) fn start(urls: &[String], count: usize) -> Result<Self> {
        Self::with_pause(urls, count, PAUSE)
    }

    /// Like [`Writers::start`], with a custom pause between writes.
    pub(crate) fn with_pause(urls: &[String], count: usize, pause: Duration) -> Result<Self> {
        let shared = Arc::new(Shared::default());
        let mut tasks = Vec::new();
        for writer in 0..count {
            let apis = urls
                .iter()
                .map(|url| Api::with_timeout(url, Duration::from_secs(3)))
                .collect::<Result<Vec<_>>>()?;
            tasks.push(tokio::spawn(write((writer, pause), apis, Arc::clone(&shared))));
        }
        Ok(Self { urls: urls.to_vec(), tasks, shared })
    }

    /// Waits until `more` further writes were acknowledged.
    pub(crate) async fn acknowledged_more(&self, more: u64) -> Result<()> {
        self.progress().acknowledged_more(more).await
    }

    /// A handle for observing the writers' progress.
    pub(crate) fn progress(&self) -> Progress {
        Progress(Arc::clone(&self.shared))
    }

    /// Checks that every member has reached the acknowledged revision, and that a sample of
    /// acknowledged keys exists.
    pub(crate) async fn check_so_far(&self) -> Result<()> {
        let (floor, sample) = {
            let acknowledged = self.shared.acknowledged.lock();
            let floor = self.shared.revision.load(Ordering::Relaxed);
            let sample: Acknowledged = acknowledged
                .iter()
                .rev()
                .step_by(7)
                .take(40)
                .map(|(k, v)| (k.clone(), v.clone()))
                .collect();
            (floor, sample)
        };
        for url in &self.urls {
            let api = Api::with_timeout(url, Duration::from_secs(3))?;
            let now = wait::until(Duration::from_secs(30), "a linearizable read", || {
                let mut api = api.clone();
                async move { api.get("health").await }
            })
            .await?;
            let revision = now.header.map_or(0, |header| header.revision);
            ensure_safety!(
                revision >= floor,
                "{url} is at revision {revision}, {floor} was acknowledged"
            );
        }
        all_there(&self.urls[..1], &sample).await
    }

    /// Stops the writers and returns all acknowledged writes.
    pub(crate) async fn stop(self) -> Result<Acknowledged> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await??;
        }
        Ok(std::mem::take(&mut *self.shared.acknowledged.lock()))
    }
}

async fn write(
    (writer, pause): (usize, Duration),
    mut apis: Vec<Api>,
    shared: Arc<Shared>,
) -> Result<()> {
    let mut last_revision = 0;
    for number in 0_u64.. {
        if shared.stop.load(Ordering::Relaxed) {
            break;
        }
        let member = (writer + usize::try_from(number)?) % apis.len();
        let key = format!("w{writer}/{number:08}");
        let value = format!("value-{number}-{}", "x".repeat(200));
        match apis[member].put(&key, &value).await {
            Ok(revision) => {
                ensure_safety!(
                    revision > last_revision,
                    "writer {writer}: revision {revision} after {last_revision}"
                );
                last_revision = revision;
                shared.acknowledged.lock().insert(key, (value, revision));
                shared.revision.fetch_max(revision, Ordering::Relaxed);
                shared.count.fetch_add(1, Ordering::Relaxed);
                shared.pace.lock().beat();
                tokio::time::sleep(pause).await;
            }
            // The write may or may not have been applied, so do not record it.
            Err(_) => tokio::time::sleep(Duration::from_millis(10)).await,
        }
    }
    Ok(())
}

/// Checks the value and revision of every acknowledged write, with one linearizable read per
/// member.
pub(crate) async fn all_there(urls: &[String], acknowledged: &Acknowledged) -> Result<()> {
    let (Some((first, _)), Some((last, _))) =
        (acknowledged.first_key_value(), acknowledged.last_key_value())
    else {
        return Ok(());
    };
    let range = RangeRequest {
        key: first.clone().into(),
        range_end: format!("{last}\0").into(),
        ..RangeRequest::default()
    };
    for url in urls {
        let api = Api::with_timeout(url, Duration::from_secs(10))?;
        let answer = wait::until(Duration::from_secs(30), "a linearizable read", || {
            let (mut kv, range) = (api.kv.clone(), range.clone());
            async move { kv.range(range).await }
        })
        .await?
        .into_inner();
        let found: BTreeMap<&[u8], &KeyValue> =
            answer.kvs.iter().map(|pair| (&pair.key[..], pair)).collect();
        for (key, (value, revision)) in acknowledged {
            let Some(found) = found.get(key.as_bytes()) else {
                let what = format!("{url}: {key}, acknowledged at revision {revision}, is lost");
                return Err(broken(&what));
            };
            ensure_safety!(found.value == value.as_bytes(), "{url}: {key} has another value");
            ensure_safety!(
                found.mod_revision == *revision,
                "{url}: {key} moved to another revision"
            );
        }
    }
    Ok(())
}
