//! Tests of the verdict for each state of a member record and its data directory.

use std::path::PathBuf;

use base::{Epoch, Index, Term};
use disk::RealDisk;
use lineage::{Attempt, EntryId};
use spec::agent_file::default_record_dir;
use tempfile::TempDir;
use uuid::Uuid;

use super::*;
use plan::fixture::spec;

struct Host {
    root: TempDir,
    disk: Arc<dyn Disk>,
    lineage: Lineage,
}

impl Host {
    fn new() -> Self {
        let lineage = Lineage::first(&spec(1, ""), Uuid::from_u128(7));
        Self { root: tempfile::tempdir().unwrap(), disk: Arc::new(RealDisk), lineage }
    }

    fn records(&self) -> PathBuf {
        default_record_dir(&self.root.path().join("agent"))
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.root.path().join(name)
    }

    fn header(&self, dir: &str) -> NewHeader {
        NewHeader {
            identity: self.lineage.identity(),
            node: "n1".to_owned(),
            data_dir: self.dir(dir),
        }
    }

    fn prepare(&self, dir: &str) -> Result<(), StartError> {
        prepare(&self.disk, &self.records(), &self.header(dir), None)
    }

    fn record_verdict(&self, dir: &str) -> Option<RecordVerdict> {
        record_verdict(&self.disk, &self.records(), Some(&self.lineage), "n1", &self.dir(dir))
    }

    fn record(&self) -> Record {
        let dir = record_dir(&self.records(), self.lineage.uuid, "n1").unwrap();
        Record::open_read_only(self.disk.clone(), &dir)
    }

    fn form(&self) {
        let header: RecordHeader = self.record().read().unwrap().unwrap();
        self.record().write(&RecordHeader { bootstrap: BootstrapPhase::Formed, ..header }).unwrap();
    }
}

const FORMED: DataDir =
    DataDir::Formed { cluster: base::ClusterId::new(1), member: base::MemberId::new(2) };

#[test]
fn a_node_is_started_again_by_its_own_record_only() {
    let host = Host::new();
    assert_eq!(host.record_verdict("d"), None);
    host.prepare("d").unwrap();
    assert_eq!(host.record_verdict("d"), None, "it never had a log");
    host.form();
    host.prepare("d").unwrap();
    assert_eq!(host.record_verdict("d"), Some(RecordVerdict::Formed));
    assert_eq!(host.record_verdict("other"), Some(RecordVerdict::Unmarked), "R17");
    assert!(host.prepare("other").unwrap_err().to_string().contains("E-NODE-03"));
    let retired =
        Record::retire(&*host.disk, &host.records(), host.lineage.uuid, "n1", "n1-2").unwrap();
    assert!(retired.unwrap().ends_with("n1-2"));
    host.prepare("other").unwrap();
    assert!(
        matches!(host.record_verdict("d"), Some(RecordVerdict::Unusable(_))),
        "its life is over"
    );
}

#[test]
fn an_aborted_bootstrap_starts_nothing_r3() {
    let mut host = Host::new();
    host.prepare("d").unwrap();
    let first = host.header("d");
    host.lineage = host.lineage.after_abort(&spec(1, ""));
    host.prepare("d").unwrap();
    assert!(prepare(&host.disk, &host.records(), &first, None).is_err());
}

#[test]
fn a_promise_holds_whatever_the_dir_is_r3() {
    let host = Host::new();
    host.prepare("d").unwrap();
    let fence: Fence = host.record().read().unwrap().unwrap();
    let attempt = Attempt { epoch: Epoch::new(2), by: Uuid::nil() };
    host.record().write(&Fence { promised: attempt, hold: Hold::Promised, ..fence }).unwrap();
    assert_eq!(host.record_verdict("d"), Some(RecordVerdict::Fenced));
    assert_eq!(
        host.record_verdict("other"),
        Some(RecordVerdict::Fenced),
        "a dir that was emptied too"
    );
}

/// A host that missed a recovery and then came back.
#[test]
fn a_dir_of_a_replaced_generation_is_stale_and_never_started_r3() {
    let host = Host::new();
    host.prepare("d").unwrap();
    host.form();
    let fence: Fence = host.record().read().unwrap().unwrap();
    host.record().write(&Fence { lineage: Epoch::new(5), ..fence }).unwrap();
    let verdict = host.record_verdict("d").unwrap();
    assert_eq!(verdict, RecordVerdict::Older);
    assert_eq!(verdict.forbids(), Some(RecordRefusal::OldGeneration));
    assert_eq!(verdict.apply_to(Fact::Known(FORMED), true), Fact::Known(DataDir::Stale));
    assert_eq!(verdict.apply_to(Fact::Known(FORMED), false), Fact::Known(DataDir::Stale));
}

