//! How a run ended, by a table over exit code, signal and last lines, and when the node is started again.

#[cfg(test)]
mod tests;

use std::{collections::VecDeque, fmt, time::Duration};

use crate::logfile::is_trace_head;

/// What is known about an end.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ExitFacts {
    /// Exit code, if it exited.
    pub code: Option<i32>,
    /// Signal, if one ended it.
    pub signal: Option<i32>,
    /// Why it could not even be started.
    pub spawn_error: Option<String>,
    /// Whether we had asked it to stop.
    pub stop_asked: bool,
    /// Whether the kernel's out-of-memory counter rose while it ran.
    pub oom_counter_rose: bool,
    /// Bytes free in the file system of its data dir.
    pub free_bytes: Option<u64>,
    /// Its last lines, oldest first.
    pub tail: Vec<String>,
}

/// Kinds of ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// We asked for it.
    Stopped,
    /// Another member removed it from the cluster.
    Removed,
    /// The binary could not be started.
    CannotStart,
    /// Its arguments or environment are refused.
    BadConfiguration,
    /// An address it listens on is taken.
    PortInUse,
    /// The disk is full.
    DiskFull,
    /// Another process holds its data dir.
    DataDirInUse,
    /// Its log or store is damaged, or older than what it acknowledged.
    DataDirDamaged,
    /// Its initial corruption check found a peer with another hash. Either side may be wrong.
    DataDiffers,
    /// Its key space is lost, and no other member gives its own yet.
    KeySpaceLost,
    /// A promise forbids it to run its data dir (R3).
    Fenced,
    /// Its record outside the data dir is missing, damaged, or of another dir (R13).
    RecordUnusable,
    /// Its data dir does not hold what it acknowledged (R2, R17).
    DataLost,
    /// It could not write its record, and so acknowledged nothing more.
    RecordUnwritable,
    /// It may not read or write its data dir.
    DataDirRefused,
    /// The kernel killed it for memory.
    OutOfMemory,
    /// A bug or an impossible state in the node.
    Panicked,
    /// A signal that we did not send.
    Killed,
    /// It exited with success though nobody asked.
    LeftQuietly,
    /// It exited with a failure that no other row explains.
    Failed,
    /// Nobody saw how it ended.
    Unknown,
}

/// What the supervisor does about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitAction {
    /// Stays down until an operator, a new spec or a plan starts it.
    StayDown,
    /// Restarts after a pause; does not count towards a crash loop.
    Retry,
    /// Restarts after a pause; too many of these are a crash loop.
    Strike,
}

/// A row of the table.
#[derive(Debug)]
pub struct Row {
    /// What it is.
    pub cause: Cause,
    /// What follows.
    pub action: ExitAction,
    /// What a person may do.
    pub remedy: &'static str,
    matches: fn(&ExitFacts) -> bool,
}

