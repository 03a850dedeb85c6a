//! A thread that samples every process and directory once per second.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

use anyhow::Result;
use base::{Clock as _, SystemClock};
use parking_lot::Mutex;

use super::{
    growth::Sample,
    probes::{self, Readings},
    series::{Key, Resource, Samples},
};
use crate::harness::{
    hosts::{Hosts, OPERATOR},
    http,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// Where the samples of a subject come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    /// An agent or a shim.
    Process(u32),
    Node {
        pid: u32,
        host: u8,
    },
    Directory(PathBuf),
    /// The endpoint of the S3 server.
    Bucket(String),
}

/// Sources by the names of their subjects.
pub(super) type Sources = BTreeMap<String, Source>;

/// Handle of the thread, which exits when this is dropped.
#[derive(Debug)]
pub(super) struct Sampler {
    sources: Arc<Mutex<Sources>>,
    samples: Arc<Mutex<Samples>>,
    /// The last failure to sample each subject.
    errors: Arc<Mutex<BTreeMap<String, String>>>,
    _stop: mpsc::Sender<()>,
}

impl Sampler {
    pub(super) fn start(hosts: &Hosts, sources: Sources) -> Self {
        let (stop, stopped) = mpsc::channel();
        let sampler = Self {
            sources: Arc::new(Mutex::new(sources)),
            samples: Arc::default(),
            errors: Arc::default(),
            _stop: stop,
        };
        let (sources, samples) = (sampler.sources.clone(), sampler.samples.clone());
        let errors = sampler.errors.clone();
        hosts.network.on(OPERATOR, move || {
            let mut reader = Reader { start: SystemClock.now(), cpu: BTreeMap::new() };
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                let current = sources.lock().clone();
                for (subject, source) in current {
                    // A restarting process has no sample. A series with too few samples fails the test.
                    let taken = reader.sample(&source).unwrap_or_else(|error| {
                        errors.lock().insert(subject.clone(), format!("{error:#}"));
                        Vec::new()
                    });
                    for (resource, sample) in taken {
                        let key = Key { subject: subject.clone(), resource };
                        samples.lock().entry(key).or_default().push(sample);
                    }
                }
            }
            Ok(())
        });
        sampler
    }

    /// Replaces the sources after a restart.
    pub(super) fn follow(&self, sources: Sources) {
        *self.sources.lock() = sources;
    }

    pub(super) fn last_error(&self, subject: &str) -> String {
        self.errors.lock().get(subject).cloned().unwrap_or_default()
    }

    pub(super) fn samples(&self) -> Samples {
        self.samples.lock().clone()
    }
}

struct Reader {
    start: Instant,
    /// By process: when its CPU time was last read, and the value.
    cpu: BTreeMap<u32, (Instant, Duration)>,
}

impl Reader {
    fn sample(&mut self, source: &Source) -> Result<Vec<(Resource, Sample)>> {
        let (pid, readings) = match source {
            Source::Process(pid) => (Some(*pid), self.process(*pid)?),
            // The page is read first: if the process is still alive afterwards, it served the page.
            Source::Node { pid, host } => {
                (Some(*pid), [probes::node(*host)?, self.process(*pid)?].concat())
            }
            Source::Directory(path) => (None, probes::directory(path)?),
            Source::Bucket(endpoint) => {
                let count = http::request("GET", endpoint, "/object-count")?.body.parse()?;
                (None, vec![(Resource::Files, count)])
            }
        };
        let at = self.start.elapsed();
        let sample = |(resource, value)| (resource, Sample { at, pid, value });
        Ok(readings.into_iter().map(sample).collect())
    }

    fn process(&mut self, pid: u32) -> Result<Readings> {
        let mut readings = probes::process(pid)?;
        let (now, used) = (SystemClock.now(), probes::cpu_time(pid)?);
        if let Some((then, used_then)) = self.cpu.insert(pid, (now, used)) {
            let rate = used.saturating_sub(used_then).as_micros() / (now - then).as_millis().max(1);
            readings.push((Resource::Cpu, rate.try_into()?));
        }
        Ok(readings)
    }
}
