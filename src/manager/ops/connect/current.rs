//! Decides whether a command uses a spec file or the spec that the agents hold.

use std::{fs, path::Path};

use spec::{ClusterSpec, Loaded};
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::{
    address::context_of,
    ask::applied_spec,
    without_spec::{self, Reached},
};
use crate::{connect::options::AgentOptions, outcome::Failure};

/// The default spec file.
pub const DEFAULT: &str = "cluster.toml";

/// The spec that a command works with.
#[derive(Debug)]
pub struct CurrentSpec {
    pub loaded: Loaded,
    /// The revision, if the agents supplied the spec. There is then no file to write to.
    pub revision: Option<u64>,
    /// The agent that was asked for the spec.
    pub agent: Option<AgentClient<Channel>>,
    /// Whether a context identified the cluster.
    pub is_from_context: bool,
}

/// Loads the spec file. If the default file is absent, returns the spec that the agents hold.
///
/// # Errors
/// The file is invalid, a named file is missing, or the selected context is another cluster's.
pub async fn current_spec(
    file: &Path,
    agent_options: &AgentOptions,
) -> Result<CurrentSpec, Failure> {
    if let Some(loaded) = crate::workstation::ask(|it| it.spec()) {
        return Ok(CurrentSpec { loaded, revision: None, agent: None, is_from_context: false });
    }
    if is_missing(file) {
        return from_agents(file, agent_options).await;
    }
    let loaded = spec::load(file)?;
    context_of(&loaded.spec, &agent_options.tls)?;
    Ok(CurrentSpec { loaded, revision: None, agent: None, is_from_context: false })
}

/// Like [`current_spec`], but tolerates errors in the file. Use the result only to find the agents.
pub async fn current_spec_despite_errors(
    file: &Path,
    agent_options: &AgentOptions,
) -> Result<ClusterSpec, Failure> {
    if is_missing(file) {
        return Ok(from_agents(file, agent_options).await?.loaded.spec);
    }
    let spec = spec::load_despite_errors(file)?;
    context_of(&spec, &agent_options.tls)?;
    Ok(spec)
}

/// Like [`current_spec`], for commands that do not change the cluster according to the spec:
/// `--context` outranks a default file of another cluster.
pub async fn spec_to_read(
    file: &Path,
    agent_options: &AgentOptions,
) -> Result<CurrentSpec, Failure> {
    if is_unused(file, agent_options) {
        return from_agents(file, agent_options).await;
    }
    current_spec(file, agent_options).await
}

async fn from_agents(file: &Path, agent_options: &AgentOptions) -> Result<CurrentSpec, Failure> {
    let Some(Reached { mut agent, context }) =
        Box::pin(without_spec::search(agent_options)).await?
    else {
        return Err(no_cluster(file));
    };
    let is_from_context = context.is_some();
    if let Some(applied) = applied_spec(&mut agent, "").await? {
        let loaded = spec::parse(applied.source.as_ref(), &applied.text)?;
        let (revision, agent) = (Some(applied.revision), Some(agent));
        return Ok(CurrentSpec { loaded, revision, agent, is_from_context });
    }
    // Before the first apply, only the file that the context was created from describes the cluster.
    let saved = context.and_then(|context| {
        spec::load(context.spec.as_ref()?)
            .ok()
            .filter(|loaded| loaded.spec.name == context.cluster_name())
    });
    let loaded =
        saved.ok_or_else(|| without_file(file, "The agent holds no spec; pass --file."))?;
    Ok(CurrentSpec { loaded, revision: None, agent: Some(agent), is_from_context })
}

/// The error if there is no spec file, no agent on this host and no current context.
pub(super) fn no_cluster(file: &Path) -> Failure {
    let advice = "This machine has no agent and no current context. To use a running cluster, \
                  pass `--agent HOST` or run `etcd-manager context add --agent HOST`. To select \
                  a saved context, run `etcd-manager context use NAME`. To replace a lost \
                  workstation, see docs/handbook/disasters.md.\n\
                  For an etcd that is not managed, pass `--endpoints URLS` to status, doctor, \
                  backup create, backup usage or restore --prefix (docs/start/any-etcd.md), or \
                  take it over with `etcd-manager adopt`.";
    without_file(file, advice)
}

/// The error of loading an absent file, followed by advice.
fn without_file(file: &Path, advice: &str) -> Failure {
    match spec::load(file).map_err(Failure::from) {
        Err(Failure { code, text, .. }) => {
            Failure::new(code, format!("{}\n{advice}", text.trim_end()))
        }
        Ok(_) => Failure::failed(advice),
    }
}

/// Whether the default spec file is meant and is absent. An empty file counts as absent:
/// `etcd-manager spec > cluster.toml` creates one.
pub fn is_missing(file: &Path) -> bool {
    file == Path::new(DEFAULT) && fs::metadata(file).map_or(true, |found| found.len() == 0)
}

/// Whether the default spec file is absent, or `--context` selects another cluster.
pub(super) fn is_unused(file: &Path, agent_options: &AgentOptions) -> bool {
    let is_other = |_| {
        !spec::load_despite_errors(file)
            .is_ok_and(|spec| context_of(&spec, &agent_options.tls).is_ok())
    };
    is_missing(file)
        || file == Path::new(DEFAULT) && agent_options.tls.context().is_some_and(is_other)
}
