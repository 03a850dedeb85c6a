//! Decodes normal log entries, which are in either the v2 or the v3 format. See
//! docs/internals/etcd-behaviour.md, "The log's entries".

use base::Index;
use bytes::Bytes;
use prost::{Message, encoding::decode_varint};
use wire::{
    etcdserverpb::{InternalRaftRequest, RequestHeader},
    raftpb::Entry,
};

use crate::{error::StateError, unknown_fields, v2};

/// The request in a normal entry.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly every entry is the large variant")]
pub(crate) enum Command {
    /// A new leader's first entry, or one that replaced a refused configuration change.
    Empty,
    /// An API v2 request, membership attributes and cluster version included.
    V2(v2::Request),
    /// A transaction that the generated decoder rejects, normally for its depth.
    DeepTxn(Envelope),
    /// Anything else.
    V3(InternalRaftRequest),
}

/// The outer fields of an [`InternalRaftRequest`]. They can be decoded however deeply its
/// transaction is nested.
#[derive(Clone, Message)]
pub struct Envelope {
    #[prost(message, optional, tag = "100")]
    pub header: Option<RequestHeader>,
    /// An encoded API v2 request.
    #[prost(bytes = "bytes", tag = "2")]
    pub v2: Bytes,
    /// An encoded transaction.
    #[prost(bytes = "bytes", tag = "6")]
    pub txn: Bytes,
}

impl Command {
    /// Returns the API version and operation name, as used in etcd's metrics.
    pub(crate) fn op(&self) -> Option<(&'static str, &'static str)> {
        match self {
            Self::Empty => None,
            Self::V2(request) => {
                let name = v2::METHODS.into_iter().find(|name| *name == request.method)?;
                Some(("v2", name))
            }
            Self::DeepTxn(_) => Some(("v3", "Txn")),
            Self::V3(request) => Some(("v3", v3_op(request)?)),
        }
    }

    pub(crate) fn decode(entry: &Entry) -> Result<Self, StateError> {
        let index = Index::new(entry.index);
        let Some(payload) = entry.data.as_ref().filter(|payload| !payload.is_empty()) else {
            return Ok(Self::Empty);
        };
        if is_v2(payload) {
            return v2_request(payload, index);
        }
        let request = match InternalRaftRequest::decode(payload.clone()) {
            Ok(request) => request,
            Err(error) => {
                let undecodable = || StateError::Entry { index, reason: error.to_string() };
                return Self::decode_leniently(payload).ok_or_else(undecodable);
            }
        };
        if !request.v2.is_empty() {
            return v2_request(&request.v2, index);
        }
        Ok(Self::V3(request))
    }

    /// Recognises the entries that stock etcd commits although the generated decoder rejects them.
    fn decode_leniently(payload: &Bytes) -> Option<Self> {
        let known = unknown_fields::remove("etcdserverpb.InternalRaftRequest", payload)?;
        if let Ok(request) = InternalRaftRequest::decode(known.clone()) {
            return v3_op(&request).map(|_| Self::V3(request));
        }
        Envelope::decode(known).ok().filter(|it| !it.txn.is_empty()).map(Self::DeepTxn)
    }
}

/// Returns the name of a request's operation, as used in etcd's metrics.
#[must_use]
pub fn v3_op(request: &InternalRaftRequest) -> Option<&'static str> {
    let ops = [
        (request.range.is_some(), "Range"),
        (request.put.is_some(), "Put"),
        (request.delete_range.is_some(), "DeleteRange"),
        (request.txn.is_some(), "Txn"),
        (request.compaction.is_some(), "Compaction"),
        (request.lease_grant.is_some(), "LeaseGrant"),
        (request.lease_revoke.is_some(), "LeaseRevoke"),
        (request.lease_checkpoint.is_some(), "LeaseCheckpoint"),
        (request.alarm.is_some(), "Alarm"),
        (request.authenticate.is_some(), "Authenticate"),
        (request.auth_enable.is_some(), "AuthEnable"),
        (request.auth_disable.is_some(), "AuthDisable"),
        (request.auth_status.is_some(), "AuthStatus"),
        (request.auth_user_add.is_some(), "AuthUserAdd"),
        (request.auth_user_delete.is_some(), "AuthUserDelete"),
        (request.auth_user_change_password.is_some(), "AuthUserChangePassword"),
        (request.auth_user_grant_role.is_some(), "AuthUserGrantRole"),
        (request.auth_user_get.is_some(), "AuthUserGet"),
        (request.auth_user_revoke_role.is_some(), "AuthUserRevokeRole"),
        (request.auth_role_add.is_some(), "AuthRoleAdd"),
        (request.auth_role_grant_permission.is_some(), "AuthRoleGrantPermission"),
        (request.auth_role_get.is_some(), "AuthRoleGet"),
        (request.auth_role_revoke_permission.is_some(), "AuthRoleRevokePermission"),
        (request.auth_role_delete.is_some(), "AuthRoleDelete"),
        (request.auth_user_list.is_some(), "AuthUserList"),
        (request.auth_role_list.is_some(), "AuthRoleList"),
        (request.cluster_version_set.is_some(), "ClusterVersionSet"),
        (request.cluster_member_attr_set.is_some(), "ClusterMemberAttrSet"),
        (request.downgrade_info_set.is_some(), "DowngradeInfoSet"),
    ];
    ops.into_iter().find_map(|(is_it, name)| is_it.then_some(name))
}

