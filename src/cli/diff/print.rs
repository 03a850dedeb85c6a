//! The output of `backup diff`, as text or JSON lines.

use backup::{Activity, KeyGroup, RevisionActivity};
use serde_json::json;

use super::{
    deletions::Deletion,
    net::{Change, NetChange},
};
use crate::{
    exact::{State, timestamp},
    key_text::{escape, key_count},
    meter::Meter,
};

/// A write whose time is known less precisely is shown with an interval.
const PRECISE_MS: u64 = 5000;

pub(super) fn range(since: &State<'_>, until: &State<'_>, prefix: &[u8], meter: &mut Meter) {
    if meter.is_json() {
        let point = |it: &State<'_>| json!({ "epoch": it.epoch, "revision": it.revision, "at_ms": it.at_ms });
        meter.json(
            "range",
            json!({ "since": point(since), "until": point(until), "prefix": escape(prefix) }),
        );
    } else {
        let filter = if prefix.is_empty() {
            String::new()
        } else {
            format!(", prefix \"{}\"", escape(prefix))
        };
        meter.line(&format!("From {} to {}{filter}", since.describe(), until.describe()));
    }
    since.note.iter().chain(&until.note).for_each(|note| meter.note(note));
}

pub(super) fn key(change: Change, key: &[u8], meter: &mut Meter) {
    let sign = match change {
        Change::Created => '+',
        Change::Changed => '~',
        Change::Deleted => '-',
        Change::Unchanged => return,
    };
    if meter.is_json() {
        meter.json("key", json!({ "change": change, "key": escape(key) }));
    } else {
        meter.line(&format!("{sign} {}", escape(key)));
    }
}

pub(super) fn net(net: &NetChange, meter: &mut Meter) {
    let (NetChange { created, changed, unchanged, .. }, deleted) = (net, net.deleted.count);
    if meter.is_json() {
        meter.json("net", json!({ "created": created, "changed": changed, "deleted": deleted, "unchanged": unchanged }));
    } else {
        meter.line(&format!("Net change: {created} created, {changed} changed, {deleted} deleted, {unchanged} unchanged"));
    }
}

/// The table of revisions. Its columns have fixed widths because it is printed while it is read.
#[derive(Default)]
pub(super) struct Timeline {
    has_heading: bool,
}

impl Timeline {
    pub(super) fn entry(&mut self, entry: &Activity, meter: &mut Meter) {
        if !meter.is_json() && !std::mem::replace(&mut self.has_heading, true) {
            meter.line(&format!(
                "\n{:>10}  {:20}  {:>7}  {:>7}  KEYS",
                "REVISION", "TIME", "PUTS", "DELETES"
            ));
        }
        match entry {
            Activity::Revision(activity) => revision(activity, meter),
            Activity::Gap { first, last, cause } if meter.is_json() => {
                meter.json(
                    "gap",
                    json!({ "first_revision": first, "last_revision": last, "cause": cause }),
                );
            }
            Activity::Gap { first, last, cause } => {
                let cause = cause.as_deref().unwrap_or("not recorded");
                meter.line(&format!("{:>10}  {}: {cause}", "GAP", revisions(*first, *last)));
            }
        }
    }
}

fn revision(activity: &RevisionActivity, meter: &mut Meter) {
    let RevisionActivity { revision, since_ms, at_ms, puts, deletes } = activity;
    let mut keys = puts.clone();
    keys.add(&deletes.prefix, deletes.count);
    let (puts, deletes, prefix) = (puts.count, deletes.count, escape(&keys.prefix));
    if meter.is_json() {
        let fields = json!({ "revision": revision, "since_ms": since_ms, "at_ms": at_ms, "puts": puts, "deletes": deletes, "prefix": prefix });
        return meter.json("revision", fields);
    }
    let wildcard = if keys.count > 1 { "*" } else { "" };
    meter.line(&format!(
        "{revision:>10}  {:20}  {puts:>7}  {deletes:>7}  {prefix}{wildcard}",
        time(*since_ms, *at_ms)
    ));
}

pub(super) fn omitted(count: u64, meter: &mut Meter) {
    match count {
        0 => meter.clear(),
        _ if meter.is_json() => meter.json("omitted", json!({ "revisions": count })),
        _ => meter.line(&format!("Earlier revisions not shown: {count} (--all lists them)")),
    }
}

pub(super) fn deletion(rank: usize, deletion: &Deletion, command: Option<&str>, meter: &mut Meter) {
    let Deletion { keys, first_revision, last_revision, since_ms, at_ms } = deletion;
    let prefix = escape(&keys.prefix);
    if meter.is_json() {
        let fields = json!({
            "keys": keys.count, "prefix": prefix, "first_revision": first_revision, "last_revision": last_revision,
            "since_ms": since_ms, "at_ms": at_ms, "command": command,
        });
        return meter.json("deletion", fields);
    }
    if rank == 0 {
        meter.line("\nLargest deletions, and the commands that undo them:");
    }
    let (count, revisions) = (key_count(keys.count), revisions(*first_revision, *last_revision));
    meter.line(&format!(
        "  {count} with prefix \"{prefix}\" in {revisions} ({})",
        time(*since_ms, *at_ms)
    ));
    let unavailable = "No command: the preceding state is not available to --revision. Pass a backup from `etcd-manager backup list` to --id.";
    meter.line(&format!("    {}", command.unwrap_or(unavailable)));
}

pub(super) fn undo_all(deleted: &KeyGroup, command: &str, meter: &mut Meter) {
    if meter.is_json() {
        meter.json(
            "undo-all",
            json!({ "keys": deleted.count, "prefix": escape(&deleted.prefix), "command": command }),
        );
    } else {
        meter.line(&format!(
            "\nTo write back the {} of the earlier point that the later one lacks:\n    {command}",
            key_count(deleted.count)
        ));
    }
}

pub(super) fn end(meter: &mut Meter) {
    if meter.is_json() {
        meter.json("end", json!({ "outcome": "converged" }));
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
