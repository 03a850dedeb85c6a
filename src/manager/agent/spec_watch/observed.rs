//! The last known state of this host's spec file. An agent in a group stores it in the state
//! directory, to detect edits made while it was down.

use std::path::{Path, PathBuf};

use control::ControlState;
use serde::{Deserialize, Serialize};
use tokio::time::{Duration, Instant};

use crate::{cluster::AgentContext, spec_watch::load_unwritten};

const VERSION: u32 = 1;
/// A file that stays open for writing this long causes a warning in `status`.
const OPEN_LONG: Duration = Duration::from_secs(10);

/// The last known state of the spec file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SpecFileState {
    version: u32,
    file: PathBuf,
    /// The digest of the content. A write that leaves it unchanged is not an edit.
    digest: Option<String>,
    /// The last spec revision that the file matched.
    base: Option<Base>,
    /// Since when the file has been open for writing.
    #[serde(skip)]
    open_since: Option<Instant>,
    /// The digest of the last edit whose plan was logged.
    #[serde(skip)]
    shown: Option<String>,
}

/// The spec revision on which edits are based. An edit of an older revision would undo changes that
/// were applied elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Base {
    revision: u64,
    digest: String,
}

impl SpecFileState {
    /// Loads the stored state. Without one, an embedded agent assumes that the file holds the
    /// applied spec. An agent in a group reads the file, which may be outdated.
    pub(crate) fn begin(cluster: &AgentContext, file: &Path) -> Self {
        let state = cluster.control.state();
        let digest = match &cluster.group {
            None => state.spec.as_ref().map(|spec| spec.digest.clone()),
            Some(_) => load_unwritten(file).and_then(Result::ok).map(|loaded| loaded.digest),
        };
        let found = Self {
            version: VERSION,
            file: file.to_owned(),
            digest,
            base: None,
            open_since: None,
            shown: None,
        };
        let Some(mut observed) = kept(cluster).filter(|kept| kept.file == file) else {
            let mut found = found;
            found.note_applied(cluster);
            found.keep(cluster);
            return found;
        };
        // Process an unapplied edit again.
        if !observed.note_applied(cluster) && !observed.is_as_before() {
            observed.digest = None;
        }
        observed
    }

    /// Makes the current content count as a new edit at the next check.
    pub(crate) fn forget(&mut self, cluster: &AgentContext) {
        if self.digest.take().is_some() {
            self.keep(cluster);
        }
    }

    /// Records that the file is open for writing. Returns a warning once that has lasted too long.
    pub(crate) fn note_open(&mut self, cluster: &AgentContext) -> Option<String> {
        let file = self.file.display();
        let Some(since) = self.open_since else {
            tracing::info!("{file} is open for writing; waiting until it is closed");
            self.open_since = Some(Instant::now());
            return None;
        };
        if since.elapsed() < OPEN_LONG {
            return None;
        }
        let warning = format!(
            "{file} has been open for writing for {} s and is not read until it is closed; \
             `fuser -v {file}` shows the process",
            since.elapsed().as_secs()
        );
        // This warning replaces any about the edit, so process the edit again later.
        self.forget(cluster);
        Some(warning)
    }

    /// Returns true once for each edit, so that its plan is logged once.
    pub(crate) fn is_unshown(&mut self, digest: &str) -> bool {
        self.shown.replace(digest.to_owned()).as_deref() != Some(digest)
    }

    pub(crate) fn note_closed(&mut self) {
        self.open_since = None;
    }

    /// Whether the file on disk now matches the committed spec. If so, later edits are based on
    /// that revision.
    pub(crate) fn note_copy(&mut self, cluster: &AgentContext) -> bool {
        let Some(Ok(loaded)) = load_unwritten(&self.file) else { return false };
        let is_copy = is_in_force(&cluster.control.state(), &loaded.digest);
        if is_copy {
            self.digest = Some(loaded.digest);
            self.note_applied(cluster);
        }
        is_copy
    }

    /// Records the file's digest, and returns whether it has changed.
    pub(crate) fn note_content(&mut self, cluster: &AgentContext, digest: &str) -> bool {
        // The previous content may have been applied in the meantime.
        self.note_applied(cluster);
        if self.digest.as_deref() == Some(digest) {
            return false;
        }
        self.digest = Some(digest.to_owned());
        self.keep(cluster);
        true
    }

    /// Whether the recorded content is the committed spec. If so, later edits are based on that
    /// revision.
    pub(crate) fn note_applied(&mut self, cluster: &AgentContext) -> bool {
        let state = cluster.control.state();
        let Some(digest) = self.digest.as_ref().filter(|digest| is_in_force(&state, digest)) else {
            return false;
        };
        let base = Some(Base { revision: state.spec_revision(), digest: digest.clone() });
        if self.base != base {
            self.base = base;
            self.keep(cluster);
        }
        true
    }

    /// Whether the file is back at its base revision.
    pub(crate) fn is_as_before(&self) -> bool {
        self.base.as_ref().is_some_and(|base| Some(&base.digest) == self.digest.as_ref())
    }

    /// The spec revision on which edits of the file are based.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.base.as_ref().map(|base| base.revision)
    }

    fn keep(&self, cluster: &AgentContext) {
        if cluster.group.is_none() {
            return;
        }
        let kept = serde_json::to_vec(self).map_err(std::io::Error::from);
        let write = |bytes: Vec<u8>| {
            disk::replace_checked(&*cluster.host.settings.disk, &path(cluster), &bytes)
        };
        if let Err(error) = kept.and_then(write) {
            tracing::warn!("cannot write {}: {error}", path(cluster).display());
        }
    }
}

/// The state that the previous run stored. Losing it only hides edits made while the agent was
/// down.
pub(super) fn kept(cluster: &AgentContext) -> Option<SpecFileState> {
    cluster.group.as_ref()?;
    let bytes = disk::read_checked(&*cluster.host.settings.disk, &path(cluster)).ok()??;
    serde_json::from_slice(&bytes)
        .ok()
        .filter(|observed: &SpecFileState| observed.version == VERSION)
}

fn path(cluster: &AgentContext) -> PathBuf {
    cluster.host.settings.state_dir.join("spec-seen")
}

pub(crate) fn is_in_force(state: &ControlState, digest: &str) -> bool {
    state.spec.as_ref().is_some_and(|spec| spec.digest == digest)
}