#[test]
fn older_and_rival_generations_are_replaced_but_newer_ones_are_not_r3() {
    let identity = |epoch, cluster_id: u64| lineage::Identity {
        cluster: Uuid::nil(),
        epoch: Epoch::new(epoch),
        token: String::new(),
        cluster_id: Some(cluster_id.into()),
    };
    let in_force = identity(3, 30);
    assert!(is_replaced(&identity(2, 20), &in_force));
    assert!(is_replaced(&identity(3, 31), &in_force), "each took the place of the same one");
    assert!(!is_replaced(&identity(3, 30), &in_force));
    assert!(!is_replaced(&identity(4, 40), &in_force), "the agent lags");
    let another = lineage::Identity { cluster: Uuid::from_u128(1), ..identity(2, 20) };
    assert!(!is_replaced(&another, &in_force));
}

#[test]
fn a_record_without_its_fence_is_unusable_r13() {
    let host = Host::new();
    host.prepare("d").unwrap();
    host.disk.remove_file(&host.record().dir().join("fence")).unwrap();
    assert!(matches!(host.record_verdict("d"), Some(RecordVerdict::Unusable(_))));
    assert!(host.prepare("d").is_err());
}

#[test]
fn the_record_verdict_overrides_the_content_of_the_dir() {
    let known =
        |verdict: RecordVerdict, found, is_own| verdict.apply_to(Fact::Known(found), is_own);
    assert_eq!(known(RecordVerdict::Formed, DataDir::Empty, false), Fact::Known(DataDir::Emptied));
    assert_eq!(
        known(RecordVerdict::Unmarked, DataDir::Empty, false),
        Fact::Known(DataDir::Emptied)
    );
    assert_eq!(known(RecordVerdict::Formed, FORMED, true), Fact::Known(FORMED));
    assert_eq!(known(RecordVerdict::Unmarked, FORMED, true), Fact::Known(DataDir::Stale));
    assert_eq!(known(RecordVerdict::Unmarked, FORMED, false), Fact::Known(FORMED), "another's");
    assert_eq!(known(RecordVerdict::Fenced, FORMED, true), Fact::Known(DataDir::Fenced));
    let said = known(RecordVerdict::Unusable("damaged".to_owned()), FORMED, true);
    assert_eq!(said, Fact::Unknown("the member record is unusable: damaged".to_owned()));
}

#[test]
fn a_log_that_ends_before_the_mark_is_stale_r17() {
    let host = Host::new();
    host.prepare("d").unwrap();
    let log = |index| LogPosition {
        term: Term::new(2),
        commit: Index::new(index),
        last: EntryId { term: Term::new(2), index: Index::new(index) },
    };
    assert!(!is_stale(&host.disk, &host.dir("d"), &log(4)), "no mark yet");
    let mark = HighWater { term: Term::new(2), commit: Index::new(5), ..HighWater::default() };
    host.record().write(&mark).unwrap();
    assert!(is_stale(&host.disk, &host.dir("d"), &log(4)));
    assert!(!is_stale(&host.disk, &host.dir("d"), &log(5)));
    assert!(!is_stale(&host.disk, &host.dir("other"), &log(4)), "no record is named there");
}

#[test]
fn as_root_a_record_and_its_marker_belong_to_the_nodes_user_who_can_reach_them() {
    oracle::require_root().unwrap();
    let host = Host::new();
    // The agent of a multi-host cluster writes its own high-water mark before any record.
    let mark = control::ControlMark::of(1, 1, 1);
    control::Marks::new(host.disk.clone(), &host.records(), "h").write(&mark).unwrap();
    prepare(&host.disk, &host.records(), &host.header("d"), Some("nobody")).unwrap();
    let nobody = Account::find("nobody").unwrap().uid.as_raw();
    let record = host.record().dir().to_owned();
    let marker = Marker::path(&host.dir("d"));
    let own = [record.join("charter"), record.join("fence"), record.clone(), marker.clone()];
    for path in own.iter().map(PathBuf::as_path).chain(marker.parent()) {
        assert_eq!(std::fs::metadata(path).unwrap().uid(), nobody, "{}", path.display());
    }
    let parents = record.ancestors().skip(1).take_while(|it| it.starts_with(host.records()));
    for parent in parents {
        let mode = std::fs::metadata(parent).unwrap().mode();
        assert_eq!(mode & 0o011, 0o011, "{} can be passed", parent.display());
    }
    prepare(&host.disk, &host.records(), &host.header("d"), Some("nobody")).unwrap();
    let unknown = prepare(&host.disk, &host.records(), &host.header("e"), Some("no-such-user"));
    assert!(unknown.unwrap_err().to_string().contains("no-such-user"));
}
