//! The output of `backup diff`, as text or JSON lines.

use backup::{Activity, KeyGroup, RevisionActivity};
use ops::{
    catalog::{
        deletions::Deletion,
        key_text::{escape, key_count},
        net_change::{Change, NetChange},
        read_keys::{ExactState, timestamp},
    },
    reporter::Reporter,
};
use serde_json::json;

/// A write whose time is known less precisely is shown with an interval.
const PRECISE_MS: u64 = 5000;

pub(super) fn range(
    since: &ExactState<'_>,
    until: &ExactState<'_>,
    prefix: &[u8],
    reporter: &mut dyn Reporter,
) {
    if reporter.is_json() {
        let point = |it: &ExactState<'_>| json!({ "epoch": it.epoch, "revision": it.revision, "at_ms": it.at_ms });
        reporter.json_line(
            "range",
            json!({ "since": point(since), "until": point(until), "prefix": escape(prefix) }),
        );
    } else {
        let filter = if prefix.is_empty() {
            String::new()
        } else {
            format!(", prefix \"{}\"", escape(prefix))
        };
        reporter.line(&format!("From {} to {}{filter}", since.describe(), until.describe()));
    }
    since.note.iter().chain(&until.note).for_each(|note| reporter.aside(note));
}

pub(super) fn key(change: Change, key: &[u8], reporter: &mut dyn Reporter) {
    let sign = match change {
        Change::Created => '+',
        Change::Changed => '~',
        Change::Deleted => '-',
        Change::Unchanged => return,
    };
    if reporter.is_json() {
        reporter.json_line("key", json!({ "change": change, "key": escape(key) }));
    } else {
        reporter.line(&format!("{sign} {}", escape(key)));
    }
}

pub(super) fn net(net: &NetChange, reporter: &mut dyn Reporter) {
    let (NetChange { created, changed, unchanged, .. }, deleted) = (net, net.deleted.count);
    if reporter.is_json() {
        reporter.json_line("net", json!({ "created": created, "changed": changed, "deleted": deleted, "unchanged": unchanged }));
    } else {
        reporter.line(&format!("Net change: {created} created, {changed} changed, {deleted} deleted, {unchanged} unchanged"));
    }
}

/// The table of revisions. Its columns have fixed widths because it is printed while it is read.
pub(super) struct Timeline {
    /// The width of the column of revisions.
    width: usize,
    has_heading: bool,
}

impl Timeline {
    pub(super) fn up_to(revision: i64) -> Self {
        Self { width: revision.to_string().len().max(10), has_heading: false }
    }

    pub(super) fn entry(&mut self, entry: &Activity, reporter: &mut dyn Reporter) {
        let width = self.width;
        if !reporter.is_json() && !std::mem::replace(&mut self.has_heading, true) {
            reporter.line(&format!(
                "\n{:>width$}  {:20}  {:>7}  {:>7}  KEYS",
                "REVISION", "TIME", "PUTS", "DELETES"
            ));
        }
        match entry {
            Activity::Revision(activity) => revision(activity, width, reporter),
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

fn revision(activity: &RevisionActivity, width: usize, reporter: &mut dyn Reporter) {
    let RevisionActivity { revision, since_ms, at_ms, puts, deletes } = activity;
    let mut keys = puts.clone();
    keys.add(&deletes.prefix, deletes.count);
    let (puts, deletes, prefix) = (puts.count, deletes.count, escape(&keys.prefix));
    if reporter.is_json() {
        let fields = json!({ "revision": revision, "since_ms": since_ms, "at_ms": at_ms, "puts": puts, "deletes": deletes, "prefix": prefix });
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
        "{revision:>width$}  {:20}  {puts:>7}  {deletes:>7}  {prefix}{wildcard}{earliest}",
        timestamp(*at_ms)
    ));
}

pub(super) fn omitted(count: u64, reporter: &mut dyn Reporter) {
    match count {
        0 => reporter.clear(),
        _ if reporter.is_json() => reporter.json_line("omitted", json!({ "revisions": count })),
        _ => reporter.line(&format!("Earlier revisions not shown: {count} (--all lists them)")),
    }
}

pub(super) fn deletion(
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
            "since_ms": since_ms, "at_ms": at_ms, "command": command,
        });
        return reporter.json_line("deletion", fields);
    }
    if rank == 0 {
        reporter.line("\nLargest deletions, and the commands that undo them:");
    }
    let (count, revisions) = (key_count(keys.count), revisions(*first_revision, *last_revision));
    reporter.line(&format!(
        "  {count} with prefix \"{prefix}\" in {revisions} ({})",
        time(*since_ms, *at_ms)
    ));
    let unavailable = "No command: the preceding state is not available to --revision. Pass a backup from `etcd-manager backup list` to --id.";
    reporter.line(&format!("    {}", command.unwrap_or(unavailable)));
}

pub(super) fn undo_all(deleted: &KeyGroup, command: &str, reporter: &mut dyn Reporter) {
    if reporter.is_json() {
        reporter.json_line(
            "undo-all",
            json!({ "keys": deleted.count, "prefix": escape(&deleted.prefix), "command": command }),
        );
    } else {
        reporter.line(&format!(
            "\nTo write back the {} of the earlier point that the later one lacks, run:\n    {command}",
            key_count(deleted.count)
        ));
    }
}

pub(super) fn end(reporter: &mut dyn Reporter) {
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
