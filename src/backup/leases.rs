//! Leases whose granted TTL could not be recorded: how a delta marks them, and how a restore finds them.

use std::{io, ops::ControlFlow, path::Path};

use disk::Disk;
use prost::Message as _;
use wire::leasepb::Lease;

use crate::snapshot::bolt_error;

/// The TTL in seconds that stands for an unknown one. It is the longest that etcd grants, so no restored key expires early.
pub const UNKNOWN_TTL: i64 = 9_000_000_000;

/// Returns the IDs of the leases in a snapshot file that have [`UNKNOWN_TTL`].
pub fn leases_of_unknown_ttl(disk: &dyn Disk, snapshot: &Path) -> io::Result<Vec<i64>> {
    let mut ids = Vec::new();
    let reader = bolt::Reader::open(disk, snapshot).map_err(bolt_error)?;
    let scanned = reader.scan(b"lease", &mut |_, row| {
        let lease = Lease::decode(row).ok().filter(|lease| lease.ttl == UNKNOWN_TTL);
        ids.extend(lease.map(|lease| lease.id));
        ControlFlow::Continue(())
    });
    scanned.map_err(bolt_error)?;
    Ok(ids)
}