/// The table. The order matters: what we asked for first, then what the node says in so many
/// words, then what its exit status says.
pub const EXIT_TABLE: [Row; 21] = [
    Row {
        cause: Cause::Removed,
        action: ExitAction::StayDown,
        remedy: "it is no member any more: take it out of the spec",
        matches: |facts| {
            let is_told = facts.has_ever_said("permanently removed from the cluster");
            let panicked = facts.says(&[PANIC_OF_A_REMOVED_MEMBER]);
            // Recent stock releases may report their own shutdown as a listener failure.
            let stopping = facts.code == Some(1) && facts.says(&["server is stopping"]);
            (facts.code == Some(0) || stopping) && is_told
                || panicked && (is_told || facts.tail.iter().any(|line| is_own_removal(line)))
        },
    },
    Row {
        cause: Cause::Stopped,
        action: ExitAction::StayDown,
        remedy: "etcd-manager start",
        matches: |facts| facts.stop_asked,
    },
    Row {
        cause: Cause::CannotStart,
        action: ExitAction::Strike,
        remedy: "check `binary` and `user` in the spec",
        matches: |facts| facts.spawn_error.is_some(),
    },
    // etcd-node's own statuses (docs/exit-codes.md); no Go etcd ends with them.
    Row {
        cause: Cause::Fenced,
        action: ExitAction::StayDown,
        remedy: "leave it down: a recovery took its place, or has promised to (E-NODE-02)",
        matches: |facts| facts.code == Some(8),
    },
    Row {
        cause: Cause::RecordUnusable,
        action: ExitAction::StayDown,
        remedy: "mount the disk of its record, or see E-NODE-03; then etcd-manager start",
        matches: |facts| facts.code == Some(9),
    },
    Row {
        cause: Cause::DataLost,
        action: ExitAction::StayDown,
        remedy: "mount the right disk, or remove the member and add it anew (E-NODE-04)",
        matches: |facts| facts.code == Some(10),
    },
    Row {
        cause: Cause::DiskFull,
        action: ExitAction::Retry,
        remedy: "free space on the disks of its data dir, its log and the agent's state dir",
        matches: |facts| {
            facts.says(&["no space left on device", "disk quota exceeded"])
                || facts.free_bytes.is_some_and(|bytes| bytes < FREE_BYTES_MIN)
        },
    },
    Row {
        cause: Cause::RecordUnwritable,
        action: ExitAction::StayDown,
        remedy: "mend the disk of its record, then etcd-manager start",
        matches: |facts| facts.failed() && facts.says(&["the record cannot be written"]),
    },
    Row {
        cause: Cause::PortInUse,
        action: ExitAction::Retry,
        remedy: "end the process that holds the port, or give the node another",
        matches: |facts| facts.says(&PORT_IN_USE),
    },
    Row {
        cause: Cause::DataDirInUse,
        action: ExitAction::Retry,
        remedy: "end the process that holds the data dir",
        matches: |facts| {
            facts.says(&["file already locked", "holds the file lock", "data dir is in use"])
        },
    },
    Row {
        cause: Cause::KeySpaceLost,
        action: ExitAction::Strike,
        remedy: "start a member whose key space is whole: this one takes it from there",
        matches: |facts| facts.failed() && facts.says(&["no other member gives its key space now"]),
    },
    Row {
        cause: Cause::DataDiffers,
        action: ExitAction::Strike,
        remedy: "keep its data: the manager compares all members, and `etcd-manager status` reports the result",
        matches: |facts| facts.failed() && facts.says(&["data inconsistency"]),
    },
    Row {
        cause: Cause::DataDirDamaged,
        action: ExitAction::StayDown,
        remedy: "keep the data dir as it is: beside a quorum etcd-manager apply archives it and adds the member anew",
        matches: |facts| {
            facts.says(&[
                "crc mismatch",
                "is out of range [lastindex",
                "invalid database",
                "failed to recover v3 backend",
                "found bad file",
                "file corrupt",
                " is corrupt at offset ",
            ])
        },
    },
    Row {
        cause: Cause::DataDirRefused,
        action: ExitAction::Strike,
        remedy: "let the node's user write its data dir, and read its certificates and keys",
        matches: |facts| {
            facts.failed() && facts.says(&["permission denied", "read-only file system"])
        },
    },
    Row {
        cause: Cause::BadConfiguration,
        action: ExitAction::StayDown,
        remedy: "correct the flags in the spec and apply it",
        matches: |facts| {
            // A key file that cannot be read may be on a disk that is mounted later.
            let is_refusal = facts.says(&[HINT_AT_HELP]) && !facts.says(&["(os error "]);
            facts.failed() && (is_refusal || facts.says(&BAD_CONFIGURATION))
        },
    },
    Row {
        cause: Cause::OutOfMemory,
        action: ExitAction::Retry,
        remedy: "give the host or its cgroup more memory, or lower quota-backend-bytes",
        matches: |facts| facts.signal == Some(SIGKILL) && facts.oom_counter_rose,
    },
    Row {
        cause: Cause::Panicked,
        action: ExitAction::Strike,
        remedy: "keep the log and report it",
        matches: |facts| {
            facts.says(&["panic:", "panicked at", "goroutine "]) || facts.signal == Some(SIGABRT)
        },
    },
    Row {
        cause: Cause::Killed,
        action: ExitAction::Strike,
        remedy: "find out who sent the signal",
        matches: |facts| facts.signal.is_some() || facts.code.is_some_and(|code| code > 128),
    },
    Row {
        cause: Cause::LeftQuietly,
        action: ExitAction::Strike,
        remedy: "read its log",
        matches: |facts| facts.code == Some(0),
    },
    Row {
        cause: Cause::Failed,
        action: ExitAction::Strike,
        remedy: "read its log",
        matches: |facts| facts.code.is_some(),
    },
    Row {
        cause: Cause::Unknown,
        action: ExitAction::Strike,
        remedy: "read its log",
        matches: |_| true,
    },
];

