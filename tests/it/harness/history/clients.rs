//! The clients that produce a history: writers that add keys, and a register with one writer and
//! two readers. They rotate through all members.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use tokio::time::Instant;
use wire::etcdserverpb::{RangeRequest, ResponseHeader};

use super::{Call, History, Key, What};
use crate::harness::{
    api::Api,
    hosts::{Hosts, joined},
    wait,
};

const WRITERS: u8 = 2;
const READERS: usize = 2;
/// Pause between a client's calls.
const PAUSE: Duration = Duration::from_millis(15);
/// Call timeout, which bounds the wait for a frozen or partitioned member.
const CALL_LIMIT: Duration = Duration::from_millis(1500);
const REGISTER: &str = "register";

/// Running clients.
#[derive(Debug)]
pub(crate) struct Clients {
    shared: Arc<Shared>,
    thread: JoinHandle<Result<History>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    /// Set if no member can be read at the end.
    is_lost: AtomicBool,
    time: AtomicU64,
    /// The highest register number whose write has started.
    started: AtomicU64,
    calls: Mutex<Vec<Call>>,
    /// When writes were acknowledged.
    writes: Mutex<Vec<Instant>>,
}

impl Hosts {
    /// Starts clients of all members, which run until they are stopped.
    pub(crate) fn clients(&self) -> Clients {
        let shared = Arc::new(Shared::default());
        let (seen, urls) = (Arc::clone(&shared), self.urls());
        let thread = self.as_user("app", async move || run(&seen, &urls).await);
        Clients { shared, thread }
    }
}

impl Clients {
    /// Starts clients of members on loopback, which run until they are stopped.
    pub(crate) fn start(urls: Vec<String>) -> Self {
        let shared = Arc::new(Shared::default());
        let seen = Arc::clone(&shared);
        Self { shared, thread: std::thread::spawn(move || run_blocking(&seen, &urls)) }
    }

    /// Number of writes acknowledged so far.
    pub(crate) fn written(&self) -> usize {
        self.shared.writes.lock().len()
    }

    /// Waits for `more` further acknowledged writes.
    pub(crate) fn await_writes(&self, more: usize, limit: Duration) -> Result<()> {
        let desired = self.written() + more;
        wait::until_blocking(limit, "writes are acknowledged", || {
            let now = self.written();
            ensure!(now >= desired, "{now} of {desired}");
            Ok::<_, anyhow::Error>(())
        })
    }

    /// The longest time without an acknowledged write.
    pub(crate) fn longest_gap(&self) -> Duration {
        let writes = self.shared.writes.lock();
        let gaps = writes.windows(2).map(|pair| pair[1].duration_since(pair[0]));
        gaps.max().unwrap_or_default()
    }

    /// Stops the clients, and reads each member's keys.
    ///
    /// # Errors
    /// If a member cannot be read.
    pub(crate) fn end(self) -> Result<History> {
        self.shared.stop.store(true, Ordering::SeqCst);
        joined(self.thread)
    }

    /// Stops the clients without reading the members, which no longer serve.
    pub(crate) fn give_up(self) -> Result<History> {
        self.shared.is_lost.store(true, Ordering::SeqCst);
        self.end()
    }
}

fn run_blocking(shared: &Arc<Shared>, urls: &[String]) -> Result<History> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(run(shared, urls))
}

async fn run(shared: &Arc<Shared>, urls: &[String]) -> Result<History> {
    let apis: Result<Vec<Api>> =
        urls.iter().map(|url| Api::with_timeout(url, CALL_LIMIT)).collect();
    let apis = apis?;
    let mut tasks = vec![tokio::spawn(set(Arc::clone(shared), apis.clone()))];
    tasks.extend((0..WRITERS).map(|it| tokio::spawn(add(it, Arc::clone(shared), apis.clone()))));
    tasks.extend((0..READERS).map(|it| tokio::spawn(get(it, Arc::clone(shared), apis.clone()))));
    for task in tasks {
        task.await?;
    }
    let mut found = Vec::new();
    if !shared.is_lost.load(Ordering::SeqCst) {
        for url in urls {
            found.push(keys(url).await.with_context(|| url.clone())?);
        }
    }
    Ok(History { calls: std::mem::take(&mut shared.calls.lock()), found })
}

