//! Logic common to all transactions: choosing branches, checking operations in advance, and
//! evaluating read-only transactions. See docs/internals/etcd-behaviour.md, "Keys and transactions".

use base::versions::Release;
use wire::etcdserverpb::{
    RequestOp, ResponseHeader, ResponseOp, TxnRequest, TxnResponse, request_op::Request,
    response_op::Response,
};

use super::{ReadError, View, index::Span, range::KeepRecord};
use crate::{error::ApiError, lease::Lessor};

/// The branch that each transaction takes, in depth-first order. It is decided before anything is
/// written.
#[derive(Debug)]
pub(crate) struct Path(Vec<bool>);

/// Which error a transaction reports if several of its operations are invalid.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CheckOrder {
    /// That of any put before that of any range, as up to etcd 3.5.
    PutsFirst,
    /// That of the first operation, as from etcd 3.6 on.
    AsWritten,
}

impl CheckOrder {
    pub(crate) fn of(cluster: Option<Release>) -> Self {
        if cluster >= Some(Release::V3_6) { Self::AsWritten } else { Self::PutsFirst }
    }
}

/// A cursor over a [`Path`].
#[derive(Debug)]
pub(crate) struct Steps<'p>(std::slice::Iter<'p, bool>);

impl Path {
    pub(crate) fn steps(&self) -> Steps<'_> {
        Steps(self.0.iter())
    }
}

impl Steps<'_> {
    /// Returns whether the next transaction's compares succeeded, and the operations of that
    /// branch.
    pub(crate) fn enter<'r>(&mut self, request: &'r TxnRequest) -> (bool, &'r [RequestOp]) {
        let succeeded = *self.0.next().expect("the path was made from the same request");
        (succeeded, if succeeded { &request.success } else { &request.failure })
    }
}

impl View<'_> {
    /// Evaluates all compares, including nested ones, against this view.
    pub(crate) fn path(&self, request: &TxnRequest) -> Result<Path, ReadError> {
        let mut path = Vec::with_capacity(1);
        self.path_into(request, &mut path)?;
        Ok(Path(path))
    }

    fn path_into(&self, request: &TxnRequest, path: &mut Vec<bool>) -> Result<(), ReadError> {
        let succeeded = self.holds(&request.compare)?;
        path.push(succeeded);
        let ops = if succeeded { &request.success } else { &request.failure };
        for op in ops {
            if let Some(Request::RequestTxn(nested)) = &op.request {
                self.path_into(nested, path)?;
            }
        }
        Ok(())
    }

    /// Finds any error before the first write.
    pub(crate) fn check(
        &self,
        request: &TxnRequest,
        path: &Path,
        lessor: &Lessor,
        order: CheckOrder,
    ) -> Result<(), ApiError> {
        match order {
            CheckOrder::PutsFirst => {
                each(request, &mut path.steps(), &mut |op| self.check_put(op, lessor))?;
                self.check_ranges(request, path)
            }
            CheckOrder::AsWritten => each(request, &mut path.steps(), &mut |op| {
                self.check_put(op, lessor)?;
                self.check_range(op)
            }),
        }
    }

    fn check_ranges(&self, request: &TxnRequest, path: &Path) -> Result<(), ApiError> {
        each(request, &mut path.steps(), &mut |op| self.check_range(op))
    }

    fn check_put(&self, op: &RequestOp, lessor: &Lessor) -> Result<(), ApiError> {
        let Some(Request::RequestPut(put)) = &op.request else { return Ok(()) };
        if (put.ignore_value || put.ignore_lease) && self.find(&put.key).is_none() {
            return Err(ApiError::KeyNotFound);
        }
        if put.lease != 0 && lessor.lookup(put.lease).is_none() {
            return Err(ApiError::LeaseNotFound);
        }
        Ok(())
    }

    /// Unlike in a plain range, a negative revision counts as a past revision here.
    fn check_range(&self, op: &RequestOp) -> Result<(), ApiError> {
        let Some(Request::RequestRange(range)) = &op.request else { return Ok(()) };
        match range.revision {
            0 => Ok(()),
            revision if revision > self.revision => Err(ApiError::FutureRevision),
            revision if revision < self.compacted => Err(ApiError::Compacted),
            _ => Ok(()),
        }
    }

    /// Estimates how many keys [`View::txn`] will visit.
    pub(crate) fn txn_width(&self, request: &TxnRequest) -> usize {
        let compares = request
            .compare
            .iter()
            .map(|compare| self.width(Span::new(&compare.key, &compare.range_end)));
        let ops = request.success.iter().chain(&request.failure).map(|op| match &op.request {
            Some(Request::RequestRange(range)) => self.range_width(range),
            _ => 0,
        });
        compares.chain(ops).sum()
    }

    /// Evaluates a transaction that only reads.
    pub(crate) fn txn(
        &self,
        request: &TxnRequest,
        keep: &mut KeepRecord<'_>,
    ) -> Result<TxnResponse, ReadError> {
        let path = self.path(request)?;
        self.check_ranges(request, &path)?;
        let (succeeded, ops) = path.steps().enter(request);
        let mut responses = Vec::with_capacity(ops.len());
        for op in ops {
            let Some(Request::RequestRange(range)) = &op.request else {
                return Err(ApiError::Other("a write in a read-only transaction".to_owned()).into());
            };
            let response = Some(Response::ResponseRange(self.range_keeping(range, keep)?));
            responses.push(ResponseOp { response });
        }
        let header = ResponseHeader { revision: self.revision, ..Default::default() };
        Ok(TxnResponse { header: Some(header), succeeded, responses })
    }
}

/// Calls `check` with every operation on the path that is not itself a transaction.
fn each(
    request: &TxnRequest,
    steps: &mut Steps<'_>,
    check: &mut dyn FnMut(&RequestOp) -> Result<(), ApiError>,
) -> Result<(), ApiError> {
    let (_, ops) = steps.enter(request);
    for op in ops {
        if let Some(Request::RequestTxn(nested)) = &op.request {
            each(nested, steps, check)?;
        } else {
            check(op)?;
        }
    }
    Ok(())
}
