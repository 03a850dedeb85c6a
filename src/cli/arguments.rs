//! The top level of the command line. docs/cli.md is generated from the help; run the tests with
//! `UPDATE_EXPECT=1` to refresh it.

mod examples;

#[cfg(test)]
mod tests;

use clap::{CommandFactory, Parser};

use crate::commands::Command;

/// Run and manage etcd clusters on plain hosts from one TOML file, the spec
#[derive(Debug, Parser)]
#[command(name = "etcd-manager", version = ::control::BUILD, max_term_width = 100)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Show internal details, such as the safety rules behind a plan's notes
    #[arg(short, long, global = true, display_order = 900)]
    pub(crate) verbose: bool,
    /// Do not ask for confirmation
    #[arg(long, global = true, display_order = 899)]
    pub(crate) yes: bool,
}

/// The complete command definition, for parsing, man pages and completions.
#[must_use]
pub fn command() -> clap::Command {
    examples::add_to(Arguments::command(), "")
}