fn v2_request(payload: &Bytes, index: Index) -> Result<Command, StateError> {
    let request = v2::Request::decode(payload).ok_or_else(|| StateError::Entry {
        index,
        reason: "neither an internal request nor a v2 request".to_owned(),
    })?;
    if request.is_too_deep() {
        return Err(StateError::Unsupported { index, kind: "v2 request with a very deep path" });
    }
    Ok(Command::V2(request))
}

/// Whether a payload is a v2 request: field 1 is the ID and field 2 is a method name. In an
/// internal request, field 2 is a nested message, which none of these names can be.
fn is_v2(payload: &[u8]) -> bool {
    let mut rest = payload;
    if rest.first() != Some(&0x08) {
        return false;
    }
    rest = &rest[1..];
    if decode_varint(&mut rest).is_err() {
        return false;
    }
    let [0x12, length, method @ ..] = rest else { return false };
    let method = method.get(..usize::from(*length));
    v2::METHODS.iter().any(|name| method == Some(name.as_bytes()))
}

/// Returns the ID under which the proposer waits for the result.
pub(crate) fn request_id(request: &InternalRaftRequest) -> u64 {
    match (request.id, &request.header) {
        (0, Some(header)) => header.id,
        (id, _) => id,
    }
}

/// Whether the request has no side effects, so that members without a waiting client can skip it.
pub(crate) fn only_reads(request: &InternalRaftRequest) -> bool {
    request.range.is_some()
        || request.auth_status.is_some()
        || request.auth_user_get.is_some()
        || request.auth_user_list.is_some()
        || request.auth_role_get.is_some()
        || request.auth_role_list.is_some()
}

#[cfg(test)]
mod tests {
    use wire::{etcdserverpb::PutRequest, v2pb};

    use super::*;

    fn entry(payload: Vec<u8>) -> Entry {
        Entry { index: 5, term: 2, data: Some(payload.into()), ..Default::default() }
    }

    fn v2(method: &str, id: u64) -> Vec<u8> {
        v2pb::Request {
            id,
            method: method.to_owned(),
            path: "/1/x".to_owned(),
            ..Default::default()
        }
        .encode_to_vec()
    }

    #[test]
    fn the_five_methods_are_v2_and_nothing_else_is() {
        for method in v2::METHODS {
            for id in [0, 1, u64::MAX] {
                let command = Command::decode(&entry(v2(method, id))).unwrap();
                assert!(matches!(command, Command::V2(request) if request.id == id), "{method}");
            }
        }
        assert!(Command::decode(&entry(v2("PATCH", 1))).is_err());
        let put = PutRequest { key: "PUT".into(), ..Default::default() };
        let request = InternalRaftRequest { id: 9, put: Some(put), ..Default::default() };
        let command = Command::decode(&entry(request.encode_to_vec())).unwrap();
        assert!(matches!(command, Command::V3(decoded) if decoded == request));
    }

    #[test]
    fn a_v2_request_may_come_inside_an_internal_one() {
        let request =
            InternalRaftRequest { id: 3, v2: v2("DELETE", 4).into(), ..Default::default() };
        let command = Command::decode(&entry(request.encode_to_vec())).unwrap();
        assert!(matches!(command, Command::V2(inner) if inner.id == 4 && inner.method == "DELETE"));
    }

    #[test]
    fn an_entry_without_payload_is_empty_and_rubbish_is_an_error() {
        assert!(matches!(Command::decode(&Entry::default()).unwrap(), Command::Empty));
        assert!(matches!(Command::decode(&entry(vec![])).unwrap(), Command::Empty));
        let error = Command::decode(&entry(vec![0xff, 0xff])).unwrap_err();
        assert!(matches!(error, StateError::Entry { index, .. } if index == Index::new(5)));
    }

    #[test]
    fn the_header_s_id_counts_where_there_is_no_other() {
        let header = Some(RequestHeader { id: 7, ..Default::default() });
        let request = InternalRaftRequest { header, ..Default::default() };
        assert_eq!(request_id(&request), 7);
        assert_eq!(request_id(&InternalRaftRequest { id: 8, ..request }), 8);
    }
}
