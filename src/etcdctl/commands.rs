//! The list of commands, the `ETCDCTL_` variables, and the dispatch to each command's module.

use std::ffi::OsString;

use clap::{ArgMatches, Args, FromArgMatches, Subcommand, parser::ValueSource};
use clap_complete::Shell;
use futures::{FutureExt, future::LocalBoxFuture};

use crate::{
    auth, check, console,
    context::{Context, Environment, Globals},
    endpoint,
    failure::{FAILED, Failure},
    kv, lease, lock, maintenance, member, mirror, parse, snapshot, txn, watch,
};

/// The release of upstream's etcdctl that this one is compared with. Scripts read it.
const UPSTREAM_VERSION: &str = "3.7.5";

/// The commands whose surplus operands upstream ignores.
const LENIENT: [&str; 12] = [
    "get",
    "put",
    "defrag",
    "version",
    "lease list",
    "member list",
    "endpoint health",
    "endpoint status",
    "endpoint hashkv",
    "downgrade cancel",
    "role grant-permission",
    "role revoke-permission",
];

const EPILOGUE: &str = "\
Each global option can also be set in a variable: ETCDCTL_ENDPOINTS for --endpoints, and so on.
In a cluster that etcd-manager runs, change members with `etcd-manager member` instead.";

#[derive(Debug, Subcommand)]
enum Command {
    /// Read a key or a range of keys
    Get(Box<kv::Get>),
    /// Write a key
    Put(kv::Put),
    /// Delete a key or a range of keys
    Del(kv::Del),
    /// Run requests from standard input as one transaction
    ///
    /// The input has three sections, each ended by an empty line: comparisons, the requests to run
    /// if all of them hold, and the requests to run otherwise. A request is a get, put or del
    /// command. A comparison is value, version, create, mod or lease, with =, !=, < or >:
    ///
    ///   printf 'create("k") = "0"\n\nput k first\n\nget k\n\n' | etcdctl txn
    #[command(verbatim_doc_comment)]
    Txn(txn::Txn),
    /// Print the changes to a key or a range of keys
    Watch(watch::Watch),
    /// Discard the history before a revision
    Compaction(kv::Compaction),
    /// Create, renew, list and revoke leases
    #[command(subcommand)]
    Lease(lease::Lease),
    /// Hold a lock until interrupted, or while a command runs
    Lock(lock::Lock),
    /// Campaign for leadership, or observe an election
    Elect(lock::Elect),
    /// List, add, update, promote and remove members
    #[command(subcommand)]
    Member(member::Member),
    /// Print the health, status or hash of each endpoint
    Endpoint(endpoint::Endpoint),
    /// List and clear alarms
    #[command(subcommand)]
    Alarm(maintenance::Alarm),
    /// Defragment each endpoint's database, one at a time
    Defrag(endpoint::Scope),
    /// Transfer leadership to another member
    MoveLeader {
        /// The new leader's hexadecimal ID
        #[arg(value_parser = parse::member_id)]
        id: u64,
    },
    /// Save, inspect and restore snapshots
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    /// Prepare the cluster for the previous minor version
    #[command(subcommand)]
    Downgrade(maintenance::Downgrade),
    /// Enable or disable authentication
    #[command(subcommand)]
    Auth(auth::Auth),
    /// Manage users
    #[command(subcommand)]
    User(auth::User),
    /// Manage roles and their permissions
    #[command(subcommand)]
    Role(auth::Role),
    /// Copy keys to another cluster, and keep them up to date
    MakeMirror(Box<mirror::MakeMirror>),
    /// Measure the cluster under a standard load
    #[command(subcommand)]
    Check(check::Check),
    /// Print a completion script for a shell
    Completion {
        /// bash, zsh, fish or powershell
        shell: String,
    },
    /// List the global options
    Options,
    /// Print this program's version
    Version,
}

pub(crate) async fn run(arguments: &[OsString], environment: &Environment) -> Result<(), Failure> {
    let (globals, command) = match read(arguments, environment) {
        Ok(parsed) => parsed,
        Err(Unread::Syntax(error)) => return parse::help_or_failure(&error),
        Err(Unread::Variable(failure)) => return Err(failure),
    };
    let context = Context::new(globals, environment)?;
    dispatch(command, &context).await
}

enum Unread {
    Syntax(clap::Error),
    Variable(Failure),
}

fn read(arguments: &[OsString], environment: &Environment) -> Result<(Globals, Command), Unread> {
    let mut grammar = grammar();
    let arguments = &parse::command_first(&grammar, arguments);
    let mut matches = grammar.try_get_matches_from_mut(arguments).map_err(Unread::Syntax)?;
    let flags = flags_from_variables(&grammar, &matches, environment).map_err(Unread::Variable)?;
    if let Some((program, rest)) = arguments.split_first().filter(|_| !flags.is_empty()) {
        let all = std::iter::once(program).chain(&flags).chain(rest);
        matches = grammar.try_get_matches_from_mut(all).map_err(|error| {
            let text = format!("in an ETCDCTL_ variable: {}", parse::failure(&error).text);
            Unread::Variable(Failure::failed(text))
        })?;
    }
    let globals = Globals::from_arg_matches(&matches).map_err(Unread::Syntax)?;
    Ok((globals, Command::from_arg_matches(&matches).map_err(Unread::Syntax)?))
}

/// The command line, for man pages and completions. Unlike `--help`, it shows the global options.
#[must_use]
pub fn command() -> clap::Command {
    grammar().mut_args(|flag| flag.hide(false)).after_help(EPILOGUE)
}

