//! A stopped member on a simulated disk, and a view of it as its current owner would start it.

use std::{ops::ControlFlow, path::Path, sync::Arc};

use backend::{Backend, Bucket, Inspection, Options, WriteBatch};
use base::{MemberId, versions::Release};
use disk::{Disk, sim::SimDisk};
use prost::Message;
use state::Member;
use wal::{Wal, WalConfig};
use wire::{
    etcdserverpb::{InternalRaftRequest, PutRequest, RequestHeader},
    membershippb::ClusterVersionSetRequest,
    raftpb::{ConfChange, ConfChangeType, Entry, EntryType, HardState},
    walpb,
};

use crate::{
    GUARD, Layout,
    convert::{ConvertError, Locked, Owner, loaded::Loaded},
    export,
    import::{CONSISTENT_INDEX, index_of},
    replayed_auth::ReplayedAuth,
    stock,
    stopped_log::StoppedLog,
};

/// The last entry that the database holds. The log's commit index is older, as after a kill.
pub(super) const APPLIED: u64 = 20;
const COMMIT: u64 = 18;
const LAST: u64 = 23;

/// Member 1 of a cluster with the voters 1 and 2 and the learner 3. Its log is in its own directory.
pub(super) struct Fixture {
    pub(super) sim: SimDisk,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) layout: Layout,
}

/// What a member must never lose.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Content {
    term_and_vote: (u64, u64),
    last: u64,
    applied: u64,
    keys: Vec<Vec<u8>>,
}

impl Fixture {
    pub(super) fn new(owner: Owner, release: Release) -> Self {
        Self::with_rows(owner, release, WriteBatch::default())
    }

    /// `batch` is written to the database of a stock member.
    pub(super) fn with_rows(owner: Owner, release: Release, mut batch: WriteBatch) -> Self {
        let sim = SimDisk::new();
        let disk: Arc<dyn Disk> = Arc::new(sim.clone());
        let layout = Layout::new(Path::new("/data"), Path::new("/wal"));
        disk.create_dir_all(&layout.snap).unwrap();
        disk.create_dir_all(&layout.kv).unwrap();
        let config = WalConfig { segment_bytes: 8192, background: false, ..WalConfig::default() };
        let ids = walpb::Metadata { node_id: 1, cluster_id: 7 };
        let mut wal = Wal::create(Arc::clone(&disk), &layout.wal, ids, config).unwrap();
        let state = HardState { term: 3, vote: 2, commit: COMMIT };
        wal.append(&entries(release), Some(&state), true).unwrap();
        drop(wal);

        let backend = Backend::open(Arc::clone(&disk), &layout.store, Options::default()).unwrap();
        let log = StoppedLog::read(&disk, &layout).unwrap();
        let mut loaded = Loaded::open(&log, &backend).unwrap();
        loaded.replay(APPLIED, &mut ReplayedAuth::default()).unwrap();
        if owner == Owner::Stock {
            stock::set_schema(release, &mut batch);
            backend.write(batch).unwrap();
            export::to_file(&*disk, &backend.view().unwrap(), &layout.guard).unwrap();
        }
        backend.close().unwrap();
        if owner == Owner::Stock {
            disk.sync_dir(&layout.snap).unwrap();
            disk.remove_file(&layout.store).unwrap();
            disk.remove_empty_dir(&layout.kv).unwrap();
        } else {
            disk::replace(&*disk, &layout.guard, GUARD.as_bytes()).unwrap();
        }
        drop(disk.lock(&layout.lock).unwrap());
        Self { sim, disk, layout }
    }

    /// Does what the commands do.
    pub(super) fn hand_to(&self, owner: Owner) -> Result<(), ConvertError> {
        let locked = Locked::new(&self.disk, &self.layout)?;
        match (locked.owner(), owner) {
            (Owner::Stock, Owner::Node) => locked.read()?.stage()?.commit().map(drop),
            (Owner::Node, Owner::Stock) => locked.read()?.export(None).map(drop),
            (Owner::Stock, Owner::Stock) => locked.finish_export(),
            (Owner::Node, Owner::Node) => Ok(()),
        }
    }

