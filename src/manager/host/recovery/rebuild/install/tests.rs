//! Tests of installations that are interrupted at every possible step.

use base::Epoch;
use disk::sim::SimDisk;
use lineage::{Attempt, EntryId, FenceRequest, Hold, Identity};
use records::{Marker, NewHeader, RecordHeader};
use spec::DataPaths;
use uuid::Uuid;
use wire::walpb;

use super::*;

const CLUSTER: Uuid = Uuid::from_u128(7);
const OWN: (ClusterId, MemberId) = (ClusterId::new(5), MemberId::new(6));
const RECORDS: &str = "/records";
/// Upper bound on the disk operations of one installation.
const STEPS_MAX: u64 = 200;

fn identity(epoch: u64) -> Identity {
    let token = format!("t-{epoch}");
    Identity { cluster: CLUSTER, epoch: Epoch::new(epoch), token, cluster_id: None }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Layout {
    /// The WAL is inside the data directory.
    Inside,
    /// The WAL has its own directory.
    Outside,
    /// Like `Outside`, and both directories are mount points.
    Mounted,
}

const LAYOUTS: [Layout; 3] = [Layout::Inside, Layout::Outside, Layout::Mounted];

fn rebuild(layout: Layout) -> RebuildPaths {
    let wal_dir = (layout != Layout::Inside).then(|| PathBuf::from("/w/n1"));
    let paths = DataPaths { data_dir: PathBuf::from("/d/n1"), wal_dir };
    let dir = |path: &Path| match layout {
        Layout::Mounted => Directory::mounted(path),
        Layout::Inside | Layout::Outside => Directory::find(path).unwrap(),
    };
    let (home, log) = (dir(&paths.data_dir), paths.wal_dir.as_deref().map(dir));
    RebuildPaths::new(&paths, home, log, Epoch::new(2))
}

fn write(disk: &SimDisk, path: &Path, content: &[u8]) {
    disk.create_dir_all(path.parent().unwrap()).unwrap();
    let file = disk.open(path, Open::Create).unwrap();
    file.write_at(content, 0).unwrap();
    file.sync().unwrap();
    disk.sync_dir(path.parent().unwrap()).unwrap();
}

/// A host that has accepted epoch 2 and has staged the member `built`.
fn host(layout: Layout, built: (ClusterId, MemberId)) -> (SimDisk, Installation) {
    let disk = SimDisk::new();
    let shared: Arc<dyn Disk> = Arc::new(disk.clone());
    let rebuild = rebuild(layout);
    let paths = rebuild.paths.clone();
    let new = NewHeader {
        identity: identity(1),
        node: "n1".to_owned(),
        data_dir: paths.data_dir.clone(),
    };
    let record = Record::create(shared.clone(), Path::new(RECORDS), &new).unwrap();
    let attempt = Attempt { epoch: Epoch::new(2), by: Uuid::from_u128(1) };
    let request = FenceRequest { cluster: CLUSTER, replaces: Epoch::new(1), attempt };
    let choice =
        Choice { lineage: identity(2), seed: MemberId::new(1), image_end: EntryId::default() };
    let fence = Fence::new(CLUSTER, Epoch::new(1)).promise(&request).unwrap();
    record.write(&fence.accept(attempt, &choice).unwrap()).unwrap();
    write(&disk, &paths.data_dir.join("member/kv"), b"old");
    write(&disk, &paths.log().join("old"), b"old log");
    write(&disk, &rebuild.staged.data_dir.join("member/kv"), b"new");
    write(&disk, &rebuild.image, b"image");
    let ids = walpb::Metadata { cluster_id: built.0.get(), node_id: built.1.get() };
    drop(wal::Wal::create(
        shared.clone(),
        &rebuild.staged.log(),
        ids,
        wal::WalConfig { segment_bytes: 4096, ..<_>::default() },
    ));
    let work = Installation {
        disk: shared,
        records: RECORDS.into(),
        node: "n1".to_owned(),
        label: "n1-a-e1".to_owned(),
        choice,
        rebuild,
        own: OWN,
        keeps_image: true,
        at_ms: 1,
    };
    (disk, work)
}

fn content(disk: &SimDisk, path: &str) -> Vec<u8> {
    disk::read(disk, Path::new(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The expected paths of the archived data and WAL.
fn archives(layout: Layout) -> (&'static str, &'static str) {
    match layout {
        Layout::Inside => ("/d/archive/n1-a-e1", "/d/archive/n1-a-e1/member/wal"),
        Layout::Outside => ("/d/archive/n1-a-e1", "/w/archive/n1-a-e1-wal"),
        Layout::Mounted => ("/d/n1/archive/n1-a-e1", "/w/n1/archive/n1-a-e1-wal"),
    }
}

/// Asserts that the old database and the old WAL each exist in exactly one location.
fn nothing_is_lost(disk: &SimDisk, layout: Layout) {
    let (data, log) = archives(layout);
    let old = |path: &str| disk::read(disk, Path::new(path)).is_ok_and(|found| found == b"old");
    let found = ["/d/n1", "/d/n1/.leaving", data]
        .into_iter()
        .filter(|paths| old(&format!("{paths}/member/kv")));
    assert_eq!(found.count(), 1, "the old store is in one place (R4)");
    let live = if layout == Layout::Inside { "/d/n1/member/wal" } else { "/w/n1" };
    let found = [live, "/w/n1/.leaving", log]
        .into_iter()
        .filter(|paths| disk.exists(Path::new(&format!("{paths}/old"))).unwrap());
    assert_eq!(found.count(), 1, "the old log is in one place (R4)");
}

fn is_in_place(disk: &SimDisk, work: &Installation, layout: Layout) {
    assert!(work.is_done().unwrap());
    let (data, _) = archives(layout);
    assert_eq!(content(disk, "/d/n1/member/kv"), b"new");
    assert_eq!(content(disk, &format!("{data}/member/kv")), b"old");
    assert_eq!(content(disk, &format!("{data}/snapshot.db")), b"image");
    assert!(disk.exists(Path::new(&format!("{data}.json"))).unwrap(), "a note tells why");
    nothing_is_lost(disk, layout);
    let staged = [Some(&work.rebuild.staged.data_dir), work.rebuild.staged.wal_dir.as_ref()];
    for gone in staged.into_iter().flatten().chain([&work.rebuild.image]) {
        assert!(!disk.exists(gone).unwrap(), "{}", gone.display());
    }
    let dir = record_dir(&work.records, CLUSTER, "n1").unwrap();
    let record = Record::open_read_only(work.disk.clone(), &dir);
    let fence = record.read::<Fence>().unwrap().unwrap();
    assert_eq!((fence.lineage, fence.hold), (Epoch::new(2), Hold::Free));
    assert_eq!(record.read::<RecordHeader>().unwrap(), None, "the next start makes its own");
    assert_eq!(Marker::read(disk, &work.rebuild.paths.data_dir).unwrap(), None);
    // Create the record, as a start would.
    let new = NewHeader {
        identity: identity(2),
        node: "n1".to_owned(),
        data_dir: work.rebuild.paths.data_dir.clone(),
    };
    Record::create(work.disk.clone(), &work.records, &new).unwrap();
}

#[test]
fn an_interrupted_installation_completes_and_loses_nothing_r4() {
    for layout in LAYOUTS {
        for seed in 0..3 {
            let mut step = 0;
            loop {
                step += 1;
                assert!(step < STEPS_MAX);
                let (disk, work) = host(layout, OWN);
                disk.power_off_after(step);
                let cut = work.carry_out().is_err();
                disk.crash(seed);
                nothing_is_lost(&disk, layout);
                // Crash again during the retry.
                disk.power_off_after(step / 2 + 1);
                drop(work.carry_out());
                disk.crash(seed + 1);
                nothing_is_lost(&disk, layout);
                let old = work.carry_out().unwrap();
                let dirs = if layout == Layout::Inside { 1 } else { 2 };
                assert_eq!(old.len(), dirs, "{layout:?}, step {step}: {old:?}");
                work.carry_out().unwrap();
                is_in_place(&disk, &work, layout);
                if !cut {
                    break;
                }
            }
            assert!(step > 10, "no step was ever cut off: {step}");
        }
    }
}

#[test]
fn nothing_is_archived_until_the_staged_member_is_complete() {
    let other = (OWN.0, MemberId::new(99));
    let (disk, work) = host(Layout::Inside, other);
    assert!(matches!(work.carry_out(), Err(RecoveryError::NotStaged { .. })));
    let (gone, nothing) = host(Layout::Inside, OWN);
    gone.rename(Path::new("/d/n1.e2"), Path::new("/d/elsewhere")).unwrap();
    assert!(nothing.carry_out().is_err());
    for disk in [disk, gone] {
        assert_eq!(content(&disk, "/d/n1/member/kv"), b"old");
        let dir = record_dir(Path::new(RECORDS), CLUSTER, "n1").unwrap();
        let record = Record::open_read_only(Arc::new(disk), &dir);
        assert_eq!(record.read::<Fence>().unwrap().unwrap().lineage, Epoch::new(1));
    }
}

#[test]
fn a_host_fenced_at_a_later_generation_installs_nothing_r3() {
    let (disk, work) = host(Layout::Inside, OWN);
    let dir = record_dir(&work.records, CLUSTER, "n1").unwrap();
    let record = Record::open_read_only(work.disk.clone(), &dir);
    record.write(&Fence::new(CLUSTER, Epoch::new(3))).unwrap();
    let refused = work.carry_out().unwrap_err();
    assert!(
        matches!(refused, RecoveryError::WrongGeneration { current, .. } if current.get() == 3)
    );
    assert_eq!(refused.kind(), crate::error::FailureKind::Refused);
    assert_eq!(content(&disk, "/d/n1/member/kv"), b"old");
}

#[test]
fn a_host_without_any_old_data_gets_the_new() {
    let (disk, work) = host(Layout::Inside, OWN);
    disk.rename(Path::new("/d/n1"), Path::new("/d/lost")).unwrap();
    assert_eq!(work.carry_out().unwrap(), Vec::<PathBuf>::new());
    assert_eq!(content(&disk, "/d/n1/member/kv"), b"new");
}
