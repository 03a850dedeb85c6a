//! A random history of a cluster: the files of its members, and its true state after each entry.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use backend::Bucket;
use bytes::Bytes;
use disk::{Disk, sim::SimDisk};
use prost::Message;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use state::{CompactStep, Machine};
use wal::{Wal, WalConfig};
use wire::{
    etcdserverpb::{
        self as pb, InternalRaftRequest,
        compare::{CompareTarget, TargetUnion},
        request_op::Request,
    },
    mvccpb::KeyValue,
    raftpb::{Entry, HardState},
    walpb::Metadata,
};

use super::{pager::Pager, tenants};
use crate::{
    Workspace,
    buckets::{AUTH, INDEX, SCHEDULED, TERM, Table, Tables},
    rows::Rev,
};

pub(super) const SEGMENT: &str = "0000000000000000-0000000000000000.wal";
/// The number of revisions that a restore skips.
pub(super) const BUMP: i64 = 1_000_000_000;

type Workload = fn(usize, &mut SmallRng, &Machine, &State) -> InternalRaftRequest;

#[derive(Debug, Clone, Default, PartialEq)]
pub(super) struct State {
    pub(super) keys: BTreeMap<Bytes, KeyValue>,
    pub(super) leases: Table,
    pub(super) access: [Table; 3],
}

pub(super) struct History {
    pub(super) entries: Vec<Entry>,
    /// The revision and the state after each entry.
    pub(super) states: Vec<(i64, State)>,
    /// For each of three members, its database after each commit, with the last applied index.
    pub(super) databases: [Vec<(usize, Vec<u8>)>; 3],
    /// All buckets after the last entry.
    tables: Tables,
    is_restored: bool,
}

impl History {
    pub(super) fn new(seed: u64, length: usize) -> Self {
        Self::of(request, &Tables::default(), seed, length)
    }

    pub(super) fn of_tenants(seed: u64, length: usize) -> Self {
        Self::of(tenants::request, &Tables::default(), seed, length)
    }

    /// The history of a new cluster that starts from this one's last state, at a raised revision.
    pub(super) fn restored(&self, seed: u64, length: usize) -> Self {
        let mut tables = self.tables.clone();
        let raised = Rev::first(self.states.last().unwrap().0 + BUMP).encode(false);
        tables[Bucket::Key].insert(raised.clone(), Vec::new());
        tables[Bucket::Meta].insert(SCHEDULED.to_vec(), raised);
        tables[Bucket::Meta].retain(|name, _| name != INDEX && name != TERM);
        Self { is_restored: true, ..Self::of(tenants::request, &tables, seed, length) }
    }

    /// The database of a copy that was made after the last entry, and then started on its own.
    pub(super) fn started_copy(&self, term: Option<u64>) -> Vec<u8> {
        let (mut tables, mut pager) = (self.tables.clone(), Pager::default());
        let meta = &mut tables[Bucket::Meta];
        meta.insert(INDEX.to_vec(), (self.entries.len() as u64 + 3).to_be_bytes().to_vec());
        meta.remove(TERM);
        meta.extend(term.map(|it| (TERM.to_vec(), it.to_be_bytes().to_vec())));
        // Each commit writes one of the two meta pages.
        (0..2).for_each(|_| pager.commit(&tables));
        pager.file
    }

    fn of(request: Workload, start: &Tables, seed: u64, length: usize) -> Self {
        let mut random = SmallRng::seed_from_u64(seed);
        let workspace = Workspace {
            disk: Arc::new(SimDisk::new()),
            scratch: Path::new("/"),
            progress: &|_, _, _| {},
        };
        let mut it = workspace.simulate(start, &|_| Ok(())).unwrap();
        let mut history = Self {
            entries: Vec::new(),
            states: Vec::new(),
            databases: Default::default(),
            tables: Tables::default(),
            is_restored: false,
        };
        let (mut pagers, mut state) = (<[Pager; 3]>::default(), State::default());
        for index in 1..=length {
            let request = request(index, &mut random, &it.machine, &state);
            let payload = Some(request.encode_to_vec().into());
            let entry = Entry { index: index as u64, term: 2, data: payload, ..Entry::default() };
            it.machine.apply(&entry, &|_| false).unwrap();
            it.machine.finish_batch().unwrap();
            while it.machine.kv.compact_step(1000, i64::MAX).unwrap() != CompactStep::Idle {}
            let all =
                pb::RangeRequest { key: "\0".into(), range_end: "\0".into(), ..Default::default() };
            let keys = it.machine.kv.range(&all).unwrap().kvs.into_iter();
            let mut tables = Tables::default();
            Bucket::ALL
                .into_iter()
                .for_each(|bucket| tables[bucket] = it.rows(bucket, b"").unwrap());
            state = State {
                keys: keys.map(|it| (it.key.clone(), it)).collect(),
                leases: tables[Bucket::Lease].clone(),
                access: AUTH.map(|it| tables[it].clone()),
            };
            history.entries.push(entry);
            history.states.push((it.machine.kv.revision(), state.clone()));
            for (pager, files) in pagers.iter_mut().zip(&mut history.databases) {
                if random.random_ratio(1, 6) {
                    pager.commit(&tables);
                    files.push((index, pager.file.clone()));
                }
            }
            history.tables = tables;
        }
        history
    }

