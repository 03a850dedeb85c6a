//! Validates client requests before they are proposed, like etcd's API layer. See
//! docs/internals/etcd-behaviour.md, "Keys and transactions".

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use wire::etcdserverpb::{
    DeleteRangeRequest, InternalRaftRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    range_request::{SortOrder, SortTarget},
    request_op::Request,
};

use crate::error::ApiError;

/// The most levels of transactions inside a proposed transaction. Earlier releases decode at most
/// 100 nested messages in an entry, and exit if it has more. The outermost transaction and its
/// innermost operation take three, and each level takes two.
pub const NESTING_MAX: usize = 48;

/// The longest key in a bbolt file, and thus in a snapshot. Users and roles are stored by name.
const NAME_BYTES_MAX: usize = 32 * 1024;

/// The server's limits on requests.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum number of operations in a transaction, including nested ones (`--max-txn-ops`).
    pub max_txn_ops: usize,
    /// Whether an unknown sort order or target is an error, as from etcd 3.6 on.
    pub checks_sort_options: bool,
}

impl Default for Limits {
    fn default() -> Self {
        Self { max_txn_ops: 128, checks_sort_options: false }
    }
}

/// Checks a range read.
///
/// # Errors
/// `EmptyKey`, `InvalidSortOption`.
pub fn range(request: &RangeRequest, limits: &Limits) -> Result<(), ApiError> {
    key(&request.key)?;
    let is_known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    if limits.checks_sort_options && !is_known {
        return Err(ApiError::InvalidSortOption);
    }
    Ok(())
}

/// Checks a put.
///
/// # Errors
/// `EmptyKey`, `ValueProvided`, `LeaseProvided`.
pub fn put(request: &PutRequest) -> Result<(), ApiError> {
    key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(ApiError::ValueProvided);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(ApiError::LeaseProvided);
    }
    Ok(())
}

/// Checks a deletion.
///
/// # Errors
/// `EmptyKey`.
pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), ApiError> {
    key(&request.key)
}

/// Validates the name of a new user or role.
///
/// # Errors
/// `Other` for a name that would stop stock members, and that no snapshot could hold.
pub fn names(request: &InternalRaftRequest) -> Result<(), ApiError> {
    let users = request.auth_user_add.iter().map(|user| &user.name);
    let roles = request.auth_role_add.iter().map(|role| &role.name);
    if users.chain(roles).any(|name| name.len() > NAME_BYTES_MAX) {
        return Err(ApiError::Other(format!(
            "auth: the name is longer than {NAME_BYTES_MAX} bytes"
        )));
    }
    Ok(())
}

/// Validates a transaction and all its operations.
///
/// # Errors
/// `TooManyOps`, `EmptyKey`, `KeyNotFound` for an empty operation, `DuplicateKey`,
/// `NestedTooDeeply`, or an error from an operation's own check.
pub fn txn(request: &TxnRequest, limits: &Limits) -> Result<(), ApiError> {
    operations(request, limits, 0)?;
    branch(&request.success)?;
    branch(&request.failure)?;
    Ok(())
}

/// Whether the transaction only reads, so that it can bypass the log. A nested transaction counts
/// as a write.
#[must_use]
pub fn txn_is_read_only(request: &TxnRequest) -> bool {
    both(request).all(|op| matches!(op.request, Some(Request::RequestRange(_))))
}

/// Whether a read-only transaction may be answered without a barrier: all its ranges are serializable.
#[must_use]
pub fn txn_is_serializable(request: &TxnRequest) -> bool {
    both(request)
        .all(|op| matches!(&op.request, Some(Request::RequestRange(range)) if range.serializable))
}

fn both(request: &TxnRequest) -> impl Iterator<Item = &RequestOp> {
    request.success.iter().chain(&request.failure)
}

fn key(key: &[u8]) -> Result<(), ApiError> {
    if key.is_empty() { Err(ApiError::EmptyKey) } else { Ok(()) }
}

