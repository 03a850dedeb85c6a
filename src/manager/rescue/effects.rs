//! What a log entry may do, as far as its text alone shows.

use backend::Bucket;
use bytes::Bytes;
use prost::Message;
use state::{Envelope, LeaseOptions};
use wire::{
    etcdserverpb::{
        AlarmMember, Compare, DeleteRangeRequest, InternalRaftRequest, PutRequest, TxnRequest,
        alarm_request::AlarmAction,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
    leasepb::Lease,
    raftpb::{Entry, EntryType},
    v2pb,
};

use crate::{
    ranges::END,
    rows::{Content, KeyId, Pool},
};

/// etcd refuses a lease with a longer time to live, in seconds.
const TTL_MAX: i64 = 9_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    Put(Content, Branch),
    /// A key, and the end of its range.
    Delete(KeyId, Box<[u8]>, Branch),
    /// A condition of the outermost transaction.
    Compare(Comparison),
    /// Compares a key's value. `None` stands for any key.
    Reads(Option<KeyId>),
    /// Writes a key, but keeps its value or lease. `None` stands for any key.
    Keeps(Option<KeyId>),
    /// Adds a lease or an alarm, or removes it if there is no value.
    Switch(Bucket, Box<[u8]>, Option<Box<[u8]>>),
    Compact(i64),
    /// Changes a user or a role.
    Account,
    /// Turns authentication on or off.
    Auth,
    /// Concerns the members or the version.
    Cluster,
    /// Changes a key of API v2.
    V2,
}

impl Effect {
    pub(crate) const fn branch(&self) -> Option<Branch> {
        match self {
            Self::Put(_, branch) | Self::Delete(_, _, branch) => Some(*branch),
            _ => None,
        }
    }

    /// The key of a put, or the first key of a deletion.
    pub(crate) const fn written_key(&self) -> Option<KeyId> {
        match self {
            Self::Put(put, _) => Some(put.key),
            Self::Delete(key, ..) | Self::Keeps(Some(key)) => Some(*key),
            _ => None,
        }
    }

    pub(crate) fn revoked_lease(&self) -> Option<i64> {
        let Self::Switch(Bucket::Lease, id, None) = self else { return None };
        id[..].try_into().ok().map(i64::from_be_bytes)
    }
}

/// The part of a transaction that has a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Branch {
    /// Also stands for a write outside a transaction.
    Success,
    Failure,
    Nested,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Comparison {
    pub(crate) key: KeyId,
    pub(crate) result: CompareResult,
    pub(crate) operand: Operand,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operand {
    Modified(i64),
    Created(i64),
    Version(i64),
    /// The length and checksum of a value.
    Value(u32, u32),
    /// A lease, or anything in a range of keys.
    Other,
}

impl Comparison {
    /// The revision at which the key must have been written last.
    pub(crate) fn expected_revision(&self) -> Option<i64> {
        match (self.result, self.operand) {
            (CompareResult::Equal, Operand::Modified(it @ 1..END)) => Some(it),
            _ => None,
        }
    }

    /// The version that the key must have. Zero means that it must not exist.
    pub(crate) const fn expected_version(&self) -> Option<i64> {
        match (self.result, self.operand) {
            (
                CompareResult::Equal,
                Operand::Version(it) | Operand::Modified(it @ 0) | Operand::Created(it @ 0),
            ) => Some(it),
            _ => None,
        }
    }
}

/// Collects the effects of one entry.
pub(crate) struct Effects<'a> {
    pool: &'a Pool,
    pub(crate) list: Vec<Effect>,
    /// The value of each put.
    pub(crate) values: Vec<(Content, Bytes)>,
    pub(crate) is_anonymous: bool,
    pub(crate) auth_revision: u64,
}