fn global_options() -> clap::Command {
    Globals::augment_args(clap::Command::new("etcdctl"))
        .mut_args(|flag| flag.global(true).hide_default_value(true).help_heading("Global options"))
}

pub(crate) fn grammar() -> clap::Command {
    // As upstream, only `options` lists the global flags: they would bury each command's own.
    let root = Command::augment_subcommands(global_options().mut_args(|flag| flag.hide(true)))
        .about("A command-line client for etcd")
        .after_help(
            "`etcdctl options` lists the global options, such as --endpoints and --write-out.\n\
             These commands use API v3. Set ETCDCTL_API=2 for those of API v2.",
        )
        .subcommand_required(true)
        .arg_required_else_help(true);
    parse::like_go(LENIENT.iter().fold(root, |root, path| parse::ignore_surplus(root, path)))
}

/// Turns the `ETCDCTL_` variables into flags. As upstream, a flag may not be given in both ways.
fn flags_from_variables(
    grammar: &clap::Command,
    matches: &ArgMatches,
    environment: &Environment,
) -> Result<Vec<OsString>, Failure> {
    let mut flags = Vec::new();
    for (name, value) in environment.variables.iter().filter(|(_, value)| !value.is_empty()) {
        let name = name.to_string_lossy();
        let Some(suffix) = name.strip_prefix("ETCDCTL_") else { continue };
        let long = suffix.to_lowercase().replace('_', "-");
        let known = grammar
            .get_arguments()
            .find(|flag| flag.is_global_set() && flag.get_long() == Some(long.as_str()));
        match known {
            Some(flag)
                if matches.value_source(flag.get_id().as_str())
                    == Some(ValueSource::CommandLine) =>
            {
                return Err(Failure::failed(format!(
                    "--{long} conflicts with the variable {name}. Remove one of them"
                )));
            }
            Some(_) => {
                let mut flag = OsString::from(format!("--{long}="));
                flag.push(value);
                flags.push(flag);
            }
            None if ["ETCDCTL_API", watch::KEY_VARIABLE, watch::RANGE_END_VARIABLE]
                .contains(&&*name) => {}
            None => console::warn(format_args!("Warning: ignoring the unknown variable {name}")),
        }
    }
    Ok(flags)
}

/// Each future is boxed, so that only the one that runs takes up space.
fn dispatch<'a>(
    command: Command,
    context: &'a Context<'_>,
) -> LocalBoxFuture<'a, Result<(), Failure>> {
    macro_rules! start {
        ($work:expr) => {
            async move { $work }.boxed_local()
        };
    }
    match command {
        Command::Get(get) => start!(get.run(context).await),
        Command::Put(put) => start!(put.run(context).await),
        Command::Del(del) => start!(del.run(context).await),
        Command::Txn(txn) => start!(txn.run(context).await),
        Command::Watch(watch) => start!(watch.run(context).await),
        Command::Compaction(compaction) => start!(compaction.run(context).await),
        Command::Lease(lease) => start!(lease.run(context).await),
        Command::Lock(lock) => start!(lock.run(context).await),
        Command::Elect(elect) => start!(elect.run(context).await),
        Command::Member(member) => start!(member.run(context).await),
        Command::Endpoint(endpoint) => start!(endpoint.run(context).await),
        Command::Alarm(alarm) => start!(alarm.run(context).await),
        Command::Defrag(scope) => start!(maintenance::defragment(&scope, context).await),
        Command::MoveLeader { id } => start!(maintenance::move_leader(id, context).await),
        Command::Snapshot(snapshot) => start!(snapshot.run(context).await),
        Command::Downgrade(downgrade) => start!(downgrade.run(context).await),
        Command::Auth(auth) => start!(auth.run(context).await),
        Command::User(user) => start!(user.run(context).await),
        Command::Role(role) => start!(role.run(context).await),
        Command::MakeMirror(mirror) => start!(mirror.run(context).await),
        Command::Check(check) => start!(check.run(context).await),
        Command::Completion { shell } => start!(completion(&shell)),
        Command::Options => start!(options()),
        Command::Version => start!(console::line(format_args!(
            "etcdctl version: {UPSTREAM_VERSION}\nAPI version: 3.7"
        ))),
    }
}

fn completion(shell: &str) -> Result<(), Failure> {
    let unknown = |_error| Failure::new(FAILED, "the shell must be bash, zsh, fish or powershell");
    let shell: Shell = shell.parse().map_err(unknown)?;
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command(), "etcdctl", &mut script);
    console::write(&script)
}

fn options() -> Result<(), Failure> {
    let mut options =
        parse::like_go(global_options()).disable_help_flag(true).help_template("{all-args}");
    console::line(format_args!("{}\n{EPILOGUE}", options.render_help()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shadowed(command: &clap::Command, globals: &clap::Command) -> Vec<String> {
        let is_global =
            |own: &&clap::Arg| globals.get_arguments().any(|it| it.get_id() == own.get_id());
        let own = command.get_arguments().filter(is_global).map(|own| own.get_id().to_string());
        own.chain(command.get_subcommands().flat_map(|child| shadowed(child, globals))).collect()
    }

    #[test]
    fn the_command_line_is_consistent() {
        grammar().debug_assert();
        for command in grammar().get_subcommands() {
            assert_eq!(shadowed(command, &global_options()), [""; 0], "{}", command.get_name());
        }
    }
}
