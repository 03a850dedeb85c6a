//! The output of `status --check`, which follows the conventions of monitoring plugins. Pure.

use std::ffi::OsString;

use agent::StatusReport;

use super::verdict::{State, Verdict, one_line};

/// Leaves space for the performance data in the 1,024 bytes that NRPE version 2 transfers.
const TEXT_BYTES_MAX: usize = 700;

/// A plugin's result.
#[derive(Debug)]
pub(crate) struct PluginOutput {
    pub(crate) code: u8,
    pub(crate) line: String,
}

impl PluginOutput {
    pub(super) fn of(report: &StatusReport, now_ms: u64) -> Self {
        let Verdict { state, text, .. } = Verdict::of(report);
        let mut output = Self::new(state, &text);
        if state != State::Unknown {
            output.line += &format!(" | {}", performance_data(report, now_ms));
        }
        output
    }

    pub(crate) fn unknown(cause: &str) -> Self {
        Self::new(State::Unknown, cause)
    }

    /// The result for an invalid command line, if it has `status` and `--check`. The usual exit
    /// status would mean CRITICAL.
    pub(crate) fn of_usage_error(arguments: &[OsString], error: &clap::Error) -> Option<Self> {
        let words: Vec<_> = arguments.iter().skip(1).map(|word| word.to_string_lossy()).collect();
        let is_check = words.iter().any(|word| word == "status")
            && words.iter().any(|word| word.split('=').next() == Some("--check"));
        let text = error.to_string();
        let cause = text.split("\n\n").next()?.trim_start_matches("error: ").trim_end();
        (is_check && error.use_stderr())
            .then(|| Self::unknown(&format!("{cause}; see `etcd-manager status --help`")))
    }

    pub(super) fn new(state: State, text: &str) -> Self {
        let label = match state {
            State::Ok => "OK",
            State::Warning => "WARNING",
            State::Critical => "CRITICAL",
            State::Unknown => "UNKNOWN",
        };
        // A vertical bar would start the performance data.
        let mut text = one_line(&text.replace('|', " "));
        if text.len() > TEXT_BYTES_MAX {
            text.truncate((0..=TEXT_BYTES_MAX).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0));
            text += "...";
        }
        Self { code: state as u8, line: format!("ETCD {label} - {text}") }
    }
}

/// Items of the form `label=value[unit];warning;critical;minimum;maximum`. Unknown values are omitted.
fn performance_data(report: &StatusReport, now_ms: u64) -> String {
    let (voters, healthy) = (report.quorum.voters, report.quorum.healthy);
    let (agents, reachable) =
        (report.hosts.len(), report.hosts.iter().filter(|it| it.answers).count());
    let size = report.members.iter().filter_map(|it| it.db_bytes).max();
    let quota = report.members.iter().filter_map(|it| it.quota_bytes).filter(|it| *it > 0).min();
    let quota = quota.map_or_default(|bytes| format!(";{bytes}"));
    let backup_ms = report.backup.as_ref().and_then(|it| it.at_ms);
    let items = [
        Some(format!("healthy_voters={healthy};;;0;{voters}")),
        Some(format!("tolerance={}", report.quorum.tolerance)),
        (agents > 0).then(|| format!("reachable_agents={reachable};;;0;{agents}")),
        size.map(|bytes| format!("db_size={bytes}B;;;0{quota}")),
        backup_ms.map(|at_ms| format!("backup_age={}s;;;0", now_ms.saturating_sub(at_ms) / 1000)),
    ];
    items.into_iter().flatten().collect::<Vec<_>>().join(" ")
}
