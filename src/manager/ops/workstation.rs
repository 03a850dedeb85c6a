//! Runs an operation on a [`Workstation`] other than the local machine, as `tests/simulator` does.

use std::{path::PathBuf, rc::Rc, sync::Arc};

use backup::RemoteFiles;
use bucket::Objects;
use spec::Loaded;
use tonic::transport::Channel;
use wire::agentpb::{BackupLocation, agent_client::AgentClient};

/// A machine without contexts, child processes or a CA. It reaches the network only through these
/// methods.
pub trait Workstation {
    /// The content of the spec file.
    fn spec(&self) -> Loaded;
    /// `None` if no agent answers.
    fn agent(&self) -> Option<AgentClient<Channel>>;
    /// The files that an agent has listed.
    fn files(&self, listed: &BackupLocation) -> Arc<dyn RemoteFiles>;
    fn objects(&self) -> Arc<dyn Objects>;
    /// The directory with the record of a pending rebuild.
    fn pki_dir(&self) -> PathBuf;
    /// The serial number and host of each issuer that the pending rebuild has signed.
    fn new_issuers(&self) -> Vec<(String, String)>;
}

tokio::task_local! {
    static CURRENT: Rc<dyn Workstation>;
}

/// Runs an operation on `workstation`.
pub async fn run_on<T>(workstation: Rc<dyn Workstation>, operation: impl Future<Output = T>) -> T {
    CURRENT.scope(workstation, operation).await
}

/// Whether a [`Workstation`] replaces the local machine.
pub(crate) fn is_replaced() -> bool {
    ask(|_| ()).is_some()
}

/// Asks the [`Workstation`]. `None` on the local machine.
pub(crate) fn ask<T>(question: impl FnOnce(&dyn Workstation) -> T) -> Option<T> {
    CURRENT.try_with(|it| question(&**it)).ok()
}
