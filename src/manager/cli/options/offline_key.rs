//! `--offline-key`: finds the key in the option, its variable or the context, and gives a command the
//! stored CA before it starts.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::{Arg, ArgMatches, Command, parser::ValueSource, value_parser};
use ops::{
    ca_archive::{send, unlock::unlock},
    connect::{self, context, options::TlsOptions, saved_key},
    host_files::is_copy,
    outcome::{Failure, USAGE},
    provision::{
        enrol::{ledger::Ledger, tokens::shown},
        pending_rebuild,
    },
    session::Session,
};
use pki::store::AUTHORITY;
use spec::ClusterSpec;
use tls::authority::KEY_FILE;

use super::selection::selected;

const ID: &str = "offline-key";
const VARIABLE: &str = "ETCD_MANAGER_OFFLINE_KEY";
/// The commands that may sign a certificate or set up a host. Those that read backups define the
/// option themselves.
#[rustfmt::skip]
const COMMANDS: [&str; 11] = [
    "apply", "backup setup", "control", "edit", "eject", "member", "offboard", "pki", "readdress",
    "token", "user",
];
/// Their subcommands that need no CA.
const EXCEPTIONS: [&str; 2] = ["init", "list"];

pub(crate) fn add_to(program: Command) -> Command {
    program.mut_subcommands(|it| add(it, ""))
}

fn uses_ca(parent: &str, name: &str) -> bool {
    [parent, name, &format!("{parent} {name}")].iter().any(|it| COMMANDS.contains(it))
        && !EXCEPTIONS.contains(&name)
}

fn add(command: Command, parent: &str) -> Command {
    let name = command.get_name().to_owned();
    if command.has_subcommands() {
        return command.mut_subcommands(|it| add(it, &name));
    }
    if !uses_ca(parent, &name) {
        return command;
    }
    let help = "Use the CA that the cluster stores, and decrypt it in memory with this key (docs/handbook/colleagues.md)";
    let option = Arg::new(ID).long(ID).value_name("FILE").value_parser(value_parser!(PathBuf));
    command.arg(option.env(VARIABLE).hide_env_values(true).help(help))
}

/// Makes git ignore the secret files that a command was given, if they are in a repository.
pub(crate) fn ignore_secrets(matches: &ArgMatches) {
    if let Some((_, inner)) = matches.subcommand() {
        return ignore_secrets(inner);
    }
    let passwords = ["password_file", "from_password_file", "sudo-password-file"];
    for id in [ID, "key_file", "credentials_file"].into_iter().chain(passwords) {
        if let Some(file) = path(matches, id).filter(|it| it.is_file() && !is_copy(it)) {
            pki::gitignore::add_in_repository(&file);
        }
    }
}

/// The key that a command uses without the option: the variable's, or else the context's if it exists.
fn implied(file: &Path, tls: &TlsOptions) -> Option<PathBuf> {
    let saved = || {
        let context = match spec::load_despite_errors(file).ok().filter(|_| tls.context().is_none())
        {
            Some(spec) => connect::context_of(&spec, tls).ok()?,
            None => {
                context::selected(tls).ok()?.or_else(|| context::load().ok()?.current().cloned())
            }
        };
        saved_key::get(&context?.name).filter(|it| it.exists())
    };
    std::env::var_os(VARIABLE).filter(|it| !it.is_empty()).map(PathBuf::from).or_else(saved)
}

/// Whether the commands that use the CA fail on this machine unless they get the option.
pub(crate) fn is_needed(file: &Path, tls: &TlsOptions) -> bool {
    let spec =
        Some(file).filter(|it| it.is_file()).and_then(|it| spec::load_despite_errors(it).ok());
    let has_key = |spec: &ClusterSpec| {
        let ledger = Ledger::find(spec).ok().flatten();
        ledger.is_some_and(|it| it.pki.join(AUTHORITY).join(KEY_FILE).exists())
    };
    spec.is_some_and(|spec| send::is_enabled(&spec) && !has_key(&spec))
        && implied(file, tls).is_none()
}

/// Adds the command's offline key, and the CA that it unlocks, to the session.
pub(crate) async fn provide(
    mut matches: &ArgMatches,
    session: &mut Session,
) -> Result<(), Failure> {
    let (mut parent, mut name) = ("", "");
    while let Some((word, inner)) = matches.subcommand() {
        (parent, name, matches) = (name, word, inner);
    }
    let (is_restore, uses_ca) = (name == "restore", uses_ca(parent, name));
    if !uses_ca && !is_restore && parent != "backup" && (parent, name) != ("", "init") {
        return Ok(());
    }
    let ((file, options), dir) = (selected(matches), path(matches, "dir"));
    let given =
        path(matches, ID).filter(|_| matches.value_source(ID) == Some(ValueSource::CommandLine));
    let given = given.or_else(|| path(matches, "key_file"));
    let is_given = given.is_some();
    let offline_key = given.or_else(|| implied(&file, &options.tls));
    Arc::make_mut(&mut session.environment).offline_key.clone_from(&offline_key);
    let Some(key_file) = offline_key.as_ref().filter(|_| uses_ca || is_restore) else {
        return Ok(());
    };
    // The agents must not choose the recipients of the updated archive.
    let spec = match spec::load(&file) {
        Ok(loaded) => loaded.spec,
        Err(_) if is_restore || !is_given => return Ok(()),
        Err(_) if connect::is_missing(&file) => {
            let text = "the offline key needs the spec file\nRun this command in its directory, or pass --file";
            return Err(Failure::new(USAGE, text));
        }
        Err(errors) => return Err(errors.into()),
    };
    // Only a rebuild signs. Any other restore may have the key of another cluster.
    if is_restore && pending_rebuild::check_none(&spec, &*session.environment.disk).is_ok()
        || !is_given && !send::is_enabled(&spec)
    {
        return Ok(());
    }
    match Box::pin(unlock(&spec, dir.as_deref(), key_file, &options, session)).await {
        // An implied key also reaches commands that turn out to need no CA.
        Err(Failure { text, .. }) if !is_given && !is_restore => {
            session.warning(&format!("cannot use the offline key {}: {text}", shown(key_file)));
            Ok(())
        }
        result => result,
    }
}

fn path(matches: &ArgMatches, id: &str) -> Option<PathBuf> {
    matches.try_get_one::<PathBuf>(id).ok().flatten().cloned()
}
