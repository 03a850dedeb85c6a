//! Findings about backups that must survive a restart of the agent. Each is a file in the state
//! directory, and holds only for the cluster generation in which it was written.

use std::marker::PhantomData;

use base::Epoch;
use host::problem::ProblemCode;
use lineage::Access;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use uuid::Uuid;

use crate::cluster::AgentContext;

/// The access control that was last observed.
pub(crate) const ACCESS: Saved<Access> = Saved("recorder-access", PhantomData);

const VERSION: u32 = 1;

/// A file's name and the type of its value.
pub(crate) struct Saved<T>(&'static str, PhantomData<T>);

impl<T> Saved<T> {
    pub(crate) const fn named(file: &'static str) -> Self {
        Self(file, PhantomData)
    }
}

#[derive(Serialize, Deserialize)]
struct Content<T> {
    version: u32,
    cluster: Uuid,
    epoch: Epoch,
    value: Option<T>,
}

impl<T: Serialize + DeserializeOwned + PartialEq + Send + Sync + 'static> Saved<T> {
    pub(crate) fn load(&self, cluster: &AgentContext) -> Option<T> {
        let (settings, state) = (&cluster.host.settings, cluster.control.state());
        let bytes =
            disk::read_checked(&*settings.disk, &settings.state_dir.join(self.0)).ok()??;
        let Content { version, cluster, epoch, value } = serde_json::from_slice(&bytes).ok()?;
        let lineage = state.lineage()?;
        value.filter(|_| (version, cluster, epoch) == (VERSION, lineage.uuid, lineage.epoch))
    }

    /// Stores a value if it has changed. A failure is a warning in `status`.
    pub(crate) async fn store(&self, cluster: &AgentContext, value: Option<T>) {
        let (settings, state) = (&cluster.host.settings, cluster.control.state());
        let Some(lineage) = state.lineage().filter(|_| self.load(cluster) != value) else { return };
        let content =
            Content { version: VERSION, cluster: lineage.uuid, epoch: lineage.epoch, value };
        let (disk, file) = (settings.disk.clone(), settings.state_dir.join(self.0));
        let write = move || disk::replace_checked(&*disk, &file, &serde_json::to_vec(&content)?);
        let written = host::blocking(write).await.flatten();
        let warning = |error| format!("cannot write {} in the state directory: {error}", self.0);
        cluster.tasks.set_warning(
            "deltas",
            ProblemCode::BackupTaskFailing,
            written.err().map(warning),
        );
    }
}
