//! The interface through which the simulator replaces a workstation's spec file and network.

use std::{rc::Rc, sync::Arc};

use backup::RemoteFiles;
use bucket::Objects;
use spec::Loaded;
use tonic::transport::Channel;
use wire::agentpb::{BackupLocation, agent_client::AgentClient};

/// A simulated machine without contexts or an audit log.
pub trait Workstation {
    /// The content of the spec file.
    fn spec(&self) -> Loaded;
    /// `None` if no agent answers.
    fn agent(&self) -> Option<AgentClient<Channel>>;
    /// The files that an agent has listed.
    fn files(&self, listed: &BackupLocation) -> Arc<dyn RemoteFiles>;
    fn objects(&self) -> Arc<dyn Objects>;
}

tokio::task_local! {
    static CURRENT: Rc<dyn Workstation>;
}

/// Runs an operation on a simulated machine.
pub async fn run_on<T>(workstation: Rc<dyn Workstation>, operation: impl Future<Output = T>) -> T {
    CURRENT.scope(workstation, operation).await
}

/// Whether this is a simulated machine. It has no certificates, and no network besides [`Workstation`].
pub(crate) fn is_simulated() -> bool {
    ask(|_| ()).is_some()
}

/// Asks the simulated machine. `None` on a real one.
pub(crate) fn ask<T>(question: impl FnOnce(&dyn Workstation) -> T) -> Option<T> {
    CURRENT.try_with(|it| question(&**it)).ok()
}