impl Shared {
    fn now(&self) -> u64 {
        self.time.fetch_add(1, Ordering::SeqCst)
    }

    /// Records a response.
    fn note(&self, started: u64, header: Option<ResponseHeader>, what: What) {
        let Some(header) = header else { return };
        let (cluster, revision) = (header.cluster_id, header.revision);
        if !matches!(what, What::Got { .. }) {
            self.writes.lock().push(Instant::now());
        }
        let call = Call { started, ended: self.now(), cluster, revision, what };
        self.calls.lock().push(call);
    }

    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::SeqCst)
    }
}

/// Puts a key and returns the response header. After `None`, the put may or may not have been
/// applied.
async fn put(api: &mut Api, key: &str, number: u64) -> Option<ResponseHeader> {
    let request = wire::etcdserverpb::PutRequest {
        key: key.as_bytes().to_vec().into(),
        value: number.to_string().into_bytes().into(),
        ..Default::default()
    };
    api.kv.put(request).await.ok()?.into_inner().header
}

async fn add(writer: u8, shared: Arc<Shared>, mut apis: Vec<Api>) {
    let count = apis.len();
    for number in 0_u32.. {
        if !shared.goes_on() {
            return;
        }
        let started = shared.now();
        let api = &mut apis[(usize::from(writer) + number as usize) % count];
        let header = put(api, &format!("s{writer}/{number}"), number.into()).await;
        shared.note(started, header, What::Added((writer, number)));
        tokio::time::sleep(PAUSE).await;
    }
}

async fn set(shared: Arc<Shared>, mut apis: Vec<Api>) {
    for number in 1_u64.. {
        if !shared.goes_on() {
            return;
        }
        shared.started.store(number, Ordering::SeqCst);
        let started = shared.now();
        let member = usize::try_from(number).unwrap_or_default() % apis.len();
        let header = put(&mut apis[member], REGISTER, number).await;
        shared.note(started, header, What::Set);
        tokio::time::sleep(PAUSE).await;
    }
}

async fn get(reader: usize, shared: Arc<Shared>, mut apis: Vec<Api>) {
    for turn in reader.. {
        if !shared.goes_on() {
            return;
        }
        let started = shared.now();
        let member = turn % apis.len();
        if let Ok(answer) = apis[member].get(REGISTER).await {
            let found = answer.kvs.first();
            let value = found.map(|pair| String::from_utf8_lossy(&pair.value));
            let number = value.map_or(0, |value| value.parse().unwrap_or(u64::MAX));
            let written = found.map_or(0, |pair| pair.mod_revision);
            let greatest = shared.started.load(Ordering::SeqCst);
            shared.note(started, answer.header, What::Got { written, number, started: greatest });
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// All keys that writers have added, by a linearizable read through one member.
async fn keys(url: &str) -> Result<BTreeMap<Key, i64>> {
    let api = Api::with_timeout(url, Duration::from_secs(10))?;
    let range = RangeRequest { key: "s".into(), range_end: "t".into(), ..RangeRequest::default() };
    let answer = wait::until(Duration::from_secs(30), "a linearizable read", || {
        let (mut kv, range) = (api.kv.clone(), range.clone());
        async move { kv.range(range).await }
    });
    let pairs = answer.await?.into_inner().kvs;
    let named = |key: &[u8]| {
        let text = String::from_utf8_lossy(key).into_owned();
        let (writer, number) = text.strip_prefix('s')?.split_once('/')?;
        Some((writer.parse().ok()?, number.parse().ok()?))
    };
    let keys = pairs.iter().map(|pair| Some((named(&pair.key)?, pair.mod_revision)));
    keys.collect::<Option<_>>().context("found a key that no client wrote")
}