impl<'a> Effects<'a> {
    pub(crate) fn of(entry: &Entry, pool: &'a Pool) -> Self {
        let payload = entry.data.clone().unwrap_or_default();
        let envelope = Envelope::decode(payload.clone()).unwrap_or_default();
        let header = envelope.header.unwrap_or_default();
        let (is_anonymous, auth_revision) = (header.username.is_empty(), header.auth_revision);
        let mut found =
            Self { pool, list: Vec::new(), values: Vec::new(), is_anonymous, auth_revision };
        if entry.r#type() != EntryType::EntryNormal {
            found.list.push(Effect::Cluster);
        } else if !envelope.v2.is_empty() {
            let requests = [payload, envelope.v2].map(v2pb::Request::decode);
            let writes = requests.iter().flatten().any(|it| {
                matches!(it.method.as_str(), "PUT" | "POST") && !it.path.starts_with("/0")
            });
            found.list.push(if writes { Effect::V2 } else { Effect::Cluster });
        } else if let Ok(request) = InternalRaftRequest::decode(payload) {
            request.put.iter().for_each(|it| found.put(it, Branch::Success));
            request.delete_range.iter().for_each(|it| found.delete(it, Branch::Success));
            request.txn.iter().for_each(|it| found.txn(it, false));
            found.list.extend(switch(&request).or_else(|| administration(&request)));
        } else {
            found.list.push(Effect::Keeps(None));
        }
        found
    }

    fn put(&mut self, put: &PutRequest, branch: Branch) {
        let content = self.pool.content(&put.key, &put.value, put.lease);
        if put.ignore_value || put.ignore_lease {
            self.list.push(Effect::Keeps(Some(content.key)));
        } else {
            self.list.push(Effect::Put(content, branch));
            self.values.push((content, put.value.clone()));
        }
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, branch: Branch) {
        self.list.push(Effect::Delete(
            self.pool.id(&delete.key),
            delete.range_end[..].into(),
            branch,
        ));
    }

    fn txn(&mut self, txn: &TxnRequest, is_nested: bool) {
        for compare in txn.compare.iter().filter(|it| it.target() == CompareTarget::Value) {
            let key = compare.range_end.is_empty().then(|| self.pool.id(&compare.key));
            self.list.push(Effect::Reads(key));
        }
        for compare in txn.compare.iter().filter(|_| !is_nested) {
            self.list.push(Effect::Compare(comparison(compare, self.pool)));
        }
        for (requests, branch) in [(&txn.failure, Branch::Failure), (&txn.success, Branch::Success)]
        {
            let branch = if is_nested { Branch::Nested } else { branch };
            for request in requests.iter().filter_map(|it| it.request.as_ref()) {
                match request {
                    Request::RequestPut(put) => self.put(put, branch),
                    Request::RequestDeleteRange(it) => self.delete(it, branch),
                    Request::RequestTxn(nested) => self.txn(nested, true),
                    Request::RequestRange(_) => {}
                }
            }
        }
    }
}

fn comparison(compare: &Compare, pool: &Pool) -> Comparison {
    let operand = match (compare.target(), &compare.target_union) {
        _ if !compare.range_end.is_empty() => Operand::Other,
        (CompareTarget::Mod, Some(TargetUnion::ModRevision(it))) => Operand::Modified(*it),
        (CompareTarget::Create, Some(TargetUnion::CreateRevision(it))) => Operand::Created(*it),
        (CompareTarget::Version, Some(TargetUnion::Version(it))) => Operand::Version(*it),
        // etcd compares with zero if the operand is missing, or of another kind.
        (CompareTarget::Mod | CompareTarget::Create | CompareTarget::Version, _) => {
            Operand::Version(0)
        }
        (CompareTarget::Value, Some(TargetUnion::Value(value))) => {
            let content = pool.content(&compare.key, value, 0);
            Operand::Value(content.bytes, content.checksum)
        }
        _ => Operand::Other,
    };
    Comparison { key: pool.id(&compare.key), result: compare.result(), operand }
}

fn switch(request: &InternalRaftRequest) -> Option<Effect> {
    if let Some(grant) = request.lease_grant.as_ref().filter(|it| it.ttl <= TTL_MAX) {
        let ttl = grant.ttl.max(LeaseOptions::default().ttl_min_seconds);
        let row = Lease { id: grant.id, ttl, remaining_ttl: 0 }.encode_to_vec();
        return Some(Effect::Switch(
            Bucket::Lease,
            grant.id.to_be_bytes().into(),
            Some(row.into()),
        ));
    }
    if let Some(revoke) = &request.lease_revoke {
        return Some(Effect::Switch(Bucket::Lease, revoke.id.to_be_bytes().into(), None));
    }
    let it =
        request.alarm.as_ref().filter(|it| it.action() != AlarmAction::Get && it.alarm != 0)?;
    let key = AlarmMember { member_id: it.member_id, alarm: it.alarm }.encode_to_vec();
    let value = (it.action() == AlarmAction::Activate).then(Box::default);
    Some(Effect::Switch(Bucket::Alarm, key.into(), value))
}

fn administration(it: &InternalRaftRequest) -> Option<Effect> {
    if it.auth_enable.is_some() || it.auth_disable.is_some() {
        Some(Effect::Auth)
    } else if state::needs_admin(it) {
        Some(Effect::Account)
    } else if it.cluster_version_set.is_some() || it.cluster_member_attr_set.is_some() {
        Some(Effect::Cluster)
    } else {
        it.compaction.as_ref().map(|it| Effect::Compact(it.revision))
    }
}
