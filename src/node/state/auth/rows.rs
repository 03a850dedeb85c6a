//! Reads and writes the three auth buckets in etcd's format. See docs/internals/etcd-behaviour.md, "The
//! store's buckets".

use std::{
    collections::BTreeMap,
    ops::{Bound, ControlFlow},
};

use backend::{Backend, Bucket, WriteBatch};
use bytes::Bytes;
use prost::Message;
use wire::authpb;

use crate::{error::StateError, unknown_fields};

const ENABLED: &[u8] = b"authEnabled";
const REVISION: &[u8] = b"authRevision";

/// Whether auth is on: one byte, 1 or 0.
pub(super) fn read_enabled(backend: &Backend) -> Result<bool, StateError> {
    let row = backend.get(Bucket::Auth, ENABLED)?;
    Ok(row.is_some_and(|row| row.as_ref() == [1]))
}

/// The auth revision: eight bytes, big-endian. Zero if it was never written.
pub(super) fn read_revision(backend: &Backend) -> Result<u64, StateError> {
    let Some(row) = backend.get(Bucket::Auth, REVISION)? else { return Ok(0) };
    let bytes = <[u8; 8]>::try_from(row.as_ref());
    let bytes = bytes.map_err(|_length| damaged("the auth revision's row"))?;
    Ok(u64::from_be_bytes(bytes))
}

/// Users by name.
pub(super) fn read_users(backend: &Backend) -> Result<BTreeMap<Bytes, authpb::User>, StateError> {
    read(backend, Bucket::AuthUsers, "authpb.User")
}

/// Roles by name.
pub(super) fn read_roles(backend: &Backend) -> Result<BTreeMap<Bytes, authpb::Role>, StateError> {
    read(backend, Bucket::AuthRoles, "authpb.Role")
}

/// Reads a bucket of protobuf messages. Errors omit the row, because it may hold a password hash.
fn read<M: Message + Default>(
    backend: &Backend,
    bucket: Bucket,
    message: &str,
) -> Result<BTreeMap<Bytes, M>, StateError> {
    let mut rows = BTreeMap::new();
    let mut unreadable = false;
    backend.scan(bucket, Bound::Unbounded, Bound::Unbounded, &mut |key, value| {
        let leniently = || M::decode(unknown_fields::remove(message, value)?).ok();
        let Some(row) = M::decode(Bytes::copy_from_slice(value)).ok().or_else(leniently) else {
            unreadable = true;
            return ControlFlow::Break(());
        };
        rows.insert(Bytes::copy_from_slice(key), row);
        ControlFlow::Continue(())
    })?;
    if unreadable { Err(damaged(&format!("a row of {}", bucket.name()))) } else { Ok(rows) }
}

fn damaged(what: &str) -> StateError {
    StateError::Damaged(format!("{what} cannot be read"))
}

pub(crate) fn write_enabled(enabled: bool, batch: &mut WriteBatch) {
    batch.put(Bucket::Auth, ENABLED, Bytes::copy_from_slice(&[u8::from(enabled)]));
}

pub(super) fn write_revision(revision: u64, batch: &mut WriteBatch) {
    batch.put(Bucket::Auth, REVISION, Bytes::copy_from_slice(&revision.to_be_bytes()));
}

pub(super) fn write_user(user: &authpb::User, batch: &mut WriteBatch) {
    let name = Bytes::copy_from_slice(&user.name);
    batch.put(Bucket::AuthUsers, name, Bytes::from(user.encode_to_vec()));
}

pub(super) fn delete_user(name: &[u8], batch: &mut WriteBatch) {
    batch.delete(Bucket::AuthUsers, Bytes::copy_from_slice(name));
}

pub(super) fn write_role(role: &authpb::Role, batch: &mut WriteBatch) {
    let name = Bytes::copy_from_slice(&role.name);
    batch.put(Bucket::AuthRoles, name, Bytes::from(role.encode_to_vec()));
}

pub(super) fn delete_role(name: &[u8], batch: &mut WriteBatch) {
    batch.delete(Bucket::AuthRoles, Bytes::copy_from_slice(name));
}
