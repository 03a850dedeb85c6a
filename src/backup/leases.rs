//! Leases whose granted TTL could not be recorded: how a delta marks them, and how a restore finds and limits them.

use std::{io, ops::ControlFlow, path::Path};

use disk::Disk;
use prost::Message as _;
use wire::leasepb::Lease;

use crate::snapshot::{append_digest, bolt_error};

/// The TTL in seconds that stands for an unknown one. It is the longest that etcd grants, so no restored key expires early.
pub const UNKNOWN_TTL: i64 = 9_000_000_000;

/// Returns the IDs of the leases in a snapshot file that have [`UNKNOWN_TTL`].
pub fn leases_of_unknown_ttl(disk: &dyn Disk, snapshot: &Path) -> io::Result<Vec<i64>> {
    let leases = leases_in(disk, snapshot)?;
    Ok(leases.iter().filter(|it| it.ttl == UNKNOWN_TTL).map(|it| it.id).collect())
}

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

/// Replaces [`UNKNOWN_TTL`] in a snapshot file with `ttl` seconds. If it has such leases, the file
/// is rewritten, which needs space for a second copy. After an error it is unchanged.
pub fn set_unknown_ttls(disk: &dyn Disk, snapshot: &Path, ttl: i64) -> io::Result<()> {
    if leases_of_unknown_ttl(disk, snapshot)?.is_empty() {
        return Ok(());
    }
    let mut next = snapshot.as_os_str().to_owned();
    next.push(".ttl");
    let next = Path::new(&next);
    let written = copy_with_ttl(disk, snapshot, next, ttl)
        .map_err(bolt_error)
        .and_then(|()| append_digest(disk, next))
        .and_then(|()| disk.rename(next, snapshot));
    if written.is_err() {
        disk.remove_file(next).unwrap_or_default();
    }
    written
}

fn copy_with_ttl(disk: &dyn Disk, from: &Path, to: &Path, ttl: i64) -> Result<(), bolt::BoltError> {
    let (reader, mut writer) = (bolt::Reader::open(disk, from)?, bolt::Writer::create(disk, to)?);
    for bucket in reader.buckets()? {
        writer.bucket(&bucket)?;
        let mut written = Ok(());
        reader.scan(&bucket, &mut |key, row| {
            written = match (bucket == b"lease").then(|| Lease::decode(row)) {
                Some(Ok(Lease { id, ttl: UNKNOWN_TTL, .. })) => {
                    writer.put(key, &Lease { id, ttl, remaining_ttl: 0 }.encode_to_vec())
                }
                _ => writer.put(key, row),
            };
            if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        written?;
    }
    writer.finish().map(drop)
}
