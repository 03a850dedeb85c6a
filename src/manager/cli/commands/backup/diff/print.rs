//! The output of `backup diff` about its two states, as text or JSON lines.

use backup::KeyGroup;
use ops::{
    catalog::{
        key_text::{escape, key_count},
        net_change::{Change, NetChange},
        read_keys::ExactState,
    },
    reporter::Reporter,
};
use serde_json::json;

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
