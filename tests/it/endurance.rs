//! The endurance test: no resource of a busy three-host cluster keeps growing. See docs/internals/endurance.md.

mod clients;
mod cluster;
mod growth;
mod probes;
mod quiet;
mod sampler;
mod series;
mod steps;
mod workload;

use std::{env, num::NonZeroUsize, path::PathBuf, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use base::{Clock as _, SystemClock};
use disk::RealDisk;

use crate::harness::{note, oracle::Kind, soak, wait};
use cluster::{Cluster, Progress, WAIT_MAX};
use growth::Verdict;
use sampler::{Sampler, Sources};
use series::Row;
use workload::Workload;

/// Steps start at this interval, or later if the previous one takes longer.
const STEP_INTERVAL: Duration = Duration::from_secs(5);
const ROUNDS_PER_MINUTE: usize = 2;

#[test]
fn no_resource_keeps_growing() -> Result<()> {
    let minutes = minutes()?;
    let mut run = Run::start(Cluster::start(server()?)?)?;
    let findings = run.find_growth(minutes);
    run.report()?;
    let findings = findings.inspect_err(|_| note(&run.cluster.log_tails()))?;
    ensure!(
        findings.is_empty(),
        "these resources keep growing or could not be sampled:\n{}",
        series::table(&findings)
    );
    Ok(())
}

fn minutes() -> Result<usize> {
    let Some(given) = env::var_os("ENDURANCE_MINUTES") else { return Ok(soak::rounds(1, 30)) };
    let minutes = given.to_string_lossy().parse::<NonZeroUsize>();
    let context = || format!("ENDURANCE_MINUTES is {given:?}; set it to a positive whole number");
    Ok(minutes.with_context(context)?.get())
}

fn server() -> Result<Kind> {
    let Some(given) = env::var_os("ENDURANCE_ETCD") else { return Ok(Kind::Ours) };
    match given.to_str() {
        Some("3.5") => Ok(Kind::Real35),
        Some("3.6") => Ok(Kind::Real36),
        Some("3.7") => Ok(Kind::Real37),
        _ => bail!("ENDURANCE_ETCD is {given:?}; set it to 3.5, 3.6 or 3.7"),
    }
}

struct Run {
    // Declared before the cluster, so that they stop first.
    sampler: Sampler,
    workload: Workload,
    cluster: Cluster,
    /// The sources at the start of the run.
    first_sources: Sources,
    /// As of the end of the last round.
    progress: Progress,
    rounds: usize,
}

impl Run {
    fn start(cluster: Cluster) -> Result<Self> {
        let workload = Workload::start(&cluster.hosts)?;
        let first_sources = wait::until_blocking(WAIT_MAX, "all nodes run", || cluster.sources())?;
        let progress =
            wait::until_blocking(WAIT_MAX, "metrics are served", || progress(&cluster, &workload))?;
        let sampler = Sampler::start(&cluster.hosts, first_sources.clone());
        Ok(Self { sampler, workload, cluster, first_sources, progress, rounds: 0 })
    }

    /// Runs for the given time and returns the series that fail.
    fn find_growth(&mut self, minutes: usize) -> Result<Vec<Row>> {
        self.run_for(minutes)?;
        let samples = self.sampler.samples();
        for subject in self.first_sources.keys() {
            let is_sampled = samples.keys().any(|key| key.subject == *subject);
            ensure!(is_sampled, "no samples of {subject}: {}", self.sampler.last_error(subject));
        }
        let suspects = self.suspects();
        if suspects.is_empty() {
            return Ok(suspects);
        }
        // Other tests can slow the cluster down for a while, which resembles growth. A leak continues. After a third more
        // time, the last quarter consists of new samples only.
        note(&format!("extending the run to confirm:\n{}", series::table(&suspects)));
        self.run_for(minutes.div_ceil(3))?;
        let mut confirmed = self.suspects();
        confirmed.retain(|row| suspects.iter().any(|suspect| suspect.key == row.key));
        Ok(confirmed)
    }

    fn run_for(&mut self, minutes: usize) -> Result<()> {
        for _ in 0..minutes * ROUNDS_PER_MINUTE {
            self.round().with_context(|| format!("round {}", self.rounds + 1))?;
            self.rounds += 1;
        }
        Ok(())
    }

    fn round(&mut self) -> Result<()> {
        for (index, step) in steps::of_round(self.rounds).into_iter().enumerate() {
            let start = SystemClock.now();
            steps::run(&mut self.cluster, step).with_context(|| format!("{step:?}"))?;
            // Only the first step restarts processes.
            if index == 0 {
                self.follow_processes()?;
            }
            SystemClock.sleep(STEP_INTERVAL.saturating_sub(start.elapsed()));
        }
        self.await_progress()?;
        self.follow_processes()
    }

    /// Points the sampler at the current processes. An unplanned restart could hide a leak, so it is an error.
    fn follow_processes(&self) -> Result<()> {
        let sources = wait::until_blocking(WAIT_MAX, "all nodes run", || self.cluster.sources())?;
        for (subject, source) in &sources {
            ensure!(
                self.cluster.is_restarted(subject) || *source == self.first_sources[subject],
                "{subject} was restarted unexpectedly"
            );
        }
        self.sampler.follow(sources);
        Ok(())
    }

    /// Requires every kind of work to have advanced during the round: an idle cluster leaks nothing.
    fn await_progress(&mut self) -> Result<()> {
        self.progress = wait::until_blocking(WAIT_MAX, "every kind of work advances", || {
            let now = progress(&self.cluster, &self.workload)?;
            let stalled: Progress =
                now.clone().into_iter().filter(|(what, now)| *now <= self.progress[what]).collect();
            let errors = self.workload.last_errors();
            ensure!(stalled.is_empty(), "stalled: {stalled:#?}; last client errors: {errors:#?}");
            Ok(now)
        })?;
        Ok(())
    }

    /// The series that grow, or that should have enough samples and do not.
    fn suspects(&self) -> Vec<Row> {
        let mut rows = series::assess(&self.sampler.samples());
        rows.retain(|row| match row.assessment.verdict {
            Verdict::Steady => false,
            Verdict::Growing => true,
            Verdict::Unknown => !self.cluster.is_restarted(&row.key.subject),
        });
        rows
    }

    /// Prints all series and the work done.
    fn report(&self) -> Result<()> {
        let samples = self.sampler.samples();
        note(&series::table(&series::assess(&samples)));
        note(&format!("after {} rounds: {:#?}", self.rounds, self.progress));
        if let Some(file) = env::var_os("ENDURANCE_SAMPLES").map(PathBuf::from) {
            disk::replace(&RealDisk, &file, series::csv(&samples).as_bytes())
                .with_context(|| format!("write ENDURANCE_SAMPLES to {file:?}"))?;
        }
        Ok(())
    }
}

fn progress(cluster: &Cluster, workload: &Workload) -> Result<Progress> {
    let mut progress = cluster.progress()?;
    progress.extend(workload.successes().into_iter().map(|(what, count)| (what.to_owned(), count)));
    Ok(progress)
}
