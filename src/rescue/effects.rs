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

use crate::rows::{Content, KeyId, Pool};

/// etcd refuses a lease with a longer time to live, in seconds.
const TTL_MAX: i64 = 9_000_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Effect {
    Put(Content, Guard),
    /// A key, and the end of its range.
    Delete(KeyId, Box<[u8]>, Guard),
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

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Guard {
    None,
    /// The key must have this revision. Zero means that it must not exist.
    Revision(i64),
    Other,
}

/// Collects the effects of one entry.
pub(crate) struct Effects<'a> {
    pool: &'a Pool,
    pub(crate) list: Vec<Effect>,
    /// The value of each put.
    pub(crate) values: Vec<(Content, Bytes)>,
    pub(crate) is_anonymous: bool,
}

impl<'a> Effects<'a> {
    pub(crate) fn of(entry: &Entry, pool: &'a Pool) -> Self {
        let mut found = Self { pool, list: Vec::new(), values: Vec::new(), is_anonymous: true };
        let payload = entry.data.clone().unwrap_or_default();
        let envelope = Envelope::decode(payload.clone()).unwrap_or_default();
        found.is_anonymous = envelope.header.is_none_or(|it| it.username.is_empty());
        if entry.r#type() != EntryType::EntryNormal {
            found.list.push(Effect::Cluster);
        } else if !envelope.v2.is_empty() {
            let requests = [payload, envelope.v2].map(v2pb::Request::decode);
            let writes = requests.iter().flatten().any(|it| {
                matches!(it.method.as_str(), "PUT" | "POST") && !it.path.starts_with("/0")
            });
            found.list.push(if writes { Effect::V2 } else { Effect::Cluster });
        } else if let Ok(request) = InternalRaftRequest::decode(payload) {
            request.put.iter().for_each(|it| found.put(it, Guard::None));
            request.delete_range.iter().for_each(|it| found.delete(it, Guard::None));
            request.txn.iter().for_each(|it| found.txn(it, false));
            found.list.extend(switch(&request).or_else(|| administration(&request)));
        } else {
            found.list.push(Effect::Keeps(None));
        }
        found
    }

    fn put(&mut self, put: &PutRequest, guard: Guard) {
        let content = self.pool.content(&put.key, &put.value, put.lease);
        if put.ignore_value || put.ignore_lease {
            self.list.push(Effect::Keeps(Some(content.key)));
        } else {
            self.list.push(Effect::Put(content, guard));
            self.values.push((content, put.value.clone()));
        }
    }

    fn delete(&mut self, delete: &DeleteRangeRequest, guard: Guard) {
        self.list.push(Effect::Delete(
            self.pool.id(&delete.key),
            delete.range_end[..].into(),
            guard,
        ));
    }

    fn txn(&mut self, txn: &TxnRequest, is_nested: bool) {
        for compare in txn.compare.iter().filter(|it| it.target() == CompareTarget::Value) {
            let key = compare.range_end.is_empty().then(|| self.pool.id(&compare.key));
            self.list.push(Effect::Reads(key));
        }
        for (branch, is_plain) in [(&txn.failure, false), (&txn.success, !is_nested)] {
            let guard = |key: &[u8]| if is_plain { guard(&txn.compare, key) } else { Guard::Other };
            for request in branch.iter().filter_map(|it| it.request.as_ref()) {
                match request {
                    Request::RequestPut(put) => self.put(put, guard(&put.key)),
                    Request::RequestDeleteRange(it) => self.delete(it, guard(&it.key)),
                    Request::RequestTxn(nested) => self.txn(nested, true),
                    Request::RequestRange(_) => {}
                }
            }
        }
    }
}

fn guard(compares: &[Compare], key: &[u8]) -> Guard {
    match compares {
        [] => Guard::None,
        [it] if it.key == key && it.range_end.is_empty() && it.result() == CompareResult::Equal => {
            match it.target_union {
                Some(TargetUnion::ModRevision(revision)) => Guard::Revision(revision),
                Some(TargetUnion::CreateRevision(0) | TargetUnion::Version(0)) => {
                    Guard::Revision(0)
                }
                _ => Guard::Other,
            }
        }
        _ => Guard::Other,
    }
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
