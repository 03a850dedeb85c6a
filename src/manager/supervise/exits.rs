//! Classifies a node's exit by its status, signal and last log lines.

pub mod last_run;
mod signs;
#[cfg(test)]
mod tests;

use std::fmt;

pub use self::signs::Symptom;
use self::signs::{PORT_IN_USE, REMOVED, phrases_of};
use crate::{compat::node_log, stack_trace::is_trace_head};

/// The input of [`classify`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ExitFacts {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// Set if the process could not be spawned.
    pub spawn_error: Option<String>,
    /// Whether the shim had been asked to stop the node.
    pub stop_requested: bool,
    /// Whether the kernel's out-of-memory counter rose during the run.
    pub oom_counter_rose: bool,
    /// Free bytes in the data directory's file system.
    pub free_bytes: Option<u64>,
    /// The last log lines, oldest first.
    pub tail: Vec<String>,
}

/// Why a node exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// A stop was requested.
    Stopped,
    /// The member was removed from the cluster.
    Removed,
    CannotStart,
    /// The node rejected its flags or environment.
    BadConfiguration,
    PortInUse,
    DiskFull,
    /// Another process holds the data directory.
    DataDirInUse,
    /// The WAL or database is corrupt, or lacks acknowledged entries.
    DataDirDamaged,
    /// The initial corruption check found a peer with a different hash. Either side may be wrong.
    DataDiffers,
    /// The database is lost, and no other member has supplied a copy yet.
    KeySpaceLost,
    /// The fence forbids running this data directory (R3).
    Fenced,
    /// The member record is missing, corrupt or belongs to another data directory (R13).
    RecordUnusable,
    /// The data directory lacks entries that the member acknowledged (R2, R17).
    DataLost,
    /// The member record could not be written, so the node stopped acknowledging.
    RecordUnwritable,
    /// Permission was denied, or the file system is read-only.
    DataDirRefused,
    /// The kernel's OOM killer ended it.
    OutOfMemory,
    Panicked,
    /// A signal that the manager did not send.
    Killed,
    /// Exit status 0, although no stop was requested.
    LeftQuietly,
    /// A non-zero status that no other row explains.
    Failed,
    /// The exit was not observed.
    Unknown,
}

/// The supervisor's reaction to an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitAction {
    /// Do not restart until an operator, a new spec or a plan starts the node.
    StayDown,
    /// Restart after a backoff. Does not count towards a crash loop.
    Retry,
    /// Restart after a backoff. Too many strikes make a crash loop.
    Strike,
}

/// One rule of [`EXIT_TABLE`].
#[derive(Debug)]
pub struct Row {
    pub cause: Cause,
    pub action: ExitAction,
    /// Advice for the operator.
    pub remedy: &'static str,
    matches: fn(&ExitFacts) -> bool,
}

