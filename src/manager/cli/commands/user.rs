//! `user add|list|rotate|remove`: manages an application's user, role and credentials.

mod add;
mod change;
mod credentials;
mod list;
mod remove;
mod rotate;

use clap::{Args, Subcommand};
use ops::outcome::{Failure, Outcome};

use crate::ui::Session;

#[derive(Debug, Args)]
pub(crate) struct Users {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Debug, Subcommand)]
enum Verb {
    /// Add a user with access to some prefixes, and write its credentials and connection settings
    ///
    /// It is safe to run again, also with only the name.
    Add(add::Add),
    /// List the users in etcd and in the spec, with their access
    List(list::List),
    /// Replace an application's password and certificate without an outage
    ///
    /// Adds a second user with the same roles, such as app.gen2, and writes its credentials. The old
    /// ones keep working until you run this command with --retire-old.
    Rotate(rotate::Rotate),
    /// Delete a user and its own role, and revoke an application's certificates. Its keys are kept
    Remove(remove::Remove),
}

pub(crate) async fn run(users: &Users, session: &mut Session) -> Result<Outcome, Failure> {
    match &users.verb {
        Verb::Add(it) => Box::pin(add::run(it, session)).await,
        Verb::List(it) => list::run(it, session).await,
        Verb::Rotate(it) => Box::pin(rotate::run(it, session)).await,
        Verb::Remove(it) => Box::pin(remove::run(it, session)).await,
    }
}
