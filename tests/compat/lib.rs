//! Compatibility with released builds: today's code must read the files and messages in `testdata/`
//! completely and write them identically. Hosts are upgraded one at a time, so each build reads the
//! other's output.
#![cfg(test)]

mod a4f8a3e;
mod c9e29d8;
mod e3bad29;
mod f80feda;
mod golden;
mod production;
mod stable;
mod v5c026af;
mod v70d7c81;

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use agent::StatusReport;
use base::SystemClock;
use control::{Control, ControlMark, ControlState, Envelope, Event, LocalAgent, Marks, Transport};
use disk::{Disk, RealDisk};
use host::{HostFacts, archives::Note};
use lineage::{Configuration, Fence, HighWater, Reservation};
use records::RecordHeader;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use supervise::{NodeDir, Record};
use tempfile::TempDir;
use wal::{Wal, WalConfig, snap::SnapDir};
use wire::{raftpb, walpb};

/// Kinds of entries, tasks and outcomes that the released build writes.
const KINDS: [&str; 32] = [
    "agent",
    "goal converge",
    "goal restart",
    "goal start",
    "goal stop",
    "happened",
    "intent",
    "joined",
    "left",
    "lineage-formed",
    "lineage-prepared",
    "lineage-started",
    "member-seen",
    "order archive",
    "order hook",
    "order move-leader",
    "order start",
    "order stop",
    "order-done",
    "outcome",
    "paused",
    "promoted",
    "reign",
    "resumed",
    "settled deferred",
    "settled failed",
    "settled held",
    "settled postponed",
    "settled reached",
    "settled refused",
    "spec",
    "start with what ran before",
];

fn kept(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata/23db566").join(file)
}

/// A writable copy of a test data directory.
fn copy_of(dir: &str) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    disk::copy_tree(&kept(dir), copy.path()).unwrap();
    copy
}

/// Asserts that a checksummed JSON file survives a round trip byte for byte.
fn same_again<T: Serialize + DeserializeOwned>(file: &str) {
    round_trip::<T>(&kept(file));
}

/// Reads a file of checked JSON and asserts that today's code would write the same bytes.
fn round_trip<T: Serialize + DeserializeOwned>(path: &Path) -> T {
    let file = path.display().to_string();
    let content = disk::read_checked(&RealDisk, path).unwrap().expect(&file);
    let value: T = serde_json::from_slice(&content).expect(&file);
    let again = serde_json::to_string(&value).unwrap();
    assert_eq!(again, String::from_utf8(content).unwrap(), "{file}");
    value
}

/// Asserts that `new` contains everything in `old`, and returns the paths of the added fields.
fn added(old: &Value, new: &Value, path: &str) -> BTreeSet<String> {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            let gone: Vec<_> = old.keys().filter(|key| !new.contains_key(*key)).collect();
            assert!(gone.is_empty(), "{path}: {gone:?} is no longer written");
            let inside = |(key, new): (&String, &Value)| {
                let path = format!("{path}.{key}");
                old.get(key).map_or_else(|| [path.clone()].into(), |old| added(old, new, &path))
            };
            new.iter().flat_map(inside).collect()
        }
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => {
            old.iter().zip(new).flat_map(|(old, new)| added(old, new, path)).collect()
        }
        _ => {
            assert_eq!(old, new, "{path}");
            BTreeSet::new()
        }
    }
}

/// The fields that today's code adds when it rewrites a released document.
fn added_to<T: Serialize + DeserializeOwned>(text: &str) -> Vec<String> {
    let value: T = serde_json::from_str(text).unwrap();
    let old = serde_json::from_str(text).unwrap();
    added(&old, &serde_json::to_value(value).unwrap(), "").into_iter().collect()
}

fn text(file: &str) -> String {
    fs::read_to_string(kept(file)).expect(file)
}

/// The entries of the control log, and the released build's snapshot of the first thousand.
fn control_log() -> (Vec<raftpb::Entry>, raftpb::Snapshot) {
    let (entries, snapshot) = read_control(&copy_of("agent/control"));
    (entries, snapshot.expect("a snapshot that the log confirms"))
}

