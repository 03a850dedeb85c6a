//! Tests of the fence, the guard and the high-water mark of a stock etcd, on real directories.

use std::path::PathBuf;

use base::Epoch;
use control::{BootstrapPhase, LineageRecord};
use disk::RealDisk;
use lineage::{Attempt, FenceRequest};
use tempfile::TempDir;
use uuid::Uuid;
use wal::{Wal, WalConfig};
use wire::walpb;

use super::*;
use plan::fixture::spec;

const CLUSTER: Uuid = Uuid::from_u128(7);
const MEMBER: MemberId = MemberId::new(9);

struct Site {
    root: TempDir,
    disk: Arc<dyn Disk>,
    state: ControlState,
}

impl Site {
    /// A host whose stock member has a WAL of the first generation.
    fn new() -> Self {
        let (root, state) = (tempfile::tempdir().unwrap(), ControlState::default());
        let mut site = Self { root, disk: Arc::new(RealDisk), state };
        site.enter(1);
        let cluster_id = site.state.lineage().unwrap().cluster_id().get();
        let metadata = walpb::Metadata { node_id: MEMBER.get(), cluster_id };
        let config = WalConfig { background: false, ..WalConfig::default() };
        let log = site.dir().join("member/wal");
        drop(Wal::create(site.disk.clone(), &log, metadata, config).unwrap());
        site
    }

    fn enter(&mut self, epoch: u64) {
        let first = Lineage::first(&spec(1, ""), CLUSTER);
        let lineage = Lineage { epoch: Epoch::new(epoch), token: format!("t{epoch}"), ..first };
        self.state.lineage = Some(LineageRecord { lineage, phase: BootstrapPhase::Formed });
    }

    fn dir(&self) -> PathBuf {
        self.root.path().join("n1")
    }

    fn member(&self) -> StockMember<'_> {
        let paths = DataPaths { data_dir: self.dir(), wal_dir: None };
        let records = self.root.path().join("records");
        StockMember::new(&self.disk, &records, &self.state, "n1", paths).unwrap()
    }

    fn is_guarded(&self) -> bool {
        guard::is_placed(&*self.disk, &self.dir())
    }

    fn refusal(&self) -> Option<RecordRefusal> {
        match self.member().admit() {
            Ok(()) => None,
            Err(StartError::RecordForbids(refusal)) => Some(refusal),
            Err(error) => panic!("{error}"),
        }
    }
}

#[test]
fn a_fenced_stock_member_is_guarded_until_the_attempt_is_aborted_r3() {
    let site = Site::new();
    let member = site.member();
    member.enrol(false).unwrap();
    assert!(!member.needs_guard().unwrap());
    let attempt = Attempt { epoch: Epoch::new(2), by: CLUSTER };
    let request = FenceRequest { cluster: CLUSTER, replaces: Epoch::new(1), attempt };
    let fence = member.record.read::<Fence>().unwrap().unwrap().promise(&request).unwrap();
    member.record.write(&fence).unwrap();
    assert!(member.needs_guard().unwrap());
    member.guard().unwrap();
    assert_eq!((site.refusal(), site.is_guarded()), (Some(RecordRefusal::Fenced), true));
    member.release().unwrap();
    member.record.write(&fence.abort(attempt)).unwrap();
    assert_eq!((site.is_guarded(), site.refusal()), (false, None));
}

#[test]
fn replaced_stock_data_stays_guarded_until_a_new_member_starts_r3() {
    let mut site = Site::new();
    site.member().enrol(true).unwrap();
    site.enter(2);
    let member = site.member();
    assert_eq!(site.refusal(), Some(RecordRefusal::OldGeneration), "also without a guard");
    assert!(member.needs_guard().unwrap());
    member.guard().unwrap();
    member.release().unwrap();
    assert!(site.is_guarded(), "the abort of a later attempt does not release it");
    disk::Directory::find(&site.dir()).unwrap().archive(&*site.disk, "n1").unwrap().unwrap();
    assert!(site.is_guarded());
    assert_eq!((site.refusal(), site.is_guarded()), (None, false));
    assert!(!member.needs_guard().unwrap());
}

#[test]
fn a_member_that_lost_its_record_while_guarded_gets_no_new_one_r13() {
    let site = Site::new();
    let member = site.member();
    member.guard().unwrap();
    member.enrol(false).unwrap();
    assert_eq!(member.record.read::<StockRecord>().unwrap(), None);
}

#[test]
fn a_stock_member_that_has_run_does_not_start_on_an_empty_directory_r17() {
    let mut site = Site::new();
    disk::Directory::find(&site.dir()).unwrap().archive(&*site.disk, "n1").unwrap().unwrap();
    assert_eq!(site.refusal(), None, "a first start");
    let member = Some((site.state.lineage().unwrap().cluster_id().get(), MEMBER.get()));
    site.state.nodes.insert("n1".to_owned(), NodeRecord { member, ..NodeRecord::default() });
    assert!(matches!(site.member().admit(), Err(StartError::DataVanished { .. })));
}

#[test]
fn a_stock_log_behind_its_own_mark_does_not_start_r17() {
    let site = Site::new();
    let member = site.member();
    member.enrol(true).unwrap();
    let reached = HighWater { commit: Index::new(5), ..HighWater::default() };
    member.note(MemberMark { member: MemberId::new(1), reached }).unwrap();
    assert_eq!(site.refusal(), None, "the mark of an earlier member");
    member.note(MemberMark { member: MEMBER, reached }).unwrap();
    assert_eq!(site.refusal(), Some(RecordRefusal::RolledBack));
    assert_eq!(member.verdict(), Some(RecordVerdict::RolledBack));
}

#[test]
fn an_exported_member_keeps_the_mark_and_the_fence_of_its_etcd_node_r17() {
    let site = Site::new();
    let (member, root) = (site.member(), site.root.path().join("records"));
    let identity = site.state.lineage().unwrap().identity();
    let new = records::NewHeader { identity, node: "n1".to_owned(), data_dir: site.dir() };
    let record = Record::create(site.disk.clone(), &root, &new).unwrap();
    record.write(&HighWater { commit: Index::new(5), ..HighWater::default() }).unwrap();
    let marker = Marker::read(&*site.disk, &site.dir()).unwrap().unwrap();
    member.inherit(&root, "n1").unwrap();
    // A crash before the last step leaves the marker.
    marker.write(&*site.disk, &site.dir()).unwrap();
    member.inherit(&root, "n1").unwrap();
    assert_eq!(Marker::read(&*site.disk, &site.dir()).unwrap(), None);
    assert_eq!(record.read::<records::RecordHeader>().unwrap(), None);
    assert!(record.read::<Fence>().unwrap().is_some());
    assert_eq!(site.refusal(), Some(RecordRefusal::RolledBack));
}
