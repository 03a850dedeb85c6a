//! `--offline-key`, which gives a command the stored CA before it starts.

use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Command, parser::ValueSource, value_parser};
use ops::{
    ca_archive::unlock::unlock,
    connect::{
        self,
        options::{AgentOptions, TlsOptions},
    },
    environment::Environment,
    host_files::is_copy,
    outcome::{Failure, USAGE},
    reporter::Reporter,
};

const ID: &str = "offline-key";
/// The commands that may sign a certificate or set up a host.
const COMMANDS: [&str; 6] = ["apply", "edit", "member", "pki", "token", "user"];
/// Their subcommands that need no CA, or need its key on this machine.
const EXCEPTIONS: [&str; 3] = ["init", "list", "upgrade"];

pub(crate) fn add_to(program: Command) -> Command {
    program.mut_subcommands(|it| if COMMANDS.contains(&it.get_name()) { add(it) } else { it })
}

fn add(command: Command) -> Command {
    if command.has_subcommands() {
        return command
            .mut_subcommands(|it| if EXCEPTIONS.contains(&it.get_name()) { it } else { add(it) });
    }
    let help = "Use the CA that the cluster stores, and decrypt it in memory with this key (docs/handbook/colleagues.md)";
    let option = Arg::new(ID).long(ID).value_name("FILE").value_parser(value_parser!(PathBuf));
    command.arg(option.env("ETCD_MANAGER_OFFLINE_KEY").hide_env_values(true).help(help))
}

/// Makes git ignore the secret files that a command was given, if they are in a repository.
pub(crate) fn ignore_secrets(matches: &ArgMatches) {
    if let Some((_, inner)) = matches.subcommand() {
        return ignore_secrets(inner);
    }
    for id in [ID, "key_file", "credentials_file"] {
        if let Some(file) = path(matches, id).filter(|it| it.is_file() && !is_copy(it)) {
            pki::gitignore::add_in_repository(&file);
        }
    }
}

/// The environment in which the command runs.
pub(crate) async fn environment(
    mut matches: &ArgMatches,
    plain: &Environment,
    reporter: &mut dyn Reporter,
) -> Result<Environment, Failure> {
    while let Some((_, inner)) = matches.subcommand() {
        matches = inner;
    }
    let Some(key_file) = path(matches, ID) else { return Ok(plain.clone()) };
    match unlocked(matches, &key_file, plain).await {
        // The variable also reaches commands that turn out to need no CA.
        Err(Failure { text, .. }) if matches.value_source(ID) == Some(ValueSource::EnvVariable) => {
            reporter.error(&format!("warning: cannot use ETCD_MANAGER_OFFLINE_KEY: {text}"));
            Ok(plain.clone())
        }
        result => result,
    }
}

async fn unlocked(
    matches: &ArgMatches,
    key_file: &Path,
    plain: &Environment,
) -> Result<Environment, Failure> {
    let named = ["file", "option", "argument", "spec"].into_iter().find_map(|id| path(matches, id));
    let file = named.unwrap_or_else(|| connect::DEFAULT.into());
    // The agents must not choose the recipients of the updated archive.
    if connect::is_missing(&file) {
        let text = "the offline key needs the spec file\nRun this command in its directory, or pass --file";
        return Err(Failure::new(USAGE, text));
    }
    let text = |id: &str| matches.try_get_one::<String>(id).ok().flatten().cloned();
    let [cert, key, cacert, dir] = ["cert", "key", "cacert", "dir"].map(|id| path(matches, id));
    let tls = TlsOptions { context: text("context"), cert, key, cacert };
    let (spec, options) = (spec::load(&file)?.spec, AgentOptions { agent: text("agent"), tls });
    Box::pin(unlock(&spec, dir.as_deref(), key_file, &options, plain)).await
}

fn path(matches: &ArgMatches, id: &str) -> Option<PathBuf> {
    matches.try_get_one::<PathBuf>(id).ok().flatten().cloned()
}
