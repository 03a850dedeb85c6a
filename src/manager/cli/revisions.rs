//! The table of revisions and the undo commands that `backup diff` and `history` print, as text or JSON lines.

use backup::{Activity, RevisionActivity};
use base::shell::word;
use ops::{
    catalog::{
        deletions::Deletion,
        key_text::{escape, key_count},
        read_keys::timestamp,
    },
    reporter::Reporter,
};
use serde_json::json;

/// Revisions that are listed without `--all`.
pub(crate) const RECENT_REVISIONS: usize = 20;
/// A write whose time is known less precisely is shown with an interval.
const PRECISE_MS: u64 = 5000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RevisionSource {
    Backups,
    /// The cluster's own history, which has no times.
    Cluster,
}

impl RevisionSource {
    fn known<T>(self, time: T) -> Option<T> {
        (self == Self::Backups).then_some(time)
    }

    fn time_cell(self, text: &str) -> String {
        self.known(format!("{text:20}  ")).unwrap_or_default()
    }
}

/// The width of a column of revisions.
pub(crate) fn column_width(last_revision: i64) -> usize {
    last_revision.to_string().len().max(10)
}

/// The table of revisions. Its columns have fixed widths because it is printed while it is read.
pub(crate) struct Timeline {
    source: RevisionSource,
    /// The width of the column of revisions.
    width: usize,
    has_heading: bool,
}

impl Timeline {
    pub(crate) fn new(source: RevisionSource, last_revision: i64) -> Self {
        Self { source, width: column_width(last_revision), has_heading: false }
    }

    pub(crate) fn entry(&mut self, entry: &Activity, reporter: &mut dyn Reporter) {
        let (source, width) = (self.source, self.width);
        if !reporter.is_json() && !std::mem::replace(&mut self.has_heading, true) {
            let time = source.time_cell("TIME");
            reporter.line(&format!(
                "\n{:>width$}  {time}{:>7}  {:>7}  KEYS",
                "REVISION", "PUTS", "DELETES"
            ));
        }
        match entry {
            Activity::Revision(activity) => revision(source, activity, width, reporter),
            Activity::Gap { first, last, cause } if reporter.is_json() => {
                reporter.json_line(
                    "gap",
                    json!({ "first_revision": first, "last_revision": last, "cause": cause }),
                );
            }
            Activity::Gap { first, last, cause } => {
                let cause = cause.as_deref().unwrap_or("not recorded");
                reporter.line(&format!("{:>width$}  {}: {cause}", "GAP", revisions(*first, *last)));
            }
        }
    }
}

fn revision(
    source: RevisionSource,
    activity: &RevisionActivity,
    width: usize,
    reporter: &mut dyn Reporter,
) {
    let RevisionActivity { revision, since_ms, at_ms, puts, deletes } = activity;
    let mut keys = puts.clone();
    keys.add(&deletes.prefix, deletes.count);
    let (puts, deletes, prefix) = (puts.count, deletes.count, escape(&keys.prefix));
    if reporter.is_json() {
        let fields = json!({ "revision": revision, "since_ms": source.known(since_ms), "at_ms": source.known(at_ms), "puts": puts, "deletes": deletes, "prefix": prefix });
        return reporter.json_line("revision", fields);
    }
    // An interval does not fit into the column.
    let earliest = if *at_ms <= since_ms + PRECISE_MS {
        String::new()
    } else {
        format!("  (or as early as {})", timestamp(*since_ms))
    };
    let wildcard = if keys.count > 1 { "*" } else { "" };
    reporter.line(&format!(
        "{revision:>width$}  {}{puts:>7}  {deletes:>7}  {prefix}{wildcard}{earliest}",
        source.time_cell(&timestamp(*at_ms))
    ));
}

pub(crate) fn omitted(count: u64, reporter: &mut dyn Reporter) {
    match count {
        0 => reporter.clear(),
        _ if reporter.is_json() => reporter.json_line("omitted", json!({ "revisions": count })),
        _ => reporter.line(&format!("Earlier revisions not shown: {count} (--all lists them)")),
    }
}

pub(crate) fn deletion(
    source: RevisionSource,
    rank: usize,
    deletion: &Deletion,
    command: Option<&str>,
    reporter: &mut dyn Reporter,
) {
    let Deletion { keys, first_revision, last_revision, since_ms, at_ms } = deletion;
    let prefix = escape(&keys.prefix);
    if reporter.is_json() {
        let fields = json!({
            "keys": keys.count, "prefix": prefix, "first_revision": first_revision, "last_revision": last_revision,
            "since_ms": source.known(since_ms), "at_ms": source.known(at_ms), "command": command,
        });
        return reporter.json_line("deletion", fields);
    }
    if rank == 0 {
        reporter.line("\nLargest deletions, and the commands that undo them:");
    }
    let (count, revisions) = (key_count(keys.count), revisions(*first_revision, *last_revision));
    let time = source.known(format!(" ({})", time(*since_ms, *at_ms))).unwrap_or_default();
    reporter.line(&format!("  {count} with prefix \"{prefix}\" in {revisions}{time}"));
    let unavailable = match source {
        RevisionSource::Backups => {
            "No command: the preceding state is not available to --revision. Pass a backup from `etcd-manager backup list` to --id."
        }
        RevisionSource::Cluster => "No command: the preceding revision has just been compacted.",
    };
    reporter.line(&format!("    {}", command.unwrap_or(unavailable)));
}

/// A `restore --prefix` command for a shell.
pub(crate) fn restore_command(prefix: &[u8], options: &[String]) -> String {
    let prefix = escape(prefix);
    let separator = if prefix.starts_with('-') { '=' } else { ' ' };
    format!("etcd-manager restore --prefix{separator}{} {}", word(&prefix), quoted(options))
}

/// A command of this program for a shell.
pub(crate) fn command_line(words: &[String]) -> String {
    format!("etcd-manager {}", quoted(words))
}

fn quoted(words: &[String]) -> String {
    Vec::from_iter(words.iter().map(|it| word(it))).join(" ")
}

pub(crate) fn end(reporter: &mut dyn Reporter) {
    if reporter.is_json() {
        reporter.json_line("end", json!({ "outcome": "converged" }));
    }
}

fn revisions(first: i64, last: i64) -> String {
    if first == last { format!("revision {first}") } else { format!("revisions {first} to {last}") }
}

fn time(since_ms: u64, at_ms: u64) -> String {
    if at_ms <= since_ms + PRECISE_MS {
        timestamp(at_ms)
    } else {
        format!("{} to {}", timestamp(since_ms), timestamp(at_ms))
    }
}
