//! The seed's log as a snapshot file, and the interface through which the agent adds backups and deltas to it.

use std::{
    io,
    path::{Path, PathBuf},
};

use futures::future::BoxFuture;
use lineage::{Attempt, SeedState};
use serde::{Deserialize, Serialize};

use crate::{
    error::BoxError,
    recovery::watched_tool::{self, RECOVERY_RESERVE},
};

/// Describes the snapshot file from which all members of a new generation are restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImageFacts {
    /// Hexadecimal digest.
    pub sha256: String,
    pub bytes: u64,
    /// The revision of its key space.
    pub revision: i64,
    /// Whether the seed's host still has to verify it, which it does while the hosts build from it.
    #[serde(default)]
    pub is_unverified: bool,
}

/// The output of `etcd-node image`.
#[derive(Debug, Clone, Deserialize)]
pub struct LogImage {
    #[serde(flatten)]
    pub file: ImageFacts,
    /// The states that the log leads to.
    pub log: SeedState,
}

/// The log of a stopped seed.
#[tonic::async_trait]
pub trait SeedLog: Sync {
    /// The file in which the image is prepared.
    fn draft(&self) -> &Path;

    /// Replaces the draft with the state at the end of the log, or before the first entry that raises the revision above `until`.
    ///
    /// # Errors
    /// The log is not the one that was chosen, or the disk fails.
    async fn image(&self, until: Option<i64>) -> io::Result<LogImage>;
}

/// The log in a data directory, which `etcd-node image` reads.
#[derive(Debug, Clone)]
pub(super) struct StoredLog {
    pub(super) program: PathBuf,
    /// The arguments that name the log.
    pub(super) arguments: Vec<String>,
    pub(super) draft: PathBuf,
}

#[tonic::async_trait]
impl SeedLog for StoredLog {
    fn draft(&self) -> &Path {
        &self.draft
    }

    async fn image(&self, until: Option<i64>) -> io::Result<LogImage> {
        let (program, mut arguments) = (self.program.clone(), self.arguments.clone());
        arguments.push(format!("--out={}", self.draft.display()));
        arguments.extend(until.map(|revision| format!("--until-revision={revision}")));
        let draft = self.draft.clone();
        let output = tokio::task::spawn_blocking(move || {
            watched_tool::run(&program, &arguments, &draft, RECOVERY_RESERVE, &Default::default())
        });
        Ok(serde_json::from_slice(&output.await.map_err(io::Error::other)??)?)
    }
}

/// Makes the image of a recovery from the seed's log and from backups and deltas, which only the agent can reach.
pub trait Salvager: Send + Sync {
    /// Writes the image to [`SeedLog::draft`]. An error becomes the outcome of the task.
    fn salvage<'a>(
        &'a self,
        attempt: Attempt,
        log: &'a dyn SeedLog,
    ) -> BoxFuture<'a, Result<ImageFacts, BoxError>>;

    /// Writes the snapshot that `recipe` describes to a new file, from this host's own backups.
    fn unpack<'a>(&'a self, recipe: &'a str, to: &'a Path) -> BoxFuture<'a, Result<(), BoxError>>;
}