    /// A member's log, which has only the entries after `purged`. A restore takes the place of the first.
    pub(super) fn log(&self, member: usize, purged: usize) -> Vec<u8> {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new());
        let config =
            WalConfig { segment_bytes: 1 << 20, background: false, ..WalConfig::default() };
        let identity = Metadata { node_id: member as u64 + 1, cluster_id: 7 };
        let mut wal = Wal::create(Arc::clone(&disk), Path::new("/wal"), identity, config).unwrap();
        if purged > 0 {
            let conf_state = Some(wire::raftpb::ConfState::default());
            let term = if self.is_restored && purged == 1 { 1 } else { 2 };
            wal.mark_snapshot(&wire::walpb::Snapshot { index: purged as u64, term, conf_state })
                .unwrap();
        }
        for entries in self.entries[purged..].chunks(3) {
            let state = HardState { term: 2, vote: 1, commit: entries[0].index - 1 };
            wal.append(entries, Some(&state), true).unwrap();
        }
        let mut bytes = disk::read(&*disk, &Path::new("/wal").join(SEGMENT)).unwrap();
        bytes.truncate(bytes.iter().rposition(|it| *it != 0).unwrap() + 64);
        bytes
    }
}

/// Some requests fail: for a condition, a missing lease or a missing permission.
fn request(
    index: usize,
    random: &mut SmallRng,
    machine: &Machine,
    state: &State,
) -> InternalRaftRequest {
    let user = Bytes::from(format!("user-{:0>120}", random.random_range(0..6)));
    let username =
        if index > 3 && random.random_ratio(1, 15) { user.clone() } else { "root".into() };
    let header = pb::RequestHeader { id: 1, username, auth_revision: machine.auth.revision() };
    let mut it = InternalRaftRequest { header: Some(header), ..Default::default() };
    let leases = machine.lessor.list();
    let lease = leases.get(random.random_range(0..=leases.len())).map_or(-1, |it| it.0);
    let first = random.random_range(0..120);
    let key = |offset: u32| Bytes::from(format!("/key/{:03}", first + offset));
    let kind = random.random_range(0..100);
    let mut put = |key| {
        let mut value = vec![0; [0, 60, 300, 900, 5000][random.random_range(0..5)]];
        random.fill(&mut value[..]);
        let lease = if random.random_ratio(1, 5) { lease } else { 0 };
        pb::PutRequest { key, value: value.into(), lease, ..Default::default() }
    };
    let delete = |key, range_end| pb::DeleteRangeRequest { key, range_end, prev_kv: false };
    let add =
        |name| Some(pb::LoggedUser { name, hashed_password: "JDJh".into(), ..Default::default() });
    let role = |user| Some(pb::LoggedUserRole { user, role: "root".into() });
    match (index, kind) {
        (1, _) => it.auth_user_add = add("root".into()),
        (2, _) => it.auth_user_grant_role = role("root".into()),
        (3, _) => it.auth_enable = Some(pb::AuthEnableRequest::default()),
        (_, 0..3) => it.auth_user_add = add(user),
        (_, 3) => it.auth_user_grant_role = role(user),
        (_, 4) => it.auth_user_delete = Some(pb::LoggedName { name: user }),
        (_, 5..7) => {
            let revision = machine.kv.revision() - i64::from(first % 40);
            it.compaction = Some(pb::CompactionRequest { revision, physical: false });
        }
        (_, 7..22) => {
            let id = i64::try_from(index).unwrap() << 50;
            it.lease_grant = Some(pb::LeaseGrantRequest { id, ttl: 60 + i64::from(first) });
        }
        (_, 22..26) => it.lease_revoke = Some(pb::LeaseRevokeRequest { id: lease }),
        (_, 26..33) => it.delete_range = Some(delete(key(0), key(3))),
        (_, 33..65) => {
            let revision = state.keys.get(&key(0)).map_or(0, |it| it.mod_revision);
            let compare = pb::Compare {
                key: key(0),
                target: CompareTarget::Mod.into(),
                target_union: Some(TargetUnion::ModRevision(revision - i64::from(kind < 38))),
                ..Default::default()
            };
            let puts = [0, 1].map(|it| Request::RequestPut(put(key(it)))).into_iter();
            let all = puts.chain([Request::RequestDeleteRange(delete(key(2), Bytes::new()))]);
            let success =
                all.take(1 + kind % 3).map(|it| pb::RequestOp { request: Some(it) }).collect();
            it.txn = Some(pb::TxnRequest { compare: vec![compare], success, failure: Vec::new() });
        }
        _ => it.put = Some(put(key(0))),
    }
    it
}
