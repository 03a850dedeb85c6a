//! A register with one writer of increasing numbers and many linearizable readers. A read must not
//! be older than a write acknowledged before it started, must not return an unwritten value, and
//! must not go backwards.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Result, ensure};
use tokio::task::JoinHandle;

use crate::harness::{api::Api, safety::ensure_safety};

const KEY: &str = "register";
/// The clients of a register.
#[derive(Debug)]
pub(crate) struct Register {
    shared: Arc<Shared>,
    tasks: Vec<JoinHandle<Result<()>>>,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    /// The highest number whose write has started.
    started: AtomicU64,
    /// The highest acknowledged revision.
    acknowledged: AtomicI64,
    reads: AtomicU64,
}

impl Register {
    /// Starts the writer and `readers` readers across all members. Each waits `pause` between
    /// calls.
    ///
    /// # Errors
    /// If a URL is invalid.
    pub(crate) fn start(urls: &[String], readers: usize, pause: Duration) -> Result<Self> {
        let shared = Arc::new(Shared::default());
        let apis = || -> Result<Vec<Api>> {
            urls.iter().map(|url| Api::with_timeout(url, Duration::from_secs(3))).collect()
        };
        let mut tasks = vec![tokio::spawn(write(apis()?, shared.clone(), pause))];
        for reader in 0..readers {
            tasks.push(tokio::spawn(read((reader, pause), apis()?, shared.clone())));
        }
        Ok(Self { shared, tasks })
    }

    /// Stops the clients and checks their results.
    ///
    /// # Errors
    /// If a read was not linearizable, or no read succeeded.
    pub(crate) async fn check(self) -> Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        for task in self.tasks {
            task.await??;
        }
        ensure!(self.shared.reads.load(Ordering::Relaxed) > 0, "nothing was ever read");
        Ok(())
    }
}

async fn write(mut apis: Vec<Api>, shared: Arc<Shared>, pause: Duration) -> Result<()> {
    for number in 1_u64.. {
        if shared.stop.load(Ordering::Relaxed) {
            break;
        }
        shared.started.store(number, Ordering::SeqCst);
        let member = usize::try_from(number)? % apis.len();
        // A write without a response may take effect later, at a later revision.
        if let Ok(revision) = apis[member].put(KEY, &number.to_string()).await {
            shared.acknowledged.fetch_max(revision, Ordering::SeqCst);
        }
        tokio::time::sleep(pause).await;
    }
    Ok(())
}

async fn read(
    (reader, pause): (usize, Duration),
    mut apis: Vec<Api>,
    shared: Arc<Shared>,
) -> Result<()> {
    let mut seen = 0;
    for turn in 0_usize.. {
        if shared.stop.load(Ordering::Relaxed) {
            break;
        }
        let floor = shared.acknowledged.load(Ordering::SeqCst);
        let member = (reader + turn) % apis.len();
        if let Ok(answer) = apis[member].get(KEY).await {
            let found = answer.kvs.first();
            let revision = found.map_or(0, |found| found.mod_revision);
            ensure_safety!(revision >= floor, "reader {reader}: revision {revision} after {floor}");
            ensure_safety!(
                revision >= seen,
                "reader {reader}: revision {revision} after {seen} was read"
            );
            seen = revision;
            let number: u64 =
                found.map_or(Ok(0), |it| String::from_utf8_lossy(&it.value).parse())?;
            let started = shared.started.load(Ordering::SeqCst);
            ensure_safety!(
                number <= started,
                "reader {reader}: {number} was read, {started} was started"
            );
            shared.reads.fetch_add(1, Ordering::Relaxed);
        }
        tokio::time::sleep(pause).await;
    }
    Ok(())
}