/// Reads all entries and the newest snapshot from a copy of a control directory.
fn read_control(copy: &TempDir) -> (Vec<raftpb::Entry>, Option<raftpb::Snapshot>) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let wal = copy.path().join("wal");
    let marks = wal::snapshot_marks(&*disk, &wal).unwrap();
    let snaps = SnapDir::new(disk.clone(), &copy.path().join("snap"));
    let snapshot = snaps.newest(&marks).unwrap();
    let config = WalConfig { background: false, ..WalConfig::default() };
    let (_, replay) = Wal::open(disk, &wal, &walpb::Snapshot::default(), config).unwrap();
    (replay.entries, snapshot)
}

fn kind_of(entry: &Value) -> String {
    let part = |name: &str| entry[name].as_str().or_else(|| entry["task"][name].as_str());
    let more = ["goal", "task", "outcome"].iter().find_map(|name| part(name));
    let kind = entry["kind"].as_str().unwrap();
    match more {
        Some(_) if !entry["task"]["launch"].is_null() => "start with what ran before".to_owned(),
        Some(more) => format!("{kind} {more}"),
        None => kind.to_owned(),
    }
}

#[test]
fn control_entries_are_the_same() {
    let mut kinds = BTreeSet::new();
    for entry in control_log().0 {
        let payload = entry.data.as_deref().unwrap_or_default();
        if entry.r#type() != raftpb::EntryType::EntryNormal || payload.is_empty() {
            continue;
        }
        let written = String::from_utf8(payload.to_vec()).unwrap();
        let envelope: Envelope = serde_json::from_str(&written).expect(&written);
        assert_eq!(serde_json::to_string(&envelope).unwrap(), written);
        kinds.insert(kind_of(&serde_json::to_value(&envelope.entry).unwrap()));
    }
    assert_eq!(kinds.iter().map(String::as_str).collect::<Vec<_>>(), KINDS);
}

#[test]
fn control_entries_add_up_to_the_same_state() {
    let (entries, snapshot) = control_log();
    let mut state = ControlState::default();
    for entry in entries.iter().filter(|entry| entry.index <= snapshot.metadata.index) {
        let payload = entry.data.as_deref().unwrap_or_default();
        if entry.r#type() == raftpb::EntryType::EntryNormal && !payload.is_empty() {
            // A rejected entry has no effect in either build.
            drop(state.apply(&serde_json::from_slice(payload).unwrap()));
        }
        state.applied = entry.index;
    }
    let kept = String::from_utf8(snapshot.data.unwrap().to_vec()).unwrap();
    assert_eq!(added_to::<ControlState>(&kept), [".begun_revision", ".entry_version"]);
    let mut kept: ControlState = serde_json::from_str(&kept).unwrap();
    // Group membership also depends on configuration changes, which are not state entries.
    kept.group = state.group.clone();
    (kept.started_revision, kept.entry_version) = (state.started_revision, state.entry_version);
    kept.earlier_specs = state.earlier_specs.clone();
    let [state, kept] = [state, kept].map(|it| without_wording(serde_json::to_value(it).unwrap()));
    assert_eq!(added(&kept, &state, ""), BTreeSet::new());
}

/// Blanks the descriptions that a build composes for people while it applies entries.
fn without_wording(mut state: Value) -> Value {
    fn blank(lines: Option<&mut Value>, fields: &[&str]) {
        for line in lines.and_then(Value::as_array_mut).into_iter().flatten() {
            for field in fields {
                line[field] = Value::Null;
            }
        }
    }
    blank(state.get_mut("events"), &["what", "why", "result"]);
    blank(state.get_mut("journal"), &["text"]);
    blank(state.pointer_mut("/recovery/timeline"), &["text"]);
    for recovery in state.get_mut("recoveries").and_then(Value::as_array_mut).into_iter().flatten()
    {
        blank(recovery.get_mut("timeline"), &["text"]);
    }
    state
}

/// Sends nothing to the other agents.
#[derive(Debug)]
struct Unreachable;

impl Transport for Unreachable {
    fn send(&self, _message: raftpb::Message) {}
}

#[tokio::test]
async fn an_agent_opens_a_released_control_log() {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let (control, records) = (copy_of("agent/control"), copy_of("records"));
    let marks = Marks::new(disk.clone(), records.path(), "10.0.34.15");
    // A missing identity file is recreated.
    disk.remove_file(&control.path().join("identity")).unwrap();
    let clock = Arc::new(SystemClock);
    let opened =
        Control::open_in_group(disk, clock, control.path(), &marks, |_| Arc::new(Unreachable))
            .await;
    let (control_log, local) = opened.unwrap();
    assert_eq!(control_log.membership().map(|(member, _)| member), Some(local.member));
    assert_eq!((control_log.state().nodes.len(), control_log.state().spec_revision()), (4, 12));
    let identity = fs::read_to_string(control.path().join("identity")).unwrap();
    assert_eq!(identity, text("agent/control/identity"));
}

