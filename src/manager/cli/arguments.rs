//! The top level of the command line. docs/commands/cli.md is generated from the help; run the tests with
//! `UPDATE_EXPECT=1` to refresh it.

mod examples;
mod groups;
mod headings;
pub(crate) mod suggestions;

#[cfg(test)]
mod tests;

use clap::{CommandFactory, Parser};

use crate::{
    commands::Command,
    options::{offline_key, sudo_password},
};

/// The maximum width of the help.
const WIDTH_MAX: usize = 100;

/// Run and manage etcd clusters on plain hosts from one TOML file, the spec
#[derive(Debug, Parser)]
#[command(name = "etcd-manager", version = ::control::build_name(), max_term_width = WIDTH_MAX)]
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
    let program = sudo_password::add_to(offline_key::add_to(Arguments::command()));
    let program = examples::add_to(headings::add_to(program), "");
    groups::add_to(program, &clap::Command::default().max_term_width(WIDTH_MAX))
}
