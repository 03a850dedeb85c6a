//! etcd 3.7 answers a `keys_only` range from its index, which has no leases. This module removes
//! them from our responses at that version. The state machine is the same at every version.

use base::versions::NodeVersion;
use wire::etcdserverpb::{
    RangeRequest, RangeResponse, RequestOp, ResponseOp, TxnRequest, TxnResponse,
    range_request::SortTarget, request_op::Request, response_op::Response,
};

/// Whether the keys in the response to `range` have no lease.
pub(super) fn omits_leases(version: NodeVersion, range: &RangeRequest) -> bool {
    version >= NodeVersion::V3_7
        && range.keys_only
        && range.sort_target != i32::from(SortTarget::Value)
}

pub(super) fn remove_leases(response: &mut RangeResponse) {
    response.kvs.iter_mut().for_each(|kv| kv.lease = 0);
}

/// Whether [`omits_leases`] holds for any range of a transaction.
pub(super) fn txn_omits_leases(version: NodeVersion, txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestRange(range)) => omits_leases(version, range),
        Some(Request::RequestTxn(nested)) => txn_omits_leases(version, nested),
        _ => false,
    })
}

pub(super) fn remove_txn_leases(version: NodeVersion, txn: &TxnRequest, result: &mut TxnResponse) {
    let branch = if result.succeeded { &txn.success } else { &txn.failure };
    for (RequestOp { request }, ResponseOp { response }) in branch.iter().zip(&mut result.responses)
    {
        match (request, response) {
            (Some(Request::RequestRange(range)), Some(Response::ResponseRange(response)))
                if omits_leases(version, range) =>
            {
                remove_leases(response);
            }
            (Some(Request::RequestTxn(nested)), Some(Response::ResponseTxn(response))) => {
                remove_txn_leases(version, nested, response);
            }
            _ => {}
        }
    }
}
