//! Offers a command's directories to [`Scratch::choose`].

use std::{io, path::PathBuf};

use backup::{Scratch, has_vanished};
use spec::ClusterSpec;

use crate::{environment::Environment, outcome::Failure};

/// Temporary space per byte of a state: the snapshot, the sorted runs, and the merged runs or the plan.
pub(crate) const SCRATCH_FACTOR: u64 = 3;

/// Whether this machine has none of the spec's nodes.
pub(crate) fn is_workstation(spec: &ClusterSpec) -> bool {
    !spec.nodes.iter().any(|node| host::is_local(&node.host))
}

/// The scratch directories of `[backup]` on this machine's mounted disks, and then `last`.
pub(crate) fn candidates(
    spec: Option<&ClusterSpec>,
    last: PathBuf,
    environment: &Environment,
) -> Vec<PathBuf> {
    let configured = spec.filter(|it| !is_workstation(it)).and_then(|spec| {
        let (backup, disk, state) =
            (spec.backup.as_ref()?, &*environment.disk, &spec.agent.state_dir);
        Some(Scratch::candidates(backup, |to| backup.is_staging || !has_vanished(disk, state, to)))
    });
    configured.into_iter().flatten().chain([last]).collect()
}

/// Chooses a directory for states of this total size. It creates none, because that could get the
/// wrong owner.
pub fn choose(
    spec: Option<&ClusterSpec>,
    bytes: u64,
    environment: &Environment,
) -> Result<Scratch, Failure> {
    let all = candidates(spec, std::env::temp_dir(), environment);
    let needed = 0..=bytes.saturating_mul(SCRATCH_FACTOR);
    Scratch::choose(&environment.watched_disk(), all, needed, false).map_err(|causes| {
        Failure::failed(format!(
            "no directory can hold temporary files ({causes}). Set TMPDIR to one that can."
        ))
    })
}

pub fn failed(scratch: &Scratch, error: &io::Error) -> Failure {
    Failure::failed(format!(
        "cannot use a temporary file in {}: {error}. Free space there, or set TMPDIR to another directory.",
        scratch.directory().display()
    ))
}