/// Below this many free bytes an end counts as a full disk.
const FREE_BYTES_MIN: u64 = 1024 * 1024;
const PORT_IN_USE: [&str; 2] = ["address already in use", "address in use"];
const BAD_CONFIGURATION: [&str; 9] = [
    "flag provided but not defined",
    "error verifying flags",
    "invalid value",
    "unknown flag",
    "not supported",
    "conflicting environment variable",
    "couldn't find local name",
    "member count is unequal",
    "unmatched member while checking peerurls",
];
/// Said by a Go etcd that is asked for its status between its removal and its end.
const PANIC_OF_A_REMOVED_MEMBER: &str = "failed to find local id";
/// Follows the reason for which `etcd-node` refuses its configuration.
const HINT_AT_HELP: &str = "see 'etcd-node --help'";
/// Letters of the last words that are repeated in a status.
const WORDS_MAX: usize = 200;
const SIGABRT: i32 = 6;
const SIGKILL: i32 = 9;
/// Lines at the end that count as the node's last words.
const LAST_WORDS: usize = 12;

/// A text of a JSON line, which may be cut off.
fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(&format!("\"{name}\":\""))?;
    Some(rest.split_once('"').map_or(rest, |(value, _)| value))
}

/// Whether a member says here that it has taken itself out of its list.
fn is_own_removal(line: &str) -> bool {
    let removed = field(line, "removed-remote-peer-id");
    removed.is_some() && removed == field(line, "local-member-id")
}

impl ExitFacts {
    fn says(&self, phrases: &[&str]) -> bool {
        self.line_saying(phrases).is_some()
    }

    fn has_ever_said(&self, phrase: &str) -> bool {
        self.tail.iter().any(|line| line.to_lowercase().contains(phrase))
    }

    fn line_saying(&self, phrases: &[&str]) -> Option<&str> {
        let last = self.tail.iter().rev().take(LAST_WORDS);
        last.map(String::as_str).find(|line| {
            let line = line.to_lowercase();
            phrases.iter().any(|phrase| line.contains(phrase))
        })
    }

    fn failed(&self) -> bool {
        self.code.is_some_and(|code| code != 0)
    }

    /// The port that it could not have, if it names one: the last one before the complaint.
    #[must_use]
    pub(crate) fn port_refused(&self) -> Option<u16> {
        let line = self.line_saying(&PORT_IN_USE)?.to_lowercase();
        let complaint = PORT_IN_USE.iter().filter_map(|phrase| line.find(phrase)).min()?;
        line.get(..complaint)?
            .split(|c: char| c.is_whitespace() || c == '"' || c == ',')
            .filter_map(|word| word.trim_end_matches(':').rsplit_once(':'))
            .rev()
            .find_map(|(_, port)| port.trim_end_matches('/').parse().ok())
    }

    /// Why it refused its configuration. A Go etcd prints its usage after that.
    #[must_use]
    pub(crate) fn refusal(&self) -> Option<String> {
        self.line_saying(&BAD_CONFIGURATION).map(shortened).or_else(|| self.last_words())
    }

    /// Its last message, shortened.
    #[must_use]
    pub(crate) fn last_words(&self) -> Option<String> {
        let is_message = |line: &&String| {
            let is_hint = line.to_lowercase().starts_with(HINT_AT_HELP);
            !line.is_empty() && !is_trace_head(line.as_bytes()) && !is_hint
        };
        self.tail.iter().rev().find(is_message).map(|line| shortened(line))
    }
}

/// The beginning of a line of the log; of a JSON line the message and the error.
fn shortened(line: &str) -> String {
    let words = match (field(line, "msg"), field(line, "error")) {
        (Some(message), Some(error)) => format!("{message}: {error}"),
        (Some(message), None) => message.to_owned(),
        _ => line.to_owned(),
    };
    words.chars().take(WORDS_MAX).collect()
}

/// The first row that fits.
#[must_use]
pub(crate) fn classify(facts: &ExitFacts) -> &'static Row {
    EXIT_TABLE
        .iter()
        .find(|row| (row.matches)(facts))
        .expect("the last row of the table matches everything")
}

