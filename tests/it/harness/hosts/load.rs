//! Background load from the operator's machine: writers whose keys must not be lost, and a register
//! whose linearizable reads must never go backwards.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::Result;
use parking_lot::Mutex;

use super::{Hosts, joined};
use crate::{
    crash::{
        register::Register,
        writers::{Progress, Writers, all_there},
    },
    harness::{soak, wait},
};

/// A test that takes longer is stuck.
const TEST_MAX: Duration = Duration::from_secs(4 * 3600);

/// Running clients.
#[derive(Debug)]
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    /// Client URLs of the members that must have every write at the end.
    members: Arc<Mutex<Vec<String>>>,
    progress: Arc<Mutex<Option<Progress>>>,
    thread: JoinHandle<Result<usize>>,
}

impl Hosts {
    /// Starts the writers and the register, which run until they are checked. They try every host
    /// that has an agent.
    pub(crate) fn load(&self) -> Load {
        // These calls would otherwise dominate the test's CPU use.
        let quick_ms = if self.production.is_some() { 100 } else { 25 };
        self.load_with_pause(Duration::from_millis(if soak::is_soak() { 5 } else { quick_ms }))
    }

    /// Like [`Hosts::load`], with this pause between each client's calls.
    pub(crate) fn load_with_pause(&self, pause: Duration) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let members = Arc::new(Mutex::new(self.urls()));
        let progress = Arc::new(Mutex::new(None));
        let (requested, at_the_end, reported) = (stop.clone(), members.clone(), progress.clone());
        let urls: Vec<String> =
            self.numbers.iter().chain(self.spare_numbers()).map(|it| self.url(*it)).collect();
        let thread = self.as_user("app", async move || {
            let writers = Writers::with_pause(&urls, 2, pause)?;
            let register = Register::start(&urls, 2, pause)?;
            *reported.lock() = Some(writers.progress());
            writers.acknowledged_more(20).await?;
            wait::until(TEST_MAX, "the test is over", || async {
                if requested.load(Ordering::Relaxed) { Ok(()) } else { Err("still running") }
            })
            .await?;
            writers.acknowledged_more(20).await?;
            register.check().await?;
            let acknowledged = writers.stop().await?;
            let members = at_the_end.lock().clone();
            all_there(&members, &acknowledged).await?;
            Ok(acknowledged.len())
        });
        Load { stop, members, progress, thread }
    }

    fn spare_numbers(&self) -> impl Iterator<Item = &u8> {
        self.all.iter().filter(|host| !self.numbers.contains(host))
    }
}

impl Load {
    /// The longest gap between acknowledged writes since the last call.
    pub(crate) fn longest_gap(&self) -> Duration {
        self.progress.lock().as_ref().map_or_default(Progress::longest_gap)
    }

    /// Stops the clients, and checks that `members` have every acknowledged write. Returns the
    /// number of writes.
    ///
    /// # Errors
    /// If a write was lost, a read went backwards, or writes stopped permanently.
    pub(crate) fn check_on(self, members: Vec<String>) -> Result<usize> {
        *self.members.lock() = members;
        self.check()
    }

    /// Like [`Load::check_on`], with the initial members.
    pub(crate) fn check(self) -> Result<usize> {
        self.stop.store(true, Ordering::Relaxed);
        joined(self.thread)
    }
}
