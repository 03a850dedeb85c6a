//! Runs an offline `etcd-node` command, and stops it before it fills its disk.

use std::{io, path::Path};

use base::shown_bytes;
use disk::{Disk, RealDisk};
use supervise::child;

use crate::host::preparation::Cancellation;

/// What a recovery leaves free on a tight disk: a WAL segment, and room for the agent's records.
pub const RECOVERY_RESERVE: u64 = 80 << 20;

/// Fails with `StorageFull` if less than `reserve` is free on the disk of `output`. The caller
/// removes the output.
pub(crate) fn run(
    program: &Path,
    arguments: &[String],
    output: &Path,
    reserve: u64,
    cancellation: &Cancellation,
) -> io::Result<Vec<u8>> {
    child::tool_while(program, arguments, &|| {
        if cancellation.is_cancelled() {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "the restore was cancelled"));
        }
        let free = output.ancestors().find_map(|dir| RealDisk.free_bytes(dir).ok());
        if free.is_none_or(|free| free >= reserve) {
            return Ok(());
        }
        let (path, reserve) = (output.display(), shown_bytes(reserve));
        let text =
            format!("not enough disk space to build {path} and leave a reserve of {reserve}");
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    })
}
