//! Checks that the spec file and the context on a command line select the same cluster.

use std::path::{Path, PathBuf};

use clap::{ArgMatches, Command, parser::ValueSource};
use ops::{
    connect::{
        self, DEFAULT, context_of, is_missing,
        options::{AgentOptions, TlsOptions},
    },
    outcome::Failure,
};

/// The commands that accept `--file cluster.toml` for a missing file, and then use `--agent` or
/// this host's agent. Existing scripts rely on that.
#[rustfmt::skip]
const LENIENT: [&str; 14] = [
    "backup", "defrag", "env", "events", "flags", "logs", "pause", "report", "restart", "resume",
    "spec", "start", "status", "stop",
];

/// The commands that write a new spec file.
const CREATING: [&str; 2] = ["adopt", "init"];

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
    let tls = TlsOptions { context, ..TlsOptions::default() };
    let file = named.map_or_else(|| Path::new(DEFAULT), Path::new);
    if named.is_some() && is_missing(file) {
        let has_agent =
            value("agent").is_some() || tls.context().is_none() && connect::socket().is_some();
        if !(has_agent && LENIENT.contains(&name)) {
            spec::load(file)?;
        }
    }
    if tls.context().is_some()
        && (named.is_some() || !is_typed("context"))
        && let Ok(spec) = spec::load_despite_errors(file)
    {
        context_of(&spec, &tls)?;
    }
    Ok(())
}

/// The spec file and the connection options of the innermost command, as far as it has them.
pub(crate) fn selected(mut matches: &ArgMatches) -> (PathBuf, AgentOptions) {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    let path = |id: &str| matches.try_get_one::<PathBuf>(id).ok().flatten().cloned();
    let text = |id: &str| matches.try_get_one::<String>(id).ok().flatten().cloned();
    let file = ["file", "option", "argument", "spec"].into_iter().find_map(path);
    let [cert, key, cacert] = ["cert", "key", "cacert"].map(path);
    let tls = TlsOptions { context: text("context"), cert, key, cacert };
    (file.unwrap_or_else(|| DEFAULT.into()), AgentOptions { agent: text("agent"), tls })
}
