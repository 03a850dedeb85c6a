//! Tests `datadir::image` on directories that a start created: the image's content, and that the
//! source is unchanged.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use aws_lc_rs::digest;
use base::MemberId;
use datadir::{
    Layout,
    image::{Extent, Image, ImageError, image},
    inspect::InspectError,
};
use disk::{Disk, Open, sim::SimDisk};
use lineage::EntryId;
use prost::Message;
use state::Member;
use wire::{
    etcdserverpb::{
        AlarmRequest, AlarmType, InternalRaftRequest, LeaseGrantRequest, PutRequest, RequestHeader,
        alarm_request::AlarmAction,
    },
    raftpb::{ConfChange, ConfChangeType, Entry, EntryType, HardState},
};

use super::{end, start_on};

const DATA: &str = "/data";
const OUT: &str = "/out/image.db";

fn entry(index: u64, request: InternalRaftRequest) -> Entry {
    let header = Some(RequestHeader { id: index, ..RequestHeader::default() });
    let request = InternalRaftRequest { header, ..request };
    let r#type = EntryType::EntryNormal.into();
    Entry { r#type, term: 3, index, data: Some(request.encode_to_vec().into()) }
}

fn put(index: u64, key: &str, lease: i64) -> Entry {
    let key = key.as_bytes().to_vec();
    let put = PutRequest { key: key.clone().into(), value: key.into(), lease, ..<_>::default() };
    entry(index, InternalRaftRequest { put: Some(put), ..<_>::default() })
}

fn join(index: u64, id: u64) -> Entry {
    let peer_urls = vec!["http://127.0.0.1:9".to_owned()];
    let member = Member { id: MemberId::new(id), peer_urls, ..Member::default() };
    let change = ConfChange {
        r#type: ConfChangeType::ConfChangeAddNode.into(),
        node_id: id,
        context: Some(member.to_json().into()),
        ..ConfChange::default()
    };
    let r#type = EntryType::EntryConfChange.into();
    Entry { r#type, term: 3, index, data: Some(change.encode_to_vec().into()) }
}

/// Creates a member whose log continues with `entries`, committed up to `commit`.
async fn member(entries: &[Entry], commit: u64) -> SimDisk {
    let disk = SimDisk::new();
    let mut started = start_on(&disk, &[]).await.unwrap();
    let state = HardState { term: 3, vote: 0, commit };
    started.parts.durable.wal.append(entries, Some(&state), true).unwrap();
    end(started);
    disk.create_dir_all(Path::new("/out")).unwrap();
    disk
}

fn files(disk: &SimDisk, directory: &Path, found: &mut BTreeMap<PathBuf, Vec<u8>>) {
    for item in disk.list(directory).unwrap() {
        if item.is_dir {
            files(disk, &item.path, found);
        } else {
            found.insert(item.path.clone(), disk::read(disk, &item.path).unwrap());
        }
    }
}

fn make(disk: &SimDisk, term: u64, index: u64) -> Result<Image, ImageError> {
    make_until(disk, term, index, None)
}

fn make_until(
    disk: &SimDisk,
    term: u64,
    index: u64,
    until_revision: Option<i64>,
) -> Result<Image, ImageError> {
    let disk: Arc<dyn Disk> = Arc::new(disk.clone());
    let data_dir = Path::new(DATA);
    let layout = Layout::new(data_dir, &data_dir.join("member/wal"));
    let desired = EntryId { term: term.into(), index: index.into() };
    image(&disk, &layout, Extent { end: Some(desired), until_revision }, Path::new(OUT))
}

fn rows(disk: &SimDisk, bucket: &[u8]) -> Vec<(Vec<u8>, Vec<u8>)> {
    let reader = bolt::Reader::open(disk, Path::new(OUT)).unwrap();
    let mut rows = Vec::new();
    reader
        .scan(bucket, &mut |key, value| {
            rows.push((key.to_vec(), value.to_vec()));
            std::ops::ControlFlow::Continue(())
        })
        .unwrap();
    rows
}

#[tokio::test]
async fn an_image_includes_uncommitted_entries_and_leaves_the_source_unchanged() {
    let grant = LeaseGrantRequest { id: 77, ttl: 600 };
    let alarm = AlarmRequest {
        action: AlarmAction::Activate.into(),
        member_id: 5,
        alarm: AlarmType::Nospace.into(),
    };
    let entries = [
        put(2, "committed", 0),
        entry(3, InternalRaftRequest { lease_grant: Some(grant), ..<_>::default() }),
        join(4, 0xabc),
        put(5, "leased", 77),
        entry(6, InternalRaftRequest { alarm: Some(alarm), ..<_>::default() }),
    ];
    let disk = member(&entries, 2).await;
    let (mut before, mut after) = (BTreeMap::new(), BTreeMap::new());
    files(&disk, Path::new(DATA), &mut before);
    let image = make(&disk, 3, 6).unwrap();
    files(&disk, Path::new(DATA), &mut after);
    assert_eq!(before, after, "bit for bit");
    assert_eq!(image.revision, 3, "two keys: the uncommitted one, too");
    assert_eq!(rows(&disk, b"key").len(), 2);
    assert_eq!(rows(&disk, b"lease").len(), 1);
    assert_eq!(rows(&disk, b"alarm").len(), 1);
    let joined = rows(&disk, b"members").iter().any(|(id, _)| id.ends_with(b"abc"));
    assert!(!joined, "a change of the tail changes no membership");
    // The file ends with the hash of its content, and the reported hash covers the whole file.
    let content = disk::read(&disk, Path::new(OUT)).unwrap();
    let sha256 = |bytes: &[u8]| digest::digest(&digest::SHA256, bytes);
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let (inner, hash) = content.split_at(content.len() - 32);
    assert_eq!(sha256(inner).as_ref(), hash);
    assert_eq!(hex(sha256(&content).as_ref()), image.sha256);
    assert_eq!(content.len() as u64, image.bytes);
    let left: Vec<String> =
        disk.list(Path::new("/out")).unwrap().into_iter().map(|item| item.name).collect();
    assert_eq!(left, ["image.db"], "no other files are left");
    // A second image is identical.
    assert_eq!(make(&disk, 3, 6).unwrap(), image);
}

#[tokio::test]
async fn a_tail_is_cut_before_a_revision_and_committed_entries_never_are() {
    let grant = |index, id| {
        let lease_grant = Some(LeaseGrantRequest { id, ttl: 600 });
        entry(index, InternalRaftRequest { lease_grant, ..<_>::default() })
    };
    let entries = [put(2, "a", 0), put(3, "b", 0), grant(4, 1), put(5, "c", 0), grant(6, 2)];
    let disk = member(&entries, 2).await;
    for (until, revision, leases) in [(2, 2, 0), (3, 3, 1), (4, 4, 2), (9, 4, 2)] {
        let image = make_until(&disk, 3, 6, Some(until)).unwrap();
        assert_eq!((image.log.committed.revision, image.revision), (2, revision));
        assert_eq!(rows(&disk, b"lease").len(), leases, "until {until}");
    }
    assert!(matches!(make_until(&disk, 3, 6, Some(1)), Err(ImageError::Unfit(_))));
}

#[tokio::test]
async fn a_log_that_ends_elsewhere_or_is_shorter_than_what_was_committed_is_refused() {
    let disk = member(&[put(2, "a", 0), put(3, "b", 0)], 2).await;
    for desired in [(3, 2), (2, 3), (3, 4)] {
        assert!(
            matches!(make(&disk, desired.0, desired.1), Err(ImageError::OtherEnd { .. })),
            "{desired:?}"
        );
    }
    assert!(!disk.exists(Path::new(OUT)).unwrap());
    let short = member(&[put(2, "a", 0)], 5).await;
    assert!(matches!(make(&short, 3, 2), Err(ImageError::Damaged(_))), "R17");
}

#[tokio::test]
async fn a_running_member_and_a_log_with_a_gap_are_refused() {
    let disk = SimDisk::new();
    let started = start_on(&disk, &[]).await.unwrap();
    disk.create_dir_all(Path::new("/out")).unwrap();
    let refused = make(&disk, 1, 1).unwrap_err();
    assert!(matches!(refused, ImageError::Dir(InspectError::InUse { .. })), "{refused}");
    end(started);

    let disk = member(&[put(2, "a", 0), put(3, "b", 0), put(4, "c", 0)], 3).await;
    let wal = Path::new(DATA).join("member/wal");
    let segments = disk.list(&wal).unwrap();
    let segment = segments.iter().find(|item| item.name.ends_with(".wal")).unwrap();
    let file = disk.open(&segment.path, Open::Write).unwrap();
    // Flip a bit in the first entry's record, which valid records follow.
    let content = disk::read(&disk, &segment.path).unwrap();
    let at = content.windows(1).position(|byte| byte == b"a").unwrap();
    file.write_at(&[content[at] ^ 1], at as u64).unwrap();
    assert!(matches!(make(&disk, 3, 4), Err(ImageError::Log(_))));
}