    pub(super) fn owner(&self) -> Owner {
        Locked::new(&self.disk, &self.layout).unwrap().owner()
    }

    pub(super) fn log(&self) -> StoppedLog {
        StoppedLog::read(&self.disk, &self.layout).unwrap()
    }

    /// The rows of a bucket in the owner's database.
    pub(super) fn rows(&self, bucket: Bucket) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut rows = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            rows.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        };
        if self.owner() == Owner::Stock {
            let reader = bolt::Reader::open(&*self.disk, &self.layout.guard).unwrap();
            reader.scan(bucket.name().as_bytes(), &mut visit).unwrap();
        } else {
            let store = Inspection::open(&*self.disk, &self.layout.store).unwrap();
            store.scan(bucket, &mut visit).unwrap();
        }
        rows
    }

    pub(super) fn meta(&self, name: &[u8]) -> Option<Vec<u8>> {
        self.rows(Bucket::Meta).into_iter().find(|(key, _)| key == name).map(|(_, value)| value)
    }

    pub(super) fn content(&self) -> Content {
        let (log, applied) = (self.log(), index_of(self.meta(CONSISTENT_INDEX).as_deref()));
        assert!(log.begins() <= applied, "the log begins after the database ends");
        let state = log.replay.hard_state;
        Content {
            term_and_vote: (state.term, state.vote),
            last: log.end().index.get(),
            applied,
            keys: self.rows(Bucket::Key).into_iter().map(|(_, value)| value).collect(),
        }
    }

    pub(super) fn read(&self, path: &Path) -> Vec<u8> {
        disk::read(&*self.disk, path).unwrap()
    }

    /// The path and content of every file.
    pub(super) fn files(&self) -> Vec<(String, Vec<u8>)> {
        let (mut files, mut open) = (Vec::new(), vec![Path::new("/").to_owned()]);
        while let Some(directory) = open.pop() {
            for item in self.disk.list(&directory).unwrap() {
                if item.is_dir {
                    open.push(item.path);
                } else {
                    files.push((item.path.display().to_string(), self.read(&item.path)));
                }
            }
        }
        files.sort();
        files
    }

    pub(super) fn paths(&self) -> Vec<String> {
        self.files().into_iter().map(|(path, _)| path).collect()
    }
}

fn entries(release: Release) -> Vec<Entry> {
    let entry = |index| {
        let (kind, payload) = match index {
            1 | 2 => (EntryType::EntryConfChange, add(index, false)),
            3 => (EntryType::EntryConfChange, add(index, true)),
            _ => (EntryType::EntryNormal, request(index, release)),
        };
        Entry { r#type: kind.into(), term: 2, index, data: Some(payload.into()) }
    };
    (1..=LAST).map(entry).collect()
}

fn add(id: u64, is_learner: bool) -> Vec<u8> {
    let peer_urls = vec![format!("http://127.0.0.1:{id}")];
    let member = Member { id: MemberId::new(id), peer_urls, is_learner, ..Member::default() };
    let kind = if is_learner {
        ConfChangeType::ConfChangeAddLearnerNode
    } else {
        ConfChangeType::ConfChangeAddNode
    };
    let context = Some(member.to_json().into());
    ConfChange { id, r#type: kind.into(), node_id: id, context }.encode_to_vec()
}

fn request(index: u64, release: Release) -> Vec<u8> {
    let header = Some(RequestHeader { id: index, ..RequestHeader::default() });
    let mut request = InternalRaftRequest { header, ..InternalRaftRequest::default() };
    if index == 4 {
        let ver = format!("{release}.0");
        request.cluster_version_set = Some(ClusterVersionSetRequest { ver });
    } else {
        let (key, value) = (format!("key{index}").into(), "stored value".into());
        request.put = Some(PutRequest { key, value, ..PutRequest::default() });
    }
    request.encode_to_vec()
}
