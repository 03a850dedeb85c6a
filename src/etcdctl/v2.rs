//! `ETCDCTL_API=2`: the commands of etcdctl 3.3 that use API v2 over HTTP. They have their own
//! global flags and exit statuses.

mod backup;
mod client;
mod keys;
mod members;

use std::ffi::OsString;

use clap::{Args, FromArgMatches, Subcommand, error::ErrorKind};

use self::client::{Client, Options};
use crate::{
    context::Environment,
    failure::{FAILED, Failure},
    parse,
};

const UNKNOWN_COMMAND: u8 = 3;

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Keys(keys::Keys),
    /// List, add, update and remove members
    #[command(subcommand)]
    Member(members::Member),
    /// Check the health of every member
    ClusterHealth {
        /// Repeat every 10 seconds until interrupted
        #[arg(short, long)]
        forever: bool,
    },
    /// Copy a data directory with new IDs, for a start with --force-new-cluster
    Backup(backup::Backup),
}

pub(crate) fn grammar() -> clap::Command {
    let root = Options::augment_args(clap::Command::new("etcdctl"))
        .mut_args(|flag| flag.global(true).help_heading("Global options"));
    let root = Command::augment_subcommands(root)
        .about("A command-line client for etcd's API v2. Unset ETCDCTL_API for API v3.")
        .version("version: 3.3.15\nAPI version: 2")
        .disable_version_flag(true)
        .arg(
            clap::arg!(-v --version "Print this program's version")
                .action(clap::ArgAction::Version),
        )
        .subcommand_required(true)
        .arg_required_else_help(true);
    parse::like_go(root).infer_subcommands(false)
}

pub(crate) async fn run(arguments: &[OsString], environment: &Environment) -> Result<(), Failure> {
    let parsed = grammar().try_get_matches_from(arguments).and_then(|matches| {
        Ok((Options::from_arg_matches(&matches)?, Command::from_arg_matches(&matches)?))
    });
    let (options, command) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            let is_unknown = error.kind() == ErrorKind::InvalidSubcommand;
            let status = if is_unknown { UNKNOWN_COMMAND } else { FAILED };
            return parse::help_or_failure(&error).map_err(|it| it.with_status(status));
        }
    };
    match command {
        Command::Backup(backup) => backup.run(environment).await,
        Command::ClusterHealth { forever } => {
            let client = Client::new(&options, environment).await?;
            Box::pin(members::health(&client, forever)).await
        }
        Command::Member(member) => {
            let client = Client::new(&options, environment).await?.synced().await?;
            Box::pin(member.run(&client)).await.map_err(|it| it.with_status(FAILED))
        }
        Command::Keys(keys) => {
            let client = Client::new(&options, environment).await?.synced().await?;
            Box::pin(keys.run(&client, options.output)).await
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_command_line_is_consistent() {
        super::grammar().debug_assert();
    }
}
