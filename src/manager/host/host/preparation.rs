//! This host's part in a restore that is being prepared, and the progress of its long steps. Both
//! exist only in memory, so an agent that restarts never trusts prepared files.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use base::{MemberId, shown_transfer};
use control::recovery::{Image, SnapshotFile, VoterLocation};
use lineage::{Blueprint, Choice};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

/// The leader agent's request to prepare. It expires unless the leader keeps repeating it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreparationRequest {
    /// Identifies the operator's command.
    pub id: u64,
    pub spec_revision: u64,
    /// The choice that the restore is expected to make.
    pub choice: Choice,
    pub voters: BTreeMap<MemberId, VoterLocation>,
    pub file: SnapshotFile,
    /// Whether the file was made for this restore, so that it can be linked instead of copied.
    pub is_temporary: bool,
    /// Absent until the seed's host has tested the image.
    pub target: Option<(Image, Blueprint)>,
}

/// A host's answer to a [`PreparationRequest`].
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct PreparationReport {
    /// The tested image, on the seed's host.
    pub image: Option<Image>,
    /// Set when the host has built its directories, or has failed.
    pub result: Option<Result<(), String>>,
    /// The current step, and the bytes that it has written. Also reported during a recovery.
    pub activity: Option<(String, u64)>,
}

/// A prepared data directory.
#[derive(Debug, Clone, Default)]
pub(crate) struct PreparedMember {
    /// The flag that selected the format of stock etcd.
    pub(crate) stock_flag: Option<String>,
    /// The output of `etcd-node restore`.
    pub(crate) output: String,
}

#[derive(Debug)]
pub(crate) struct Preparation {
    /// Without its target.
    pub(crate) request: PreparationRequest,
    pub(crate) target: std::sync::OnceLock<(Image, Blueprint)>,
    /// When the leader agent last repeated the request.
    pub(crate) renewed: Mutex<Instant>,
    pub(crate) cancellation: Cancellation,
    pub(crate) report: Mutex<PreparationReport>,
    pub(crate) members: Mutex<BTreeMap<String, PreparedMember>>,
}

/// Asks blocking work to stop. Clones share the flag.
#[derive(Debug, Clone, Default)]
pub(crate) struct Cancellation(Arc<AtomicBool>);

impl Cancellation {
    pub(crate) fn cancel(&self) {
        self.0.store(true, Ordering::Release);
    }

    pub(crate) fn is_cancelled(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }
}

/// The running steps, by the file or directory that each writes.
#[derive(Debug, Default)]
pub(crate) struct Activities(Mutex<BTreeMap<PathBuf, (&'static str, u64, Instant)>>);

/// Ends the step when it is dropped.
pub(crate) struct Activity<'a>(&'a Activities, PathBuf);

impl Activities {
    /// `bytes` is the expected size of `output`.
    pub(crate) fn start(&self, text: &'static str, output: &Path, bytes: u64) -> Activity<'_> {
        self.0.lock().insert(output.to_owned(), (text, bytes, Instant::now()));
        Activity(self, output.to_owned())
    }

    /// Describes one of the steps, and returns the bytes that it has written.
    pub(crate) fn current(&self) -> Option<(String, u64)> {
        let (output, (text, total, started)) = self.0.lock().clone().pop_first()?;
        let written = allocated_bytes(&output);
        let amount = shown_transfer(written.min(total), total, started.elapsed());
        Some((format!("{text}: {amount}"), written))
    }
}

impl Drop for Activity<'_> {
    fn drop(&mut self) {
        self.0.0.lock().remove(&self.1);
    }
}

/// A store grows in large sparse steps, so its length does not show the progress.
fn allocated_bytes(path: &Path) -> u64 {
    let Ok(metadata) = path.symlink_metadata() else { return 0 };
    if !metadata.is_dir() {
        return std::os::unix::fs::MetadataExt::blocks(&metadata).saturating_mul(512);
    }
    path.read_dir().into_iter().flatten().flatten().map(|it| allocated_bytes(&it.path())).sum()
}
