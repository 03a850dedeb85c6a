//! The audit log: its records, its files, and the queue between them. `api::audit` decides what an
//! agent records. See docs/access/audit.md.

pub mod files;
pub(crate) mod queue;

use serde::{Deserialize, Serialize};
use wire::agentpb::progress::Outcome;

/// The name of the directory that holds the log's files.
pub const DIRECTORY: &str = "audit";
/// The outcome of an operation's first record.
pub const STARTED: &str = "started";
/// Longer fields are cut.
const FIELD_CHARS_MAX: usize = 500;
const STEPS_MAX: usize = 100;

/// One line of the audit log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// RFC 3339 in UTC with milliseconds, so that times can be compared as text.
    pub time: String,
    /// Shared by the start and the result of an operation.
    pub id: String,
    pub host: String,
    pub requester: String,
    pub operation: String,
    pub details: String,
    pub outcome: String,
    pub result: String,
    /// The actions of the finished steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<String>,
    /// Whether the command described the operation itself, instead of an agent observing it.
    pub reported: bool,
}

impl Record {
    /// The first record of an operation, with a new ID.
    #[must_use]
    pub fn started(operation: &str, details: String) -> Self {
        Self {
            id: format!("{:016x}", rand::random::<u64>()),
            operation: operation.to_owned(),
            details,
            outcome: STARTED.to_owned(),
            ..Self::default()
        }
    }

    /// The record as a line of bounded length.
    #[must_use]
    pub fn into_line(mut self, now: std::time::SystemTime) -> String {
        self.time = humantime::format_rfc3339_millis(now).to_string();
        let Self { id, operation, details, outcome, result, .. } = &mut self;
        for field in [id, operation, details, outcome, result] {
            shorten(field);
        }
        if self.steps.len() > STEPS_MAX {
            let omitted = self.steps.split_off(STEPS_MAX).len();
            self.steps.push(format!("and {omitted} more"));
        }
        self.steps.iter_mut().for_each(shorten);
        serde_json::to_string(&self).expect("a struct of strings is valid JSON") + "\n"
    }
}

fn shorten(field: &mut String) {
    if let Some((end, _)) = field.char_indices().nth(FIELD_CHARS_MAX) {
        field.replace_range(end.., "...");
    }
}

/// The log's name for the outcome of a request.
pub(crate) const fn outcome_name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Converged => "done",
        Outcome::Failed => "failed",
        Outcome::BadSpec | Outcome::Refused => "refused",
        Outcome::Held => "held",
        Outcome::NoQuorum => "unknown",
    }
}

/// Cuts a message before it can quote a setting, a URL, a hook's output or a node's log.
pub(crate) fn without_quotes(message: &str) -> String {
    let changes: &[&str] = if message.contains(" -> ") { &[":", "(", ";"] } else { &[] };
    let markers = ["\n", "{", "=", "://", "; output: "].iter().chain(changes);
    let end = markers.filter_map(|marker| message.find(marker)).min();
    let kept = end.and_then(|end| message.get(..end)).unwrap_or(message);
    match (kept.contains(" -> "), end) {
        (true, _) => "...".to_owned(),
        (false, Some(_)) => format!("{}...", kept.trim_end()),
        (false, None) => kept.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_lose_everything_that_may_be_secret() {
        for (message, kept) in [
            ("converged: 3 nodes", "converged: 3 nodes"),
            ("restart n1 (API HUSH -> HUSH): failed", "restart n1..."),
            ("auth-token HUSH -> HUSH", "..."),
            ("hook exited; output: HUSH", "hook exited..."),
            ("n1 exited: {\"msg\":\"HUSH\"}", "n1 exited:..."),
            ("cannot use https://u:HUSH@h", "cannot use https..."),
        ] {
            assert_eq!(without_quotes(message), kept);
        }
    }

    #[test]
    fn a_record_is_one_bounded_line() {
        let line = Record::started("pause", "é\n".repeat(100_000)).into_line(std::time::UNIX_EPOCH);
        assert!(line.len() < 2000 && line.lines().count() == 1, "{line}");
    }
}
