//! What this agent saw of its host's spec file. Among several agents it is kept in the state dir, so that an edit made while
//! the agent is down is one all the same.

use std::path::{Path, PathBuf};

use control::ControlState;
use serde::{Deserialize, Serialize};
use tokio::time::{Duration, Instant};

use crate::{
    cluster::Cluster,
    spec_watch::{REMOVAL_PAUSE, load_unwritten},
};

const VERSION: u32 = 1;
/// A file that is open for writing for longer is worth a word in the status.
const OPEN_LONG: Duration = Duration::from_secs(10);

/// What was seen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seen {
    version: u32,
    file: PathBuf,
    /// Digest of its content. A touch that leaves it as it is, is no edit.
    digest: Option<String>,
    /// The last revision that it was the same as.
    base: Option<Base>,
    /// Since when somebody has it open for writing.
    #[serde(skip)]
    open_since: Option<Instant>,
    /// The last edit that takes members out, and since when it is there.
    #[serde(skip)]
    removal: Option<(String, Instant)>,
    /// The last edit whose plan is in the log.
    #[serde(skip)]
    shown: Option<String>,
}

/// A revision of the spec. An edit of a file that was never brought up to the newest one would undo what was applied
/// elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Base {
    revision: u64,
    digest: String,
}

impl Seen {
    /// As it was left. Else an embedded agent's file is what was applied last, and an agent among others takes it as it
    /// finds it: it may be an old one.
    pub(crate) fn begin(cluster: &Cluster, file: &Path) -> Self {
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
            removal: None,
            shown: None,
        };
        let Some(mut seen) = kept(cluster).filter(|kept| kept.file == file) else {
            let mut found = found;
            found.note_applied(cluster);
            found.keep(cluster);
            return found;
        };
        // An edit that was not applied is looked at again.
        if !seen.note_applied(cluster) && !seen.is_as_before() {
            seen.digest = None;
        }
        seen
    }

    /// What the file says could not be taken: it is an edit again at the next look.
    pub(crate) fn forget(&mut self, cluster: &Cluster) {
        if self.digest.take().is_some() {
            self.keep(cluster);
        }
    }

    /// Somebody has the file open for writing; what to say of it if that lasts.
    pub(crate) fn note_open(&mut self, cluster: &Cluster) -> Option<String> {
        let file = self.file.display();
        let Some(since) = self.open_since else {
            tracing::info!("{file} is open for writing; waiting until it is closed");
            self.open_since = Some(Instant::now());
            return None;
        };
        if since.elapsed() < OPEN_LONG {
            return None;
        }
        let complaint = format!(
            "{file} has been open for writing for {} s and is not read until it is closed; \
             `fuser -v {file}` shows the process",
            since.elapsed().as_secs()
        );
        // What is said of an edit in it is said again then.
        self.forget(cluster);
        Some(complaint)
    }

    /// Whether an edit that takes members out was there for long enough.
    pub(crate) fn has_rested(&mut self, digest: &str) -> bool {
        match &self.removal {
            Some((known, since)) if known == digest => since.elapsed() >= REMOVAL_PAUSE,
            _ => {
                self.removal = Some((digest.to_owned(), Instant::now()));
                false
            }
        }
    }

    /// Another edit has come between, or the file cannot be read.
    pub(crate) fn forget_removal(&mut self) {
        self.removal = None;
    }

    /// Whether the log does not have the plan of this edit yet.
    pub(crate) fn is_unshown(&mut self, digest: &str) -> bool {
        self.shown.replace(digest.to_owned()).as_deref() != Some(digest)
    }

    pub(crate) fn note_closed(&mut self) {
        self.open_since = None;
    }

    /// Whether the file was brought up to what is in force; a later edit counts as made from that revision.
    pub(crate) fn note_copy(&mut self, cluster: &Cluster) -> bool {
        let Some(Ok(loaded)) = load_unwritten(&self.file) else { return false };
        let is_copy = is_in_force(&cluster.control.state(), &loaded.digest);
        if is_copy {
            self.digest = Some(loaded.digest);
            self.note_applied(cluster);
        }
        is_copy
    }

    /// Takes in what the file says now; whether that is something else than before.
    pub(crate) fn note_content(&mut self, cluster: &Cluster, digest: &str) -> bool {
        // What it said until now may have been applied meanwhile.
        self.note_applied(cluster);
        if self.removal.as_ref().is_some_and(|(known, _)| known != digest) {
            self.forget_removal();
        }
        if self.digest.as_deref() == Some(digest) {
            return false;
        }
        self.digest = Some(digest.to_owned());
        self.keep(cluster);
        true
    }

    /// Whether the file says what is in force; then its next edit is one of that revision.
    pub(crate) fn note_applied(&mut self, cluster: &Cluster) -> bool {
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

    /// Whether an edit was taken back.
    pub(crate) fn is_as_before(&self) -> bool {
        self.base.as_ref().is_some_and(|base| Some(&base.digest) == self.digest.as_ref())
    }

    /// The revision that an edit of it changes.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.base.as_ref().map(|base| base.revision)
    }

    fn keep(&self, cluster: &Cluster) {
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

/// What the last run of this agent left. Without it an edit of that time goes unnoticed, and nothing else.
fn kept(cluster: &Cluster) -> Option<Seen> {
    cluster.group.as_ref()?;
    let bytes = disk::read_checked(&*cluster.host.settings.disk, &path(cluster)).ok()??;
    serde_json::from_slice(&bytes).ok().filter(|seen: &Seen| seen.version == VERSION)
}

fn path(cluster: &Cluster) -> PathBuf {
    cluster.host.settings.state_dir.join("spec-seen")
}

pub(crate) fn is_in_force(state: &ControlState, digest: &str) -> bool {
    state.spec.as_ref().is_some_and(|spec| spec.digest == digest)
}
