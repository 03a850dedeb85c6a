//! Recognises a node that has lost its key space. It keeps running while it asks the other members for theirs, but answers no client.

use disk::Disk;
use supervise::{Cause, NodeState};

use crate::probe::Probe;

/// Written by `etcd-node` (docs/on-disk.md).
const LOST_NOTE: &str = "member/kv/lost";

/// Whether the node cannot serve until another member provides a key space.
pub(crate) fn is_lost(disk: &dyn Disk, node: &NodeState, probe: &Probe) -> bool {
    match node.phase.running() {
        Some(run) => {
            probe.status.known().is_none()
                && disk.exists(&run.data_dir.join(LOST_NOTE)).unwrap_or(false)
        }
        None => node.last_end.as_ref().is_some_and(|end| end.cause == Cause::KeySpaceLost),
    }
}
