//! Archives the state of a host that left its cluster before the CA was replaced, so that the host
//! can enrol as a new one. Nothing is deleted (R4).

use std::{
    io,
    path::{Path, PathBuf},
};

use agent::{AgentError, enrol::Token};
use disk::Directory;
use spec::agent_file::{self, AgentFile};
use supervise::{NodeDir, dirs::make_private, discover, process::data_dir_owner};

use crate::{connect::offline, session::Session};

/// The reason why the state of a host with another CA is not archived.
#[derive(Debug, thiserror::Error)]
pub(super) enum Obstacle {
    #[error(
        "this host trusts another CA, and the token does not show that it was removed. If the token is from before a CA rotation, create a new one. If the host no longer serves any cluster, run `service etcd stop`, move away {}, {}, {} and the nodes' data directories, and run `join` again",
        .0[0].display(), .0[1].display(), .0[2].display()
    )]
    MayBeMember([PathBuf; 3]),
    #[error(
        "this host was removed before the CA was replaced. Pass --again to archive its old state and enrol it"
    )]
    NotRequested,
    #[error(
        "node {0} is still running here. If `etcd-manager status` on the workstation does not list this host, run `service etcd stop` here, then repeat this command"
    )]
    NodeRuns(String),
    #[error("cannot stop the agent: {}", base::ErrorChain(.0.as_ref()))]
    Agent(Box<AgentError>),
    #[error("cannot find the old data directories: {0}")]
    Unreadable(String),
    #[error("cannot archive {}: {cause}. Fix that, then repeat this command", dir.display())]
    Archive { dir: PathBuf, cause: io::Error },
}

/// Whether the host still has the issuer from before it left the cluster.
pub(super) fn is_replaced(certificates: &Path, token: &Token) -> bool {
    let issuer = tls::issuer::installed(certificates).ok().flatten();
    issuer.is_some_and(|issuer| token.replaces == Some(base::hex(&issuer.serial)))
}

/// Checks that a host that shares no CA with the token has left the token's cluster. Neither another
/// cluster's token nor one from before a rotation can name the host's current issuer.
pub(super) fn check(
    file: &AgentFile,
    certificates: &Path,
    token: &Token,
    again: bool,
) -> Result<(), Obstacle> {
    if !is_replaced(certificates, token) {
        return Err(Obstacle::MayBeMember(agent_dirs(file, certificates)));
    }
    if !again {
        return Err(Obstacle::NotRequested);
    }
    check_no_node_runs(file)
}

fn check_no_node_runs(file: &AgentFile) -> Result<(), Obstacle> {
    let state_dir = file.state_dir.canonicalize().unwrap_or_else(|_| file.state_dir.clone());
    // A container on this machine may run other nodes under the same path.
    let is_here = |name: &String| NodeDir::of(&state_dir, name).root().exists();
    discover::nodes_with_shim(&state_dir)
        .into_iter()
        .find(is_here)
        .map(Obstacle::NodeRuns)
        .map_or(Ok(()), Err)
}

/// The certificates come last: while they are in place, an interrupted command can be repeated.
fn agent_dirs(file: &AgentFile, certificates: &Path) -> [PathBuf; 3] {
    let records = file.record_dir.clone();
    let records = records.unwrap_or_else(|| agent_file::default_record_dir(&file.state_dir));
    [records, file.state_dir.clone(), certificates.to_owned()]
}

/// Stops the agent and archives its directories. A host that was removed while it was down also
/// has its members' data.
pub(super) async fn archive(
    file: &AgentFile,
    certificates: &Path,
    session: &mut Session,
) -> Result<(), Obstacle> {
    let environment = &*session.environment();
    let (disk, state_dir) = (&*environment.disk, &file.state_dir);
    let failed = |dir: &Path, cause| Obstacle::Archive { dir: dir.to_owned(), cause };
    make_private(disk, state_dir).map_err(|cause| failed(state_dir, cause))?;
    let excluded = agent::exclude_agent(disk, state_dir).await;
    let _lock = excluded.map_err(|error| Obstacle::Agent(Box::new(error)))?;
    // The agent may have started a node since the first check.
    check_no_node_runs(file)?;
    let state = offline::state(&environment.disk, state_dir);
    let state = state.map_err(|failure| Obstacle::Unreadable(failure.text))?;
    let mut dirs = Vec::new();
    for (name, record) in &state.nodes {
        let is_here = record.host.as_ref() == Some(&file.host);
        let Some(paths) = record.paths().filter(|_| is_here) else { continue };
        if data_dir_owner(&paths.data_dir).is_some() {
            return Err(Obstacle::NodeRuns(name.clone()));
        }
        for dir in std::iter::once(paths.data_dir).chain(paths.wal_dir) {
            let allowed = file.allow.permits_archive(&dir, &file.host);
            allowed.map_err(|reason| failed(&dir, io::Error::other(reason)))?;
            dirs.push(dir);
        }
    }
    for dir in dirs.into_iter().chain(agent_dirs(file, certificates)) {
        let label = dir.file_name().unwrap_or_default().to_string_lossy();
        let archived = Directory::find(&dir).and_then(|found| found.archive(disk, &label));
        if let Some(path) = archived.map_err(|cause| failed(&dir, cause))? {
            session.line(&format!("archived {} as {}", dir.display(), path.display()));
        }
    }
    Ok(())
}
