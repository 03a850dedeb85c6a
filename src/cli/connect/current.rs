//! Decides whether a command uses a spec file or the spec that the agents hold.

use std::{fs, path::Path};

use clap::{ArgMatches, Command, parser::ValueSource};
use spec::{ClusterSpec, Loaded};
use tonic::transport::Channel;
use wire::agentpb::agent_client::AgentClient;

use super::{
    address::context_of,
    ask::applied_spec,
    this_host,
    without_spec::{self, Reached},
};
use crate::{
    options::{AgentOption, TlsOption},
    outcome::Failure,
};

/// The default spec file.
pub(crate) const DEFAULT: &str = "cluster.toml";
/// The commands that accept `--file cluster.toml` for a missing file, and then use `--agent` or
/// this host's agent. Existing scripts rely on that.
#[rustfmt::skip]
const LENIENT: [&str; 14] = [
    "backup", "defrag", "env", "events", "flags", "logs", "pause", "report", "restart", "resume",
    "spec", "start", "status", "stop",
];
/// The commands that write a new spec file.
const CREATING: [&str; 2] = ["adopt", "init"];

/// The spec that a command works with.
#[derive(Debug)]
pub(crate) struct CurrentSpec {
    pub(crate) loaded: Loaded,
    /// The revision, if the agents supplied the spec. There is then no file to write to.
    pub(crate) revision: Option<u64>,
    /// The agent that was asked for the spec.
    pub(crate) agent: Option<AgentClient<Channel>>,
    /// Whether a context identified the cluster.
    pub(crate) is_from_context: bool,
}

/// Loads the spec file. If the default file is absent, returns the spec that the agents hold.
///
/// # Errors
/// The file is invalid, a named file is missing, or the selected context is another cluster's.
pub(crate) async fn current_spec(file: &Path, reach: &AgentOption) -> Result<CurrentSpec, Failure> {
    if is_missing(file) {
        return from_agents(file, reach).await;
    }
    let loaded = spec::load(file)?;
    context_of(&loaded.spec, &reach.means)?;
    Ok(CurrentSpec { loaded, revision: None, agent: None, is_from_context: false })
}

/// Like [`current_spec`], but tolerates errors in the file. Use the result only to find the agents.
pub(crate) async fn current_spec_despite_mistakes(
    file: &Path,
    reach: &AgentOption,
) -> Result<ClusterSpec, Failure> {
    if is_missing(file) {
        return Ok(from_agents(file, reach).await?.loaded.spec);
    }
    let spec = spec::load_despite_mistakes(file)?;
    context_of(&spec, &reach.means)?;
    Ok(spec)
}

/// Like [`current_spec`], for commands that do not change the cluster according to the spec:
/// `--context` outranks a default file of another cluster.
pub(crate) async fn spec_to_read(file: &Path, reach: &AgentOption) -> Result<CurrentSpec, Failure> {
    if is_unused(file, reach) {
        return from_agents(file, reach).await;
    }
    current_spec(file, reach).await
}

async fn from_agents(file: &Path, reach: &AgentOption) -> Result<CurrentSpec, Failure> {
    let Some(Reached { mut agent, context }) = Box::pin(without_spec::search(reach)).await? else {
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
        spec::load(&context.spec?).ok().filter(|loaded| loaded.spec.name == context.name)
    });
    let loaded = saved.ok_or_else(|| {
        without_file(file, "The agent holds no spec, or is too old to report it; pass --file.")
    })?;
    Ok(CurrentSpec { loaded, revision: None, agent: Some(agent), is_from_context })
}

/// The error if there is no spec file, no agent on this host and no current context.
pub(super) fn no_cluster(file: &Path) -> Failure {
    let advice = "This machine has no agent and no current context. To use a running cluster, \
                  pass `--agent HOST` or run `etcd-manager context add --agent HOST`. To select \
                  a saved context, run `etcd-manager context use NAME`.";
    without_file(file, advice)
}

/// The error of loading an absent file, followed by advice.
fn without_file(file: &Path, advice: &str) -> Failure {
    match spec::load(file).map_err(Failure::from) {
        Err(Failure { code, text }) => Failure::new(code, format!("{}\n{advice}", text.trim_end())),
        Ok(_) => Failure::failed(advice),
    }
}

/// Whether the default spec file is meant and is absent. An empty file counts as absent:
/// `etcd-manager spec > cluster.toml` creates one.
pub(crate) fn is_missing(file: &Path) -> bool {
    file == Path::new(DEFAULT) && fs::metadata(file).map_or(true, |found| found.len() == 0)
}

/// Whether the default spec file is absent, or `--context` selects another cluster.
pub(super) fn is_unused(file: &Path, reach: &AgentOption) -> bool {
    let is_other = |name| !spec::load_despite_mistakes(file).is_ok_and(|spec| spec.name == name);
    is_missing(file) || file == Path::new(DEFAULT) && reach.means.context().is_some_and(is_other)
}

/// Enforces the rules that depend on whether a value was typed or is a default: a named spec file
/// is never replaced by a context, and only a typed `--context` outranks the default file.
pub(crate) fn check_selection(program: &Command, matches: &ArgMatches) -> Result<(), Failure> {
    let Some(name) = matches.subcommand_name() else { return Ok(()) };
    let (mut command, mut matches) = (program, matches);
    while let Some((name, inner)) = matches.subcommand()
        && let Some(found) = command.find_subcommand(name)
    {
        (command, matches) = (found, inner);
    }
    let has = |id: &str| command.get_arguments().any(|argument| argument.get_id() == id);
    let is_typed = |id: &str| has(id) && matches.value_source(id) == Some(ValueSource::CommandLine);
    let value = |id: &str| matches.try_get_raw(id).ok().flatten()?.next();
    if !has("context") || CREATING.contains(&name) {
        return Ok(());
    }
    let named = ["file", "option", "argument"].into_iter().find(|id| is_typed(id)).and_then(value);
    let context = value("context").map(|name| name.to_string_lossy().into_owned());
    let means = TlsOption { context, ..TlsOption::default() };
    let file = named.map_or_else(|| Path::new(DEFAULT), Path::new);
    if named.is_some() && is_missing(file) {
        let has_agent =
            value("agent").is_some() || means.context().is_none() && this_host::socket().is_some();
        if !(has_agent && LENIENT.contains(&name)) {
            spec::load(file)?;
        }
    }
    if means.context().is_some()
        && (named.is_some() || !is_typed("context"))
        && let Ok(spec) = spec::load_despite_mistakes(file)
    {
        context_of(&spec, &means)?;
    }
    Ok(())
}