fn operations(request: &TxnRequest, limits: &Limits, depth: usize) -> Result<(), ApiError> {
    if depth > NESTING_MAX {
        return Err(ApiError::NestedTooDeeply);
    }
    let count = request.compare.len().max(request.success.len()).max(request.failure.len());
    let max_txn_ops = limits.max_txn_ops.checked_sub(count).ok_or(ApiError::TooManyOps)?;
    let nested = Limits { max_txn_ops, ..*limits };
    for compare in &request.compare {
        key(&compare.key)?;
    }
    for op in both(request) {
        match &op.request {
            Some(Request::RequestRange(request)) => range(request, limits)?,
            Some(Request::RequestPut(request)) => put(request)?,
            Some(Request::RequestDeleteRange(request)) => delete_range(request)?,
            Some(Request::RequestTxn(request)) => operations(request, &nested, depth + 1)?,
            None => return Err(ApiError::KeyNotFound),
        }
    }
    Ok(())
}

/// The keys put and the intervals deleted by one branch, including its nested transactions.
#[derive(Default)]
struct Changes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Intervals,
}

impl<'a> Changes<'a> {
    fn put(&mut self, key: &'a [u8]) -> Result<(), ApiError> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(ApiError::DuplicateKey);
        }
        Ok(())
    }
}

fn branch(ops: &[RequestOp]) -> Result<Changes<'_>, ApiError> {
    let mut changes = Changes::default();
    for op in ops {
        if let Some(Request::RequestDeleteRange(request)) = &op.request {
            changes.deletes.insert(&request.key, &request.range_end);
        }
    }
    for op in ops {
        if let Some(Request::RequestTxn(request)) = &op.request {
            branch_nested(request, &mut changes)?;
        }
    }
    for op in ops {
        if let Some(Request::RequestPut(request)) = &op.request {
            changes.put(&request.key)?;
        }
    }
    Ok(changes)
}

/// The two branches of a nested transaction exclude each other, so both may put the same key.
fn branch_nested<'a>(request: &'a TxnRequest, changes: &mut Changes<'a>) -> Result<(), ApiError> {
    let success = branch(&request.success)?;
    let failure = branch(&request.failure)?;
    for key in &success.puts {
        changes.put(key)?;
    }
    for key in &failure.puts {
        if success.puts.contains(key) {
            continue;
        }
        changes.put(key)?;
    }
    changes.deletes.absorb(success.deletes);
    changes.deletes.absorb(failure.deletes);
    Ok(())
}

/// Deleted intervals `[begin, end)`, kept disjoint so that a look-up is logarithmic.
#[derive(Default)]
struct Intervals(BTreeMap<Vec<u8>, Vec<u8>>);

impl Intervals {
    /// Adds the interval that a deletion covers. As in etcd, a `range_end` of one zero byte is
    /// treated as the empty interval `[key, "\0")` rather than as unbounded. Clients may rely on
    /// combining a put with a delete of everything.
    fn insert(&mut self, key: &[u8], range_end: &[u8]) {
        if range_end.is_empty() {
            let mut end = key.to_vec();
            end.push(0);
            self.insert_interval(key.to_vec(), end);
        } else if key < range_end {
            self.insert_interval(key.to_vec(), range_end.to_vec());
        }
    }

    fn insert_interval(&mut self, mut begin: Vec<u8>, mut end: Vec<u8>) {
        while let Some((other, other_end)) = self
            .0
            .range::<Vec<u8>, _>(..=&end)
            .next_back()
            .filter(|(_, other_end)| **other_end >= begin)
            .map(|(other, other_end)| (other.clone(), other_end.clone()))
        {
            self.0.remove(&other);
            begin = begin.min(other);
            end = end.max(other_end);
        }
        self.0.insert(begin, end);
    }

    fn absorb(&mut self, other: Self) {
        for (begin, end) in other.0 {
            self.insert_interval(begin, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let upto = (Bound::Unbounded, Bound::Included(key));
        self.0.range::<[u8], _>(upto).next_back().is_some_and(|(_, end)| key < end.as_slice())
    }
}

#[cfg(test)]
mod tests;