/// `exit code 1`, `signal 9 (SIGKILL)`, …
#[must_use]
pub(crate) fn exit_text(facts: &ExitFacts) -> String {
    if let Some(error) = &facts.spawn_error {
        return error.clone();
    }
    if let Some(signal) = facts.signal {
        let name = nix::sys::signal::Signal::try_from(signal).map_or("unknown", |s| s.as_str());
        return format!("signal {signal} ({name})");
    }
    facts.code.map_or_else(|| "exit status unknown".to_owned(), |code| format!("exit code {code}"))
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "stopped",
            Self::Removed => "removed from the cluster",
            Self::CannotStart => "could not be started",
            Self::BadConfiguration => "refused its configuration",
            Self::PortInUse => "its port is in use",
            Self::DiskFull => "the disk is full",
            Self::DataDirInUse => "its data dir is in use",
            Self::DataDirDamaged => "its data dir is damaged",
            Self::DataDiffers => "its data differs from a peer's",
            Self::KeySpaceLost => "its key space is lost, and nobody gives another yet",
            Self::Fenced => "fenced",
            Self::RecordUnusable => "its record cannot be relied on",
            Self::DataLost => "its data dir does not hold what it acknowledged",
            Self::RecordUnwritable => "its record could not be written",
            Self::DataDirRefused => "it may not use its data dir",
            Self::OutOfMemory => "killed for lack of memory (the kernel's OOM counter rose)",
            Self::Panicked => "panicked",
            Self::Killed => "killed by a signal from outside",
            Self::LeftQuietly => "exited without being asked",
            Self::Failed => "failed",
            Self::Unknown => "ended unseen",
        })
    }
}

/// Limits of the restart policy, from `[supervise]` of the spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RestartLimits {
    /// First pause.
    pub backoff_min: Duration,
    /// Longest pause; also how long a run must last to count as good.
    pub backoff_max: Duration,
    /// Strikes within the window that make a crash loop.
    pub restart_limit: u32,
    /// The window.
    pub restart_window: Duration,
}

/// What an agent goes by until it has a spec.
impl Default for RestartLimits {
    fn default() -> Self {
        Self {
            backoff_min: Duration::from_millis(500),
            backoff_max: Duration::from_secs(30),
            restart_limit: 5,
            restart_window: Duration::from_secs(600),
        }
    }
}

/// One end of a run, as the policy sees it.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct End {
    /// What the table says.
    pub action: ExitAction,
    /// How long the run lasted.
    pub lasted: Duration,
    /// Monotonic time of the end, from any fixed origin.
    pub at: Duration,
    /// Uniform in 0..1.
    pub random: f64,
}

/// What to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Leave it down.
    StayDown,
    /// Start it after a pause.
    Restart {
        /// The pause.
        after: Duration,
    },
    /// It ends again and again: start it after the longest pause, and say so.
    CrashLoop {
        /// The pause.
        after: Duration,
        /// Strikes within the window.
        strikes: u32,
    },
}

/// What the policy remembers of a node.
#[derive(Debug, Clone, Default)]
pub(crate) struct RestartHistory {
    strikes: VecDeque<Duration>,
    short_runs: u32,
}

impl RestartHistory {
    /// Decides on an end and remembers it.
    pub(crate) fn decide(&mut self, limits: &RestartLimits, end: End) -> Decision {
        if end.action == ExitAction::StayDown {
            *self = Self::default();
            return Decision::StayDown;
        }
        if end.lasted >= limits.backoff_max {
            self.short_runs = 0;
        }
        let pause = pause(limits, self.short_runs, end.random);
        self.short_runs = self.short_runs.saturating_add(1);
        if end.action == ExitAction::Strike {
            self.strikes.push_back(end.at);
        }
        while self.strikes.front().is_some_and(|at| *at + limits.restart_window < end.at) {
            self.strikes.pop_front();
        }
        let strikes = u32::try_from(self.strikes.len()).unwrap_or(u32::MAX);
        if strikes >= limits.restart_limit {
            // Bounded: the newest strikes are enough to stay over the limit.
            self.strikes.pop_front();
            return Decision::CrashLoop { after: limits.backoff_max, strikes };
        }
        Decision::Restart { after: pause }
    }

    /// Forgets everything: an operator or a new configuration starts afresh.
    pub(crate) fn forget(&mut self) {
        *self = Self::default();
    }
}

/// Doubles with each short run up to the maximum; between half and all of it, at random, so that
/// nodes that fell together do not rise together.
fn pause(limits: &RestartLimits, short_runs: u32, random: f64) -> Duration {
    let doubled = limits.backoff_min.saturating_mul(2u32.saturating_pow(short_runs.min(20)));
    let full = doubled.min(limits.backoff_max);
    full.mul_f64(0.5 + random.clamp(0.0, 1.0) / 2.0)
}
