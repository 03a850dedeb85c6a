//! `context list|use|add|rename|remove`.

use std::path::PathBuf;

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use disk::RealDisk;
use ops::{
    connect::{
        self,
        context::{Context, change, load, save},
        saved_key,
    },
    outcome::{Failure, Outcome, REFUSED, USAGE},
    provision::ssh::shell::user_name,
    reporter::{Output, Reporter},
};
use serde::Serialize;

use crate::{
    options::{SpecOption, output_format},
    ui::Ui,
};

#[derive(Debug, Args)]
pub(crate) struct ContextCommand {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// List the contexts; `*` marks the current one
    List {
        /// Output format
        #[arg(long, value_parser = output_format(), default_value = "text")]
        output: Output,
    },
    /// Make a context the current one
    Use {
        /// Context name
        name: String,
    },
    /// Save how to reach a cluster, and make that context the current one
    ///
    /// Connects to the cluster to verify the credentials, and to learn its name and its agents.
    Add(Box<Add>),
    /// Rename a context; the cluster keeps its name
    Rename {
        /// Context name
        name: String,
        /// The new name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        new: String,
    },
    /// Remove a context; the cluster and the certificate files are not changed
    Remove {
        /// Context name
        name: String,
    },
}

#[derive(Debug, Args)]
struct Add {
    /// The cluster's name [default: as the agents report it]
    name: Option<String>,
    /// The context's name [default: the cluster's]
    #[arg(long = "as", value_name = "NAME", value_parser = NonEmptyStringValueParser::new())]
    alias: Option<String>,
    /// Address of an agent; repeatable [default: the hosts in the spec file]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', conflicts_with = "file")]
    agent: Vec<String>,
    /// Client certificate, for agents that use TLS (docs/pki.md)
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// Private key of --cert
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,
    /// CA file to verify the agents' certificates
    #[arg(long, value_name = "FILE", requires = "cert")]
    cacert: Option<PathBuf>,
    /// The PKI directory, if it is on this machine [default: from the spec file]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Reach the agents through SSH as this user, for example behind a jump host
    #[arg(long, value_name = "USER", value_parser = user_name, requires = "cert")]
    ssh: Option<String>,
    /// Remember this path of the offline key, for the commands that need it. Without --cert, an
    /// existing context keeps its credentials
    #[arg(long = "offline-key", value_name = "FILE")]
    saved_key: Option<PathBuf>,
    #[command(flatten)]
    spec: SpecOption,
}

pub(crate) async fn run(command: &ContextCommand, ui: &mut Ui) -> Result<Outcome, Failure> {
    match &command.verb {
        Verb::List { output } => list(*output, ui)?,
        Verb::Use { name } => {
            change(|contexts| {
                contexts.current = Some(contexts.named(name)?.name.clone());
                Ok(())
            })?;
            ui.line(&format!("the current context is {name}"));
        }
        Verb::Add(arguments) => add(arguments, ui).await?,
        Verb::Rename { name, new } => {
            change(|contexts| {
                contexts.named(name)?;
                if contexts.find(new).is_some() {
                    return Err(Failure::new(REFUSED, format!("context {new:?} already exists")));
                }
                contexts.all.iter_mut().filter(|it| it.name == *name).for_each(|it| it.rename(new));
                if contexts.current.as_ref() == Some(name) {
                    contexts.current = Some(new.clone());
                }
                Ok(())
            })?;
            saved_key::set(new, saved_key::get(name).as_deref())?;
            saved_key::set(name, None)?;
            ui.line(&format!("renamed context {name} to {new}"));
        }
        Verb::Remove { name } => {
            change(|contexts| {
                contexts.named(name)?;
                contexts.all.retain(|context| context.name != *name);
                // No other context becomes current, so that no command changes cluster unnoticed.
                contexts.current.take_if(|current| current == name);
                Ok(())
            })?;
            saved_key::set(name, None)?;
            ui.line(&format!("removed context {name}"));
        }
    }
    Ok(Outcome::Done)
}

/// An element of `context list --output json`.
#[derive(Serialize)]
struct Listed<'a> {
    #[serde(flatten)]
    context: &'a Context,
    current: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    offline_key: Option<PathBuf>,
}

