//! Leases whose granted TTL could not be recorded: how a delta marks them, and which TTL they get.

use std::{io, ops::ControlFlow, path::Path};

use disk::Disk;
use prost::Message as _;
use wire::leasepb::Lease;

use crate::snapshot::bolt_error;

/// The TTL in seconds that stands for an unknown one in a delta. It is the longest that etcd grants.
pub const UNKNOWN_TTL: i64 = 9_000_000_000;
/// The TTL in seconds with which such a lease is restored. It had ended before the recorder could
/// ask, so it was probably a short one, such as a lock's.
pub const SUBSTITUTE_TTL: i64 = 3600;

pub(crate) fn leases_in(disk: &dyn Disk, snapshot: &Path) -> io::Result<Vec<Lease>> {
    let mut leases = Vec::new();
    let reader = bolt::Reader::open(disk, snapshot).map_err(bolt_error)?;
    let scanned = reader.scan(b"lease", &mut |_, row| {
        leases.extend(Lease::decode(row).ok());
        ControlFlow::Continue(())
    });
    scanned.map_err(bolt_error)?;
    Ok(leases)
}
