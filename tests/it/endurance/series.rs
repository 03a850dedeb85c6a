//! The sampled resources, their tolerances, and the table that reports them.

use std::{collections::BTreeMap, fmt};

use super::growth::{self, Assessment, Sample, Tolerance, Verdict};

/// A sampled quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Resource {
    Watchers,
    WatchStreams,
    /// gRPC calls of any kind that have started and not finished.
    OpenCalls,
    ReadTransactions,
    Goroutines,
    /// Sockets, including listeners.
    Connections,
    Descriptors,
    Threads,
    /// Child processes, including zombies.
    Children,
    /// Anonymous memory, resident or swapped, in KiB.
    Memory,
    /// Milliseconds of CPU time per second.
    Cpu,
    /// Files in a directory tree, or objects in a bucket.
    Files,
    /// The sum of the file sizes, in KiB.
    Disk,
}

impl Resource {
    fn tolerance(self) -> Tolerance {
        let absolute = |absolute| Tolerance { absolute, percent: 0, warming_up: 0 };
        match self {
            Self::Watchers
            | Self::WatchStreams
            | Self::OpenCalls
            | Self::ReadTransactions
            | Self::Children => absolute(1),
            // Connection pools and thread pools fill in steps, as leadership moves.
            Self::Connections | Self::Descriptors | Self::Threads => {
                Tolerance { warming_up: 4, ..absolute(1) }
            }
            Self::Goroutines | Self::Files => absolute(4),
            // The allocator takes minutes to reach its high-water mark.
            Self::Memory => Tolerance { warming_up: 4096, ..absolute(512) },
            Self::Cpu => Tolerance { percent: 25, ..absolute(10) },
            // The database and its backups grow until the first compactions.
            Self::Disk => Tolerance { warming_up: 1024, ..absolute(256) },
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Watchers => "watchers",
            Self::WatchStreams => "watch streams",
            Self::OpenCalls => "open gRPC calls",
            Self::ReadTransactions => "read transactions",
            Self::Goroutines => "goroutines",
            Self::Connections => "connections",
            Self::Descriptors => "descriptors",
            Self::Threads => "threads",
            Self::Children => "child processes",
            Self::Memory => "memory (KiB)",
            Self::Cpu => "CPU (ms/s)",
            Self::Files => "files",
            Self::Disk => "disk (KiB)",
        }
    }
}

/// Identifies a series.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// A process or directory, such as `agent 15`.
    pub(super) subject: String,
    pub(super) resource: Resource,
}

/// All samples so far, in time order.
pub(super) type Samples = BTreeMap<Key, Vec<Sample>>;

/// The assessment of one series.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) key: Key,
    pub(super) assessment: Assessment,
    peak: u64,
}

/// Assesses every series.
pub(super) fn assess(samples: &Samples) -> Vec<Row> {
    let row = |(key, samples): (&Key, &Vec<Sample>)| Row {
        key: key.clone(),
        assessment: growth::assess(samples, key.resource.tolerance()),
        peak: samples.iter().map(|sample| sample.value).max().unwrap_or_default(),
    };
    samples.iter().map(row).collect()
}

/// A line for each series, with the levels of its longest lifetime.
pub(super) fn table(rows: &[Row]) -> String {
    let head = line(["SUBJECT", "RESOURCE", "Q2", "Q3", "Q4", "PEAK", "LIFETIMES", "VERDICT"]);
    rows.iter().fold(head, |table, row| format!("{table}\n{row}"))
}

/// All samples as comma-separated values.
pub(super) fn csv(samples: &Samples) -> String {
    let lines = samples.iter().flat_map(|(Key { subject, resource }, samples)| {
        samples.iter().map(move |Sample { at, pid, value }| {
            let pid = pid.map_or_default(|pid| pid.to_string());
            format!("{subject},{},{:.1},{pid},{value}\n", resource.label(), at.as_secs_f64())
        })
    });
    lines.fold("subject,resource,seconds,pid,value\n".to_owned(), |all, line| all + &line)
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Assessment { verdict, lifetimes } = &self.assessment;
        let longest = lifetimes.iter().max_by_key(|lifetime| lifetime.length);
        let [second, third, fourth] = [0, 1, 2]
            .map(|at| longest.map_or_else(|| "-".to_owned(), |it| it.levels[at].to_string()));
        let verdict = match verdict {
            Verdict::Steady => "steady",
            Verdict::Growing => "GROWING",
            Verdict::Unknown => "too few samples",
        };
        let (peak, count) = (self.peak.to_string(), lifetimes.len().to_string());
        let Key { subject, resource } = &self.key;
        let cells = [subject, resource.label(), &second, &third, &fourth, &peak, &count, verdict];
        f.write_str(&line(cells))
    }
}

fn line([subject, resource, second, third, fourth, peak, lifetimes, verdict]: [&str; 8]) -> String {
    format!(
        "{subject:<16}{resource:<18}{second:>9}{third:>9}{fourth:>9}{peak:>9}{lifetimes:>11}  {verdict}"
    )
}