fn list(output: Output, ui: &mut Ui) -> Result<(), Failure> {
    let contexts = load()?;
    let all = Vec::from_iter(contexts.all.iter().map(|context| Listed {
        context,
        current: contexts.current() == Some(context),
        offline_key: saved_key::get(&context.name),
    }));
    if output == Output::Json {
        let text = serde_json::to_string_pretty(&all);
        ui.line(&text.map_err(|error| Failure::failed(error.to_string()))?);
        return Ok(());
    }
    if all.is_empty() {
        ui.line("no contexts; create one with `etcd-manager context add --agent HOST`");
        return Ok(());
    }
    let width = all.iter().map(|it| it.context.name.len()).fold("NAME".len(), usize::max);
    ui.line(&format!("  {:width$}  TLS  AGENTS", "NAME"));
    for Listed { context, current, .. } in all {
        let mark = if current { '*' } else { ' ' };
        let tls = if context.cert.is_some() { "yes" } else { "no" };
        let (name, agents) = (&context.name, context.agents.join(", "));
        ui.line(&format!("{mark} {name:width$}  {tls:3}  {agents}"));
    }
    Ok(())
}

async fn add(arguments: &Add, ui: &mut Ui) -> Result<(), Failure> {
    let mut context = draft(arguments)?;
    if let Some(file) = &arguments.saved_key {
        let keyring = backup::Keyring::find(&RealDisk, file);
        keyring.map_err(|error| Failure::new(USAGE, error.to_string()))?;
        pki::gitignore::add_in_repository(file);
        let contexts = load()?;
        let existing = contexts.first(|it| context.agents.iter().any(|a| it.agents.contains(a)));
        if let Some(Context { name, .. }) = existing.filter(|_| context.cert.is_none()) {
            saved_key::set(name, Some(file))?;
            ui.line(&format!("context {name} uses the offline key {}", file.display()));
            return Ok(());
        }
    }
    context.agents.iter().for_each(|it| connect::tunnel::route(it, arguments.ssh.as_deref()));
    let names = [arguments.name.clone(), Some(context.name.clone()).filter(|it| !it.is_empty())];
    let mut names: Vec<String> = names.into_iter().flatten().collect();
    if let Some((cluster, agents)) = connect::identify(&context).await? {
        names.push(cluster);
        context.agents = agents;
    }
    names.dedup();
    context.name = match &names[..] {
        [name] => name.clone(),
        [] => {
            let text = "the agents have no cluster yet; pass its name: `context add NAME`";
            return Err(Failure::new(USAGE, text));
        }
        [given, .., actual] => {
            let text = format!(
                "cannot add context {given:?}: the cluster is named {actual:?}. To give the context \
                 another name, pass `--as NAME`"
            );
            return Err(Failure::new(REFUSED, text));
        }
    };
    if let Some(alias) = &arguments.alias {
        context.rename(alias);
    }
    save(&context)?;
    arguments.saved_key.iter().try_for_each(|file| saved_key::set(&context.name, Some(file)))?;
    ui.line(&format!("the current context is {}: {}", context.name, context.agents.join(", ")));
    Ok(())
}

/// The context as the command line describes it. Without a spec file, its name is empty.
fn draft(arguments: &Add) -> Result<Context, Failure> {
    let given = Context {
        cert: arguments.cert.clone(),
        key: arguments.key.clone(),
        cacert: arguments.cacert.clone(),
        pki: arguments.dir.clone(),
        ssh: arguments.ssh.clone(),
        ..Context::default()
    };
    if arguments.agent.iter().any(|address| address.contains('/')) {
        return Err(Failure::new(USAGE, "--agent: a context needs HOST or HOST:PORT, not a path"));
    }
    if !arguments.agent.is_empty() {
        let agents = arguments.agent.iter().map(|it| connect::with_port(it, spec::AGENT_PORT));
        return Ok(Context { agents: agents.collect(), ..given });
    }
    if connect::is_missing(&arguments.spec.file) {
        let text = "there is no cluster.toml here; pass `--agent HOST` or `--file FILE`";
        return Err(Failure::new(USAGE, text));
    }
    let spec = spec::load(&arguments.spec.file)?.spec;
    Ok(Context {
        agents: connect::HeldSpec::of(&spec, 0).addresses(),
        pki: given.pki.clone().or_else(|| spec.pki.filter(|dir| dir.is_dir())),
        name: spec.name,
        spec: Some(spec.source),
        ..given
    })
}