/// The classification rules; the first match wins. Requested stops come first, then specific log
/// messages, then the bare exit status.
///
/// The phrases that a row looks for are in `signs`.
pub const EXIT_TABLE: [Row; 21] = [
    Row {
        cause: Cause::Removed,
        action: ExitAction::StayDown,
        remedy: "the node is no longer a member; remove it from the spec",
        matches: |facts| {
            let logged_removal = facts.ever_logged(REMOVED);
            let panicked = facts.logged(&[PANIC_OF_A_REMOVED_MEMBER]);
            // Recent stock releases may report their own shutdown as a listener failure.
            let stopping = facts.code == Some(1) && facts.logged(&["server is stopping"]);
            (facts.code == Some(0) || stopping) && logged_removal
                || panicked
                    && (logged_removal || facts.tail.iter().any(|line| is_own_removal(line)))
        },
    },
    Row {
        cause: Cause::Stopped,
        action: ExitAction::StayDown,
        remedy: "run `etcd-manager start`",
        matches: |facts| facts.stop_requested,
    },
    Row {
        cause: Cause::CannotStart,
        action: ExitAction::Strike,
        remedy: "check `binary` and `user` in the spec",
        matches: |facts| facts.spawn_error.is_some(),
    },
    // Exit statuses that only etcd-node uses (docs/commands/exit-codes.md).
    Row {
        cause: Cause::Fenced,
        action: ExitAction::StayDown,
        remedy: "leave it stopped: a recovery has replaced it or is in progress (E-NODE-02)",
        matches: |facts| facts.code == Some(8),
    },
    Row {
        cause: Cause::RecordUnusable,
        action: ExitAction::StayDown,
        remedy: "mount the disk that holds the member record, or see E-NODE-03; then run `etcd-manager start`",
        matches: |facts| facts.code == Some(9),
    },
    Row {
        cause: Cause::DataLost,
        action: ExitAction::StayDown,
        remedy: "mount the correct disk, or replace the member (E-NODE-04)",
        matches: |facts| {
            facts.code == Some(10) || facts.failed() && facts.logged(&[node_log::LOG_LOST])
        },
    },
    Row {
        cause: Cause::DiskFull,
        action: ExitAction::Retry,
        remedy: "free disk space for the data directory, the WAL and the agent's state directory",
        matches: |facts| {
            facts.shows(Cause::DiskFull)
                || facts.free_bytes.is_some_and(|bytes| bytes < FREE_BYTES_MIN)
        },
    },
    Row {
        cause: Cause::RecordUnwritable,
        action: ExitAction::StayDown,
        remedy: "repair the disk that holds the member record, then run `etcd-manager start`",
        matches: |facts| facts.failed() && facts.logged(&[node_log::RECORD_UNWRITABLE]),
    },
    Row {
        cause: Cause::PortInUse,
        action: ExitAction::Retry,
        remedy: "stop the process that uses the port, or change the node's port",
        matches: |facts| facts.shows(Cause::PortInUse),
    },
    Row {
        cause: Cause::DataDirInUse,
        action: ExitAction::Retry,
        remedy: "stop the process that has locked the data directory",
        matches: |facts| facts.shows(Cause::DataDirInUse),
    },
    Row {
        cause: Cause::KeySpaceLost,
        action: ExitAction::Strike,
        remedy: "start a member with an intact database; this node will copy it",
        matches: |facts| facts.failed() && facts.logged(&[node_log::NO_DATABASE_COPY]),
    },
    Row {
        cause: Cause::DataDiffers,
        action: ExitAction::Strike,
        remedy: "keep its data: the manager compares all members, and `etcd-manager status` reports the result",
        matches: |facts| facts.failed() && facts.shows(Cause::DataDiffers),
    },
    Row {
        cause: Cause::DataDirDamaged,
        action: ExitAction::StayDown,
        remedy: "leave the data directory unchanged; if the cluster has quorum, `etcd-manager apply` archives it and replaces the member",
        matches: |facts| facts.shows(Cause::DataDirDamaged),
    },
    Row {
        cause: Cause::DataDirRefused,
        action: ExitAction::Strike,
        remedy: "check that its disk is not read-only, and that the node's user can write to the data directory and read its certificates and keys",
        matches: |facts| facts.failed() && facts.shows(Cause::DataDirRefused),
    },
    Row {
        cause: Cause::BadConfiguration,
        action: ExitAction::StayDown,
        remedy: "correct the flags in the spec and apply it",
        matches: |facts| {
            // A key file that cannot be read may be on a disk that is mounted later.
            let is_refusal = facts.logged(&[node_log::HELP_HINT]) && !facts.logged(&["(os error "]);
            facts.failed() && (is_refusal || facts.shows(Cause::BadConfiguration))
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
        remedy: "keep the log and report a bug",
        matches: |facts| {
            facts.logged(&["panic:", "panicked at", "goroutine "]) || facts.signal == Some(SIGABRT)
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
        remedy: "check `etcd-manager logs`",
        matches: |facts| facts.code == Some(0),
    },
    Row {
        cause: Cause::Failed,
        action: ExitAction::Strike,
        remedy: "check `etcd-manager logs`",
        matches: |facts| facts.code.is_some(),
    },
    Row {
        cause: Cause::Unknown,
        action: ExitAction::Strike,
        remedy: "check `etcd-manager logs`",
        matches: |_| true,
    },
];

/// An exit with less free space than this counts as a full disk.
const FREE_BYTES_MIN: u64 = 1024 * 1024;
/// Upstream etcd panics with this text if it gets a status request after its own removal.
const PANIC_OF_A_REMOVED_MEMBER: &str = "failed to find local id";

/// Number of characters of a log line that are quoted in the status.
const QUOTE_CHARS_MAX: usize = 200;
const SIGABRT: i32 = 6;
const SIGKILL: i32 = 9;
/// Number of final log lines that are searched for the cause.
const FINAL_LINES: usize = 12;

/// Extracts a string field from a JSON log line, which may be truncated.
fn field<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = line.split_once(&format!("\"{name}\":\""))?;
    Some(rest.split_once('"').map_or(rest, |(value, _)| value))
}

/// Whether this log line reports the removal of the local member.
fn is_own_removal(line: &str) -> bool {
    let removed = field(line, "removed-remote-peer-id");
    removed.is_some() && removed == field(line, "local-member-id")
}

impl ExitFacts {
    fn logged(&self, phrases: &[&str]) -> bool {
        self.line_containing(phrases).is_some()
    }

    fn shows(&self, cause: Cause) -> bool {
        self.logged(&phrases_of(cause))
    }

    fn ever_logged(&self, phrase: &str) -> bool {
        self.tail.iter().any(|line| line.to_lowercase().contains(phrase))
    }

    fn line_containing(&self, phrases: &[&str]) -> Option<&str> {
        let last = self.tail.iter().rev().take(FINAL_LINES);
        last.map(String::as_str).find(|line| {
            let line = line.to_lowercase();
            phrases.iter().any(|phrase| line.contains(phrase))
        })
    }

    fn failed(&self) -> bool {
        self.code.is_some_and(|code| code != 0)
    }

    /// The port that could not be bound: the last one that the log line names before the error.
    #[must_use]
    pub(crate) fn port_refused(&self) -> Option<u16> {
        let line = self.line_containing(&PORT_IN_USE)?.to_lowercase();
        let warning = PORT_IN_USE.iter().filter_map(|phrase| line.find(phrase)).min()?;
        line.get(..warning)?
            .split(|c: char| c.is_whitespace() || c == '"' || c == ',')
            .filter_map(|word| word.trim_end_matches(':').rsplit_once(':'))
            .rev()
            .find_map(|(_, port)| port.trim_end_matches('/').parse().ok())
    }

    /// The reason for rejecting the configuration. This is not the last line, because upstream etcd
    /// prints its usage afterwards.
    #[must_use]
    pub(crate) fn refusal(&self) -> Option<String> {
        self.line_containing(&phrases_of(Cause::BadConfiguration))
            .map(shortened)
            .or_else(|| self.last_message())
    }

    /// The last log message, shortened.
    #[must_use]
    pub(crate) fn last_message(&self) -> Option<String> {
        let is_message = |line: &&String| {
            let is_hint = line.to_lowercase().starts_with(node_log::HELP_HINT);
            !line.is_empty() && !is_trace_head(line.as_bytes()) && !is_hint
        };
        self.tail.iter().rev().find(is_message).map(|line| shortened(line))
    }
}

/// Truncates a log line. A JSON line is first reduced to its message and error.
fn shortened(line: &str) -> String {
    let words = match (field(line, "msg"), field(line, "error")) {
        (Some(message), Some(error)) => format!("{message}: {error}"),
        (Some(message), None) => message.to_owned(),
        _ => line.to_owned(),
    };
    words.chars().take(QUOTE_CHARS_MAX).collect()
}

/// Returns the first matching row.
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
            Self::BadConfiguration => "invalid configuration",
            Self::PortInUse => "port in use",
            Self::DiskFull => "disk full",
            Self::DataDirInUse => "data directory in use",
            Self::DataDirDamaged => "data directory corrupt",
            Self::DataDiffers => "data differs from a peer's",
            Self::KeySpaceLost => "database lost, and no other member has supplied a copy yet",
            Self::Fenced => "fenced by a recovery",
            Self::RecordUnusable => "member record unusable",
            Self::DataLost => "acknowledged data is missing from the data directory",
            Self::RecordUnwritable => "cannot write the member record",
            Self::DataDirRefused => "cannot access its files",
            Self::OutOfMemory => "probably OOM-killed for lack of memory (confirm it with `dmesg`)",
            Self::Panicked => "panicked",
            Self::Killed => "killed by an external signal",
            Self::LeftQuietly => "exited unexpectedly",
            Self::Failed => "failed",
            Self::Unknown => "exit not observed",
        })
    }
}