#[test]
fn records_of_an_agent_are_the_same() {
    same_again::<LocalAgent>("agent/control/seat");
    same_again::<LocalAgent>("agent/control/seat-of-one-admitted-later");
    same_again::<ControlMark>("records/control-10.0.34.15");
}

#[test]
fn records_of_a_process_are_the_same() {
    let (old, new) = (NodeDir::at(kept("agent/nodes/n15")), copy_of("agent/nodes/n15"));
    let again = NodeDir::at(new.path().to_owned());
    let (Record::Known(order), Record::Known(run), Record::Known(exit)) =
        (old.read_config(&RealDisk), old.run(&RealDisk), old.exit(&RealDisk))
    else {
        panic!("they are not read");
    };
    again.write_config(&RealDisk, &order).unwrap();
    again.write_run(&RealDisk, &run).unwrap();
    again.write_exit(&RealDisk, &exit).unwrap();
    let content = |dir: &NodeDir, file| {
        let content = disk::read_checked(&RealDisk, &dir.root().join(file)).unwrap().unwrap();
        serde_json::from_slice::<Value>(&content).unwrap()
    };
    for (file, more) in [("order", None), ("run", Some(".record.bundles")), ("exit", None)] {
        let added = added(&content(&old, file), &content(&again, file), "");
        assert_eq!(added.iter().map(String::as_str).next(), more, "{file}");
    }
}

#[test]
fn a_nodes_record_is_the_same() {
    let node = |part| format!("records/bc236047-5ace-4c54-a85a-6e6d22a91835/n15/{part}");
    same_again::<RecordHeader>(&node("charter"));
    same_again::<Fence>(&node("fence"));
    same_again::<Vec<Configuration>>(&node("configurations"));
    same_again::<Reservation>(&node("reservation"));
    same_again::<HighWater>(&node("mark"));
}

#[test]
fn the_note_of_an_archive_is_the_same() {
    let kept = text("archive/n16-c32d321819ba8d2.json");
    let note: Note = serde_json::from_str(&kept).unwrap();
    assert_eq!(serde_json::to_string_pretty(&note).unwrap(), kept);
}

#[test]
fn messages_between_agents_keep_all_released_fields() {
    let facts = ["running-15", "stopped-16", "failed-15"].into_iter();
    let more = facts.flat_map(|it| added_to::<HostFacts>(&text(&format!("said/facts-{it}.json"))));
    let more: BTreeSet<String> = more.collect();
    let running = ".nodes.process.known.running.is_trust_replaced";
    let reports = [
        ".reports.adopted",
        ".reports.disk_free_bytes",
        ".reports.fsync_ms",
        ".reports.quota_bytes",
        ".reports.quota_full_s",
        ".reports.uncompacted",
    ];
    let more_of_agents =
        [".certificate", ".credentials", running, ".takes_backup", ".trouble", ".uploads"]
            .into_iter()
            .chain(reports);
    assert_eq!(more, more_of_agents.map(str::to_owned).collect());
}

#[test]
fn json_output_keeps_all_released_fields() {
    let more = [
        ".advice",
        ".awaits_restore",
        ".backup",
        ".builds",
        ".client_certificates",
        ".comparison",
        ".divergent",
        ".drain",
        ".hosts.certificate",
        ".hosts.clock_ahead_ms",
        ".hosts.entry_version",
        ".last.rolled_back",
        ".members.adopted",
        ".members.disk_free_bytes",
        ".members.fsync_ms",
        ".members.quota_bytes",
        ".members.quota_full_s",
        ".members.uncompacted",
        ".trials",
        ".unmanaged",
        ".warnings",
    ];
    assert_eq!(added_to::<StatusReport>(&text("said/status.json")), more);
    let events = text("said/events.json");
    assert!(events.lines().count() > 100);
    for event in events.lines() {
        assert_eq!(added_to::<Event>(event), [""; 0]);
    }
}
