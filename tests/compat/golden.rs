//! Reads the golden files that `scripts/golden.py` recorded, and checks their control logs.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use control::{Control, ControlState, Entry, Envelope};
use disk::{Disk, RealDisk};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tempfile::TempDir;
use wire::raftpb;

use crate::{added, read_control, without_wording};

/// The golden files of the release with this commit.
#[derive(Clone, Copy)]
pub(super) struct Golden(pub(super) &'static str);

impl Golden {
    pub(super) fn path(&self, path: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(self.0).join(path)
    }

    /// A writable copy of a directory.
    pub(super) fn copy_of(&self, directory: &str) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        disk::copy_tree(&self.path(directory), copy.path()).unwrap();
        copy
    }

    fn copy_of_log(&self, log: &str) -> TempDir {
        self.copy_of(&format!("control/{log}"))
    }

    pub(super) fn state_of(&self, log: &str) -> ControlState {
        let disk: Arc<dyn Disk> = Arc::new(RealDisk);
        Control::read(&disk, self.copy_of_log(log).path()).unwrap()
    }

    /// Asserts that today's code writes each entry with the same bytes, and that the
    /// logs hold exactly these kinds of entries, by version.
    pub(super) fn assert_entries(&self, logs: &[&str], kinds: &[(u32, &str)]) {
        let mut found = BTreeSet::new();
        for log in logs {
            for json in read_control(&self.copy_of_log(log)).0.iter().filter_map(json_of) {
                let envelope: Envelope = serde_json::from_str(json).expect(json);
                assert_eq!(serde_json::to_string(&envelope).unwrap(), json);
                if let Entry::Spec { text, source, .. } = &envelope.entry {
                    spec::parse(Path::new(source), text).expect(text);
                }
                let entry = serde_json::to_value(&envelope.entry).unwrap();
                found.insert((envelope.version, kind_of(&entry)));
            }
        }
        let expected = kinds.iter().flat_map(|(version, kinds)| {
            kinds.split_whitespace().map(|kind| (*version, kind.to_owned()))
        });
        assert_eq!(found, expected.collect());
    }

    /// Asserts that the snapshot is read completely, and that the log adds up to it.
    pub(super) fn assert_replay(&self, log: &str) {
        let (entries, snapshot) = read_control(&self.copy_of_log(log));
        let snapshot = snapshot.unwrap();
        let mut replayed = ControlState::default();
        for entry in entries.iter().filter(|entry| entry.index <= snapshot.metadata.index) {
            replayed.applied = entry.index;
            if let Some(json) = json_of(entry) {
                // A rejected entry stays in the log and has no effect.
                drop(replayed.apply(&serde_json::from_str(json).unwrap()));
            }
        }
        let json = snapshot.data.unwrap();
        let stored: ControlState = serde_json::from_slice(&json).unwrap();
        // The voters come from configuration changes, which are not replayed here.
        replayed.group.voters.clone_from(&stored.group.voters);
        // `added` fails if a stored field is missing or differs; new fields are allowed.
        let old: Value = serde_json::from_slice(&json).unwrap();
        added(&old, &serde_json::to_value(stored).unwrap(), "");
        added(&without_wording(old), &without_wording(serde_json::to_value(replayed).unwrap()), "");
    }
}

/// Lists the items of a directory whose names pass the filter, sorted.
pub(super) fn items(directory: &Path, filter: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let items = fs::read_dir(directory).unwrap().map(Result::unwrap);
    let desired = items.filter(|item| filter(&item.file_name().to_string_lossy()));
    desired.map(|item| item.path()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Reads the only file with this suffix, and asserts that no field of it is lost on writing.
pub(super) fn read_only_file<T: Serialize + DeserializeOwned>(directory: &Path, suffix: &str) -> T {
    let [file] = &items(directory, |name| name.ends_with(suffix))[..] else { panic!("{suffix}") };
    let json = disk::read_checked(&RealDisk, file).unwrap().unwrap();
    let value: T = serde_json::from_slice(&json).unwrap();
    added(&serde_json::from_slice(&json).unwrap(), &serde_json::to_value(&value).unwrap(), "");
    value
}

/// Returns the JSON of an entry, unless it is a configuration change or empty.
fn json_of(entry: &raftpb::Entry) -> Option<&str> {
    let is_command = entry.r#type() == raftpb::EntryType::EntryNormal;
    let payload = entry.data.as_deref().filter(|payload| is_command && !payload.is_empty())?;
    Some(str::from_utf8(payload).unwrap())
}

/// Returns the kind of an entry, followed by its variant if it has any.
fn kind_of(entry: &Value) -> String {
    let kind = entry["kind"].as_str().unwrap();
    let variant = match kind {
        "goal" | "backup" => &entry[kind],
        "order" => &entry["task"]["task"],
        "recovery" => &entry["step"],
        "settled" => &entry["outcome"],
        "trial-ended" => &entry["end"]["end"],
        "trust" | "drain" => &entry["change"],
        "divergence" => &entry["entry"]["change"],
        _ => return kind.to_owned(),
    };
    format!("{kind}/{}", variant.as_str().unwrap())
}
