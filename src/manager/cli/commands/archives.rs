//! `archives list|purge`. `purge` is the only command that deletes a member's data, and it deletes
//! only the archives that the operator selects (R4).

use std::{collections::BTreeSet, io, path::PathBuf, time::Duration};

use base::shown_bytes;
use clap::{Args, Subcommand};
use host::archives::{self, Archive, Selection};
use ops::{
    connect,
    outcome::{Failure, NO_AGENT, Outcome, REFUSED, USAGE},
    reporter::{Output, Reporter},
};
use spec::{ClusterSpec, Loaded};
use tonic::transport::Channel;
use wire::agentpb::{ArchivesRequest, PurgeArchiveRequest, agent_client::AgentClient};

use crate::{
    options::{AgentArgs, SpecOption, output_format, parsed::Parsed},
    ui::{Session, Ui},
};

#[derive(Debug, Args)]
pub(crate) struct Archives {
    #[command(subcommand)]
    pub(crate) verb: ArchivesVerb,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ArchivesVerb {
    /// List archives with their age, member, cluster, size and reason
    ///
    /// Lists the archives on this machine, which needs only a spec file. With `--all-hosts`, `--agent`
    /// or a context, asks the agents for the archives on all hosts.
    List(ArchivesList),
    /// Delete archives permanently, after confirmation
    ///
    /// Finds archives in the same way as `list`. An archive must match all the given conditions.
    /// Symbolic links, and directories that are locked by a process or used by the spec, are never
    /// deleted.
    Purge(ArchivesPurge),
}

#[derive(Debug, Args)]
pub(crate) struct ArchiveLocationArgs {
    /// Also search this archive directory, for example that of a removed node with its own data-dir
    #[arg(long = "dir", value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
    /// Ask the agents on all hosts
    #[arg(long)]
    pub(crate) all_hosts: bool,
    #[command(flatten)]
    pub(crate) agent_options: Parsed<AgentArgs>,
    #[command(flatten)]
    pub(crate) spec: SpecOption,
}

#[derive(Debug, Args)]
pub(crate) struct ArchivesList {
    /// Output format
    #[arg(long, value_parser = output_format(), default_value = "text")]
    pub(crate) output: Output,
    #[command(flatten)]
    pub(crate) location: ArchiveLocationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ArchivesPurge {
    /// Archive names, as shown by `archives list`
    #[arg(required_unless_present_any = ["older_than", "keep"])]
    pub(crate) names: Vec<String>,
    /// Delete archives older than this
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    pub(crate) older_than: Option<Duration>,
    /// Keep the newest N archives of each node
    #[arg(long, value_name = "N")]
    pub(crate) keep: Option<usize>,
    /// Show what would be deleted, and delete nothing
    #[arg(long, conflicts_with = "yes")]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) location: ArchiveLocationArgs,
}

pub(crate) async fn run(arguments: &Archives, session: &mut Session) -> Result<Outcome, Failure> {
    match &arguments.verb {
        ArchivesVerb::List(list) => {
            let found = found(&list.location, session).await?;
            show(&found.archives, list.output, session)?;
            found.outcome()
        }
        ArchivesVerb::Purge(purge) => remove(purge, session).await,
    }
}

/// The archives that were found, and where they came from.
#[derive(Debug)]
struct Found {
    archives: Vec<Archive>,
    /// `None` if only this machine was searched.
    agent: Option<(AgentClient<Channel>, ArchivesRequest)>,
    /// Hosts whose agents did not answer.
    unreachable: Vec<String>,
}

impl Found {
    fn outcome(&self) -> Result<Outcome, Failure> {
        if self.unreachable.is_empty() {
            return Ok(Outcome::Done);
        }
        let text = format!(
            "the list is incomplete: cannot get the archives on {}",
            self.unreachable.join(", ")
        );
        Err(Failure::new(NO_AGENT, text))
    }
}

async fn found(location: &ArchiveLocationArgs, ui: &mut Ui) -> Result<Found, Failure> {
    let connect::CurrentSpec { loaded, is_from_context, .. } =
        connect::spec_to_read(&location.spec.file, &location.agent_options).await?;
    let further = location.dirs.iter().map(std::path::absolute);
    let further: BTreeSet<PathBuf> = further.collect::<io::Result<_>>()?;
    if location.all_hosts || location.agent_options.agent.is_some() || is_from_context {
        return by_agents(loaded, further, location, ui).await;
    }
    if !host::remote_hosts(&loaded.spec).is_empty() {
        ui.note("only this machine is searched; pass --all-hosts for the other hosts");
    }
    let archives = on_this_machine(&loaded.spec, further)?;
    Ok(Found { archives, agent: None, unreachable: Vec::new() })
}

fn on_this_machine(
    spec: &ClusterSpec,
    mut dirs: BTreeSet<PathBuf>,
) -> Result<Vec<Archive>, Failure> {
    dirs.extend(archives::dirs(spec));
    // The nodes of other hosts may have the same paths. The last one gives the name.
    let mut local = spec.clone();
    local.nodes.sort_by_cached_key(|node| host::is_local(&node.host));
    let mut found = archives::list_with_databases(&dirs, &[local])?;
    for archive in &mut found {
        archive.stays = archives::in_use(archive, spec);
    }
    Ok(found)
}

async fn by_agents(
    loaded: Loaded,
    further: BTreeSet<PathBuf>,
    location: &ArchiveLocationArgs,
    ui: &mut Ui,
) -> Result<Found, Failure> {
    let mut agent = connect::require_agent(&loaded.spec, &location.agent_options).await?;
    let request = ArchivesRequest {
        source: loaded.spec.source.to_string_lossy().into_owned(),
        text: loaded.text,
        dirs: further.iter().map(|dir| dir.to_string_lossy().into_owned()).collect(),
    };
    let answer = agent.archives(request.clone()).await?.into_inner();
    let archives = serde_json::from_str(&answer.json)
        .map_err(|error| Failure::failed(format!("cannot parse the agent's response: {error}")))?;
    for host in &answer.unreachable {
        ui.error(&format!("cannot list the archives on {}: {}", host.host, host.reason));
    }
    let unreachable = answer.unreachable.into_iter().map(|host| host.host).collect();
    Ok(Found { archives, agent: Some((agent, request)), unreachable })
}

fn show(found: &[Archive], output: Output, session: &mut Session) -> Result<(), Failure> {
    if output == Output::Json {
        let text = serde_json::to_string_pretty(found);
        session.line(&text.map_err(|error| Failure::failed(error.to_string()))?);
        return Ok(());
    }
    if found.is_empty() {
        session.line("no archives");
        return Ok(());
    }
    let now = base::unix_ms(session.environment.clock.wall());
    for archive in found {
        let age = Duration::from_secs(now.saturating_sub(archive.at_ms) / 1000);
        let about = if archive.at_is_about { "about " } else { "" };
        let or_unknown =
            |text: &str| if text.is_empty() { "unknown".to_owned() } else { text.to_owned() };
        let host = &archive.host;
        let on = if host.is_empty() { String::new() } else { format!("on {host}: ") };
        session.line(&format!(
            "{}  {about}{} ago  node {}, member {}, cluster {}  {}  {}\n    {on}{}",
            archive.name,
            humantime::format_duration(age),
            archive.node,
            or_unknown(&archive.member),
            or_unknown(&archive.cluster),
            shown_bytes(archive.bytes),
            or_unknown(&archive.reason),
            archive.path.display()
        ));
    }
    Ok(())
}

async fn remove(purge: &ArchivesPurge, session: &mut Session) -> Result<Outcome, Failure> {
    let mut found = found(&purge.location, session).await?;
    let known = |name: &&String| found.archives.iter().any(|archive| archive.name == **name);
    if let Some(missing) = purge.names.iter().find(|name| !known(name)) {
        let scope = if purge.location.all_hosts { " --all-hosts" } else { "" };
        let text = format!(
            "archive {missing:?} not found; run `etcd-manager archives list{scope}` to see the names"
        );
        return Err(Failure::new(USAGE, text));
    }
    let selection = Selection {
        names: purge.names.iter().cloned().collect(),
        older_than: purge.older_than,
        keep: purge.keep,
    };
    let chosen = archives::select(&found.archives, &selection, session.environment.clock.wall());
    if let Some(reason) = chosen.iter().find_map(|archive| archive.stays.as_ref()) {
        return Err(Failure::new(REFUSED, format!("{reason}; nothing was deleted")));
    }
    if chosen.is_empty() && !found.archives.is_empty() {
        session.line("no archive matches the options; nothing was deleted");
    } else {
        show(&chosen, Output::Text, session)?;
    }
    if chosen.is_empty() || purge.dry_run {
        return found.outcome();
    }
    if !purge.yes
        && !session.confirm(&format!("Permanently delete {} archive(s)?", chosen.len()))?
    {
        return Err(Failure::new(
            REFUSED,
            "nothing was deleted; pass `--yes` to delete without confirmation",
        ));
    }
    for archive in &chosen {
        match &mut found.agent {
            Some((agent, among)) => delete_there(agent, among, archive).await?,
            None => delete_here(archive)?,
        }
        let on = if archive.host.is_empty() { "" } else { " on " };
        session.line(&format!("deleted {}{on}{}", archive.path.display(), archive.host));
    }
    found.outcome()
}

fn delete_here(archive: &Archive) -> Result<(), Failure> {
    archives::purge(archive).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock | io::ErrorKind::CrossesDevices => Failure::new(
            REFUSED,
            format!("{error}; this archive and the remaining ones were not deleted"),
        ),
        _ => Failure::failed(error.to_string()),
    })
}

async fn delete_there(
    agent: &mut AgentClient<Channel>,
    among: &ArchivesRequest,
    archive: &Archive,
) -> Result<(), Failure> {
    let request = PurgeArchiveRequest {
        among: Some(among.clone()),
        host: archive.host.clone(),
        path: archive.path.to_string_lossy().into_owned(),
        at_ms: archive.at_ms,
    };
    let deleted = agent.purge_archive(request).await;
    deleted.map(drop).map_err(|status| {
        let failure = Failure::from(status);
        Failure::new(
            failure.code,
            format!("{}; this archive and the remaining ones were not deleted", failure.text),
        )
    })
}
